//! The disadvantages of advised options. The sentences have no sizes, so that a list of VMs can show each of them once.

use crate::{Hotplug, VmConfig};
use vm_autoscale_model::present::VIRTIO_MEM_COSTS;

/// The costs of changing the configuration `before` to `after`.
pub(super) fn of(before: &VmConfig, after: &VmConfig) -> Vec<String> {
    let plugs = |config: &VmConfig| config.hotplug.contains(&Hotplug::Cpu);
    let has_ceiling = after.memory > before.memory && !after.hotplug.contains(&Hotplug::Memory);
    let adds_device = after.virtio_mem.is_some() && before.virtio_mem.is_none();
    let keeps_queues = after
        .virtio_mem
        .is_some_and(|device| device.queues.is_some());
    let costs = [
        // Proxmox VE then passes `-smp 1` (QemuServer.pm:3386), from which QEMU takes the number of queues.
        (
            plugs(after) && !plugs(before) && after.plugged_vcpus() > 1 && !keeps_queues,
            "with CPU hotplug, each virtio disk has one queue instead of one per vCPU, which can slow down heavy disk I/O; \
             with virtio-scsi-single, set the disk option `queues` to get more",
        ),
        // QemuServer.pm:3383.
        (
            after.max_vcpus() > before.max_vcpus(),
            "the VM cannot migrate to a new node with fewer CPUs than its new total of cores",
        ),
        (
            has_ceiling,
            "at each boot, the guest sees the new maximum memory until its balloon has filled, so a tmpfs or a program may \
             choose too large a size; the guest's kernel also uses 2 % of the added memory for itself",
        ),
        // QemuConfig.pm:235; pve-ha-manager: PVEVM.pm:189.
        (
            has_ceiling,
            "hibernation and snapshots with RAM need twice the new maximum memory as storage space, and the static HA \
             scheduler counts the VM at that maximum",
        ),
        (adds_device, VIRTIO_MEM_COSTS[0]),
        (adds_device, VIRTIO_MEM_COSTS[1]),
    ];
    let due = costs.into_iter().filter(|(is_due, _)| *is_due);
    due.map(|(_, cost)| cost.to_owned()).collect()
}
