//! Tests of the vCPUs of a guest whose load takes memory.

use super::when_needed::Node;
use super::*;
use vm_autoscale_model::{MemoryLimit, MemoryMethod};

const GIB: u64 = 1024;

/// VM 101 has 2 of 8 vCPUs and 8 GiB, of which it needs 1 GiB. It may have 16 GiB, and its balloon reaches this `ceiling` in GiB.
fn with_ceiling(ceiling: u64) -> Node {
    let mut node = Node::with(&[8]);
    node.harness.profile().cpu.max = Some(Cores::whole(8));
    node.harness.profile().memory.max = Some(Mib::gib(16));
    let vm = node.harness.vm(101);
    vm.memory.configured = Mib::gib(ceiling);
    vm.memory.total = Reading::known(Mib::gib(ceiling), NOW, Source::Qemu);
    vm.can.balloon = can(8, ceiling * GIB).balloon;
    vm.configured_options.memory = Mib::gib(ceiling);
    vm.configured_options.balloon = Some(Mib::gib(8));
    vm.configured_options.shares = Some(0);
    node
}

fn fixed_memory() -> Node {
    with_ceiling(8)
}

/// The node has this `capacity` for the VM.
fn growing_memory(capacity: u64) -> Node {
    Node { capacity, ..with_ceiling(16) }
}

fn vcpus(node: &mut Node) -> u32 {
    node.harness.vm(101).cpu.vcpus.get().unwrap()
}

/// Keeps all vCPUs busy for five minutes, with the `need` for the number of the tick and of the vCPUs. Returns the vCPUs in the end.
fn saturate(node: &mut Node, need: impl Fn(u64, u64) -> u64) -> u32 {
    for tick in 0..60 {
        let has = vcpus(node);
        node.harness.vm(101).cpu.usage = cpu_usage(has.into());
        node.needs[0] = need(tick, has.into());
        node.step();
    }
    vcpus(node)
}

/// A build with a compiler of 2 GiB for each vCPU.
fn build(_: u64, vcpus: u64) -> u64 {
    GIB + vcpus * 2 * GIB
}

fn limit(node: &mut Node) -> MemoryLimit {
    match node.harness.reason(101, Resource::Cpu) {
        Reason::VcpusFollowMemory { limit, .. } => limit,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_database_gets_all_vcpus_although_its_cache_nearly_fills_its_memory() {
    let mut node = fixed_memory();
    node.needs[0] = 7900;
    node.run(1);
    assert_eq!(saturate(&mut node, |tick, _| 7900 + tick % 2 * 80), 8);
}

#[test]
fn a_cache_that_has_filled_under_a_moderate_load_did_not_come_with_the_next_one() {
    let mut node = fixed_memory();
    node.harness.vm(101).cpu.vcpus = Reading::known(4, NOW, Source::Qemu);
    node.harness.vm(101).cpu.usage = cpu_usage(3.0);
    node.needs[0] = 7 * GIB;
    node.run(11);
    assert_eq!(saturate(&mut node, |_, _| 7 * GIB), 8);
}

#[test]
fn the_memory_of_a_boot_did_not_come_with_the_load() {
    let mut node = fixed_memory();
    node.harness.vm(101).cpu.is_booting = true;
    saturate(&mut node, |tick, _| GIB + tick.min(6) * GIB);
    node.harness.vm(101).cpu.is_booting = false;
    assert_eq!(saturate(&mut node, |_, _| 7 * GIB), 8);
}

#[test]
fn a_build_gets_as_many_vcpus_as_its_compilers_have_memory() {
    let mut node = fixed_memory();
    assert_eq!(saturate(&mut node, build), 3);
    assert_eq!(limit(&mut node), MemoryLimit::Guest);

    let mut node = growing_memory(56 * GIB);
    assert_eq!(saturate(&mut node, build), 7);
    assert_eq!(limit(&mut node), MemoryLimit::Guest);

    let mut node = growing_memory(11 * GIB);
    assert_eq!(saturate(&mut node, build), 4);
    assert_eq!(limit(&mut node), MemoryLimit::Node);

    let small_compilers = |_, vcpus| GIB + vcpus * 500;
    assert_eq!(saturate(&mut fixed_memory(), small_compilers), 8);
}

#[test]
fn vcpus_wait_for_compilers_that_are_still_taking_their_memory() {
    let slowly = |tick: u64, vcpus| GIB + vcpus * (256 * (tick + 1)).min(2 * GIB);
    assert_eq!(saturate(&mut fixed_memory(), slowly), 3);
}

#[test]
fn a_new_vcpu_counts_with_a_compiler_before_that_has_started() {
    let late = |tick, vcpus| build(tick, if tick < 6 { 2 } else { vcpus });
    assert_eq!(saturate(&mut fixed_memory(), late), 3);
}

#[test]
fn a_load_whose_memory_does_not_grow_with_its_vcpus_gets_them_step_by_step() {
    assert_eq!(saturate(&mut fixed_memory(), |_, _| 5 * GIB), 8);
}

#[test]
fn a_new_load_waits_a_few_seconds_for_a_reading_of_its_memory() {
    let mut node = fixed_memory();
    let harness = &mut node.harness;
    harness.tick();
    let old = harness.vm(101).memory.need.clone();
    let mut reason_after = |seconds| {
        harness.vm(101).cpu.usage = cpu_usage(2.0);
        harness.snapshot = later(harness.snapshot.clone(), Duration::from_secs(seconds));
        harness.vm(101).memory.need = old.clone();
        harness.reason(101, Resource::Cpu)
    };
    assert_eq!(reason_after(2), Reason::MemoryStillRises);
    assert!(matches!(reason_after(3).cause(), Reason::Saturated { .. }));
}

#[test]
fn the_end_of_a_compiler_does_not_end_the_build() {
    let in_turns = |tick, vcpus| {
        if tick % 6 >= 4 { GIB + 200 } else { build(tick, vcpus) }
    };
    assert!(saturate(&mut fixed_memory(), in_turns) <= 3);
}

#[test]
fn a_restart_of_the_agent_does_not_make_the_memory_of_a_build_a_cache() {
    let mut node = fixed_memory();
    saturate(&mut node, build);
    let stored = serde_json::to_string(&node.harness.learned).unwrap();
    node.harness.learned = serde_json::from_str(&stored).unwrap();
    assert_eq!(saturate(&mut node, build), 3);
}

#[test]
fn the_minimum_and_the_configured_size_are_never_refused() {
    let mut node = fixed_memory();
    node.harness.profile().cpu.min = Some(Cores::whole(5));
    assert_eq!(saturate(&mut node, |_, _| 8000), 5);

    let mut node = fixed_memory();
    node.harness.vm(101).configured_options.vcpus = Some(6);
    assert_eq!(saturate(&mut node, |_, _| 8000), 6);
}

#[test]
fn memory_that_the_agent_leaves_alone_or_cannot_see_limits_no_vcpus() {
    let mut node = fixed_memory();
    node.harness.profile().memory.method = MemoryMethod::Off;
    assert_eq!(saturate(&mut node, |_, _| 7 * GIB), 8);

    let mut node = fixed_memory();
    for _ in 0..60 {
        let has = vcpus(&mut node);
        let vm = node.harness.vm(101);
        vm.cpu.usage = cpu_usage(has.into());
        vm.memory.need = Reading::unknown("the guest has no driver");
        node.harness.snapshot = later(node.harness.snapshot.clone(), Duration::ZERO);
        node.harness.step();
    }
    assert_eq!(vcpus(&mut node), 8);
}
