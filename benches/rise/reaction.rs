//! The time from an allocation to its plug, and the programs that survive their rise beside busy neighbours.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use vm_autoscale_support::scenario::{Curve, Ramp};
use vm_autoscale_support::{Node, pause};

use crate::rates::UPDATE_MS;
use crate::{Guests, LIMIT, fill, growing};

/// The VMs that allocate once, that rise, and that compute on four vCPUs each. All are 70 % full.
const TIMED: Range<u32> = 101..121;
const RISING: Range<u32> = 121..131;
const BUSY: Range<u32> = 131..143;
/// An allocation that leaves a guest less than its margin.
const ALLOCATED_MIB: f64 = 900.0;
/// In MiB a second.
const SPEED: f64 = 1000.0;

pub(super) fn run(agents: &[PathBuf]) {
    for agent in agents {
        let [median, p95, survivors] = measure(agent);
        println!(
            "{}: plugged after {median} ms in the median, and {p95} ms at the 95th percentile; {survivors} of {} rises survive beside busy VMs",
            agent.display(),
            RISING.len()
        );
    }
}

fn measure(agent: &Path) -> [u128; 3] {
    let node = growing(agent, Guests::of_4_gib(BUSY.end - TIMED.start, 4), UPDATE_MS);
    fill(&node, TIMED.start..BUSY.end, 70);
    let _daemon = node.daemon_of(agent);
    pause(Duration::from_secs(20));
    let mut times: Vec<_> = TIMED.map(|id| until_plugged(&node, id).as_millis()).collect();
    times.sort_unstable();

    for id in BUSY {
        node.set_load(id, |load| load.cpu = Curve::Constant(4.0));
    }
    pause(Duration::from_secs(15));
    for id in RISING {
        let from = node.vm(id).memory_used_mib;
        let ramp = Ramp { from, to: from + 3.0 * SPEED, over_s: 3.0, after_s: 0.0 };
        node.set_load(id, |load| load.memory_mib = Curve::Ramp(ramp));
        pause(Duration::from_millis(1300));
    }
    pause(Duration::from_secs(4));
    let survivors = RISING.filter(|id| node.vm(*id).oom_kills == 0).count();
    [times[times.len() / 2], times[times.len() * 95 / 100 - 1], survivors as u128]
}

fn until_plugged(node: &Node, id: u32) -> Duration {
    // No two allocations have the same place between the agent's readings.
    pause(Duration::from_millis(330));
    let used = node.vm(id).memory_used_mib;
    node.set_load(id, |load| load.memory_mib = Curve::Constant(used + ALLOCATED_MIB));
    let began = Instant::now();
    while node.vm(id).plugged_mib == 0 && began.elapsed() < LIMIT {
        pause(Duration::from_millis(5));
    }
    began.elapsed()
}
