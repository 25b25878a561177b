//! Tests of the state that is kept when a VM or the agent starts again.

use std::collections::BTreeMap;

use super::*;
use vm_autoscale_fixture::now;
use vm_autoscale_model::{Capabilities, ContainerView, Moment, PolicyKind};

const HOUR: Duration = Duration::from_secs(3600);

/// A VM that is configured with 8 vCPUs and 16 GiB. It has 2 vCPUs and 4 GiB and needs no more. It was started half a
/// minute ago.
fn just_started() -> Harness {
    let mut small = vm(101);
    small.cpu.usage = cpu_usage(1.0);
    small.configured_options.vcpus = None;
    small.uptime = Reading::known(Duration::from_secs(30), NOW, Source::Proc);
    Harness::with_vms([small])
}

#[test]
fn a_vm_that_is_started_with_a_reduced_size_gets_its_own_back_first() {
    let mut harness = just_started();
    for resource in [Resource::Cpu, Resource::Memory] {
        harness.learned.start_cool_down(101.try_into().unwrap(), resource, NOW - HOUR);
    }
    let text = sentence(&harness.reason(101, Resource::Cpu));
    assert!(
        text.starts_with("the VM was just started, so it grows towards its configured size"),
        "{text}"
    );
    let given: Vec<Amount> = harness.step().changes.iter().map(|change| change.to).collect();
    assert!(given.contains(&Amount::vcpus(8)), "{given:?}");
    assert!(given.contains(&Amount::Memory(Mib::gib(16))), "{given:?}");
    // After this change, the need decides about the size.
    assert!(harness.step().changes.is_empty());
    assert!(!matches!(harness.reason(101, Resource::Cpu), Reason::JustStarted));
}

#[test]
fn a_vm_from_another_node_gets_its_own_size_only_if_it_boots_with_a_size_of_the_agent() {
    for (resumed, set_by_agent, vcpus) in
        [(false, vec![Method::Vcpus], 8), (true, vec![Method::Vcpus], 2), (false, vec![], 2)]
    {
        let mut harness = just_started();
        harness.vm(101).resumed = resumed;
        harness.vm(101).set_by_agent = set_by_agent;
        harness.learned.take_over(101.try_into().unwrap(), None, NOW, NOW);
        for _ in 0..3 {
            harness.step();
        }
        assert_eq!(harness.vm(101).cpu.vcpus.get(), Some(vcpus), "resumed: {resumed}");
    }
}

#[test]
fn a_vm_that_was_not_changed_before_its_start_is_left_as_the_admin_started_it() {
    let reason = just_started().reason(101, Resource::Cpu);
    assert!(!matches!(reason, Reason::JustStarted), "{reason:?}");
}

/// A container with 16 GiB, of which it needs 600 MiB, and that used all of them at the time `at`.
pub(super) fn container(at: Option<Moment>) -> VmView {
    let mut container = vm(101);
    container.can = Capabilities::none("it is a container");
    let limits = now(Amount::Memory(Mib(16)), Amount::Memory(Mib::gib(64)));
    container.can.container = BTreeMap::from([(Method::Limit, limits)]);
    container.memory.need = memory_need(600);
    container.container = squeezed(at);
    container
}

fn squeezed(at: Option<Moment>) -> Option<ContainerView> {
    Some(ContainerView { squeezed: at, growth_capacity: Mib(64), ..ContainerView::default() })
}

#[test]
fn a_container_that_is_started_with_reduced_memory_gets_its_own_back_first() {
    let mut small = container(None);
    small.memory.total = Reading::known(Mib::gib(4), NOW, Source::Cgroup);
    small.uptime = Reading::known(Duration::from_secs(30), NOW, Source::Cgroup);
    let mut harness = Harness::with_vms([small]);
    let id = 101.try_into().unwrap();
    harness.learned.start_cool_down(id, Resource::Memory, NOW - HOUR);
    let given = harness.tick().changes;
    assert_eq!(given.first().map(|change| change.to), Some(Amount::Memory(Mib::gib(16))));
}

#[test]
fn a_container_that_needed_all_its_memory_keeps_it_over_a_restart_of_the_agent() {
    let container = container(Some(NOW));
    let mut harness = Harness::with_vms([container]);
    let own = harness.profile();
    own.policy = PolicyKind::Threshold;
    own.memory.rule.damping.down = Duration::ZERO;
    harness.step();
    // The restarted agent has not measured any reclaim yet.
    harness.vm(101).container = squeezed(None);
    for _ in 0..110 {
        assert!(harness.step().changes.is_empty());
    }
    let held = harness.reason(101, Resource::Memory);
    assert!(matches!(held, Reason::MemoryInUse { .. }), "{held:?}");
    harness.snapshot = later(harness.snapshot.clone(), TICK * 10);
    let shrinks = (0..5).any(|_| {
        let plan = harness.tick();
        harness.snapshot = later(harness.snapshot.clone(), TICK);
        !plan.changes.is_empty()
    });
    assert!(shrinks, "after ten minutes");
}

#[test]
fn the_own_size_returns_only_in_the_first_five_minutes_and_within_the_maximum() {
    for (uptime, wanted) in [(299, 6), (300, 2)] {
        let mut harness = just_started();
        harness.profile().cpu.max = Some(Cores::whole(6));
        harness.vm(101).uptime = Reading::known(Duration::from_secs(uptime), NOW, Source::Proc);
        let id = harness.vm(101).id;
        harness.learned.start_cool_down(id, Resource::Cpu, NOW - HOUR);
        assert_eq!(harness.tick().verdicts[0].wanted, Some(Amount::vcpus(wanted)));
    }
}

#[test]
fn a_scale_up_that_was_cut_short_after_a_start_continues_within_the_present_maximum() {
    for (max, wanted) in [(8, 8), (6, 6)] {
        let mut harness = just_started();
        harness.profile().watch_first = HOUR;
        harness.profile().cpu.max = Some(Cores::whole(max));
        harness.vm(101).set_by_agent = vec![Method::Vcpus];
        let id = harness.vm(101).id;
        harness.learned.start_cool_down(id, Resource::Cpu, NOW - TICK * 2);
        assert_eq!(harness.tick().verdicts[0].target, Some(Amount::vcpus(wanted)));
    }
}
