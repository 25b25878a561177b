//! Tests of VMs that another node must be able to run.

use super::*;
use vm_autoscale_model::{FailoverFit, Missing, OtherNode, Plan, Reason};

/// Another node with `cpus` CPUs, this free memory and 8 GiB in use.
fn other(name: &str, cpus: u32, free: Mib) -> OtherNode {
    OtherNode {
        name: name.parse().unwrap(),
        cpus: Cores::whole(cpus),
        memory_total: free + Mib::gib(8),
        memory_available: free,
    }
}

/// A VM that uses all of its 2 vCPUs and nearly all of its 4 GiB. High availability can restart it on `others`.
fn busy_beside(others: impl IntoIterator<Item = OtherNode>) -> Harness {
    let mut vm = above_its_configured_size(vm(101));
    vm.fails_over = true;
    vm.cpu.usage = cpu_usage(2.0);
    vm.memory.need = memory_need(4000);
    let mut harness = Harness::with_vms([vm]);
    harness.settings.host.is_reserve_written = true;
    let others = others.into_iter().collect();
    harness.snapshot.cluster.others = Reading::known(others, NOW, Source::Pvestatd);
    harness
}

fn targets(plan: &Plan) -> Vec<(Method, Amount)> {
    plan.changes.iter().map(|c| (c.method, c.to)).collect()
}

fn nowhere(most: Amount) -> Reason {
    Reason::NoFailoverFit { most, node: "pve2".parse().unwrap() }
}

#[test]
fn a_vm_grows_only_to_the_size_that_fits_the_other_node_with_the_most_capacity() {
    let alone = busy_beside([]).tick();
    let free = busy_beside([other("pve2", 64, Mib::gib(60))]).tick();
    assert_eq!(targets(&free), targets(&alone), "the node has capacity for all");
    // 2 GiB of the other node's memory are its reserve.
    let mut harness =
        busy_beside([other("pve2", 3, Mib(2048 + 4352)), other("pve3", 2, Mib::gib(4))]);
    let bounded = [(Method::Balloon, Amount::Memory(Mib(4352))), (Method::Vcpus, Amount::vcpus(3))];
    assert_eq!(targets(&harness.tick()), bounded);
}

#[test]
fn without_capacity_elsewhere_it_stays_and_the_reason_names_the_node() {
    let mut harness = busy_beside([other("pve2", 2, Mib::gib(6))]);
    let plan = harness.tick();
    assert_eq!(plan.changes, []);
    let reasons: Vec<_> = plan.verdicts.iter().map(|v| v.reason.clone()).collect();
    let expected = [nowhere(Amount::vcpus(2)), nowhere(Amount::Memory(Mib::gib(4)))];
    assert_eq!(reasons, expected);
}

#[test]
fn a_vm_does_not_shrink_to_fit_another_node() {
    let mut harness = busy_beside([other("pve2", 1, Mib::gib(2))]);
    harness.vm(101).cpu.usage = cpu_usage(1.6);
    harness.vm(101).memory.need = memory_need(3400);
    for _ in 0..100 {
        assert_eq!(harness.step().changes, []);
    }
}

#[test]
fn the_node_that_could_take_the_rest_of_it_comes_first() {
    let large_but_small = other("pve3", 64, Mib::gib(3));
    let mut harness = busy_beside([large_but_small, other("pve2", 2, Mib::gib(60))]);
    assert_eq!(
        harness.tick().verdicts[0].reason,
        nowhere(Amount::vcpus(2)),
        "its memory would not fit on pve3"
    );
}

#[test]
fn the_setting_says_which_vms_it_holds_for() {
    let mut harness = busy_beside([other("pve2", 2, Mib::gib(6))]);
    harness.settings.host.failover_fit = FailoverFit::Off;
    assert_eq!(harness.tick().changes.len(), 2);
    harness.settings.host.failover_fit = FailoverFit::All;
    harness.vm(101).fails_over = false;
    assert_eq!(harness.tick().changes, []);
    harness.settings.host.failover_fit = FailoverFit::Ha;
    assert_eq!(harness.tick().changes.len(), 2);
}

#[test]
fn unknown_capacity_counts_as_none_but_takes_nothing_away() {
    let mut harness = busy_beside([]);
    harness.snapshot.cluster.others = Reading::unknown("it has not answered");
    let plan = harness.tick();
    assert_eq!(plan.changes, []);
    let why = Missing::OtherNodes("it has not answered".to_owned());
    assert_eq!(plan.verdicts[0].reason, Reason::Unmeasured { why });
    harness.vm(101).cpu.usage = cpu_usage(0.2);
    harness.vm(101).memory.need = memory_need(1000);
    let taken: usize = (0..1500).map(|_| harness.step().changes.len()).sum();
    assert!(taken > 0, "it may still shrink");
}

#[test]
fn a_page_cache_that_fits_no_other_node_still_grows_within_the_configured_size() {
    let mut harness = busy_beside([other("pve2", 2, Mib::gib(6))]);
    *harness.vm(101) = super::page_cache::reading(101, 4);
    harness.vm(101).fails_over = true;
    assert_eq!(targets(&harness.tick()), [(Method::Balloon, Amount::Memory(Mib::gib(6)))]);
}
