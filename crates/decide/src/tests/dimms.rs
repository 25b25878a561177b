//! Tests of DIMMs, alone and together with the balloon.

use super::methods::{hungry, memory};
use super::*;
use vm_autoscale_model::{MemoryMethod, MethodObstacle, Reason};

#[test]
fn above_the_balloons_ceiling_dimms_go_on_in_sizes_of_the_ladder() {
    let mut harness = Harness::with_vms([hungry(3700)]);
    let plan = harness.tick();
    let change = &plan.changes[0];
    assert_eq!((change.method, change.from), (Method::Dimm, memory(4096)));
    assert!(change.to.value() > 4096.0 && change.to.value() % 512.0 == 0.0, "{change:?}");
}

#[test]
fn below_its_ceiling_the_balloon_moves_first() {
    let mut vm = hungry(3000);
    vm.memory.balloon.actual = Reading::known(Mib(3072), NOW, Source::Qemu);
    let plan = Harness::with_vms([vm]).tick();
    assert_eq!((plan.changes[0].method, plan.changes[0].to), (Method::Balloon, memory(3584)));
}

#[test]
fn a_dimm_adds_to_all_memory_also_while_some_is_in_the_balloon() {
    let mut vm = hungry(3000);
    vm.memory.balloon.actual = Reading::known(Mib(3072), NOW, Source::Qemu);
    let mut harness = Harness::with_vms([vm]);
    harness.profile().memory.method = MemoryMethod::Dimm;
    let change = harness.tick().changes.remove(0);
    assert_eq!((change.method, change.from), (Method::Dimm, memory(4096)));
    assert!(change.to.value() >= 4608.0 && change.to.value() % 512.0 == 0.0, "{change:?}");
}

#[test]
fn a_scale_up_is_limited_so_that_its_page_structures_fit_the_available_guest_memory() {
    let mut vm = hungry(4000);
    vm.memory.need = memory_need(4050).map(|mut need| {
        need.available = Some(Mib(46));
        need
    });
    let change = Harness::with_vms([vm]).tick().changes.remove(0);
    // The page structures of 1.4 GiB need 23 of the 46 MiB.
    assert_eq!(change.to, memory(4096 + 1024));
}

#[test]
fn a_guest_gets_dimms_as_soon_as_it_reports_its_need() {
    let mut vm = hungry(3700);
    vm.uptime = Reading::known(Duration::from_secs(10), NOW, Source::Proc);
    let plan = Harness::with_vms([vm.clone()]).tick();
    assert_eq!(plan.changes[0].method, Method::Dimm);
    vm.memory.need = Reading::unknown("the guest's balloon driver does not answer");
    assert_eq!(Harness::with_vms([vm]).tick().changes, []);
}

#[test]
fn dimms_are_unplugged_only_when_switched_on_several_in_a_call() {
    let mut vm = hungry(1024);
    vm.memory.balloon.device = false;
    vm.memory.balloon.configured = Some(Mib::ZERO);
    vm.can.balloon = Capability::blocked_by("no balloon");
    let mut harness = Harness::with_vms([vm]);
    (0..2500).for_each(|_| drop(harness.step()));
    assert!(matches!(
        harness.reason(101, Resource::Memory),
        Reason::NoMethod { why: MethodObstacle::UnplugOff }
    ));
    // The default setting is no problem, and the outlook announces no shrink.
    let verdict = harness.tick().verdicts.remove(1);
    let problem = vm_autoscale_present::verdict_problem(&verdict, &harness.settings.host);
    assert_eq!((problem, verdict.outlook.unwrap().shrink), (None, None));
    harness.profile().memory.unplug = true;
    let plan = harness.tick();
    assert_eq!((plan.changes[0].method, plan.changes[0].to), (Method::Dimm, memory(1536)));
}

#[test]
fn memory_that_auto_ballooning_can_return_counts_towards_the_maximum() {
    for (max, total) in [(4096, None), (4900, Some(memory(4608)))] {
        let mut vm = hungry(2000);
        let balloon = &mut vm.memory.balloon;
        (balloon.configured, balloon.shares) = (Some(Mib(1024)), None);
        balloon.actual = Reading::known(Mib(2048), NOW, Source::Qemu);
        let mut harness = Harness::with_vms([vm]);
        let limits = &mut harness.profile().memory;
        (limits.method, limits.min, limits.max) =
            (MemoryMethod::Dimm, Some(Mib(4096)), Some(Mib(max)));
        assert_eq!(harness.tick().changes.first().map(|change| change.to), total);
    }
}

#[test]
fn a_pending_memory_stops_the_balloon_and_brings_no_dimms() {
    for need in [3000, 500] {
        let mut vm = hungry(need);
        vm.memory.balloon.most = Some(Mib(2048));
        let own = &mut vm.configured_options;
        (own.balloon, own.shares) = (Some(Mib(2048)), Some(0));
        vm.memory.balloon.actual = Reading::known(Mib(3072), NOW, Source::Qemu);
        let mut harness = Harness::with_vms([vm]);
        let changes = Vec::from_iter((0..2500).flat_map(|_| harness.step().changes));
        assert!(
            changes.iter().all(|change| change.method == Method::Balloon && !change.grows()),
            "{changes:?}"
        );
        let is_stopped = harness.reason(101, Resource::Memory)
            == MethodObstacle::PendingMemory(Mib(2048)).into();
        assert_eq!((is_stopped, changes.is_empty()), (need > 2048, need > 2048));
    }
}

#[test]
fn the_outlook_announces_only_shrinks_by_whole_dimms() {
    // The VM has 4 GiB, and its last two DIMMs have 1 GiB each.
    for (need, expected) in [(3000, None), (2000, Some(memory(3072)))] {
        let mut vm = hungry(need);
        vm.memory.balloon.configured = None;
        vm.can.sizes = [1024, 1536, 2048, 3072, 4096, 5120].map(Mib).into();
        let mut harness = Harness::with_vms([vm]);
        let own = &mut harness.profile().memory;
        (own.method, own.unplug) = (MemoryMethod::Dimm, true);
        let outlook = harness.tick().verdicts.remove(1).outlook.unwrap();
        assert_eq!(outlook.shrink.map(|shrink| shrink.to), expected, "{need}");
    }
}
