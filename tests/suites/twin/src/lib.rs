//! The twin test: a generated day of a node runs twice in virtual time, with the agent and without it.
//!
//! [`day`] describes a day and [`generate`] draws one. `world` is the node, and `agent` runs the real decision, schedule
//! and cluster protocol on it. [`judge`] has the properties, and [`failover`] has days of its own.
//! See docs/dev/twin.md.

#![allow(
    missing_docs,
    clippy::unwrap_used,
    reason = "only tests use this library; what fails here fails the test"
)]

mod agent;
pub mod day;
pub mod failover;
pub mod generate;
pub mod judge;
mod world;

use agent::Agent;
use day::{Command, Day, END, What};
use judge::{Failure, Judge};
use world::{Harm, World};

/// The seconds after the last release in which the caches of the released guests fill.
const AFTERMATH: u32 = 900;

/// The failures of a day, and what the agent did.
#[derive(Debug)]
pub struct Run {
    pub failures: Vec<Failure>,
    /// The agent's changes and commands, each with its second.
    pub log: Vec<(u32, String)>,
    pub ticks: usize,
}

/// Runs `day` without the agent and with it.
pub fn run(day: &Day) -> Run {
    run_until(day, u32::MAX)
}

/// The same, with the failures until the second `last`.
pub fn run_until(day: &Day, last: u32) -> Run {
    let mut twin = World::new(day);
    let mut twins_harms = Vec::new();
    while twin.now < END + AFTERMATH {
        twin.step();
        twins_harms.append(&mut twin.harms);
        twins_harms.extend(twin.kill_if_overfull().map(|vm| (vm, Harm::KilledByHost)));
    }

    let (mut world, mut agent) = (World::new(day), Agent::new());
    let mut judge = Judge::new(twins_harms);
    // All that follows a kill by the host is a consequence of it.
    while world.now < last.min(END + AFTERMATH) && !judge.host_has_killed {
        for event in world.step() {
            if let What::Command { vm, command } = event.what {
                agent.order(vm, command);
            }
        }
        if world.now == END {
            for command in day.last_commands {
                day.guests.iter().for_each(|it| agent.order(it.id, command));
            }
        }
        judge.watch(&mut world);
        for done in agent.step(&mut world) {
            judge.record_change(&world, &done);
        }
    }
    if world.now == END + AFTERMATH && !judge.host_has_killed {
        judge.check_restored(&world, |vm| agent.waits_with(vm, Command::Release));
    }
    Run {
        failures: judge.failures,
        log: agent.log,
        ticks: agent.ticks,
    }
}

/// `day` with as few events as possible, so that it still `fails`: without any one of them, it does not.
pub fn shortest(day: &Day, mut fails: impl FnMut(&Day) -> bool) -> Day {
    let mut day = day.clone();
    let mut length = day.events.len().max(1);
    loop {
        let (count, mut first) = (day.events.len(), 0);
        while first < day.events.len() {
            let mut shorter = day.clone();
            let end = (first + length).min(day.events.len());
            shorter.events.drain(first..end);
            match fails(&shorter) {
                true => day = shorter,
                false => first = end,
            }
        }
        if length == 1 && count == day.events.len() {
            return day;
        }
        length = length.div_ceil(2);
    }
}
