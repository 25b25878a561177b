//! A hundred generated days, each with the agent and without it. See docs/dev/twin.md.

#![allow(clippy::unwrap_used, reason = "what fails here fails the test")]

mod known;

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::ops::Range;
use std::sync::Mutex;

use vm_autoscale_decide::safe_overcommit;
use vm_autoscale_model::Protection;
use vm_autoscale_model::failover::FailoverAnswer;
use vm_autoscale_twin::day::{Day, time};
use vm_autoscale_twin::failover::Failover;
use vm_autoscale_twin::generate::{self, SLOW_CACHE};
use vm_autoscale_twin::judge::{Failure, Findings, Kind};
use vm_autoscale_twin::summary::Summary;
use vm_autoscale_twin::{Run, density, run, run_every_second, run_until, shortest};

const DEFAULT_SEEDS: Range<u64> = 1..101;
/// The groups of overcommitted days, by the configured sizes as a percentage of the node's memory.
const BANDS: [(&str, Range<i64>); 4] = [
    ("1.2 to 1.4", 0..140),
    ("1.4 to 1.6", 140..160),
    ("1.6 to 1.8", 160..180),
    ("1.8 and more", 180..i64::MAX),
];
/// The kinds of nodes for which the product states a limit of overcommit.
const NODES: [(&str, Protection); 3] = [
    ("plain", Protection::Reserve),
    ("swap", Protection::Swap),
    ("deflate", Protection::SwapAndDeflateOnOom),
];
/// The number of the agent's last actions that a report shows.
const ACTIONS: usize = 15;

fn seeds() -> Range<u64> {
    let variable = |name| {
        std::env::var(name)
            .ok()
            .map(|value| value.parse::<u64>().unwrap())
    };
    match (variable("TWIN_SEED"), variable("TWIN_DAYS")) {
        (None, None) => DEFAULT_SEEDS,
        (first, days) => {
            let first = first.unwrap_or(DEFAULT_SEEDS.start);
            first..first + days.unwrap_or(1)
        }
    }
}

/// The results of `play` for all seeds, in their order. It runs on all cores.
fn for_all_seeds<T: Send>(play: impl Fn(u64) -> T + Sync) -> Vec<T> {
    let (seeds, results) = (Mutex::new(seeds()), Mutex::new(BTreeMap::new()));
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().unwrap().get() {
            scope.spawn(|| {
                for seed in std::iter::from_fn(|| seeds.lock().unwrap().next()) {
                    let result = play(seed);
                    results.lock().unwrap().insert(seed, result);
                }
            });
        }
    });
    results.into_inner().unwrap().into_values().collect()
}

/// Writes past the capture of the test harness, so that a passing run shows `summary` too.
fn show(title: &str, summary: &Summary<'_>) {
    let Range { start, end } = seeds();
    let text = format!("\n{title}, seeds {start} to {}\n{summary}\n", end - 1);
    std::io::stderr().write_all(text.as_bytes()).unwrap();
}

fn first_of(findings: &Findings, kind: Kind) -> Option<&Failure> {
    findings
        .failures
        .iter()
        .find(|failure| failure.kind == kind)
}

/// The first failure of this `kind` in `day`, and what the agent did before it.
fn describe(day: &Day, findings: &Findings, kind: Kind) -> String {
    let Failure { at, what, .. } = first_of(findings, kind).unwrap();
    let before = &findings.log[..findings.log.partition_point(|(second, _)| second <= at)];
    let actions = before[before.len().saturating_sub(ACTIONS)..].iter();
    let actions: String = actions
        .map(|(at, action)| format!("  {} {action}\n", time(*at)))
        .collect();
    format!(
        "\n{kind:?} at {}: {what}\n{day}The agent's last actions:\n{actions}",
        time(*at)
    )
}

/// The same for the shortest list of events with which `day` still has such a failure.
fn describe_shortest(day: &Day, findings: &Findings, kind: Kind) -> String {
    let last = match kind {
        // Both runs count until the end.
        Kind::WorseDay => u32::MAX,
        _ => first_of(findings, kind).unwrap().at + 600,
    };
    let mut day = day.clone();
    day.events.retain(|event| event.at <= last);
    let day = shortest(&day, |day| {
        first_of(&run_until(day, last).with_agent, kind).is_some()
    });
    describe(&day, &run_until(&day, last).with_agent, kind)
}

/// Compares the failures of `days` with the `known` ones. `column` tells in which of the two numbers a day counts.
fn check(
    days: &[(&Day, &Findings)],
    known: known::List,
    column: fn(&Day) -> bool,
    report: fn(&Day, &Findings, Kind) -> String,
) {
    let mut counts = BTreeMap::from_iter(known.iter().map(|(kind, _)| (*kind, [0, 0])));
    let mut seeds_of: BTreeMap<Kind, BTreeSet<u64>> = BTreeMap::new();
    for (day, findings) in days {
        for Failure { kind, .. } in &findings.failures {
            counts.entry(*kind).or_default()[usize::from(column(day))] += 1;
            seeds_of.entry(*kind).or_default().insert(day.seed);
        }
    }
    let listed = |kind: Kind| known.iter().find(|(known, _)| *known == kind);
    let shown = std::env::var("TWIN_SHOW").ok();
    for (kind, seeds) in &seeds_of {
        let first = Vec::from_iter(seeds.iter().take(20));
        println!(
            "{kind:?} on {} days, first with the seeds {first:?}",
            seeds.len()
        );
        let is_named = |names: &String| names.split(',').any(|name| name == format!("{kind:?}"));
        if shown.as_ref().map_or(listed(*kind).is_none(), is_named) {
            let (day, findings) = days.iter().find(|(day, _)| day.seed == *first[0]).unwrap();
            println!("{}", report(day, findings, *kind));
        }
    }

    let mut wrong = String::new();
    for (kind, count) in &counts {
        match listed(*kind) {
            None => wrong += &format!("    ({kind:?}, {count:?}), // new\n"),
            Some((_, was)) if was != count && seeds() == DEFAULT_SEEDS => {
                wrong += &format!("    ({kind:?}, {count:?}), // was {was:?}\n");
            }
            Some(_) => {}
        }
    }
    assert!(
        wrong.is_empty(),
        "these rows differ from tests/suites/twin/known.rs:\n{wrong}"
    );
}

#[test]
fn the_agent_fails_in_no_other_way_than_the_listed_ones() {
    let runs = for_all_seeds(|seed| {
        let day = generate::day(seed);
        let run = run(&day);
        (day, run)
    });
    let group = |has: &dyn Fn(&Day) -> bool| {
        Vec::from_iter(runs.iter().filter(|(day, _)| has(day)).map(|(_, run)| run))
    };
    let fitting = group(&|day| day.sizes_fit);
    let mut groups = vec![
        ("sizes fit", fitting.clone()),
        ("overcommitted", group(&|day| !day.sizes_fit)),
    ];
    for (heading, band) in BANDS {
        groups.push((
            heading,
            group(&|day| !day.sizes_fit && band.contains(&day.overcommit())),
        ));
    }
    show("Days of the twin test", &Summary(groups));

    let days = Vec::from_iter(runs.iter().map(|(day, run)| (day, &run.with_agent)));
    // The search for the shortest list runs a day dozens of times.
    let report = match std::env::var_os("TWIN_SHRINK") {
        Some(_) => describe_shortest,
        None => describe,
    };
    check(&days, known::DAYS, |day| !day.sizes_fit, report);
}

#[test]
fn a_failover_after_a_yes_fails_in_no_other_way_than_the_listed_ones() {
    let runs = for_all_seeds(|seed| {
        let failover = Failover::draw(seed);
        let (with_agent, without) = (failover.run(true), failover.run(false));
        (
            failover,
            Run {
                with_agent,
                without,
            },
        )
    });
    let group = |answer, is_slow| {
        let has = |failover: &Failover| {
            failover.answer == answer && (failover.day.cache_speed <= SLOW_CACHE) == is_slow
        };
        Vec::from_iter(
            runs.iter()
                .filter(|(failover, _)| has(failover))
                .map(|(_, run)| run),
        )
    };
    let groups = vec![
        ("yes, slow", group(FailoverAnswer::Yes, true)),
        ("yes, fast", group(FailoverAnswer::Yes, false)),
        ("balloon, slow", group(FailoverAnswer::WithBallooning, true)),
        (
            "balloon, fast",
            group(FailoverAnswer::WithBallooning, false),
        ),
    ];
    let title =
        "Failovers after \"yes\" and \"yes, with ballooning\", with slow and fast page caches";
    show(title, &Summary(groups));

    let (mut ballooning, mut killed_without) = (0, 0);
    for (failover, Run { without, .. }) in &runs {
        if failover.answer == FailoverAnswer::WithBallooning {
            ballooning += 1;
            killed_without += usize::from(without.has_loss());
        } else {
            let (day, failures) = (&failover.day, &without.failures);
            assert!(
                failures.is_empty(),
                "\"yes\" must hold without the agent:\n{day}{failures:#?}"
            );
        }
    }
    assert!(
        runs.len() < 100 || killed_without * 2 > ballooning,
        "the days are too easy"
    );
    let days = Vec::from_iter(
        runs.iter()
            .map(|(failover, run)| (&failover.day, &run.with_agent)),
    );
    check(
        &days,
        known::FAILOVERS,
        |day| day.cache_speed > SLOW_CACHE,
        describe,
    );
}

/// `TWIN_RATIOS=1.1,1.3,1.5` tries other limits for the three kinds of nodes, and 0 leaves a kind out.
#[test]
#[ignore = "slow: .ci/run runs it"]
fn at_the_stated_limit_the_agent_fails_in_no_other_way_than_the_listed_ones() {
    let ratios = match std::env::var("TWIN_RATIOS") {
        Ok(ratios) => Vec::from_iter(ratios.split(',').map(|ratio| ratio.parse().unwrap())),
        Err(_) => NODES
            .map(|(_, protection)| safe_overcommit(protection))
            .into(),
    };
    let nodes = Vec::from_iter(
        NODES
            .into_iter()
            .zip(ratios)
            .filter(|(_, ratio)| *ratio > 0.0),
    );
    let node_of = |seed: u64| nodes[seed as usize % nodes.len()];
    let runs = for_all_seeds(|seed| {
        let ((_, protection), ratio) = node_of(seed);
        let day = generate::day_at(seed, ratio, protection);
        let run = run(&day);
        (day, run)
    });
    let headings = Vec::from_iter(
        nodes
            .iter()
            .map(|((name, _), ratio)| format!("{name} {ratio}")),
    );
    let groups = nodes.iter().zip(&headings).map(|(node, heading)| {
        let runs = runs.iter().filter(|(day, _)| node_of(day.seed) == *node);
        (heading.as_str(), runs.map(|(_, run)| run).collect())
    });
    show(
        "Days at the limit of overcommit",
        &Summary(groups.collect()),
    );
    let days = Vec::from_iter(runs.iter().map(|(day, run)| (day, &run.with_agent)));
    check(&days, known::AT_THE_LIMIT, |day| day.swap > 0, describe);
}

#[test]
#[ignore = "a measurement: see docs/figures.md"]
fn density() {
    for (name, protection) in NODES {
        let counts = for_all_seeds(|seed| density::most_vms(seed, protection));
        println!(
            "{name}: {counts:?} VMs, and {} without the agent",
            density::WITHOUT_AGENT
        );
        assert!(counts.iter().all(|count| *count > density::WITHOUT_AGENT));
    }
}

/// On this day, a tool deletes `shares` in a released VM, pvestatd raises the VM to its ceiling, and a second release follows.
#[test]
fn a_repair_of_shares_takes_back_what_auto_ballooning_gave() {
    let findings = run(&generate::day(238_996_856_550)).with_agent;
    assert!(first_of(&findings, Kind::CommandOvercommits).is_none());
}

/// On the first day, `rightsize` raises a VM while a neighbour is in a power cycle. On the second, a VM is released while it reboots.
#[test]
fn a_command_during_a_restart_commits_no_memory_twice() {
    for seed in [910_050, 916_788_757_844] {
        let findings = run(&generate::day(seed)).with_agent;
        assert!(first_of(&findings, Kind::CommandOvercommits).is_none());
    }
}

#[test]
fn skipping_the_time_at_rest_changes_no_finding() {
    for day in seeds().take(2).map(generate::day) {
        assert!(run(&day) == run_every_second(&day), "{day}");
    }
}
