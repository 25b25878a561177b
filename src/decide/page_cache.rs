//! The memory of a VM whose guest depends on its page cache. The rule applies with every policy.
//!
//! A guest that keeps reading from its disks while its cache is full grows by half, up to the memory that its owner
//! configured. The guest keeps this memory for three hours after the last such reads, or for a day if they followed a
//! shrink. The cache gets only spare room of the node, and gives way to the need of other guests.

use std::time::Duration;

use crate::model::{Amount, Mib, Moment, Reason, Resource, Size, Snapshot, VmView};

use super::answer::PolicyAnswer;
use super::engine::Evaluation;
use super::learned::Learned;
use super::levers::UsableLever;
use super::node_room::NodeRoom;
use super::policy::SHORTAGE_FACTOR;
use super::range::is_moved_by_proxmox;

/// The reads per second from which on a full cache is too small: 256 pages of a database, which keep a hard disk busy.
const MANY_MISSES: Mib = Mib(2);
/// The time for which a guest keeps its cache: the window of the policy `adaptive`.
const KEPT: Duration = Duration::from_secs(3 * 3600);
/// The time for which a guest keeps its cache if the reads came within [`AFTER_SHRINK`] of a shrink.
const KEPT_AFTER_SHRINK: Duration = Duration::from_secs(24 * 3600);
const AFTER_SHRINK: Duration = Duration::from_secs(3600);
/// Less room than this is not worth a change.
const LEAST_ROOM: Mib = Mib(256);

/// The reads per second of a guest whose cache is too small.
fn many_misses(vm: &VmView) -> Option<Mib> {
    vm.memory.cache_misses.filter(|reads| *reads >= MANY_MISSES)
}

/// The most that the cache of one guest may grow in this tick: an equal part of the spare memory of the node. The node has
/// no spare memory while a guest waits for room.
pub(super) fn room_for_cache(
    snapshot: &Snapshot,
    room: &NodeRoom,
    learned: &Learned,
    now: Moment,
) -> Size {
    let guests = snapshot.vms.values().filter_map(many_misses).count();
    if guests == 0 || learned.has_refused_memory(now) {
        return Size::ZERO;
    }
    let part = room.spare_memory() * (guests as f64).recip();
    if part < LEAST_ROOM.into() {
        Size::ZERO
    } else {
        part
    }
}

/// The memory that the guest can have without the agent. With `shares: 0`, Proxmox VE never raises the balloon.
fn size_without_agent(vm: &VmView) -> Mib {
    let own = &vm.owner_settings;
    let fixed = own.balloon.filter(|_| own.shares == Some(0));
    fixed.unwrap_or(own.memory)
}

impl Evaluation<'_> {
    /// Raises the wanted memory for a guest whose cache is too small, or was so recently.
    pub(super) fn follow_cache(
        &self,
        vm: &VmView,
        lever: &UsableLever,
        learned: &mut Learned,
        answer: &mut PolicyAnswer,
    ) {
        let Some(until) = self.keep_cache_until(vm, learned) else {
            return;
        };
        let has = lever.allocation;
        let most = Size::from(size_without_agent(vm).min(self.limits(vm, lever).memory_max));

        // A growth would end auto-ballooning, which gives the guest the spare memory of the node anyway.
        let misses = many_misses(vm).filter(|_| !is_moved_by_proxmox(vm));
        let limit = lever
            .stops
            .stop_at_most(most.min(has + self.room_for_cache));
        let grown = lever.stops.stop_at_least(has * SHORTAGE_FACTOR).min(limit);
        let (size, reason) = match misses.filter(|_| lever.grows_to(grown)) {
            Some(reads) => {
                let reads = Amount::Memory(reads);
                (grown, Reason::CacheTooSmall { reads })
            }
            None => (has.min(most), Reason::KeepsCache { until }),
        };
        // A growth for the need keeps its own size and reason.
        if answer.wanted < size && answer.wanted <= has {
            answer.wanted = size;
            // A shrink to the owner's size keeps the reason of the policy.
            if size >= has {
                answer.reason = reason;
            }
        }

        let outlook = answer.outlook.as_mut();
        if let Some(shrink) = outlook.and_then(|outlook| outlook.shrink.as_mut()) {
            if has <= most {
                shrink.not_before = shrink.not_before.max(until);
            } else if shrink.not_before < until {
                shrink.to = lever.amount(most.max(shrink.to.into()));
            }
        }
    }

    /// Adds the reads of this tick. Returns the end of the time in which the guest keeps its cache.
    fn keep_cache_until(&self, vm: &VmView, learned: &mut Learned) -> Option<Moment> {
        let (now, state) = (self.now, learned.resource(vm.id, Resource::Memory));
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
        state.keep_cache_until
    }
}
