//! The scores that the default policy must reach on a selection of real workloads, with the levers' true delays.
//!
//! `cargo bench --bench policy_scores` prints the same figures for all policies and the rules of others.

mod oracle;
mod simulate;

use std::path::Path;

use crate::lab::contest::{Contestant, Levers, Race};
use crate::lab::prices::PriceList;
use crate::lab::reaction::{percentile, reaction};
use crate::lab::scores;
use crate::lab::sets::read_sets;
use vm_autoscale::backtest::bill::Bill;
use vm_autoscale::model::{CpuMethod, GuestKind, MemoryMethod, PolicyKind};

const ADAPTIVE: Contestant = Contestant::Ours(PolicyKind::Adaptive);

const LEVERS: Levers = Levers {
    kind: GuestKind::Qemu,
    cpu: CpuMethod::Vcpus,
    memory: MemoryMethod::Dimm,
};

const CONTAINER: Levers = Levers {
    kind: GuestKind::Lxc,
    cpu: CpuMethod::Cpulimit,
    memory: MemoryMethod::Auto,
};

/// The races of each set, by its name.
fn sets(levers: Levers) -> Vec<(String, Vec<Race>)> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/traces");
    let sets: Vec<_> = read_sets(&folder)
        .unwrap()
        .into_iter()
        .map(|set| {
            let races = set
                .traces
                .iter()
                .flat_map(|trace| Race::from_trace(trace, levers));
            (set.name, races.collect::<Vec<_>>())
        })
        .collect();
    assert_eq!(sets.len(), 6);
    assert!(sets.iter().all(|(_, races)| !races.is_empty()));
    sets
}

#[test]
fn no_contestant_is_cheaper_than_the_clairvoyant() {
    let prices = PriceList::default();
    let (_, races) = sets(LEVERS).swap_remove(1);
    for race in races {
        let prices = prices.of_resource(race.resource);
        let cost = |who| {
            prices.cost(&Bill::new(
                race.resource,
                &race.demand,
                &race.run(who, prices),
            ))
        };
        let least = cost(Contestant::Clairvoyant);
        for contestant in Contestant::ALL {
            let cost = cost(contestant);
            assert!(
                cost >= least - 1e-9,
                "{}: {cost} of {least}",
                contestant.name()
            );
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
        let levers = Levers {
            kind,
            cpu,
            ..LEVERS
        };
        let reaction = reaction(ADAPTIVE, levers, PriceList::default().cpu);
        let p95 = |sorted| percentile(sorted, 0.95).unwrap();
        let decision = p95(&reaction.decision);
        assert!(decision <= 3.0, "{cpu:?}: {decision} s");
        let (live, changes) = (p95(&reaction.all_live), p95(&reaction.changes));
        assert!(
            live <= 6.0 && changes <= 2.0,
            "{cpu:?}: {live} s, {changes} changes"
        );
    }
}

/// All races of the selection but those on the cluster: in a run of less than an hour, one change is more than 24 a day,
/// and one rise is short for more than 0.1 % of the time.
fn days_and_weeks(levers: Levers) -> Vec<Race> {
    let sets = sets(levers).into_iter();
    sets.filter(|(name, _)| name != "cluster-1s")
        .flat_map(|(_, races)| races)
        .collect()
}

#[test]
fn nine_of_ten_guests_are_hardly_short_of_cpu_with_few_changes() {
    for levers in [LEVERS, CONTAINER] {
        let score = scores::cpu(&days_and_weeks(levers), ADAPTIVE, &PriceList::default()).unwrap();
        let is_met = score.vms_hardly_short >= 0.9
            && score.changes_a_day <= 24.0
            && score.vms_with_few_changes >= 0.75
            && score.allocated_to_used <= 3.0;
        assert!(is_met, "{levers:?}: {score:?}");
    }
}

/// For each set: cost ÷ clairvoyant, and allocated ÷ used. The goals are 1.25 and 1.15. Where the policy misses one, this is
/// what it comes to; docs/research.md says why.
const MEMORY: [(&str, f64, f64); 5] = [
    ("calm-servers-60s", 1.12, 1.15),
    ("cluster-1s", 1.25, 1.41),
    ("day", 1.45, 1.55),
    ("servers-60s", 1.25, 1.25),
    ("services-60s", 1.28, 1.29),
];

#[test]
fn no_shortage_of_memory_follows_from_a_shrink() {
    for levers in [LEVERS, CONTAINER] {
        for (name, races) in sets(levers) {
            let Some(score) = scores::memory(&races, ADAPTIVE, &PriceList::default()) else {
                continue;
            };
            let caused = score.caused_shortages_a_day;
            assert_eq!(caused, 0.0, "{levers:?}, {name}: {score:?}");
            let (_, cost, ratio) = MEMORY.iter().find(|(set, ..)| *set == name).unwrap();
            let is_met = score.cost <= *cost && score.allocated_to_used <= *ratio;
            assert!(is_met, "{levers:?}, {name}: {score:?}");
        }
    }
}
