//! The memory of a VM whose guest depends on its page cache. The rule applies with every policy.
//!
//! A guest that keeps reading from its disks while its cache is full grows by half, up to the memory that its owner
//! configured. The guest keeps this memory for three hours after the last such reads, or for a day if they followed a
//! shrink. The cache gets only spare room of the node, and gives way to the need of other guests.

use std::time::Duration;

use vm_autoscale_model::{Amount, Mib, Moment, Reason, Resource, Size, VmView};

use super::answer::PolicyAnswer;
use super::engine::Evaluation;
use super::learned::{Learned, ResourceLearned};
use super::levers::UsableLever;
use super::node_room::NodeRoom;
use super::policy::SHORTAGE_FACTOR;
use super::proposal::Proposal;
use super::range::is_moved_by_proxmox;

/// The reads per second at which a full cache is too small: 256 pages of a database, which keep a hard disk busy.
const MANY_MISSES: Mib = Mib(2);
/// The time for which a guest keeps its cache: the window of the policy `adaptive`.
const KEPT: Duration = Duration::from_secs(3 * 3600);
/// The time for which a guest keeps its cache if the reads came within [`AFTER_SHRINK`] of a shrink.
const KEPT_AFTER_SHRINK: Duration = Duration::from_secs(24 * 3600);
const AFTER_SHRINK: Duration = Duration::from_secs(3600);
/// Less room than this is not worth a change.
const LEAST_ROOM: Mib = Mib(256);
/// The memory that a cache leaves free on the NUMA nodes to which its VM is bound, as on a large node.
const NUMA_RESERVE: Mib = Mib::gib(2);

/// The reads per second of a guest whose cache is too small.
fn many_misses(vm: &VmView) -> Option<Mib> {
    vm.memory.cache_misses.filter(|reads| *reads >= MANY_MISSES)
}

/// Adds the reads of this tick to the time in which the guest keeps its cache.
pub(super) fn record_cache_misses(vm: &VmView, state: &mut ResourceLearned, now: Moment) {
    let was_shrunk = state
        .last_shrink
        .is_some_and(|at| at <= now && now.since(at) <= AFTER_SHRINK);
    let kept = if was_shrunk { KEPT_AFTER_SHRINK } else { KEPT };
    let until = state
        .keep_cache_until
        .max(many_misses(vm).map(|_| now + kept));
    // An end beyond the longest time comes from a wrong clock.
    state.keep_cache_until = until
        .filter(|until| *until > now)
        .map(|until| until.min(now + KEPT_AFTER_SHRINK));
}

/// The memory of the node by which caches may grow. `None` if the node is above its limits or a guest waits for room: no
/// guest keeps its cache then.
pub(super) fn room_for_cache(room: &NodeRoom, learned: &Learned, now: Moment) -> Option<Size> {
    room.spare_memory()
        .filter(|_| !learned.has_refused_memory(now))
}

/// Grants the growths of caches from the `room` that the needs have left, the highest priority first.
pub(super) fn grant_caches(proposals: &mut [Proposal], room: &NodeRoom) {
    let waits = |p: &Proposal| p.verdict.resource == Resource::Memory && p.refused.is_some();
    let spare = room.spare_memory().filter(|_| !proposals.iter().any(waits));
    let mut spare = spare.unwrap_or_default();
    let mut caches: Vec<&mut Proposal> =
        proposals.iter_mut().filter(|p| p.is_for_cache()).collect();
    caches.sort_by_key(|p| std::cmp::Reverse(p.priority));
    for cache in caches {
        if cache.allocation_delta() <= spare {
            spare -= cache.allocation_delta();
        } else {
            // The next tick asks for the room that is left then.
            (cache.target, cache.verdict.target) = (None, None);
            cache.verdict.reason = Reason::NoRoomForCache;
        }
    }
}

impl Evaluation<'_> {
    /// Raises the wanted memory for a guest whose cache is too small, or was so recently and is kept until `until`.
    pub(super) fn follow_cache(
        &self,
        vm: &VmView,
        lever: &UsableLever,
        until: Moment,
        answer: &mut PolicyAnswer,
    ) {
        if self.used_up_budget(vm, Resource::Memory).is_some() {
            return;
        }
        let has = lever.allocation;
        let owners = vm.owner_settings.most_memory();
        let most = Size::from(owners.min(self.limits(vm, lever).memory_max));
        let most = lever.stops.stop_at_most(most.min(lever.ceiling));

        // A growth would end auto-ballooning, which gives the guest the spare memory of the node anyway.
        let misses = many_misses(vm).filter(|_| lever.grows_to(most) && !is_moved_by_proxmox(vm));
        if misses.is_some() && answer.reason == Reason::Fits {
            answer.reason = Reason::NoRoomForCache;
        }
        // A growth for the need keeps its own size and reason.
        if self.room_for_cache.is_none() || answer.wanted > has {
            return;
        }
        if let Some(reads) = misses.map(Amount::Memory) {
            (answer.wanted, answer.reason) = match self.size_for_cache(vm, lever, most) {
                Some(size) => (size, Reason::CacheTooSmall { reads }),
                None => (has, Reason::NoRoomForCache),
            };
        } else if has > most {
            answer.wanted = answer.wanted.max(most);
        } else if answer.wanted < has {
            (answer.wanted, answer.reason) = (has, Reason::KeepsCache { until });
        }
        answer.limit_next_shrink(lever, most, Some(until));
    }

    /// The next size of a guest whose cache is too small, up to `most`; `None` if there is no room for it.
    fn size_for_cache(&self, vm: &VmView, lever: &UsableLever, most: Size) -> Option<Size> {
        let mut room = self.room_for_cache?;
        if let Some(free) = &vm.memory.bound_free {
            room = room.min(free.get()?.saturating_sub(NUMA_RESERVE).into());
        }
        let (has, stops) = (lever.allocation, &lever.stops);
        let size = stops
            .stop_at_least(has * SHORTAGE_FACTOR)
            .min(stops.stop_at_most(has + room));
        let size = size.min(most);
        (size >= most.min(has + LEAST_ROOM.into())).then_some(size)
    }
}
