//! The growth of a page cache above the configured size. It continues [the rule for the page cache](super::page_cache).
//!
//! With `memory.grow_for_cache`, a guest that has been reading for a minute with a full cache grows by what it has read, and at most to
//! twice its size in one step. It gets only free memory of the node, which stays a [surplus](super::surplus), and goes back an hour after
//! such reads have ended.
//!
//! The admin says which guest needs a cache, because neither the size nor the rate of its reads tells a database from a backup.

use vm_autoscale_model::{
    Amount, BoundCause, CacheObstacle, Mib, Mode, Moment, Reason, Resource, Size, SmallCache,
    VmView,
};

use super::Evaluation;
use super::allowance::Step;
use super::bounds::{Bound, Wanted};
use super::live::memory_method;
use super::methods::UsableMethod;
use super::page_cache::{many_misses, size_for_cache};
use super::range::Range;
use super::surplus::Unused;
use crate::learned::{CacheReads, Learned, ResourceLearned};
use crate::tuning::TUNING;
use crate::usage::Usage;

/// What a guest asks for whose page cache is too small at its configured size.
pub(crate) enum CacheRequest {
    /// A scale-up from the idle memory of the node, for a guest that `reads` this much each second.
    Grow {
        step: Box<Step>,
        reads: Mib,
    },
    Blocked(SmallCache),
}

/// The memory that `vm` has got for its page cache above its configured size, and still holds.
pub(super) fn held(vm: &VmView, learned: &Learned, now: Moment) -> Size {
    let state = learned.state(vm.id, Resource::Memory);
    let Some(growth) = state.cache_growth else { return Size::ZERO };
    let Some((_, has)) = state.balloon.size_and_target(vm, now) else { return Size::ZERO };
    let from = growth.from.max(vm.configured_options.most_memory().into());
    (growth.to.min(has) - from).max(Size::ZERO)
}

impl Evaluation<'_> {
    /// Adds the reads of this tick to the growth of the cache, and forgets that growth once it has gone back.
    pub(super) fn record_cache_growth(
        &self,
        vm: &VmView,
        method: &UsableMethod,
        usage: &Usage,
        state: &mut ResourceLearned,
    ) {
        let now = self.now;
        state.cache_reads =
            many_misses(vm).map(|reads| CacheReads::after(state.cache_reads, reads, now));
        let Some(mut growth) = state.cache_growth.take() else {
            return;
        };
        growth.peak = growth.peak.max(usage.need());
        if !method.shrinks_to(self.size_without_cache(vm, method, growth.from, growth.peak)) {
            return;
        }
        growth.until = if !self.vm_settings().memory.grow_for_cache {
            now
        } else if state.cache_reads.and_then(CacheReads::lasting).is_some() {
            now + TUNING.grown_cache_kept
        } else {
            // A later end comes from a wrong clock.
            growth.until.min(now + TUNING.grown_cache_kept)
        };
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

    /// The memory that the cache has got. Other guests can have it unless the guest's need rises.
    pub(super) fn unused_cache(
        &self,
        vm: &VmView,
        method: &UsableMethod,
        state: &ResourceLearned,
        wanted: &Wanted,
    ) -> Option<Unused> {
        let growth = state.cache_growth?;
        Some(Unused {
            size: self.size_without_cache(vm, method, growth.from, growth.peak),
            due: growth.until,
            cause: BoundCause::UnusedCache,
            reason: Reason::UnusedCache { was_in_vain: false },
            is_offered: wanted.is_unasked(method) && state.rise.lead() < method.grain(),
        })
    }

    /// Keeps the policy from taking that memory before it is due.
    pub(super) fn grown_cache_floor(
        &self,
        method: &UsableMethod,
        state: &ResourceLearned,
    ) -> Option<Bound> {
        let growth = state.cache_growth.filter(|it| it.until > self.now)?;
        let until = growth.until;
        let kept = growth.to.min(method.allocation);
        let floor = Bound::floor(BoundCause::GrownCache, kept).until(until);
        // A guest that has more than its cache still shrinks, for the reason of its policy.
        if method.shrinks_to(kept) {
            Some(floor)
        } else {
            Some(floor.because(Reason::KeepsCache { until }))
        }
    }

    /// Asks the node for memory if a guest with its configured size has too small a cache, or says why it gets none.
    pub(super) fn cache_request(
        &self,
        vm: &VmView,
        method: &UsableMethod,
        range: &Range,
        learned: &Learned,
    ) -> Option<CacheRequest> {
        let reads = many_misses(vm)?;
        let is_reduced = method.grows_to(method.configured_size(vm)) && method.grows_to(range.top);
        // Auto-ballooning gives the guest the spare memory of the node anyway.
        if is_reduced || self.has_opted_out || vm.memory.auto_ballooning().can_lower() {
            return None;
        }
        Some(match self.next_size_for_cache(vm, method, range, learned) {
            Ok(to) => CacheRequest::Grow { step: Box::new(Step::new(method.clone(), to?)), reads },
            Err(obstacle) => {
                CacheRequest::Blocked(SmallCache { reads: Amount::Memory(reads), obstacle })
            }
        })
    }

    /// The next scale-up for the cache; `None` if something of this moment, such as a cooldown, delays it.
    fn next_size_for_cache(
        &self,
        vm: &VmView,
        method: &UsableMethod,
        range: &Range,
        learned: &Learned,
    ) -> Result<Option<Size>, CacheObstacle> {
        let settings = self.vm_settings();
        if !settings.memory.grow_for_cache {
            return Err(CacheObstacle::Off);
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
        let state = learned.state(vm.id, method.method.resource());
        let Some(read) = state.cache_reads.and_then(CacheReads::lasting) else {
            return Ok(None);
        };
        let has = method.allocation;
        let wanted = method.valid_sizes.stop_at_most(has + read.min(has));
        if wanted < range.top.min(has + TUNING.cache_step.into()) {
            return Ok(None);
        }
        let size =
            size_for_cache(vm, method, wanted, range.top).ok_or(CacheObstacle::NoIdleMemory)?;
        Ok(self.next_step_up(vm, method, size, learned))
    }
}
