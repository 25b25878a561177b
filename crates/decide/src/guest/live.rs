//! The conditions for moving a balloon through QEMU's monitor, and for raising the limit of a container in its control group.
//!
//! Neither needs `qm` or `pct`. So a backup lock, a lost quorum or a slow `qm` stops no scale-up of memory and no reclaiming.

use super::methods::UsableMethod;
use crate::gates;
use crate::learned::{BalloonState, ResourceLearned};
use vm_autoscale_model::{
    GuestKind, HandOverObstacle, Hold, Method, Mib, Missing, Moment, Power, Reading, Reason,
    Resource, Size, Snapshot, VmView,
};

/// The method with which the agent moves the memory of `vm` without a command.
pub(crate) fn memory_method(vm: &VmView) -> Method {
    match vm.kind() {
        GuestKind::Qemu if vm.memory.virtio_mem.is_some() => Method::VirtioMem,
        GuestKind::Qemu => Method::Balloon,
        GuestKind::Lxc => Method::Limit,
    }
}

/// The configured size for `method`, if that is the [`memory_method`]. It is unknown while an admin is setting it.
pub(crate) fn known_configured_size(
    vm: &VmView,
    method: &UsableMethod,
    snapshot: &Snapshot,
) -> Option<Size> {
    let mut edits =
        snapshot.cluster.by_hand.iter().filter(|edit| edit.vm == vm.id && !edit.settled);
    let is_edited = edits.any(|edit| method.method.includes(edit.option.method_of(vm.kind())));
    (memory_method(vm) == method.method && !is_edited).then(|| method.configured_size(vm))
}

/// Checks the obstacles to a size above the configured one. The maximum can be a percentage of the configured size, so that must be
/// known, and so must a pause.
pub(crate) fn check_growth(vm: &VmView, snapshot: &Snapshot) -> Result<(), Reason> {
    if let Reading::Unknown(why) = &snapshot.cluster.quorate {
        return Err(Reason::Unmeasured { why: Missing::Quorum(why.clone()) });
    }
    check_pause(snapshot)?;
    match vm.hold.clone() {
        Some(Hold::Release { why }) => Err(Reason::Releasing { why }),
        Some(Hold::HandOver { why: why @ HandOverObstacle::Text(_) }) => {
            Err(Reason::HandOver { why })
        }
        Some(Hold::HandOver { .. } | Hold::Ha { .. }) | None => Ok(()),
    }
}

/// Checks whether the target can be raised to `to`. That overtakes a running change only if the guest is `under_pressure`, or is about to
/// need more than that change leaves it.
pub(super) fn check_raise(
    vm: &VmView,
    method: &UsableMethod,
    (to, under_pressure): (Size, bool),
    state: &ResourceLearned,
    now: Moment,
) -> Result<(), Reason> {
    let runs_out = is_running_out(vm, method, state);

    let running =
        vm.running_changes.iter().filter(|change| change.method.resource() == Resource::Memory);
    let mut targets = running
        .map(|change| Size::from(change.to))
        .chain(state.balloon.rises_to(now).map(Size::from));
    let to = method.position_for(to);
    // A guest that reboots has nothing plugged, and its last statistics can outlast that. The change would lower its request.
    let requested = vm.memory.requested_size().map(Size::from);
    if vm.memory.is_balloon_empty() && requested >= Some(to) {
        return Err(Reason::InProgress);
    }
    let is_overtaken = |target: Size| {
        to > target && (under_pressure || needs_more(vm, method, target - state.rise.lead(), 1.0))
    };
    // Until the file has `shares: 0`, pvestatd can replace the target.
    let was_stopped = runs_out
        && vm.configured_options.auto_ballooning().can_raise()
        && state.balloon.has_stopped_rising(now);
    if was_stopped || targets.all(is_overtaken) { Ok(()) } else { Err(Reason::InProgress) }
}

/// Checks the obstacles to reclaiming memory for the node. A pause protects only the configured size, so it is none of them.
pub(super) fn check_reclaim(vm: &VmView) -> Result<(), Reason> {
    check_migration(vm)?;
    if is_changing_memory(vm) {
        return Err(Reason::InProgress);
    }
    Ok(())
}

pub(super) fn is_changing_memory(vm: &VmView) -> bool {
    let mut running = vm.running_changes.iter();
    running.any(|change| change.method.resource() == Resource::Memory)
}

pub(super) fn check_pause(snapshot: &Snapshot) -> Result<(), Reason> {
    let by = snapshot.cluster.pause.as_ref().map(|pause| pause.by.clone());
    by.map_or(Ok(()), |by| Err(Reason::Paused { by }))
}

/// A migrating VM is about to free all of its memory, and pvestatd leaves its balloon alone too (AutoBalloon.pm: compute_alg1). A scale-up
/// goes on, because the guest runs here until the end, and the balloon's target moves with it (QEMU: hw/virtio/virtio-balloon.c:
/// vmstate_virtio_balloon_device).
pub(super) fn check_migration(vm: &VmView) -> Result<(), Reason> {
    let lock = vm.lock.clone().filter(|lock| lock == "migrate");
    lock.map_or(Ok(()), |lock| Err(Reason::Locked { lock }))
}

/// Whether the guest is under memory pressure, or its need is about to reach its margin.
pub(crate) fn is_running_out(vm: &VmView, method: &UsableMethod, state: &ResourceLearned) -> bool {
    vm.memory.need.value().is_some_and(|need| gates::is_under_pressure(vm, need))
        || needs_more(vm, method, method.position - state.rise.lead(), 1.0)
}

/// Whether the guest would have less than this `fraction` of its margin free with `method` at `position`.
pub(crate) fn needs_more(
    vm: &VmView,
    method: &UsableMethod,
    position: Size,
    fraction: f64,
) -> bool {
    let need = vm.memory.need.value().filter(|need| !need.includes_cache);
    need.is_some_and(|need| {
        let margin = Size::from(gates::least_free(vm, need.need));
        method.position_for(Size::from(need.need) + margin * fraction) > position
    })
}

/// The memory below its configured size that the agent has reclaimed from a running VM, and can return within `max`.
pub(crate) fn reclaimed(vm: &VmView, balloon: &BalloonState, max: Mib, now: Moment) -> Size {
    let sizes = balloon.size_and_target(vm, now);
    let sizes =
        if balloon.is_agents(vm) && vm.kind() == GuestKind::Qemu && vm.power != Power::Stopped {
            sizes
        } else {
            None
        };
    let configured = Size::from(vm.configured_options.most_memory().min(max));
    sizes.map_or(Size::ZERO, |(current, target)| (configured - current.max(target)).max(Size::ZERO))
}

/// The memory above its configured size that the agent has given to a running guest, after its running change.
pub(crate) fn growth(vm: &VmView, balloon: &BalloonState, now: Moment) -> Size {
    let size = match vm.kind() {
        GuestKind::Qemu => balloon.size_and_target(vm, now).map(|(_, target)| target),
        GuestKind::Lxc => vm.memory.total.get().map(Size::from),
    };
    let is_agents = balloon.is_agents(vm) || is_changing_memory(vm);
    let size = if is_agents && vm.power != Power::Stopped { size } else { None };
    (size.unwrap_or_default() - vm.configured_options.most_memory().into()).max(Size::ZERO)
}

/// The memory above its configured and its present size that a running VM can take with `deflate-on-oom`.
pub(crate) fn deflatable(vm: &VmView, balloon: &BalloonState, now: Moment) -> Size {
    let sizes =
        if vm.memory.balloon.deflates_on_oom { balloon.size_and_target(vm, now) } else { None };
    let configured = Size::from(vm.configured_options.most_memory());
    sizes.map_or(Size::ZERO, |(current, target)| {
        (Size::from(vm.memory.configured) - configured.max(current).max(target)).max(Size::ZERO)
    })
}
