//! The method of a previous method.

use super::*;
use vm_autoscale_fixture::now;
use vm_autoscale_model::{Capabilities, MemoryMethod, MethodObstacle};

/// A VM that is configured with 6 of 8 vCPUs and no CPU limit. The agent has set 4 vCPUs and a limit of 2 cores.
fn lowered(method: CpuMethod) -> Harness {
    let mut vm = vm(101);
    vm.configured_options.vcpus = Some(6);
    vm.set_by_agent = vec![Method::Vcpus, Method::Cpulimit];
    vm.cpu.vcpus = Reading::known(4, NOW, Source::Qemu);
    vm.cpu.limit = Reading::known(Some(Cores::whole(2)), NOW, Source::Cgroup);
    let mut harness = Harness::with_vms([vm]);
    harness.profile().cpu.method = method;
    harness
}

/// The cores that the VM can use after four hours in which it wants `demand`.
fn cores_after(harness: &mut Harness, demand: f64) -> f64 {
    let mut has = 0.0;
    for _ in 0..4 * 3600 / TICK.as_secs() {
        let cpu = &mut harness.vm(101).cpu;
        has = f64::from(cpu.vcpus.get().unwrap()).min(cpu.limit.get().flatten().unwrap().as_f64());
        cpu.usage = cpu_usage(demand.min(has));
        harness.snapshot = later(harness.snapshot.clone(), Duration::ZERO);
        harness.step();
    }
    has
}

#[test]
fn a_busy_vm_grows_by_the_previous_method_up_to_its_configured_limit_and_its_maximum() {
    for (method, max, configured_limit, expected) in [
        (CpuMethod::Auto, 8, None, 8.0),
        (CpuMethod::Vcpus, 8, None, 8.0),
        (CpuMethod::Vcpus, 3, None, 3.0),
        (CpuMethod::Vcpus, 8, Some(5), 5.0),
        (CpuMethod::Cpulimit, 8, None, 6.0),
        (CpuMethod::Cpulimit, 5, None, 5.0),
        (CpuMethod::Off, 8, None, 2.0),
    ] {
        let mut harness = lowered(method);
        harness.profile().cpu.max = Some(Cores::whole(max));
        harness.vm(101).configured_options.cpulimit = configured_limit.map(Cores::whole);
        assert_eq!(
            cores_after(&mut harness, 16.0),
            expected,
            "{method:?}, {max}, {configured_limit:?}"
        );
    }
}

#[test]
fn a_calm_vm_shrinks_only_by_the_present_method() {
    let mut harness = lowered(CpuMethod::Cpulimit);
    assert_eq!(cores_after(&mut harness, 0.1), 1.0);
    assert_eq!(harness.vm(101).cpu.vcpus.get(), Some(4));

    let mut harness = lowered(CpuMethod::Vcpus);
    assert_eq!(cores_after(&mut harness, 0.1), 2.0);
    assert_eq!(harness.reason(101, Resource::Cpu), MethodObstacle::PreviousMethod.into());
}

#[test]
fn the_balloon_of_a_vm_that_has_enough_memory_stays() {
    let mut harness = Harness::with_vms([vm(101)]);
    harness.vm(101).set_by_agent = vec![Method::Balloon];
    harness.profile().memory.method = MemoryMethod::Dimm;
    let plan = harness.tick();
    assert_eq!((plan.verdicts[1].method, plan.changes), (Some(Method::Balloon), vec![]));
}

#[test]
fn a_limit_that_the_agent_did_not_set_is_not_raised() {
    let mut harness = lowered(CpuMethod::Vcpus);
    harness.vm(101).set_by_agent = vec![Method::Vcpus];
    assert_eq!(cores_after(&mut harness, 16.0), 2.0);
}

#[test]
fn a_container_that_a_previous_limit_holds_at_its_maximum_is_not_called_unlimited() {
    let mut harness = lowered(CpuMethod::Auto);
    harness.profile().cpu.max = Some(Cores::whole(2));
    let container = harness.vm(101);
    container.container = Some(Default::default());
    container.can = Capabilities::none("it is a container");
    container.can.container =
        [(Method::ContainerCpuLimit, now(Amount::vcpus(1), Amount::vcpus(4)))].into();
    container.set_by_agent = vec![Method::ContainerCpuLimit];
    container.cpu.usage = cpu_usage(2.0);
    let reason = harness.reason(101, Resource::Cpu);
    assert!(matches!(reason, Reason::AtMax { .. }), "{reason:?}");
}

#[test]
fn the_need_behind_a_cpu_limit_is_unknown_if_all_plugged_vcpus_run_or_wait() {
    for (waiting, is_known) in [(500, true), (1000, false)] {
        let mut limited = vm(101);
        limited.cpu.limit = Reading::known(Some(Cores::whole(1)), NOW, Source::Cgroup);
        limited.cpu.usage =
            cpu_usage(1.0).map(|usage| CpuUsage { waiting: Some(Cores::milli(waiting)), ..usage });
        limited.configured_options.cpulimit = Some(Cores::whole(1));
        let mut harness = Harness::with_vms([limited]);
        harness.profile().cpu.max = Some(Cores::whole(8));
        let outlook = harness.outlook(Resource::Cpu);
        assert_eq!(outlook.upper.is_some(), is_known, "{outlook:?}");
    }
}
