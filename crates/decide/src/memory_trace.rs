//! Follows the balloon of a VM, or the memory limit of a container, and tells who has moved it.
//!
//! The configuration file cannot tell: it lags behind a repayment, and the agent can have read it before its last change.
//! A balloon also rises by itself in two cases. With `deflate-on-oom`, a guest that is out of memory takes some from it.
//! After a reboot, the new driver starts with an empty balloon, and fills it again at once.

use std::time::Duration;

use vm_autoscale_model::{Amount, ChangeResult, Mib, Moment, Resource, VmView};

use super::usage::Usage;

/// A size that has not changed for this long is at rest.
const AT_REST: Duration = Duration::from_secs(5);
/// The time after a move of the balloon in which the guest's statistics can still count the reclaim that it caused: two
/// polls of Proxmox VE, and a second for the rounding of their time.
const RECLAIM_SHOWS: Duration = Duration::from_secs(5);

/// The recent sizes of one guest's memory.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(super) struct MemoryTrace {
    /// The last size, and the time at which it was first seen.
    seen: Option<(Mib, Moment)>,
    /// The target of the agent's last growth, unless the size has fallen since.
    raised_to: Option<Mib>,
    /// The last time at which the size was seen to have fallen.
    fell: Option<Moment>,
    /// The target of the balloon that the guest has left by itself.
    left_target: Option<Mib>,
    /// Whether it has left the target because it was out of memory.
    has_deflated: bool,
}

impl MemoryTrace {
    /// Adds the `position` of a tick.
    pub(super) fn record_size(&mut self, vm: &VmView, position: Option<Mib>, now: Moment) {
        let Some(size) = position else { return };
        let before = self.seen.map_or(size, |(before, _)| before);
        self.seen
            .take_if(|(_, since)| before != size || *since > now);
        self.seen.get_or_insert((size, now));
        if size < before {
            (self.fell, self.raised_to) = (Some(now), None);
        }

        let exceeded = self.target(vm).filter(|target| size > *target);
        let stays = self.left_target == exceeded && (size >= before || self.has_deflated);
        self.left_target = exceeded.filter(|_| size > before || stays);
        self.has_deflated &= self.left_target.is_some() && stays;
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
        let configured = balloon.configured;
        let configured =
            configured.filter(|_| balloon.deflates_on_oom && !balloon.is_automatic())?;
        let running = vm.running_changes.iter();
        let running = running.filter(|change| change.lever.resource() == Resource::Memory);
        let running = running.map(|change| Mib::from_f64(change.to.value()));
        Some(running.chain(self.raised_to).fold(configured, Mib::max))
    }

    /// Returns whether `usage` is the first to show that the guest has left its target because it was out of memory: it
    /// still needs more than the target, or it was full and keeps the memory.
    pub(super) fn confirm_deflation(&mut self, usage: &Usage, now: Moment) -> bool {
        let was_full = usage.was_full && self.rested(now) >= AT_REST;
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
        (self.fell).is_some_and(|fell| read.since(fell).max(fell.since(read)) <= RECLAIM_SHOWS)
    }

    /// The time for which the size has not changed.
    pub(super) fn rested(&self, now: Moment) -> Duration {
        self.seen
            .map_or(Duration::ZERO, |(_, since)| now.since(since))
    }

    /// The target of the agent's last growth, unless the size has fallen since.
    pub(super) fn raised_to(&self) -> Option<Mib> {
        self.raised_to
    }

    /// Whether the size is the target of the agent's last growth.
    pub(super) fn is_at_raised_target(&self) -> bool {
        self.raised_to.is_some() && self.raised_to == self.seen.map(|(size, _)| size)
    }

    /// The target of the agent's last growth, while the size is still on its way there.
    pub(super) fn rises_to(&self, now: Moment) -> Option<Mib> {
        let (size, _) = self.seen?;
        (self.raised_to).filter(|to| size < *to && self.rested(now) < AT_REST)
    }
}
