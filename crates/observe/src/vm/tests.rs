//! Tests of the state of a watched VM.

use super::*;
use crate::clock::OwnClock;
use vm_autoscale_pve::qmp::{self, GuestStats, MemorySize, Status};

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
    let stats = GuestStats { available: Some(Mib(100)), ..GuestStats::default() };
    let whole = Answers {
        cut_off: None,
        guest_stats: Ok(Some(stats)),
        memory: Ok(MemorySize { virtio_mem: None, base: Mib::gib(2), plugged: Mib::ZERO }),
        ..Answers::timed_out()
    };
    let (mut watched, point) = (VmTracker::default(), OwnClock::start().now());
    watched.answered(point, Ok(whole));
    watched.answered(point, Ok(Answers::timed_out()));
    assert!(watched.is_tight());
}

#[test]
fn the_monitor_of_a_paused_vm_is_queried_often_but_not_during_a_migration() {
    for (word, expected) in [("paused", GuestState::Paused), ("inmigrate", GuestState::Calm)] {
        let (mut watched, point) = (VmTracker::default(), OwnClock::start().now());
        let status = Ok(Status { running: false, word: word.to_owned() });
        watched.answered(point, Ok(Answers { status, ..Answers::timed_out() }));
        watched.pid = Some(1);
        assert_eq!(watched.guest_state(1), expected);
    }
}

#[test]
fn a_vm_that_starts_has_neither_fewer_vcpus_nor_ignored_ones() {
    // The uptime, the threads of 3 configured vCPUs, whether the guest has reported, and the vCPUs and idle ones.
    for (uptime, threads, has_reported, expected) in [
        (2, 1, false, (None, 0)),
        (2, 3, false, (Some(3), 0)),
        (90, 3, false, (Some(3), 0)),
        (90, 3, true, (Some(3), 2)),
        (400, 3, false, (Some(3), 2)),
        (400, 2, true, (Some(2), 1)),
    ] {
        let (mut watched, point) = (VmTracker::default(), OwnClock::start().now());
        let stats =
            GuestStats { last_update: has_reported.then_some(point.now), ..GuestStats::default() };
        let answers = Answers { guest_stats: Ok(Some(stats)), ..Answers::timed_out() };
        watched.answered(point, Ok(answers));
        let mut view = vm_autoscale_fixture::vm(101);
        view.uptime = Reading::known(Duration::from_secs(uptime), point.own, Source::Proc);
        view.cpu = CpuView {
            configured: 3,
            vcpus: Reading::known(threads, point.own, Source::Proc),
            idle: threads - 1,
            ..view.cpu
        };
        watched.allow_for_start(&mut view);
        assert_eq!((view.cpu.vcpus.get(), view.cpu.idle), expected, "after {uptime} s");
    }
}

#[test]
fn a_guest_that_could_not_be_read_is_not_said_to_be_stopped() {
    let (vm, node) = (VmId::try_from(200).unwrap(), "pve1".parse().unwrap());
    let why = "the control group does not answer";
    let view =
        crate::vm::unmeasured_view(vm, &node, &VmConfig::default(), Power::Unknown(why.into()));
    assert_eq!(view.memory.need, Reading::unknown(why));
    assert_eq!(view.cpu.usage, Reading::unknown(why));
}

/// The seconds of 70 at which the visit to a VM asks for its sizes. `change` adapts the VM and its answers.
fn seconds_with_sizes(change: fn(&mut VmTracker, &mut Answers)) -> Vec<u64> {
    let start = OwnClock::start().now();
    let mut watched = VmTracker { pid: Some(1), ..VmTracker::default() };
    let asks_for_sizes = |second: &u64| {
        let (mut point, passed) = (start, Duration::from_secs(*second));
        (point.now, point.own) = (start.now + passed, start.own + passed);
        let question = watched.visit(VmId::try_from(101).unwrap(), point.own).unwrap();
        let repeats_sizes = question.questions.at_rest.is_some();
        let mut answers = Answers {
            status: Ok(Status { running: true, word: "running".to_owned() }),
            balloon: Ok(Some(qmp::Balloon { actual: Mib::gib(4), max_mem: None })),
            guest_stats: Ok(Some(GuestStats {
                last_update: Some(point.now),
                total: Some(Mib(3900)),
                ..GuestStats::default()
            })),
            memory: Ok(MemorySize {
                base: Mib::gib(4),
                plugged: Mib::ZERO,
                virtio_mem: Some(Default::default()),
            }),
            cut_off: None,
            repeats_sizes,
            ..Answers::timed_out()
        };
        change(&mut watched, &mut answers);
        watched.answered(point, Ok(answers));
        !repeats_sizes
    };
    (0..70).filter(asks_for_sizes).collect()
}

#[test]
fn the_sizes_are_read_at_every_visit_only_if_the_statistics_cannot_vouch_for_them() {
    assert_eq!(seconds_with_sizes(|_, _| {}), [0, 60]);
    let changes: [fn(&mut VmTracker, &mut Answers); 5] = [
        |watched, _| watched.tracker = StatsTracker::new(GuestSystem::Windows),
        |watched, _| watched.tracker = StatsTracker::new(GuestSystem::DeflatingLinux),
        |watched, _| watched.is_plugging = true,
        |_, answers| answers.status.as_mut().unwrap().running = false,
        |_, answers| {
            let device = &mut answers.memory.as_mut().unwrap().virtio_mem;
            device.as_mut().unwrap().requested = Mib(512);
        },
    ];
    for change in changes {
        assert_eq!(seconds_with_sizes(change).len(), 70);
    }
}
