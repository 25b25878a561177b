//! The rule by which the node's memory is divided.
//!
//! [One account](NodeMemory) counts each managed VM with all that its balloon lets it touch. Each tick has three steps:
//!
//! 1. **Grant.** A guest that needs its own memory back gets any that is available. A need above the configured size gets
//!    [the idle memory of others](super::growth), and other scale-ups only memory that is committed to nobody. If that is too little, guests give up their [surplus](super::surplus).
//! 2. **Divide.** The node's memory is shared out in the order of [`Rank`]: needs, growth in use, recent peaks, a free
//!    buffer, configured sizes, and last the rest of what guests have above those. This gives each guest a target size.
//! 3. **Move.** If too little is free, guests above their target size shrink. If more is free, guests below it grow.
//!
//! A VM without a range for its memory keeps what it would have if no guest had grown, which a first division finds.
//!
//! A node on which the configured sizes fit needs no buffer, so all its guests keep those sizes. The target sizes do not
//! depend on who has the memory now, so under a constant load they change only when an old peak expires.
//!
//! Reclaiming only when guests touch their memory would reduce fewer of them. But page caches fill faster than balloons
//! inflate, and the node's OOM killer then ends a VM.

use std::cmp::Reverse;

use vm_autoscale_model::{
    Amount, CacheObstacle, GuestKind, Reason, ReclaimCause, Resource, Size, SmallCache,
};

use super::balance::{self, GuestTarget};
use super::capacity::Capacity;
use super::claims::{Purpose, Rank, divide, floors};
use super::grant::{self, Grant};
use super::memory::NodeMemory;
use super::request::{Demand, Request};
use super::{growth, surplus};
use crate::guest::adjustment::{GrowReason, worthwhile};

/// Divides the `spare` memory, and what is `set_aside`, among the `guests`. Returns how much they get.
fn hand_out(
    guests: &mut [GuestTarget<'_>],
    memory: &NodeMemory,
    spare: Size,
    set_aside: Size,
) -> Size {
    let mut given = balance::hand_out_spare(guests, spare + set_aside, |guest| {
        guest.grant.standing().has_opted_out
    });

    // While balloons are still freeing memory, a guest waits for all of its part, so that it gets it in one change.
    let is_ready =
        |guest: &GuestTarget<'_>| memory.being_freed == Size::ZERO || guest.lacks() <= spare;
    given += balance::hand_out_spare(guests, spare + memory.slack() - given, |guest| {
        is_ready(guest) && is_far_below(guest)
    });
    given +=
        balance::hand_out_spare(guests, spare - given, |guest| is_ready(guest) && !guest.waits());
    given
}

/// Applies the rule to the `grants` for memory.
pub(crate) fn apply(grants: &mut [&mut Grant], memory: &mut NodeMemory) {
    memory.note_ranges(grants);
    let available = memory.available;
    serve_scale_ups(grants, memory);
    let granted = available - memory.available;
    surplus::reclaim(grants, memory, granted);
    let is_short = grants.iter().any(|g| g.refused.is_some())
        || granted > Size::ZERO && memory.for_extra(Size::ZERO) < Size::ZERO;
    growth::return_unused(grants, memory, is_short);

    let refused = refused_below_configured_size(grants);
    let needs = grants.iter().filter_map(|g| g.refused);
    let needs: Size =
        needs.filter(|request| request.demand == Demand::Need).map(|request| request.extra).sum();
    let for_configured = |buffer: Size| {
        vec![
            (Rank::Need, needs),
            (Rank::Urgent, buffer * 0.5),
            (Rank::Peak, refused - needs),
            (Rank::Buffer, buffer * 0.5),
        ]
    };
    let awaited = awaited_growth(grants, memory);
    let for_growth: Size = awaited.iter().map(|(_, amount)| *amount).sum();
    let has_growth = memory.growth.in_use + for_growth > Size::ZERO;
    let (for_target, for_auto_ballooned) =
        if has_growth { kept_for_auto_ballooned(grants, memory) } else { Default::default() };
    let mut kept_free = for_configured((memory.buffer - for_target).max(Size::ZERO));
    kept_free.extend(awaited);
    let ahead = for_target.min(memory.unseen_by_pvestatd());
    kept_free.push((Rank::BallooningTarget, for_target - ahead));
    kept_free.push((Rank::AheadOfPvestatd, ahead));
    kept_free.push((rank_of_auto_ballooned(grants), for_auto_ballooned));
    let beside_buffer = (for_target - memory.buffer).max(Size::ZERO) + for_auto_ballooned;
    let for_max_memory = (memory.above_max_memory - beside_buffer).max(Size::ZERO);
    kept_free.push((Rank::MaxMemory, for_max_memory));
    let set_aside = (memory.set_aside - beside_buffer).max(Size::ZERO);
    kept_free.push((Rank::SetAside, set_aside));
    let within_bound = has_growth.then_some(memory.growth.within_bound);
    let planned = balance::planned_shrinks(grants);
    let free = memory.free_after_shrinks() + planned;
    let (free_without_growth, buffer) = memory.without_growth(grants);
    // The next steps of a rise would take back what is returned now.
    let growth_rises = grants.iter().any(|g| g.measured().rises && g.planned_growth() > Size::ZERO);
    let mut guests = balance::targets(grants);
    for guest in guests.iter_mut().filter(|guest| growth_rises && guest.grant.standing().has_range)
    {
        if matches!(guest.adjustment.grow_reason, GrowReason::Return { .. }) {
            guest.adjustment.grows_to = None;
        }
    }
    let floors = if memory.sizes_fit() {
        floors(&guests, Size::INFINITE, &[])
    } else if has_growth || guests.iter().any(|it| it.grant.planned_growth() > Size::ZERO) {
        floors(&guests, free_without_growth + planned, &for_configured(buffer))
    } else {
        vec![Size::ZERO; guests.len()]
    };
    let division = divide(&mut guests, &floors, free, &kept_free, within_bound);
    let kept = division.share_of(&kept_free);
    // A VM that has only just stopped may be in a power cycle. If page caches had its memory by then, a job would pay for its start.
    let for_start = if has_growth { memory.just_stopped.into() } else { Size::ZERO };
    let spare = memory.spare() - kept - for_start;

    // A guest that has opted out gets the memory that is set aside. Other guests are to free it again, but their excess can be too
    // small to be worth a change, so the guest could wait for ever.
    let set_aside = division.share_of(&[(Rank::SetAside, set_aside)]);
    let given = hand_out(&mut guests, memory, spare, set_aside);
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
        let cause = if memory.is_paused {
            ReclaimCause::Pause
        } else if lacks > tolerated {
            memory.cause(refused + for_growth + memory.growth.in_use)
        } else {
            ReclaimCause::FairShare
        };
        balance::reclaim(&mut guests, lacks + owed, cause);
    }
    explain_refused_caches(grants);
    surplus::grow_caches(grants, memory);
}

/// The refused growth that reclaiming can still serve, with its ranks.
fn awaited_growth(grants: &[&mut Grant], memory: &NodeMemory) -> Vec<(Rank, Size)> {
    let refused = grants.iter().filter_map(|g| Some((g.standing().priority, g.refused?)));
    let refused = refused.filter(|(_, request)| request.demand == Demand::Growth);
    let mut awaited = Size::ZERO;
    let part = |(priority, request): (u32, Request)| {
        let left = memory
            .for_growth(for_growth(grants, priority), kept_from_growth(grants, memory))
            - awaited;
        let amount = request.extra.min(left).max(Size::ZERO);
        awaited += amount;
        (Rank::Priority(Reverse(priority), Purpose::Growth), amount)
    };
    refused.map(part).collect()
}

/// The memory that stays free beside growth so that pvestatd shrinks no VM, and the further memory beside the buffer with which it gives
/// them their sizes. The first is no more than the growth has taken. The second has no such limit, because pvestatd returns memory too
/// slowly for a rise, and the VMs that it would otherwise take that memory from are the agent's now.
fn kept_for_auto_ballooned(grants: &[&mut Grant], memory: &NodeMemory) -> (Size, Size) {
    let reclaimed: Size = grants.iter().map(|g| g.measured().reclaimed).sum();
    let without_growth =
        (memory.free_after_shrinks() - reclaimed + memory.growth.in_use).max(Size::ZERO);
    let for_target = memory.for_shrinkable().min(without_growth);
    let further = memory.to_fill_auto_ballooned() - for_target.max(memory.buffer);
    (for_target, further.max(Size::ZERO))
}

/// That further memory follows the growth of the lowest priority.
fn rank_of_auto_ballooned(grants: &[&mut Grant]) -> Rank {
    let grown = grants.iter().filter(|g| g.is_growing());
    let priority = grown.map(|g| g.standing().priority).min().unwrap_or_default();
    Rank::Priority(Reverse(priority), Purpose::AutoBallooned)
}

/// Whether `guest` is so far below its target size that the agent reclaims memory from others for it.
fn is_far_below(guest: &GuestTarget<'_>) -> bool {
    let adjustment = &guest.adjustment;
    let step = worthwhile(Resource::Memory);
    if guest.grant.step.is_some() {
        return false;
    }
    adjustment.grows_to.is_some_and(|reach| match adjustment.grow_reason {
        GrowReason::Cache(_) => guest.lacks() >= step.min(reach - guest.current),
        _ => guest.lacks() > step.max(guest.current - adjustment.need),
    })
}

/// The memory that the node has refused to guests below their configured size.
pub(crate) fn refused_below_configured_size(grants: &[&mut Grant]) -> Size {
    let refused = grants.iter().filter_map(|g| g.refused);
    let owed = refused.filter(|request| !request.demand.is_above_configured());
    owed.map(|request| request.extra).sum()
}

fn serve_scale_ups(grants: &mut [&mut Grant], memory: &mut NodeMemory) {
    let priorities = grant::growing_priorities(grants);
    for demand in [Demand::Need, Demand::Headroom, Demand::Announced, Demand::Growth, Demand::Extra]
    {
        let mut capacity = Capacity::new(Resource::Memory, memory.total);
        for &priority in &priorities {
            let left = capacity_for(demand, priority, grants, memory);
            grant::serve(grants, demand, priority, |requests| {
                let counts_committed = demand == Demand::Announced || demand.is_above_configured();
                if counts_committed && let Some(why) = memory.unknown.clone() {
                    return vec![Err(Reason::Unmeasured { why }); requests.len()];
                }
                (capacity.left, capacity.committed) = left;
                let portions = capacity.share(requests);
                let granted = portions.iter().flatten().copied().sum();
                memory.hand_out(granted);
                if demand == Demand::Growth {
                    memory.add_growth(granted);
                }
                portions
            });
        }
    }
}

/// The memory that is free for a `demand` of this `priority`, and the committed memory that was subtracted.
pub(crate) fn capacity_for(
    demand: Demand,
    priority: u32,
    grants: &[&mut Grant],
    memory: &NodeMemory,
) -> (Size, Size) {
    match demand {
        Demand::Need => (memory.available, Size::ZERO),
        Demand::Headroom => (memory.spare(), memory.available - memory.spare()),
        Demand::Announced => (memory.uncommitted(), memory.untouched),
        Demand::Growth => {
            let (uncommitted, committed) = capacity_for(Demand::Extra, priority, grants, memory);
            let owed = kept_from_growth(grants, memory);
            let uncommitted = uncommitted - (owed - kept_by_guests(grants));
            let idle = memory
                .for_growth(for_growth(grants, priority), owed)
                .min(memory.for_growth_now(owed));
            if idle >= memory.available {
                (memory.available, Size::ZERO)
            } else {
                (idle.max(uncommitted), committed)
            }
        }
        Demand::Extra => {
            let equal_or_higher = grants.iter().filter(|g| g.standing().priority >= priority);
            let reclaimed: Size = equal_or_higher.map(|g| g.measured().reclaimed).sum();
            let lower = grants
                .iter()
                .filter(|g| g.standing().priority < priority && g.standing().has_range);
            let idle: Size = lower.filter_map(|g| Some(g.adjustment()?.idle())).sum();
            let deflatable = deflatable(grants);
            (
                memory.for_extra(reclaimed + deflatable - idle),
                memory.untouched + reclaimed + deflatable,
            )
        }
    }
}

/// The memory that VMs give up for growth of this `priority`.
pub(super) fn for_growth(grants: &[&mut Grant], priority: u32) -> Size {
    let giving = grants.iter().filter(|g| g.standing().priority <= priority);
    giving.map(|g| g.reclaimable().for_growth).sum()
}

/// The available memory that no growth can rest on. A guest fills its configured size before it fills its growth.
fn kept_from_growth(grants: &[&mut Grant], memory: &NodeMemory) -> Size {
    let is_container = |g: &&mut Grant| g.standing().kind == GuestKind::Lxc;
    let asks = |g: &&mut Grant| {
        g.is_growing() && (g.allocation_delta() > Size::ZERO || g.refused.is_some())
    };
    let for_container = if grants.iter().any(|g| is_container(g) && asks(g)) {
        memory.kept_beside_container()
    } else {
        Size::ZERO
    };
    kept_by_guests(grants) + for_container
}

/// The part of that memory which managed guests can take without asking.
pub(super) fn kept_by_guests(grants: &[&mut Grant]) -> Size {
    let grown = grants.iter().filter(|g| g.is_growing());
    deflatable(grants) + grown.map(|g| g.measured().untouched).sum()
}

/// A VM with `deflate-on-oom` can take its ceiling at any time, so only its own scale-up gets that memory.
fn deflatable(grants: &[&mut Grant]) -> Size {
    let resting = grants.iter().filter(|g| g.allocation_delta() <= Size::ZERO);
    resting.map(|g| g.measured().deflatable).sum()
}

/// Sets the reason in the verdict of each guest whose cache could grow but got no memory.
fn explain_refused_caches(grants: &mut [&mut Grant]) {
    for grant in grants.iter_mut().filter(|g| g.step.is_none()) {
        if let Some(adjustment) = grant.adjustment()
            && let GrowReason::Cache(reads) = adjustment.grow_reason
            && adjustment.grows_to.is_some()
        {
            grant.reason = Reason::NoMemoryForCache;
            grant.small_cache = Some(SmallCache {
                reads: Amount::Memory(reads),
                obstacle: CacheObstacle::NoIdleMemory,
            });
        }
    }
}
