//! What each guest claims of the node's memory, rank by rank, and the target sizes that follow from that.

use std::cmp::Reverse;

use vm_autoscale_model::{Mib, Size};

use super::balance::GuestTarget;
use super::division::Division;
use crate::tuning::TUNING;

/// The uses of memory, in the order in which they are served. The present need of each guest comes before all of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rank {
    /// The needs that the node has refused.
    Need,
    /// The memory without which growth makes pvestatd shrink a VM that has no range.
    BallooningTarget,
    /// The growth that programs use. The largest growth of the lowest priority comes last, so that a shortage ends only one job.
    UsedGrowth(Reverse<u32>, Mib),
    /// The further memory that keeps pvestatd from shrinking a VM without a range once the guests touch all that they have got.
    AheadOfPvestatd,
    /// The rest of the margin of a VM with a range, and then its headroom. Without growth, both belong to its present need.
    Margin,
    Headroom,
    /// The peaks of the last minutes.
    Recent,
    /// Half of the buffer.
    Urgent,
    /// The peaks of the last hours, with headroom.
    Peak,
    /// The other half of the buffer.
    Buffer,
    /// The configured size of Windows, which takes all of it at its next boot anyway.
    Windows,
    /// Half of each configured size, while growth goes before the other half.
    Half,
    /// The memory above a written `host.max_memory`.
    MaxMemory,
    /// The rest, for one priority after the other.
    Priority(Reverse<u32>, Purpose),
    /// See [`NodeMemory::set_aside`](super::memory::NodeMemory::set_aside).
    SetAside,
    /// Idle memory above the configured size, or above what auto-ballooning would give.
    Idle(Reverse<u32>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Purpose {
    /// The headroom above the growth in use, within [the bound](super::growth), and the growth that guests wait for.
    Growth,
    /// See [`NodeMemory::to_fill_auto_ballooned`](super::memory::NodeMemory::to_fill_auto_ballooned).
    AutoBallooned,
    /// The peaks of a VM with a range, while there is such growth.
    Peak,
    /// The configured size of a guest whose page cache was too small.
    Cache,
    Configured,
    /// The rest of the recent peak above the configured size.
    AboveConfigured,
}

/// The size that each of the `guests` keeps for want of a range: what it would have if no guest had grown. Windows keeps a part of it
/// also with a range. The `free` memory and `kept_free` are those of such a node.
pub(super) fn floors(
    guests: &[GuestTarget<'_>],
    free: Size,
    kept_free: &[(Rank, Size)],
) -> Vec<Size> {
    let claims: Vec<_> = guests
        .iter()
        .map(|guest| {
            let configured = guest.adjustment.configured_share();
            let claim = Claim::of(guest, Size::ZERO, None);
            (guest.current.min(guest.adjustment.configured), claim.up_to(configured))
        })
        .collect();
    let division = Claim::divide(&claims, free, kept_free);
    let floor = |(guest, (_, claim)): (&GuestTarget<'_>, &(Size, Claim))| {
        let most = match guest.grant.standing().has_range {
            false => Size::INFINITE,
            true if guest.adjustment.is_filled_at_boot => {
                guest.adjustment.need + TUNING.free_in_windows.into()
            }
            true => Size::ZERO,
        };
        claim.size(division).min(most)
    };
    guests.iter().zip(&claims).map(floor).collect()
}

/// Sets the target sizes of the `guests` by dividing their memory plus the `free` memory by rank. `kept_free` competes in
/// the same division. `within_bound` is the fraction of the growth that goes before idle memory, if there is any growth.
pub(super) fn divide(
    guests: &mut [GuestTarget<'_>],
    floors: &[Size],
    free: Size,
    kept_free: &[(Rank, Size)],
    within_bound: Option<f64>,
) -> Division<Rank> {
    let claims: Vec<_> = guests
        .iter()
        .zip(floors)
        .map(|(guest, floor)| (guest.current, Claim::of(guest, *floor, within_bound)))
        .collect();
    let division = Claim::divide(&claims, free, kept_free);
    for (guest, (_, claim)) in guests.iter_mut().zip(&claims) {
        guest.target = claim.size(division);
        guest.least = claim.size(division.whole_ranks());
    }
    division
}

/// What a guest asks of the division.
struct Claim {
    /// The size that the guest keeps in any case.
    least: Size,
    /// The further memory that it asks for with each rank.
    parts: [(Rank, Size); 11],
}

impl Claim {
    /// The claim of a `guest` from which nothing is taken below `floor`.
    fn of(guest: &GuestTarget<'_>, floor: Size, within_bound: Option<f64>) -> Self {
        let adjustment = &guest.adjustment;
        let priority = Reverse(guest.grant.standing().priority);
        let rank = |purpose| Rank::Priority(priority, purpose);
        let configured = adjustment.configured_share();
        let rank_of_configured = if adjustment.is_filled_at_boot {
            Rank::Windows
        } else if adjustment.uses_cache {
            rank(Purpose::Cache)
        } else {
            rank(Purpose::Configured)
        };
        let recent = adjustment.in_use.min(adjustment.configured);
        let peak = adjustment.peak_size.min(adjustment.configured);
        let gives = within_bound.is_some()
            && guest.grant.standing().has_range
            && !adjustment.is_filled_at_boot;
        let below_configured = if gives {
            // Without the agent, pvestatd would take the idle half of an auto-ballooned VM for an unmanaged one.
            let half = match adjustment.pvestatd_size {
                Some(_) => Size::ZERO,
                None => (adjustment.configured * TUNING.kept_from_growth).min(configured),
            };
            [
                (Rank::Recent, recent.min(half)),
                (Rank::Peak, peak.min(half)),
                (Rank::Half, half),
                (rank(Purpose::Peak), peak),
            ]
        } else {
            [
                (Rank::Recent, recent),
                (Rank::Peak, peak),
                (Rank::Peak, floor),
                (Rank::Peak, Size::ZERO),
            ]
        };
        let growth = (adjustment.keeps.min(guest.current) - adjustment.configured).max(Size::ZERO)
            * within_bound.unwrap_or(0.0);
        let with_growth =
            if growth > Size::ZERO { adjustment.configured + growth } else { Size::ZERO };
        let [first, second, third, fourth] = below_configured;
        let used_growth = (adjustment.used - adjustment.configured).max(Size::ZERO);
        let with_used_growth = if used_growth > Size::ZERO { adjustment.used } else { Size::ZERO };
        let sizes = [
            (Rank::UsedGrowth(priority, used_growth.to_mib()), with_used_growth),
            (Rank::Margin, adjustment.with_margin),
            (Rank::Headroom, adjustment.keeps.min(adjustment.configured)),
            first,
            second,
            third,
            fourth,
            (rank_of_configured, configured),
            (rank(Purpose::Growth), with_growth),
            (rank(Purpose::AboveConfigured), adjustment.in_use),
            (Rank::Idle(priority), Size::INFINITE),
        ];
        let least = adjustment.least.max(floor).min(guest.current);
        let most = adjustment.resting_size.max(guest.current);
        let mut below = least;
        let part = |(rank, size): (Rank, Size)| {
            let amount = (size.min(most) - below).max(Size::ZERO);
            below += amount;
            (rank, amount)
        };
        Self { least, parts: sizes.map(part) }
    }

    /// The part of the claim that is below `size`.
    fn up_to(mut self, size: Size) -> Self {
        self.least = self.least.min(size);
        let mut left = size - self.least;
        for (_, amount) in &mut self.parts {
            *amount = (*amount).min(left);
            left -= *amount;
        }
        self
    }

    /// Divides the `free` memory and the memory of the guests, each with its size and its claim, among them and `kept_free`.
    fn divide(guests: &[(Size, Self)], free: Size, kept_free: &[(Rank, Size)]) -> Division<Rank> {
        let above_least = guests.iter().map(|(size, claim)| *size - claim.least);
        let parts = guests.iter().flat_map(|(_, claim)| &claim.parts);
        Division::new(free + above_least.sum(), parts.chain(kept_free).copied())
    }

    fn size(&self, division: Division<Rank>) -> Size {
        self.least + division.share_of(&self.parts)
    }
}
