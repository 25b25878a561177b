//! The scores that the default policy must reach on a selection of real workloads, with the methods' true delays.
//!
//! `cargo bench --workspace --bench policy_scores` prints the same figures for all policies and the rules of others.

mod oracle;
mod simulate;

use std::time::Duration;

use crate::lab::contest::{Contestant, Methods, Race};
use crate::lab::prices::PriceList;
use crate::lab::reaction::{percentile, reaction};
use crate::lab::scores;
use crate::lab::sets::{folder, read_selection};
use vm_autoscale_backtest::bill::Bill;
use vm_autoscale_backtest::trace::{Demand, Trace};
use vm_autoscale_loads::{DAY, Load, Shape};
use vm_autoscale_model::{CpuMethod, GuestKind, MemoryMethod, PolicyKind, Resource};

const ADAPTIVE: Contestant = Contestant::Ours(PolicyKind::Adaptive);

const METHODS: Methods =
    Methods { kind: GuestKind::Qemu, cpu: CpuMethod::Vcpus, memory: MemoryMethod::Dimm };

const BALLOON: Methods = Methods { memory: MemoryMethod::Balloon, ..METHODS };

const CONTAINER: Methods =
    Methods { kind: GuestKind::Lxc, cpu: CpuMethod::Cpulimit, memory: MemoryMethod::Auto };

/// The races of each set, by its name.
fn sets(methods: Methods) -> Vec<(String, Vec<Race>)> {
    let sets: Vec<_> = read_selection(&folder().unwrap())
        .unwrap()
        .into_iter()
        .map(|set| {
            let races = set.traces.iter().flat_map(|trace| Race::from_trace(trace, methods));
            (set.name, races.collect::<Vec<_>>())
        })
        .collect();
    assert_eq!(sets.len(), 5);
    assert!(sets.iter().all(|(_, races)| !races.is_empty()));
    sets
}

#[test]
#[ignore = "needs the public traces: see docs/dev/benchmarks.md"]
fn no_contestant_is_cheaper_than_the_clairvoyant() {
    let prices = PriceList::default();
    let (_, races) = sets(METHODS).swap_remove(1);
    for race in races {
        let prices = prices.of_resource(race.resource);
        let cost = |contestant| {
            prices.cost(&Bill::new(race.resource, &race.demand, &race.run(contestant, prices)))
        };
        let least = cost(Contestant::Clairvoyant);
        for contestant in Contestant::ALL {
            let cost = cost(contestant);
            assert!(cost >= least - 1e-9, "{}: {cost} of {least}", contestant.name());
        }
    }
}

/// The goal for the reaction, at any phase of the second and after any length of calm.
#[test]
fn a_calm_vm_that_becomes_busy_is_answered_within_three_seconds() {
    for (kind, cpu) in [
        (GuestKind::Qemu, CpuMethod::Vcpus),
        (GuestKind::Qemu, CpuMethod::Cpulimit),
        (GuestKind::Lxc, CpuMethod::Cpulimit),
    ] {
        let methods = Methods { kind, cpu, ..METHODS };
        let reaction = reaction(ADAPTIVE, methods, PriceList::default().cpu);
        let p95 = |sorted| percentile(sorted, 0.95).unwrap();
        let decision = p95(&reaction.decision);
        assert!(decision <= 3.0, "{cpu:?}: {decision} s");
        let (live, changes) = (p95(&reaction.all_live), p95(&reaction.changes));
        assert!(live <= 6.0 && changes <= 2.0, "{cpu:?}: {live} s, {changes} changes");
    }
}

/// Each burst wants eight cores for 15 or 60 s, after ten calm minutes and more.
#[test]
fn a_cpu_limit_follows_every_burst_within_six_seconds() {
    let methods = Methods { cpu: CpuMethod::Cpulimit, ..METHODS };
    for burst_ms in [15_000, 60_000] {
        let onsets = (1..=20).map(|n| n * n * 600_370);
        let bursts = (onsets.clone()).flat_map(|at| [(at, 8.0), (at + burst_ms, 1.0)]);
        let points: Vec<_> = [(0, 1.0)].into_iter().chain(bursts).collect();
        let demand = Demand::new(&points, Duration::from_secs(60)).unwrap();
        let race = Race::new(Resource::Cpu, demand, 8.0, methods);
        let sizes = race.run(ADAPTIVE, PriceList::default().cpu);
        for onset in onsets {
            let (_, size) = sizes.iter().rfind(|(at, _)| *at <= onset + 6000).unwrap();
            assert_eq!(*size, 8.0, "the burst at {onset} ms: {sizes:?}");
        }
    }
}

/// All races of the selection but those on the cluster: in a run of less than an hour, one change is more than 24 a day,
/// and one rise is short for more than 0.1 % of the time.
fn days_and_weeks(methods: Methods) -> Vec<Race> {
    let sets = sets(methods).into_iter();
    sets.filter(|(name, _)| name != "cluster-1s").flat_map(|(_, races)| races).collect()
}

#[test]
#[ignore = "needs the public traces: see docs/dev/benchmarks.md"]
fn nine_of_ten_guests_are_hardly_short_of_cpu_with_few_changes() {
    let by_cpu_limit = Methods { cpu: CpuMethod::Cpulimit, ..METHODS };
    for methods in [METHODS, by_cpu_limit, CONTAINER] {
        let score = scores::cpu(&days_and_weeks(methods), ADAPTIVE, &PriceList::default()).unwrap();
        let is_met = score.vms_rarely_cpu_bound >= 0.9
            && score.changes_a_day <= 24.0
            && score.vms_with_few_changes >= 0.75
            && score.allocated_to_used <= 3.0;
        assert!(is_met, "{methods:?}: {score:?}");
    }
}

#[test]
#[ignore = "needs the public traces: see docs/dev/benchmarks.md"]
fn no_shortage_of_memory_follows_from_a_shrink() {
    for methods in [METHODS, CONTAINER] {
        let score = memory_score(methods, |_| true);
        assert_eq!(score.caused_shortages_a_day, 0.0, "{methods:?}: {score:?}");
    }
}

/// docs/dev/benchmarks.md has the results on all histories.
#[test]
#[ignore = "needs the public traces: see docs/dev/benchmarks.md"]
fn memory_costs_little_more_than_with_knowledge_of_the_future() {
    let all = memory_score(METHODS, |_| true);
    assert!(all.cost <= 1.25, "{all:?}");
    for methods in [METHODS, CONTAINER] {
        let calm = memory_score(methods, |set| set == "calm-servers-60s");
        let is_met = calm.cost <= 1.12 && calm.allocated_to_used <= 1.15;
        assert!(is_met, "{methods:?}: {calm:?}");
    }
}

/// Three days of each generated load. They need no download, so their goals hold on every machine.
fn generated(methods: Methods) -> Vec<Race> {
    let races = |shape: Shape| {
        let load = Load { shape, seed: 1, cores: 8.0, memory_mib: 16384.0 };
        let trace = Trace::parse(&format!("{shape:?}"), &load.trace(3 * DAY)).unwrap();
        Race::from_trace(&trace, methods)
    };
    [Shape::Office, Shape::Bursts, Shape::Leak, Shape::NightlyJob]
        .into_iter()
        .flat_map(races)
        .collect()
}

#[test]
fn generated_loads_get_their_cpu_and_memory_with_few_changes_and_little_excess() {
    for methods in [METHODS, BALLOON, CONTAINER] {
        let races = generated(methods);
        let cpu = scores::cpu(&races, ADAPTIVE, &PriceList::default()).unwrap();
        let memory = scores::memory(&races, ADAPTIVE, &PriceList::default()).unwrap();
        println!("{methods:?}: {cpu:?}, {memory:?}");
        let is_met = cpu.vms_rarely_cpu_bound >= 0.9
            && cpu.changes_a_day <= 24.0
            && cpu.allocated_to_used <= 3.0
            && memory.caused_shortages_a_day == 0.0
            && memory.allocated_to_used <= 1.5;
        assert!(is_met, "{methods:?}: {cpu:?}, {memory:?}");
    }
}

fn memory_score(methods: Methods, is_wanted: fn(&str) -> bool) -> scores::MemoryScore {
    let sets = sets(methods).into_iter().filter(|(name, _)| is_wanted(name));
    let races: Vec<Race> = sets.flat_map(|(_, races)| races).collect();
    scores::memory(&races, ADAPTIVE, &PriceList::default()).unwrap()
}

#[test]
fn a_longer_patience_delays_the_shrink_of_each_resource() {
    const HOUR_MS: i64 = 3_600_000;
    // After the peak, two cores or two GiB are unused.
    for (resource, peak, calm, max) in
        [(Resource::Cpu, 3.0, 1.5, 8.0), (Resource::Memory, 3072.0, 1024.0, 8192.0)]
    {
        let points = [(0, peak), (HOUR_MS, calm)];
        let demand = Demand::new(&points, Duration::from_hours(12)).unwrap();
        let race = Race::new(resource, demand, max, METHODS);
        let shrinks_at = |hours| {
            let race = race.clone().with_patience(Duration::from_hours(hours));
            race.run(ADAPTIVE, PriceList::default().of_resource(resource))[1].0
        };
        assert_eq!(shrinks_at(6) - shrinks_at(2), 2 * HOUR_MS, "{resource:?}");
    }
}
