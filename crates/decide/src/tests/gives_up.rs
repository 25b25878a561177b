//! Tests of calm VMs that give up memory on a full node.

use super::capacity::{LOW, above_reserve, holding, nearly_full};
use super::*;
use vm_autoscale_model::{Change, PolicyKind, Reason, VmSettings};

/// VM 102 on a full node. It has more than 9 GiB and needed little of it in the last twelve minutes. Before that it
/// needed much twice, so its peak window is long.
fn a_calm_vm_on_a_full_node() -> Harness {
    let mut harness = nearly_full([holding(102, Mib::gib(10), 9000)], Mib::ZERO);
    for (need, minutes) in [(9000, 5), (1500, 7), (9000, 1), (1500, 12)] {
        harness.vm(102).memory.need = memory_need(need);
        harness.snapshot = later(harness.snapshot.clone(), TICK);
        wait(&mut harness, minutes);
    }
    let held = harness.vm(102).memory.balloon.actual.get().unwrap();
    assert!(held > Mib::gib(9), "the peak is still in its window: {held}");
    harness
}

/// VM 101, which needs more than its 2 GiB and is below its configured size.
fn needy() -> VmView {
    let mut vm = holding(101, Mib::gib(2), 1900);
    vm.configured_options.balloon = None;
    vm
}

/// Adds a VM that needs more than it has.
fn joins(harness: &mut Harness, needy: VmView) {
    harness.snapshot.vms.insert(needy.id, needy);
    harness.snapshot = later(harness.snapshot.clone(), TICK);
}

/// Sets the policy of `vm` to `threshold`, without a window for shrinking memory.
fn under_the_classic_rule(harness: &mut Harness, vm: u32) {
    harness.vm(vm).tags = vec!["autoscale-classic".into()];
    let mut own = harness.settings.profiles["default"].clone();
    own.policy = PolicyKind::Threshold;
    own.memory.rule.damping.down = Duration::ZERO;
    harness.settings.profiles.insert("classic".into(), own);
}

fn wait(harness: &mut Harness, minutes: u64) {
    for _ in 0..minutes * 60 / TICK.as_secs() {
        harness.step();
    }
}

#[test]
fn calm_vms_are_reduced_before_a_vm_in_need_is_refused() {
    let mut harness = a_calm_vm_on_a_full_node();
    joins(&mut harness, needy());
    above_reserve(&mut harness, 0);
    let plan = harness.step();
    let given: Vec<_> = plan
        .changes
        .iter()
        .map(|change| (change.vm.get(), change.grows(), change.reason.clone()))
        .collect();
    let [(102, false, Reason::ReclaimedForNode { .. })] = given.as_slice() else {
        panic!("{:?}", plan.verdicts);
    };
    let given = plan.changes[0].from.value() - plan.changes[0].to.value();
    above_reserve(&mut harness, given as u64);
    let plan = harness.step();
    assert!(plan.changes.iter().any(|c| c.vm.get() == 101 && c.grows()), "{plan:?}");
}

#[test]
fn the_shortage_of_a_node_is_made_good_once() {
    let mut harness = a_calm_vm_on_a_full_node();
    harness.settings.host.memory_overcommit = RATIO_OF_ONE;
    joins(&mut harness, holding(103, Mib::gib(8), 1500));
    wait(&mut harness, 11);
    above_reserve(&mut harness, LOW);
    let mut freed = 0.0;
    for Change { vm, method, from, to, .. } in harness.tick().changes {
        freed += from.value() - to.value();
        harness.vm(vm.get()).running_changes = vec![RunningChange { method, from, to }];
    }
    // The rest of the buffer, in whole steps.
    assert_eq!(freed, 1152.0);
    harness.snapshot = later(harness.snapshot.clone(), TICK);
    assert_eq!(harness.tick().changes, []);
}

#[test]
fn the_least_important_are_reduced_first() {
    let mut harness = a_calm_vm_on_a_full_node();
    let mut lower = harness.settings.profiles["default"].clone();
    lower.priority = 1;
    harness.settings.profiles.insert("lower".into(), lower);
    let mut twin = harness.vm(102).clone();
    (twin.id, twin.tags) = (104.try_into().unwrap(), vec!["autoscale-lower".into()]);
    harness.learned.take_over(
        twin.id,
        harness.learned.vm_state(102.try_into().unwrap()).and_then(VmLearned::packed),
        harness.snapshot.at,
        harness.snapshot.at,
    );
    harness.snapshot.vms.insert(twin.id, twin);
    harness.snapshot = later(harness.snapshot.clone(), Duration::from_secs(60));
    harness.tick();
    harness.snapshot = later(harness.snapshot.clone(), TICK);
    above_reserve(&mut harness, LOW);
    let plan = harness.tick();
    let gave: Vec<u32> = plan.changes.iter().map(|change| change.vm.get()).collect();
    assert_eq!(gave, [104], "{:?}", plan.verdicts);
}

#[test]
fn vcpus_are_not_taken_where_the_nodes_cpu_is_used_up() {
    let mut calm = vm(102);
    calm.cpu.vcpus = Reading::known(8, NOW, Source::Qemu);
    let mut busy = vm(101);
    busy.cpu.usage = cpu_usage(2.0);
    let ratio = Some(Ratio::hundredths(100));
    for (ratio, used, gives_up) in
        [(ratio, 14.2_f64, false), (None, 13.1, false), (ratio, 8.0, true)]
    {
        let mut harness = Harness::with_vms([calm.clone(), busy.clone()]);
        harness.settings.host.cpu_overcommit = ratio;
        let others = Unselected { cores: Cores::whole(6), untouched: Mib::ZERO };
        harness.snapshot.host.unselected = Reading::known(others, NOW, Source::ConfigFile);
        let mut gave = 0;
        for tick in 0..160 {
            // The VM used 7 of its 8 vCPUs at first, so its peak window keeps all of them during the test.
            harness.vm(102).cpu.usage = cpu_usage(if tick < 20 { 7.0 } else { 4.5 });
            harness.snapshot = later(harness.snapshot.clone(), TICK);
            // The node is full in the first tick, so the request of VM 101 is refused.
            let used = if tick == 0 { used.max(14.0) } else { used };
            let at = harness.snapshot.at;
            harness.snapshot.host.cpu_used =
                Reading::known(Cores::from_f64(used), at, Source::Proc);
            let plan = harness.tick();
            let gives = |change: &&Change| matches!(change.reason, Reason::ReclaimedForNode { .. });
            gave += plan.changes.iter().filter(gives).count();
        }
        assert_eq!(gave > 0, gives_up, "{used} cores used");
    }
}

/// Applies a change of the agent to the balloon of VM 102.
fn change_balloon(harness: &mut Harness, from: Mib, to: Mib) {
    let vm = harness.vm(102);
    let change = Change {
        vm: vm.id,
        name: vm.name.clone(),
        method: Method::Balloon,
        from: Amount::Memory(from),
        to: Amount::Memory(to),
        reason: Reason::Fits,
    };
    harness.apply(&change);
}

/// Whether VM 102 gives up memory for the buffer, after `change` changed its settings and the test.
fn gives_up(change: impl FnOnce(&mut VmSettings, &mut Harness)) -> bool {
    let mut harness = a_calm_vm_on_a_full_node();
    let mut own = harness.settings.profiles["default"].clone();
    change(&mut own, &mut harness);
    harness.settings.profiles.insert("calm".into(), own);
    harness.vm(102).tags = vec!["autoscale-calm".into()];
    harness.snapshot = later(harness.snapshot.clone(), TICK);
    above_reserve(&mut harness, LOW);
    let plan = harness.tick();
    let gives = |change: &Change| change.vm.get() == 102 && !change.grows();
    plan.changes.iter().any(gives)
}

#[test]
fn only_a_vm_that_may_be_shrunk_is_reduced() {
    assert!(gives_up(|_, _| {}));
    assert!(!gives_up(|own, _| own.mode = Mode::Recommend));
    assert!(!gives_up(|own, _| own.memory.min = Some(Mib::gib(11))));
    for (hours, gives) in [(0, true), (24, false)] {
        let just_changed = |own: &mut VmSettings, harness: &mut Harness| {
            own.cooldown.down = Duration::from_secs(hours * 3600);
            let held = harness.vm(102).memory.balloon.actual.get().unwrap();
            let by_hand = held.saturating_sub(Mib(64));
            change_balloon(harness, held, by_hand);
            wait(harness, 1);
            change_balloon(harness, by_hand, held);
            wait(harness, 1);
        };
        assert_eq!(gives_up(just_changed), gives, "{hours} hours");
    }
    for (lock, gives) in [("backup", true), ("migrate", false)] {
        assert_eq!(gives_up(|_, harness| harness.vm(102).lock = Some(lock.into())), gives);
    }
}

#[test]
fn a_calm_vm_is_reduced_under_every_policy() {
    let mut harness = nearly_full([holding(102, Mib::gib(10), 3000)], Mib::ZERO);
    under_the_classic_rule(&mut harness, 102);
    wait(&mut harness, 11);
    let held = harness.vm(102).memory.balloon.actual.clone();
    assert_eq!(held.get(), Some(Mib::gib(10)), "it fits of itself");
    harness.snapshot = later(harness.snapshot.clone(), TICK);
    above_reserve(&mut harness, LOW);
    let plan = harness.tick();
    assert!(plan.changes.iter().any(|c| c.vm.get() == 102), "{plan:?}");
}

#[test]
fn a_calm_vm_is_also_reduced_when_a_scale_up_fits_only_in_part() {
    for (free, gives_up) in [(300, true), (4000, false)] {
        let mut harness = a_calm_vm_on_a_full_node();
        joins(&mut harness, needy());
        above_reserve(&mut harness, free);
        let plan = harness.tick();
        let moves = |vm| plan.changes.iter().any(|change| change.vm.get() == vm);
        assert!(moves(101), "{free} MiB free: {plan:?}");
        assert_eq!(moves(102), gives_up, "{free} MiB free");
    }
}

#[test]
fn memory_that_one_vm_returns_anyway_is_not_also_taken_from_other_vms() {
    let shrinks = |need| {
        let mut harness = a_calm_vm_on_a_full_node();
        joins(&mut harness, holding(103, Mib::gib(8), need));
        under_the_classic_rule(&mut harness, 103);
        harness.tick();
        harness.snapshot = later(harness.snapshot.clone(), TICK);
        above_reserve(&mut harness, LOW - 300);
        let plan = harness.tick();
        [102, 103].map(|vm| {
            let change = plan.changes.iter().find(|change| change.vm.get() == vm);
            change.map_or(0.0, |change| change.from.value() - change.to.value())
        })
    };
    let [alone, nothing] = shrinks(4000);
    let [with_another, given] = shrinks(800);
    assert_eq!((nothing, given), (0.0, 512.0));
    assert_eq!(with_another, alone - given);
}

#[test]
fn a_vm_that_was_under_pressure_in_the_last_ten_minutes_is_not_reduced() {
    for (minutes_ago, gives) in [(5, false), (11, true)] {
        let under_pressure = |_: &mut VmSettings, harness: &mut Harness| {
            let calm = harness.vm(102).memory.need.clone();
            harness.vm(102).memory.need = calm.clone().map(|mut need| {
                need.pressure = true;
                need
            });
            harness.step();
            harness.vm(102).memory.need = calm;
            harness.snapshot = later(harness.snapshot.clone(), TICK);
            wait(harness, minutes_ago);
        };
        assert_eq!(gives_up(under_pressure), gives, "{minutes_ago} minutes ago");
    }
}

#[test]
fn one_low_reading_is_not_enough_to_reclaim() {
    let mut harness = nearly_full([holding(102, Mib::gib(10), 1500)], Mib::ZERO);
    under_the_classic_rule(&mut harness, 102);
    above_reserve(&mut harness, LOW);
    let first = harness.tick();
    assert!(first.changes.iter().all(|change| change.vm.get() != 102));
    harness.snapshot = later(harness.snapshot.clone(), TICK);
    let second = harness.tick();
    assert!(second.changes.iter().any(|change| change.vm.get() == 102));
}
