//! Tests that guests give up memory only if that frees capacity, and then quickly.

use super::*;
use vm_autoscale_fixture as fixture;
use vm_autoscale_model::{Capabilities, Change, ContainerView, RunningChange};

/// VM 102 has 16 GiB, occupies `resident` of them and has needed little for eleven minutes. Now the buffer is low.
fn calm_on_a_full_node(resident: Mib) -> Harness {
    let calm = holding(102, Mib::gib(16), 1000);
    let mut harness = nearly_full([calm], Mib::ZERO);
    let own = harness.profile();
    own.cooldown.down = Duration::from_secs(300);
    assert_eq!(given_up(&mut harness, 660), []);
    above_reserve(&mut harness, LOW);
    harness.vm(102).memory.resident = Reading::known(resident, harness.snapshot.at, Source::Cgroup);
    harness
}

/// The changes by which guests give up memory in the next `seconds`.
fn given_up(harness: &mut Harness, seconds: u64) -> Vec<Change> {
    let changes = (0..seconds / TICK.as_secs()).flat_map(|_| harness.step().changes);
    changes.filter(|change| matches!(change.reason, Reason::ReclaimedForNode { .. })).collect()
}

#[test]
fn memory_that_a_vm_has_not_touched_counts_and_goes_in_one_change() {
    for (resident, to) in [(16, 15_232), (8, 7040)] {
        let mut harness = calm_on_a_full_node(Mib::gib(resident));
        let steps = given_up(&mut harness, 5);
        assert_eq!(steps[0].to, Amount::Memory(Mib(to)));
        assert!(
            matches!(steps[0].reason, Reason::ReclaimedForNode { enough, .. } if enough.value() <= 4096.0),
            "{steps:?}"
        );
    }
}

/// A container with a CPU limit of `limit` cores that uses `used` of them.
fn container(id: u32, limit: u32, used: f64) -> VmView {
    let mut container = vm(id);
    container.can = Capabilities::none("it is a container");
    container.can.container =
        [(Method::ContainerCpuLimit, fixture::now(Amount::vcpus(1), Amount::vcpus(8)))].into();
    container.container = Some(ContainerView::default());
    container.cpu.vcpus = Reading::known(8, NOW, Source::Cgroup);
    container.cpu.limit = Reading::known(Some(Cores::whole(limit)), NOW, Source::Cgroup);
    container.cpu.usage = cpu_usage(used);
    container
}

#[test]
fn cpu_overcommit_neither_limits_a_container_nor_takes_from_one() {
    let mut busy = vm(101);
    busy.cpu = container(101, 2, 2.0).cpu;
    busy.configured_options.cpulimit = Some(Cores::whole(2));
    let mut harness = Harness::with_vms([busy, container(201, 1, 1.0), container(202, 6, 0.1)]);
    harness.profile().cpu.method = CpuMethod::Cpulimit;
    harness.settings.host.cpu_overcommit = Some(Ratio::hundredths(10));
    for _ in 0..150 {
        harness.snapshot = later(harness.snapshot, TICK);
        let plan = harness.tick();
        let changed: Vec<u32> = plan.changes.iter().map(|change| change.vm.get()).collect();
        assert_eq!(changed, [201], "{:?}", plan.verdicts);
    }
}

#[test]
fn the_running_scale_up_of_a_container_does_not_count_for_cpu_overcommit() {
    let (mut busy, mut growing) = (vm(101), container(201, 2, 2.0));
    busy.cpu.usage = wants_four();
    growing.running_changes = vec![RunningChange {
        method: Method::ContainerCpuLimit,
        from: Amount::vcpus(2),
        to: Amount::vcpus(8),
    }];
    let mut harness = Harness::with_vms([busy, growing]);
    // VMs may have four vCPUs in all.
    harness.settings.host.cpu_overcommit = Some(Ratio::hundredths(25));
    assert_eq!(granted(&mut harness), [101]);
}
