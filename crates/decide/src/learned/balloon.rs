//! The state of a VM's balloon, or of a container's memory limit: its target, who has set it and why, and whether the file has it.
//!
//! QEMU reports the size of a balloon, but not its target, and the file has only lasting sizes. So the agent keeps the target:
//!
//! | event | the target becomes | set by |
//! |---|---|---|
//! | a VM starts | `balloon` in its file | the file |
//! | a change of the agent has moved the size | the target of the change | the agent, with its reason |
//! | the agent has stopped its own shrink | the size that was reached | the agent, with its reason |
//! | the file gets the target, or another size that the agent has asked for | stays | stays |
//! | the file gets any other `balloon` | that value | the file |
//! | virtio-mem has a request | the size with that request, which QEMU reports | the agent |
//! | pvestatd can move the balloon | follows the size | auto-ballooning; the agent, if it has set a target since |
//! | the guest reboots, which empties the balloon until its driver runs | stays | stays |
//! | a guest with `deflate-on-oom` takes memory | stays, until the agent raises it | stays |
//! | such a guest has opted out, and its size is at rest | the size | stays |
//! | the size moves past the target or away from it in any other way | the size | unknown |
//! | the agent restarts, or the VM migrates in | the stored target if the guest has that size, or more by `deflate-on-oom`; otherwise the size | as stored; otherwise unknown |
//!
//! Only the last two rows are guesses. The file follows a lasting target, and an unknown one only after a long rest.

mod deflation;

use std::time::Duration;

use serde::{Deserialize, Deserializer, Serialize};

use crate::tuning::TUNING;
use deflation::Deflation;
use vm_autoscale_model::{
    Amount, ChangeResult, GuestKind, MemoryDemand, MemoryTarget, Mib, Moment, Outcome,
    OutcomeCause, Reason, ReclaimCause, Resource, SetBy, Size, VmView,
};

/// The agent moves a balloon in these steps. A VM that is back at its configured size can rest less than one step away from it.
pub const BALLOON_STEP: Mib = Mib(64);

/// See the table above. Only the target is stored.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct BalloonState {
    #[serde(default, deserialize_with = "Target::read")]
    target: Option<Target>,
    #[serde(skip)]
    seen: Option<Seen>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Target {
    size: Mib,
    set_by: SetBy,
    /// The reason of the agent's last change that led away from the configured size.
    cause: Option<Reason>,
    /// Whether the file is to get this size.
    is_lasting: bool,
}

/// What this process has seen of the size since the guest started.
#[derive(Debug, Clone, Copy, PartialEq)]
struct Seen {
    size: Mib,
    /// The time at which the size was first seen, and the last times at which it had fallen and risen.
    since: Moment,
    fell: Option<Moment>,
    rose: Option<Moment>,
    /// The last tick, with the uptime, the `balloon` in the file and the configured size at that tick.
    at: Moment,
    uptime: Duration,
    in_file: Option<Mib>,
    configured: Mib,
    /// The `balloon` that the agent's last update of the file writes.
    written: Option<Mib>,
    /// The size that the guest had before somebody else lowered the target, while the balloon follows that.
    lowered_from: Option<Mib>,
    /// Whether the agent's last change was a scale-up, and the size has not fallen since.
    is_raised: bool,
    /// Whether the balloon is still on its way to the target since a boot has emptied it.
    inflates_after_boot: bool,
    /// The last time at which QEMU may have had a higher target than this state. A rise within ten seconds moves the time, and a later
    /// one clears it.
    in_doubt: Option<Moment>,
    deflation: Deflation,
}

impl Target {
    fn new(size: Mib, set_by: SetBy) -> Self {
        Self { size, set_by, cause: None, is_lasting: false }
    }

    /// A target that a later version has stored can have an unknown reason. The agent then guesses.
    fn read<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Self>, D::Error> {
        let stored = serde_json::Value::deserialize(deserializer)?;
        Ok(serde_json::from_value(stored).ok())
    }
}

impl BalloonState {
    /// Whether the state has nothing that is worth storing: any target but the agent's can be found again.
    pub(crate) fn is_empty(&self) -> bool {
        self.set_by() != SetBy::Agent
    }

    /// What was seen of `vm`, unless it has been started again since.
    fn seen_of(&self, vm: &VmView) -> Option<Seen> {
        self.seen.filter(|seen| {
            vm.uptime.get().is_none_or(|uptime| uptime + TUNING.at_rest >= seen.uptime)
        })
    }

    /// Adds the `size` of a tick.
    pub(crate) fn record_size(&mut self, vm: &VmView, size: Mib, now: Moment) {
        let (mut seen, mut target) = match (self.seen_of(vm), self.target.take()) {
            (Some(seen), Some(target)) => (seen, target),
            (_, stored) => (Seen::first(vm, size, now), first_target(vm, size, stored)),
        };
        let before = seen.size;
        let in_file = vm.memory.balloon.configured;
        let is_edited = in_file != seen.in_file
            && in_file != Some(target.size)
            && Some(size_at_start(vm)) != seen.written;
        seen.record(vm, size, now);

        let deflates = vm.memory.balloon.deflates_on_oom;
        let is_emptied = vm.kind() == GuestKind::Qemu && size == all_memory(vm);
        let has_left = size < before && size < target.size
            || size > before && size > target.size && !deflates && !is_emptied;
        let is_lowered = if is_edited {
            size_at_start(vm) < target.size.min(before)
        } else {
            size < before && size < target.size && running_targets(vm).next().is_none()
        };
        if is_lowered {
            seen.lowered_from.get_or_insert(target.size.min(before));
        } else if size > before || now.since(seen.since) >= TUNING.at_rest && size <= target.size {
            seen.lowered_from = None;
        }
        if let Some(requested) = vm.memory.requested_size() {
            target.size = requested;
            target.set_by = SetBy::Agent;
            seen.lowered_from = None;
        } else if vm.memory.auto_ballooning().can_raise() {
            seen.in_doubt = Some(now);
            if size < before {
                target.size = size.min(target.size);
            } else if size > before {
                target.size = size.max(target.size);
            }
            if target.set_by != SetBy::Agent {
                target.set_by = SetBy::AutoBallooning;
            }
        } else if is_edited {
            target = Target::new(size_at_start(vm), SetBy::File);
            seen.is_raised = false;
        } else if has_left && running_targets(vm).next().is_none() {
            target = Target::new(size, SetBy::Unknown);
        }

        let has_booted = is_emptied || boots(vm) && target.set_by != SetBy::Agent;
        seen.inflates_after_boot =
            (seen.inflates_after_boot || has_booted) && size > target.size + Mib(1);

        let highest = running_targets(vm).fold(target.size, Mib::max);
        let can_deflate = deflates && !vm.memory.auto_ballooning().can_raise();
        seen.deflation = match seen.deflation {
            _ if !can_deflate || size <= highest => Deflation::None,
            Deflation::Confirmed(left) if left == highest => Deflation::Confirmed(left),
            Deflation::Suspected(left) if left == highest && size >= before => {
                Deflation::Suspected(left)
            }
            _ if size > before => Deflation::Suspected(highest),
            _ => Deflation::None,
        };
        self.seen = Some(seen);
        self.target = Some(target);
    }

    pub(crate) fn record_change(&mut self, done: &ChangeResult) {
        let change = &done.change;
        let Amount::Memory(from) = change.from else { return };
        let Amount::Memory(to) = change.to else { return };
        let Some(seen) = &mut self.seen else { return };
        let reached = done.now.get().map(|size| Size::from(size).to_mib());
        let last = self.target.as_ref();
        let was_stopped = done.outcome == Outcome::Skipped(OutcomeCause::Overtaken)
            && change.method.moves_balloon()
            && !seen.is_raised;
        let size = if was_stopped {
            let Some(reached) = reached.filter(|reached| *reached < from) else {
                return;
            };
            reached
        } else if !done.outcome.moved() {
            return;
        } else if change.grows() && seen.is_raised {
            // The scale-ups of one rise overlap, and end in any order.
            last.map_or(to, |last| last.size.max(to))
        } else {
            to
        };
        let leads_away =
            if change.grows() { size > seen.configured } else { size < seen.configured };
        let cause = if leads_away {
            Some(change.reason.cause().clone())
        } else {
            last.and_then(|last| last.cause.clone())
        };
        let is_reclaimed = matches!(cause, Some(Reason::ReclaimedForNode { .. }) | None)
            && size <= seen.configured;
        self.target = Some(Target {
            size,
            set_by: SetBy::Agent,
            cause,
            is_lasting: !change.method.plugs_dimms() && !is_reclaimed,
        });

        seen.is_raised = change.grows();
        seen.lowered_from = None;
        seen.in_doubt = None;
        if !change.grows() {
            seen.fell = Some(done.at);
            seen.inflates_after_boot = false;
        }
        // The next size is compared with the result of the change.
        if let Some(reached) = reached {
            seen.size = reached;
            seen.since = done.at;
        }
    }

    /// Stores that the agent writes the `balloon` of `size` to the file, so that this is no edit.
    pub(crate) fn record_file_update(&mut self, size: Mib) {
        if let Some(seen) = &mut self.seen {
            seen.written = Some(size);
        }
    }

    /// The memory that the balloon of `vm` leaves to the guest, and the size to which it is moving. If QEMU does not answer,
    /// the last answer counts. `None` if there is none.
    pub(crate) fn size_and_target(&self, vm: &VmView, now: Moment) -> Option<(Size, Size)> {
        let seen = self.seen_of(vm);
        let balloon = &vm.memory.balloon;
        let all = all_memory(vm);
        // Under a lock, a new process can be the backup of a stopped VM.
        let starts = boots(vm) && vm.lock.is_none();
        let last = seen.map(|seen| seen.size).or(starts.then_some(all));
        let current = if balloon.device { vm.memory.allocated().get().or(last)? } else { all };

        // At a boot, the balloon is empty until the driver runs. Linux does not touch that memory meanwhile.
        let emptied = if current == all {
            seen.map(|seen| if seen.size == current { seen.since } else { seen.at })
        } else {
            None
        };
        let reboots = emptied.is_some_and(|at| now.since(at) < MemoryDemand::BOOT);
        let falls = last > Some(current)
            || seen.and_then(|seen| seen.fell).is_some_and(|at| now.since(at) < TUNING.at_rest * 2)
            || (boots(vm) || reboots) && !balloon.is_filled_at_boot;
        let known = seen.and(self.target.as_ref()).map(|target| target.size);
        let has_deflated = seen.is_some() && self.has_deflated();
        let lower = known
            .or(boots(vm).then(|| size_at_start(vm)))
            .filter(|target| falls && *target < current && !has_deflated);
        let requested = vm.memory.requested_size().filter(|size| *size > current);
        let higher = seen.and(self.rises_to(now)).max(requested);
        let running = vm.running_changes.iter().rfind(|change| change.method.moves_balloon());
        let target =
            running.map_or(higher.or(lower).unwrap_or(current).into(), |change| change.to.into());
        Some((current.into(), target))
    }

    /// The distance from the size of `vm` to the target from which a scale-up starts: positive while the last scale-up is arriving, and
    /// negative while the balloon inflates after a boot. A shrink of the agent is stopped instead, so it does not count.
    pub(crate) fn distance_to_target(&self, vm: &VmView, now: Moment) -> Size {
        let Some((current, target)) = self.size_and_target(vm, now) else {
            return Size::ZERO;
        };
        let mut running = vm.running_changes.iter();
        let is_shrinking = running
            .any(|change| change.method.moves_balloon() && change.to.value() < change.from.value());
        let is_booting = self.seen.is_some_and(|seen| seen.inflates_after_boot);
        if target > current || is_booting && !is_shrinking { target - current } else { Size::ZERO }
    }

    /// Whether the balloon of `vm` is on its way to a lower target, also to one that the agent does not know.
    pub(crate) fn is_inflating(&self, vm: &VmView, now: Moment) -> bool {
        let fell = self.seen.and_then(|seen| seen.fell);
        let has_just_fallen = fell.is_some_and(|at| now.since(at) < TUNING.at_rest);
        let sizes = self.size_and_target(vm, now);
        sizes.is_some_and(|(size, target)| target < size)
            || has_just_fallen && self.set_by() == SetBy::Unknown
    }

    /// The target of the agent's last scale-up, while the size is still on its way there.
    pub(crate) fn rises_to(&self, now: Moment) -> Option<Mib> {
        let seen =
            self.seen.filter(|seen| seen.is_raised && now.since(seen.since) < TUNING.at_rest)?;
        Some(self.target.as_ref()?.size).filter(|target| seen.size < *target)
    }

    /// The size that `vm` had before somebody else lowered its balloon, and the least that it is known to come to.
    pub(crate) fn lowered_by_others(&self, vm: &VmView) -> Option<(Mib, Mib)> {
        let seen = self.seen_of(vm)?;
        Some((seen.lowered_from?, self.target.as_ref()?.size.min(seen.size)))
    }

    /// The agent's target, if `vm` has taken more than that with `deflate-on-oom`. The balloon driver goes back to this target at the
    /// guest's next reboot.
    pub(crate) fn outgrown_target(&self, vm: &VmView) -> Option<Mib> {
        let balloon = &vm.memory.balloon;
        let target = self.seen_of(vm).and(self.target.as_ref())?;
        let is_outgrown = balloon.deflates_on_oom && balloon.actual.get()? > target.size + Mib(1);
        (is_outgrown && target.set_by == SetBy::Agent).then_some(target.size)
    }

    /// Stores that the agent has raised the target to the `size` that the guest has taken.
    pub(crate) fn record_taken_size(&mut self, size: Mib) {
        if let Some(target) = &mut self.target {
            target.size = size;
        }
    }

    /// Whether the balloon has made the guest reclaim memory between its statistics of `before` and of `read`.
    pub(crate) fn explains_reclaim(&self, before: Moment, read: Moment) -> bool {
        let fell = self.seen.and_then(|seen| seen.fell);
        fell.is_some_and(|fell| before.since(fell).max(fell.since(read)) <= TUNING.at_rest)
    }

    /// Whether the size has risen until the last tick, and not since.
    pub(crate) fn has_stopped_rising(&self, now: Moment) -> bool {
        let rose = self.seen.and_then(|seen| seen.rose);
        rose.is_some_and(|at| at < now && now.since(at) < Duration::from_secs(2))
    }

    /// The time for which the size has not changed.
    pub(crate) fn rested(&self, now: Moment) -> Duration {
        self.seen.map_or(Duration::ZERO, |seen| now.since(seen.since))
    }

    pub(crate) fn set_by(&self) -> SetBy {
        self.target.as_ref().map_or(SetBy::Unknown, |target| target.set_by)
    }

    /// Whether an agent, and not an admin or pvestatd, has set the memory size of `vm`: this one, or by the records of the cluster an
    /// earlier one.
    pub(crate) fn is_agents(&self, vm: &VmView) -> bool {
        let mut recorded = vm.set_by_agent.iter();
        self.set_by() == SetBy::Agent
            || recorded.any(|method| method.resource() == Resource::Memory)
    }

    /// Whether `vm` has less than the size in its file, to which only an agent reduces it.
    pub(crate) fn has_reclaimed(&self, vm: &VmView) -> bool {
        let has = vm.memory.balloon.actual.get();
        has.is_some_and(|has| has + Mib(1) < size_at_start(vm)) && self.is_agents(vm)
    }

    /// Whether the agent's last shrink below the configured size was for the scale-up of another guest.
    pub(crate) fn was_reclaimed_for_growth(&self) -> bool {
        let reason = self.target.as_ref().and_then(|target| target.cause.as_ref());
        matches!(reason, Some(Reason::ReclaimedForNode { cause: Some(ReclaimCause::Growth), .. }))
    }

    /// Whether the agent has set a size that the file is to get.
    pub(crate) fn is_lasting(&self) -> bool {
        self.target.as_ref().is_some_and(|target| target.is_lasting)
    }

    /// Whether the size has been at rest for so long that the file may get it. `is_edited` tells of a recent edit by hand.
    pub(crate) fn is_settled(&self, vm: &VmView, is_edited: bool, now: Moment) -> bool {
        let is_at_target =
            self.seen.map(|seen| seen.size) == self.target.as_ref().map(|target| target.size);
        if is_at_target && self.set_by() == SetBy::Agent {
            // The file of a container is written without a command, which the next scale-up could overtake.
            vm.kind() == GuestKind::Lxc || self.rested(now) >= TUNING.file_follows_after
        } else {
            self.rested(now) >= TUNING.file_follows_unknown_after && !is_edited
        }
    }

    /// The state of a running `vm`, for admins.
    pub(crate) fn shown(&self, vm: &VmView) -> Option<MemoryTarget> {
        let target = self.seen_of(vm).and(self.target.as_ref())?;
        Some(MemoryTarget {
            size: target.size,
            set_by: target.set_by,
            reason: target.cause.clone(),
            awaits_file: target.is_lasting
                && size_for_file(vm, target.size).0.abs_diff(size_at_start(vm).0) >= BALLOON_STEP.0,
        })
    }
}

impl Seen {
    fn first(vm: &VmView, size: Mib, now: Moment) -> Self {
        Self {
            size,
            since: now,
            fell: None,
            rose: None,
            at: now,
            uptime: Duration::ZERO,
            in_file: vm.memory.balloon.configured,
            configured: Mib::ZERO,
            written: None,
            lowered_from: None,
            is_raised: false,
            inflates_after_boot: false,
            in_doubt: Some(now),
            deflation: Deflation::None,
        }
    }

    fn record(&mut self, vm: &VmView, size: Mib, now: Moment) {
        if size < self.size {
            self.fell = Some(now);
            self.is_raised = false;
        } else if size > self.size {
            self.rose = Some(now);
            self.in_doubt =
                self.in_doubt.filter(|at| now.since(*at) < TUNING.at_rest * 2).and(Some(now));
        }
        // A time in the future comes from a clock that was set back.
        if size != self.size || self.since > now {
            self.size = size;
            self.since = now;
        }
        if self.in_file != vm.memory.balloon.configured {
            self.written = None;
        }
        self.at = now;
        self.uptime = vm.uptime.get().unwrap_or_default();
        self.in_file = vm.memory.balloon.configured;
        self.configured = vm.configured_options.most_memory();
    }
}

/// The target of a guest that has `size` when this process first sees it.
fn first_target(vm: &VmView, size: Mib, stored: Option<Target>) -> Target {
    let in_file = size_at_start(vm);
    // A driver that has deflated its balloon goes back to the old target at the guest's next reboot.
    let has_deflated = |stored: &Target| {
        vm.memory.balloon.deflates_on_oom && stored.size < size && size != in_file && !boots(vm)
    };
    match stored {
        Some(stored) if stored.size == size && !(boots(vm) && size == all_memory(vm)) => stored,
        Some(stored) if has_deflated(&stored) && !vm.resumed => stored,
        _ if boots(vm) || size == in_file => Target::new(in_file, SetBy::File),
        _ => Target::new(size, SetBy::Unknown),
    }
}

/// The targets of the changes of memory that have not ended.
fn running_targets(vm: &VmView) -> impl Iterator<Item = Mib> {
    let running =
        vm.running_changes.iter().filter(|change| change.method.resource() == Resource::Memory);
    running.map(|change| Size::from(change.to).to_mib())
}

fn all_memory(vm: &VmView) -> Mib {
    vm.memory.total.get().unwrap_or(vm.memory.configured)
}

/// Whether the balloon of `vm` can still be on its way to [`size_at_start`].
pub(crate) fn boots(vm: &VmView) -> bool {
    !vm.resumed && vm.uptime.get().is_some_and(|up| up < MemoryDemand::BOOT)
}

/// The size in the file, which Proxmox VE gives to the guest at a start (QemuServer.pm: vm_start_nolock).
pub(crate) fn size_at_start(vm: &VmView) -> Mib {
    let balloon = vm.memory.balloon.configured;
    balloon.filter(|size| *size > Mib::ZERO).unwrap_or(vm.memory.configured)
}

/// Whether `vm` boots with less than its `memory` by its configured options.
pub(crate) fn has_ceiling(vm: &VmView) -> bool {
    vm.configured_options.most_memory() < vm.configured_options.memory
}

/// The part of `size` that the file of `vm` can have. Plugged memory is never written, so the VM boots with its configured size. Nor
/// does a VM without a ceiling get less than that size, because its backups and clones must boot with all their memory.
pub(crate) fn size_for_file(vm: &VmView, size: Mib) -> Mib {
    let size = if vm.kind() == GuestKind::Qemu && !has_ceiling(vm) {
        size.max(vm.configured_options.memory.min(vm.memory.configured))
    } else {
        size
    };
    if vm.memory.virtio_mem.is_some() { size.min(vm.memory.configured) } else { size }
}
