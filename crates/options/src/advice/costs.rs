//! The disadvantages of advised options. The sentences have no sizes, so that a list of VMs can show each of them once.

use crate::VmConfig;
use vm_autoscale_model::{VCPU_SLOTS_COST, VIRTIO_MEM_COSTS};

/// The costs of changing the configuration `before` to `after`.
pub(super) fn of(before: &VmConfig, after: &VmConfig) -> Vec<String> {
    let mut costs = Vec::new();
    if after.vcpu_slots.is_some() && before.vcpu_slots.is_none() {
        costs.push(format!("with vCPU slots in args, {VCPU_SLOTS_COST}"));
    }
    if after.virtio_mem.is_some() && before.virtio_mem.is_none() {
        costs.extend(VIRTIO_MEM_COSTS.map(str::to_owned));
    }
    costs
}
