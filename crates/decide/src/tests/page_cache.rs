//! Tests of guests that depend on their page cache.

use super::capacity::{above_reserve, holding};
use super::when_needed::BUFFER;
use super::*;
use vm_autoscale_model::PolicyKind;

/// A VM with `has` GiB that needs 1000 MiB and reads heavily from its disks. Its configured size is 8 GiB.
pub(super) fn reading(id: u32, has: u64) -> VmView {
    let mut vm = holding(id, Mib::gib(has), 1000);
    (vm.configured_options.memory, vm.configured_options.balloon) = (Mib::gib(8), None);
    vm.memory.cache_misses = Some(Mib(40));
    vm
}

/// The new memory sizes within the next `minutes`, in MiB.
fn sizes(harness: &mut Harness, minutes: u64) -> Vec<f64> {
    let ticks = 0..minutes * 60 / TICK.as_secs();
    let changes = ticks.flat_map(|_| harness.step().changes);
    let of_memory = changes.filter(|change| change.method == Method::Balloon);
    of_memory.map(|change| change.to.value()).collect()
}

/// A node with `spare` MiB beyond its buffer.
fn with_spare(vms: impl IntoIterator<Item = VmView>, spare: u64) -> Harness {
    let mut harness = Harness::with_vms(vms);
    above_reserve(&mut harness, BUFFER + 1 + spare);
    harness
}

const NO_CHANGE: [f64; 0] = [];

#[test]
fn with_every_policy_a_cache_grows_by_half_up_to_the_configured_size_and_stays() {
    for policy in [PolicyKind::Adaptive, PolicyKind::Threshold, PolicyKind::Command] {
        let mut harness = Harness::with_vms([reading(101, 4)]);
        harness.profile().policy = policy;
        assert_eq!(sizes(&mut harness, 300), [6144.0, 8192.0], "{policy}");
    }
}

#[test]
fn a_cache_gets_no_memory_that_the_agent_has_not_taken() {
    let cases: [fn(&mut VmView); 3] = [
        |vm| vm.configured_options.memory = Mib::gib(4),
        |vm| {
            (vm.configured_options.balloon, vm.configured_options.shares) =
                (Some(Mib::gib(4)), Some(0))
        },
        |vm| vm.memory.balloon.shares = None,
    ];
    for configure in cases {
        let mut harness = Harness::with_vms([reading(101, 4)]);
        configure(harness.vm(101));
        assert_eq!(sizes(&mut harness, 300), NO_CHANGE);
    }
    let mut above = Harness::with_vms([reading(101, 12)]);
    assert_eq!(sizes(&mut above, 300).last(), Some(&8192.0));
}

#[test]
fn a_cache_stays_for_three_hours_after_its_reads_and_for_a_day_if_a_shrink_caused_them() {
    let mut harness = Harness::with_vms([reading(101, 8)]);
    sizes(&mut harness, 240);
    harness.vm(101).memory.cache_misses = Some(Mib(1));
    let reason = harness.reason(101, Resource::Memory);
    assert!(matches!(reason, Reason::KeepsCache { .. }), "{reason:?}");
    let rule = vm_autoscale_present::cache_rule(&reason).unwrap();
    assert!(rule.contains("for three hours") && rule.contains("for a day"), "{rule}");
    assert_eq!(sizes(&mut harness, 179), NO_CHANGE);
    assert_ne!(sizes(&mut harness, 2), NO_CHANGE);

    harness.vm(101).memory.cache_misses = Some(Mib(40));
    assert_eq!(sizes(&mut harness, 2).last(), Some(&8192.0));
    harness.vm(101).memory.cache_misses = None;
    assert_eq!(sizes(&mut harness, 24 * 60 - 1), NO_CHANGE);
    assert_ne!(sizes(&mut harness, 2), NO_CHANGE);
}

#[test]
fn two_caches_share_the_spare_memory() {
    let mut harness = with_spare([reading(101, 4), reading(102, 4)], 0);
    assert_eq!(sizes(&mut harness, 30), NO_CHANGE);
    assert_eq!(harness.reason(101, Resource::Memory), Reason::NoMemoryForCache);
    above_reserve(&mut harness, BUFFER + 2100);
    let changes = harness.step().changes;
    let grown = changes.iter().filter(|change| change.method == Method::Balloon);
    let grown: Vec<f64> = grown.map(|change| change.to.value()).collect();
    assert_eq!(grown, [5120.0; 2]);
}

#[test]
fn a_need_is_served_before_a_cache_of_the_same_tick() {
    let mut needy = holding(102, Mib::gib(8), 8190);
    needy.configured_options.balloon = None;
    let mut harness = with_spare([reading(101, 4), needy], 4096);
    let changes = harness.step().changes;
    let changes: Vec<_> = changes.iter().map(|c| (c.vm.get(), c.to.value())).collect();
    assert_eq!(changes, [(102, 12_288.0)]);
}

#[test]
fn a_cache_leaves_a_reserve_on_the_numa_nodes_of_its_vm() {
    let mut harness = Harness::with_vms([reading(101, 4)]);
    harness.vm(101).memory.bound_free = Some(Reading::known(Mib(2200), NOW, Source::Proc));
    assert_eq!(harness.reason(101, Resource::Memory), Reason::NoMemoryForCache);
}

#[test]
fn a_node_below_its_reserve_keeps_no_cache() {
    let mut harness = Harness::with_vms([reading(101, 8)]);
    assert_eq!(sizes(&mut harness, 240), NO_CHANGE);
    harness.snapshot.host.memory_available =
        Reading::known(Mib::gib(1), harness.snapshot.at, Source::Proc);
    assert_eq!(sizes(&mut harness, 1).first(), Some(&6784.0));
}

#[test]
fn a_cache_that_has_just_grown_is_reduced_on_a_full_node() {
    let mut harness = Harness::with_vms([reading(101, 6)]);
    above_reserve(&mut harness, 400);
    harness.profile().cooldown.down = Duration::from_secs(300);
    assert_eq!(sizes(&mut harness, 240), NO_CHANGE);
    above_reserve(&mut harness, 5000);
    assert_eq!(sizes(&mut harness, 1), [8192.0]);

    harness.vm(101).memory.resident =
        Reading::known(Mib::gib(8), harness.snapshot.at, Source::Cgroup);
    harness.snapshot.host.memory_available = Reading::known(Mib::gib(1), NOW, Source::Proc);
    harness.snapshot = later(harness.snapshot, TICK);
    let reason = harness.reason(101, Resource::Memory);
    assert!(matches!(reason, Reason::ReclaimedForNode { .. }), "{reason:?}");
}

#[test]
fn a_balloon_of_zero_is_no_limit_for_the_cache() {
    let mut vm = reading(101, 4);
    (vm.configured_options.balloon, vm.configured_options.shares) = (Some(Mib::ZERO), Some(0));
    let mut harness = Harness::with_vms([vm]);
    assert_eq!(sizes(&mut harness, 10).last(), Some(&8192.0));
}

#[test]
fn the_last_allowed_scale_up_of_a_cache_also_gets_only_spare_memory() {
    let mut harness = with_spare([reading(101, 2)], 8192);
    let own = harness.profile();
    own.changes.per_day = Some(2);
    assert_eq!(harness.step().changes.len(), 1);
    above_reserve(&mut harness, BUFFER);
    assert_eq!(sizes(&mut harness, 10), NO_CHANGE);
    assert_eq!(harness.reason(101, Resource::Memory), Reason::NoMemoryForCache);
}

#[test]
fn a_vm_above_its_configured_size_shrinks_only_to_that_size_while_it_keeps_its_cache() {
    let mut harness = Harness::with_vms([reading(101, 10)]);
    assert_eq!(sizes(&mut harness, 300), [8192.0]);
}

#[test]
fn a_scale_up_for_the_need_is_not_treated_as_a_scale_up_for_the_cache() {
    let mut harness = Harness::with_vms([reading(101, 4)]);
    harness.vm(101).memory.need = memory_need(3800);
    let reason = harness.reason(101, Resource::Memory);
    assert!(matches!(reason, Reason::NeedsMore { .. }), "{reason:?}");
}

#[test]
fn a_cache_at_the_maximum_asks_for_no_more() {
    let mut harness = Harness::with_vms([reading(101, 4)]);
    harness.profile().memory.max = Some(Mib::gib(4));
    assert_eq!(harness.reason(101, Resource::Memory), Reason::Fits);
}
