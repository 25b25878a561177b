//! `check-config` warns of configured maximums that are below the present needs of VMs, with or without a window of the
//! schedule.
//!
//! The agent measures the VMs that it manages. Other VMs that the file selects are measured here.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::inactivity_reason;
use super::inspect::inspect;
use crate::commands::GUESTS_AT_ONCE;
use futures_util::{StreamExt, stream};
use vm_autoscale_config::{Fault, Origin, Provenance, ValidConfig};
use vm_autoscale_host::clock;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{
    AmbiguousLimit, Amount, Cores, Moment, NodeName, Resource, Selection, VmId, VmName, VmSettings,
};
use vm_autoscale_options::VmConfig;
use vm_autoscale_pve::{CommandLimits, Pvesh, VmList, hardware, pmxcfs};
use vm_autoscale_record::State;

/// The known needs of VMs.
type Needs = BTreeMap<VmId, Vec<Amount>>;

/// A selected VM with at least one configured maximum.
struct VmWithMaximum {
    vm: VmId,
    name: VmName,
    /// Each maximum, with the place that sets it.
    maximums: Vec<(Amount, Origin)>,
    /// The agent leaves the memory alone with such a limit.
    ambiguous: Option<AmbiguousLimit>,
}

/// A warning for each maximum that a VM of this node exceeds now. A VM that cannot be read or measured has none.
/// `state` is the state of the daemon, if there is one.
pub(crate) async fn exceeded_maximums<N>(
    layout: &Layout,
    loaded: &ValidConfig<N>,
    state: Option<State>,
) -> Vec<Fault> {
    let Ok(node) = vm_autoscale_pve::node_name(layout) else { return Vec::new() };
    let Ok(list) = VmList::read(layout) else { return Vec::new() };
    let now = clock::now();
    let own = list.valid_guests().filter(|(_, guest)| guest.node == node);
    let own: Vec<_> = own.map(|(vm, _)| vm).collect();
    // Without these data, VMs that a pool or a registered tag selects are not compared.
    let datacenter = vm_autoscale_report::read_datacenter(layout, &own).unwrap_or_default();
    let limited = own.into_iter().filter_map(|vm| {
        let text = pmxcfs::read_vm_config(layout, &node, vm).ok().flatten()?;
        let config = VmConfig::parse(&text);
        let candidate = datacenter.candidate(vm, &config);
        let Selection::Managed(own) = loaded.settings.selection(&candidate) else {
            return None;
        };
        let maximums = maximums(vm, &own, &loaded.provenance, now);
        let name = config.name.clone();
        let ambiguous = AmbiguousLimit::of_memory(
            [None, own.relative.bare_memory_max],
            config.configured_options().most_memory(),
        );
        (!maximums.is_empty()).then_some(VmWithMaximum { vm, name, maximums, ambiguous })
    });
    let limited: Vec<VmWithMaximum> = limited.collect();
    let mut needs = measured_by_agent(state, now);
    let others = limited.iter().map(|limited| limited.vm);
    let others: Vec<VmId> = others.filter(|vm| !needs.contains_key(vm)).collect();
    if !others.is_empty() {
        needs.extend(measure(layout, &node, &others).await);
    }
    let warnings = limited.iter().flat_map(|vm| vm.warnings(&needs));
    warnings.collect()
}

/// The configured maximums of `vm`: those that always apply, and those of each window.
fn maximums(
    vm: VmId,
    own: &VmSettings,
    provenance: &Provenance,
    now: Moment,
) -> Vec<(Amount, Origin)> {
    let always = provenance.without_windows(vm, &own.profile);
    let from = |key: &str| always.iter().find(|setting| setting.key == key);
    let from = |key: &str| from(key).map(|setting| setting.from.clone());
    let mut maximums = vec![
        (own.cpu.max.map(Amount::Cpu), from("cpu.max")),
        (own.memory.max.map(Amount::Memory), from("memory.max")),
    ];
    let scheduled = provenance.vm(vm, Some(&own.profile), now);
    for scheduled in scheduled.map(|vm| vm.windows).unwrap_or_default() {
        let sets = scheduled.window.sets;
        let from = Some(scheduled.from);
        maximums.push((sets.cpu_max.map(Amount::Cpu), from.clone()));
        maximums.push((sets.memory_max.map(Amount::Memory), from));
    }
    let set = maximums.into_iter().filter_map(|(max, from)| max.zip(from));
    set.collect()
}

/// The needs that the agent measures. Empty if the agent does not work.
fn measured_by_agent(state: Option<State>, now: Moment) -> Needs {
    let state = state.filter(|state| inactivity_reason(state, now).is_none());
    let vms = state.into_iter().flat_map(|state| state.vms);
    let needs = vms.map(|vm| {
        let needs = [&vm.cpu, &vm.memory].map(|state| state.need.get());
        (vm.vmid, needs.into_iter().flatten().collect())
    });
    needs.collect()
}

/// The time after which no further VM is measured. A silent monitor takes some seconds.
const MEASURE_WITHIN: Duration = Duration::from_secs(10);

/// Measures the running VMs among `vms`: their CPU as reported by Proxmox VE, and their memory as reported by the
/// guests. VMs are omitted if the time limit is reached before their turn.
pub(crate) async fn measure(layout: &Layout, node: &NodeName, vms: &[VmId]) -> Needs {
    let pvesh = Pvesh::new(layout, CommandLimits::default());
    let guests = pvesh.cluster_resources().await.unwrap_or_default();
    let running = guests.iter().filter(|guest| guest.status == "running");
    let running: BTreeMap<_, _> = running.map(|guest| (guest.vmid, guest)).collect();
    let places = hardware::start_nodes(layout, false);
    let measure = async |vm: VmId| {
        let cores = running.get(&vm).and_then(|guest| guest.cpu_used());
        let cores = cores.map(Cores::from_f64).map(Amount::Cpu);
        // Proxmox VE lists a VM as running only some seconds after its start, so its memory is read in any case.
        let found = inspect(layout, node, vm, &VmSettings::default(), None, places.clone()).await;
        let memory = found.and_then(|found| found.need).ok().map(Amount::Memory);
        (vm, cores.into_iter().chain(memory).collect())
    };
    let until = Instant::now() + MEASURE_WITHIN;
    let in_time = vms.iter().copied().take_while(|_| Instant::now() < until);
    stream::iter(in_time).map(measure).buffered(GUESTS_AT_ONCE).collect().await
}

impl VmWithMaximum {
    fn warnings(&self, needs: &Needs) -> Vec<Fault> {
        let needs = needs.get(&self.vm).map(Vec::as_slice).unwrap_or_default();
        let maximums = self.maximums.iter();
        let warnings = maximums.filter_map(|(max, from)| {
            let resource = max.resource();
            let Origin::File { path, place } = from else {
                return None;
            };
            if let Resource::Memory = resource && let Some(limit) = self.ambiguous {
                let message = format!("VM {} ({}) keeps its memory: {}", self.vm, self.name, limit.sentence(resource));
                return Some(Fault::new(*place, path, message, None));
            }
            let need = needs.iter().find(|need| need.resource() == resource)?;
            (need.value() > max.value()).then(|| {
                let message = format!(
                    "VM {} ({}) needs {need}, and {}.max allows {max}: the VM shrinks to this maximum only as its need \
                     falls",
                    self.vm,
                    self.name,
                    resource.key()
                );
                Fault::new(*place, path, message, None)
            })
        });
        warnings.collect()
    }
}
