//! Tests of the gap below a container's hard limit, and of the time for which a container keeps its memory.

use super::starts::container;
use super::*;
use vm_autoscale_model::{ContainerView, Hold, Mode};

/// A container of 16 GiB with this `hard` limit, which may grow to 32 GiB.
fn may_grow(hard: u64) -> Harness {
    let mut harness = Harness::with_vms([container(None)]);
    harness.profile().memory.max = Some(Mib::gib(32));
    view(&mut harness).hard_limit = Some(Mib(hard));
    harness
}

fn view(harness: &mut Harness) -> &mut ContainerView {
    harness.vm(101).container.as_mut().unwrap()
}

fn has_gap(mut harness: Harness) -> bool {
    Vec::from_iter(harness.tick().gaps.into_values()) == [Mib::gib(32)]
}

#[test]
fn a_container_has_a_gap_only_while_the_agent_would_give_it_more() {
    let after = |change: fn(&mut Harness)| {
        let mut harness = may_grow(17_039);
        change(&mut harness);
        has_gap(harness)
    };
    assert!(after(|_| {}));
    assert!(after(|it| it.vm(101).lock = Some("backup".into())));
    assert!(after(|it| it.snapshot.cluster.quorate = Reading::known(false, NOW, Source::Proc)));
    assert!(!after(|it| it.profile().mode = Mode::Recommend));
    assert!(!after(|it| view(it).hard_limit = None));
    assert!(!after(|it| it.vm(101).hold = Some(Hold::Release { why: String::new() })));
}

#[test]
fn a_gap_opens_only_on_a_node_with_spare_memory_and_closes_on_a_full_one() {
    let with = |hard, available| {
        let mut harness = may_grow(hard);
        harness.snapshot.host.memory_available = Reading::known(Mib(available), NOW, Source::Proc);
        has_gap(harness)
    };
    let least = |hard| (0..64 * 1024).step_by(64).find(|available| with(hard, *available)).unwrap();
    let (opens, stays) = (least(16_384), least(17_039));
    assert!(stays > 0 && opens > stays + 655, "{opens} {stays}");
}

#[test]
fn only_memory_pressure_keeps_a_container_above_its_configured_size() {
    let is_held = |configured, under_pressure| {
        let mut vm = container(Some(NOW));
        vm.configured_options.memory = Mib::gib(configured);
        vm.container.as_mut().unwrap().under_pressure = under_pressure;
        let mut harness = Harness::with_vms([vm]);
        harness.tick();
        harness.learned.keep_memory_until(101.try_into().unwrap(), NOW).is_some()
    };
    assert!(is_held(16, None) && is_held(8, Some(NOW)));
    assert!(!is_held(8, None));
}

#[test]
fn a_container_that_waits_for_its_page_cache_gets_nothing_above_its_configured_size() {
    let grows = |need| {
        let mut harness = may_grow(16_384);
        let memory = &mut harness.vm(101).memory;
        memory.resident = Reading::known(Mib(need), NOW, Source::Cgroup);
        memory.touched = Reading::unknown("only VMs have this reading");
        memory.need = memory_need(need).map(|need| vm_autoscale_model::MemoryNeed {
            pressure: true,
            available: None,
            ..need
        });
        let changes = harness.tick().changes;
        (changes.iter()).any(|change| change.method == Method::Limit && change.grows())
    };
    assert!(grows(15_500) && !grows(4096));
}
