//! The twin test: a generated day of a node runs twice in virtual time, with the agent and without it.
//!
//! [`day`] describes a day and [`generate`] draws one. `world` is the node, and `agent` runs the real decision, schedule
//! and cluster protocol on it. `play` joins them with the [`judge`], and [`summary`] adds the findings up. [`failover`] and
//! [`rates`] have days of their own. See docs/dev/twin.md.

#![allow(
    clippy::unwrap_used,
    reason = "only tests use this library; what fails here fails the test"
)]

mod agent;
pub mod day;
pub mod density;
pub mod failover;
pub mod generate;
pub mod judge;
mod play;
pub mod rates;
pub mod summary;
mod world;

use day::{Day, END};
use judge::Findings;
use play::Play;

/// The seconds after the last commands in which the caches of the released guests fill.
const AFTERMATH: u32 = 900;

/// The findings of both runs of a day.
#[derive(Debug, PartialEq)]
pub struct Run {
    pub with_agent: Findings,
    pub without: Findings,
}

/// Runs `day` with the agent and without it.
pub fn run(day: &Day) -> Run {
    run_until(day, u32::MAX)
}

/// The same, with the findings until the second `last`.
pub fn run_until(day: &Day, last: u32) -> Run {
    run_both(day, last, true)
}

/// The same as [`run`], but the world simulates each second, also while it is at rest.
pub fn run_every_second(day: &Day) -> Run {
    run_both(day, u32::MAX, false)
}

fn run_both(day: &Day, last: u32, skips: bool) -> Run {
    let mut play = Play::new(day, true);
    play.skips = skips;
    play.until(last.min(END + AFTERMATH));
    if last > END + AFTERMATH {
        play.check_restored();
    }

    // Without the agent, the admin sets the sizes of `rightsize` with `qm`.
    let mut same = day.clone();
    same.events.append(&mut play.world.resized);
    same.events.sort_by_key(|event| event.at);
    let mut twin = Play::new(&same, false);
    twin.skips = skips;
    twin.until(play.world.now);

    let (mut with_agent, without) = (play.findings(), twin.findings());
    with_agent.compare(&without, day);
    Run { with_agent, without }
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
            if fails(&shorter) { day = shorter } else { first = end }
        }
        if length == 1 && count == day.events.len() {
            return day;
        }
        length = length.div_ceil(2);
    }
}
