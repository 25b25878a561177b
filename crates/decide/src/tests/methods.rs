//! The lever of a previous method.

use super::*;
use vm_autoscale_fixture::now;
use vm_autoscale_model::{Capabilities, LeverObstacle, MemoryMethod};

/// A VM whose owner configured 6 of 8 vCPUs and no CPU limit. The agent has set 4 vCPUs and a limit of 2 cores.
fn lowered(method: CpuMethod) -> Story {
    let mut vm = vm(101);
    vm.owner_settings.vcpus = Some(6);
    vm.set_by_agent = vec![Lever::Vcpus, Lever::Cpulimit];
    vm.cpu.vcpus = Reading::known(4, NOW, Source::Qemu);
    vm.cpu.limit = Reading::known(Some(Cores::whole(2)), NOW, Source::Cgroup);
    let mut story = Story::with_vms([vm]);
    story.profile().cpu.method = method;
    story
}

/// The cores that the VM can use after four hours in which it wants `demand`.
fn cores_after(story: &mut Story, demand: f64) -> f64 {
    let mut has = 0.0;
    for _ in 0..4 * 3600 / TICK.as_secs() {
        let cpu = &mut story.vm(101).cpu;
        has = f64::from(cpu.vcpus.get().unwrap()).min(cpu.limit.get().flatten().unwrap().as_f64());
        cpu.usage = cpu_usage(demand.min(has));
        story.snapshot = later(story.snapshot.clone(), Duration::ZERO);
        story.step();
    }
    has
}

#[test]
fn a_busy_vm_grows_by_the_previous_lever_up_to_its_owners_limit_and_its_maximum() {
    for (method, max, owners_limit, expected) in [
        (CpuMethod::Auto, 8, None, 8.0),
        (CpuMethod::Vcpus, 8, None, 8.0),
        (CpuMethod::Vcpus, 3, None, 3.0),
        (CpuMethod::Vcpus, 8, Some(5), 5.0),
        (CpuMethod::Cpulimit, 8, None, 6.0),
        (CpuMethod::Cpulimit, 5, None, 5.0),
        (CpuMethod::Off, 8, None, 2.0),
    ] {
        let mut story = lowered(method);
        story.profile().cpu.max = Some(Cores::whole(max));
        story.vm(101).owner_settings.cpulimit = owners_limit.map(Cores::whole);
        assert_eq!(
            cores_after(&mut story, 16.0),
            expected,
            "{method:?}, {max}, {owners_limit:?}"
        );
    }
}

#[test]
fn a_calm_vm_shrinks_only_by_the_present_lever() {
    let mut story = lowered(CpuMethod::Cpulimit);
    assert_eq!(cores_after(&mut story, 0.1), 1.0);
    assert_eq!(story.vm(101).cpu.vcpus.get(), Some(4));

    let mut story = lowered(CpuMethod::Vcpus);
    assert_eq!(cores_after(&mut story, 0.1), 2.0);
    assert_eq!(
        story.reason(101, Resource::Cpu),
        LeverObstacle::PreviousMethod.into()
    );
}

#[test]
fn the_balloon_of_a_vm_that_has_enough_memory_stays() {
    let mut story = Story::with_vms([vm(101)]);
    story.vm(101).set_by_agent = vec![Lever::Balloon];
    story.profile().memory.method = MemoryMethod::Dimm;
    let plan = story.tick();
    assert_eq!(
        (plan.verdicts[1].lever, plan.changes),
        (Some(Lever::Balloon), vec![])
    );
}

#[test]
fn a_limit_that_the_agent_did_not_set_is_not_raised() {
    let mut story = lowered(CpuMethod::Vcpus);
    story.vm(101).set_by_agent = vec![Lever::Vcpus];
    assert_eq!(cores_after(&mut story, 16.0), 2.0);
}

#[test]
fn a_container_that_a_previous_limit_holds_at_its_maximum_is_not_called_unlimited() {
    let mut story = lowered(CpuMethod::Auto);
    story.profile().cpu.max = Some(Cores::whole(2));
    let container = story.vm(101);
    container.container = Some(Default::default());
    container.can = Capabilities::none("it is a container");
    container.can.container = [(Lever::Quota, now(Amount::vcpus(1), Amount::vcpus(4)))].into();
    container.set_by_agent = vec![Lever::Quota];
    container.cpu.usage = cpu_usage(2.0);
    let reason = story.reason(101, Resource::Cpu);
    assert!(matches!(reason, Reason::AtMax { .. }), "{reason:?}");
}

#[test]
fn the_need_behind_a_cpu_limit_is_unknown_if_all_plugged_vcpus_run_or_wait() {
    for (waiting, is_known) in [(500, true), (1000, false)] {
        let mut limited = vm(101);
        limited.cpu.limit = Reading::known(Some(Cores::whole(1)), NOW, Source::Cgroup);
        limited.cpu.usage = cpu_usage(1.0).map(|usage| CpuUsage {
            waiting: Some(Cores::milli(waiting)),
            ..usage
        });
        limited.owner_settings.cpulimit = Some(Cores::whole(1));
        let mut story = Story::with_vms([limited]);
        story.profile().cpu.max = Some(Cores::whole(8));
        let outlook = story.outlook(Resource::Cpu);
        assert_eq!(outlook.upper.is_some(), is_known, "{outlook:?}");
    }
}
