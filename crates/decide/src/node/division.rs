//! Divides an amount by rank when the requests exceed it.

use std::collections::BTreeMap;

use vm_autoscale_model::Size;

/// The result of a division by rank. A lower rank is served first, and all parts of one rank get the same percentage.
#[derive(Debug, Clone, Copy)]
pub(super) struct Division<R> {
    /// The first rank that is not served in full, and the fraction that it gets.
    last: Option<(R, f64)>,
}

impl<R: Ord + Copy> Division<R> {
    /// Divides `total` among `parts`, each with its rank and its amount.
    pub(super) fn new(mut total: Size, parts: impl Iterator<Item = (R, Size)>) -> Self {
        let mut ranks: BTreeMap<R, Size> = BTreeMap::new();
        for (rank, amount) in parts.filter(|(_, amount)| *amount > Size::ZERO) {
            *ranks.entry(rank).or_default() += amount;
        }
        let last = ranks.into_iter().find_map(|(rank, amount)| {
            let fraction = (total / amount).max(0.0);
            total -= amount;
            (fraction < 1.0).then_some((rank, fraction))
        });
        Self { last }
    }

    /// The same division, in which a rank gets all or nothing.
    pub(super) fn whole_ranks(self) -> Self {
        let last = self.last.map(|(rank, _)| (rank, 0.0));
        Self { last }
    }

    /// The amount that `parts` get together.
    pub(super) fn share_of(self, parts: &[(R, Size)]) -> Size {
        let share = |&(rank, amount): &(R, Size)| match self.last {
            Some((last, fraction)) if rank == last => amount * fraction,
            Some((last, _)) if rank > last => Size::ZERO,
            _ => amount,
        };
        parts.iter().map(share).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranks_are_served_in_order_and_one_rank_in_proportion() {
        let parts = [(1, Size(10.0)), (2, Size(20.0)), (2, Size(60.0))];
        for (total, expected) in [
            (-5.0, [0.0, 0.0, 0.0]),
            (5.0, [5.0, 0.0, 0.0]),
            (50.0, [10.0, 10.0, 30.0]),
            (999.0, [10.0, 20.0, 60.0]),
        ] {
            let division = Division::new(Size(total), parts.into_iter());
            assert_eq!(parts.map(|it| division.share_of(&[it]).0), expected);
        }
    }
}
