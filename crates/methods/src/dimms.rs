//! DIMMs: their sizes, how many move in one change, and what keeps them plugged.

use std::sync::Arc;

use vm_autoscale_model::{
    Amount, Method, MethodObstacle, MethodState, Mib, Missing, Reason, Resource, Size, Stops,
    VmView,
};

use crate::usable;

/// The fraction of a new DIMM that its page structures need: 64 bytes for each page of 4 KiB. The guest must have this
/// memory before it can use the DIMM.
const PAGE_STRUCTURES: f64 = 0.016;

/// The largest number of DIMMs that one call unplugs, because Proxmox VE holds the VM's lock during the call. It
/// unplugs the highest DIMM first, which takes 3 s, updates the configuration after each DIMM, and stops at the
/// first DIMM that the guest does not release (`Memory.pm: qemu_memory_hotplug`).
const DIMMS_AT_A_TIME: usize = 16;

pub(super) fn state(vm: &VmView) -> MethodState {
    // The stops are sizes that the guest can use, so the memory in the balloon is subtracted.
    let usable = usable(vm);
    let has = usable.get().unwrap_or_default();
    let total = vm.memory.total.get().unwrap_or_default();
    let in_balloon = total.saturating_sub(has);
    let last = vm.can.sizes.last();
    let last = last.map_or(has, |last| last.saturating_sub(in_balloon));
    let stops = Stops::At { totals: Arc::clone(&vm.can.sizes), unusable: in_balloon };

    // The page structures of a new DIMM may use at most half of the guest's available memory.
    let available = vm.memory.need.value().and_then(|need| need.available);
    let grow_at_most = available.map(|available| {
        let paid = Size(available.as_f64() / 2.0 / PAGE_STRUCTURES);
        let least = stops.step_up(has.into());
        let is_last = least == Size::INFINITE;
        Resource::Memory.amount(if is_last { paid } else { paid.max(least) })
    });
    let most_back = stops.steps_down(has.into(), DIMMS_AT_A_TIME);

    // DIMMs do not replace memory that stays in the balloon.
    let stuck_balloon = if in_balloon > Mib::ZERO { pending_memory_below(vm, total) } else { None };
    MethodState {
        method: Method::Dimm,
        capability: vm.can.dimm.clone(),
        position: vm.memory.total.clone().map(Amount::Memory),
        allocation: usable.map(Amount::Memory),
        reach: Amount::Memory(last.max(has)),
        stops,
        grow_at_most,
        shrink_at_most: Some(Resource::Memory.amount(most_back)),
        no_grow: offline(vm).or(stuck_balloon),
        no_shrink: no_unplug(vm),
    }
}

/// The reason why no further DIMM is plugged if the guest has not brought earlier ones online, or has not reported it.
fn offline(vm: &VmView) -> Option<Reason> {
    match vm.memory.offline {
        Some(Mib::ZERO) => None,
        Some(offline) => Some(Reason::from(MethodObstacle::Offline(offline))),
        None => Some(Reason::Unmeasured { why: Missing::OnlineDimms }),
    }
}

/// The reason why DIMMs cannot be unplugged, if there is one.
fn no_unplug(vm: &VmView) -> Option<Reason> {
    if !vm.can.dimm.shrinks() {
        return Some(Reason::from(MethodObstacle::KeepsDimms));
    }
    // With `shares: 0`, `balloon` is the size of the guest, and an unplug would leave the guest with less.
    let balloon = &vm.memory.balloon;
    let owned = balloon.device && balloon.shares == Some(0) && balloon.configured.is_some();
    if owned {
        return Some(MethodObstacle::OwnedBalloon.into());
    }
    // Proxmox VE refuses a `memory` below `balloon`, and deleting `balloon` would discard the admin's pending value.
    let is_pending = vm.pending.iter().any(|option| option == "balloon");
    (is_pending && balloon.configured == Some(vm.memory.configured))
        .then(|| MethodObstacle::PendingBalloon.into())
}

/// The obstacle to a balloon of `size`, if a smaller `memory` waits for a power cycle.
fn pending_memory_below(vm: &VmView, size: Mib) -> Option<Reason> {
    let pending = vm.new_memory().filter(|most| *most < size)?;
    Some(MethodObstacle::PendingMemory(pending).into())
}
