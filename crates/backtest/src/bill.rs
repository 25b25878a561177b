//! The sums of an allocation over time, compared with the need.

use vm_autoscale_decide::memory_margin;
use vm_autoscale_model::{Mib, Resource, Size, Stops, VmSettings};

use super::trace::Demand;

/// Allocations over time: the start of each, in milliseconds since the start of the history, and its size.
pub type SizeHistory = Vec<(i64, f64)>;

/// The stops of a method between two limits.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Grid {
    /// The smallest size, in cores or mebibytes.
    pub min: f64,
    pub max: f64,
    /// The difference between two sizes. Each size is a multiple of it.
    pub grain: f64,
}

impl Grid {
    /// Whole cores from 1, and steps of 512 MiB from 1 GiB, up to `max`.
    pub fn whole_steps(resource: Resource, max: f64) -> Self {
        let (min, grain) = match resource {
            Resource::Cpu => (1.0, 1.0),
            Resource::Memory => (1024.0, 512.0),
        };
        Self { min, max: max.max(min), grain }
    }

    /// The smallest size that is at least `amount`, or else the largest size.
    pub fn fit(&self, amount: f64) -> f64 {
        let stop = self.stops().stop_at_least(Size(amount)).0;
        stop.max(self.min).min(self.top())
    }

    fn stops(&self) -> Stops {
        Stops::Every(Size(self.grain))
    }

    /// The size at the start of `demand`. The history does not have the allocation before, so the VM starts with its
    /// first need plus a reserve. Without it, the VM would be full and grow at once.
    pub fn start(&self, resource: Resource, demand: &Demand) -> f64 {
        let first = demand.piece(0).map_or(0.0, |piece| piece.value);
        match resource {
            Resource::Cpu => {
                let headroom = VmSettings::default().cpu.rule.headroom;
                self.fit(first * (1.0 + headroom.fraction()))
            }
            Resource::Memory => self
                .fit(first + memory_margin(Mib::from_f64(first), Mib::from_f64(self.max)).as_f64()),
        }
    }

    pub fn top(&self) -> f64 {
        self.stops().stop_at_most(Size(self.max)).0
    }

    /// All sizes, rising.
    pub fn sizes(&self) -> Vec<f64> {
        let count = ((self.top() - self.min) / self.grain).round() as usize;
        (0..=count).map(|step| self.min + step as f64 * self.grain).collect()
    }
}

/// The sums for one way of sizing, in core-hours or GiB-hours.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct Bill {
    /// The length of the history, in hours.
    pub hours: f64,
    /// The need.
    pub demand: f64,
    /// The allocation.
    pub allocated: f64,
    /// The allocation above the need.
    pub slack: f64,
    /// The need above the allocation.
    pub unmet: f64,
    /// The hours in which the need was above the allocation.
    pub short: f64,
    pub changes: usize,
    /// The number of shortages.
    pub spells: usize,
    /// The number of shortages caused by a shrink in the ten minutes before.
    pub reversed: usize,
}

/// The number of cores or mebibytes in one core or GiB.
pub fn unit(resource: Resource) -> f64 {
    match resource {
        Resource::Cpu => 1.0,
        Resource::Memory => 1024.0,
    }
}

/// The largest allocation in `allocations` since the time `since`.
fn most_since(allocations: &[(i64, f64)], since: i64) -> f64 {
    let mut most: f64 = 0.0;
    for (start, value) in allocations.iter().rev() {
        most = most.max(*value);
        if *start <= since {
            break;
        }
    }
    most
}

/// A shortage within this time after a shrink counts as caused by the shrink.
const REVERSAL_MS: i64 = 600_000;

impl Bill {
    /// Compares `allocations` with `demand`.
    pub fn new(resource: Resource, demand: &Demand, allocations: &[(i64, f64)]) -> Self {
        let unit = unit(resource);
        let mut bill = Self { changes: allocations.len().saturating_sub(1), ..Self::default() };

        // Split each piece of demand where the allocation changes, so that both are constant from `from` to `to`.
        let mut at = 0;
        let mut was_under_pressure = false;
        for piece in demand.pieces() {
            let mut from = piece.start;
            while from < piece.end {
                while let Some((start, _)) = allocations.get(at + 1)
                    && *start <= from
                {
                    at += 1;
                }
                let Some((_, allocation)) = allocations.get(at) else {
                    return bill;
                };
                let to =
                    allocations.get(at + 1).map_or(piece.end, |(start, _)| piece.end.min(*start));

                // A new shortage counts as a reversal if a recent, larger allocation would have covered it.
                let short = piece.value > *allocation + 1e-9;
                if short && !was_under_pressure {
                    bill.spells += 1;
                    if piece.value <= most_since(&allocations[..=at], from - REVERSAL_MS) {
                        bill.reversed += 1;
                    }
                }
                was_under_pressure = short;
                bill.add(piece.value / unit, *allocation / unit, to - from);
                from = to;
            }
        }
        bill
    }

    /// Adds another bill of the same resource to this one.
    pub fn add_up(&mut self, other: &Self) {
        self.hours += other.hours;
        self.demand += other.demand;
        self.allocated += other.allocated;
        self.slack += other.slack;
        self.unmet += other.unmet;
        self.short += other.short;
        self.changes += other.changes;
        self.spells += other.spells;
        self.reversed += other.reversed;
    }

    /// Adds `ms` milliseconds with this need and allocation, in cores or GiB.
    fn add(&mut self, demand: f64, allocation: f64, ms: i64) {
        let hours = ms as f64 / 3_600_000.0;
        self.hours += hours;
        self.demand += demand * hours;
        self.allocated += allocation * hours;
        self.slack += (allocation - demand).max(0.0) * hours;
        self.unmet += (demand - allocation).max(0.0) * hours;
        if demand > allocation + 1e-9 {
            self.short += hours;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn hours(values: &[f64]) -> Demand {
        let points: Vec<_> = (0..).step_by(3_600_000).zip(values.iter().copied()).collect();
        Demand::new(&points, Duration::from_secs(3600)).unwrap()
    }

    #[test]
    fn a_bill_adds_up_the_allocation_the_unmet_demand_and_the_changes() {
        let allocations = [(0, 2.0), (3_600_000, 4.0), (5_400_000, 1.0)];
        let bill = Bill::new(Resource::Cpu, &hours(&[1.0, 3.0]), &allocations);
        assert_eq!((bill.hours, bill.demand), (2.0, 4.0));
        assert_eq!(bill.allocated, 2.0 + 2.0 + 0.5);
        assert_eq!(bill.slack, 1.0 + 0.5);
        assert_eq!((bill.unmet, bill.short, bill.spells), (1.0, 0.5, 1));
        assert_eq!(bill.changes, 2);
    }

    #[test]
    fn memory_is_billed_in_gibibytes() {
        let bill = Bill::new(Resource::Memory, &hours(&[1024.0]), &[(0, 2048.0)]);
        assert_eq!((bill.allocated, bill.slack), (2.0, 1.0));
    }

    #[test]
    fn shortage_counts_as_reversed_only_if_the_shrink_made_it() {
        let minutes = |values: &[f64]| {
            let points: Vec<_> = (0..).step_by(60_000).zip(values.iter().copied()).collect();
            Demand::new(&points, Duration::from_secs(60)).unwrap()
        };
        let allocations = [(0, 4.0), (60_000, 2.0)];
        let reversed =
            |values: &[f64]| Bill::new(Resource::Cpu, &minutes(values), &allocations).reversed;
        assert_eq!(reversed(&[1.0, 1.0, 3.0]), 1, "four cores would have been enough");
        assert_eq!(reversed(&[1.0, 1.0, 5.0]), 0, "four cores would not have been enough");
        let late: Vec<f64> = (0..14).map(|minute| if minute < 12 { 1.0 } else { 3.0 }).collect();
        assert_eq!(reversed(&late), 0, "eleven minutes later it is a new shortage");
    }

    #[test]
    fn a_grid_rounds_up_and_stays_within_its_ends() {
        let grid = Grid::whole_steps(Resource::Memory, 3000.0);
        assert_eq!(grid.sizes(), [1024.0, 1536.0, 2048.0, 2560.0]);
        assert_eq!(grid.fit(1025.0), 1536.0);
        assert_eq!(grid.fit(1536.0), 1536.0);
        assert_eq!(grid.fit(0.0), 1024.0);
        assert_eq!(grid.fit(9000.0), 2560.0);
        assert_eq!(grid.fit(f64::NAN), 1024.0);
    }
}
