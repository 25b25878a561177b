//! Finds the VMs that are migrating to this node.
//!
//! The target starts QEMU and receives all memory while the configuration still belongs to the source and has the lock
//! `migrate`. The control group is the first sign on the target.

use std::collections::{BTreeMap, BTreeSet};

use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{GuestKind, Mib, NodeName, VmId};
use vm_autoscale_options::VmConfig;
use vm_autoscale_pve::cgroup::Cgroup;
use vm_autoscale_pve::nodes;

use super::files::GuestEntry;
use super::other_guests::unoccupied_memory;

/// The state between readings.
#[derive(Debug, Default)]
pub(super) struct Arrivals {
    /// The VMs whose present migration began on this node. They keep their control group here for a moment after the
    /// configuration has moved.
    leaving: BTreeSet<VmId>,
}

impl Arrivals {
    /// The VMs that are migrating to `node`, each with the memory that it has not received yet.
    pub(super) fn read(
        &mut self,
        layout: &Layout,
        node: &NodeName,
        listed: &BTreeMap<VmId, GuestEntry>,
    ) -> Vec<(VmId, Mib)> {
        let was_leaving = std::mem::take(&mut self.leaving);
        let mut arriving = Vec::new();
        for (vm, guest) in listed.iter().filter(|(_, it)| it.kind == GuestKind::Qemu) {
            let migrates = |config: &&VmConfig| config.lock.as_deref() == Some("migrate");
            let Some(config) = guest.last_config().filter(migrates) else {
                continue;
            };
            if guest.owner == *node || was_leaving.contains(vm) {
                self.leaving.insert(*vm);
            } else if layout.scope(*vm).exists() {
                let used = Cgroup::new(layout, *vm).memory().ok();
                // The `balloon` of an auto-ballooned VM is only its minimum, also after an agent has set `shares: 0`.
                let has_more = used
                    .is_some_and(|used| used.occupied(config) > config.memory_given() + Mib(512));
                let size = if config.auto_ballooning().can_lower() || has_more {
                    config.memory
                } else {
                    config.memory_given()
                };
                // The file does not show what the VM has plugged.
                let grown = config.virtio_mem.and_then(|_| nodes::reported_memory(layout, *vm));
                let size = size.max(grown.unwrap_or_default());
                let lacks = unoccupied_memory(used, config, config.is_pinned(), size);
                arriving.push((*vm, lacks));
            }
        }
        arriving
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::sync::Arc;

    use super::*;

    #[test]
    fn a_vm_counts_on_the_target_from_its_control_group_on_and_never_on_the_source() {
        let root = tempfile::tempdir().unwrap();
        let (layout, vm) = (Layout::new(root.path()), VmId::try_from(101).unwrap());
        let mut arrivals = Arrivals::default();
        let mut read = |owner: &str, lock: &str| {
            let config =
                VmConfig::parse(&format!("balloon: 3072\nmemory: 8192\nshares: 0\n{lock}"));
            let guest = GuestEntry {
                owner: owner.parse().unwrap(),
                kind: GuestKind::Qemu,
                config: Ok(Arc::new(config)),
                last: None,
            };
            arrivals.read(&layout, &"pve1".parse().unwrap(), &[(vm, guest)].into())
        };
        let locked = "lock: migrate\n";
        assert_eq!(read("pve2", locked), [], "it goes to a third node");
        let scope = layout.scope(vm);
        fs::create_dir_all(&scope).unwrap();
        assert_eq!(read("pve2", locked), [(vm, Mib(3072))]);
        fs::write(scope.join("memory.current"), format!("{}\n", 1 << 30)).unwrap();
        fs::write(scope.join("memory.stat"), "file 0\n").unwrap();
        assert_eq!(read("pve2", locked), [(vm, Mib(2048))]);
        for (owner, lock) in [("pve1", ""), ("pve1", locked), ("pve2", locked), ("pve2", "")] {
            assert_eq!(read(owner, lock), [], "{owner}, {lock}");
        }
    }
}
