//! Tests of what happens to a grown guest when the agent is paused or stops.

use super::lead::{node_with, prepared, run, size, steady};
use super::*;

/// A VM of 4 GiB that has needed 8 GiB, and needs `need` now.
fn grown(need: u64) -> Harness {
    let mut harness = node_with([prepared(101)], 40_000);
    let job = (1024..8192).step_by(90).chain(steady(8192, 300));
    run(&mut harness, 101, job.chain(steady(need, 30)));
    assert!(size(&mut harness, 101) > 8192);
    harness
}

fn pause(harness: &mut Harness) {
    harness.snapshot.cluster.pause = Some(Pause::new("root", harness.snapshot.at, "", false));
}

fn is_killed_first(harness: &mut Harness) -> bool {
    harness.tick().safeguards.killed_first[&101.try_into().unwrap()]
}

#[test]
fn a_pause_and_a_stop_take_back_the_growth_that_a_guest_does_not_use() {
    for (need, keeps) in [(1024, 4096), (6000, 6912)] {
        let mut harness = grown(need);
        let at_stop = harness.tick().safeguards.at_stop;
        pause(&mut harness);
        let changes = run(&mut harness, 101, steady(need, 600));
        assert_eq!(changes, at_stop);
        assert!(matches!(&changes[..], [change] if change.ignores_pause()));
        assert_eq!(size(&mut harness, 101), keeps);
    }
}

#[test]
fn a_pause_changes_nothing_after_its_beginning() {
    let mut harness = grown(8192);
    pause(&mut harness);
    let needs = steady(8192, 120).chain(steady(1024, 600));
    assert_eq!(run(&mut harness, 101, needs), []);
}

#[test]
fn a_guest_is_killed_first_while_it_is_above_its_configured_size_or_can_deflate() {
    let mut harness = grown(1024);
    assert!(is_killed_first(&mut harness));
    pause(&mut harness);
    run(&mut harness, 101, steady(1024, 30));
    assert!(!is_killed_first(&mut harness));
    harness.vm(101).memory.balloon.deflates_on_oom = true;
    assert!(is_killed_first(&mut harness));
}
