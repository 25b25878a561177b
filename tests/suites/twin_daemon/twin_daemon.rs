//! The days of the twin test in real time: each runs on two simulated nodes, of which one has the real daemon. The times
//! in which nothing happens are left out, so the load is never constant, and the third property is not checked.

#![allow(clippy::unwrap_used, reason = "what fails here fails the test")]

mod testbed;

use std::thread;

use testbed::{Outcome, Testbed, playable};
use vm_autoscale_twin::day::{Day, time};
use vm_autoscale_twin::judge::{GuestCause, Kind};
use vm_autoscale_twin::{generate, run, shortest};

/// The failures of `day` on the simulated nodes, with the end of the daemon's log.
fn failures(day: &Day) -> Vec<String> {
    let (twin, Outcome { harms, unrestored, log }) = thread::scope(|scope| {
        let twin = scope.spawn(|| Testbed::new(day, false).play());
        let with_agent = Testbed::new(day, true).play();
        (twin.join().unwrap(), with_agent)
    });
    let mut new = Vec::new();
    for harm in harms {
        let is_same = |other: &testbed::Harm| (other.vm, &other.what) == (harm.vm, &harm.what);
        let is_known =
            if day.sizes_fit { twin.harms.iter().any(is_same) } else { harm.has_known_cause };
        let line = format!("{} VM {}: {}", time(harm.at), harm.vm, harm.what);
        if is_known { println!("seed {}, a known loss: {line}", day.seed) } else { new.push(line) }
    }
    let mut failures = [new, unrestored].concat();
    let changes = log.lines().filter(|line| line.contains('→')).count();
    println!("seed {}: {} events, {changes} changes", day.seed, day.events.len());
    if !failures.is_empty() {
        failures.push(log);
    }
    failures
}

#[test]
#[ignore = "takes over half an hour; tests/suites/campaign runs it"]
fn the_daemon_passes_the_days_that_pass_in_virtual_time() {
    let count = std::env::var("TWIN_DAYS").map_or(4, |days| days.parse().unwrap());
    let days = (vm_autoscale_support::seed()..).map(|seed| playable(generate::day(seed)));
    // Nearly every day has a rise that no size of its guest can hold.
    let passes = |day: &Day| {
        let is_other = |kind| kind != Kind::GuestKill(GuestCause::AboveConfiguredSize);
        run(day).with_agent.count(is_other) == 0
    };
    let days = days.filter(|(day, _)| passes(day)).take(count);
    let days = Vec::from_iter(days.map(|(day, left_out)| {
        println!("seed {} is played without {left_out:?}", day.seed);
        day
    }));
    let report = |day: &Day| {
        let found = failures(day);
        if found.is_empty() {
            return String::new();
        }
        // Each try takes minutes.
        let day = match std::env::var_os("TWIN_SHRINK") {
            Some(_) => shortest(day, |day| !failures(day).is_empty()),
            None => day.clone(),
        };
        format!("\n{day}{}\n", found.join("\n"))
    };
    let reports: String = thread::scope(|scope| {
        let threads = Vec::from_iter(days.iter().map(|day| scope.spawn(move || report(day))));
        threads.into_iter().map(|it| it.join().unwrap()).collect()
    });
    println!("{count} compressed days");
    assert!(reports.is_empty(), "{reports}");
}
