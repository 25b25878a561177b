//! The scale-ups and shrinks of the policy `adaptive`, second by second.

use super::*;

/// Checks that `explain` states a constant of the rule with these `words`.
#[track_caller]
fn explain_states(resource: Resource, words: &str) {
    let rule =
        vm_autoscale_present::adaptive_rule(resource, Duration::ZERO, built_in_patience(resource));
    assert!(rule.contains(words), "{rule}");
}

#[test]
fn full_use_gives_four_times_as_much_whatever_came_before() {
    for busy_before in [false, true] {
        let mut vm = calm_vm(Resource::Cpu, 0.3);
        if busy_before {
            sizes(&mut vm, 20, |_| 0.8);
        }
        assert_eq!(vm.allocation, 1.0);
        let rise = sizes(&mut vm, 20, |_| 7.5);
        assert_eq!(rise, [(0, 1.0), (1, 4.0), (2, 8.0)]);
    }
    explain_states(Resource::Cpu, "four times its size");
}

#[test]
fn the_throttling_of_the_second_before_a_scale_up_does_not_lead_to_the_next_one() {
    let mut vm = calm_vm(Resource::Cpu, 0.3);
    vm.interval = Duration::from_secs(1);
    vm.allocation = vm.tick(1.0, true).amount.0;
    assert_eq!(vm.allocation, 4.0);
    assert_eq!(vm.tick(1.0, true).amount.0, 4.0, "the old limit throttled it");
    assert_eq!(vm.tick(2.0, true).amount.0, 8.0, "the new limit throttles it");
}

#[test]
fn a_saturated_vm_grows_to_its_recent_peak_at_once_however_that_peak_ended() {
    for last_second in [0.3, 1.5, 2.9, 4.5] {
        let mut vm = calm_vm(Resource::Cpu, 0.3);
        sizes(&mut vm, 60, |_| 5.5);
        vm.live(last_second);
        let down = sizes(&mut vm, 3 * 3600, |_| 0.3);
        assert_eq!(down.last().map(|(_, size)| *size), Some(1.0), "{down:?}");
        assert_eq!(sizes(&mut vm, 60, |_| 5.5), [(0, 1.0), (1, 7.0)]);
    }
}

#[test]
fn a_vm_does_not_climb_an_earlier_decline_step_by_step() {
    let mut vm = calm_vm(Resource::Cpu, 1.5);
    for need in [5.2, 3.6, 2.3] {
        sizes(&mut vm, 60, |_| need);
    }
    sizes(&mut vm, 5 * 3600, |_| 1.5);
    assert_eq!(sizes(&mut vm, 60, |_| 8.0), [(0, 2.0), (1, 8.0)]);
}

#[test]
fn the_wait_time_of_the_threads_sets_the_size() {
    let mut vm = calm_vm(Resource::Cpu, 0.3);
    vm.limits.2 = 0.1;
    vm.waiting = Some(2.0);
    let rise = sizes(&mut vm, 3, |_| 1.0);
    let tenths: Vec<_> = rise.iter().map(|(at, size)| (*at, (size * 10.0).round())).collect();
    assert_eq!(tenths, [(0, 10.0), (1, 38.0)], "(1 + 2) cores and a quarter");
}

#[test]
fn a_preempted_vcpu_is_full_use_though_it_never_reaches_99_percent() {
    let mut vm = calm_vm(Resource::Cpu, 0.3);
    vm.waiting = Some(0.05);
    assert_eq!(sizes(&mut vm, 10, |_| 0.85).len(), 1, "it has free CPU");
    vm.waiting = Some(0.06);
    assert_eq!(sizes(&mut vm, 3, |_| 0.95), [(0, 1.0), (1, 4.0)]);
}

#[test]
fn no_shrink_ends_at_a_size_that_is_full() {
    for (waiting, demand) in [(None, 2.0), (Some(0.4), 1.6)] {
        let mut vm = Vm::new(PolicyKind::Adaptive, Resource::Cpu);
        (vm.settings.headroom, vm.waiting) = (Percent::whole(0), waiting);
        let day = sizes(&mut vm, 24 * 3600, |_| demand);
        assert_eq!((day.len(), vm.allocation), (2, 3.0), "{day:?}");
    }
}

#[test]
fn a_vm_that_waits_a_little_for_its_cpu_limit_grows_a_little() {
    let mut vm = calm_vm(Resource::Cpu, 0.3);
    (vm.limits.2, vm.allocation) = (0.1, 2.0);
    vm.tick(1.0, false);
    vm.waiting = Some(0.1);
    assert_eq!(vm.tick(2.0, true).amount.0, 2.1 * 1.25);
}

#[test]
fn a_very_short_wait_for_the_cpu_limit_sets_the_size_only_once_in_a_rise() {
    let mut vm = calm_vm(Resource::Cpu, 0.3);
    (vm.limits.2, vm.waiting) = (0.1, Some(0.005));
    vm.allocation = vm.tick(0.9, true).amount.0;
    assert_eq!(vm.allocation, 1.25);
    vm.tick(1.0, false);
    assert_eq!(vm.tick(1.2, true).amount.0, 5.0);
}

#[test]
fn the_overhead_of_a_method_is_no_excess() {
    let mut vm = Vm::new(PolicyKind::Adaptive, Resource::Cpu);
    (vm.limits.2, vm.overhead, vm.allocation) = (0.1, 0.2, 2.7);
    assert_eq!(sizes(&mut vm, 24 * 3600, |_| 2.0), [(0, 2.7)]);
    assert_eq!(vm.tick(2.0, false).outlook.unwrap().shrink, None);
}

#[test]
fn a_tenth_of_a_core_above_a_cpu_limit_does_not_set_the_size() {
    let mut vm = Vm::new(PolicyKind::Adaptive, Resource::Cpu);
    (vm.limits.2, vm.allocation) = (0.1, 1.3);
    // The measured usage can exceed the CPU limit slightly.
    vm.tick(1.36, false);
    sizes(&mut vm, 60, |_| 1.0);
    vm.allocation = 1.3;
    assert_eq!(sizes(&mut vm, 3, |_| 1.3), [(0, 1.3), (1, 5.2)]);
}

/// The number of minutes until a VM that needed `peak` for a minute has less than `peak`.
fn kept(vm: &mut Vm, peak: f64, calm: f64) -> u64 {
    sizes(vm, 60, |_| peak);
    let down = sizes(vm, 6 * 3600, |_| calm);
    let below = down.iter().find(|(_, size)| *size < peak);
    below.map_or(u64::MAX, |(second, _)| second / 60)
}

#[test]
fn only_a_reversed_shrink_lengthens_the_window_and_only_for_a_day() {
    let mut vm = calm_vm(Resource::Cpu, 0.3);
    // The window, and a third of the patience for three unused cores.
    assert_eq!([0; 2].map(|_| kept(&mut vm, 3.0, 0.3)), [50, 50]);
    explain_states(Resource::Cpu, "one core above that was unused for 60 min");

    // The next peak comes ten minutes after a shrink.
    sizes(&mut vm, 3660, |second| if second <= 60 { 3.0 } else { 0.3 });
    assert_eq!(kept(&mut vm, 3.0, 0.3), 80);
    let window = vm.tick(0.3, false).outlook.unwrap().window;
    assert_eq!(window, Some(Duration::from_secs(60 * 60)));

    sizes(&mut vm, 18 * 3600, |_| 0.3);
    assert_eq!(kept(&mut vm, 3.0, 0.3), 50);
    explain_states(Resource::Cpu, "30 minutes longer for a day");
}

#[test]
fn the_patience_is_divided_by_the_excess() {
    for (patience, minutes) in [(0, 30), (30, 40), (180, 90)] {
        let mut vm = calm_vm(Resource::Cpu, 0.3);
        vm.settings.patience = Duration::from_secs(patience * 60);
        assert_eq!(kept(&mut vm, 3.0, 0.3), minutes, "three unused cores");
    }
}

#[test]
fn the_outlook_counts_a_reversal_that_expires_before_the_shrink() {
    let mut vm = calm_vm(Resource::Cpu, 0.3);
    // The second peak reversals a shrink. The third one ends 55 minutes before this reversal is a day old.
    for seconds in [3660, 86_400 - 56 * 60, 60] {
        sizes(&mut vm, seconds, |second| if second <= 60 { 3.0 } else { 0.3 });
    }
    let next = vm.tick(0.3, false).outlook.unwrap().shrink.unwrap();
    let wait = next.not_before.since(vm.now).as_secs();
    assert_eq!(wait / 60, 55);
    assert_eq!(sizes(&mut vm, 3600, |_| 0.3)[1], (wait, 1.0));
}

#[test]
fn the_outlook_counts_a_peak_that_leaves_the_window_before_the_shrink() {
    let mut vm = calm_vm(Resource::Cpu, 0.3);
    sizes(&mut vm, 60, |_| 5.5);
    let next = vm.tick(0.3, false).outlook.unwrap().shrink.unwrap();
    let wait = next.not_before.since(vm.now).as_secs();
    let (second, size) = sizes(&mut vm, 3600, |_| 0.3)[1];
    assert!(second.abs_diff(wait) <= 2, "{wait} s foretold, {second} s");
    assert_eq!(next.to.value(), size);
}

#[test]
fn a_lone_peak_of_memory_is_kept_for_hours() {
    let mut vm = calm_vm(Resource::Memory, 2000.0);
    let minutes = kept(&mut vm, 9000.0, 2000.0);
    // The window of three hours, and an eighth of the patience for 8 GiB of excess.
    assert_eq!(minutes, 183);
    explain_states(Resource::Memory, "one GiB above that was unused for 30 min");
}

#[test]
fn a_rise_of_memory_takes_few_changes() {
    let mut vm = calm_vm(Resource::Memory, 2000.0);
    let rise = sizes(&mut vm, 60, |second| 2000.0 + 100.0 * second.min(40) as f64);
    assert!(vm.allocation >= 6000.0);
    assert!(rise.len() <= 6, "{rise:?}");
}

#[test]
fn a_slow_rise_of_a_small_guest_is_no_staircase() {
    let mut vm = calm_vm(Resource::Memory, 1000.0);
    let rise = sizes(&mut vm, 2400, |second| 1000.0 + second as f64);
    let steps = rise.windows(2).map(|pair| pair[1].1 - pair[0].1);
    assert_eq!(steps.reduce(f64::min), Some(512.0), "{rise:?}");
}

#[test]
fn an_excess_below_the_reserve_stays() {
    for (kind, size) in [(GuestKind::Qemu, 1536.0), (GuestKind::Lxc, 1088.0)] {
        let mut vm = calm_vm(Resource::Memory, 1000.0);
        vm.kind = kind;
        sizes(&mut vm, 6 * 3600, |_| 560.0);
        assert_eq!(vm.allocation, size, "{kind}");
    }
    explain_states(Resource::Memory, "removes at least the margin");
}

#[test]
fn a_guest_in_distress_grows_and_keeps_at_least_its_former_size_for_hours() {
    let mut vm = calm_vm(Resource::Memory, 3000.0);
    let before = vm.allocation;
    vm.allocation = vm.tick(3000.0, true).amount.0;
    assert!(vm.allocation > 1.4 * before);
    let down = sizes(&mut vm, 2 * 3600, |_| 3000.0);
    assert!(vm.allocation >= before, "{down:?}");
}

#[test]
fn nothing_is_taken_from_a_vm_that_was_not_observed_for_a_window() {
    for (resource, window) in [(Resource::Cpu, 1800), (Resource::Memory, 10_800)] {
        let mut vm = Vm::new(PolicyKind::Adaptive, resource);
        let load = 0.1 * vm.limits.1;
        let first = sizes(&mut vm, 4 * 3600, |_| load)[1].0;
        assert!(first >= window, "{resource}: first seen {first} s ago");
        vm.allocation = vm.limits.1;
        vm.now = vm.now + Duration::from_secs(301);
        let again = sizes(&mut vm, 4 * 3600, |_| load)[1].0;
        assert!(again >= window, "{resource}: a gap {again} s ago");
    }
}

#[test]
fn the_outlook_names_the_peak_that_is_kept_and_the_time_comes() {
    let mut vm = calm_vm(Resource::Cpu, 0.3);
    sizes(&mut vm, 60, |_| 3.0);
    sizes(&mut vm, 300, |_| 0.3);
    let outlook = vm.tick(0.3, false).outlook.unwrap();
    assert_eq!(outlook.grows_at.unwrap().value(), 0.99 * vm.allocation);
    let next = outlook.shrink.unwrap();
    assert_eq!((next.to.value(), next.peak.unwrap().value()), (1.0, 3.0));
    let bounds = [outlook.lower, outlook.upper].map(|size| size.unwrap().value());
    assert_eq!(bounds, [4.0, 4.0], "both have the peak of five minutes ago");
    let wait = next.not_before.since(vm.now).as_secs();
    let down = sizes(&mut vm, 2 * 3600, |_| 0.3);
    assert!(down[1].0.abs_diff(wait) <= 2, "{wait} s foretold, {down:?}");
    let outlook = vm.tick(0.3, false).outlook.unwrap();
    let bounds = [outlook.lower, outlook.upper].map(|size| size.unwrap().value());
    assert_eq!(bounds, [1.0, 4.0], "the last ten minutes, and the day");
}

#[test]
fn the_steps_of_a_slow_balloon_are_one_scale_up() {
    let mut vm = Vm::new(PolicyKind::Adaptive, Resource::Memory);
    for step in 0..5 {
        vm.allocation = 4096.0 + f64::from(step) * 100.0;
        let wanted = vm.tick(vm.allocation - 400.0, false).amount.0;
        assert!(wanted <= vm.allocation + 1024.0, "step {step}: {wanted}");
    }
}

#[test]
fn after_a_reversal_a_guest_keeps_its_scale_up_for_the_longer_window() {
    let mut vm = calm_vm(Resource::Memory, 4000.0);
    let mut shortages = 0;
    // The job ends before the agent can measure its whole need, and comes back after more than three hours.
    for _ in 0..6 {
        shortages += u32::from(vm.allocation < 6500.0);
        vm.live(6500.0);
        sizes(&mut vm, 12_000, |_| 4000.0);
    }
    assert_eq!(shortages, 2, "the first job, and the one that reverses the shrink");
}
