//! Tests of guests whose reports the node can or cannot confirm.

use super::*;
use vm_autoscale_model::{Missing, PolicyKind};

/// Whether the memory of VM 101 grows within a hundred ticks.
fn grows(vm: &VmView, policy: PolicyKind) -> bool {
    let mut harness = Harness::with_vms([vm.clone()]);
    harness.profile().policy = policy;
    let mut changes = (0..100).flat_map(|_| harness.step().changes);
    changes.any(|change| change.method == Method::Balloon && change.grows())
}

#[test]
fn a_guest_that_reports_killed_programs_grows_only_if_it_has_written_to_its_memory() {
    let mut vm = above_its_configured_size(vm(101));
    // The true need: a quarter of its 4 GiB.
    vm.memory.need = memory_need(1065).map(|mut need| {
        (need.available, need.out_of_memory) = (Some(Mib(3000)), true);
        need
    });
    for policy in [PolicyKind::Adaptive, PolicyKind::Threshold] {
        for (touched, peak, expected) in [
            (870, None, false),
            (870, Some(Mib(900)), false),
            (3700, None, true),
            // The killed program's memory is back with the node already.
            (870, Some(Mib(4000)), true),
        ] {
            vm.memory.touched = Reading::known(Mib(touched), NOW, Source::Cgroup);
            vm.memory.peak = peak;
            assert_eq!(grows(&vm, policy), expected, "{policy}: {touched} MiB, {peak:?}");
        }
    }
}

#[test]
fn a_report_that_the_node_cannot_check_changes_nothing() {
    let mut vm = above_its_configured_size(vm(101));
    vm.memory.need = memory_need(4000);
    vm.memory.touched = Reading::unknown("memory.stat is gone");
    assert!(!grows(&vm, PolicyKind::Adaptive));
    let why = Missing::Occupied("memory.stat is gone".to_owned());
    let reason = Harness::with_vms([vm.clone()]).reason(101, Resource::Memory);
    assert_eq!(reason, Reason::Unmeasured { why });
    // Huge pages are occupied on the node from the start, so the report needs no confirmation.
    vm.memory.pinned = true;
    assert!(grows(&vm, PolicyKind::Adaptive));
}

#[test]
fn a_need_that_the_node_cannot_confirm_prevents_a_shrink() {
    for (reported_need, shrinks) in [(1000, true), (3580, false)] {
        let mut harness = Harness::with_vms([vm(101)]);
        let memory = &mut harness.vm(101).memory;
        memory.touched = Reading::known(Mib(600), NOW, Source::Cgroup);
        memory.need = memory_need(reported_need);
        assert_eq!(harness.outlook(Resource::Memory).shrink.is_some(), shrinks);
        let mut changes = (0..4 * 3600 / TICK.as_secs()).flat_map(|_| harness.step().changes);
        assert_eq!(changes.any(|c| c.method == Method::Balloon), shrinks, "{reported_need}");
    }
}

#[test]
fn a_guest_is_believed_while_it_has_less_than_its_configured_memory() {
    let mut vm = vm(101);
    vm.memory.need = memory_need(4000);
    vm.memory.touched = Reading::known(Mib(870), NOW, Source::Cgroup);
    for (resumed, configured_size, expected) in
        [(false, 16, true), (true, 16, true), (true, 4, false)]
    {
        (vm.resumed, vm.configured_options.memory) = (resumed, Mib::gib(configured_size));
        assert_eq!(grows(&vm, PolicyKind::Adaptive), expected, "{resumed}, {configured_size} GiB");
    }
}
