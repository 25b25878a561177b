//! The disadvantages of advised options. The sentences have no sizes, so that a list of VMs can show each of them once.

use crate::{Hotplug, VmConfig};

/// The costs of changing the configuration `before` to `after`.
pub(super) fn of(before: &VmConfig, after: &VmConfig) -> Vec<String> {
    let plugs = |config: &VmConfig| config.hotplug.contains(&Hotplug::Cpu);
    let has_ceiling = after.memory > before.memory && !after.hotplug.contains(&Hotplug::Memory);
    let costs = [
        // Proxmox VE then passes `-smp 1` (QemuServer.pm:3386), from which QEMU takes the number of queues.
        (
            plugs(after) && !plugs(before) && after.plugged_vcpus() > 1,
            "with CPU hotplug, each virtio disk has one queue, not one for each vCPU; with virtio-scsi-single, the disk option \
             `queues` sets the number",
        ),
        // QemuServer.pm:3383.
        (
            after.max_vcpus() > before.max_vcpus(),
            "the VM cannot start on, or migrate to, a node with fewer CPUs than its new cores",
        ),
        (
            has_ceiling,
            "at each boot, the guest sees all of the higher memory until its balloon driver loads, and a tmpfs or a program can \
             size itself by that; the guest keeps 2 % of the added memory for managing it",
        ),
        // QemuConfig.pm:235; pve-ha-manager: PVEVM.pm:189.
        (
            has_ceiling,
            "hibernation and snapshots with RAM allocate twice the higher memory on their storage, and the static scheduler of \
             high availability counts all of it",
        ),
    ];
    let due = costs.into_iter().filter(|(is_due, _)| *is_due);
    due.map(|(_, cost)| cost.to_owned()).collect()
}
