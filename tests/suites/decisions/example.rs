//! The example on the page of the policies, compared with a simulation of the agent.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a test may end where what it needs is missing"
)]

use std::time::Duration;

use vm_autoscale_backtest::replay::Replay;
use vm_autoscale_backtest::trace::Demand;
use vm_autoscale_model::{Cores, CpuMethod, GuestKind, Moment, Resource, Settings, VmSettings};

/// The decisions in the table: the second of the day, and the new number of cores.
fn documented() -> Vec<(i64, f64)> {
    let page = include_str!("../../../docs/policies.md");
    let row = |line: &str| {
        let mut cells = line.split('|').map(str::trim).skip(1);
        let clock = cells.next()?.split(':').map(|part| part.parse().ok());
        let clock: Vec<i64> = clock.collect::<Option<_>>()?;
        let [hour, minute, second] = clock.try_into().ok()?;
        let cores = cells.nth(1)?.parse().ok()?;
        Some((hour * 3600 + minute * 60 + second, cores))
    };
    page.lines().filter_map(row).collect()
}

#[test]
fn the_example_on_the_page_of_the_policies_matches_the_decisions_of_the_agent() {
    let at = |hour: i64, minute: i64| (hour * 60 + minute) * 60_000;
    let needs = [(0, 0.3), (at(9, 0), 5.5), (at(9, 1), 0.3), (at(11, 0), 5.5), (at(11, 1), 0.3)];
    let demand = Demand::new(&needs, Duration::from_secs(60)).unwrap();
    let mut own = VmSettings::default();
    (own.cpu.method, own.cpu.max) = (CpuMethod::Vcpus, Some(Cores::whole(8)));
    let replay = Replay {
        kind: GuestKind::Qemu,
        resource: Resource::Cpu,
        settings: &Settings::default(),
        own: &own,
        begin: Moment::default(),
    };
    let until_live = replay.until_live().as_secs() as i64;
    let allocations = replay.size_history(&demand);
    let decided = allocations[1..].iter();
    let decided: Vec<(i64, f64)> =
        decided.map(|(live, cores)| (live / 1000 - until_live, *cores)).collect();
    assert_eq!(documented(), decided);
}
