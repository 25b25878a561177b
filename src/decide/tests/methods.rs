//! The lever of a previous method.

use super::*;

/// A calm VM whose owner configured 8 vCPUs and no CPU limit. The agent has set `vcpus` and `limit`.
fn lowered(vcpus: u32, limit: Option<u32>, method: CpuMethod) -> Story {
    let mut vm = vm(101);
    vm.owner_settings.vcpus = Some(8);
    vm.set_by_agent = vec![Lever::Vcpus, Lever::Cpulimit];
    vm.cpu.vcpus = Reading::known(vcpus, NOW, Source::Qemu);
    vm.cpu.limit = Reading::known(limit.map(Cores::whole), NOW, Source::Cgroup);
    vm.cpu.usage = cpu_usage(0.5);
    let mut story = Story::with_vms([vm]);
    story.profile().cpu.method = method;
    story
}

/// The changes of the next two minutes.
fn changes(story: &mut Story) -> Vec<(Lever, f64)> {
    let changes = (0..24).flat_map(|_| story.step().changes);
    changes
        .map(|change| (change.lever, change.to.value()))
        .collect()
}

#[test]
fn the_previous_lever_is_raised_once_and_only_if_it_limits_the_vm() {
    for (method, limit, expected) in [
        (CpuMethod::Auto, Some(2), vec![(Lever::Cpulimit, 4.0)]),
        (CpuMethod::Vcpus, Some(2), vec![(Lever::Cpulimit, 4.0)]),
        (CpuMethod::Vcpus, Some(6), vec![]),
        (CpuMethod::Cpulimit, None, vec![(Lever::Vcpus, 8.0)]),
        (CpuMethod::Cpulimit, Some(2), vec![]),
        (CpuMethod::Off, Some(2), vec![]),
    ] {
        assert_eq!(
            changes(&mut lowered(4, limit, method)),
            expected,
            "{method:?}, {limit:?}"
        );
    }
}

#[test]
fn the_previous_lever_stays_within_the_maximum_and_the_owners_value() {
    let mut story = lowered(2, None, CpuMethod::Cpulimit);
    story.profile().cpu.max = Some(Cores::whole(5));
    assert_eq!(changes(&mut story), [(Lever::Vcpus, 5.0)]);

    let mut story = lowered(4, Some(1), CpuMethod::Vcpus);
    story.vm(101).owner_settings.cpulimit = Some(Cores::whole(3));
    assert_eq!(changes(&mut story), [(Lever::Cpulimit, 3.0)]);
}

#[test]
fn a_limit_that_the_agent_did_not_set_is_not_raised() {
    let mut story = lowered(4, Some(2), CpuMethod::Vcpus);
    story.vm(101).set_by_agent = vec![Lever::Vcpus];
    assert_eq!(changes(&mut story), []);
}
