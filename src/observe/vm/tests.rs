//! Tests of the state of a watched VM.

use super::*;
use crate::observe::clock::OwnClock;
use crate::pve::qmp::{GuestStats, MemorySize, Status};

#[test]
fn statistics_from_the_future_stay_unknown_until_the_guest_reports_again() {
    let (mut watched, mut point) = (VmTracker::default(), OwnClock::start().now());
    let future = point.now + BOOT;
    assert!(watched.own_time_of(future, point).is_err());
    point.now = future + BOOT;
    assert!(watched.own_time_of(future, point).is_err());
    assert_eq!(watched.own_time_of(point.now, point), Ok(point.own));
}

#[test]
fn a_visit_of_the_monitor_that_is_cut_off_does_not_make_a_tight_guest_calm() {
    let stats = GuestStats {
        available: Some(Mib(100)),
        ..GuestStats::default()
    };
    let whole = Answers {
        cut_off: None,
        guest_stats: Ok(Some(stats)),
        memory: Ok(MemorySize {
            base: Mib::gib(2),
            plugged: Mib::ZERO,
        }),
        ..Answers::timed_out()
    };
    let (mut watched, point) = (VmTracker::default(), OwnClock::start().now());
    watched.answered(point, Ok(whole));
    watched.answered(point, Ok(Answers::timed_out()));
    assert!(watched.is_tight());
}

#[test]
fn the_monitor_of_a_paused_vm_is_queried_often_but_not_during_a_migration() {
    for (word, expected) in [
        ("paused", GuestState::Paused),
        ("inmigrate", GuestState::Calm),
    ] {
        let (mut watched, point) = (VmTracker::default(), OwnClock::start().now());
        let status = Ok(Status {
            running: false,
            word: word.to_owned(),
        });
        watched.answered(
            point,
            Ok(Answers {
                status,
                ..Answers::timed_out()
            }),
        );
        watched.pid = Some(1);
        assert_eq!(watched.guest_state(1), expected);
    }
}
