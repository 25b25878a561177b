//! Reclaims memory and returns it, up to the configured size, without `qm` or `pct`.
//!
//! The agent sets the balloon through QEMU's monitor, as pvestatd does, or the limit of a container in its control group. So
//! a lock, a lost quorum or a slow `qm` stops neither. The configuration file keeps the configured size. Only a permanent size,
//! such as one of `shrink: always`, is written there, as soon as nothing blocks an ordinary change.

use std::time::Duration;

use vm_autoscale_model::{
    Change, FileUpdate, GuestKind, LiveSize, Method, Mib, Moment, Reason, Reclaimed, Resource,
    Size, Snapshot, VmView,
};

use super::gates;
use super::learned::Learned;
use super::memory_trace::MemoryTrace;
use super::methods::{UsableMethod, usable_method};
use super::node_memory::{auto_ballooning_minimum, is_set_by_agent};
use super::proposal::Proposal;

/// The delay between returning memory and writing a permanent size to the file. If the need rises fast, the next return
/// comes first.
const RECORDED_AFTER: Duration = Duration::from_secs(2);
/// The same delay for a size that this process did not set, which may be a balloon that is still inflating.
const UNKNOWN_RECORDED_AFTER: Duration = Duration::from_secs(30);

/// The method with which the agent or pvestatd reduces the memory of `vm`.
fn memory_method(vm: &VmView) -> Method {
    match vm.kind() {
        GuestKind::Qemu => Method::Balloon,
        GuestKind::Lxc => Method::Limit,
    }
}

/// The configured size for `method`, if that is the [`memory_method`]. It is unknown while an admin is setting it.
fn configured_size(vm: &VmView, method: &UsableMethod, snapshot: &Snapshot) -> Option<Size> {
    let edits = snapshot.cluster.by_hand.iter();
    let is_edited = edits
        .filter(|edit| edit.vm == vm.id && !edit.settled)
        .any(|edit| edit.option.method_of(vm.kind()) == method.method);
    (memory_method(vm) == method.method && !is_edited).then(|| method.configured_size(vm))
}

/// The size up to which a scale-up with `method` returns reclaimed memory; `None` if the guest has its configured size.
pub(super) fn returned_at(vm: &VmView, method: &UsableMethod, snapshot: &Snapshot) -> Option<Size> {
    configured_size(vm, method, snapshot).filter(|size| method.grows_to(*size))
}

/// Checks whether memory can be returned up to `to`. The return overtakes a running change only if the guest is
/// `under_pressure`, or is about to need more than that change leaves it.
pub(super) fn check_return(
    (vm, method): (&VmView, &UsableMethod),
    (to, under_pressure): (Size, bool),
    snapshot: &Snapshot,
    learned: &Learned,
    now: Moment,
) -> Result<(), Reason> {
    check_migration(vm)?;
    let trace = &learned.state(vm.id, Resource::Memory).trace;
    let (_, ahead) = trace.rise();
    // A pause must not cause an OOM kill in a guest whose memory the agent has reclaimed.
    let runs_out = is_running_out(vm, method, trace);
    if !(runs_out && is_set_by_agent(vm)) {
        check_pause(snapshot)?;
    }
    let running = vm.running_changes.iter();
    let running = running.filter(|change| change.method.resource() == Resource::Memory);
    let mut targets = running
        .map(|change| Size::from(change.to))
        .chain(trace.rises_to(now).map(Size::from));
    let to = method.position_for(to);
    let is_overtaken = |target: Size| {
        // In a rise, the balloon gets its next target before it has reached the last one.
        let arrives = target - method.position <= Mib(512).into();
        let ahead = if arrives { ahead } else { Size::ZERO };
        to > target && (under_pressure || needs_more(vm, method, target - ahead, 0.5))
    };
    // Until the file has `shares: 0`, pvestatd can replace the target of a return.
    let was_stopped =
        runs_out && auto_ballooning_minimum(vm).is_some() && trace.has_stopped_rising(now);
    match was_stopped || targets.all(is_overtaken) {
        true => Ok(()),
        false => Err(Reason::InProgress),
    }
}

/// Checks the obstacles to a lower target of the balloon.
pub(super) fn check_reclaim(vm: &VmView, snapshot: &Snapshot) -> Result<(), Reason> {
    check_migration(vm).and(check_pause(snapshot))?;
    let mut running = vm.running_changes.iter();
    match running.any(|change| change.method.resource() == Resource::Memory) {
        true => Err(Reason::InProgress),
        false => Ok(()),
    }
}

fn check_pause(snapshot: &Snapshot) -> Result<(), Reason> {
    let by = snapshot
        .cluster
        .pause
        .as_ref()
        .map(|pause| pause.by.clone());
    by.map_or(Ok(()), |by| Err(Reason::Paused { by }))
}

/// pvestatd leaves the balloon of a migrating VM alone too (AutoBalloon.pm: compute_alg1).
fn check_migration(vm: &VmView) -> Result<(), Reason> {
    let lock = vm.lock.clone().filter(|lock| lock == "migrate");
    lock.map_or(Ok(()), |lock| Err(Reason::Locked { lock }))
}

/// Whether the guest is under memory pressure, or its need is about to reach its margin.
fn is_running_out(vm: &VmView, method: &UsableMethod, trace: &MemoryTrace) -> bool {
    let (_, ahead) = trace.rise();
    vm.memory.need.value().is_some_and(gates::is_under_pressure)
        || needs_more(vm, method, method.position - ahead, 1.0)
}

/// Whether the guest would have less than this `fraction` of its margin free with `method` at `position`.
fn needs_more(vm: &VmView, method: &UsableMethod, position: Size, fraction: f64) -> bool {
    let need = vm.memory.need.value().filter(|need| !need.includes_cache);
    need.is_some_and(|need| {
        let margin = Size::from(gates::least_free(vm.kind(), need.need));
        method.position_for(Size::from(need.need) + margin * fraction) > position
    })
}

/// The reclaimed memory of the guests with these `proposals` and `changes`, on a node that has this `spare` memory.
pub(super) fn reclaimed(
    (proposals, changes): (&[Proposal], &[Change]),
    spare: Size,
    snapshot: &Snapshot,
    learned: &Learned,
    (now, oldest): (Moment, Duration),
) -> Reclaimed {
    let mut all = Reclaimed::default();
    let has_method =
        |p: &&Proposal| p.verdict.resource == Resource::Memory && p.verdict.method.is_some();
    for proposal in proposals.iter().filter(has_method) {
        let Some(vm) = snapshot.vms.get(&proposal.verdict.vm) else {
            continue;
        };
        let Ok(method) = usable_method(vm, memory_method(vm), now, oldest) else {
            continue;
        };
        let Some(configured) = configured_size(vm, &method, snapshot) else {
            continue;
        };
        let position = |size| method.position_for(size).to_mib();
        if method.grows_to(configured) {
            all.configured.insert(vm.id, position(configured));
        }

        let trace = &learned.state(vm.id, Resource::Memory).trace;
        let keeps = position(method.allocation.min(configured));
        let is_agents = is_set_by_agent(vm) || !vm.running_changes.is_empty();
        let is_outdated = |(_, target): (Size, Size)| {
            target < keeps.into() && needs_more(vm, &method, target - trace.rise().1, 0.5)
        };
        if is_agents
            && proposal.target.is_none()
            && trace.size_and_target(vm, now).is_some_and(is_outdated)
        {
            all.outdated_shrinks.push(LiveSize {
                vm: vm.id,
                method: method.method,
                size: keeps,
            });
        }

        let own = Vec::from_iter(changes.iter().filter(|change| change.vm == vm.id));
        let is_unedited = (learned.hand_hold(vm.id, Resource::Memory, now, |_| true)).is_none();
        let update = if vm.memory.balloon.is_automatic() {
            // pvestatd sets a new target every ten seconds.
            let is_live = own.iter().all(|change| all.live_size(change).is_some());
            let is_moved = !own.is_empty() || trace.overrides_pvestatd();
            (is_live && is_moved && is_unedited).then_some(FileUpdate::StopAutoBallooning)
        } else {
            let is_settled = match trace.is_at_raised_target() {
                true => trace.rested(now) >= RECORDED_AFTER,
                false => trace.rested(now) >= UNKNOWN_RECORDED_AFTER && is_unedited,
            };
            file_update(vm, &method, configured, proposal, trace)
                .filter(|_| is_settled && own.is_empty())
        };
        let can_write = |_: &FileUpdate| {
            vm.running_changes.is_empty() && gates::blocked(vm, snapshot).is_none()
        };
        all.file_updates
            .extend(update.filter(can_write).map(|update| (vm.id, update)));
    }
    let mut at_stop = returns_at_stop(proposals, spare);
    at_stop.retain(|change| all.live_size(change).is_some());
    Reclaimed { at_stop, ..all }
}

/// The update that writes the guest's permanent size to its configuration file, if the file has another one.
fn file_update(
    vm: &VmView,
    method: &UsableMethod,
    configured: Size,
    proposal: &Proposal,
    trace: &MemoryTrace,
) -> Option<FileUpdate> {
    let (memory, options, size) = (&vm.memory, &vm.configured_options, method.position.to_mib());
    let (is_within, present) = (
        method.allocation <= configured,
        FileUpdate::Size(method.method, size),
    );
    if vm.kind() == GuestKind::Lxc {
        // `pct set` makes the size the hard limit for a moment, so the kernel can kill a program that has reached it by then.
        let is_at_risk = method.allocation < configured && is_running_out(vm, method, trace);
        return (is_within && memory.configured < size && !is_at_risk).then_some(present);
    }
    // A guest has all its memory until its balloon driver runs, which also sends the statistics.
    let in_file = memory
        .balloon
        .configured
        .filter(|_| proposal.verdict.wanted.is_some())?;
    let rests_at_configured = proposal
        .rests_at
        .is_some_and(|size| size + method.grain() > configured);
    if is_within && rests_at_configured && memory.configured == options.memory {
        let is_pending =
            |option: &String| ["memory", "balloon", "shares"].contains(&option.as_str());
        let restores = proposal.is_automatic
            && Some(in_file) != options.balloon
            && !vm.pending.iter().any(is_pending);
        return restores.then_some(FileUpdate::RestoreBalloon);
    }
    // QEMU rounds to pages. Proxmox VE refuses a balloon above a pending `memory`.
    let differs = match in_file < size {
        true => is_within && in_file + Mib(1) < size,
        false => method.allocation >= configured && size + Mib(1) < in_file,
    };
    (differs && memory.balloon.most.is_none_or(|most| size <= most)).then_some(present)
}

/// Divides all `spare` memory among the guests below their configured size. A free buffer is useless once the agent has
/// stopped.
fn returns_at_stop(proposals: &[Proposal], spare: Size) -> Vec<Change> {
    let reduced = proposals
        .iter()
        .filter(|p| p.verdict.resource == Resource::Memory && p.target.is_none());
    let reduced = reduced.filter_map(|p| {
        let adjustment = p.adjustment.as_ref()?;
        Some((
            p,
            &adjustment.method,
            adjustment.grows_to? - adjustment.method.allocation,
        ))
    });
    let lacking: Size = reduced.clone().map(|(.., lacks)| lacks).sum();
    let change = |(proposal, method, lacks): (&Proposal, &UsableMethod, Size)| {
        let to = match spare < lacking {
            true => method
                .stops
                .stop_at_most(method.allocation + lacks * (spare / lacking).max(0.0)),
            false => method.allocation + lacks,
        };
        let original = method.amount(method.allocation + lacks);
        method.grows_to(to).then(|| Change {
            reason: Reason::GetsBack { original },
            ..proposal.change_to(method, to)
        })
    };
    reduced.filter_map(change).collect()
}
