//! The memory of a VM whose guest depends on its page cache. The rule applies with every policy.
//!
//! A guest that keeps reading from its disks while its cache is full grows by half, up to its configured size. The guest
//! keeps this memory for three hours after the last such reads, or for a day if they followed a shrink. On a full node,
//! [`crate::node::memory_rule`] serves this cache after needs and before idle caches. [`super::cache_growth`] goes on above that size.

use vm_autoscale_model::report::MANY_CACHE_MISSES;
use vm_autoscale_model::{BoundCause, Mib, Moment, Reason, Resource, Size, VmView};

use super::Evaluation;
use super::bounds::{Bound, Wanted};
use super::methods::UsableMethod;
use crate::learned::ResourceLearned;
use crate::tuning::TUNING;

/// The reads per second of a guest whose cache is too small.
pub(super) fn many_misses(vm: &VmView) -> Option<Mib> {
    vm.memory.cache_misses.filter(|reads| *reads >= MANY_CACHE_MISSES)
}

/// Adds the reads of this tick to the time in which the guest keeps its cache.
pub(super) fn record_cache_misses(vm: &VmView, state: &mut ResourceLearned, now: Moment) {
    let kept_until = many_misses(vm).map(|_| state.cache_kept_until(now));
    let until = state.keep_cache_until.max(kept_until);
    // An end beyond the longest time comes from a wrong clock.
    state.keep_cache_until = until
        .filter(|until| *until > now)
        .map(|until| until.min(now + TUNING.cache_kept_after_shrink));
}

/// What a guest below its configured size can get for a cache that is too small.
pub(super) enum CacheWish {
    /// This `size` from the spare memory of the node, for a guest that `reads` this much each second.
    Spare { size: Size, reads: Mib },
    /// Its NUMA nodes are full.
    NoCapacity,
}

impl Evaluation<'_> {
    /// The end of the protection of a cache that was too small recently, and the most that the guest may have for it.
    fn protected_cache(
        &self,
        vm: &VmView,
        method: &UsableMethod,
        state: &ResourceLearned,
        wanted: &Wanted,
    ) -> Option<(Moment, Size)> {
        let until = state.keep_cache_until?;
        // A scale-up for the need keeps its own size and reason.
        if wanted.size > method.allocation || self.used_up_budget(vm, Resource::Memory).is_some() {
            return None;
        }
        let configured_size = vm.configured_options.most_memory();
        let most = Size::from(configured_size.min(self.limits(vm, method).memory_max));
        Some((until, method.valid_sizes.stop_at_most(most.min(method.reach))))
    }

    /// Keeps the policy from taking a cache that was too small recently.
    pub(super) fn cache_floor(
        &self,
        vm: &VmView,
        method: &UsableMethod,
        state: &ResourceLearned,
        wanted: &Wanted,
    ) -> Option<Bound> {
        // Any other guest keeps its configured size anyway.
        if !self.shrinks_always(Resource::Memory) {
            return None;
        }
        let (until, most) = self.protected_cache(vm, method, state, wanted)?;
        let floor = Bound::floor(BoundCause::Cache, most.min(method.allocation)).until(until);
        // A grown guest still shrinks, for the reason of its policy.
        if method.allocation > most {
            Some(floor)
        } else {
            Some(floor.because(Reason::KeepsCache { until }))
        }
    }

    /// `None` unless the guest's cache is too small now.
    pub(super) fn cache_wish(
        &self,
        vm: &VmView,
        method: &UsableMethod,
        state: &ResourceLearned,
        wanted: &Wanted,
    ) -> Option<CacheWish> {
        let reads = many_misses(vm)?;
        let (_, most) = self.protected_cache(vm, method, state, wanted)?;
        // A scale-up would end auto-ballooning, which gives the guest the spare memory of the node anyway.
        if !method.grows_to(most) || vm.memory.auto_ballooning().can_lower() {
            return None;
        }
        let size = size_for_cache(vm, method, method.allocation * TUNING.shortage_growth, most);
        Some(size.map_or(CacheWish::NoCapacity, |size| CacheWish::Spare { size, reads }))
    }
}

/// The next size of a guest whose cache is too small: `wanted`, up to `most`. `None` if its NUMA nodes have no capacity for it.
pub(super) fn size_for_cache(
    vm: &VmView,
    method: &UsableMethod,
    wanted: Size,
    most: Size,
) -> Option<Size> {
    let has = method.allocation;
    let stops = &method.valid_sizes;
    let mut size = stops.stop_at_least(wanted).min(most);
    if let Some(free) = &vm.memory.bound_free {
        let capacity = free.get()?.saturating_sub(TUNING.numa_reserve);
        size = size.min(stops.stop_at_most(has + capacity.into()));
    }
    (size >= most.min(has + TUNING.cache_step.into())).then_some(size)
}
