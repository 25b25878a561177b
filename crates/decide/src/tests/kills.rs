//! Tests of guests whose kernel kills programs.

use super::budget::{per_day, with_budget};
use super::capacity::holding;
use super::*;
use vm_autoscale_model::{Change, Pause, PolicyKind, ProgramAnswer};

const POLICIES: [PolicyKind; 3] =
    [PolicyKind::Adaptive, PolicyKind::Threshold, PolicyKind::Command];

/// The ways in which the agent learns of a kill.
#[derive(Debug, Clone, Copy)]
enum PressureEvent {
    Counter,
    /// The need at the reading before, in MiB.
    DropFrom(u64),
    /// The peak that the node saw, in MiB.
    Spike(u64),
}

/// During a pause, a VM with `has` of its 16 GiB that has shown `pressure_event`, and needs 3000 MiB now.
fn after(pressure_event: PressureEvent, policy: PolicyKind, has: Mib) -> Harness {
    let before = if let PressureEvent::DropFrom(need) = pressure_event { need } else { 3000 };
    let mut harness = Harness::with_vms([holding(101, has, before)]);
    harness.profile().policy = policy;
    harness.snapshot.cluster.pause = Some(Pause::new("root", NOW, "", false));
    harness.step();
    let memory = &mut harness.vm(101).memory;
    memory.need = memory_need(3000).map(|mut need| {
        need.out_of_memory = matches!(pressure_event, PressureEvent::Counter);
        need
    });
    match pressure_event {
        PressureEvent::Counter => memory.killed = Some(1),
        PressureEvent::Spike(peak) => memory.spike = Some(Mib(peak)),
        PressureEvent::DropFrom(_) => {}
    }
    harness.step();
    let memory = &mut harness.vm(101).memory;
    (memory.need, memory.spike) = (memory_need(3000), None);
    harness
}

/// The sizes to which the memory grows if the pause ends after `minutes`.
fn scale_ups(mut harness: Harness, minutes: u64) -> Vec<f64> {
    harness.snapshot = later(harness.snapshot, Duration::from_secs(minutes * 60));
    harness.snapshot.cluster.pause = None;
    let changes = (0..20).flat_map(|_| harness.step().changes);
    let grows = |change: &Change| change.method == Method::Balloon && change.grows();
    changes.filter(grows).map(|change| change.to.value()).collect()
}

#[test]
fn with_every_policy_a_guest_grows_by_half_after_a_kill_unless_it_stays_idle() {
    for policy in POLICIES {
        for pressure_event in
            [PressureEvent::Counter, PressureEvent::DropFrom(8000), PressureEvent::Spike(8000)]
        {
            let harness = || after(pressure_event, policy, Mib::gib(8));
            assert_eq!(scale_ups(harness(), 1), [12_288.0], "{policy}, {pressure_event:?}");
            assert_eq!(scale_ups(harness(), 2), [0.0; 0], "{policy}, {pressure_event:?}");
        }
    }
}

#[test]
fn a_guest_that_got_a_part_of_its_scale_up_gets_the_rest_and_no_more() {
    let mut harness = after(PressureEvent::Counter, PolicyKind::Adaptive, Mib::gib(8));
    harness.vm(101).memory.balloon.actual = Reading::known(Mib::gib(9), NOW, Source::Qemu);
    assert_eq!(scale_ups(harness, 1), [12_288.0]);
}

#[test]
fn a_job_that_left_the_reserve_free_was_not_killed() {
    for pressure_event in [PressureEvent::DropFrom(14_700), PressureEvent::Spike(14_000)] {
        let harness = after(pressure_event, PolicyKind::Adaptive, Mib::gib(15));
        assert_eq!(scale_ups(harness, 1), [0.0; 0], "{pressure_event:?}");
    }
}

#[test]
fn a_drop_is_no_kill_if_the_guest_counts_its_kills() {
    let mut harness = Harness::with_vms([holding(101, Mib::gib(8), 8000)]);
    harness.vm(101).memory.killed = Some(0);
    harness.tick();
    harness.vm(101).memory.need = memory_need(3000);
    assert_eq!(scale_ups(harness, 1), [0.0; 0]);
}

#[test]
fn a_guest_with_a_kill_at_its_maximum_does_not_fit_until_it_has_stayed_idle() {
    for (policy, configured) in POLICIES.into_iter().flat_map(|it| [(it, 8), (it, 16)]) {
        let mut harness = after(PressureEvent::Counter, policy, Mib::gib(16));
        harness.vm(101).configured_options.balloon = Some(Mib::gib(configured));
        harness.snapshot = later(harness.snapshot, Duration::from_secs(60));
        let wants_more = |harness: &mut Harness| {
            let reason = harness.reason(101, Resource::Memory);
            matches!(reason, Reason::AtMax { .. } | Reason::AtCeiling { .. })
        };
        assert!(wants_more(&mut harness), "{policy}");
        harness.snapshot = later(harness.snapshot, Duration::from_secs(60));
        assert!(!wants_more(&mut harness), "{policy}");
    }
}

#[test]
fn the_scale_up_after_a_kill_waits_ten_minutes_for_a_busy_guest_and_for_a_reduced_one() {
    for (configured, need) in [(4, 6300), (16, 3000)] {
        let first = |minutes| {
            let mut harness = after(PressureEvent::Counter, PolicyKind::Adaptive, Mib::gib(8));
            harness.vm(101).configured_options.balloon = Some(Mib::gib(configured));
            harness.vm(101).memory.need = memory_need(need);
            scale_ups(harness, minutes).first().copied()
        };
        assert_eq!(first(9), Some(12_288.0));
        assert_ne!(first(11), Some(12_288.0));
    }
}

#[test]
fn a_job_that_has_rested_close_to_the_maximum_was_not_killed() {
    let mut harness = Harness::with_vms([holding(101, Mib::gib(16), 16_100)]);
    for _ in 0..20 {
        harness.step();
    }
    harness.vm(101).memory.need = memory_need(3000);
    let reason = harness.reason(101, Resource::Memory);
    assert!(!matches!(reason, Reason::AtMax { .. } | Reason::AtCeiling { .. }), "{reason:?}");
}

#[test]
fn a_kill_below_the_maximum_does_not_ask_for_a_higher_maximum() {
    let mut harness = after(PressureEvent::Counter, PolicyKind::Adaptive, Mib::gib(14));
    harness.snapshot.cluster.pause = None;
    harness.step();
    assert_eq!(harness.vm(101).memory.balloon.actual.get(), Some(Mib::gib(16)));
    assert_eq!(harness.reason(101, Resource::Memory), Reason::Fits);
}

#[test]
fn a_counted_kill_waits_some_seconds_for_the_confirmation_of_the_node() {
    for (minutes, expected) in [(0, &[12_288.0][..]), (1, &[])] {
        let mut harness = Harness::with_vms([holding(101, Mib::gib(8), 3000)]);
        let memory = &mut harness.vm(101).memory;
        memory.touched = Reading::known(Mib(3000), NOW, Source::Cgroup);
        memory.killed = Some(1);
        memory.need = memory_need(3000).map(|mut need| {
            need.out_of_memory = true;
            need
        });
        assert_eq!(harness.step().changes, []);
        let memory = &mut harness.vm(101).memory;
        (memory.need, memory.peak) = (memory_need(3000), Some(Mib::gib(8)));
        assert_eq!(scale_ups(harness, minutes), expected);
    }
}

#[test]
fn a_value_that_was_set_by_hand_does_not_prevent_the_scale_up_after_a_kill() {
    for pressure_event in
        [PressureEvent::Counter, PressureEvent::DropFrom(8000), PressureEvent::Spike(8000)]
    {
        let mut harness = after(pressure_event, PolicyKind::Adaptive, Mib::gib(8));
        let own = harness.profile();
        own.hand_hold = Duration::from_secs(3600);
        harness.by_hand(SizeOption::Balloon, Some(10_240), Some(8192));
        assert_eq!(scale_ups(harness, 1), [12_288.0], "{pressure_event:?}");
    }
}

#[test]
fn a_used_up_budget_does_not_prevent_the_scale_up_after_a_kill() {
    for pressure_event in
        [PressureEvent::Counter, PressureEvent::DropFrom(8000), PressureEvent::Spike(8000)]
    {
        let used_up = with_budget(per_day(1));
        let mut harness = after(pressure_event, PolicyKind::Adaptive, Mib::gib(8));
        (harness.settings, harness.snapshot.spent) = (used_up.settings, used_up.snapshot.spent);
        assert_eq!(scale_ups(harness, 1), [12_288.0], "{pressure_event:?}");
    }
}

#[test]
fn a_cap_on_changes_does_not_prevent_the_scale_up_after_a_kill() {
    let mut harness = Harness::with_vms([holding(101, Mib::gib(4), 3700)]);
    harness.vm(101).configured_options.memory = Mib::gib(4);
    let own = harness.profile();
    own.changes.per_hour = Some(2);
    let mut step = |free: u64| {
        let has = harness.vm(101).memory.balloon.actual.get().unwrap();
        harness.vm(101).memory.need = memory_need(has.0 - free);
        harness.snapshot = later(harness.snapshot.clone(), TICK);
        harness.step().changes.len()
    };
    assert_eq!([400, 400, 400, 3000].map(&mut step), [1, 1, 0, 1]);
}

#[test]
fn the_drop_of_a_restart_is_no_kill() {
    for (uptime, expected) in [(3600, &[12_288.0][..]), (2, &[])] {
        let mut harness = Harness::with_vms([holding(101, Mib::gib(8), 8000)]);
        harness.snapshot.cluster.pause = Some(Pause::new("root", NOW, "", false));
        harness.step();
        harness.vm(101).memory.need = memory_need(800);
        harness.vm(101).uptime = Reading::known(Duration::from_secs(uptime), NOW, Source::Proc);
        assert_eq!(scale_ups(harness, 0), expected, "{uptime}");
    }
}

#[test]
fn statistics_from_before_a_scale_up_cause_no_second_scale_up() {
    let mut harness = Harness::with_vms([holding(101, Mib::gib(4), 3000)]);
    let killed = memory_need(3000).map(|mut need| {
        need.out_of_memory = true;
        need
    });
    let memory = &mut harness.vm(101).memory;
    (memory.killed, memory.peak) = (Some(1), Some(Mib::gib(16)));
    memory.need = killed.clone();
    assert_eq!(harness.step().changes[0].to.value(), 6144.0);
    harness.vm(101).memory.need = killed;
    assert_eq!(harness.step().changes, []);
    harness.vm(101).memory.need = memory_need(3000);
    assert_eq!(scale_ups(harness, 1), [0.0; 0]);
}

#[test]
fn a_shortage_from_before_a_scale_up_does_not_end_the_cooldown() {
    let mut harness = Harness::with_vms([holding(101, Mib::gib(4), 4000)]);
    harness.profile().cooldown.up = Duration::from_secs(600);
    harness.profile().policy = PolicyKind::Command;
    let under_pressure = memory_need(4000).map(|mut need| {
        need.available = Some(Mib(96));
        need
    });
    let memory = &mut harness.vm(101).memory;
    (memory.need, memory.peak) = (under_pressure.clone(), Some(Mib::gib(16)));
    assert_eq!(harness.step().changes[0].to.value(), 6144.0);

    // QEMU repeats the statistics, while the policy wants still more.
    let vm = harness.vm(101);
    vm.memory.need = under_pressure;
    let (amount, asked) = (Amount::Memory(Mib::gib(8)), NOW);
    vm.answers.insert(Resource::Memory, ProgramAnswer::Wants { amount, asked });
    let reason = harness.reason(101, Resource::Memory);
    assert!(matches!(reason, Reason::CoolingDown { .. }), "{reason:?}");
}

#[test]
fn a_guest_that_is_under_pressure_grows_by_half_although_its_program_keeps_the_size() {
    let mut harness = Harness::with_vms([holding(101, Mib::gib(8), 8100)]);
    harness.profile().policy = PolicyKind::Command;
    let vm = harness.vm(101);
    vm.answers.insert(Resource::Memory, ProgramAnswer::Keeps { asked: NOW });
    vm.memory.need = memory_need(8100).map(|mut need| {
        need.available = Some(Mib(92));
        need
    });
    assert_eq!(harness.step().changes[0].to.value(), 12_288.0);
}

#[test]
fn a_drop_during_an_interruption_in_the_readings_is_no_kill() {
    for (minutes, expected) in [(1, &[12_288.0][..]), (30, &[])] {
        let mut harness = Harness::with_vms([holding(101, Mib::gib(8), 7800)]);
        harness.vm(101).uptime = Reading::known(Duration::from_secs(86_400), NOW, Source::Proc);
        harness.snapshot.cluster.pause = Some(Pause::new("root", NOW, "", false));
        harness.step();
        harness.vm(101).memory.need = memory_need(3000);
        assert_eq!(scale_ups(harness, minutes), expected);
    }
}
