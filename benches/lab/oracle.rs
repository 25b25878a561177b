//! Computes the cheapest possible allocations for a demand, with knowledge of the future.
//!
//! The algorithm is exact dynamic programming over the sizes of the grid. The size can change at every change of the
//! demand, without delay; the first size is free. No policy can be cheaper, so the costs of policies are given as
//! multiples of this cost.

use vm_autoscale_backtest::bill::{Grid, SizeHistory, unit};
use vm_autoscale_backtest::trace::Demand;
use vm_autoscale_model::Resource;

use super::prices::Prices;

/// The cheapest allocations for `demand` on `grid`.
pub fn oracle(resource: Resource, demand: &Demand, grid: Grid, prices: Prices) -> SizeHistory {
    let sizes = grid.sizes();
    let hold = |allocation: f64, wanted: f64, ms: i64| {
        let rate = allocation + prices.unmet * (wanted - allocation).max(0.0);
        rate / unit(resource) * ms as f64 / 3_600_000.0
    };
    // cost[s]: the lowest cost up to now of all histories that end with the size s.
    let mut cost = vec![0.0; sizes.len()];
    // came[piece][s]: the size in the previous piece, on the cheapest way to s.
    let mut came: Vec<Vec<u16>> = Vec::with_capacity(demand.pieces().count());
    for (index, piece) in demand.pieces().enumerate() {
        let cheapest = cheapest(&cost);
        let mut from = Vec::with_capacity(sizes.len());
        for (size, so_far) in cost.iter_mut().enumerate() {
            match lowest(cheapest, *so_far, prices.change, index) {
                Some((other, cost)) => {
                    *so_far = cost;
                    from.push(other);
                }
                None => from.push(u16::try_from(size).unwrap_or(u16::MAX)),
            }
            *so_far += hold(sizes[size], piece.value, piece.end - piece.start);
        }
        came.push(from);
    }
    retrace(demand, &sizes, &came, cheapest(&cost).0)
}

/// If a change from another size is cheaper than staying, returns that size and the cost.
fn lowest(cheapest: (u16, f64), stay: f64, change: f64, index: usize) -> Option<(u16, f64)> {
    let moved = cheapest.1 + change;
    (index > 0 && moved < stay).then_some((cheapest.0, moved))
}

/// The index and the cost of the cheapest entry.
fn cheapest(cost: &[f64]) -> (u16, f64) {
    let mut best = (0, f64::INFINITY);
    for (size, cost) in (0u16..).zip(cost) {
        if *cost < best.1 {
            best = (size, *cost);
        }
    }
    best
}

/// The history that ends with the size `last`, reconstructed from the end.
fn retrace(demand: &Demand, sizes: &[f64], came: &[Vec<u16>], last: u16) -> SizeHistory {
    let mut allocations = SizeHistory::new();
    let mut size = usize::from(last);
    let pieces: Vec<_> = demand.pieces().zip(came).collect();
    for (piece, from) in pieces.into_iter().rev() {
        let before = usize::from(from[size]);
        if before != size {
            allocations.push((piece.start, sizes[size]));
        }
        size = before;
    }
    allocations.push((0, sizes[size]));
    allocations.reverse();
    allocations
}
