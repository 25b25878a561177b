//! Takes unused allocation from VMs when the node needs it, and returns it when the node has room again.
//!
//! The node needs it if a growth was refused, or if half of its [`Pool`] is used up. In both directions the guests move
//! towards their [`fair_sizes`].

use std::cmp::Reverse;
use std::time::Duration;

use vm_autoscale_model::{
    Cores, GuestKind, Mib, Mode, Moment, Reason, Resource, Size, Snapshot, VmView,
};

use super::engine::Evaluation;
use super::fair_share::{Claim, fair_sizes};
use super::learned::{HandHold, Learned};
use super::levers::UsableLever;
use super::node_room::{NodeRoom, Pool, Request, Shortage, Supply, promised, running};
use super::proposal::Proposal;
use super::range::{Range, is_moved_by_proxmox};
use super::usage::current_usage;

/// The cool-down after a shrink for a VM that gives way: two readings of its memory at the new size.
const BETWEEN_STEPS: Duration = Duration::from_secs(10);
/// A VM that gives way in several steps makes the next one within this time.
const SAME_ROUND: Duration = Duration::from_secs(30);
/// The time in which the page cache of a guest is expected to fill the memory of a growth.
const FILLS_WITHIN: Duration = Duration::from_secs(3600);
/// A VM that occupies less memory beyond the size that it keeps does not give way.
const LEAST_OCCUPIED: Mib = Mib(128);

/// The amount that is worth a change. Few guests move by this much instead of all guests by a little.
fn worthwhile(resource: Resource) -> Size {
    match resource {
        Resource::Cpu => Cores::whole(1).into(),
        Resource::Memory => Mib(512).into(),
    }
}

/// The allocation that a guest can give to the node, or get back from it.
pub(super) struct Stake {
    lever: UsableLever,
    /// The size that the guest keeps. Reaching it can take several changes.
    keeps: Size,
    /// The size of the guest on a node with room.
    rests_at: Size,
    /// The present need.
    need: Size,
    /// The memory that the VM occupies on the node; infinite if it is unknown, and for CPU.
    resident: Size,
    /// The smallest size that one change can reach, if the VM can give way now.
    pub(super) shrinks_to: Option<Size>,
    /// The largest size that one change can reach, if the guest can get allocation back now.
    grows_to: Option<Size>,
    /// Whether a VM gave way so recently that the room of the node does not count as spare.
    waits_for_calm: bool,
}

impl Evaluation<'_> {
    /// The stake of a guest that does not change for itself, and for which `enough` is enough. `None` if the guest can
    /// neither give nor get anything.
    pub(super) fn stake(
        &self,
        vm: &VmView,
        lever: &UsableLever,
        range: &Range,
        enough: Size,
        learned: &Learned,
    ) -> Option<Stake> {
        let (settings, resource) = (self.vm_settings(), lever.lever.resource());
        // A VM above its maximum shrinks anyway.
        if settings.mode != Mode::Auto || lever.shrinks_to(range.top) {
            return None;
        }
        let mut keeps = range.stop_for(lever, enough);
        if let (Resource::Memory, Ok(floor)) = (resource, self.memory_floor(vm)) {
            keeps = keeps.max(lever.stops.stop_at_least(floor.into()));
        }
        let rests_at = self.resting_size(vm, lever, range.top).unwrap_or_default();
        let shrinks_to = self.next_step_down(vm, lever, keeps, learned);
        let grows_to = self.next_step_back(vm, lever, rests_at, learned);
        let resident = vm.memory.resident.get();
        let calm = settings.cooldown.down.max(SAME_ROUND);
        shrinks_to.or(grows_to).map(|_| Stake {
            lever: lever.clone(),
            keeps,
            rests_at: rests_at.max(lever.allocation),
            need: current_usage(vm, lever.lever),
            resident: (resident.filter(|_| resource == Resource::Memory))
                .map_or(Size::INFINITE, Size::from),
            shrinks_to,
            grows_to,
            waits_for_calm: learned.gave_way(resource, calm, self.now).is_some(),
        })
    }

    /// The next size on the way down to `keeps`; `None` if the guest cannot give way now.
    fn next_step_down(
        &self,
        vm: &VmView,
        lever: &UsableLever,
        keeps: Size,
        learned: &Learned,
    ) -> Option<Size> {
        // A container counts with its usage, so a lower limit frees no room.
        if !lever.shrinks_to(keeps) || lever.no_shrink.is_some() || vm.kind() == GuestKind::Lxc {
            return None;
        }
        self.check_obstacles(vm, lever, false, learned).ok()?;

        // The cool-down prevents flapping, and a further shrink is no flapping. A cache does not grow into the freed room.
        let resource = lever.lever.resource();
        let state = learned.state(vm.id, resource);
        let is_quick = state.last_shrink == state.last_change
            || state.keep_cache_until.is_some()
            || (resource == Resource::Memory && self.pool.is_some_and(Pool::is_exhausted));
        let cooldown = match is_quick {
            true => self.vm_settings().cooldown.down.min(BETWEEN_STEPS),
            false => self.vm_settings().cooldown.down,
        };
        self.shrink(vm, lever, keeps, cooldown, learned).ok()
    }

    /// The next size on the way back to `rests_at`; `None` if the agent took nothing, or cannot return it now.
    fn next_step_back(
        &self,
        vm: &VmView,
        lever: &UsableLever,
        rests_at: Size,
        learned: &Learned,
    ) -> Option<Size> {
        let resource = lever.lever.resource();
        let is_cut = |hold: HandHold| hold.forbids(true);
        if !is_held_below(vm, lever, rests_at)
            || learned
                .hand_hold(vm.id, resource, self.now, is_cut)
                .is_some()
            || self.used_up_budget(vm, resource).is_some()
        {
            return None;
        }
        self.grow(vm, lever, rests_at, false, learned).ok()
    }
}

/// Whether the agent, and not an admin or Proxmox VE, holds the guest below `size`.
pub(super) fn is_held_below(vm: &VmView, lever: &UsableLever, size: Size) -> bool {
    // The agent can have stopped auto-ballooning just at the owner's minimum.
    let is_agents = match lever.lever.moves_balloon() {
        true if is_moved_by_proxmox(vm) => false,
        true if vm.memory.balloon.shares != vm.owner_settings.shares => true,
        _ => vm.set_by_agent.contains(&lever.lever),
    };
    is_agents && lever.grows_to(size)
}

/// Lets VMs give way for the growths that were refused, and then for the pool.
pub(super) fn take(proposals: &mut [Proposal], room: &NodeRoom, learned: &Learned, now: Moment) {
    for supply in Supply::ALL {
        let refused = proposals
            .iter()
            .filter_map(|p| Some((p.priority, p.refused?)));
        let mut refused: Vec<_> = refused.filter(|(_, r)| r.supply == supply).collect();
        // Fewer vCPUs of VMs give a container no more CPU time.
        refused.retain(|(_, r)| (r.kind, supply) != (GuestKind::Lxc, Supply::Cpu));
        refused.sort_by_key(|(priority, _)| Reverse(*priority));
        if !refused.is_empty()
            && let Some(mut shortage) = shortage_after_shrinks(proposals, room, supply)
        {
            for (priority, request) in refused {
                make_room(proposals, priority, &request, &mut shortage);
            }
        }
    }

    let shortage = shortage_after_shrinks(proposals, room, Supply::AvailableMemory);
    let Some((pool, shortage)) = room.pool().zip(shortage) else {
        return;
    };
    let round = learned.gave_way(Resource::Memory, SAME_ROUND, now);
    let lacks = pool.refill(shortage.available, round.is_some());
    if lacks > Size::ZERO {
        // A higher priority waits for the next steps of a lower one, unless the node is below its reserve.
        let highest = round.filter(|_| shortage.available >= Size::ZERO);
        let donors = donors(proposals, highest.unwrap_or(u32::MAX), &shortage);
        give_way(donors, lacks, &shortage);
    }
}

/// The shortage that remains after the planned shrinks.
fn shortage_after_shrinks(
    proposals: &[Proposal],
    room: &NodeRoom,
    supply: Supply,
) -> Option<Shortage> {
    let mut shortage = room.shortage(supply)?;
    let frees_room =
        |p: &&Proposal| (p.verdict.resource, p.kind) == (supply.resource(), GuestKind::Qemu);
    let shrinks = proposals.iter().filter(frees_room);
    shortage.available += shrinks
        .map(|p| (-p.allocation_delta()).max(Size::ZERO))
        .sum();
    Some(shortage)
}

/// Takes the missing amount for `request` from VMs up to its `priority`, and subtracts it from the available room.
/// Nothing is taken if all unused allocation together is not enough for one step.
fn make_room(
    proposals: &mut [Proposal],
    priority: u32,
    request: &Request,
    shortage: &mut Shortage,
) {
    let wanted = request.extra.min(shortage.most);
    let hysteresis = match request.urgent {
        true => Size::ZERO,
        false => shortage.hysteresis,
    };
    let donors = donors(proposals, priority, shortage);
    let all: Size = donors
        .iter()
        .map(|(_, claim)| claim.most - claim.least)
        .sum();
    if wanted < request.grain || shortage.available + all < request.grain + hysteresis {
        return;
    }
    let freed = give_way(donors, wanted + hysteresis - shortage.available, shortage);
    // The next request must not count on the same room.
    shortage.available += freed - wanted.min((shortage.available + freed).max(Size::ZERO));
    shortage.most -= wanted;
}

/// A guest that takes part in a division, with its claim.
type Party<'a> = (&'a mut Proposal, Claim);

/// The guests for which `bounds` names the least and the most of `resource` that they can have after a division.
fn parties(
    proposals: &mut [Proposal],
    resource: Resource,
    bounds: impl Fn(&Proposal, &Stake) -> Option<(Size, Size)>,
) -> Vec<Party<'_>> {
    let of_resource = proposals
        .iter_mut()
        .filter(|p| p.verdict.resource == resource);
    let parties = of_resource.filter_map(|proposal| {
        let stake = proposal.stake.as_ref()?;
        let (least, most) = bounds(proposal, stake)?;
        let claim = Claim {
            priority: proposal.priority,
            keeps: stake.keeps.min(stake.rests_at),
            rests_at: stake.rests_at,
            least,
            most,
        };
        Some((proposal, claim))
    });
    parties.collect()
}

/// Adds to each party its fair part of `total`.
fn divided(parties: Vec<Party<'_>>, total: Size) -> Vec<(Party<'_>, Size)> {
    let claims: Vec<Claim> = parties.iter().map(|(_, claim)| *claim).collect();
    parties
        .into_iter()
        .zip(fair_sizes(&claims, total))
        .collect()
}

/// The VMs up to the priority `highest` that can relieve `shortage`. Each frees room below the most of its claim.
fn donors<'a>(proposals: &'a mut [Proposal], highest: u32, shortage: &Shortage) -> Vec<Party<'a>> {
    parties(proposals, shortage.resource, |proposal, stake| {
        let has = stake.lever.allocation + proposal.allocation_delta();
        let (holds, least) = match shortage.by_usage {
            // Several changes are too many for a small amount of occupied memory.
            true if stake.resident < stake.shrinks_to? => (stake.resident, shortage.hysteresis),
            true => (has.min(stake.resident), LEAST_OCCUPIED.into()),
            false => (has, Size::ZERO),
        };
        let can = proposal.priority <= highest && has > stake.shrinks_to?;
        (can && holds - stake.keeps >= least).then_some((stake.keeps, holds))
    })
}

/// Shrinks `donors` until `amount` is freed: the lowest priority first, and within it the VM that is furthest above its
/// fair size. Returns the amount that they free, also if that takes further changes.
fn give_way(donors: Vec<Party<'_>>, amount: Size, shortage: &Shortage) -> Size {
    let held: Size = donors.iter().map(|(_, claim)| claim.most).sum();
    let mut donors = divided(donors, held - amount);
    donors.sort_by_key(|((_, claim), fair)| (claim.priority, Reverse(rank(claim.most - *fair))));
    let mut freed = Size::ZERO;
    for ((proposal, claim), fair) in donors {
        let Some(stake) = proposal.stake.as_ref().filter(|_| freed < amount) else {
            break;
        };
        let had = stake.lever.allocation + proposal.allocation_delta();
        let part = (claim.most - fair).max(worthwhile(shortage.resource));
        let end = claim.most - part.min(amount - freed);
        let end = stake.lever.stops.stop_at_most(end).max(claim.least);
        let to = end.max(stake.shrinks_to.unwrap_or(had));
        if stake.lever.shrinks_to(to) {
            // A step through unoccupied memory counts too: otherwise all VMs would give way at once.
            freed += (claim.most - end).max(had - to);
            let enough = stake.lever.amount(stake.keeps);
            proposal.set_target(stake.lever.clone(), to, Reason::GivesWay { enough });
        }
    }
    freed
}

/// A key that orders sizes.
fn rank(size: Size) -> i64 {
    (size.0 * 1000.0) as i64
}

/// Returns the spare room of the node to the guests that are below their owner's size.
pub(super) fn give_back(
    proposals: &mut [Proposal],
    room: &mut NodeRoom,
    snapshot: &Snapshot,
    learned: &Learned,
    now: Moment,
) {
    if can_give_back(proposals, Supply::Cpu) {
        share_spare(
            proposals,
            Resource::Cpu,
            room.spare_cpu(),
            worthwhile(Resource::Cpu),
        );
    }
    if can_give_back(proposals, Supply::AvailableMemory)
        && let Some(mut pool) = room.pool()
    {
        pool.free -= soon_occupied(snapshot, learned, now);
        let mut given = share_spare(proposals, Resource::Memory, pool.spare(), pool.size * 0.5);
        if given == Size::ZERO {
            given = top_up(proposals, pool);
        }
        room.use_memory(given);
    }
}

/// Whether a guest can get some of `supply` back, and no guest waits for it or gives way.
fn can_give_back(proposals: &[Proposal], supply: Supply) -> bool {
    let all = || {
        proposals
            .iter()
            .filter(|p| p.verdict.resource == supply.resource())
    };
    all().any(|p| {
        p.stake
            .as_ref()
            .is_some_and(|stake| stake.grows_to.is_some())
    }) && !all().any(|p| p.gives_way() || p.refused.is_some_and(|r| r.supply == supply))
}

/// The memory that VMs got recently and do not occupy yet. The node still reports it as available.
fn soon_occupied(snapshot: &Snapshot, learned: &Learned, now: Moment) -> Size {
    let unoccupied = |vm: &VmView| {
        let state = learned.state(vm.id, Resource::Memory);
        let grown = state
            .last_change
            .filter(|at| Some(*at) != state.last_shrink)?;
        let counts = now.since(grown) < FILLS_WITHIN && vm.kind() == GuestKind::Qemu;
        counts.then(|| promised(vm))
    };
    running(snapshot).filter_map(unoccupied).sum()
}

/// Divides `spare` among the guests below their owner's size, if it is at least `least` or all that they lack. Returns
/// the amount that they get.
fn share_spare(proposals: &mut [Proposal], resource: Resource, spare: Size, least: Size) -> Size {
    let guests = parties(proposals, resource, |_, stake| {
        (!stake.waits_for_calm).then_some((stake.lever.allocation, stake.grows_to?))
    });
    let held: Size = guests.iter().map(|(_, claim)| claim.least).sum();
    let wanted: Size = guests.iter().map(|(_, claim)| claim.most).sum();
    if spare < least.min(wanted - held) {
        return Size::ZERO;
    }
    grow_to_fair_sizes(divided(guests, held + spare), spare)
}

/// Lets the VMs that have less than half of their fair free memory grow from the pool, long before they are short. The
/// VMs above their fair size refill the pool later. Returns the amount that the VMs get.
fn top_up(proposals: &mut [Proposal], pool: Pool) -> Size {
    let vms = parties(proposals, Resource::Memory, |proposal, stake| {
        let has = stake.lever.allocation;
        let least = stake.shrinks_to.map_or(has, |_| stake.keeps);
        (proposal.kind == GuestKind::Qemu).then_some((least, stake.grows_to.unwrap_or(has)))
    });
    let stakes = vms
        .iter()
        .filter_map(|(proposal, _)| proposal.stake.as_ref());
    let held: Size = stakes
        .map(|stake| stake.lever.allocation.min(stake.resident))
        .sum();
    let mut vms = divided(vms, held + pool.spare().min(Size::ZERO));
    vms.retain(|((proposal, _), fair)| {
        proposal.stake.as_ref().is_some_and(|stake| {
            let has = stake.lever.allocation;
            *fair > stake.keeps
                && *fair - has > (has - stake.need).max(worthwhile(Resource::Memory))
        })
    });
    grow_to_fair_sizes(vms, pool.lendable())
}

/// Grows `guests` by at most `amount` in all: the highest priority first, and within it the guest that is furthest below
/// its fair size. Returns the amount that they get.
fn grow_to_fair_sizes(mut guests: Vec<(Party<'_>, Size)>, amount: Size) -> Size {
    guests.sort_by_key(|((_, claim), fair)| Reverse((claim.priority, rank(*fair - claim.least))));
    let mut given = Size::ZERO;
    for ((proposal, claim), fair) in guests {
        let Some(Stake { lever, .. }) = &proposal.stake else {
            continue;
        };
        let has = lever.allocation;
        let least = claim.most.min(has + worthwhile(lever.lever.resource()));
        let most = has + amount - given;
        let to = lever.stops.stop_at_most(fair.max(least).min(most));
        if least <= most && lever.grows_to(to) {
            given += to - has;
            let original = lever.amount(claim.rests_at);
            proposal.set_target(lever.clone(), to, Reason::GetsBack { original });
        }
    }
    given
}
