//! Tests of the resources that count as committed to VMs, and so are no capacity for others.

use super::*;

#[test]
fn committed_memory_is_not_committed_twice() {
    let mut idle = vm(101);
    idle.memory.balloon.actual = Reading::known(Mib::gib(12), NOW, Source::Qemu);
    idle.memory.resident = Reading::known(Mib::gib(4), NOW, Source::Cgroup);
    idle.memory.need = memory_need(11 * 1024);
    let mut hungry = above_its_configured_size(vm(102));
    hungry.memory.need = memory_need(4000);
    let mut harness = Harness::with_vms([idle, hungry]);
    harness.settings.host.memory_overcommit = RATIO_OF_ONE;
    harness.snapshot.host.memory_available = Reading::known(Mib::gib(14), NOW, Source::Proc);
    assert!(matches!(harness.reason(102, Resource::Memory), Reason::HostFull { .. }));
    harness.vm(101).memory.resident = Reading::known(Mib::gib(12), NOW, Source::Cgroup);
    assert!(!harness.tick().changes.is_empty());
}

#[test]
fn the_resources_of_a_running_change_are_not_committed_twice() {
    let mut harness = Harness::with_vms([vm(101), vm(102)]);
    harness.settings.host.memory_overcommit = RATIO_OF_ONE;
    for (id, method, from, to) in [
        (101, Method::Balloon, Amount::Memory(Mib::gib(4)), Amount::Memory(Mib::gib(12))),
        (102, Method::Vcpus, Amount::vcpus(2), Amount::vcpus(6)),
    ] {
        harness.vm(id).running_changes = vec![RunningChange { method, from, to }];
    }
    let mut hungry = above_its_configured_size(vm(103));
    hungry.memory.need = memory_need(4000);
    hungry.cpu.usage = cpu_usage(2.0);
    harness.snapshot.vms.insert(hungry.id, hungry);
    // At most 14.4 cores may be used, and 6.4 GiB of memory must stay free.
    harness.snapshot.host.cpu_used = Reading::known(Cores::from_f64(10.2), NOW, Source::Proc);
    harness.snapshot.host.memory_available = Reading::known(Mib::gib(10), NOW, Source::Proc);
    for resource in Resource::ALL {
        let refused = match resource {
            Resource::Cpu => "(0.2 cores free)",
            // VM 101 will get 12 GiB, of which it occupies 4 GiB.
            Resource::Memory => "(0 MiB free; 8 GiB committed to VMs)",
        };
        let text = sentence(&harness.reason(103, resource));
        assert!(text.ends_with(refused), "{text}");
    }
    // The changes are finished: the guest has its new memory but does not occupy it yet.
    harness.vm(101).memory.balloon.actual = Reading::known(Mib::gib(12), NOW, Source::Qemu);
    harness.vm(101).running_changes.clear();
    let text = sentence(&harness.reason(103, Resource::Memory));
    assert!(text.ends_with("(0 MiB free; 8 GiB committed to VMs)"), "{text}");
    harness.vm(102).running_changes.clear();
    assert_ne!(harness.tick().changes, []);
}

#[test]
fn a_vm_with_unknown_readings_counts_with_the_most_memory_that_it_may_use() {
    let mut silent = holding(102, Mib::gib(4), 2000);
    let mut hungry = above_its_configured_size(vm(101));
    hungry.memory.need = memory_need(4000);
    let refused = |silent: &VmView, left: Mib| {
        let mut harness = nearly_full([silent.clone(), hungry.clone()], left);
        matches!(harness.reason(101, Resource::Memory), Reason::HostFull { .. })
    };
    assert!(!refused(&silent, Mib::gib(4)));
    silent.memory.balloon.actual = Reading::unknown("QEMU is busy");
    silent.memory.total = Reading::unknown("QEMU is busy");
    assert!(refused(&silent, Mib::gib(12)), "16 GiB may be used, 4 are");
    assert!(!refused(&silent, Mib::gib(13)));
    silent.memory.resident = Reading::unknown("there is no such file");
    assert!(refused(&silent, Mib::gib(16)));
    silent.power = Power::Unknown("its pid file cannot be read".into());
    assert!(refused(&silent, Mib::gib(16)));
    silent.owner = "pve2".parse().unwrap();
    assert!(!refused(&silent, Mib::gib(4)));
    silent.owner = "pve1".parse().unwrap();
    silent.power = Power::Stopped;
    assert!(!refused(&silent, Mib::gib(4)));
    (silent.unreadable, silent.power) = (Some("EIO".into()), Power::Unknown("EIO".into()));
    assert!(!refused(&silent, Mib::gib(4)), "it is counted with those that are not selected");
}

#[test]
fn the_allocations_of_unselected_vms_count_as_committed() {
    let mut hungry = above_its_configured_size(vm(101));
    hungry.memory.need = memory_need(4000);
    let mut harness = nearly_full([hungry], Mib::gib(4));
    assert_ne!(harness.tick().changes, []);
    let mut others = Unselected { cores: Cores::whole(8), untouched: Mib::gib(4) };
    let known = |others| Reading::known(others, NOW, Source::ConfigFile);
    harness.snapshot.host.unselected = known(others);
    assert_eq!(harness.tick().changes, []);
    harness.snapshot.host.unselected = Reading::unknown("VM 300: no such file");
    let why = sentence(&harness.reason(101, Resource::Memory));
    assert!(why.contains("VM 300: no such file"), "{why}");
    others.untouched = Mib::gib(3);
    harness.snapshot.host.unselected = known(others);
    assert_ne!(harness.tick().changes, []);
}

#[test]
fn a_balloon_that_is_on_its_way_is_committed_once() {
    let mut on_its_way = holding(101, Mib::gib(6), 5500);
    on_its_way.memory.balloon.configured = Some(Mib::gib(12));
    on_its_way.running_changes = vec![RunningChange {
        method: Method::Balloon,
        from: Amount::Memory(Mib::gib(4)),
        to: Amount::Memory(Mib::gib(12)),
    }];
    let mut harness = nearly_full([on_its_way, holding(102, Mib::gib(4), 3700)], Mib::gib(6));
    assert!(granted(&mut harness).is_empty());
    harness.learned = Learned::default();
    leave(&mut harness, 6 * 1024 + 512);
    assert_eq!(granted(&mut harness), [102]);
}

#[test]
fn huge_pages_are_taken_from_the_node_already() {
    let mut huge = holding(101, Mib::gib(16), 10_000);
    huge.memory.resident = Reading::known(Mib(200), NOW, Source::Cgroup);
    let hungry = holding(102, Mib::gib(4), 3700);
    let mut harness = nearly_full([huge, hungry], Mib::gib(2));
    assert!(granted(&mut harness).is_empty());
    harness.learned = Learned::default();
    harness.vm(101).memory.pinned = true;
    assert_eq!(granted(&mut harness), [102]);
}
