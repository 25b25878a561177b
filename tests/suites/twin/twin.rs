//! Generated days, each with the agent and without it. See docs/dev/twin.md.

#![allow(clippy::unwrap_used, reason = "what fails here fails the test")]

mod gate;
mod rates;
mod stored;

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::ops::Range;
use std::sync::Mutex;

use vm_autoscale_decide::SAFE_OVERCOMMIT;
use vm_autoscale_model::failover::FailoverAnswer;
use vm_autoscale_twin::day::{Day, time};
use vm_autoscale_twin::failover::Failover;
use vm_autoscale_twin::generate::{self, Protection, SLOW_CACHE};
use vm_autoscale_twin::judge::{Failure, Findings, Kind};
use vm_autoscale_twin::summary::Summary;
use vm_autoscale_twin::{Run, density, run, run_every_second, run_until, shortest};

const DEFAULT_SEEDS: Range<u64> = 1..5;
/// The seeds for which the bounds hold. `.ci/run bounds` plays them.
const BOUNDED_SEEDS: Range<u64> = 1..101;

/// The kinds of nodes on which the limit of overcommit is tried.
const NODES: [(&str, Protection); 3] = [
    ("plain", Protection::Reserve),
    ("swap", Protection::Swap),
    ("deflate", Protection::SwapAndDeflateOnOom),
];
/// The number of the agent's last actions that a report shows.
const ACTIONS: usize = 15;

fn seeds() -> Range<u64> {
    let variable = |name| std::env::var(name).ok().map(|value| value.parse::<u64>().unwrap());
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
    findings.failures.iter().find(|failure| failure.kind == kind)
}

/// The first failure of this `kind` in `day`, and what the agent did before it.
fn describe(day: &Day, findings: &Findings, kind: Kind) -> String {
    let Failure { at, what, .. } = first_of(findings, kind).unwrap();
    let before = &findings.log[..findings.log.partition_point(|(second, _)| second <= at)];
    let actions = before[before.len().saturating_sub(ACTIONS)..].iter();
    let actions: String =
        actions.map(|(at, action)| format!("  {} {action}\n", time(*at))).collect();
    format!("\n{kind:?} at {}: {what}\n{day}The agent's last actions:\n{actions}", time(*at))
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
    let day = shortest(&day, |day| first_of(&run_until(day, last).with_agent, kind).is_some());
    describe(&day, &run_until(&day, last).with_agent, kind)
}

/// A day with its two runs, and the heading of its column.
type Played = (&'static str, Day, Run);

/// Prints the summary of the `days` under these `headings`. Fails for a forbidden failure, and with [`BOUNDED_SEEDS`] for a rate above its bound.
fn check(title: &str, headings: &[&str], days: &[Played]) {
    // The search for the shortest list runs a day dozens of times.
    let report =
        if std::env::var_os("TWIN_SHRINK").is_some() { describe_shortest } else { describe };
    let runs = |heading: &str| {
        Vec::from_iter(days.iter().filter(|(of, ..)| *of == heading).map(|(.., run)| run))
    };
    let groups = Vec::from_iter(headings.iter().map(|heading| (*heading, runs(heading))));
    show(title, &Summary(groups.clone()));

    let shown = std::env::var("TWIN_SHOW").unwrap_or_default();
    let mut found: BTreeMap<(&str, Kind), Vec<&Played>> = BTreeMap::new();
    for played @ (heading, _, run) in days {
        let kinds = BTreeSet::from_iter(run.with_agent.failures.iter().map(|failure| failure.kind));
        for kind in kinds {
            found.entry((heading, kind)).or_default().push(played);
        }
    }
    let mut wrong = String::new();
    for ((heading, kind), days) in found {
        let seeds = Vec::from_iter(days.iter().take(20).map(|(_, day, _)| day.seed));
        let line =
            format!("{heading}: {kind:?} on {} days, first with the seeds {seeds:?}\n", days.len());
        print!("{line}");
        let (_, day, run) = days[0];
        let is_forbidden = kind.is_forbidden();
        if is_forbidden {
            wrong += &line;
        }
        if is_forbidden || shown.split(',').any(|name| name == format!("{kind:?}")) {
            println!("{}", report(day, &run.with_agent, kind));
            if let Some(file) = std::env::var_os("TWIN_STORE") {
                std::fs::write(file, stored::text(day)).unwrap();
            }
        }
    }
    for (heading, runs) in groups {
        let exceeded = gate::above_bounds(heading, &runs);
        if seeds() == BOUNDED_SEEDS {
            wrong += &exceeded;
        }
    }
    assert!(wrong.is_empty(), "\n{wrong}");
}

#[test]
fn ordinary_days_pass_the_gate() {
    let days = for_all_seeds(|seed| {
        let day = generate::ordinary_day(seed);
        let run = run(&day);
        ("ordinary", day, run)
    });
    check("Ordinary days", &["ordinary"], &days);
}

#[test]
fn days_with_tags_and_commands_pass_the_gate() {
    let days = for_all_seeds(|seed| {
        let day = generate::day(seed);
        let plugs = generate::with_virtio_mem(&day);
        let mut days = if day.sizes_fit {
            vec![("roomy", generate::roomy(&plugs)), ("sizes fit", plugs), ("ceiling, fit", day)]
        } else {
            vec![("overcommitted", plugs), ("ceiling, overc.", day)]
        };
        // Ceilings are not the default, so a third of the overcommitted days is enough for them.
        days.retain(|(heading, _)| *heading != "ceiling, overc." || seed.is_multiple_of(3));
        Vec::from_iter(days.into_iter().map(|(heading, day)| {
            let run = run(&day);
            (heading, day, run)
        }))
    });
    let headings = ["sizes fit", "overcommitted", "roomy", "ceiling, fit", "ceiling, overc."];
    check("Days with tags and commands", &headings, &Vec::from_iter(days.into_iter().flatten()));
}

#[test]
fn days_with_opt_outs_and_on_small_nodes_pass_the_gate() {
    let days = for_all_seeds(|seed| {
        let (heading, day) = if seed.is_multiple_of(2) {
            ("opt-outs", generate::with_opt_outs(&generate::day(seed)))
        } else {
            let day = generate::small_day(seed);
            (if day.sizes_fit { "small, fit" } else { "small, overcom." }, day)
        };
        let day = generate::with_virtio_mem(&day);
        let run = run(&day);
        (heading, day, run)
    });
    let headings = ["opt-outs", "small, fit", "small, overcom."];
    check("Days with opt-outs, and days on nodes of 8 and 16 GiB", &headings, &days);
}

#[test]
fn days_with_databases_pass_the_gate() {
    let days = for_all_seeds(|seed| {
        let mut day = generate::with_databases(&generate::with_virtio_mem(&generate::day(seed)));
        // Only a node with memory to spare has any for a cache, and less of it makes the neighbours ask for it.
        day.memory += day.memory / 5;
        day.sizes_fit.then(|| {
            let run = run(&day);
            ("databases", day, run)
        })
    });
    let days = Vec::from_iter(days.into_iter().flatten());
    check("Days with databases", &["databases"], &days);
}

#[test]
fn days_with_resizes_clones_and_restores_pass_the_gate() {
    let days = for_all_seeds(|seed| {
        let (heading, day) = if seed.is_multiple_of(2) {
            ("administered", generate::administered_day(seed))
        } else {
            ("edited", generate::edited_day(seed))
        };
        let day = generate::with_virtio_mem(&day);
        let run = run(&day);
        (heading, day, run)
    });
    check(
        "Days with resizes, clones and restores, and days with other edits",
        &["administered", "edited"],
        &days,
    );
}

#[test]
fn failovers_after_a_yes_pass_the_gate() {
    let runs = for_all_seeds(|seed| {
        let failover = Failover::draw(seed);
        let (with_agent, without) = (failover.run(true), failover.run(false));
        (failover, Run { with_agent, without })
    });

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
    assert!(runs.len() < 100 || killed_without * 2 > ballooning, "the days are too easy");
    let headings = ["yes", "balloon, slow", "balloon, fast"];
    let days = runs.into_iter().map(|(Failover { day, answer, .. }, run)| {
        let heading = if answer == FailoverAnswer::Yes {
            headings[0]
        } else if day.cache_speed <= SLOW_CACHE {
            headings[1]
        } else {
            headings[2]
        };
        (heading, day, run)
    });
    let title = "Failovers after \"yes\", and after \"yes, with ballooning\" with slow and fast page caches";
    check(title, &headings, &Vec::from_iter(days));
}

/// `TWIN_RATIOS=1.1,1.3,1.5` tries other limits for the three kinds of nodes, and 0 leaves a kind out.
#[test]
#[ignore = "slow: .ci/run runs it"]
fn days_at_the_stated_limit_pass_the_gate() {
    let ratios = match std::env::var("TWIN_RATIOS") {
        Ok(ratios) => Vec::from_iter(ratios.split(',').map(|ratio| ratio.parse().unwrap())),
        Err(_) => vec![SAFE_OVERCOMMIT; NODES.len()],
    };
    let nodes = Vec::from_iter(NODES.into_iter().zip(ratios).filter(|(_, ratio)| *ratio > 0.0));
    let days = for_all_seeds(|seed| {
        let ((name, protection), ratio) = nodes[seed as usize % nodes.len()];
        let day = generate::day_at(seed, ratio, protection);
        let run = run(&day);
        (name, day, run)
    });
    let headings = Vec::from_iter(nodes.iter().map(|((name, _), _)| *name));
    let ratios = Vec::from_iter(nodes.iter().map(|(_, ratio)| ratio));
    check(&format!("Days at the limits of overcommit {ratios:?}"), &headings, &days);
}

/// The reason why no overcommit counts as safe while khugepaged refills huge pages.
#[test]
#[ignore = "a measurement: see docs/dev/measurements.md"]
fn refilled_huge_pages() {
    let days = for_all_seeds(|seed| {
        [("1.0, refilled", 1.0), ("1.1, refilled", 1.1)].map(|(heading, ratio)| {
            let day = Day {
                refills_huge_pages: true,
                ..generate::day_at(seed, ratio, Protection::Reserve)
            };
            let run = run(&day);
            (heading, day, run)
        })
    });
    let days = Vec::from_iter(days.into_iter().flatten());
    check(
        "Days on which khugepaged refills huge pages",
        &["1.0, refilled", "1.1, refilled"],
        &days,
    );
}

#[test]
#[ignore = "a measurement: see docs/dev/measurements.md"]
fn density() {
    for (name, protection) in NODES {
        let counts = for_all_seeds(|seed| density::most_vms(seed, protection));
        println!("{name}: {counts:?} VMs, and {} without the agent", density::WITHOUT_AGENT);
        assert!(counts.iter().all(|count| *count > density::WITHOUT_AGENT));
    }
}

#[test]
fn skipping_the_time_at_rest_changes_no_finding() {
    for day in seeds().take(2).map(generate::day) {
        assert!(run(&day) == run_every_second(&day), "{day}");
    }
}
