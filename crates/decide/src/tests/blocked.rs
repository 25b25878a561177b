//! Tests of VMs that must not be changed, with the reasons.

use super::*;
use vm_autoscale_model::{Caps, Missing, PolicyKind, Reason};

#[test]
fn every_kind_of_vm_that_is_not_ours_is_left_alone_with_its_reason() {
    type Change = fn(&mut VmView);
    let cases: [(Change, Reason); 6] = [
        (
            |vm| vm.owner = "pve2".parse().unwrap(),
            Reason::OtherNode { node: "pve2".parse().unwrap() },
        ),
        (|vm| vm.template = true, Reason::Template),
        (|vm| vm.power = Power::Stopped, Reason::NotRunning),
        (
            |vm| vm.power = Power::Suspended("io-error".into()),
            Reason::NotExecuting { state: "io-error".into() },
        ),
        (
            |vm| vm.unreadable = Some("no cores".into()),
            Reason::Unreadable { why: "no cores".into() },
        ),
        (|vm| vm.lock = Some("backup".into()), Reason::Locked { lock: "backup".into() }),
    ];
    for (change, expected) in cases {
        let mut busy = vm(101);
        busy.cpu.usage = cpu_usage(2.0);
        change(&mut busy);
        let mut harness = Harness::with_vms([busy]);
        assert_eq!(harness.reason(101, Resource::Cpu), expected);
        assert!(harness.tick().changes.is_empty());
    }
}

#[test]
fn without_quorum_or_while_paused_nothing_is_changed() {
    let mut busy = vm(101);
    busy.cpu.usage = cpu_usage(2.0);
    let mut harness = Harness::with_vms([busy]);
    harness.snapshot.cluster.quorate = Reading::known(false, NOW, Source::Proc);
    assert_eq!(harness.reason(101, Resource::Cpu), Reason::NoQuorum);
    harness.snapshot.cluster.quorate = Reading::unknown("not mounted");
    assert_eq!(
        harness.reason(101, Resource::Cpu),
        Reason::Unmeasured { why: Missing::Quorum("not mounted".into()) }
    );
    harness.snapshot.cluster.quorate = Reading::known(true, NOW, Source::Proc);
    harness.snapshot.cluster.pause =
        Some(Pause { by: "root".into(), since: NOW, reason: "".into(), cluster: true });
    assert_eq!(harness.reason(101, Resource::Cpu), Reason::Paused { by: "root".into() });
}

#[test]
fn only_the_whole_tag_or_one_with_a_profile_of_the_admin_opts_in() {
    let (mut plain, mut other, mut big) = (vm(101), vm(102), vm(103));
    plain.tags = vec!["web".into(), "autoscaler".into()];
    other.tags = vec!["autoscale-node".into()];
    big.tags = vec!["autoscale-big".into()];
    let mut harness = Harness::with_vms([plain, other, big]);
    let own = harness.settings.profiles["default"].clone();
    harness.settings.profiles.insert("big".to_owned(), own);
    let verdicts = harness.tick().verdicts;
    let managed: Vec<u32> = verdicts.iter().map(|v| v.vm.get()).collect();
    assert_eq!(managed, [103, 103]);
}

#[test]
fn unknown_is_never_a_reason_to_change() {
    let mut blind = vm(101);
    blind.cpu.vcpus = Reading::known(8, NOW, Source::Qemu);
    blind.cpu.usage = Reading::unknown("cpu.stat is gone");
    blind.memory.need = Reading::unknown("the balloon driver does not answer");
    let mut harness = Harness::with_vms([blind]);
    for _ in 0..5 {
        let plan = harness.step();
        assert!(plan.changes.is_empty());
        assert_eq!(
            plan.verdicts[0].reason,
            Reason::Unmeasured { why: Missing::Text("cpu.stat is gone".into()) }
        );
    }
}

#[test]
fn readings_that_stopped_coming_count_as_unknown() {
    let mut harness = Harness::with_vms([vm(101)]);
    harness.snapshot.at = NOW + Duration::from_secs(60);
    let Reason::Unmeasured { why } = harness.reason(101, Resource::Cpu) else { panic!() };
    assert!(why.to_string().contains("60 s old"), "{why}");
}

#[test]
fn a_cooldown_survives_a_restart_and_a_wrong_clock() {
    let mut busy = vm(101);
    busy.cpu.vcpus = Reading::known(1, NOW, Source::Qemu);
    busy.cpu.usage = cpu_usage(1.0);
    let mut harness = Harness::with_vms([busy]);
    assert_eq!(harness.step().changes.len(), 1);
    harness.vm(101).cpu.vcpus = Reading::known(1, harness.snapshot.at, Source::Qemu);
    let stored = serde_json::to_string(&harness.learned).unwrap();
    harness.learned = serde_json::from_str(&stored).unwrap();
    assert!(matches!(harness.reason(101, Resource::Cpu), Reason::CoolingDown { .. }));
    // The clock is set back by a day: the VM waits for one cooldown, not for a day.
    harness.snapshot.at = harness.snapshot.at - Duration::from_secs(86_400);
    harness.snapshot = later(harness.snapshot.clone(), Duration::ZERO);
    let Reason::CoolingDown { until } = harness.reason(101, Resource::Cpu) else { panic!() };
    assert!(until.since(harness.snapshot.at) <= Duration::from_secs(10));
}

#[test]
fn three_failures_in_a_row_open_the_breaker_and_time_closes_it() {
    let mut busy = vm(101);
    busy.cpu.usage = cpu_usage(2.0);
    let mut harness = Harness::with_vms([busy]);
    let mut opened = Vec::new();
    for _ in 0..60 {
        let plan = harness.tick();
        harness.snapshot = later(harness.snapshot.clone(), TICK);
        for change in plan.changes {
            let now = Reading::known(change.from, harness.snapshot.at, Source::Qemu);
            let outcome = Outcome::Refused("the guest did not take it".to_owned().into());
            let done = ChangeResult {
                change,
                outcome,
                now,
                at: harness.snapshot.at,
                took: Duration::ZERO,
            };
            opened.extend(harness.learned.record_outcome(&done));
        }
    }
    assert_eq!(opened.len(), 1, "one notice within five minutes");
    assert!(matches!(
        harness.reason(101, Resource::Cpu),
        Reason::BackingOff { method: Method::Vcpus, .. }
    ));
    harness.snapshot = later(harness.snapshot.clone(), Duration::from_secs(300));
    assert_eq!(harness.tick().changes.len(), 1, "tried again");
}

#[test]
fn shrinks_that_failed_do_not_delay_the_scale_up_of_a_guest_that_is_under_pressure() {
    let mut harness = Harness::with_vms([vm(101)]);
    let (id, at) = (101.try_into().unwrap(), harness.snapshot.at);
    for _ in 0..3 {
        let change = Change {
            vm: id,
            name: harness.vm(101).name.clone(),
            method: Method::Balloon,
            from: Amount::Memory(Mib::gib(5)),
            to: Amount::Memory(Mib::gib(4)),
            reason: Reason::Fits,
        };
        harness.learned.record_outcome(&ChangeResult {
            change,
            outcome: Outcome::Partial("the balloon stayed at 4.5 GiB".to_owned().into()),
            now: Reading::unknown("not read"),
            at,
            took: Duration::ZERO,
        });
    }
    let backoff = |grows| harness.learned.backs_off_until(id, Method::Balloon, grows, at);
    assert_eq!((backoff(false).is_some(), backoff(true)), (true, None));
    harness.vm(101).memory.need = memory_need(4000).map(|mut need| {
        need.available = Some(Mib(50));
        need
    });
    let plan = harness.tick();
    assert!(plan.changes.iter().any(Change::grows), "{:?}", plan.verdicts);
}

#[test]
fn a_mode_other_than_auto_shows_the_recommendation_and_changes_nothing() {
    let mut busy = vm(101);
    busy.cpu.usage = wants_four();
    let mut harness = Harness::with_vms([busy]);
    harness.profile().mode = Mode::Recommend;
    let plan = harness.tick();
    assert!(plan.changes.is_empty());
    assert_eq!(
        sentence(&plan.verdicts[0].reason),
        "uses its whole allocation (2 cores), so the agent recommends 4 cores (mode: recommend)"
    );
    assert_eq!(plan.verdicts[0].recommended, Some(Amount::Cpu(Cores::whole(4))));
}

/// Simulates a VM whose load changes every quarter of an hour. Returns the minutes at which its CPU was changed.
fn changes_of_a_swinging_load(caps: Caps, hours: u32) -> Vec<u32> {
    let mut swings = vm(101);
    swings.memory.need = Reading::unknown("not asked here");
    let mut harness = Harness::with_vms([swings]);
    let own = harness.profile();
    (own.changes, own.policy) = (caps, PolicyKind::Threshold);
    own.cpu.rule.damping.down = Duration::ZERO;
    let mut changed = Vec::new();
    for minute in 0..hours * 60 {
        let load = if minute / 15 % 2 == 0 { 0.5 } else { 6.0 };
        let has = f64::from(harness.vm(101).cpu.vcpus.get().unwrap());
        harness.vm(101).cpu.usage = cpu_usage(f64::min(load, has));
        harness.snapshot = later(harness.snapshot.clone(), Duration::from_secs(55));
        // The learned state is stored and read in each step, as in a restart.
        let stored = serde_json::to_string(&harness.learned).unwrap();
        harness.learned = serde_json::from_str(&stored).unwrap();
        changed.extend(harness.step().changes.iter().map(|_| minute));
    }
    changed
}

/// The largest number of changes in any window of `minutes` minutes.
fn most_within(changed: &[u32], minutes: u32) -> usize {
    let from = |first: &u32| {
        let within = changed.iter().filter(|at| (*first..*first + minutes).contains(at));
        within.count()
    };
    changed.iter().map(from).max().unwrap_or(0)
}

#[test]
fn caps_on_changes_hold_in_every_hour_and_day_and_over_restarts() {
    let caps = |per_hour, per_day| Caps { per_hour, per_day };
    let free = changes_of_a_swinging_load(caps(None, None), 30);
    assert!(most_within(&free, 60) > 4 && most_within(&free, 1440) > 20, "{free:?}");
    for (per_hour, per_day) in
        [(Some(2), None), (Some(4), None), (None, Some(6)), (Some(3), Some(9))]
    {
        let changed = changes_of_a_swinging_load(caps(per_hour, per_day), 30);
        let hour = most_within(&changed, 60);
        let day = most_within(&changed, 1440);
        assert!(per_hour.is_none_or(|most| hour <= most as usize), "{hour} of {per_hour:?}");
        assert!(per_day.is_none_or(|most| day <= most as usize), "{day} of {per_day:?}");
        assert!(changed.len() > 5, "it still changes: {changed:?}");
    }
}

#[test]
fn a_shrink_leaves_the_last_change_to_a_scale_up_and_shortage_waits_for_no_cap() {
    let mut busy = vm(101);
    busy.cpu.usage = wants_four();
    let mut harness = Harness::with_vms([busy]);
    harness.profile().changes.per_hour = Some(2);
    assert_eq!(harness.step().changes.len(), 1, "it grows");
    harness.vm(101).cpu.usage = cpu_usage(0.4);
    // 55 minutes: the shrink is due after 50.
    for _ in 0..660 {
        assert!(harness.step().changes.is_empty(), "a shrink would be the last one");
    }
    let reason = harness.reason(101, Resource::Cpu);
    assert!(matches!(reason, Reason::ChangeCapReached { most: 2, .. }), "{reason:?}");
    assert!(
        sentence(&reason).starts_with("the limit of 2 changes per hour delays this change until")
    );
    harness.vm(101).cpu.usage = cpu_usage(4.0);
    harness.snapshot = later(harness.snapshot.clone(), TICK);
    assert_eq!(harness.step().changes.len(), 1, "a scale-up may be the last one");
    let under_pressure = |mut need: vm_autoscale_model::MemoryNeed| {
        need.available = Some(Mib(50));
        need
    };
    for need in [4000, 5000, 6000] {
        harness.vm(101).memory.need = memory_need(need).map(under_pressure);
        harness.snapshot = later(harness.snapshot.clone(), TICK);
        assert_eq!(harness.step().changes.len(), 1, "under pressure with a need of {need}");
    }
}

#[test]
fn the_last_allowed_scale_up_restores_the_configured_memory_and_names_the_cap() {
    let mut tight = vm(101);
    tight.memory.need = memory_need(3700);
    let configured_size = Amount::Memory(tight.configured_options.memory);
    tight.configured_options.balloon = None;
    let mut harness = Harness::with_vms([tight]);
    let own = harness.profile();
    own.changes.per_day = Some(2);
    let first = harness.step().changes.remove(0);
    harness.vm(101).memory.need = memory_need(first.to.value() as u64 - 400);
    harness.snapshot = later(harness.snapshot.clone(), TICK);
    let last = harness.step().changes.remove(0);
    assert_eq!(last.to, configured_size, "{last}");
    assert!(
        sentence(&last.reason).ends_with("because changes.per_day allows no further scale-up"),
        "{last}"
    );
}

#[test]
fn a_reached_cap_does_not_keep_a_vm_below_its_original_size() {
    for (configured_size, target) in [(8, Some(Amount::vcpus(8))), (2, None)] {
        let mut busy = vm(101);
        busy.cpu.usage = wants_four();
        busy.configured_options.vcpus = Some(configured_size);
        let mut harness = Harness::with_vms([busy]);
        harness.profile().changes.per_day = Some(2);
        let state = harness.learned.state_mut(101.try_into().unwrap(), Resource::Cpu);
        state.count_change(NOW);
        state.count_change(NOW);
        assert_eq!(harness.tick().verdicts[0].target, target);
    }
}
