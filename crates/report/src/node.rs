//! What a report reads once for all guests: the size of the node, the pools, and the configured sizes.

use std::collections::{BTreeMap, BTreeSet};

use super::read_datacenter;
use vm_autoscale_cluster::{FilesError, HaStatus, Mounted, OwnedConfig, read_user_settings};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_host::{CpuTimes, NodeMemory};
use vm_autoscale_model::report::Rightsized;
use vm_autoscale_model::{ConfiguredOptions, Mib, Moment, NodeName, UserSettings, VmId};
use vm_autoscale_options::StartNode;
use vm_autoscale_options::ladder::DimmLimits;
use vm_autoscale_pve::{Datacenter, hardware, nodes, rrd};

/// A value that cannot be read is `None` or empty.
#[derive(Debug, Default)]
pub(crate) struct NodeFacts {
    pub(crate) cpus: Option<u32>,
    pub(crate) memory: Option<Mib>,
    pub(crate) dimms: DimmLimits,
    /// The CPUs of the smallest node of the cluster.
    pub(crate) fewest_cpus: Option<u32>,
    pub(crate) ha: Option<HaStatus>,
    pub(crate) datacenter: Datacenter,
    /// The configured options of the guests that an agent has changed, also of a released one that has kept a size.
    pub(crate) baselines: BTreeMap<VmId, ConfiguredOptions>,
    /// See [`vm_autoscale_preparation::Preparation::overhead`].
    pub(crate) overheads: BTreeMap<VmId, Mib>,
    pub(crate) prepared: BTreeSet<VmId>,
    pub(crate) rightsized: BTreeMap<VmId, Rightsized>,
    /// What `manage` and users have set for guests, or the reason why that is unknown.
    pub(crate) user_settings: BTreeMap<VmId, Result<UserSettings, FilesError>>,
    /// The last time at which a guest with each VMID was destroyed.
    pub(crate) destroyed: BTreeMap<VmId, Moment>,
}

impl NodeFacts {
    /// Blocks.
    pub(crate) fn read(
        layout: &Layout,
        node: &NodeName,
        guests: &[VmId],
        managed: &BTreeSet<VmId>,
    ) -> Self {
        let files = Mounted::new(layout.clone()).for_one_pass();
        let mut baselines = BTreeMap::new();
        let mut overheads = BTreeMap::new();
        let mut prepared = BTreeSet::new();
        let mut rightsized = BTreeMap::new();
        for guest in guests.iter().filter_map(|vm| OwnedConfig::read(&files, node, *vm).ok()) {
            let vm = guest.vm;
            let preparation = guest.known_preparation(&files);
            baselines.extend(guest.baseline.as_ref().map(|baseline| (vm, baseline.own)));
            overheads.extend(preparation.overhead().map(|overhead| (vm, overhead)));
            prepared.extend(preparation.is_prepared().then_some(vm));
            rightsized.extend(preparation.rightsized().map(|change| (vm, change)));
        }
        let cpus = CpuTimes::read(&layout.proc()).ok().map(|times| times.cpus().floor());
        let others = nodes::all_other_nodes(layout).ok();
        Self {
            cpus,
            memory: NodeMemory::read(&layout.proc()).ok().map(|memory| memory.total),
            dimms: hardware::dimm_limits(layout),
            fewest_cpus: others.and_then(|others| {
                others.into_values().map(|status| Some(status?.cpus)).chain([cpus]).min()?
            }),
            ha: HaStatus::read(&files).ok(),
            datacenter: read_datacenter(layout, guests).unwrap_or_default(),
            baselines,
            overheads,
            prepared,
            rightsized,
            user_settings: read_user_settings(&files, |vm| guests.contains(&vm))
                .unwrap_or_else(|why| managed.iter().map(|vm| (*vm, Err(why.clone()))).collect()),
            destroyed: rrd::destroyed_guests(layout),
        }
    }

    /// The smallest node on which `vm` must be able to start.
    pub(crate) fn for_start_of(&self, vm: VmId) -> StartNode {
        let fails_over = self.ha.as_ref().is_none_or(|ha| ha.manages(vm));
        StartNode {
            cpus: if fails_over { self.fewest_cpus } else { self.cpus },
            limits: self.dimms,
        }
    }
}
