//! The facts about a guest that `check-config --vm` takes from the guest's configuration.

use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{GuestKind, Settings, VmId};
use vm_autoscale_pve::{Datacenter, VmConfig, VmList, pmxcfs};

/// A guest as its configuration describes it. The default stands for a guest that cannot be read.
#[derive(Debug, Default)]
pub(crate) struct TaggedGuest {
    pub(crate) kind: GuestKind,
    /// The profile that a tag selects, unless that is `default`.
    pub(crate) profile: Option<String>,
}

impl TaggedGuest {
    /// Reads `vm`, which can be on any node of the cluster.
    pub(crate) fn read(layout: &Layout, settings: &Settings, vm: VmId) -> Option<Self> {
        let (list, datacenter) = (VmList::read(layout).ok()?, Datacenter::read(layout).ok()?);
        let text = pmxcfs::read_vm_config(layout, &list.get(vm)?.node, vm).ok()??;
        let config = VmConfig::parse(&text);
        let candidate = datacenter.candidate(vm, &config);
        let profile = settings.tagged_profile(&candidate);
        Some(Self {
            kind: config.kind(),
            profile: profile.filter(|name| *name != "default").map(str::to_owned),
        })
    }
}
