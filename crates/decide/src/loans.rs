//! Memory below the owner's size is a loan, and a growth up to that size is its repayment.
//!
//! A repayment needs only the running guest and the node's memory: the agent sets the balloon through QEMU's monitor, as
//! pvestatd does, or the limit of a container in its control group. So only a pause and a migration stop it. The
//! configuration file then lags behind the guest, and gets the size when nothing blocks an ordinary change.

use std::time::Duration;

use vm_autoscale_model::{
    GuestKind, Lever, Loans, Mib, Moment, Reason, Repayment, Resource, RunningChange, Size,
    Snapshot, VmView,
};

use super::gates;
use super::learned::Learned;
use super::levers::{UsableLever, usable_lever};

/// The time after a repayment until the file gets its size. A guest whose need rises fast gets the next one sooner.
const RECORDED_AFTER: Duration = Duration::from_secs(2);
/// The same for a size that the agent has not set since its start, and that can be a balloon on its way down.
const UNKNOWN_RECORDED_AFTER: Duration = Duration::from_secs(30);

/// The lever with which `vm` lends memory, to the agent or to pvestatd.
fn lending_lever(vm: &VmView) -> Lever {
    match vm.kind() {
        GuestKind::Qemu => Lever::Balloon,
        GuestKind::Lxc => Lever::Limit,
    }
}

/// The owner's size for `lever`, if the guest can lend memory with it. It is unknown while an admin is setting it.
fn owners_size(vm: &VmView, lever: &UsableLever, snapshot: &Snapshot) -> Option<Size> {
    let edits = snapshot.cluster.by_hand.iter();
    let is_edited = edits
        .filter(|edit| edit.vm == vm.id && !edit.settled)
        .any(|edit| edit.option.lever_of(vm.kind()) == lever.lever);
    (lending_lever(vm) == lever.lever && !is_edited).then(|| lever.owners_size(vm))
}

/// The size up to which a growth with `lever` is a repayment; `None` if the guest has lent nothing.
pub(super) fn repaid_at(vm: &VmView, lever: &UsableLever, snapshot: &Snapshot) -> Option<Size> {
    owners_size(vm, lever, snapshot).filter(|size| lever.grows_to(*size))
}

/// Checks the obstacles to a repayment up to `to`. It overtakes a change in progress only if the guest is `short`, or
/// needs more than that change leaves it.
pub(super) fn check_repayment(
    (vm, lever): (&VmView, &UsableLever),
    (to, short): (Size, bool),
    snapshot: &Snapshot,
    learned: &Learned,
    now: Moment,
) -> Result<(), Reason> {
    if let Some(reason) = stopped(vm, snapshot) {
        return Err(reason);
    }
    let running = vm.running_changes.iter();
    let running = running.filter(|change| change.lever.resource() == Resource::Memory);
    let rising = learned.state(vm.id, Resource::Memory).trace.rises_to(now);
    let mut targets = running
        .map(|change| Size::from(change.to))
        .chain(rising.map(Size::from));
    let is_overtaken =
        |target: Size| lever.position_for(to) > target && (short || needs_more(vm, lever, target));
    match targets.all(is_overtaken) {
        true => Ok(()),
        false => Err(Reason::InProgress),
    }
}

/// The reason for which not even a loan is repaid. The target of a migration has made room for the present size.
fn stopped(vm: &VmView, snapshot: &Snapshot) -> Option<Reason> {
    if let Some(pause) = &snapshot.cluster.pause {
        let by = pause.by.clone();
        return Some(Reason::Paused { by });
    }
    let lock = vm.lock.clone().filter(|lock| lock == "migrate")?;
    Some(Reason::Locked { lock })
}

/// Whether the guest would have less than half of its margin free with `lever` at `position`.
fn needs_more(vm: &VmView, lever: &UsableLever, position: Size) -> bool {
    let need = vm.memory.need.value().filter(|need| !need.includes_cache);
    need.is_some_and(|need| {
        let margin = Size::from(gates::least_free(vm.kind(), need.need));
        lever.position_for(Size::from(need.need) + margin * 0.5) > position
    })
}

/// The loans of all `managed` guests.
pub(super) fn loans<'a>(
    managed: impl Iterator<Item = &'a VmView>,
    snapshot: &Snapshot,
    learned: &Learned,
    (now, oldest): (Moment, Duration),
) -> Loans {
    let mut loans = Loans::default();
    for vm in managed {
        let shrinks_balloon = |change: &&RunningChange| {
            change.lever.moves_balloon() && change.to.value() < change.from.value()
        };
        let shrink = vm.running_changes.iter().find(shrinks_balloon);
        let Ok(lever) = usable_lever(vm, lending_lever(vm), now, oldest) else {
            continue;
        };
        let position = |size| lever.position_for(size).to_mib();
        let at = |size| Repayment {
            vm: vm.id,
            lever: lever.lever,
            size,
        };
        if let Some(size) = repaid_at(vm, &lever, snapshot) {
            loans.lent.insert(vm.id, position(size));
        }
        if shrink.is_some_and(|change| needs_more(vm, &lever, change.to.into())) {
            let keeps = lever.allocation.min(lever.owners_size(vm));
            loans.outdated_shrinks.push(at(position(keeps)));
        }
        let is_within = |owners| lever.allocation <= owners;
        if owners_size(vm, &lever, snapshot).is_some_and(is_within) {
            let size = size_for_file(vm, lever.position.to_mib(), learned, now);
            let size = size.filter(|size| can_be_recorded(vm, *size, snapshot));
            loans.unrecorded.extend(size.map(at));
        }
    }
    loans
}

/// The size that belongs into the configuration file of a guest whose lever is at `position`, if it is certain.
fn size_for_file(vm: &VmView, position: Mib, learned: &Learned, now: Moment) -> Option<Mib> {
    let trace = &learned.state(vm.id, Resource::Memory).trace;
    let is_unedited = || (learned.hand_hold(vm.id, Resource::Memory, now, |_| true)).is_none();
    let balloon = &vm.memory.balloon;
    if balloon.is_automatic() {
        // pvestatd sets a new target every ten seconds, until the file has that of the agent.
        let raised_to = trace.raised_to();
        let raised_to = raised_to.filter(|to| Some(*to) > balloon.configured && is_unedited());
        return raised_to.map(|to| to.max(position));
    }
    let is_settled = match trace.is_at_raised_target() {
        true => trace.rested(now) >= RECORDED_AFTER,
        false => trace.rested(now) >= UNKNOWN_RECORDED_AFTER && is_unedited(),
    };
    is_settled.then_some(position)
}

/// Whether the configuration file has less than `size`, and can get that size now.
fn can_be_recorded(vm: &VmView, size: Mib, snapshot: &Snapshot) -> bool {
    let balloon = &vm.memory.balloon;
    let lags = match vm.kind() {
        // QEMU rounds to pages. A guest has all its memory until its balloon driver runs, which also sends the statistics.
        GuestKind::Qemu => {
            balloon.configured.is_some_and(|file| file + Mib(1) < size)
                && balloon.most.is_none_or(|most| size <= most)
                && (vm.memory.need.value()).is_some_and(|need| !need.includes_cache)
        }
        GuestKind::Lxc => vm.memory.configured < size,
    };
    lags && vm.running_changes.is_empty() && gates::blocked(vm, snapshot).is_none()
}
