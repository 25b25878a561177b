//! The limit up to which a node can be overcommitted.

use vm_autoscale_model::{Mib, Overcommit, Protection, Size, Snapshot, VmView};

use super::grant::Grant;
use super::memory::NodeMemory;
use crate::tuning::TUNING;

/// The swap space that protects a node, as a fraction of its memory.
pub const ENOUGH_SWAP: f64 = 0.25;

/// The largest safe ratio of the configured sizes to the node's memory for VMs. docs/dev/measurements.md has the measurements.
pub fn safe_overcommit(protection: Protection) -> f64 {
    match protection {
        Protection::Reserve => 1.1,
        Protection::Swap => 1.2,
        Protection::SwapAndDeflateOnOom => 1.3,
    }
}

/// The memory that `vm` can do without for good, if it must keep `least`.
fn gives((vm, least): (&VmView, Mib)) -> Size {
    let configured = vm.configured_options.most_memory();
    let most = Size::from(configured) * (1.0 - TUNING.kept_from_growth.0);
    Size::from(configured.saturating_sub(least)).min(most)
}

/// The figures of a node with these `grants` for memory.
pub(super) fn overcommit(
    grants: &[&mut Grant],
    memory: &NodeMemory,
    snapshot: &Snapshot,
) -> Overcommit {
    let vms = grants
        .iter()
        .filter_map(|g| Some((snapshot.vms.get(&g.standing().vm)?, g.offer().least_size?)));
    let mut linux = vms.filter(|(vm, _)| !vm.memory.balloon.is_filled_at_boot);
    let refills_huge_pages = snapshot.host.demand.refills_huge_pages;
    let reclaimable = if refills_huge_pages {
        Size::ZERO
    } else {
        linux.clone().map(gives).sum()
    };
    // A swap device has slightly less than its nominal size.
    let protection = if Size::from(snapshot.host.demand.swap) < memory.total * ENOUGH_SWAP * 0.99 {
        Protection::Reserve
    } else if linux.all(|(vm, _)| vm.memory.balloon.deflates_on_oom) {
        Protection::SwapAndDeflateOnOom
    } else {
        Protection::Swap
    };
    let capacity = memory.capacity.max(Size::ZERO);
    let safe = (capacity * safe_overcommit(protection)).min(capacity + reclaimable);
    Overcommit {
        configured_mib: memory.configured.to_mib(),
        capacity_mib: capacity.to_mib(),
        safe_mib: safe.to_mib(),
        protection,
        refills_huge_pages,
    }
}
