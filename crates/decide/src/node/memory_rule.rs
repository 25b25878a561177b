//! The rule by which the node's memory is divided.
//!
//! [One account](NodeMemory) counts each managed VM with all that its balloon lets it touch. Each tick has three steps:
//!
//! 1. **Grant.** A guest that needs its own memory back gets any that is available. A need above the configured size gets
//!    [the idle memory of others](super::growth), and other scale-ups only memory that is committed to nobody. If that is too little, guests give up their [surplus](super::surplus).
//! 2. **Divide.** The node's memory is shared out in the order of [`Rank`]: needs, recent peaks, a free buffer, growth in
//!    use, configured sizes, and last the rest of what guests have above those. This gives each guest a target size.
//! 3. **Move.** If too little is free, guests above their target size shrink. If more is free, guests below it grow.
//!
//! A node on which the configured sizes fit needs no buffer, so all its guests keep those sizes. The target sizes do not
//! depend on who has the memory now, so under a constant load they change only when an old peak expires.
//!
//! Reclaiming only when guests touch their memory would reduce fewer of them. But page caches fill faster than balloons
//! inflate, and the node's OOM killer then ends a VM.

use std::cmp::Reverse;

use vm_autoscale_model::{Amount, CacheObstacle, Reason, ReclaimCause, Resource, Size, SmallCache};

use super::balance::{self, GuestTarget};
use super::capacity::Capacity;
use super::division::Division;
use super::memory::NodeMemory;
use super::surplus;
use crate::guest::adjustment::{GrowReason, worthwhile};
use crate::guest::proposal::{self, Proposal};
use crate::guest::request::{Demand, Request};
use crate::tuning::KEPT_FROM_GROWTH;

/// The uses of memory, in the order in which they are served. The present need of each guest comes before all of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    /// The needs that the node has refused, and half of the buffer.
    Urgent,
    /// The peaks of the last hours, with headroom.
    Peak,
    /// The other half of the buffer.
    Buffer,
    /// The configured size of Windows, which takes all of it at its next boot anyway.
    Windows,
    /// Half of each configured size, while growth goes before the other half.
    Half,
    /// The rest, for one priority after the other.
    Priority(Reverse<u32>, Purpose),
    /// See [`NodeMemory::set_aside`].
    SetAside,
    /// Idle memory above the configured size, or above what auto-ballooning would give.
    Idle(Reverse<u32>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Purpose {
    /// Memory in use above the configured size, within [the bound](super::growth).
    Growth,
    /// The configured size of a guest whose page cache was too small.
    Cache,

    Configured,
    /// Other memory in use above the configured size. Reclaiming it can cause an OOM kill, but without the agent the guest
    /// would never have had it.
    AboveConfigured,
}

/// Applies the rule to the `proposals` for memory.
pub(crate) fn apply(proposals: &mut [&mut Proposal], memory: &mut NodeMemory) {
    let available = memory.available;
    grant(proposals, memory);
    surplus::reclaim(proposals, memory, available - memory.available);

    let refused = refused_below_configured_size(proposals);
    let needs = proposals.iter().filter_map(|p| p.refused);
    let needs: Size = needs
        .filter(|request| request.demand == Demand::Need)
        .map(|request| request.extra)
        .sum();
    let mut kept_free = vec![
        (Rank::Urgent, needs + memory.buffer * 0.5),
        (Rank::Peak, refused - needs),
        (Rank::Buffer, memory.buffer * 0.5),
        (Rank::SetAside, memory.set_aside),
    ];
    let awaited = awaited_growth(proposals, memory);
    let for_growth: Size = awaited.iter().map(|(_, amount)| *amount).sum();
    kept_free.extend(awaited);
    let has_growth = memory.growth.in_use + for_growth > Size::ZERO;
    let within_bound = has_growth.then_some(memory.growth.within_bound);
    let free = memory.free_after_shrinks() + balance::planned_shrinks(proposals);
    let mut guests = balance::targets(proposals);
    let division = divide(&mut guests, free, &kept_free, within_bound);
    let kept = division.share_of(&kept_free);
    let spare = memory.spare() - kept;

    // A guest that has opted out gets the memory that is set aside. Other guests are to free it again, but their excess can be too
    // small to be worth a change, so the guest could wait for ever.
    let set_aside = division.share_of(&[(Rank::SetAside, memory.set_aside)]);
    let mut given = balance::hand_out_spare(&mut guests, spare + set_aside, |guest| {
        guest.proposal.has_opted_out
    });

    // While balloons are still freeing memory, a guest waits for all of its part, so that it gets it in one change.
    let is_ready =
        |guest: &GuestTarget<'_>| memory.being_freed == Size::ZERO || guest.lacks() <= spare;
    given += balance::hand_out_spare(&mut guests, spare + memory.slack() - given, |guest| {
        is_ready(guest) && is_far_below(guest)
    });
    given += balance::hand_out_spare(&mut guests, spare - given, |guest| {
        is_ready(guest) && !guest.waits()
    });
    memory.hand_out(given);

    let lacks = kept + given - free;
    let holds_extra = guests.iter().any(GuestTarget::holds_extra);
    let owed: Size = guests
        .iter()
        .filter(|guest| is_far_below(guest) || holds_extra && guest.target > guest.current)
        .map(GuestTarget::lacks)
        .sum();
    let tolerated = if refused + for_growth + memory.requested > Size::ZERO {
        Size::ZERO
    } else {
        memory.slack()
    };
    if lacks + owed > tolerated {
        let cause = if lacks > tolerated {
            memory.cause(refused + for_growth + memory.growth.in_use)
        } else {
            ReclaimCause::FairShare
        };
        balance::reclaim(&mut guests, lacks + owed, cause);
    }
    explain_refused_caches(proposals);
    surplus::grow_caches(proposals, memory);
}

/// The refused growth that reclaiming can still serve, with its ranks.
fn awaited_growth(proposals: &[&mut Proposal], memory: &NodeMemory) -> Vec<(Rank, Size)> {
    let refused = proposals
        .iter()
        .filter_map(|p| Some((p.priority, p.refused?)));
    let refused = refused.filter(|(_, request)| request.demand == Demand::Growth);
    let mut awaited = Size::ZERO;
    let part = |(priority, request): (u32, Request)| {
        let left = memory.for_growth(priority, proposals, deflatable(proposals)) - awaited;
        let amount = request.extra.min(left).max(Size::ZERO);
        awaited += amount;
        (Rank::Priority(Reverse(priority), Purpose::Growth), amount)
    };
    refused.map(part).collect()
}

/// Sets the target sizes of the `guests` by dividing their memory plus the `free` memory by rank. `kept_free` competes in
/// the same division. `within_bound` is the fraction of the growth that goes before idle memory, if there is any growth.
fn divide(
    guests: &mut [GuestTarget<'_>],
    free: Size,
    kept_free: &[(Rank, Size)],
    within_bound: Option<f64>,
) -> Division<Rank> {
    let parts = Vec::from_iter(guests.iter().map(|guest| parts(guest, within_bound)));
    let above_need = guests
        .iter()
        .zip(&parts)
        .map(|(guest, (need, _))| guest.current - *need);
    let all = parts.iter().flat_map(|(_, parts)| parts).chain(kept_free);
    let division = Division::new(free + above_need.sum(), all.copied());
    for (guest, (need, parts)) in guests.iter_mut().zip(&parts) {
        guest.target = *need + division.share_of(parts);
        guest.least = *need + division.whole_ranks().share_of(parts);
    }
    division
}

/// The size that `guest` keeps in any case, and the further memory that it asks for with each rank.
fn parts(guest: &GuestTarget<'_>, within_bound: Option<f64>) -> (Size, [(Rank, Size); 6]) {
    let adjustment = &guest.adjustment;
    let rank = |purpose| Rank::Priority(Reverse(guest.proposal.priority), purpose);
    let configured = adjustment
        .pvestatd_size
        .unwrap_or(Size::INFINITE)
        .min(adjustment.configured);
    let rank_of_configured = if adjustment.is_filled_at_boot {
        Rank::Windows
    } else if adjustment.uses_cache {
        rank(Purpose::Cache)
    } else {
        rank(Purpose::Configured)
    };
    let half = within_bound.map_or(Size::ZERO, |_| adjustment.configured * KEPT_FROM_GROWTH);
    let growth = (adjustment.in_use.min(guest.current) - adjustment.configured).max(Size::ZERO)
        * within_bound.unwrap_or(0.0);
    let with_growth = if growth > Size::ZERO {
        adjustment.configured + growth
    } else {
        Size::ZERO
    };
    let sizes = [
        (Rank::Peak, adjustment.peak_size.min(adjustment.configured)),
        (Rank::Half.min(rank_of_configured), half.min(configured)),
        (rank_of_configured, configured),
        (rank(Purpose::Growth), with_growth),
        (rank(Purpose::AboveConfigured), adjustment.in_use),
        (Rank::Idle(Reverse(guest.proposal.priority)), Size::INFINITE),
    ];
    let (need, most) = (
        adjustment.least.min(guest.current),
        adjustment.resting_size.max(guest.current),
    );
    let mut below = need;
    let part = |(rank, size): (Rank, Size)| {
        let amount = (size.min(most) - below).max(Size::ZERO);
        below += amount;
        (rank, amount)
    };
    (need, sizes.map(part))
}

/// Whether `guest` is so far below its target size that the agent reclaims memory from others for it.
fn is_far_below(guest: &GuestTarget<'_>) -> bool {
    let adjustment = &guest.adjustment;
    let step = worthwhile(Resource::Memory);
    let reach = adjustment
        .grows_to
        .filter(|_| guest.proposal.target.is_none());
    reach.is_some_and(|reach| match adjustment.grow_reason {
        GrowReason::Cache(_) => guest.lacks() >= step.min(reach - guest.current),
        _ => guest.lacks() > step.max(guest.current - adjustment.need),
    })
}

/// The memory that the node has refused to guests below their configured size.
pub(crate) fn refused_below_configured_size(proposals: &[&mut Proposal]) -> Size {
    let refused = proposals.iter().filter_map(|p| p.refused);
    let owed = refused.filter(|request| !request.demand.is_above_configured());
    owed.map(|request| request.extra).sum()
}

fn grant(proposals: &mut [&mut Proposal], memory: &mut NodeMemory) {
    let priorities = proposal::growing_priorities(proposals);
    for demand in [
        Demand::Need,
        Demand::Headroom,
        Demand::Announced,
        Demand::Growth,
        Demand::Extra,
    ] {
        let mut capacity = Capacity::new(Resource::Memory, memory.total);
        for &priority in &priorities {
            let left = capacity_for(demand, priority, proposals, memory);
            proposal::serve(proposals, demand, priority, |requests| {
                let counts_committed = demand == Demand::Announced || demand.is_above_configured();
                if let Some(why) = memory.unknown.clone().filter(|_| counts_committed) {
                    return vec![Err(Reason::Unmeasured { why }); requests.len()];
                }
                (capacity.left, capacity.committed) = left;
                let grants = capacity.share(requests);
                let granted = grants.iter().flatten().copied().sum();
                memory.hand_out(granted);
                if demand == Demand::Growth {
                    memory.add_growth(granted);
                }
                grants
            });
        }
    }
}

/// The memory that is free for a `demand` of this `priority`, and the committed memory that was subtracted.
pub(crate) fn capacity_for(
    demand: Demand,
    priority: u32,
    proposals: &[&mut Proposal],
    memory: &NodeMemory,
) -> (Size, Size) {
    match demand {
        Demand::Need => (memory.available, Size::ZERO),
        Demand::Headroom => (memory.spare(), memory.available - memory.spare()),
        Demand::Announced => (memory.uncommitted(), memory.untouched),
        Demand::Growth => {
            let (uncommitted, committed) = capacity_for(Demand::Extra, priority, proposals, memory);
            let idle = memory.for_growth(priority, proposals, deflatable(proposals));
            if idle >= memory.available {
                (memory.available, Size::ZERO)
            } else {
                (idle.max(uncommitted), committed)
            }
        }
        Demand::Extra => {
            let equal_or_higher = proposals.iter().filter(|p| p.priority >= priority);
            let reclaimed: Size = equal_or_higher.map(|p| p.reclaimed).sum();
            let lower = proposals.iter().filter(|p| p.priority < priority);
            let idle: Size = lower
                .filter_map(|p| Some(p.adjustment.as_ref()?.idle()))
                .sum();
            let deflatable = deflatable(proposals);
            (
                memory.for_extra(reclaimed + deflatable - idle),
                memory.untouched + reclaimed + deflatable,
            )
        }
    }
}

/// A VM with `deflate-on-oom` can take its ceiling at any time, so only its own scale-up gets that memory.
fn deflatable(proposals: &[&mut Proposal]) -> Size {
    let resting = proposals
        .iter()
        .filter(|p| p.allocation_delta() <= Size::ZERO);
    resting.map(|p| p.deflatable).sum()
}

/// Sets the reason in the verdict of each guest whose cache could grow but got no memory.
fn explain_refused_caches(proposals: &mut [&mut Proposal]) {
    for proposal in proposals.iter_mut().filter(|p| p.target.is_none()) {
        if let Some(adjustment) = &proposal.adjustment
            && let GrowReason::Cache(reads) = adjustment.grow_reason
            && adjustment.grows_to.is_some()
        {
            proposal.verdict.reason = Reason::NoMemoryForCache;
            proposal.verdict.small_cache = Some(SmallCache {
                reads: Amount::Memory(reads),
                obstacle: CacheObstacle::NoIdleMemory,
            });
        }
    }
}
