//! The numbers behind a size: the need that the policy `adaptive` assumes, and its reason.

use super::*;

fn cores(value: f64) -> vm_autoscale_model::Amount {
    Resource::Cpu.amount(value)
}

/// A calm VM with one core, measured every second.
fn one_core() -> Vm {
    let mut vm = calm_vm(Resource::Cpu, 0.3);
    vm.interval = Duration::from_secs(1);
    vm
}

#[test]
fn a_scale_up_names_the_usage_that_led_to_it_and_not_the_mean_since_the_last_decision() {
    let mut vm = one_core();
    vm.now = vm.now + TICK;
    let (second, now) = (Duration::from_secs(1), vm.now);
    let usage = [0.1, 0.1, 0.1, 0.1, 1.0];
    let sample = |(before, value): (u32, f64)| Sample {
        at: now - second * (4 - before),
        span: second,
        value: Size(value),
    };
    let usage: Vec<Sample> = (0..).zip(usage).map(sample).collect();
    let reason = vm.ask(&usage, false).reason;
    assert_eq!(reason, Reason::Saturated { usage: cores(1.0) });
}

#[test]
fn waiting_for_the_node_is_a_reason_from_a_hundredth_of_the_allocation_on() {
    for (used, waiting, waits) in [(0.988, 0.003, false), (0.95, 0.06, true)] {
        let mut vm = one_core();
        vm.waiting = Some(waiting);
        let reason = vm.tick(used, false).reason;
        let is_so = matches!(reason, Reason::WaitsForCpu { .. });
        assert_eq!(is_so, waits, "{reason:?}");
    }
}

#[test]
fn a_waiting_time_that_is_only_a_least_one_does_not_set_the_size() {
    for (more_can_wait, wanted) in [(false, 3.0), (true, 4.0)] {
        let mut vm = one_core();
        (vm.waiting, vm.more_can_wait) = (Some(0.9), more_can_wait);
        assert_eq!(vm.live(3.0), wanted);
    }
}

#[test]
fn a_shrink_names_the_need_and_the_peak_that_was_kept() {
    let mut vm = calm_vm(Resource::Cpu, 0.5);
    vm.allocation = 7.0;
    let reason = (0..2 * 3600).find_map(|second| {
        let used = if second == 0 { 0.8 } else { 0.5 };
        let want = vm.tick(used, false);
        (want.amount.0 < 7.0).then_some(want.reason)
    });
    let text = vm_autoscale_present::reason::sentence(&reason.unwrap(), Default::default(), None);
    assert_eq!(text, "needs 0.5 cores, peak of the last 30 min 0.8");
}

#[test]
fn a_container_needs_a_tenth_free_and_a_vm_512_mib() {
    for (kind, used, grows, grows_at) in [
        (GuestKind::Lxc, 104.0, false, 448.0),
        (GuestKind::Lxc, 440.0, false, 448.0),
        (GuestKind::Lxc, 460.0, true, 448.0),
        (GuestKind::Qemu, 104.0, true, 0.0),
    ] {
        let mut vm = Vm::new(PolicyKind::Adaptive, Resource::Memory);
        (vm.kind, vm.allocation, vm.limits) = (kind, 512.0, (256.0, 4096.0, 16.0));
        let want = vm.tick(used, false);
        assert_eq!(want.amount.0 > 512.0, grows, "{kind:?} with {used} MiB");
        let at = want.outlook.unwrap().grows_at.unwrap();
        assert_eq!(at.value(), grows_at, "{kind:?}");
    }
}

#[test]
fn the_free_memory_below_which_a_guest_grows_depends_on_its_kind() {
    use GuestKind::{Lxc, Qemu};
    // The need, and the memory that must be free.
    for (kind, need, free) in [
        (Qemu, 1000.0, 512.0),
        (Qemu, 64_000.0, 1000.0),
        (Lxc, 400.0, 64.0),
        (Lxc, 4000.0, 400.0),
        (Lxc, 20_000.0, 512.0),
    ] {
        let grows = |allocation: f64| {
            let mut vm = Vm::new(PolicyKind::Adaptive, Resource::Memory);
            (vm.kind, vm.allocation, vm.limits) = (kind, allocation, (0.0, 131_072.0, 64.0));
            vm.tick(need, false).amount.0 > allocation
        };
        assert!(!grows(need + free), "{kind} with a need of {need}");
        assert!(grows(need + free - 1.0), "{kind} with a need of {need}");
    }
}

/// Usage, allocation and duration in seconds.
type Lived = (f64, f64, u32);

#[test]
fn a_recommendation_distinguishes_a_measured_size_from_a_first_step() {
    use PolicyKind::{Adaptive, Threshold};
    use Resource::{Cpu, Memory};
    let full: &[Lived] = &[(0.3, 1.0, 60), (1.0, 1.0, 10)];
    let past_peak: &[Lived] = &[(5.5, 8.0, 10), (0.3, 1.0, 700), (1.0, 1.0, 10)];
    let calm: &[Lived] = &[(0.3, 4.0, 3 * 3600)];
    let was_full: &[Lived] = &[(4.0, 4.0, 10), (0.3, 4.0, 3 * 3600)];
    let data: &[Lived] = &[(2040.0, 2048.0, 10)];
    // The wanted size, and the sizes for the highest needs of the last 10 minutes and of the last 24 hours. The last one
    // is unknown if the VM used its whole allocation.
    let table = [
        (Adaptive, Cpu, full, None, (4.0, 2.0, None)),
        (Threshold, Cpu, full, None, (5.0, 2.0, None)),
        (Adaptive, Cpu, &full[1..], Some(2.0), (3.75, 4.0, Some(4.0))),
        (Adaptive, Cpu, past_peak, None, (6.875, 2.0, Some(7.0))),
        (Threshold, Cpu, past_peak, None, (5.0, 2.0, Some(7.0))),
        (Adaptive, Cpu, calm, None, (1.0, 1.0, Some(1.0))),
        (Threshold, Cpu, calm, None, (3.0, 1.0, Some(1.0))),
        (Adaptive, Cpu, was_full, None, (1.0, 1.0, None)),
        (Adaptive, Memory, data, None, (3072.0, 2560.0, None)),
        (Threshold, Memory, data, None, (4096.0, 2560.0, None)),
    ];
    for (kind, resource, lived, waiting, expected) in table {
        let mut vm = Vm::new(kind, resource);
        (vm.interval, vm.waiting) = (Duration::from_secs(1), waiting);
        let mut last = None;
        for (used, has, seconds) in lived {
            vm.allocation = *has;
            (0..*seconds).for_each(|_| last = Some(vm.tick(*used, false)));
        }
        let want = last.unwrap();
        let outlook = want.outlook.unwrap();
        let upper = outlook.upper.map(|size| size.value());
        let reported = (want.amount.0, outlook.lower.unwrap().value(), upper);
        assert_eq!(reported, expected, "{kind:?}, {resource}, {lived:?}");
    }
}

#[test]
fn with_every_policy_a_vcpu_that_runs_or_waits_all_the_time_is_full() {
    for kind in KINDS {
        let mut vm = Vm::new(kind, Resource::Cpu);
        (vm.allocation, vm.waiting) = (1.0, Some(0.3));
        let want = (0..60).map(|_| vm.tick(0.7, false)).last().unwrap();
        let (usage, waiting) = (cores(0.7), cores(0.3));
        assert_eq!(want.reason, Reason::WaitsForCpu { usage, waiting }, "{kind}");
        assert!(want.amount >= Size(2.0), "{kind}");
    }
}

#[test]
fn no_policy_takes_a_vcpu_that_waits_for_a_busy_node() {
    for kind in KINDS {
        let mut vm = Vm::new(kind, Resource::Cpu);
        (vm.allocation, vm.waiting) = (2.0, Some(1.0));
        assert!((0..2000).all(|_| vm.live(0.2) == 2.0), "{kind}");
    }
}

#[test]
fn one_second_of_waiting_is_no_reason_for_threshold_to_grow() {
    let mut vm = Vm::new(PolicyKind::Threshold, Resource::Cpu);
    (vm.allocation, vm.interval) = (4.0, Duration::from_secs(1));
    for second in 0..120 {
        let waiting = if second == 100 { 2.0 } else { 0.0 };
        vm.waiting = Some(waiting);
        assert_eq!(vm.live(3.0 - waiting), 4.0, "second {second}");
    }
}

#[test]
fn threshold_ignores_a_waiting_time_that_may_not_come_from_a_busy_node() {
    for (kind, throttled, grows) in [
        (GuestKind::Qemu, 0, true),
        // The vCPUs wait for their own CPU limit.
        (GuestKind::Qemu, 7, false),
        // The processes of a container also wait for each other.
        (GuestKind::Lxc, 0, false),
    ] {
        let mut guest = Vm::new(PolicyKind::Threshold, Resource::Cpu);
        (guest.kind, guest.throttled) = (kind, Some(Percent::whole(throttled)));
        (guest.allocation, guest.waiting) = (1.0, Some(0.5));
        let has_grown = (0..20).any(|_| guest.live(0.5) > 1.0);
        assert_eq!(has_grown, grows, "{kind}, throttled for {throttled} %");
    }
}

#[test]
fn a_guest_grows_at_the_need_that_its_outlook_names() {
    for (kind, has) in [(GuestKind::Lxc, 2048.0), (GuestKind::Qemu, 131_072.0)] {
        let mut vm = Vm::new(PolicyKind::Adaptive, Resource::Memory);
        (vm.kind, vm.allocation, vm.limits.1) = (kind, has, 2.0 * has);
        let named = vm.tick(100.0, false).outlook.unwrap().grows_at.unwrap();
        let grows = [-2.0, 2.0].map(|mib| vm.tick(named.value() + mib, false).amount.0 > has);
        assert_eq!(grows, [false, true], "{named} of {has} MiB");
    }
}

#[test]
fn the_maximum_is_not_called_enough_for_a_need_above_it() {
    for kind in KINDS {
        for (used, enough) in [(3.0, Some(cores(4.0))), (6.0, None)] {
            let mut vm = Vm::new(kind, Resource::Cpu);
            vm.limits.1 = 4.0;
            assert_eq!(vm.tick(used, false).outlook.unwrap().upper, enough, "{kind}");
        }
    }
}
