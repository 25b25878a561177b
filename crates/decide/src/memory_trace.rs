//! Follows the balloon of a VM, or the memory limit of a container, and tells who has moved it.
//!
//! The configuration file does not show reclaimed memory, and QEMU reports the size of a balloon, but not its target.
//! A balloon also rises by itself in two cases. With `deflate-on-oom`, a guest that is out of memory takes some from it.
//! After a reboot, the new driver starts with an empty balloon, and fills it again at once.

use std::time::Duration;

use vm_autoscale_model::{Amount, ChangeResult, MemoryDemand, Mib, Moment, Resource, Size, VmView};

use super::usage::Usage;

/// A size that has not changed for this long is at rest.
const AT_REST: Duration = Duration::from_secs(5);
/// The time after a move of the balloon in which the guest's statistics can still count the reclaim that it caused: two
/// polls of Proxmox VE, and a second for the rounding of their time.
const RECLAIM_SHOWS: Duration = Duration::from_secs(5);

/// The speed in MiB a second up to which a balloon keeps pace with a rising need. Real ones returned 215 to 292.
const KEEPS_PACE: f64 = 150.0;
/// A guest gets memory in advance for this many seconds of such a rise: twice the delay from an allocation until the
/// balloon moves. A faster rise outruns the balloon, so the agent reacts to it at once.
const AHEAD: f64 = 6.0;
const AHEAD_OF_FAST_RISE: f64 = 60.0;
/// A step of the need below this is a rise only as far as the step before it was one. Linux counts the first page cache, up
/// to its low watermark, as not available (mm/show_mem.c: si_mem_available), which was a step of 48 MiB in a guest of 2 GiB.
/// The margin of free memory covers the wait for the next reading.
const SMALL_STEP: Mib = Mib(100);

/// The recent sizes of one guest's memory.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(super) struct MemoryTrace {
    /// The last size, and the time at which it was first seen.
    seen: Option<(Mib, Moment)>,
    /// The target of the agent's last scale-up, unless the size has fallen since.
    raised_to: Option<Mib>,
    /// The last time at which the size was seen to have fallen.
    fell: Option<Moment>,
    /// The target of the balloon that the guest has left by itself.
    left_target: Option<Mib>,
    /// Whether it has left the target because it was out of memory.
    has_deflated: bool,
    /// The target that the balloon is believed to have.
    target: Option<Mib>,
    /// The last time at which the balloon may have had a target that this trace does not know: pvestatd has set it, or it is
    /// older than the trace. If the size rises within ten seconds, the time moves to that rise. A later rise, or a change by
    /// the agent, clears it.
    foreign_target: Option<Moment>,
    /// The last tick, with the uptime of the guest and the `balloon` of its file.
    checked: Option<(Moment, Duration, Option<Mib>)>,
    /// Whether the agent has set a balloon that pvestatd can still move.
    overrides_pvestatd: bool,
    /// The last need with its time, and the speed of its last step in MiB a second.
    need: Option<(Size, Moment, Size)>,
    /// The part of that speed which counts as a rise.
    rise: Size,
    /// The time of the need before the last one.
    read_before: Option<Moment>,
    /// The last time at which the size was seen to have risen.
    rose: Option<Moment>,
}

impl MemoryTrace {
    /// Adds the `position` of a tick.
    pub(super) fn record_size(&mut self, vm: &VmView, position: Option<Mib>, now: Moment) {
        let Some(size) = position else { return };
        *self = self.for_process(vm);
        let (balloon, uptime) = (&vm.memory.balloon, vm.uptime.get().unwrap_or_default());
        let checked = self.checked.replace((now, uptime, balloon.configured));
        self.overrides_pvestatd &= balloon.is_automatic();
        if balloon.is_automatic() || checked.is_none() {
            self.foreign_target = Some(now);
        }
        if checked.is_some_and(|(.., in_file)| in_file != balloon.configured)
            && !balloon.is_automatic()
        {
            self.target = Some(size_at_start(vm));
        }
        let target = self
            .target
            .get_or_insert(if boots(vm) { size_at_start(vm) } else { size });
        let before = self.seen.map_or(size, |(before, _)| before);
        self.seen
            .take_if(|(_, since)| before != size || *since > now);
        self.seen.get_or_insert((size, now));
        if size < before {
            (self.fell, self.raised_to, *target) = (Some(now), None, size.min(*target));
        } else if size > before {
            self.rose = Some(now);
            let is_recent = |at: &Moment| now.since(*at) < AT_REST * 2;
            self.foreign_target = self.foreign_target.filter(is_recent).and(Some(now));
            if balloon.is_automatic() {
                *target = size.max(*target);
            }
        }

        let exceeded = self.target(vm).filter(|target| size > *target);
        let stays = self.left_target == exceeded && (size >= before || self.has_deflated);
        self.left_target = exceeded.filter(|_| size > before || stays);
        self.has_deflated &= self.left_target.is_some() && stays;
    }

    /// This trace, or an empty one if `vm` has been started again since.
    fn for_process(self, vm: &VmView) -> Self {
        match self.checked.zip(vm.uptime.get()) {
            Some(((_, before, _), uptime)) if uptime + AT_REST < before => Self::default(),
            _ => self,
        }
    }

    /// The memory that the balloon of `vm` leaves to the guest, and the size to which it is moving. If QEMU does not answer,
    /// the last answer counts. `None` if there is none.
    pub(super) fn size_and_target(&self, vm: &VmView, now: Moment) -> Option<(Size, Size)> {
        let (trace, memory) = (self.for_process(vm), &vm.memory);
        let all = memory.ceiling.get().unwrap_or(memory.configured);
        // Under a lock, a new process can be the backup of a stopped VM.
        let starts = boots(vm) && vm.lock.is_none();
        let last = trace.seen.map(|(size, _)| size).or(starts.then_some(all));
        let has = match memory.balloon.device {
            true => memory.balloon.actual.get().or(last)?,
            false => all,
        };
        // At a boot, the balloon is empty until the driver runs. Linux does not touch that memory meanwhile.
        let rested = trace
            .seen
            .filter(|(size, _)| *size == has)
            .map(|(_, since)| since);
        let emptied = rested
            .or(trace.checked.map(|(at, ..)| at))
            .filter(|_| has == all);
        let reboots = emptied.is_some_and(|at| now.since(at) < MemoryDemand::BOOT);
        let falls = last > Some(has)
            || trace.fell.is_some_and(|at| now.since(at) < AT_REST * 2)
            || (boots(vm) || reboots) && !memory.balloon.is_filled_at_boot;
        let lower = trace.target.or(boots(vm).then(|| size_at_start(vm)));
        let lower = lower.filter(|target| falls && *target < has && !trace.has_deflated);
        let running = (vm.running_changes.iter()).rfind(|change| change.method.moves_balloon());
        let target = trace.rises_to(now).or(lower).unwrap_or(has);
        Some((
            has.into(),
            running.map_or(target.into(), |change| change.to.into()),
        ))
    }

    /// Adds the `need` that the guest had at the time `read`.
    pub(super) fn record_need(&mut self, need: Size, read: Moment) {
        if self.need.is_some_and(|(_, at, _)| at == read) {
            return;
        }
        let (before, at, speed_before) = self.need.unwrap_or((need, read, Size::ZERO));
        let step = (need - before).max(Size::ZERO);
        let speed = step / read.since(at).as_secs_f64().max(1.0);
        self.rise = match step < SMALL_STEP.into() {
            true => speed.min(speed_before),
            false => speed,
        };
        self.read_before = self.need.map(|(_, at, _)| at);
        self.need = Some((need, read, speed));
    }

    /// The rise of the need in MiB a second, and the memory that the guest must have in advance for it.
    pub(super) fn rise(&self) -> (Size, Size) {
        let seconds = match self.rise.0 > KEEPS_PACE {
            true => AHEAD_OF_FAST_RISE,
            false => AHEAD,
        };
        (self.rise, self.rise * seconds)
    }

    /// Stores a change of the agent.
    pub(super) fn record_change(&mut self, done: &ChangeResult) {
        let (Amount::Memory(to), true) = (done.change.to, done.outcome.moved()) else {
            return;
        };
        self.raised_to = done
            .change
            .grows()
            .then(|| self.raised_to.map_or(to, |it| it.max(to)));
        (self.target, self.foreign_target) = (self.raised_to.or(Some(to)), None);
        self.overrides_pvestatd = done.change.method.moves_balloon();
        // The next size is compared with the result of the change.
        if let Some(Amount::Memory(size)) = done.now.get() {
            self.seen = Some((size, done.at));
        }
        if !done.change.grows() {
            self.fell = Some(done.at);
        }
    }

    /// The highest target that the balloon can have, if the guest can leave it.
    fn target(&self, vm: &VmView) -> Option<Mib> {
        let balloon = &vm.memory.balloon;
        let last = (self.target).filter(|_| balloon.deflates_on_oom && !balloon.is_automatic())?;
        let running = vm.running_changes.iter();
        let running = running.filter(|change| change.method.resource() == Resource::Memory);
        let running = running.map(|change| Mib::from_f64(change.to.value()));
        Some(running.fold(last, Mib::max))
    }

    /// Returns whether `usage` is the first to show that the guest has left its target because it was out of memory: it
    /// still needs more than the target, or it was full and keeps the memory. Page cache also fills a guest, so that alone
    /// proves nothing if another program may have raised the target.
    pub(super) fn confirm_deflation(&mut self, usage: &Usage, now: Moment) -> bool {
        let was_full =
            usage.was_full && self.rested(now) >= AT_REST && self.foreign_target.is_none();
        let is_shown = (self.left_target).is_some_and(|target| usage.least > target || was_full);
        let is_new = is_shown && !self.has_deflated;
        self.has_deflated |= is_shown;
        is_new
    }

    /// Whether the target of the balloon is still below the memory that the guest has taken.
    pub(super) fn has_deflated(&self) -> bool {
        self.has_deflated
    }

    /// Whether the balloon has made the guest reclaim memory in the time that its statistics of `read` cover.
    pub(super) fn explains_reclaim(&self, read: Moment) -> bool {
        let last = self.need.map(|(_, at, _)| at).filter(|at| *at != read);
        let from = last.or(self.read_before).unwrap_or(read);
        (self.fell).is_some_and(|fell| from.since(fell).max(fell.since(read)) <= RECLAIM_SHOWS)
    }

    /// Whether the size has risen until the last tick, and not since.
    pub(super) fn has_stopped_rising(&self, now: Moment) -> bool {
        self.rose
            .is_some_and(|at| at < now && now.since(at) < Duration::from_secs(2))
    }

    /// The time for which the size has not changed.
    pub(super) fn rested(&self, now: Moment) -> Duration {
        self.seen
            .map_or(Duration::ZERO, |(_, since)| now.since(since))
    }

    /// Whether the agent has set a balloon that pvestatd can still move.
    pub(super) fn overrides_pvestatd(&self) -> bool {
        self.overrides_pvestatd
    }

    /// Whether the size is the target of the agent's last scale-up.
    pub(super) fn is_at_raised_target(&self) -> bool {
        self.raised_to.is_some() && self.raised_to == self.seen.map(|(size, _)| size)
    }

    /// The target of the agent's last scale-up, while the size is still on its way there.
    pub(super) fn rises_to(&self, now: Moment) -> Option<Mib> {
        let (size, _) = self.seen?;
        (self.raised_to).filter(|to| size < *to && self.rested(now) < AT_REST)
    }
}

/// Whether the balloon of `vm` can still be on its way to [`size_at_start`].
fn boots(vm: &VmView) -> bool {
    !vm.resumed && vm.uptime.get().is_some_and(|up| up < MemoryDemand::BOOT)
}

/// The target that Proxmox VE gives to the balloon at a start (QemuServer.pm: vm_start_nolock).
fn size_at_start(vm: &VmView) -> Mib {
    let balloon = vm.memory.balloon.configured;
    balloon
        .filter(|size| *size > Mib::ZERO)
        .unwrap_or(vm.memory.configured)
}

#[cfg(test)]
mod tests {
    use vm_autoscale_fixture::NOW;

    use super::*;

    /// The rise after each of these needs, which are a second apart.
    fn rises<const N: usize>(needs: [u64; N]) -> [f64; N] {
        let (mut trace, mut now) = (MemoryTrace::default(), NOW);
        needs.map(|need| {
            now = now + Duration::from_secs(1);
            trace.record_need(Mib(need).into(), now);
            trace.rise().0.0
        })
    }

    #[test]
    fn the_step_of_a_filling_page_cache_is_no_rise() {
        assert_eq!(rises([200, 200, 248, 248]), [0.0; 4]);
    }

    #[test]
    fn a_slow_rise_counts_from_its_second_step_and_a_fast_one_at_once() {
        assert_eq!(rises([200, 248, 296, 296]), [0.0, 0.0, 48.0, 0.0]);
        assert_eq!(rises([200, 300, 700]), [0.0, 100.0, 400.0]);
    }
}
