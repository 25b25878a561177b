//! Tests of the start and the end of a back-off.

use super::*;
use vm_autoscale_model::OutcomeCause;

const DAY: Duration = Duration::from_secs(24 * 3600);

/// A busy VM whose growth was refused seven times, which starts the longest back-off; and the last refusal.
fn refused_often() -> (Harness, ChangeResult) {
    let mut busy = vm(101);
    busy.cpu.usage = wants_four();
    let mut harness = Harness::with_vms([busy]);
    let change = harness.tick().changes.remove(0);
    let done = ChangeResult {
        now: Reading::known(change.from, NOW, Source::Qemu),
        change,
        outcome: Outcome::Refused("hotplug problem".to_owned().into()),
        at: NOW,
        took: Duration::ZERO,
    };
    for _ in 0..7 {
        harness.learned.record_outcome(&done);
    }
    harness.snapshot = later(harness.snapshot.clone(), Duration::from_secs(60));
    (harness, done)
}

#[test]
fn a_power_cycle_after_the_last_failure_ends_the_back_off() {
    for (uptime, backs_off) in [(70, true), (50, false)] {
        let (mut harness, _) = refused_often();
        harness.vm(101).uptime = Reading::known(Duration::from_secs(uptime), NOW, Source::Proc);
        let changes = harness.tick().changes;
        let grows = changes.iter().any(|change| change.method == Method::Vcpus);
        assert_eq!(grows, !backs_off, "{uptime} s");
    }
}

#[test]
fn failures_that_are_a_day_old_do_not_lengthen_the_next_back_off() {
    for (age, is_long) in [(DAY - TICK, true), (DAY + TICK, false)] {
        let (mut harness, mut done) = refused_often();
        done.at = NOW + age;
        assert_eq!(harness.learned.record_outcome(&done).is_some(), is_long);
    }
}

#[test]
fn the_outlook_announces_no_scale_up_during_a_back_off() {
    let (mut harness, _) = refused_often();
    harness.vm(101).cpu.usage = cpu_usage(1.0);
    for announces in [false, true] {
        harness.snapshot = later(harness.snapshot.clone(), Duration::from_secs(1800));
        let outlook = harness.tick().verdicts.remove(0).outlook.unwrap();
        assert_eq!(outlook.grows_at.is_some(), announces);
    }
}

#[test]
fn a_container_that_got_its_memory_without_pct_can_grow_again_at_once() {
    let (mut harness, mut done) = refused_often();
    let [from, to] = [1, 2].map(|gib| Amount::Memory(Mib::gib(gib)));
    (done.change.method, done.change.from, done.change.to) = (Method::Limit, from, to);
    done.outcome = Outcome::Partial(OutcomeCause::OnlyInKernel);
    done.now = Reading::known(to, NOW, Source::Cgroup);
    harness.learned.record_outcome(&done);
    let end = harness.learned.backs_off_until(done.change.vm, Method::Limit, true, NOW);
    assert_eq!(end, None);
}

#[test]
fn a_back_off_ends_within_an_hour_after_any_number_of_failures() {
    let (mut harness, done) = refused_often();
    for _ in 0..50 {
        let until = harness.learned.record_outcome(&done);
        assert_eq!(until, Some(NOW + Duration::from_secs(3600)));
    }
}

#[test]
fn a_success_restarts_the_count_of_failures() {
    let (mut harness, done) = refused_often();
    harness.apply(&done.change);
    assert_eq!(harness.learned.record_outcome(&done), None);
}
