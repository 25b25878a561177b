//! A replay that skips ticks gives the same sizes at the same times as a replay of every tick.

use vm_autoscale_loads::{DAY, Load, Shape};

use super::*;

/// Compares both replays. Returns the number of changes.
#[track_caller]
fn compare(replay: &Replay<'_>, demand: &Demand) -> usize {
    let (every_tick, _) =
        replay.run_with(demand, replay.origin(replay.start(demand)), Duration::ZERO);
    let case = (replay.own.policy, snapshots::method(replay.guest(), replay.own));
    assert_eq!(replay.size_history(demand), every_tick, "{case:?}");
    every_tick.len() - 1
}

#[test]
fn with_half_a_day_of_generated_loads() {
    let settings = Settings::default();
    for shape in [Shape::Office, Shape::Bursts] {
        let load = Load { shape, seed: 1, cores: 8.0, memory_mib: 8192.0 };
        let trace = Trace::parse("service", &load.trace(DAY / 2)).unwrap();
        let mut own = own(PolicyKind::Adaptive, CpuMethod::Vcpus, MemoryMethod::Dimm);
        (own.cpu.max, own.memory.max) = (Some(trace.max_cores), trace.max_memory);
        for (resource, demand) in
            [(Resource::Cpu, &trace.cpu), (Resource::Memory, trace.memory.as_ref().unwrap())]
        {
            let changes = compare(&replay(resource, &settings, &own), demand);
            assert!(changes > 0, "{resource}: nothing was changed");
        }
    }
}

/// The observation of `threshold` starts with its first mean, four seconds after the start.
#[test]
fn with_a_shrink_that_waits_for_the_first_window() {
    let settings = Settings::default();
    let own = own(PolicyKind::Threshold, CpuMethod::Vcpus, MemoryMethod::Off);
    let demand = steps(&[(0, 7.649), (5, 0.992)], 369);
    assert_eq!(compare(&replay(Resource::Cpu, &settings, &own), &demand), 1);
}

/// The first change ends between two ticks, and all later ticks count from there.
#[test]
fn with_ticks_that_a_change_has_moved() {
    let settings = Settings { check_interval: Duration::from_secs(2), ..Settings::default() };
    let mut fractions = vec![(1, 0.1), (60, 0.1), (60, 0.2), (1, 0.1)];
    fractions.extend([(60, 0.05); 240].into_iter().chain([(300, 1.0); 2]));
    for (resource, mut own) in ways() {
        (own.watch_first, own.cpu.rule.patience) = (Duration::ZERO, Duration::ZERO);
        let demand = demand(&fractions, most(resource));
        assert!(compare(&replay(resource, &settings, &own), &demand) > 0);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    #[ignore = "slow: .ci/run runs it"]
    fn with_any_load_policy_method_and_interval(
        mut fractions in fractions(),
        way in 0..ways().len(),
        kind in prop::sample::select(&[GuestKind::Qemu, GuestKind::Lxc]),
        interval in prop::sample::select(&[1, 1, 2, 5, 60]),
        watch_first in prop::sample::select(&[0, 3600]),
        patience in prop::sample::select(&[0, 1800]),
    ) {
        let check_interval = Duration::from_secs(interval);
        let settings = Settings { check_interval, ..Settings::default() };
        let (resource, mut own) = ways().swap_remove(way);
        own.watch_first = Duration::from_secs(watch_first);
        own.cpu.rule.patience = Duration::from_secs(patience);
        // The load ends with four idle hours and a rise, so that memory shrinks too, and every VM changes.
        fractions.extend([(60, 0.05); 240].into_iter().chain([(300, 1.0); 2]));
        let replay = Replay { kind, ..replay(resource, &settings, &own) };
        prop_assert!(compare(&replay, &demand(&fractions, most(resource))) > 0);
    }
}
