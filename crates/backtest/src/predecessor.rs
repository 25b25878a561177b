//! The rule of proxmox-vm-autoscale 1.7.2, with percentages of the allocation (originally percentages of the ceiling).
//!
//! Every 300 s the rule reads the usage. Above 80 % (memory 85 %) the VM grows by one core (512 MiB); below 20 % (25 %)
//! twice in a row it shrinks by one.

use std::time::Duration;

use vm_autoscale_model::{Resource, milliseconds};

use super::bill::{Grid, SizeHistory};
use super::meter::Meter;
use super::trace::Demand;

const INTERVAL_MS: i64 = 300_000;
/// CPU usage is the mean of this time span.
const READING_MS: i64 = 1000;

/// The allocations for `demand`, with the size `start` at the beginning. A change is effective after `delay`.
pub fn size_history(
    resource: Resource,
    demand: &Demand,
    grid: Grid,
    start: f64,
    delay: Duration,
) -> SizeHistory {
    let delay_ms = milliseconds(delay);
    let mut meter = Meter::new(demand);
    let mut allocations = vec![(0, start)];
    let mut held = start;
    let mut low = 0;
    let mut now = READING_MS;
    while now < demand.end() {
        meter.clear();
        match resource {
            Resource::Cpu => meter.cpu(now - READING_MS, now, held),
            Resource::Memory => meter.memory(now, held),
        }
        if let Some(usage) = meter.samples().last() {
            let wanted = grid.fit(step(resource, usage.value, held, &mut low));
            if wanted != held {
                held = wanted;
                allocations.push((now + delay_ms, held));
            }
        }
        now += INTERVAL_MS;
    }
    allocations.retain(|(at, _)| *at < demand.end());
    allocations
}

/// The next size after usage of `used` with the allocation `held`; `low` counts the low readings in a row.
fn step(resource: Resource, used: f64, held: f64, low: &mut u32) -> f64 {
    let (high, low_below, step) = match resource {
        Resource::Cpu => (0.80, 0.20, 1.0),
        Resource::Memory => (0.85, 0.25, 512.0),
    };
    let fraction = used / held;
    *low = if fraction < low_below { *low + 1 } else { 0 };
    if fraction > high {
        held + step
    } else if *low >= 2 {
        *low = 0;
        held - step
    } else {
        held
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hours(values: &[f64]) -> Demand {
        let points: Vec<_> = (0..).step_by(3_600_000).zip(values.iter().copied()).collect();
        Demand::new(&points, Duration::from_secs(3600)).unwrap()
    }

    #[test]
    fn the_predecessor_steps_every_five_minutes_and_shrinks_after_two_low_readings() {
        let grid = Grid::whole_steps(Resource::Cpu, 4.0);
        let demand = hours(&[8.0, 0.1]);
        let allocations = size_history(Resource::Cpu, &demand, grid, 1.0, Duration::from_secs(2));
        let rise = [(0, 1.0), (3_000, 2.0), (303_000, 3.0), (603_000, 4.0)];
        assert_eq!(allocations[..4], rise);
        // Readings at 3601 s and 3901 s are low; the next two are at 4201 s and 4501 s.
        assert_eq!(allocations[4..6], [(3_903_000, 3.0), (4_503_000, 2.0)]);
    }

    #[test]
    fn memory_moves_by_dimms() {
        let grid = Grid::whole_steps(Resource::Memory, 4096.0);
        let demand = hours(&[3900.0]);
        let allocations =
            size_history(Resource::Memory, &demand, grid, 3584.0, Duration::from_secs(2));
        assert_eq!(allocations, [(0, 3584.0), (3_000, 4096.0)]);
    }
}
