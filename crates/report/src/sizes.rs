//! Reads the sizes that decide whether the tag `no-autoscale` counts, for the daemon, the commands and the reports.

use std::collections::BTreeMap;

use vm_autoscale_cluster::{Mounted, OwnedConfig};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{GuestSize, VmId, has_excluding_tag};
use vm_autoscale_options::VmConfig;
use vm_autoscale_pve::pmxcfs::{self, PmxcfsError};
use vm_autoscale_pve::{Datacenter, VmList};

/// The sizes of those `guests` that have the tag. A guest whose files cannot be read is left out. Blocks.
pub fn tagged_sizes(layout: &Layout, guests: &[VmId]) -> BTreeMap<VmId, GuestSize> {
    if guests.is_empty() {
        return BTreeMap::new();
    }
    let list = VmList::read(layout).ok();
    let files = Mounted::new(layout.clone()).for_one_pass();
    let size = |vm: &VmId| {
        let node = &list.as_ref()?.get(*vm)?.node;
        let text = pmxcfs::read_vm_config(layout, node, *vm).ok()??;
        if !has_excluding_tag(&VmConfig::parse(&text).tags) {
            return None;
        }
        let guest = OwnedConfig::read(&files, node, *vm).ok()?;
        let mut configured = guest.configured;
        configured.before_prepare =
            guest.known_preparation(&files).percentage_base().before_prepare;
        let limits = guest.limits(&files).ok()?;
        Some((*vm, GuestSize { configured, limits }))
    };
    guests.iter().filter_map(size).collect()
}

/// The datacenter, with all that decides whether `guests` are excluded. Blocks.
pub fn read_datacenter(layout: &Layout, guests: &[VmId]) -> Result<Datacenter, PmxcfsError> {
    Ok(Datacenter::read(layout)?.with_sizes(tagged_sizes(layout, guests)))
}
