//! The limit up to which a node can be overcommitted.

use vm_autoscale_model::{Method, Mib, Overcommit, Protection, Size, Snapshot};

use super::memory::NodeMemory;
use crate::guest::proposal::Proposal;

/// The swap space that protects a node, as a fraction of its memory.
pub const ENOUGH_SWAP: f64 = 0.25;
/// The fraction of its configured size that a managed Linux VM is expected to do without.
const RECLAIMABLE: f64 = 0.5;

/// The largest safe ratio of the configured sizes to the node's memory for VMs. docs/figures.md has the measurements.
pub fn safe_overcommit(protection: Protection) -> f64 {
    match protection {
        Protection::Reserve => 1.1,
        Protection::Swap => 1.2,
        Protection::SwapAndDeflateOnOom => 1.3,
    }
}

/// The figures of a node with these `proposals` for memory.
pub(super) fn overcommit(
    proposals: &[&mut Proposal],
    memory: &NodeMemory,
    snapshot: &Snapshot,
) -> Overcommit {
    let vms = proposals
        .iter()
        .filter(|p| p.is_automatic && p.verdict.method == Some(Method::Balloon));
    let vms = vms.filter_map(|p| snapshot.vms.get(&p.verdict.vm));
    let mut linux = vms.filter(|vm| !vm.memory.balloon.is_filled_at_boot);
    let managed: Mib = linux
        .clone()
        .map(|vm| vm.configured_options.most_memory())
        .sum();
    // A swap device has slightly less than its nominal size.
    let protection = if Size::from(snapshot.host.demand.swap) < memory.total * ENOUGH_SWAP * 0.99 {
        Protection::Reserve
    } else if linux.all(|vm| vm.memory.balloon.deflates_on_oom) {
        Protection::SwapAndDeflateOnOom
    } else {
        Protection::Swap
    };
    let capacity = memory.capacity.max(Size::ZERO);
    let safe =
        (capacity * safe_overcommit(protection)).min(capacity + Size::from(managed) * RECLAIMABLE);
    Overcommit {
        configured_mib: memory.configured.to_mib(),
        capacity_mib: capacity.to_mib(),
        safe_mib: safe.to_mib(),
        protection,
    }
}
