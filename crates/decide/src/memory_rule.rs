//! The rule by which the node's memory is divided.
//!
//! The node keeps a buffer free above its reserve, so that a growth need not wait for a shrink. Each tick has three steps,
//! on the figures of [`NodeMemory`]:
//!
//! 1. **Grant.** Up to its owner's size, a guest in need gets the memory that is really available; only its headroom
//!    leaves out what other VMs have just got. Every other growth gets only memory that is not promised: not in any
//!    guest's allocation, touched or not. Above the owner's size, the limits under `host` apply too, and the buffer and all
//!    that guests of the same or a higher priority have lent stay free.
//! 2. **Return.** Unpromised memory beyond the buffer goes to the guests that have lent, towards their fair sizes. A guest
//!    that is far below its fair size, or whose page cache is too small, claims the difference from the others.
//! 3. **Reclaim.** When a quarter of the buffer is used, VMs give idle memory until it is full. Starts, fresh growths,
//!    refused needs and claims count as used, and so do the last of the ARC and the memory above pvestatd's target. Limits
//!    never do. When the buffer is gone, VMs that are still being watched give way too. If all idle memory is too little,
//!    VMs keep only the peak of their last minutes, and below the reserve only their need.
//!
//! Reclaim follows the memory in use and ends at the full buffer. A return follows the promised memory, which is never
//! less, and begins above the full buffer. The fair sizes for claims leave out the memory that a reclaim must still
//! free. So under a constant load, no guest shrinks and grows again.
//!
//! [`super::stake`] says what each guest can give and get, and [`super::balance`] who is first.

use vm_autoscale_model::{Reason, ReclaimCause, Resource, Size};

use super::balance::{self, Depth};
use super::node_memory::NodeMemory;
use super::node_room::{Demand, Room};
use super::proposal::{self, Proposal};

/// Applies the rule to the `proposals` for memory.
pub(super) fn apply(proposals: &mut [&mut Proposal], memory: &mut NodeMemory) {
    grant(proposals, memory);
    let refused = refused_below_owners_size(proposals);
    let claimed = match refused > Size::ZERO {
        true => Size::ZERO,
        false => give_back(proposals, memory),
    };
    reclaim(proposals, memory, refused, claimed);
}

/// The memory that the node has refused to guests below their owner's size.
pub(super) fn refused_below_owners_size(proposals: &[&mut Proposal]) -> Size {
    let refused = proposals.iter().filter_map(|p| p.refused);
    let owed = refused.filter(|request| request.demand != Demand::Extra);
    owed.map(|request| request.extra).sum()
}

fn grant(proposals: &mut [&mut Proposal], memory: &mut NodeMemory) {
    let priorities = proposal::growing_priorities(proposals);
    for demand in [
        Demand::Need,
        Demand::Headroom,
        Demand::Announced,
        Demand::Extra,
    ] {
        let mut room = Room::new(Resource::Memory, memory.total);
        for &priority in &priorities {
            let left = room_for(demand, priority, proposals, memory);
            proposal::serve(proposals, demand, priority, |requests| {
                let counts_promises = matches!(demand, Demand::Announced | Demand::Extra);
                if let Some(why) = memory.unknown.clone().filter(|_| counts_promises) {
                    return vec![Err(Reason::Unmeasured { why }); requests.len()];
                }
                (room.left, room.promised) = left;
                let grants = room.share(requests);
                memory.hand_out(grants.iter().flatten().copied().sum());
                grants
            });
        }
    }
}

/// The memory for a `demand` of this `priority`, and the promises that have reduced it.
pub(super) fn room_for(
    demand: Demand,
    priority: u32,
    proposals: &[&mut Proposal],
    memory: &NodeMemory,
) -> (Size, Size) {
    match demand {
        Demand::Need => (memory.available, Size::ZERO),
        Demand::Headroom => (memory.after_starts, memory.available - memory.after_starts),
        Demand::Announced => (memory.unpromised(), memory.untouched),
        Demand::Extra => {
            let equal_or_higher = proposals.iter().filter(|p| p.priority >= priority);
            let lent: Size = equal_or_higher.map(|p| p.lent).sum();
            let lower = proposals.iter().filter(|p| p.priority < priority);
            let idle: Size = lower.map(|p| p.reclaimable(Depth::Idle)).sum();
            (memory.for_extra(lent - idle), memory.untouched + lent)
        }
    }
}

/// Returns the memory that VMs must give for the claims that remain.
fn give_back(proposals: &mut [&mut Proposal], memory: &mut NodeMemory) -> Size {
    let buffer = memory.buffer;
    memory.hand_out(balance::share_spare(
        proposals,
        memory.spare(),
        buffer.size * 0.5,
    ));
    // The fair sizes leave out the memory that is held back, and the memory that a reclaim must still free. A claim can
    // borrow held-back memory, up to pvestatd's target.
    let beyond_buffer = memory.unpromised() - buffer.size;
    let spare = (memory.spare()).max((beyond_buffer - memory.set_aside).min(Size::ZERO));
    let usable = (memory.above_target).map_or(beyond_buffer, |above| beyond_buffer.min(-above));
    let (given, claimed) = balance::serve_claims(proposals, spare, usable + buffer.slack());
    memory.hand_out(given);

    // A claim is served from unpromised memory. If much is promised, VMs would give far more than the claim gains.
    let promised = memory.after_starts - memory.unpromised();
    match claimed > Size::ZERO && promised <= buffer.size + claimed {
        true => claimed + promised,
        false => Size::ZERO,
    }
}

/// The amount that VMs must give, how far they go for it, and why. `None` if the node has enough.
fn shortage(
    proposals: &[&mut Proposal],
    memory: &NodeMemory,
    refused: Size,
    claimed: Size,
) -> Option<(Size, Depth, ReclaimCause)> {
    let (buffer, cause) = (memory.buffer, memory.cause(refused));
    let freed = memory.being_freed + balance::planned_shrinks(proposals);
    let free = memory.after_starts + freed - refused;
    let lacks = |more: Size| (free - more < buffer.low()).then_some(buffer.size + more - free);
    let idle = || -> Size { proposals.iter().map(|p| p.reclaimable(Depth::Idle)).sum() };
    let above_target = memory.above_target.unwrap_or_default() - freed;

    if memory.is_buffer_gone && buffer.is_gone(free + idle()) {
        Some((buffer.size * 0.5 - free, Depth::Peaks, cause))
    } else if let Some(amount) = lacks(Size::ZERO) {
        Some((amount, Depth::Idle, cause))
    } else if let Some(amount) = lacks(claimed) {
        Some((amount, Depth::Claims, ReclaimCause::FairShare))
    } else if above_target > buffer.slack() {
        Some((above_target, Depth::Idle, ReclaimCause::AutoBallooning))
    } else {
        Some((lacks(memory.set_aside)?, Depth::Share, memory.set_aside_for))
    }
}

fn reclaim(proposals: &mut [&mut Proposal], memory: &NodeMemory, refused: Size, claimed: Size) {
    let Some((amount, depth, cause)) = shortage(proposals, memory, refused, claimed) else {
        return;
    };
    let gives = |p: &Proposal| {
        p.stake.as_ref().is_some_and(|stake| {
            // pvestatd keeps its own balance among the VMs that it moves.
            let is_pvestatds = stake.is_auto_ballooned
                && matches!(
                    cause,
                    ReclaimCause::AutoBallooning | ReclaimCause::FairShare
                );
            // Below the reserve, the node does not wait for the next step of a lower priority.
            !is_pvestatds && (stake.shrinks_to.is_some() || memory.available >= Size::ZERO)
        })
    };
    balance::give_way(proposals, gives, (amount, depth), cause);
}
