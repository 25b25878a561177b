//! Tests of schedule windows. The fixture's time is a Friday, 08:00 UTC.

use super::*;
use vm_autoscale_model::{Days, Overrides, PolicyKind, Reason, TimeOfDay, Window};

const HOUR: Duration = Duration::from_secs(3600);

/// A window on Fridays from 09:00 to 17:00.
fn office(sets: Overrides) -> Window {
    Window {
        name: "office".to_owned(),
        days: Days::named("fri").unwrap(),
        from: TimeOfDay::new(9, 0).unwrap(),
        to: TimeOfDay::new(17, 0).unwrap(),
        sets,
    }
}

/// A VM that needs no more than it has. During office hours, `sets` applies.
fn harness(sets: Overrides) -> Harness {
    let mut content = vm(101);
    content.cpu.usage = cpu_usage(1.5);
    let mut harness = Harness::with_vms([content]);
    let own = harness.profile();
    own.schedule = vec![office(sets)];
    harness
}

fn pass(harness: &mut Harness, span: Duration) {
    harness.snapshot = later(harness.snapshot.clone(), span);
}

#[test]
fn a_higher_minimum_is_reached_as_soon_as_its_window_opens_and_the_reason_names_it() {
    let mut harness = harness(Overrides {
        cpu_min: Some(Cores::whole(4)),
        memory_min: Some(Mib::gib(8)),
        ..Overrides::default()
    });
    assert!(harness.step().changes.is_empty(), "it is 08:00");
    pass(&mut harness, HOUR);
    let plan = harness.step();
    let to: Vec<Amount> = plan.changes.iter().map(|change| change.to).collect();
    assert_eq!(to, [Amount::Memory(Mib::gib(8)), Amount::Cpu(Cores::whole(4))]);
    let text = sentence(&plan.changes[1].reason);
    assert_eq!(
        text,
        "the allocation is outside the limits 4 cores to 8 cores of the schedule's window office"
    );
    assert_eq!(plan.verdicts[0].min, Some(Amount::Cpu(Cores::whole(4))));
    assert_eq!(plan.verdicts[0].windows[0].until, NOW + HOUR * 9);
}

#[test]
fn a_minimum_waits_for_no_cooldown() {
    let mut harness = harness(Overrides { cpu_min: Some(Cores::whole(6)), ..Overrides::default() });
    harness.profile().cooldown.up = HOUR;
    pass(&mut harness, HOUR - TICK);
    harness.vm(101).cpu.usage = wants_four();
    pass(&mut harness, Duration::ZERO);
    assert_eq!(harness.step().changes.len(), 1, "it grows right before");
    assert_eq!(harness.step().changes[0].to, Amount::Cpu(Cores::whole(6)));
}

#[test]
fn when_the_window_closes_the_vm_comes_down_as_its_policy_and_gates_say() {
    let mut harness = harness(Overrides { cpu_min: Some(Cores::whole(4)), ..Overrides::default() });
    pass(&mut harness, HOUR);
    harness.step();
    for _ in 0..700 {
        let plan = harness.step();
        assert!(plan.changes.is_empty(), "{:?}", plan.changes);
    }
    assert!(matches!(harness.reason(101, Resource::Cpu), Reason::AtMin { .. }));
    pass(&mut harness, HOUR * 8);
    assert_eq!(harness.reason(101, Resource::Cpu), Reason::Fits);
    let mut last = None;
    for _ in 0..700 {
        last = harness.step().changes.first().map(|change| change.to).or(last);
    }
    assert_eq!(last, Some(Amount::Cpu(Cores::whole(2))));
}

#[test]
fn a_lower_maximum_takes_memory_in_bounded_steps_and_never_below_the_need() {
    let mut harness = harness(Overrides {
        memory_max: Some(Mib::gib(2)),
        memory_min: Some(Mib::gib(1)),
        ..Overrides::default()
    });
    harness.vm(101).memory.balloon.actual = Reading::known(Mib::gib(8), NOW, Source::Qemu);
    pass(&mut harness, HOUR);
    for _ in 0..300 {
        for change in harness.step().changes {
            assert!(change.to.value() >= 3550.0 + 512.0, "{change:?}");
        }
    }
    let end = harness.vm(101).memory.balloon.actual.get().unwrap();
    assert!(end < Mib(4160), "came down to what is needed: {end}");
}

#[test]
fn a_backup_window_can_leave_everything_to_the_admin() {
    let mut harness = harness(Overrides { mode: Some(Mode::Observe), ..Overrides::default() });
    harness.vm(101).cpu.usage = cpu_usage(2.0);
    pass(&mut harness, HOUR);
    assert!(matches!(harness.reason(101, Resource::Cpu), Reason::NotAutomatic { .. }));
    pass(&mut harness, HOUR * 8);
    assert_eq!(harness.tick().changes.len(), 1);
}

#[test]
fn the_learned_state_outlives_a_window_with_another_policy_or_other_limits() {
    let learned = |sets: Option<Overrides>| {
        let mut harness = harness(sets.unwrap_or_default());
        pass(&mut harness, HOUR * 9 - TICK * 900);
        let mut histories = Vec::new();
        for tick in 0..1200 {
            harness.vm(101).cpu.usage = cpu_usage(if tick % 36 < 12 { 1.9 } else { 0.5 });
            pass(&mut harness, Duration::ZERO);
            histories.push(harness.step().changes);
        }
        histories.split_off(905)
    };
    let other_limits = Overrides {
        memory_max: Some(Mib::gib(32)),
        cpu_max: Some(Cores::whole(7)),
        ..Overrides::default()
    };
    assert_eq!(learned(Some(other_limits)), learned(None));
    let mut harness =
        harness(Overrides { policy: Some(PolicyKind::Threshold), ..Overrides::default() });
    for _ in 0..30 {
        harness.step();
    }
    let before =
        serde_json::to_value(&harness.learned).unwrap()["vms"]["101"]["cpu"]["policy"].clone();
    pass(&mut harness, HOUR);
    harness.step();
    let within = serde_json::to_value(&harness.learned).unwrap()["vms"]["101"]["cpu"].clone();
    assert!(before["window"].is_object() && within["policy"]["threshold"].is_object());
    assert_eq!(within["parked"], before);
}

#[test]
fn the_outlook_announces_no_size_below_the_minimum_of_an_open_window() {
    for (vcpus, expected) in [(4, None), (8, Some(Amount::vcpus(4)))] {
        let mut harness =
            harness(Overrides { cpu_min: Some(Cores::whole(4)), ..Overrides::default() });
        harness.vm(101).cpu.vcpus = Reading::known(vcpus, NOW, Source::Qemu);
        pass(&mut harness, HOUR);
        let outlook = harness.tick().verdicts.remove(0).outlook.unwrap();
        assert_eq!(outlook.shrink.map(|shrink| shrink.to), expected);
    }
}

#[test]
fn a_minimum_above_the_ceiling_of_the_balloon_plugs_dimms() {
    let mut harness = harness(Overrides { memory_min: Some(Mib::gib(8)), ..Overrides::default() });
    *harness.vm(101) = super::methods::hungry(2000);
    assert_eq!(harness.step().changes, []);
    pass(&mut harness, HOUR);
    let change = harness.tick().changes.remove(0);
    assert_eq!((change.method, change.to), (Method::Dimm, Amount::Memory(Mib::gib(8))));
}

#[test]
fn the_minimum_of_a_window_waits_for_a_cut_by_hand_but_not_for_an_increase() {
    for (from, target) in [(4, None), (1, Some(Amount::vcpus(6)))] {
        let mut harness =
            harness(Overrides { cpu_min: Some(Cores::whole(6)), ..Overrides::default() });
        harness.profile().hand_hold = HOUR * 2;
        harness.by_hand(SizeOption::Vcpus, Some(from), Some(2));
        harness.step();
        pass(&mut harness, HOUR);
        assert_eq!(harness.tick().verdicts[0].target, target, "from {from}");
    }
}

#[test]
fn the_outlook_uses_the_minimum_at_the_time_of_the_shrink() {
    // The shrink is due 30 minutes after the first tick.
    for (minutes, min, expected) in [(0, 4, Some(2)), (50, 4, Some(4)), (50, 8, None)] {
        let mut harness =
            harness(Overrides { cpu_min: Some(Cores::whole(min)), ..Overrides::default() });
        harness.vm(101).cpu.vcpus = Reading::known(8, NOW, Source::Qemu);
        pass(&mut harness, HOUR / 60 * minutes);
        let shrink = harness.outlook(Resource::Cpu).shrink;
        assert_eq!(shrink.map(|next| next.to), expected.map(Amount::vcpus));
    }
}
