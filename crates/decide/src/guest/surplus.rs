//! The memory that a guest holds beyond its need and can give up at once: an unused [lead](super::lead), and
//! [a page cache above its configured size](super::cache_growth).
//!
//! A policy would keep both for hours, because it takes every scale-up for a need.

use std::time::Duration;

use vm_autoscale_model::{
    BoundCause, Mode, Moment, NextShrink, Outlook, Reason, Resource, Size, VmView,
};

use super::bounds::{Bound, Wanted};
use super::methods::UsableMethod;
use super::need::Need;
use super::range::Range;
use super::{Evaluation, live, watchdog};
use crate::learned::Learned;
use crate::tuning::TUNING;
use crate::{gates, policy};

/// The sizes to which a guest can shrink now, if another guest needs its surplus.
#[derive(Debug, Clone)]
pub(crate) struct Surplus {
    pub(crate) method: UsableMethod,
    /// The size without the unused lead, which goes as a whole.
    pub(crate) without_lead: Size,
    /// The size without the added page cache too, of which only as much goes as is needed.
    pub(crate) least: Size,
}

impl Surplus {
    /// The size at which a guest of this `size` has given up `amount`, or as much of it as is a surplus.
    pub(crate) fn size_without(&self, size: Size, amount: Size) -> Size {
        let stops = &self.method.valid_sizes;
        let end = stops.stop_at_most(size - amount.max(TUNING.worthwhile.into()));
        end.max(self.least).min(size)
    }
}

/// One part of a surplus, and the time at which it goes back even if no other guest needs it.
pub(super) struct Unused {
    /// The size without this part.
    pub(super) size: Size,
    pub(super) due: Moment,
    pub(super) cause: BoundCause,
    pub(super) reason: Reason,
    /// Whether other guests can have it before that time.
    pub(super) is_offered: bool,
}

impl Unused {
    /// The cap that takes this part back once it is due.
    pub(super) fn cap(&self, method: &UsableMethod, wanted: &Wanted, now: Moment) -> Option<Bound> {
        let is_due = self.due <= now && wanted.is_unasked(method);
        if !is_due || !method.shrinks_to(self.size) || self.size >= wanted.size {
            return None;
        }
        let cap = Bound::cap(self.cause, self.size).because(self.reason.clone());
        Some(cap.with_enough(wanted.enough.min(self.size)))
    }

    /// Makes that cap the next shrink of the `outlook`, unless the policy has an earlier one.
    pub(super) fn announce(&self, outlook: &mut Outlook, method: &UsableMethod, now: Moment) {
        let is_next = outlook.shrink.as_ref().is_none_or(|next| self.due < next.not_before);
        if is_next && method.shrinks_to(self.size) {
            outlook.shrink = Some(NextShrink {
                to: method.amount(self.size),
                not_before: self.due.max(now),
                peak: None,
                watch_first: false,
            });
        }
    }

    /// The size to which other guests can reduce this one now; infinite if they cannot.
    pub(super) fn offered(&self) -> Size {
        if self.is_offered { self.size } else { Size::INFINITE }
    }
}

impl Evaluation<'_> {
    /// The size without a surplus for a guest that had the size `from`, and has needed up to `peak` since. Infinite with a policy
    /// program, which decides that itself.
    pub(super) fn size_without_surplus(
        &self,
        vm: &VmView,
        method: &UsableMethod,
        from: Size,
        peak: Size,
    ) -> Size {
        let resting_size = self.resting_size(vm, method, Size::INFINITE);
        let size = self.size_for_need(vm, peak).max(from).max(resting_size.unwrap_or_default());
        if size < Size::INFINITE { method.stop_for(size) } else { size }
    }

    /// The size with headroom for a guest that has this `need`. Infinite with a policy program.
    pub(super) fn size_for_need(&self, vm: &VmView, need: Size) -> Size {
        let mib = need.to_mib();
        let Some(by_policy) = policy::memory_for_peak(self.vm_settings(), mib) else {
            return Size::INFINITE;
        };
        // With less than half a reserve to spare, the next small rise would undo the shrink.
        let calm = need + Size::from(gates::least_free(vm, mib)) * 1.5;
        Size::from(by_policy.max(watchdog::least_size(vm, mib))).max(calm)
    }

    /// Whether the guest's need for memory is rising, so that nothing is taken from it.
    pub(super) fn rises(&self, vm: &VmView, learned: &Learned) -> bool {
        learned.state(vm.id, Resource::Memory).rise.goes_on(self.now)
    }

    /// The surplus beyond the `need`, as far as the guest can give it up now. No cooldown and no watch time delays that.
    pub(super) fn surplus(
        &self,
        vm: &VmView,
        method: &UsableMethod,
        range: &Range,
        need: &Need,
        learned: &Learned,
    ) -> Option<Surplus> {
        let least = need.without_lead.min(need.without_cache);
        if !method.shrinks_to(least)
            || method.no_shrink.is_some()
            || self.rises(vm, learned)
            || self.vm_settings().mode != Mode::Auto
        {
            return None;
        }
        if method.method.moves_balloon() {
            self.check_backoff(vm, method, false, learned).ok()?;
            live::check_reclaim(vm).ok()?;
            live::check_pause(self.snapshot).ok()?;
        } else {
            self.check_obstacles(vm, method, false, learned).ok()?;
        }
        let least = range.stop_for(method, least.max(need.promised()));
        let method = method.in_one_step();
        let least = self.shrink(vm, &method, least, Duration::ZERO, None, learned).ok()?;
        Some(Surplus {
            without_lead: need.without_lead.max(least).min(method.allocation),
            least,
            method,
        })
    }
}
