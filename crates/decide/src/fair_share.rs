//! The fair sizes of guests on a node that cannot give each its owner's size.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use vm_autoscale_model::Size;

/// The halvings in the search for the fair sizes. They leave an error of less than a mebibyte in 16 TiB.
const HALVINGS: u32 = 24;

type Rank = (u32, bool);

/// The claim of one guest.
#[derive(Debug, Clone, Copy)]
pub(super) struct Claim {
    /// The priority, and whether the guest uses its page cache. A lower rank gives first and gets last.
    pub(super) rank: Rank,
    /// The size that the guest keeps on a full node.
    pub(super) keeps: Size,
    /// The size of the guest on a node with room.
    pub(super) rests_at: Size,
    /// The least that the guest can have after this division.
    pub(super) least: Size,
    /// The most that the guest can have after this division.
    pub(super) most: Size,
}

impl Claim {
    /// The size with the share `level`, from 0 to 1, of what the guest lacks on a full node.
    fn size_at(&self, level: f64) -> Size {
        let size = self.keeps + (self.rests_at - self.keeps) * level;
        size.min(self.most).max(self.least)
    }
}

/// Divides `total`. Each guest gets the size that it keeps, even if `total` is less than their sum. The rest goes to the
/// highest rank first, and within a rank in proportion to what each guest lacks.
pub(super) fn fair_sizes(claims: &[Claim], total: Size) -> Vec<Size> {
    let sizes = |rank: Rank, level: f64| {
        claims.iter().map(move |claim| match claim.rank.cmp(&rank) {
            Ordering::Greater => claim.size_at(1.0),
            Ordering::Equal => claim.size_at(level),
            Ordering::Less => claim.size_at(0.0),
        })
    };
    let fits = |rank, level| sizes(rank, level).sum::<Size>() <= total;
    let ranks: BTreeSet<Rank> = claims.iter().map(|c| c.rank).collect();
    let Some(short) = ranks.into_iter().rfind(|rank| !fits(*rank, 1.0)) else {
        return sizes(Rank::default(), 1.0).collect();
    };
    let (mut level, mut step) = (0.0, 1.0);
    for _ in 0..HALVINGS {
        step /= 2.0;
        if fits(short, level + step) {
            level += step;
        }
    }
    sizes(short, level).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rest_goes_by_priority_and_in_proportion_to_what_each_lacks() {
        let claims = [(2, 10.0, 20.0), (1, 10.0, 30.0), (1, 20.0, 80.0)];
        let claims = claims.map(|(priority, keeps, rests_at)| Claim {
            rank: (priority, false),
            keeps: Size(keeps),
            rests_at: Size(rests_at),
            least: Size(keeps),
            most: Size(rests_at),
        });
        for (total, expected) in [
            (0.0, [10.0, 10.0, 20.0]),
            (45.0, [15.0, 10.0, 20.0]),
            (90.0, [20.0, 20.0, 50.0]),
            (999.0, [20.0, 30.0, 80.0]),
        ] {
            let sizes = fair_sizes(&claims, Size(total));
            let sizes: Vec<f64> = sizes.iter().map(|size| size.0.round()).collect();
            assert_eq!(sizes, expected, "{total}");
        }
    }
}
