//! Tests of methods: which one moves, how far, and which limits apply.

use super::*;
use vm_autoscale_fixture::with_dimms;
use vm_autoscale_model::{Percent, PolicyKind, Reason};

pub(super) fn memory(mib: u64) -> Amount {
    Amount::Memory(Mib(mib))
}

/// A VM whose balloon is at its ceiling of 4 GiB. Its DIMMs can reach 32 GiB, and the settings allow 16 GiB.
pub(super) fn hungry(need: u64) -> VmView {
    let mut vm = with_dimms(vm(101), 32 * 1024);
    vm.memory.configured = Mib(4096);
    vm.memory.total = Reading::known(Mib(4096), NOW, Source::Qemu);
    vm.memory.need = memory_need(need);
    vm.cpu.usage = cpu_usage(1.5);
    vm
}

#[test]
fn a_vcpu_that_the_guest_ignores_is_reported_and_no_more_are_added() {
    let mut vm = vm(101);
    vm.cpu.vcpus = Reading::known(4, NOW, Source::Qemu);
    vm.cpu.idle = 3;
    vm.cpu.usage = cpu_usage(1.0);
    let mut harness = Harness::with_vms([vm]);
    let reason = harness.reason(101, Resource::Cpu);
    assert_eq!(reason, Reason::GuestIgnores { plugged: 4, running: 1 });
    assert!(harness.tick().changes.is_empty());
}

/// The CPU limits that a VM with 240 vCPUs and the configured limit of 100 gets, as its demand changes.
fn limits_of_a_large_vm(max: Option<u32>, demands: &[f64]) -> Vec<f64> {
    let mut large = vm(101);
    large.can = can(240, 16 * 1024);
    large.can.vcpus = Capability::blocked_by("the VM was started without CPU hotplug");
    (large.cpu.most_vcpus, large.cpu.configured) = (240, 240);
    large.cpu.vcpus = Reading::known(240, NOW, Source::Qemu);
    large.cpu.limit = Reading::known(Some(Cores::whole(100)), NOW, Source::Cgroup);
    large.configured_options.max_vcpus = 240;
    large.configured_options.vcpus = None;
    large.configured_options.cpulimit = Some(Cores::whole(100));
    let mut harness = Harness::with_vms([large]);
    harness.snapshot.host.cpus = Cores::whole(512);
    harness.profile().cpu.max = max.map(Cores::whole);
    let mut limits = Vec::new();
    for demand in demands {
        for _ in 0..2000 {
            let at = harness.snapshot.at;
            let cpu = &mut harness.vm(101).cpu;
            let limit = cpu.limit.get().flatten().unwrap().as_f64();
            let usage = cpu_usage(demand.min(limit)).value().cloned().unwrap();
            cpu.usage = Reading::known(usage, at, Source::Cgroup);
            let changes = harness.step().changes.into_iter();
            let of_limit = changes.filter(|change| change.method == Method::Cpulimit);
            limits.extend(of_limit.map(|change| change.to.value()));
        }
    }
    limits
}

#[test]
fn a_cpu_limit_goes_from_128_to_all_vcpus_and_back() {
    let limits = limits_of_a_large_vm(None, &[190.0, 150.0, 20.0]);
    assert!(limits.contains(&240.0), "{limits:?}");
    assert_eq!(limits.last(), Some(&100.0));
    let is_possible = |limit: &f64| *limit <= 128.0 || *limit == 240.0;
    assert!(limits.iter().all(is_possible), "{limits:?}");
    // Without a limit, the VM would have more than this maximum.
    let limits = limits_of_a_large_vm(Some(200), &[190.0]);
    assert_eq!(limits.last(), Some(&128.0), "{limits:?}");
}

#[test]
fn qemus_own_threads_count_only_for_a_cpu_limit() {
    // The method, the usage of the two vCPUs beside two cores of QEMU, the need, and whether the VM is full.
    for (method, guest, need, is_full) in [
        (CpuMethod::Vcpus, 1.0, 1.2, false),
        (CpuMethod::Vcpus, 2.0, 2.2, true),
        (CpuMethod::Cpulimit, 1.0, 3.0, true),
    ] {
        let mut vm = vm(101);
        vm.cpu.usage = cpu_usage(guest + 2.0)
            .map(|usage| CpuUsage { qemu_threads: Some(Cores::whole(2)), ..usage });
        let mut harness = Harness::with_vms([vm]);
        harness.profile().cpu.method = method;
        let verdict = harness.tick().verdicts.remove(0);
        assert_eq!(verdict.need.get(), Some(Amount::Cpu(Cores::from_f64(need))));
        assert_eq!(verdict.reason != Reason::Fits, is_full, "{verdict:?}");
    }
}

#[test]
fn one_saturated_thread_is_distinguished_from_a_saturated_vm() {
    let mut vm = vm(101);
    vm.cpu.vcpus = Reading::known(2, NOW, Source::Qemu);
    vm.cpu.usage = cpu_usage(1.02).map(|mut usage| {
        usage.busiest_vcpu = Some(Percent::whole(99));
        usage
    });
    let mut harness = Harness::with_vms([vm]);
    let reason = harness.reason(101, Resource::Cpu);
    assert_eq!(reason, Reason::OneThread { busiest: Percent::whole(99) });
    assert!(sentence(&reason).contains("more vCPUs do not help"));

    // The other vCPU is busy too.
    let cpu = &mut harness.vm(101).cpu;
    cpu.usage = cpu_usage(1.75).map(|mut usage| {
        usage.busiest_vcpu = Some(Percent::whole(99));
        usage
    });
    assert_eq!(harness.reason(101, Resource::Cpu), Reason::Fits);
}

#[test]
fn a_guest_that_gives_no_vcpu_back_moves_by_the_cpu_limit_that_the_admin_set() {
    let mut vm = vm(101);
    vm.can.vcpus =
        Capability::Now { least: Amount::vcpus(1), most: Amount::vcpus(8), shrinks: false };
    vm.cpu.limit = Reading::known(Some(Cores::milli(500)), NOW, Source::Cgroup);
    vm.configured_options.cpulimit = Some(Cores::milli(500));
    vm.cpu.usage = cpu_usage(0.5);
    let mut harness = Harness::with_vms([vm]);
    assert_eq!(harness.tick().changes[0].method, Method::Cpulimit);
    harness.profile().cpu.method = CpuMethod::Vcpus;
    harness.vm(101).cpu.limit = Reading::known(None, NOW, Source::Cgroup);
    harness.vm(101).cpu.usage = cpu_usage(2.0);
    assert_eq!(harness.tick().changes[0].method, Method::Vcpus, "upwards it moves on request");
}

#[test]
fn a_configured_cpu_limit_holds_a_vm_neither_below_nor_beyond_its_vcpus() {
    for vcpus in [2, 8] {
        let mut vm = vm(101);
        vm.cpu.vcpus = Reading::known(vcpus, NOW, Source::Qemu);
        vm.cpu.limit = Reading::known(Some(Cores::whole(2)), NOW, Source::Cgroup);
        vm.configured_options.cpulimit = Some(Cores::whole(2));
        let mut harness = Harness::with_vms([vm]);
        for _ in 0..60 {
            let cpu = &harness.vm(101).cpu;
            let vcpus = Cores::whole(cpu.vcpus.get().unwrap());
            let has = vcpus.min(cpu.limit.get().flatten().unwrap());
            let uses = cpu_usage(has.as_f64().min(4.0)).value().cloned().unwrap();
            harness.vm(101).cpu.usage = Reading::known(uses, harness.snapshot.at, Source::Cgroup);
            harness.step();
        }
        let cpu = &harness.vm(101).cpu;
        assert!(cpu.vcpus.get().unwrap() >= 4, "{vcpus}: {cpu:?}");
        let cpu_limit = cpu.limit.get().flatten().unwrap();
        assert!(cpu_limit >= Cores::whole(4), "{vcpus}: {cpu:?}");
    }
}

#[test]
fn where_only_vcpus_may_move_the_cpu_limit_that_holds_the_vm_is_named() {
    let mut vm = vm(101);
    vm.cpu.limit = Reading::known(Some(Cores::whole(2)), NOW, Source::Cgroup);
    vm.configured_options.cpulimit = Some(Cores::whole(2));
    vm.cpu.usage = cpu_usage(2.0);
    let mut harness = Harness::with_vms([vm]);
    let own = harness.profile();
    own.cpu.method = CpuMethod::Vcpus;
    let reason = sentence(&harness.reason(101, Resource::Cpu));
    assert!(reason.contains("the guest's cpulimit allows no more than 2 cores"), "{reason}");
}

/// VM 101, which uses `uses` of its 4 vCPUs, with a policy that would change the vCPUs at once.
fn held_at_four(uses: f64) -> Harness {
    let mut vm = vm(101);
    vm.cpu.vcpus = Reading::known(4, NOW, Source::Qemu);
    vm.cpu.usage = cpu_usage(uses);
    let mut harness = Harness::with_vms([vm]);
    let own = harness.profile();
    own.hand_hold = Duration::from_secs(3600);
    own.policy = PolicyKind::Threshold;
    own.cpu.rule.damping.down = Duration::ZERO;
    harness
}

/// Whether the agent does not change the vCPUs for an hour after an admin changed `vcpus` from `from` to 4.
fn keeps_manual_change(harness: &mut Harness, from: SizeValue) -> bool {
    harness.by_hand(SizeOption::Vcpus, from, Some(4));
    let held = harness.step().by_hand;
    assert_eq!(held.len(), 1, "each edit is reported once");
    assert_eq!(held[0].hold, Duration::from_secs(3600));
    (0..700).all(|_| {
        let plan = harness.step();
        assert!(plan.by_hand.is_empty(), "{plan:?}");
        plan.changes.iter().all(|c| c.method != Method::Vcpus)
    })
}

#[test]
fn the_agent_does_not_reverse_a_manual_change_but_may_continue_its_direction() {
    assert!(keeps_manual_change(&mut held_at_four(0.5), Some(2)), "raised: nothing is taken");
    assert!(!keeps_manual_change(&mut held_at_four(0.5), Some(6)), "cut: more is still taken");
    assert!(keeps_manual_change(&mut held_at_four(3.6), None), "cut from all: nothing is given");
}

#[test]
fn a_guest_that_is_under_pressure_gets_more_than_an_admin_has_left_it() {
    let mut harness = held_at_four(2.0);
    harness.by_hand(SizeOption::Balloon, None, Some(4096));
    harness.step();
    let balloon = |plan: Plan| plan.changes.iter().any(|c| c.method == Method::Balloon);
    assert!(!balloon(harness.step()), "it has enough");
    let at = harness.snapshot.at;
    harness.vm(101).memory.need = memory_need(4000).map(|mut need| {
        (need.pressure, need.available) = (true, Some(Mib(96)));
        need
    });
    if let Reading::Known { at: read, .. } = &mut harness.vm(101).memory.need {
        *read = at;
    }
    assert!(balloon(harness.tick()), "it is under memory pressure");
}

#[test]
fn a_manual_value_is_also_held_above_the_maximum() {
    let mut harness = held_at_four(0.5);
    let own = harness.profile();
    own.cpu.max = Some(Cores::whole(2));
    assert!(keeps_manual_change(&mut harness, Some(2)));
    let after = (0..60).flat_map(|_| harness.step().changes).next();
    assert!(after.is_some_and(|change| !change.grows()), "then it comes down");
}

#[test]
fn a_balloon_that_was_given_to_pvestatd_is_left_alone_both_ways() {
    for need in [1500, 11_700] {
        let mut harness = held_at_four(2.0);
        harness.vm(101).memory.balloon.actual = Reading::known(Mib::gib(12), NOW, Source::Qemu);
        harness.vm(101).memory.need = memory_need(need);
        harness.by_hand(SizeOption::Shares, Some(0), Some(500));
        let mut moves_balloon = || {
            let mut changes = (0..600).flat_map(|_| harness.step().changes);
            changes.any(|change| change.method == Method::Balloon)
        };
        assert!(!moves_balloon(), "{need} MiB, in the first 50 minutes");
        assert!(moves_balloon(), "{need} MiB, after the hour");
    }
}

#[test]
fn a_manual_increase_by_one_method_is_not_undone_by_another_method() {
    let mut harness = held_at_four(2.0);
    let own = harness.profile();
    own.memory.rule.damping.down = Duration::ZERO;
    harness.vm(101).memory.need = memory_need(1000);
    // The admin added DIMMs; the balloon could take the same memory back.
    harness.by_hand(SizeOption::Memory, Some(8192), Some(16_384));
    let mut takes_memory = || {
        let mut changes = (0..600).flat_map(|_| harness.step().changes);
        changes.any(|change| change.method == Method::Balloon)
    };
    assert!(!takes_memory(), "in the first 50 minutes");
    assert!(takes_memory(), "after the hour");
}

/// A VM with 4 GiB, of which its guest has not brought a DIMM of 512 MiB online.
fn partly_offline(need: u64) -> VmView {
    let mut vm = hungry(need);
    vm.memory.offline = Some(Mib(512));
    vm
}

#[test]
fn after_a_dimm_that_stays_offline_no_more_is_plugged() {
    let why = |offline| {
        let mut vm = partly_offline(3700);
        vm.memory.offline = offline;
        sentence(&Harness::with_vms([vm]).reason(101, Resource::Memory))
    };
    let reported = why(Some(Mib(512)));
    assert!(reported.contains("not brought 512 MiB"), "{reported}");
    let reported = why(None);
    assert!(reported.contains("has not reported"), "{reported}");
}

#[test]
fn a_balloon_takes_nothing_for_memory_that_the_guest_has_not_online() {
    let mut harness = Harness::with_vms([partly_offline(1000)]);
    let mut changes = (0..2500).flat_map(|_| harness.step().changes);
    let change = changes.find(|change| change.method == Method::Balloon);
    // A quarter of the 3.5 GiB that the guest can use, and not of the 4 GiB that QEMU gives it.
    let change = change.unwrap();
    assert_eq!((change.from, change.to), (memory(4096), memory(4096 - 896)));
}

#[test]
fn a_guest_with_much_page_cache_grows_only_under_memory_pressure() {
    // `PressureGauge` has already ruled out the faults of ordinary work.
    for pressure in [false, true] {
        let mut vm = vm(101);
        vm.memory.need = memory_need(1500).map(|mut need| {
            (need.pressure, need.available) = (pressure, Some(Mib(2596)));
            need
        });
        let plan = Harness::with_vms([vm]).tick();
        let grows = plan.changes.iter().any(|c| c.method == Method::Balloon);
        assert_eq!(grows, pressure, "{:?}", plan.changes);
    }
}

/// VM 101 with `vcpus` and with a CPU limit of three cores that the admin set.
fn limited_to_three_cores(vcpus: u32, method: CpuMethod) -> Harness {
    let (mut vm, limit) = (vm(101), Some(Cores::whole(3)));
    vm.configured_options.cpulimit = limit;
    vm.cpu.limit = Reading::known(limit, NOW, Source::Cgroup);
    vm.cpu.vcpus = Reading::known(vcpus, NOW, Source::Qemu);
    let mut harness = Harness::with_vms([vm]);
    harness.profile().cpu.method = method;
    harness
}

#[test]
fn a_vm_gets_no_more_vcpus_than_its_cpu_limit_allows() {
    let mut harness = limited_to_three_cores(1, CpuMethod::Vcpus);
    assert_eq!(harness.tick().changes[0].to, Amount::vcpus(3));
}

#[test]
fn a_lower_minimum_does_not_lower_the_configured_cpu_limit() {
    let mut harness = limited_to_three_cores(8, CpuMethod::Cpulimit);
    let verdict = harness.tick().verdicts.remove(0);
    assert_eq!(verdict.min, Some(Amount::vcpus(3)));
    assert_eq!(verdict.allocation.get(), Some(Amount::vcpus(3)));
}
