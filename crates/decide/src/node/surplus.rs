//! The first and the last use of the node's memory: [a surplus](crate::guest::surplus) goes to any guest that needs it, and a page cache
//! above the configured size gets only what nobody else wants.

use vm_autoscale_model::{Amount, CacheObstacle, Reason, ReclaimCause, Size, SmallCache};

use super::grant::Grant;
use super::memory::NodeMemory;
use super::memory_rule::capacity_for;
use super::request::Demand;
use crate::guest::allowance::Step;
use crate::guest::cache_growth::CacheRequest;
use crate::guest::surplus::Surplus;
use crate::tuning::TUNING;

/// Takes as much surplus as the node lacks after it has `granted` this much to scale-ups. Unused leads go before caches.
pub(super) fn reclaim(grants: &mut [&mut Grant], memory: &NodeMemory, granted: Size) {
    let refused: Size = grants.iter().filter_map(|g| g.refused).map(|request| request.extra).sum();
    // A balloon takes seconds to free memory, so it starts while the next step of a rise is not due yet.
    let next_steps = (granted - memory.for_extra(Size::ZERO)).clamp(Size::ZERO, granted);
    let for_guests = refused + next_steps - memory.being_freed;
    let for_node = memory.buffer + memory.set_aside - memory.slack() - memory.free_after_shrinks();
    let mut lacks = for_guests.max(for_node);
    let cause =
        if for_guests >= for_node { ReclaimCause::Growth } else { memory.cause(Size::ZERO) };

    let mut holders: Vec<_> = grants
        .iter_mut()
        .filter_map(|grant| {
            let surplus = grant.reclaimable().surplus.clone()?;
            Some((grant, surplus))
        })
        .collect();
    // The largest lead comes first, so that few guests change.
    holders.sort_by(|(_, a), (_, b)| {
        let lead = |of: &Surplus| of.method.allocation - of.without_lead;
        lead(b).0.total_cmp(&lead(a).0)
    });
    let mut sizes: Vec<_> = holders.iter().map(|(_, it)| it.method.allocation).collect();
    for ((_, surplus), size) in holders.iter().zip(&mut sizes) {
        if lacks > Size::ZERO {
            lacks -= *size - surplus.without_lead;
            *size = surplus.without_lead;
        }
    }
    let mut owed_by_caches = memory.owed_by_caches();
    for ((grant, surplus), mut size) in holders.into_iter().zip(sizes) {
        let amount = lacks.max(owed_by_caches.min(grant.measured().grown_cache));
        if amount > Size::ZERO {
            let end = surplus.size_without(size, amount);
            lacks -= size - end;
            owed_by_caches -= size - end;
            size = end;
        }
        take(grant, surplus, size, cause);
    }
}

/// Gives free memory to the page caches that ask for it, by priority. Nothing is free while any guest waits for memory or must shrink.
pub(super) fn grow_caches(grants: &mut [&mut Grant], memory: &mut NodeMemory) {
    if grants.iter().all(|g| !matches!(g.allowed().cache, Some(CacheRequest::Grow { .. }))) {
        return;
    }
    let is_contested = memory.unknown.is_some()
        || grants
            .iter()
            .any(|g| g.refused.is_some() || matches!(g.reason, Reason::ReclaimedForNode { .. }));
    let mut free = if is_contested {
        Size::ZERO
    } else {
        memory.for_caches().min(capacity_for(Demand::Extra, 0, grants, memory).0)
    };

    let largest = memory.largest_cache(grants.iter().map(|g| g.measured().grown_cache).sum());

    let mut guests: Vec<_> = grants.iter_mut().filter(|g| g.step.is_none()).collect();
    guests.sort_by_key(|g| std::cmp::Reverse(g.standing().priority));
    // The highest priority that got too little, and what it lacks.
    let mut waiting = None;
    for grant in &mut guests {
        let Some(CacheRequest::Grow { step, reads }) = &grant.allowed().cache else {
            continue;
        };
        let Step { method, to: asked } = Step::clone(step);
        let reads = Amount::Memory(*reads);
        let up_to =
            |more: Size| asked.min(method.valid_sizes.stop_at_most(method.allocation + more));
        let allowed = up_to(largest - grant.measured().grown_cache);
        let to = allowed.min(up_to(free));
        let least = asked.min(method.allocation + TUNING.cache_step.into());
        let is_outranked =
            waiting.is_some_and(|(priority, _)| priority > grant.standing().priority);
        if !is_outranked && to >= least {
            free -= to - method.allocation;
            memory.hand_out(to - method.allocation);
            grant.plan(Step::new(method, to), Reason::CacheTooSmall { reads });
        } else {
            if allowed >= least {
                waiting.get_or_insert((grant.standing().priority, allowed - method.allocation));
            }
            let obstacle = CacheObstacle::NoIdleMemory;
            grant.small_cache = Some(SmallCache { reads, obstacle });
        }
    }

    let Some((priority, mut lacks)) = waiting else {
        return;
    };
    if is_contested || memory.being_freed > Size::ZERO {
        return;
    }
    let yields =
        |g: &Grant| g.standing().priority < priority && g.measured().grown_cache > Size::ZERO;
    for grant in guests.into_iter().rev().filter(|g| yields(g)) {
        if lacks > Size::ZERO
            && let Some(surplus) = grant.reclaimable().surplus.clone()
        {
            let size = surplus.size_without(surplus.method.allocation, lacks);
            lacks -= surplus.method.allocation - size;
            take(grant, surplus, size, ReclaimCause::Growth);
        }
    }
}

/// Plans that the guest gives up its `surplus` down to `size`.
fn take(grant: &mut Grant, surplus: Surplus, size: Size, cause: ReclaimCause) {
    if surplus.method.shrinks_to(size) {
        let reason = Reason::ReclaimedForNode {
            enough: surplus.method.amount(surplus.least),
            cause: Some(cause),
        };
        grant.plan(Step::new(surplus.method, size), reason);
    }
}
