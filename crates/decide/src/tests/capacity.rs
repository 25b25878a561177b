//! Tests of a node that has too little capacity for all VMs.

mod committed;
mod reclaimed;

use super::*;
use vm_autoscale_model::Reason;

#[test]
fn a_full_node_grants_nothing_but_still_shrinks() {
    let mut busy = vm(101);
    busy.cpu.usage = cpu_usage(2.0);
    busy.memory.need = memory_need(4000);
    let mut calm = vm(102);
    calm.cpu.vcpus = Reading::known(8, NOW, Source::Qemu);
    calm.cpu.usage = cpu_usage(0.5);
    calm.memory.need = memory_need(1000);
    let mut harness = Harness::with_vms([busy, calm]);
    harness.snapshot.host.cpu_used = Reading::known(Cores::from_f64(15.5), NOW, Source::Proc);
    harness.snapshot.host.memory_available = Reading::known(Mib::gib(1), NOW, Source::Proc);
    let plan = harness.tick();
    assert!(plan.changes.is_empty());
    for (verdict, resource) in plan.verdicts.iter().zip(Resource::ALL) {
        let is_full =
            matches!(&verdict.reason, Reason::HostFull { resource: full, .. } if *full == resource);
        assert!(is_full, "{verdict:?}");
    }
    let changes: Vec<_> = (0..2500)
        .flat_map(|_| harness.step().changes)
        .map(|change| (change.vm.get(), change.method, change.grows()))
        .collect();
    assert_eq!(changes[0], (102, Method::Balloon, false), "{changes:?}");
    assert!(changes.contains(&(102, Method::Vcpus, false)));
    assert!(changes.iter().all(|(vm, _, grows)| *vm == 102 && !grows));
}

#[test]
fn the_nodes_capacity_goes_by_priority_and_fairly_within_one() {
    let hungry = |id| {
        let mut vm = vm(id);
        vm.cpu.usage = wants_four();
        vm
    };
    let mut harness = Harness::with_vms([hungry(101), hungry(102), hungry(103)]);
    let mut first = harness.settings.profiles["default"].clone();
    first.priority = 200;
    harness.settings.profiles.insert("first".into(), first);
    harness.vm(103).tags = vec!["autoscale-first".into()];
    // The limit is 14.4 cores. VM 103 gets 2 of the remaining 4.4 cores first.
    harness.snapshot.host.cpu_used = Reading::known(Cores::from_f64(10.0), NOW, Source::Proc);
    let granted: Vec<_> =
        harness.tick().changes.iter().map(|c| (c.vm.get(), c.to.value())).collect();
    assert_eq!(granted, [(103, 4.0), (101, 3.0), (102, 3.0)]);
}

/// A node with this much memory left under its limits.
pub(super) fn nearly_full(vms: impl IntoIterator<Item = VmView>, left: Mib) -> Harness {
    let mut harness = Harness::with_vms(vms);
    harness.settings.host.memory_overcommit = RATIO_OF_ONE;
    let kept = harness.settings.host.reserve_memory.max(Mib(64 * 1024 / 10));
    harness.snapshot.host.memory_available = Reading::known(left + kept, NOW, Source::Proc);
    harness
}

/// A VM with this much memory, all of which it occupies. It is above its configured size.
pub(super) fn holding(id: u32, held: Mib, need: u64) -> VmView {
    let mut vm = above_its_configured_size(vm(id));
    vm.memory.balloon.actual = Reading::known(held, NOW, Source::Qemu);
    vm.memory.balloon.configured = Some(held);
    vm.memory.resident = Reading::known(held, NOW, Source::Cgroup);
    vm.memory.need = memory_need(need);
    vm
}

#[test]
fn vcpus_are_handed_out_up_to_the_ratio() {
    let mut busy = vm(101);
    busy.cpu.usage = wants_four();
    let mut limited = vm(102);
    limited.cpu.vcpus = Reading::known(8, NOW, Source::Qemu);
    limited.cpu.limit = Reading::known(Some(Cores::milli(1500)), NOW, Source::Cgroup);
    limited.cpu.usage = cpu_usage(1.2);
    let mut harness = Harness::with_vms([busy, limited]);
    harness.snapshot.host.unselected = Reading::known(
        Unselected { cores: Cores::whole(12), untouched: Mib::ZERO },
        NOW,
        Source::ConfigFile,
    );
    let grown = |harness: &mut Harness| {
        let plan = harness.tick();
        let change = plan.changes.iter().find(|change| change.vm.get() == 101);
        change.map(|change| change.to.value())
    };
    assert_eq!(grown(&mut harness), Some(4.0));
    // 15.5 of 16 CPUs are allocated: 12 to VMs that are not selected, 2 to VM 101, and 1.5 to VM 102, whose CPU limit
    // is lower than its 8 vCPUs.
    harness.settings.host.cpu_overcommit = Some(Ratio::hundredths(100));
    assert_eq!(grown(&mut harness), None);
    harness.settings.host.cpu_overcommit = Some(Ratio::hundredths(110));
    assert_eq!(grown(&mut harness), Some(4.0));
}

/// Sets the memory that is left under the limits of the node.
pub(super) fn leave(harness: &mut Harness, mib: u64) {
    let at = harness.snapshot.at;
    harness.snapshot.host.memory_available = Reading::known(Mib(KEPT + mib), at, Source::Proc);
}

/// Sets the memory that is available above the reserve. The buffer of the node is 2621 MiB.
pub(super) fn above_reserve(harness: &mut Harness, mib: u64) {
    let available = harness.settings.host.reserve_memory + Mib(mib);
    let at = harness.snapshot.at;
    harness.snapshot.host.memory_available = Reading::known(available, at, Source::Proc);
}

/// An amount above the reserve at which VMs give up memory, although the buffer is not gone.
pub(super) const LOW: u64 = 1500;

/// A tenth of 64 GiB must stay free.
const KEPT: u64 = 64 * 1024 / 10;

/// The VMs that are granted memory now.
fn granted(harness: &mut Harness) -> Vec<u32> {
    let plan = harness.tick();
    let grown = plan.changes.iter().filter(|change| change.grows());
    grown.map(|change| change.vm.get()).collect()
}

#[test]
fn a_vm_that_was_refused_grows_only_when_there_is_clearly_capacity() {
    let mut harness = nearly_full([holding(101, Mib::gib(4), 3700)], Mib::ZERO);
    assert!(granted(&mut harness).is_empty());
    let reason = |harness: &mut Harness| sentence(&harness.reason(101, Resource::Memory));
    assert_eq!(reason(&mut harness), "the node has too little free memory (0 MiB free)");
    // A gibibyte must be free beyond the step of 64 MiB.
    leave(&mut harness, 1080);
    let waits = "the node had too little free memory recently; the VM waits until 1.06 GiB are free (now 1.05 GiB)";
    assert_eq!(reason(&mut harness), waits);
    leave(&mut harness, 1090);
    assert_eq!(granted(&mut harness), [101]);
    // A VM that was granted memory can also get the last free memory.
    leave(&mut harness, 500);
    assert_eq!(granted(&mut harness), [101]);
    // So can a VM that is under memory pressure, and a VM that was refused five minutes ago.
    leave(&mut harness, 0);
    assert!(granted(&mut harness).is_empty());
    leave(&mut harness, 500);
    assert!(granted(&mut harness).is_empty());
    let calm = harness.vm(101).memory.need.clone();
    harness.vm(101).memory.need = calm.clone().map(|mut need| {
        need.pressure = true;
        need
    });
    assert_eq!(granted(&mut harness), [101]);
    harness.vm(101).memory.need = calm;
    leave(&mut harness, 0);
    assert!(granted(&mut harness).is_empty());
    for (seconds, expected) in [(290, vec![]), (10, vec![101_u32])] {
        harness.snapshot = later(harness.snapshot.clone(), Duration::from_secs(seconds));
        leave(&mut harness, 500);
        assert_eq!(granted(&mut harness), expected);
    }
}

#[test]
fn capacity_reserved_for_a_waiting_vm_goes_to_no_vm_of_equal_or_lower_priority() {
    let mut harness = nearly_full([holding(101, Mib::gib(4), 3700)], Mib::ZERO);
    assert!(granted(&mut harness).is_empty());
    let mut lower = harness.settings.profiles["default"].clone();
    lower.priority = 1;
    harness.settings.profiles.insert("lower".into(), lower);
    let mut below = holding(103, Mib::gib(4), 3700);
    below.tags = vec!["autoscale-lower".into()];
    for vm in [holding(102, Mib::gib(4), 3700), below] {
        harness.snapshot.vms.insert(vm.id, vm);
    }
    leave(&mut harness, 500);
    assert!(granted(&mut harness).is_empty());
    leave(&mut harness, 2500);
    assert_eq!(granted(&mut harness), [101, 102, 103]);
}

#[test]
fn a_vm_that_gets_no_share_of_the_capacity_has_the_reason_host_full() {
    let hungry = |id| {
        let mut vm = vm(id);
        vm.cpu.usage = cpu_usage(2.0);
        vm
    };
    let mut harness = Harness::with_vms([hungry(101), hungry(102)]);
    harness.snapshot.host.cpu_used = Reading::known(Cores::from_f64(13.0), NOW, Source::Proc);
    let plan = harness.tick();
    let reasons = plan.verdicts.iter().filter(|v| v.resource == Resource::Cpu);
    let full = reasons.filter(|v| matches!(v.reason, Reason::HostFull { .. }));
    assert_eq!((plan.changes.len(), full.count()), (1, 1));
}

#[test]
fn dimms_of_huge_pages_draw_on_their_own_pool() {
    let mut huge = vm_autoscale_fixture::with_dimms(holding(101, Mib::gib(4), 3700), 8192);
    huge.memory.balloon.device = false;
    huge.memory.total = Reading::known(Mib::gib(4), NOW, Source::Qemu);
    huge.memory.pinned = true;
    let mut harness = nearly_full([huge], Mib::ZERO);
    assert!(granted(&mut harness).is_empty());
    harness.vm(101).memory.huge_pages_free = Mib::gib(2);
    assert_eq!(granted(&mut harness), [101]);
}

#[test]
fn a_vm_that_is_bound_to_memory_nodes_grows_only_by_their_free_memory() {
    let mut harness = nearly_full([holding(101, Mib::gib(4), 3700)], Mib::gib(8));
    let free = |mib| Some(Reading::known(Mib(mib), NOW, Source::Proc));
    harness.vm(101).memory.bound_free = free(10);
    let reason = sentence(&harness.reason(101, Resource::Memory));
    assert_eq!(
        reason,
        "the NUMA nodes to which the VM is bound have too little memory (10 MiB free)"
    );
    harness.vm(101).memory.bound_free = free(128);
    assert_eq!(harness.tick().changes[0].to, Amount::Memory(Mib(4096 + 128)));
    harness.vm(101).memory.bound_free = Some(Reading::unknown("node1 is gone"));
    let reason = harness.reason(101, Resource::Memory);
    assert!(matches!(reason, Reason::Unmeasured { .. }), "{reason:?}");
}

#[test]
fn a_need_that_the_node_cannot_confirm_grows_no_vm_and_shrinks_no_other_vm() {
    // The guest has written to 1.1 of its 4 GiB.
    let mut liar = holding(101, Mib::gib(4), 4000);
    liar.memory.touched = Reading::known(Mib(1100), NOW, Source::Cgroup);
    liar.memory.need = liar.memory.need.map(|mut need| {
        (need.pressure, need.available) = (true, Some(Mib(90)));
        need
    });
    let honest = holding(102, Mib::gib(6), 2000);
    let mut harness = nearly_full([liar, honest], Mib::ZERO);
    for _ in 0..1000 {
        let plan = harness.step();
        assert!(plan.changes.iter().all(|c| c.vm.get() != 101), "{plan:?}");
        assert!(
            !plan.verdicts.iter().any(|v| matches!(v.reason, Reason::ReclaimedForNode { .. })),
            "an honest VM shrinks because of a false report"
        );
    }
    let reason = harness.reason(101, Resource::Memory);
    assert!(matches!(reason, Reason::UnconfirmedNeed { .. }), "{reason:?}");
    // The node now confirms that the guest uses the memory, so the guest grows.
    let at = harness.snapshot.at;
    harness.vm(101).memory.touched = Reading::known(Mib(4100), at, Source::Cgroup);
    leave(&mut harness, 4096);
    assert_eq!(granted(&mut harness), [101]);
}

#[test]
fn a_scale_up_that_the_capacity_cuts_short_is_one_change_and_not_one_for_each_little_that_comes_free()
 {
    let mut busy = vm(101);
    busy.cpu.usage = cpu_usage(2.0);
    busy.can.vcpus = Capability::blocked_by("the VM was started without CPU hotplug");
    busy.cpu.vcpus = Reading::known(8, NOW, Source::Qemu);
    busy.cpu.limit = Reading::known(Some(Cores::whole(2)), NOW, Source::Cgroup);
    let mut harness = Harness::with_vms([busy]);
    let own = harness.profile();
    own.cpu.method = CpuMethod::Cpulimit;
    let mut changes = Vec::new();
    for tick in 0..20 {
        let has = harness.vm(101).cpu.limit.get().flatten().unwrap_or(Cores::whole(8));
        let at = harness.snapshot.at;
        let usage = cpu_usage(has.as_f64()).value().cloned().map(|mut usage| {
            usage.throttled = Some(vm_autoscale_model::Percent::whole(50));
            usage
        });
        harness.vm(101).cpu.usage = Reading::known(usage.unwrap(), at, Source::Cgroup);
        // In each tick, a tenth of a core becomes free, and the VM uses all that it gets.
        let used = 13.4 - 0.1 * f64::from(tick) + has.as_f64() - 2.0;
        harness.snapshot.host.cpu_used = Reading::known(Cores::from_f64(used), at, Source::Proc);
        changes.extend(harness.step().changes.iter().map(|c| c.to.value()));
    }
    assert!(changes.len() <= 3, "{changes:?}");
}

/// VM 101 needs more than its 4 GiB, and grows only by DIMMs of 512 MiB.
fn needing_dimms(is_under_pressure: bool) -> VmView {
    let mut vm = vm_autoscale_fixture::with_dimms(holding(101, Mib::gib(4), 3700), 8192);
    vm.memory.balloon.device = false;
    vm.memory.configured = Mib::gib(4);
    vm.memory.total = Reading::known(Mib::gib(4), NOW, Source::Qemu);
    vm.memory.need = vm.memory.need.map(|mut need| {
        need.pressure = is_under_pressure;
        need
    });
    vm
}

#[test]
fn a_guest_that_is_under_memory_pressure_gets_the_capacity_before_a_guest_that_is_not() {
    // With 400 MiB no DIMM fits, so the other guest may use the capacity.
    for (left, grown) in [(550, vec![101_u32]), (400, vec![102])] {
        let vms = [needing_dimms(true), holding(102, Mib::gib(4), 3700)];
        assert_eq!(granted(&mut nearly_full(vms, Mib(left))), grown, "{left}");
    }
}

/// VM 101 waits for capacity for a DIMM. Then VM 102, which has a balloon, needs more too, and 1.25 GiB become free.
fn behind_a_dimm() -> Harness {
    let mut harness = nearly_full([needing_dimms(false)], Mib::ZERO);
    assert!(granted(&mut harness).is_empty());
    let second = holding(102, Mib::gib(4), 3700);
    harness.snapshot.vms.insert(second.id, second);
    leave(&mut harness, 1280);
    harness
}

#[test]
fn a_dimm_that_does_not_fit_holds_back_no_vm_of_the_same_priority() {
    assert_eq!(granted(&mut behind_a_dimm()), [102]);
}

#[test]
fn a_vm_that_waits_behind_a_higher_priority_names_the_capacity_that_the_other_vm_needs() {
    let mut harness = behind_a_dimm();
    let mut last = harness.settings.profiles["default"].clone();
    last.priority = 1;
    harness.settings.profiles.insert("last".into(), last);
    harness.vm(102).tags = vec!["autoscale-last".into()];
    let reason = sentence(&harness.reason(102, Resource::Memory));
    assert!(reason.contains("until 1.5 GiB are free (now 1.25 GiB"), "{reason}");
}
