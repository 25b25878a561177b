//! A hundred generated days, each with the agent and without it. See docs/dev/twin.md.

#![allow(clippy::unwrap_used, reason = "what fails here fails the test")]

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use vm_autoscale_model::failover::FailoverAnswer;
use vm_autoscale_twin::day::time;
use vm_autoscale_twin::failover::Loss;
use vm_autoscale_twin::judge::{Failure, Kind};
use vm_autoscale_twin::{Run, generate, run, run_until, shortest};

/// The kinds of failures that the agent still has. Each must occur in the hundred days, and no other may.
const STILL_FAILING: &[Kind] = &[];

const DAYS: u64 = 100;
/// The number of the agent's last actions that a report shows.
const ACTIONS: usize = 15;

fn variable(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|value| value.parse().unwrap())
}

fn first_of(run: &Run, kind: Kind) -> Option<&Failure> {
    run.failures.iter().find(|failure| failure.kind == kind)
}

/// The shortest list of events with which the day of `seed` has a failure of this `kind`, and what the agent did before it.
fn report(seed: u64, kind: Kind) -> String {
    let mut day = generate::day(seed);
    let last = first_of(&run(&day), kind).unwrap().at + 600;
    day.events.retain(|event| event.at <= last);
    let day = shortest(&day, |day| first_of(&run_until(day, last), kind).is_some());
    let run = run_until(&day, last);
    let Failure { at, what, .. } = first_of(&run, kind).unwrap();
    let before = &run.log[..run.log.partition_point(|(second, _)| second <= at)];
    let actions = before[before.len().saturating_sub(ACTIONS)..].iter();
    let actions: String = actions
        .map(|(at, action)| format!("  {} {action}\n", time(*at)))
        .collect();
    format!(
        "\n{kind:?} at {}: {what}\n{day}The agent's last actions:\n{actions}",
        time(*at)
    )
}

#[test]
fn the_agent_fails_in_no_other_way_than_the_listed_ones() {
    let (seed, days) = (variable("TWIN_SEED"), variable("TWIN_DAYS"));
    let first = seed.unwrap_or(1);
    let end = first + days.unwrap_or(if seed.is_some() { 1 } else { DAYS });
    let (next, runs) = (AtomicU64::new(first), Mutex::new(BTreeMap::new()));
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().unwrap().get() {
            scope.spawn(|| {
                let seeds = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
                for seed in seeds.take_while(|seed| *seed < end) {
                    let run = run(&generate::day(seed));
                    runs.lock().unwrap().insert(seed, run);
                }
            });
        }
    });

    let runs = runs.into_inner().unwrap();
    let mut seeds: BTreeMap<Kind, Vec<u64>> = BTreeMap::new();
    for (seed, run) in &runs {
        for failure in &run.failures {
            let seeds = seeds.entry(failure.kind).or_default();
            seeds.push(*seed);
            seeds.dedup();
        }
    }
    let (ticks, actions) = runs
        .values()
        .fold((0, 0), |sum, it| (sum.0 + it.ticks, sum.1 + it.log.len()));
    println!(
        "{} virtual days, {ticks} ticks, {actions} changes and commands",
        runs.len()
    );
    let shown = std::env::var("TWIN_SHOW").ok();
    let mut wrong = Vec::new();
    for (kind, seeds) in &seeds {
        println!("{kind:?} with the seeds {seeds:?}");
        if !STILL_FAILING.contains(kind) {
            wrong.push(format!("{kind:?} is new"));
        }
    }
    // The search for the shortest list runs a day dozens of times, so only the first new kind gets a report.
    let new = seeds.keys().find(|kind| !STILL_FAILING.contains(kind));
    for (kind, seeds) in &seeds {
        let is_named = |names: &String| names.split(',').any(|name| name == format!("{kind:?}"));
        if shown.as_ref().map_or(new == Some(kind), is_named) {
            println!("{}", report(seeds[0], *kind));
        }
    }
    if seed.or(days).is_none() {
        let mended = STILL_FAILING
            .iter()
            .filter(|kind| !seeds.contains_key(kind));
        wrong.extend(
            mended.map(|kind| format!("{kind:?} no longer fails: remove it from STILL_FAILING")),
        );
    }
    assert!(wrong.is_empty(), "{}", wrong.join("; "));
}

#[test]
fn a_node_fails_after_yes_or_with_the_agent_and_nothing_is_killed() {
    let (seed, days) = (variable("TWIN_SEED"), variable("TWIN_DAYS"));
    let first = seed.unwrap_or(1);
    let (mut broken, mut with_agent, mut saved) = (Vec::new(), 0, 0);
    for seed in first..first + days.unwrap_or(if seed.is_some() { 1 } else { DAYS }) {
        let loss = Loss::draw(seed);
        let alone = loss.damage(false);
        let damage = match loss.answer {
            FailoverAnswer::Yes => (alone.filter(|_| !loss.has_loans())).or(loss.damage(true)),
            _ => {
                with_agent += 1;
                saved += usize::from(alone.is_some());
                loss.damage(true)
            }
        };
        if let Some(damage) = damage {
            if broken.is_empty() {
                println!("After {:?}:\n{}{damage}", loss.answer.words(), loss.day);
            }
            broken.push((seed, damage.lines().next().unwrap().to_owned()));
        }
    }
    println!(
        "{with_agent} days with the answer \"with the agent\"; without it, {saved} have a kill"
    );
    assert!(broken.is_empty(), "the promise is broken: {broken:#?}");
    assert!(
        seed.is_some() || saved * 2 > with_agent,
        "the days are too easy"
    );
}
