//! The first and the last use of the node's memory: [a surplus](crate::guest::surplus) goes to any guest that needs it, and a page cache
//! above the configured size gets only what nobody else wants.

use vm_autoscale_model::{Amount, CacheObstacle, Reason, ReclaimCause, Size, SmallCache};

use super::memory::NodeMemory;
use super::memory_rule::capacity_for;
use crate::guest::proposal::Proposal;
use crate::guest::request::Demand;
use crate::guest::surplus::Surplus;
use crate::tuning::{CACHE_STEP, WORTHWHILE};

/// Takes as much surplus as the node lacks after it has `granted` this much to scale-ups. Unused leads go before caches.
pub(super) fn reclaim(proposals: &mut [&mut Proposal], memory: &NodeMemory, granted: Size) {
    let refused: Size = (proposals.iter().filter_map(|p| p.refused))
        .map(|request| request.extra)
        .sum();
    // A balloon takes seconds to free memory, so it starts while the next step of a rise is not due yet.
    let next_steps = (granted - memory.for_extra(Size::ZERO)).clamp(Size::ZERO, granted);
    let for_guests = refused + next_steps - memory.being_freed;
    let for_node = memory.buffer + memory.set_aside - memory.slack() - memory.free_after_shrinks();
    let mut lacks = for_guests.max(for_node);
    let cause = if for_guests >= for_node {
        ReclaimCause::Growth
    } else {
        memory.cause(Size::ZERO)
    };

    let mut holders = Vec::from_iter(proposals.iter_mut().filter_map(|proposal| {
        let surplus = proposal.surplus.take()?;
        Some((proposal, surplus))
    }));
    // The largest lead comes first, so that few guests change.
    holders.sort_by(|(_, a), (_, b)| {
        let lead = |of: &Surplus| of.method.allocation - of.without_lead;
        lead(b).0.total_cmp(&lead(a).0)
    });
    let mut sizes = Vec::from_iter(holders.iter().map(|(_, it)| it.method.allocation));
    for ((_, surplus), size) in holders.iter().zip(&mut sizes) {
        if lacks > Size::ZERO {
            lacks -= *size - surplus.without_lead;
            *size = surplus.without_lead;
        }
    }
    for ((proposal, surplus), mut size) in holders.into_iter().zip(sizes) {
        let method = surplus.method;
        if lacks > Size::ZERO {
            let end = (method.valid_sizes).stop_at_most(size - lacks.max(WORTHWHILE.into()));
            let end = end.max(surplus.least).min(size);
            lacks -= size - end;
            size = end;
        }
        if method.shrinks_to(size) {
            let reason = Reason::ReclaimedForNode {
                enough: method.amount(surplus.least),
                cause: Some(cause),
            };
            proposal.set_target(method, size, reason);
        }
    }
}

/// Gives idle memory to the page caches that ask for it, by priority. Nothing is idle while any guest waits for memory or must shrink.
pub(super) fn grow_caches(proposals: &mut [&mut Proposal], memory: &mut NodeMemory) {
    if proposals.iter().all(|p| p.cache_request.is_none()) {
        return;
    }
    let is_contested = proposals.iter().any(|p| {
        p.refused.is_some() || matches!(p.verdict.reason, Reason::ReclaimedForNode { .. })
    });
    let mut idle = if is_contested || memory.unknown.is_some() {
        Size::ZERO
    } else {
        let uncommitted = memory.uncommitted() - memory.buffer - memory.set_aside;
        uncommitted.min(capacity_for(Demand::Extra, 0, proposals, memory).0)
    };

    let mut askers = Vec::from_iter(proposals.iter_mut().filter(|p| p.target.is_none()));
    askers.sort_by_key(|p| std::cmp::Reverse(p.priority));
    for proposal in askers {
        let Some(request) = proposal.cache_request.take() else {
            continue;
        };
        let method = request.method;
        let reads = Amount::Memory(request.reads);
        let most = method.valid_sizes.stop_at_most(method.allocation + idle);
        let to = request.to.min(most);
        if to >= request.to.min(method.allocation + CACHE_STEP.into()) {
            idle -= to - method.allocation;
            memory.hand_out(to - method.allocation);
            proposal.set_target(method, to, Reason::CacheTooSmall { reads });
        } else {
            let obstacle = CacheObstacle::NoIdleMemory;
            proposal.verdict.small_cache = Some(SmallCache { reads, obstacle });
        }
    }
}
