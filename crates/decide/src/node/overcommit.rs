//! The limit up to which a node can be overcommitted.

use vm_autoscale_model::{Mib, Overcommit, Size, Snapshot, VmView};

use super::grant::Grant;
use super::memory::NodeMemory;
use crate::tuning::TUNING;

/// The largest safe ratio of the configured sizes to the node's memory for VMs. Above it, guests lose clearly more rises than on a node
/// whose sizes fit, also with swap space (docs/dev/measurements.md).
pub const SAFE_OVERCOMMIT: f64 = 1.1;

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
        .filter_map(|g| Some((snapshot.vms.get(&g.standing().vm)?, g.reclaimable().least_size?)));
    let linux = vms.filter(|(vm, _)| !vm.memory.balloon.is_filled_at_boot);
    let refills_huge_pages = snapshot.host.demand.refills_huge_pages;
    let reclaimable = if refills_huge_pages { Size::ZERO } else { linux.map(gives).sum() };
    let capacity = memory.capacity.max(Size::ZERO);
    let safe = (capacity * SAFE_OVERCOMMIT).min(capacity + reclaimable);
    Overcommit {
        configured_mib: memory.configured.to_mib(),
        capacity_mib: capacity.to_mib(),
        node_mib: snapshot.host.memory_total,
        safe_mib: safe.to_mib(),
        refills_huge_pages,
    }
}
