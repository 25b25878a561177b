//! Tests of the memory that a guest gets ahead of a rise.

use super::*;
use vm_autoscale_model::{Actor, Hint, Percent, Shrink};

const SECOND: Duration = Duration::from_secs(1);
const SIZE: u64 = 4096;

/// A VM of 4 GiB that is prepared for 16 GiB, and needs 1 GiB.
pub(super) fn prepared(id: u32) -> VmView {
    let mut vm = vm(id);
    vm.configured_options.balloon = Some(Mib(SIZE));
    vm.configured_options.shares = Some(0);
    vm.memory.need = memory_need(1024);
    vm.cpu.usage = cpu_usage(0.5);
    vm
}

/// A node with these VMs, the built-in waiting times, and `free` MiB for them above their present sizes.
pub(super) fn node_with(vms: impl IntoIterator<Item = VmView>, free: u64) -> Harness {
    let mut harness = Harness::with_vms(vms);
    *harness.profile() = VmSettings { shrink: Shrink::WhenNeeded, ..VmSettings::default() };
    harness.profile().memory.max = Some(Mib::gib(16));
    harness.settings.host.max_memory = Percent::whole(100);
    let kept = 2048 + when_needed::BUFFER + 1;
    harness.snapshot.host.memory_available = Reading::known(Mib(free + kept), NOW, Source::Proc);
    harness
}

/// Runs one second for each of the `needs` of VM `id`. Returns the changes of all balloons.
pub(super) fn run(
    harness: &mut Harness,
    id: u32,
    needs: impl IntoIterator<Item = u64>,
) -> Vec<Change> {
    let mut changes = Vec::new();
    for need in needs {
        harness.vm(id).memory.need = memory_need(need);
        harness.snapshot = later(harness.snapshot.clone(), SECOND);
        for change in harness.tick().changes {
            if change.method == Method::Balloon {
                harness.apply(&change);
                changes.push(change);
            }
        }
    }
    changes
}

pub(super) fn steady(need: u64, seconds: usize) -> impl Iterator<Item = u64> + Clone {
    std::iter::repeat_n(need, seconds)
}

pub(super) fn size(harness: &mut Harness, id: u32) -> u64 {
    harness.vm(id).memory.balloon.actual.get().unwrap().0
}

/// A program that takes 2 GiB in two seconds, which fits.
fn start() -> impl Iterator<Item = u64> + Clone {
    [1024, 2048, 3072].into_iter()
}

#[test]
fn a_rise_gets_its_need_its_margin_and_at_most_five_seconds_of_its_speed() {
    for speed in [300, 500, 1000, 3000] {
        let mut harness = node_with([prepared(101)], 40_000);
        let mut need = 1024;
        run(&mut harness, 101, steady(need, 2));
        while need < 7000 {
            need += speed;
            run(&mut harness, 101, [need]);
            let (has, counted) = (size(&mut harness, 101), speed.min(1024));
            assert!(has >= need + 512 + 3 * counted - 64, "{speed}: {has} for {need}");
            assert!(has <= SIZE.max(need + 512 + 5 * counted + 64), "{speed}: {has} for {need}");
        }
    }
}

#[test]
fn an_unused_lead_goes_back_after_two_minutes() {
    let mut harness = node_with([prepared(101)], 40_000);
    run(&mut harness, 101, start().chain(steady(3072, 115)));
    assert!(size(&mut harness, 101) > 2 * SIZE - 1024);
    let changes = run(&mut harness, 101, steady(3072, 10));
    assert!(
        matches!(&changes[..], [back] if back.reason == Reason::UnusedAfterRise),
        "{changes:?}"
    );
    assert_eq!(size(&mut harness, 101), SIZE);
}

#[test]
fn a_recurring_job_keeps_its_lead_until_a_quarter_of_an_hour_after_its_last_run() {
    let mut harness = node_with([prepared(101)], 40_000);
    let job = start().chain(steady(3072, 30)).chain(steady(1024, 267));
    run(&mut harness, 101, job.clone().chain(job.clone()));
    for _ in 0..10 {
        assert_eq!(run(&mut harness, 101, job.clone()), []);
    }
    assert_eq!(run(&mut harness, 101, steady(1024, 590)), []);
    run(&mut harness, 101, steady(1024, 20));
    assert_eq!(size(&mut harness, 101), SIZE);
}

#[test]
fn a_paused_lead_goes_to_a_guest_in_need_whatever_the_priority_and_the_cooldown() {
    let mut harness = node_with([prepared(101), prepared(102)], 3700);
    let mut first = harness.profile().clone();
    first.priority = 900;
    harness.settings.profiles.insert("first".into(), first);
    harness.vm(101).tags = vec!["autoscale-first".into()];
    run(&mut harness, 101, start().chain(steady(3072, 5)));
    assert!(size(&mut harness, 101) > SIZE + 3000);

    run(&mut harness, 102, (1024..6000).step_by(90));
    assert_eq!(size(&mut harness, 101), SIZE);
    assert!(size(&mut harness, 102) >= 6000 + 400);
}

#[test]
fn a_hint_keeps_its_memory_from_being_a_surplus() {
    let mut harness = node_with([prepared(101), prepared(102)], 3700);
    run(&mut harness, 101, start().chain(steady(3072, 5)));
    harness.snapshot.hints.push(Hint {
        vm: 101.try_into().unwrap(),
        at_least: Amount::Memory(Mib(6144)),
        until: NOW + Duration::from_secs(3600),
        by: Actor::Root,
        reason: String::new(),
        name: String::new(),
    });
    run(&mut harness, 102, (1024..6000).step_by(90));
    assert_eq!(size(&mut harness, 101), 6144);
}

#[test]
fn a_scale_up_starts_from_the_target_of_a_balloon_that_is_still_moving() {
    let mut harness = node_with([prepared(101)], 40_000);
    let first = run(&mut harness, 101, [1024, 2048]).remove(0);
    harness.vm(101).memory.balloon.actual = Reading::known(Mib(5000), NOW, Source::Qemu);
    harness.vm(101).running_changes =
        vec![RunningChange { method: first.method, from: first.from, to: first.to }];
    let next = run(&mut harness, 101, [3072, 4096, 4900, 5900]).remove(0);
    assert_eq!(next.from, first.to);
}

/// The changes while the balloon of a VM with this `need` inflates from 16 GiB to its 4 GiB after a reboot inside.
fn after_reboot(harness: &mut Harness, need: u64) -> Vec<Change> {
    run(harness, 101, steady(need.min(1024), 2));
    harness.vm(101).memory.need = memory_need(need);
    let mut changes = Vec::new();
    for actual in (6000..=16_384).rev().step_by(500) {
        harness.vm(101).memory.balloon.actual = Reading::known(Mib(actual), NOW, Source::Qemu);
        harness.snapshot = later(harness.snapshot.clone(), SECOND);
        let of_balloon = |change: &Change| change.method == Method::Balloon;
        changes.extend(harness.tick().changes.into_iter().filter(of_balloon));
    }
    changes
}

#[test]
fn a_balloon_that_inflates_after_a_boot_gets_no_shrink() {
    let mut harness = node_with([prepared(101)], 40_000);
    harness.profile().watch_first = Duration::ZERO;
    harness.profile().memory.max = Some(Mib::gib(6));
    assert_eq!(after_reboot(&mut harness, 1024), []);
}

#[test]
fn a_booting_guest_keeps_what_it_uses_unless_the_node_is_below_its_reserve() {
    let mut harness = node_with([prepared(101)], 20_000);
    harness.settings.host.max_memory = Percent::whole(10);
    harness.settings.host.is_max_memory_written = true;
    let last = after_reboot(&mut harness, 5000).pop().unwrap();
    assert_eq!((last.from.value(), last.to.value()), (4096.0, 5568.0));

    let mut harness = node_with([prepared(101)], 0);
    harness.snapshot.host.memory_available = Reading::known(Mib(1000), NOW, Source::Proc);
    assert!(!after_reboot(&mut harness, 5000).iter().any(Change::grows));
}

#[test]
fn a_fast_peak_far_below_the_size_is_not_taken_for_an_oom_kill() {
    let mut vm = prepared(101);
    vm.configured_options.balloon = Some(Mib(8192));
    vm.memory.balloon.configured = Some(Mib(8192));
    vm.memory.balloon.actual = Reading::known(Mib(8192), NOW, Source::Qemu);
    let mut harness = node_with([vm], 40_000);
    // The start of a Spark job.
    let job = [1952, 1952, 2022, 2541, 5786, 3210, 4667, 3889];
    run(&mut harness, 101, job.into_iter().chain(steady(3756, 600)));
    assert_eq!(size(&mut harness, 101), 8192);
}

#[test]
fn a_boot_whose_programs_fit_is_no_rise() {
    for (programs, grows) in [(3072, false), (4096, true)] {
        let mut harness = node_with([prepared(101)], 40_000);
        harness.vm(101).cpu.is_booting = true;
        run(&mut harness, 101, (1024..=programs).step_by(1024));
        assert_eq!(size(&mut harness, 101) > SIZE, grows, "{programs}");
    }
}
