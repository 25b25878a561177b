//! Chooses the guests that give way, and those that get spare room. Both move the guests towards their [`fair_sizes`].
//!
//! All functions take the proposals for one resource.

use std::cmp::Reverse;

use vm_autoscale_model::{Amount, Cores, GuestKind, Mib, Reason, ReclaimCause, Resource, Size};

use super::fair_share::{Claim, fair_sizes};
use super::proposal::Proposal;
use super::stake::{Lends, Stake, Wish};

/// A VM that occupies less memory beyond the size that it keeps does not give way.
const LEAST_OCCUPIED: Mib = Mib(128);

/// How far VMs give way.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Depth {
    /// As [`Self::Share`], but untouched allocation counts too, since a claim is served from unpromised memory.
    Claims,
    /// Down to [`Stake::keeps`], but not below [`Stake::share`].
    Share,
    /// Down to [`Stake::keeps`].
    Idle,
    /// Down to [`Stake::least`].
    Peaks,
}

/// The amount that is worth a change. Few guests move by this much instead of all guests by a little.
fn worthwhile(resource: Resource) -> Size {
    match resource {
        Resource::Cpu => Cores::whole(1).into(),
        Resource::Memory => Mib(512).into(),
    }
}

impl Proposal {
    /// The room that the guest can free by giving way to `depth`, beyond its planned change.
    pub(super) fn reclaimable(&self, depth: Depth) -> Size {
        let stake = self.stake.as_ref().filter(|s| s.lends == Lends::Yes);
        let Some(stake) = stake.filter(|_| self.allocation_delta() <= Size::ZERO) else {
            return Size::ZERO;
        };
        let holds = match depth {
            Depth::Claims => stake.has,
            Depth::Share | Depth::Idle | Depth::Peaks => stake.holds,
        };
        let amount = holds.min(self.planned_size(stake)) - floor(stake, depth);
        let least = match self.verdict.resource {
            Resource::Cpu => Size::ZERO,
            Resource::Memory => LEAST_OCCUPIED.into(),
        };
        if amount >= least { amount } else { Size::ZERO }
    }

    /// The allocation after the running and the planned changes.
    fn planned_size(&self, stake: &Stake) -> Size {
        self.target.as_ref().map_or(stake.has, |(_, to)| *to)
    }
}

fn floor(stake: &Stake, depth: Depth) -> Size {
    match depth {
        Depth::Claims | Depth::Share => stake.keeps.max(stake.share.unwrap_or_default()),
        Depth::Idle => stake.keeps,
        Depth::Peaks => stake.least,
    }
}

/// The allocation that the planned shrinks take from VMs.
pub(super) fn planned_shrinks(proposals: &[&mut Proposal]) -> Size {
    let vms = proposals.iter().filter(|p| p.kind == GuestKind::Qemu);
    vms.map(|p| (-p.allocation_delta()).max(Size::ZERO)).sum()
}

/// A guest that takes part in a division.
struct Party<'a> {
    proposal: &'a mut Proposal,
    claim: Claim,
    /// The allocation after the running and the planned changes.
    has: Size,
    fair: Size,
}

/// The guests for which `bounds` names the least and the most that they can have after a division.
fn parties<'a>(
    proposals: &'a mut [&mut Proposal],
    bounds: impl Fn(&Proposal, &Stake) -> Option<(Size, Size)>,
) -> Vec<Party<'a>> {
    let mut parties = Vec::new();
    for proposal in proposals {
        let Some(stake) = &proposal.stake else {
            continue;
        };
        let Some((least, most)) = bounds(proposal, stake) else {
            continue;
        };
        let claim = Claim {
            rank: (proposal.priority, stake.uses_cache),
            keeps: stake.keeps.min(stake.rests_at),
            rests_at: stake.rests_at,
            least,
            most,
        };
        let has = proposal.planned_size(stake);
        parties.push(Party {
            proposal,
            claim,
            has,
            fair: has,
        });
    }
    parties
}

/// Gives each party its fair part of `total`.
fn divide(parties: &mut [Party<'_>], total: Size) {
    let claims: Vec<Claim> = parties.iter().map(|party| party.claim).collect();
    for (party, fair) in parties.iter_mut().zip(fair_sizes(&claims, total)) {
        party.fair = fair;
    }
}

/// A key that orders sizes.
fn sort_key(size: Size) -> i64 {
    (size.0 * 1000.0) as i64
}

/// Shrinks the VMs that `gives` accepts until `amount` is freed: the lowest rank first, and within it the VM that is
/// furthest above its fair size. The part of a VM that cannot shrink yet waits for it. Returns the amount that the VMs
/// free, also if that takes further changes.
pub(super) fn give_way(
    proposals: &mut [&mut Proposal],
    gives: impl Fn(&Proposal) -> bool,
    (amount, depth): (Size, Depth),
    cause: ReclaimCause,
) -> Size {
    let mut donors = parties(proposals, |proposal, stake| {
        let (least, can) = (floor(stake, depth), proposal.reclaimable(depth));
        (can > Size::ZERO && gives(proposal)).then_some((least, least + can))
    });
    if depth == Depth::Peaks {
        // All idle memory goes before any peak.
        for Party { claim, .. } in &mut donors {
            (claim.keeps, claim.rests_at) = (claim.least, claim.keeps);
        }
    }
    let held: Size = donors.iter().map(|donor| donor.claim.most).sum();
    divide(&mut donors, held - amount);
    donors.retain(|donor| donor.fair < donor.claim.most);
    donors.sort_by_key(|d| (d.claim.rank, Reverse(sort_key(d.claim.most - d.fair))));

    let (mut freed, mut left) = (Size::ZERO, amount);
    for rank in donors.chunk_by_mut(|a, b| a.claim.rank == b.claim.rank) {
        freed += shrink_donors(rank, left, cause);
        // A higher rank gives only what this rank cannot give, also if VMs of this rank must wait for their next step.
        left -= rank.iter().map(|d| d.claim.most - d.claim.least).sum();
    }
    freed
}

/// Shrinks `donors` in their order until `amount` is freed, each by its fair part or by a worthwhile step. Returns the amount
/// that they free.
fn shrink_donors(donors: &mut [Party<'_>], amount: Size, cause: ReclaimCause) -> Size {
    let mut freed = Size::ZERO;
    for donor in donors {
        let Some(stake) = donor.proposal.stake.as_ref().filter(|_| freed < amount) else {
            break;
        };
        let (lever, Claim { least, most, .. }) = (&stake.lever, donor.claim);
        let part = (most - donor.fair).max(worthwhile(lever.lever.resource()));
        let end = most - part.min(amount - freed);
        let end = lever.stops.stop_at_most(end).max(least);
        let to = stake.shrinks_to.map(|step| step.max(end));
        if let Some(to) = to.filter(|to| lever.shrinks_to(*to) && *to < donor.has) {
            freed += most - end;
            let reason = Reason::GivesWay {
                enough: lever.amount(least),
                cause: Some(cause),
            };
            donor.proposal.set_target(lever.clone(), to, reason);
        }
    }
    freed
}

/// Divides `spare` among the guests that can take it. Repayments wait until it is at least `least`, or all that they
/// lack. Returns the amount that the guests get.
pub(super) fn share_spare(proposals: &mut [&mut Proposal], spare: Size, least: Size) -> Size {
    if spare <= Size::ZERO {
        return Size::ZERO;
    }
    let mut guests = parties(proposals, |proposal, stake| {
        let waits = stake.wish == Wish::Repayment { waits: true } || proposal.refused.is_some();
        (!waits).then_some((proposal.planned_size(stake), stake.grows_to?))
    });
    let lacking: Size = guests.iter().map(|g| g.claim.most - g.has).sum();
    if spare < least.min(lacking) {
        guests.retain(|guest| !matches!(guest.wish(), Some(Wish::Repayment { .. })));
    }
    let held: Size = guests.iter().map(|guest| guest.has).sum();
    divide(&mut guests, held + spare);
    sort_for_growth(&mut guests);

    let mut given = Size::ZERO;
    for mut guest in guests {
        let step = worthwhile(guest.proposal.verdict.resource);
        let least = guest.claim.most.min(guest.has + step);
        let most = guest.has + spare - given;
        if least <= most {
            given += guest.grow(guest.fair.max(least).min(most));
        }
    }
    given
}

/// Grows the VMs that have less than half of their fair free memory, or whose page cache is too small, to their fair
/// sizes. The VMs divide `spare`, and can use `usable`. Returns the amount that they get, and the amount that they still claim.
pub(super) fn serve_claims(
    proposals: &mut [&mut Proposal],
    spare: Size,
    usable: Size,
) -> (Size, Size) {
    let can_grow = |p: &&mut Proposal| p.stake.as_ref().is_some_and(|s| s.grows_to.is_some());
    if !proposals.iter().any(can_grow) {
        return (Size::ZERO, Size::ZERO);
    }
    let mut vms = parties(proposals, |proposal, stake| {
        let least = stake.has - proposal.reclaimable(Depth::Claims);
        let takes_part = proposal.kind == GuestKind::Qemu && proposal.target.is_none();
        let most = stake.grows_to.unwrap_or(stake.has);
        (takes_part && !stake.is_auto_ballooned).then_some((least, most))
    });
    let held: Size = vms.iter().map(|vm| vm.has).sum();
    divide(&mut vms, held + spare);
    vms.retain(Party::claims);
    sort_for_growth(&mut vms);

    let (mut given, mut claimed) = (Size::ZERO, Size::ZERO);
    for mut vm in vms {
        match vm.fair - vm.has <= usable - given {
            true => given += vm.grow(vm.fair),
            false => claimed += vm.fair - vm.has,
        }
    }
    (given, claimed)
}

/// The highest rank first, and within it the guest that is furthest below its fair size.
fn sort_for_growth(guests: &mut [Party<'_>]) {
    guests.sort_by_key(|guest| Reverse((guest.claim.rank, sort_key(guest.fair - guest.has))));
}

impl Party<'_> {
    fn wish(&self) -> Option<Wish> {
        Some(self.proposal.stake.as_ref()?.wish)
    }

    /// Whether the VM lacks so much of its fair size that others give way for it.
    fn claims(&self) -> bool {
        let lacks = self.fair - self.has;
        let step = worthwhile(Resource::Memory);
        self.proposal.stake.as_ref().is_some_and(|stake| {
            let is_far_below = match stake.wish {
                Wish::Cache(_) => lacks >= step.min(self.claim.most - self.has),
                _ => !stake.uses_cache && lacks > step.max(self.has - stake.need),
            };
            is_far_below && self.fair > stake.keeps && self.claim.most > self.has
        })
    }

    /// Plans a growth up to `size`. Returns the amount.
    fn grow(&mut self, size: Size) -> Size {
        let Some(stake) = &self.proposal.stake else {
            return Size::ZERO;
        };
        let lever = stake.lever.clone();
        let to = match size >= self.claim.most {
            true => self.claim.most,
            false => lever.stops.stop_at_most(size),
        };
        if to <= self.has || !lever.grows_to(to) {
            return Size::ZERO;
        }
        let reason = match stake.wish {
            Wish::Repayment { .. } => Reason::GetsBack {
                original: lever.amount(stake.rests_at),
            },
            Wish::Rise => self.proposal.verdict.reason.clone(),
            Wish::Start => Reason::JustStarted,
            Wish::Cache(reads) => Reason::CacheTooSmall {
                reads: Amount::Memory(reads),
            },
        };
        self.proposal.set_target(lever, to, reason);
        to - self.has
    }
}
