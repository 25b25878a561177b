//! The facts about a guest that `check-config --vm` takes from the guest's configuration.

use vm_autoscale_cluster::{Mounted, OwnedConfig};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{GuestKind, ScalingRange, Settings, UserLimits, VmId};
use vm_autoscale_options::VmConfig;
use vm_autoscale_pve::{Datacenter, VmList, pmxcfs};

/// A guest as its configuration describes it. The default stands for a guest that cannot be read.
#[derive(Debug, Default)]
pub(crate) struct TaggedGuest {
    pub(crate) kind: GuestKind,
    /// The profile that a tag selects, unless that is `default`.
    pub(crate) profile: Option<String>,
    /// The limits of `manage` and of users, which override the file.
    pub(crate) limits: UserLimits,
    /// The requested and the reachable ranges, if the caller has added them.
    pub(crate) ranges: Vec<ScalingRange>,
}

impl TaggedGuest {
    /// Reads `vm`, which can be on any node of the cluster.
    pub(crate) fn read(layout: &Layout, settings: &Settings, vm: VmId) -> Option<Self> {
        let list = VmList::read(layout).ok()?;
        let datacenter = Datacenter::read(layout).ok()?;
        let text = pmxcfs::read_vm_config(layout, &list.get(vm)?.node, vm).ok()??;
        let config = VmConfig::parse(&text);
        let candidate = datacenter.candidate(vm, &config);
        let profile = settings.tagged_profile(&candidate);
        let files = Mounted::new(layout.clone());
        let guest = OwnedConfig::read(&files, &list.get(vm)?.node, vm).ok();
        Some(Self {
            kind: config.kind(),
            limits: guest.and_then(|guest| guest.limits(&files).ok()).unwrap_or_default(),
            ranges: Vec::new(),
            profile: profile.filter(|name| *name != "default").map(str::to_owned),
        })
    }
}
