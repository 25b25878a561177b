//! Tests of the built-in settings: a VM that opts in is never worse off than before.

use super::*;
use vm_autoscale_model::{CpuMethod, VmSettings};
use vm_autoscale_present::next_change_of;

const HOUR: Duration = Duration::from_secs(3600);

/// A harness with the built-in settings and `shrink: always`.
fn by_its_tag_alone(vm: VmView) -> Harness {
    let mut harness = Harness::with_vms([vm]);
    harness.settings = Settings::default();
    harness.profile().shrink = vm_autoscale_model::Shrink::Always;
    harness
}

/// A VM with `cores` cores, all of them plugged, and this memory, as the admin configured it.
fn configured(cores: u32, memory: Mib) -> VmView {
    let mut vm = vm(101);
    vm.configured_options.max_vcpus = cores;
    vm.configured_options.vcpus = None;
    vm.configured_options.memory = memory;
    vm.can = can(cores, memory.0);
    (vm.cpu.most_vcpus, vm.cpu.configured) = (cores, cores);
    vm.cpu.vcpus = Reading::known(cores, NOW, Source::Qemu);
    vm.memory.configured = memory;
    vm.memory.total = Reading::known(memory, NOW, Source::Qemu);
    vm.memory.balloon.configured = None;
    vm.memory.balloon.shares = None;
    vm.memory.balloon.actual = Reading::known(memory, NOW, Source::Qemu);
    vm
}

/// Runs `ticks` ticks of five seconds. Returns the changes.
fn live(harness: &mut Harness, ticks: u32) -> Vec<Change> {
    (0..ticks).flat_map(|_| harness.step().changes).collect()
}

#[test]
fn nothing_is_taken_from_a_large_busy_vm() {
    let mut busy = configured(16, Mib::gib(64));
    busy.cpu.usage = cpu_usage(12.0);
    busy.memory.need = memory_need(40 * 1024);
    busy.memory.resident = busy.memory.total.clone();
    let mut harness = by_its_tag_alone(busy);
    let changes = live(&mut harness, 700);
    assert!(changes.is_empty(), "{changes:?}");
    let plan = harness.tick();
    assert_eq!(plan.verdicts[0].max, Some(Amount::vcpus(16)));
    assert_eq!(plan.verdicts[1].max, Some(Amount::Memory(Mib::gib(64))));
    assert_eq!(plan.verdicts[1].min, Some(Amount::Memory(Mib::gib(16))));
}

#[test]
fn nothing_is_taken_from_a_calm_vm_in_its_first_hour_and_the_verdict_says_until_when() {
    let mut harness = by_its_tag_alone(configured(8, Mib::gib(16)));
    harness.vm(101).memory.need = memory_need(4 * 1024);
    let changes = live(&mut harness, 700);
    assert!(changes.is_empty(), "{changes:?}");
    let begun = NOW;
    let Reason::Watching { until } = harness.reason(101, Resource::Cpu) else {
        panic!("{:?}", harness.reason(101, Resource::Cpu))
    };
    assert!(until.since(begun).abs_diff(HOUR) <= TICK * 3, "{until}");
    // A restart of the agent does not restart the watch time.
    let stored = serde_json::to_string(&harness.learned).unwrap();
    harness.learned = serde_json::from_str(&stored).unwrap();
    let taken = live(&mut harness, 100);
    assert!(taken.iter().any(|c| c.method == Method::Vcpus), "{taken:?}");
    assert!(taken.iter().all(|c| !c.grows()), "{taken:?}");
}

#[test]
fn a_scale_up_does_not_wait_for_the_first_hour() {
    let mut harness = by_its_tag_alone(vm(101));
    harness.vm(101).cpu.usage = cpu_usage(2.0);
    let grown = live(&mut harness, 10);
    assert!(grown.iter().all(Change::grows) && !grown.is_empty(), "{grown:?}");
}

#[test]
fn no_cpu_limit_is_introduced_where_there_was_none() {
    let mut fixed = configured(8, Mib::gib(16));
    fixed.can.vcpus = Capability::blocked_by("the VM was started without CPU hotplug");
    fixed.cpu.usage = cpu_usage(0.2);
    let mut harness = by_its_tag_alone(fixed.clone());
    let reason = harness.reason(101, Resource::Cpu);
    assert!(matches!(reason, Reason::NoMethod { .. }), "{reason:?}");
    assert!(live(&mut harness, 7000).iter().all(|c| c.method != Method::Cpulimit));
    // A CPU limit that the admin set moves between the configured value and the VM's cores.
    fixed.configured_options.cpulimit = Some(Cores::whole(2));
    fixed.cpu.limit = Reading::known(Some(Cores::whole(2)), NOW, Source::Cgroup);
    let mut harness = by_its_tag_alone(fixed);
    let limits = &harness.tick().verdicts[0];
    assert_eq!(limits.min, Some(Amount::vcpus(2)));
    assert_eq!(limits.max, Some(Amount::vcpus(8)));
    let changes = live(&mut harness, 9000);
    assert!(changes.iter().all(|c| c.method != Method::Cpulimit), "{changes:?}");
}

#[test]
fn a_vm_above_its_maximum_comes_down_only_as_its_need_allows() {
    let mut harness = Harness::with_vms([configured(8, Mib::gib(16))]);
    let own = harness.profile();
    own.cpu.max = Some(Cores::whole(4));
    harness.vm(101).cpu.usage = cpu_usage(6.0);
    let down = live(&mut harness, 1500);
    let least = down.iter().filter(|c| c.method == Method::Vcpus);
    let least = least.map(|c| c.to.value()).fold(8.0, f64::min);
    assert!(least >= 6.0, "it uses 6 of 8 cores: {down:?}");
    let reported = harness.reason(101, Resource::Cpu);
    assert!(matches!(reported, Reason::AtMax { .. }), "{reported:?}");
    harness.vm(101).cpu.usage = cpu_usage(1.0);
    let down = live(&mut harness, 2400);
    let last = down.iter().rfind(|c| c.method == Method::Vcpus).unwrap();
    assert!(last.to.value() <= 4.0, "{down:?}");
}

#[test]
fn a_manual_value_stays_for_an_hour_unless_the_guest_is_under_pressure() {
    let mut settings = VmSettings { watch_first: Duration::ZERO, ..VmSettings::default() };
    settings.cpu.method = CpuMethod::Vcpus;
    let mut harness = by_its_tag_alone(vm(101));
    harness.settings.profiles.insert("default".to_owned(), settings);
    let at = harness.snapshot.at;
    // The admin raised the value, so the VM does not shrink for an hour.
    harness.vm(101).cpu.vcpus = Reading::known(8, at, Source::Qemu);
    harness.vm(101).cpu.usage = cpu_usage(0.5);
    harness.by_hand(SizeOption::Vcpus, Some(2), Some(8));
    let calm = live(&mut harness, 700);
    assert!(calm.iter().all(|c| c.method != Method::Vcpus), "{calm:?}");
    let held = harness.reason(101, Resource::Cpu);
    assert!(matches!(held, Reason::HeldByHand { .. }), "{held:?}");
}

#[test]
fn a_vm_that_is_starved_at_its_own_maximum_does_not_fit() {
    let mut starved = configured(4, Mib::gib(16));
    starved.cpu.usage = cpu_usage(4.0);
    let mut harness = by_its_tag_alone(starved);
    live(&mut harness, 5);
    let verdict = &harness.tick().verdicts[0];
    let text = sentence(&verdict.reason);
    assert!(text.starts_with("at maximum, wants about 5 cores"), "{text}");
    assert!(verdict.wanted.unwrap().value() > 4.0, "{verdict:?}");
    harness.vm(101).cpu.usage = cpu_usage(3.0);
    live(&mut harness, 60);
    assert_eq!(harness.reason(101, Resource::Cpu), Reason::Fits);
}

#[test]
fn a_cpu_limit_below_one_core_is_not_raised_without_need() {
    let half = Some(Cores::milli(500));
    let mut limited = configured(4, Mib::gib(16));
    limited.can.vcpus = Capability::blocked_by("the VM was started without CPU hotplug");
    limited.configured_options.cpulimit = half;
    limited.cpu.limit = Reading::known(half, NOW, Source::Cgroup);
    limited.cpu.usage = cpu_usage(0.2);
    let mut harness = by_its_tag_alone(limited);
    let changes = live(&mut harness, 100);
    assert!(changes.is_empty(), "{changes:?}");
    let least = harness.tick().verdicts[0].min;
    assert_eq!(least, half.map(Amount::Cpu));
    let own = harness.profile();
    own.cpu.min = Some(Cores::whole(1));
    let change = live(&mut harness, 1).remove(0);
    assert!(change.to.value() >= 1.0, "{change:?}");
}

#[test]
fn a_balloon_that_proxmox_ve_moves_is_left_to_it_until_the_guest_needs_more() {
    let mut vm = configured(4, Mib::gib(16));
    vm.memory.balloon.configured = Some(Mib::gib(1));
    vm.memory.need = memory_need(1300);
    let mut harness = by_its_tag_alone(vm);
    // Proxmox VE moves the balloon, also to less than the built-in minimum. The agent does not interfere.
    for has in [16_384, 9000, 3000, 1945] {
        let at = harness.snapshot.at;
        harness.vm(101).memory.balloon.actual = Reading::known(Mib(has), at, Source::Qemu);
        let changes = live(&mut harness, 100);
        assert!(changes.is_empty(), "{has} MiB: {changes:?}");
    }
    harness.vm(101).memory.need = memory_need(1700);
    harness.snapshot = later(harness.snapshot.clone(), TICK);
    let change = live(&mut harness, 1).remove(0);
    assert!(change.grows() && matches!(change.reason, Reason::NeedRises { .. }), "{change:?}");
    // A minimum of the admin applies at once.
    let own = harness.profile();
    own.memory.min = Some(Mib::gib(8));
    let change = live(&mut harness, 1).remove(0);
    assert_eq!(change.to, Amount::Memory(Mib::gib(8)));
}

/// A calm VM with eight cores, shortly before the end of its first hour.
fn nearly_watched() -> Harness {
    let mut harness = by_its_tag_alone(configured(8, Mib::gib(16)));
    harness.vm(101).uuid = Some("first".to_owned());
    assert_eq!(live(&mut harness, 700), []);
    harness
}

#[test]
fn the_next_vm_with_the_same_number_is_watched_first_again() {
    let mut harness = nearly_watched();
    harness.vm(101).uuid = Some("second".to_owned());
    assert_eq!(live(&mut harness, 700), []);
    assert_ne!(live(&mut harness, 100), []);
}

#[test]
fn a_vm_that_opts_in_again_after_days_is_watched_first_again() {
    let mut harness = nearly_watched();
    harness.snapshot = later(harness.snapshot, HOUR * 48);
    assert_eq!(live(&mut harness, 700), []);
    assert_ne!(live(&mut harness, 100), []);
}

#[test]
fn a_migration_days_after_the_last_change_does_not_restart_the_watch() {
    let mut harness = nearly_watched();
    let (vm, written) = (101.try_into().unwrap(), harness.snapshot.at);
    let stored = harness.learned.vm_state(vm).unwrap().packed();
    harness.snapshot = later(harness.snapshot, HOUR * 48);
    harness.learned.take_over(vm, stored, written, harness.snapshot.at);
    // The policy observes the VM for half an hour.
    assert_ne!(live(&mut harness, 400), []);
}

#[test]
fn a_calm_vm_shrinks_with_every_check_interval() {
    for minutes in [1, 5, 15, 60] {
        let mut harness = by_its_tag_alone(configured(8, Mib::gib(16)));
        let interval = Duration::from_secs(minutes * 60);
        harness.settings.check_interval = interval;
        let shrinks = (0..200).any(|_| {
            harness.snapshot = later(harness.snapshot.clone(), interval);
            let changes = harness.tick().changes;
            changes.iter().any(|change| change.method == Method::Vcpus)
        });
        assert!(shrinks, "{minutes} min");
    }
}

#[test]
fn a_vm_without_a_method_that_uses_all_its_cores_is_at_its_maximum() {
    for cores in [1, 4] {
        let mut harness = by_its_tag_alone(configured(cores, Mib::gib(16)));
        harness.vm(101).can.vcpus = Capability::blocked_by("CPU hotplug is off");
        harness.vm(101).cpu.usage = cpu_usage(0.2);
        let calm = harness.reason(101, Resource::Cpu);
        assert!(matches!(calm, Reason::Fixed { .. } | Reason::NoMethod { .. }), "{calm:?}");
        harness.vm(101).cpu.usage = cpu_usage(cores.into());
        let (max, wants) = (Amount::vcpus(cores), Amount::vcpus(cores + 1));
        assert_eq!(
            harness.reason(101, Resource::Cpu),
            Reason::AtMax { max, wants, is_ceiling: true }
        );
    }
}

#[test]
fn a_vm_at_its_maximum_needs_a_power_cycle_only_if_all_its_vcpus_are_plugged() {
    for (max, expected) in [(4, false), (8, true)] {
        let mut harness = Harness::with_vms([configured(8, Mib::gib(16))]);
        let own = harness.profile();
        own.cpu.max = Some(Cores::whole(max));
        harness.vm(101).cpu.vcpus = Reading::known(max, NOW, Source::Qemu);
        harness.vm(101).cpu.usage = cpu_usage(max.into());
        let verdict = harness.tick().verdicts.remove(0);
        assert!(matches!(verdict.reason, Reason::AtMax { .. }));
        let acts_when = next_change_of(&verdict, vm_autoscale_model::GuestKind::Qemu, NOW).unwrap();
        assert_eq!(acts_when.contains("power cycled"), expected, "{acts_when}");
    }
}

#[test]
fn a_balloon_between_two_steps_is_not_outside_of_its_limits() {
    let mut harness = Harness::with_vms([super::capacity::holding(101, Mib(3000), 2700)]);
    let own = harness.profile();
    own.memory.min = Some(Mib(3000));
    let reason = harness.reason(101, Resource::Memory);
    assert!(matches!(reason, Reason::NeedsMore { .. }), "{reason:?}");
}

/// The first change of a VM with `vcpus` that is throttled at a CPU limit of two cores, while no vCPU waits.
fn growth_at_two_cores(vcpus: u32) -> (Method, f64) {
    let (mut full, limit) = (vm(101), Some(Cores::whole(2)));
    full.configured_options.cpulimit = limit;
    full.cpu.limit = Reading::known(limit, NOW, Source::Cgroup);
    full.cpu.vcpus = Reading::known(vcpus, NOW, Source::Qemu);
    full.cpu.usage = cpu_usage(1.0);
    let mut harness = Harness::with_vms([full]);
    (0..10).for_each(|_| drop(harness.step()));
    harness.vm(101).cpu.usage = cpu_usage(2.0).map(|usage| CpuUsage {
        throttled: Some(vm_autoscale_model::Percent::whole(10)),
        waiting: Some(Cores::ZERO),
        ..usage
    });
    harness.snapshot = later(harness.snapshot.clone(), TICK);
    let change = harness.tick().changes.remove(0);
    (change.method, change.to.value())
}

#[test]
fn the_waiting_time_sets_the_size_only_if_the_vm_has_vcpus_beyond_its_limit() {
    assert_eq!(growth_at_two_cores(8), (Method::Cpulimit, 2.7));
    assert_eq!(growth_at_two_cores(2), (Method::Vcpus, 8.0));
}

#[test]
fn the_ceiling_of_the_balloon_is_named_only_if_no_dimms_follow() {
    for (method, is_named) in [
        (vm_autoscale_model::MemoryMethod::Auto, false),
        (vm_autoscale_model::MemoryMethod::Balloon, true),
    ] {
        let mut vm = super::methods::hungry(3700);
        vm.memory.balloon.actual = Reading::known(Mib(3840), NOW, Source::Qemu);
        let mut harness = Harness::with_vms([vm]);
        harness.profile().memory.method = method;
        let change = harness.tick().changes.remove(0);
        assert_eq!((change.method, change.to), (Method::Balloon, Amount::Memory(Mib(4096))));
        assert_eq!(sentence(&change.reason).contains("ceiling"), is_named, "{change}");
    }
}
