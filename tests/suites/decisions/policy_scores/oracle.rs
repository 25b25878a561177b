//! The clairvoyant, against all histories there are.

use std::time::Duration;

use proptest::prelude::*;
use vm_autoscale_backtest::bill::{Bill, Grid, SizeHistory};
use vm_autoscale_backtest::trace::Demand;
use vm_autoscale_model::Resource;

use crate::lab::oracle::oracle;
use crate::lab::prices::{PriceList, Prices};

const GRID: Grid = Grid { min: 1.0, max: 3.0, grain: 1.0 };

fn minutes(values: &[f64]) -> Demand {
    let points: Vec<_> = (0..).step_by(60_000).zip(values.iter().copied()).collect();
    Demand::new(&points, Duration::from_secs(60)).unwrap()
}

/// The least cost of all histories there are.
fn by_trying_all(demand: &Demand, prices: Prices) -> f64 {
    let pieces: Vec<_> = demand.pieces().collect();
    let count = 3_usize.pow(u32::try_from(pieces.len()).unwrap());
    (0..count)
        .map(|mut code| {
            let mut allocations = SizeHistory::new();
            for piece in &pieces {
                let size = GRID.min + (code % 3) as f64;
                code /= 3;
                if allocations.last().is_none_or(|(_, before)| *before != size) {
                    allocations.push((piece.start, size));
                }
            }
            prices.cost(&Bill::new(Resource::Cpu, demand, &allocations))
        })
        .fold(f64::INFINITY, f64::min)
}

proptest! {
    #[test]
    fn no_sequence_of_sizes_is_cheaper_than_the_oracles(
        values in proptest::collection::vec(0.0..4.0_f64, 1..8),
        change in 0.0..0.05_f64,
    ) {
        let demand = minutes(&values);
        let prices = Prices { change, ..PriceList::default().cpu };
        let allocations = oracle(Resource::Cpu, &demand, GRID, prices);
        let cost = prices.cost(&Bill::new(Resource::Cpu, &demand, &allocations));
        prop_assert!((cost - by_trying_all(&demand, prices)).abs() < 1e-9);
    }
}

#[test]
fn a_burst_that_costs_less_than_two_changes_is_borne() {
    // A tenth of a core missing for a minute: 2 core-minutes; two changes: 2.4.
    let prices = PriceList::default().cpu;
    let size_history = |demand| oracle(Resource::Cpu, &demand, GRID, prices);
    let short = minutes(&[1.0, 1.0, 1.1, 1.0, 1.0]);
    assert_eq!(size_history(short), [(0, 1.0)]);
    let long = minutes(&[1.0, 1.0, 2.5, 1.0, 1.0, 1.0, 1.0]);
    assert_eq!(size_history(long), [(0, 1.0), (120_000, 3.0), (180_000, 1.0)]);
}
