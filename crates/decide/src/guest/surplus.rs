//! The memory that a guest holds beyond its need and can give up at once: an unused [lead](super::lead), and
//! [a page cache above its configured size](super::cache_growth).
//!
//! A policy would keep both for hours, because it takes every scale-up for a need.

use std::time::Duration;

use vm_autoscale_model::{Mode, Moment, NextShrink, Reason, Resource, Size, VmView};

use super::answer::PolicyAnswer;
use super::methods::UsableMethod;
use super::range::Range;
use super::{Evaluation, live, watchdog};
use crate::gates;
use crate::learned::Learned;
use crate::policy;
use crate::tuning::WORTHWHILE;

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
        let end = stops.stop_at_most(size - amount.max(WORTHWHILE.into()));
        end.max(self.least).min(size)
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
        let size = self
            .size_for_need(vm, peak)
            .max(from)
            .max(resting_size.unwrap_or_default());
        if size < Size::INFINITE {
            method.stop_for(size)
        } else {
            size
        }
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
        learned
            .state(vm.id, Resource::Memory)
            .rise
            .goes_on(self.now)
    }

    /// Lowers the size that the policy wants to `size` once that is `due`, and announces it until then.
    pub(super) fn return_surplus(
        &self,
        method: &UsableMethod,
        size: Size,
        due: Moment,
        reason: Reason,
        answer: &mut PolicyAnswer,
    ) {
        if !method.shrinks_to(size) {
            return;
        }
        if due <= self.now && answer.is_unasked(method) && size < answer.wanted {
            answer.wanted = size;
            answer.enough = answer.enough.min(size);
            answer.reason = reason;
        }
        if let Some(outlook) = &mut answer.outlook
            && outlook
                .shrink
                .as_ref()
                .is_none_or(|next| due < next.not_before)
        {
            outlook.shrink = Some(NextShrink {
                to: method.amount(size),
                not_before: due.max(self.now),
                peak: None,
                watch_first: false,
            });
        }
    }

    /// The surplus in `answer`, as far as the guest can give it up now. No cooldown and no watch time delays that.
    pub(super) fn surplus(
        &self,
        vm: &VmView,
        method: &UsableMethod,
        range: &Range,
        answer: &PolicyAnswer,
        learned: &Learned,
    ) -> Option<Surplus> {
        let least = answer.without_lead.min(answer.without_cache);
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
        let least = range.stop_for(method, least.max(answer.promised));
        let method = method.in_one_step();
        let least = (self.shrink(vm, &method, least, Duration::ZERO, None, learned)).ok()?;
        Some(Surplus {
            without_lead: answer.without_lead.max(least).min(method.allocation),
            least,
            method,
        })
    }
}
