//! The growth of a page cache above the configured size. It continues [the rule for the page cache](super::page_cache).
//!
//! A guest that keeps making small reads from its disks with a full cache grows by half, up to a maximum that the admin has set. It gets
//! only idle memory of the node, which stays a [surplus](super::surplus). Large reads are a stream, for which no cache helps.
//!
//! A database that waits for its disk reads at full speed until most of its data fits, so only the reads at the maximum are judged. If
//! they have not fallen, all of the memory goes back, and the guest does not grow for its cache for a day.

use vm_autoscale_model::{Amount, CacheObstacle, Mib, Mode, Reason, Size, SmallCache, VmView};

use super::Evaluation;
use super::answer::PolicyAnswer;
use super::live::memory_method;
use super::methods::UsableMethod;
use super::page_cache::{many_misses, size_for_cache};
use super::proposal::{CacheRequest, Proposal};
use super::range::Range;
use crate::learned::{Learned, ResourceLearned};
use crate::tuning::{
    CACHE_HAS_HELPED, CACHE_KEPT_AFTER_SHRINK, CACHE_TRIED_AGAIN, GROWN_CACHE_KEPT, LEAST_CALM,
};
use crate::usage::Usage;

impl Evaluation<'_> {
    /// Adds the reads of this tick to the growth of the cache, judges it at the maximum, and forgets it once it has gone back.
    pub(super) fn record_cache_growth(
        &self,
        vm: &VmView,
        method: &UsableMethod,
        usage: &Usage,
        state: &mut ResourceLearned,
    ) {
        let now = self.now;
        // An end beyond the longest time comes from a wrong clock.
        state.no_cache_growth_until = (state.no_cache_growth_until)
            .filter(|until| *until > now)
            .map(|until| until.min(now + CACHE_TRIED_AGAIN));
        let Some(mut growth) = state.cache_growth.take() else {
            return;
        };
        growth.peak = growth.peak.max(usage.need());
        growth.until = growth.until.min(now + CACHE_KEPT_AFTER_SHRINK);
        if !method.shrinks_to(self.size_without_cache(vm, method, growth.from, growth.peak)) {
            return;
        }

        let is_judged = state.no_cache_growth_until.is_some();
        let reads = vm.memory.cache_misses.filter(|_| !is_judged);
        let is_of_database = many_misses(vm).is_some() && vm.memory.has_small_reads;
        if is_of_database && !is_judged {
            growth.until = (growth.until).max(state.cache_kept_until(GROWN_CACHE_KEPT, now));
        }
        let top = Range::within_limits(&self.limits(vm, method), method, method.ceiling).top;
        match reads {
            Some(reads) if method.grows_to(top) => growth.reads = growth.reads.max(reads),
            Some(reads) if reads.as_f64() < growth.reads.as_f64() * CACHE_HAS_HELPED => {
                growth.has_helped = true;
            }
            Some(_) if !growth.has_helped => {
                growth.until = now;
                state.no_cache_growth_until = Some(now + CACHE_TRIED_AGAIN);
            }
            _ => {}
        }
        state.cache_growth = Some(growth);
    }

    fn size_without_cache(
        &self,
        vm: &VmView,
        method: &UsableMethod,
        from: Size,
        peak: Size,
    ) -> Size {
        let from = from.max(method.configured_size(vm));
        let size = self.size_without_surplus(vm, method, from, peak);
        // A policy program knows nothing of the cache.
        if size < Size::INFINITE { size } else { from }
    }

    /// Keeps the memory that the cache has got, and takes it back when that is due. It is a surplus unless the guest's need rises.
    pub(super) fn follow_cache_growth(
        &self,
        vm: &VmView,
        method: &UsableMethod,
        state: &ResourceLearned,
        answer: &mut PolicyAnswer,
    ) {
        let Some(growth) = state.cache_growth else {
            return;
        };
        let without = self.size_without_cache(vm, method, growth.from, growth.peak);
        if answer.is_unasked(method) && state.rise.lead() < method.grain() {
            answer.without_cache = without;
        }
        let was_in_vain = state.no_cache_growth_until.is_some();
        let reason = Reason::UnusedCache { was_in_vain };
        self.return_surplus(method, without, growth.until, reason, answer);

        let kept = growth.to.min(method.allocation);
        if growth.until > self.now {
            if answer.wanted < kept {
                answer.wanted = kept;
                if !method.shrinks_to(kept) {
                    answer.reason = Reason::KeepsCache {
                        until: growth.until,
                    };
                }
            }
            answer.limit_next_shrink(method, kept, Some(growth.until));
        }
    }

    /// Asks the node for memory if a guest with its configured size has too small a cache, or says why it gets none.
    pub(super) fn ask_for_cache(
        &self,
        vm: &VmView,
        method: &UsableMethod,
        range: &Range,
        proposal: &mut Proposal,
        learned: &Learned,
    ) {
        let is_reduced = method.grows_to(method.configured_size(vm)) && method.grows_to(range.top);
        let Some(reads) = many_misses(vm) else {
            return;
        };
        // Auto-ballooning gives the guest the spare memory of the node anyway.
        if is_reduced || self.has_opted_out || vm.memory.auto_ballooning().can_lower() {
            return;
        }
        let obstacle = match self.next_size_for_cache(vm, method, range, reads, learned) {
            Ok(request) => {
                proposal.cache_request = request;
                return;
            }
            Err(obstacle) => obstacle,
        };
        proposal.verdict.small_cache = Some(SmallCache {
            reads: Amount::Memory(reads),
            obstacle,
        });
    }

    /// The next scale-up for the cache; `None` if something of this moment, such as a cooldown, delays it.
    fn next_size_for_cache(
        &self,
        vm: &VmView,
        method: &UsableMethod,
        range: &Range,
        reads: Mib,
        learned: &Learned,
    ) -> Result<Option<CacheRequest>, CacheObstacle> {
        let settings = self.vm_settings();
        let resource = method.method.resource();
        if let Some(until) = learned.state(vm.id, resource).no_cache_growth_until {
            return Err(CacheObstacle::DidNotHelp { until });
        }
        if !vm.memory.has_small_reads {
            return Err(CacheObstacle::Stream);
        }
        if self.is_billed {
            return Err(CacheObstacle::Billed);
        }
        let Some(max) = settings.memory.max else {
            return Err(CacheObstacle::NoMaximum);
        };
        if !method.grows_to(max.into()) {
            return Err(CacheObstacle::AtMaximum);
        }
        // DIMMs could not be given up again.
        if method.method != memory_method(vm) || !method.grows_to(range.top) {
            return Err(CacheObstacle::AtCeiling);
        }
        if settings.mode != Mode::Auto {
            return Err(CacheObstacle::NotAutomatic);
        }
        let calm = settings.cooldown.down.max(LEAST_CALM);
        let size = size_for_cache(vm, method, range.top)
            .filter(|_| !learned.was_reduced(resource, calm, self.now))
            .ok_or(CacheObstacle::NoIdleMemory)?;
        let to = self.next_step_up(vm, method, size, learned);
        Ok(to.map(|to| CacheRequest {
            method: method.clone(),
            to,
            reads,
        }))
    }
}
