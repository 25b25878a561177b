//! The daily peaks without data, and at the start of a day.

use super::*;

#[test]
fn without_learned_days_no_peak_is_expected() {
    let mut container = Vm::new(PolicyKind::Adaptive, Resource::Memory);
    (container.kind, container.settings.predict) = (GuestKind::Lxc, true);
    (container.limits.0, container.allocation) = (64.0, 256.0);
    let want = container.tick(100.0, false);
    assert_eq!((want.amount.0, want.reason), (256.0, Reason::Fits));
}

#[test]
fn a_peak_at_midnight_and_a_peak_after_no_usage_are_listed() {
    let need = |quarter| match quarter % 96 {
        0 | 36 => 4.0,
        35 => 0.0,
        _ => 0.5,
    };
    let mut policy = State::new(PolicyKind::Adaptive);
    policy.learn_peaks((0..3 * 96).map(|quarter| (quarter * 900, Size(need(quarter)))));
    let peaks = policy.peaks(Resource::Cpu).into_iter();
    let times: Vec<String> = peaks.map(|peak| peak.at).collect();
    assert_eq!(times, ["00:00", "09:00"]);
}

#[test]
fn an_expected_slow_rise_causes_no_small_scale_ups() {
    for (resource, start, grain, least) in
        [(Resource::Cpu, 2.0, 0.1, 0.5), (Resource::Memory, 2048.0, 64.0, 512.0)]
    {
        // The need triples in the course of each day.
        let need = |quarter: u32| start * (1.0 + f64::from(quarter % 96) / 48.0);
        let mut vm = Vm::new(PolicyKind::Adaptive, resource);
        (vm.now, vm.interval) = (Moment::default(), Duration::from_secs(60));
        (vm.allocation, vm.limits.2, vm.settings.predict) = (start * 1.25, grain, true);
        vm.policy.learn_peaks((0..3 * 96).map(|quarter| (quarter * 900, Size(need(quarter)))));
        for minute in 1..24 * 60 {
            let (had, need) = (vm.allocation, need(minute / 15));
            let has = vm.live(need);
            assert!(need < had, "{need} of {had}");
            assert!(has == had || has >= had + least || has == vm.limits.1, "{had} → {has}");
        }
    }
}

#[test]
fn a_daily_peak_includes_the_time_that_the_vcpus_waited() {
    let mut vm = Vm::new(PolicyKind::Adaptive, Resource::Cpu);
    (vm.now, vm.interval) = (Moment::default(), Duration::from_secs(60));
    vm.settings.predict = true;
    // The usage is constant, so only the waiting time can make a peak.
    for minute in 1..8 * 24 * 60 {
        vm.waiting = Some(if minute / 60 % 24 == 9 { 4.0 } else { 0.0 });
        vm.tick(1.0, false);
    }
    let peaks = vm.policy.peaks(Resource::Cpu);
    assert_eq!(peaks.first().map(|peak| peak.at.as_str()), Some("09:00"));
}

/// A VM with 8 GiB that has needed 6000 MiB at 09:00 on the last three days, and 2000 MiB otherwise. It is midnight.
fn with_morning_peak() -> Vm {
    let mut vm = Vm::new(PolicyKind::Adaptive, Resource::Memory);
    (vm.now, vm.interval) = (Moment::default(), Duration::from_secs(60));
    (vm.allocation, vm.settings.predict) = (8192.0, true);
    let need = |quarter| Size(if quarter % 96 == 36 { 6000.0 } else { 2000.0 });
    vm.policy.learn_peaks((0..3 * 96).map(|quarter| (quarter * 900, need(quarter))));
    vm
}

#[test]
fn a_vm_that_has_more_than_its_expected_peak_is_not_reduced_below_that_peak() {
    let mut vm = with_morning_peak();
    vm.now = vm.now + Duration::from_secs((8 * 60 + 40) * 60);
    let enough = Vec::from_iter((41..60).map(|_minute| vm.tick(2000.0, false).enough.0));
    assert_eq!(enough[16..], [2512.0, 7500.0, 7500.0]);
}

#[test]
fn peaks_are_forgotten_after_two_weeks_without_measurements() {
    for (days, peaks) in [(13, 1), (15, 0)] {
        let mut vm = with_morning_peak();
        vm.tick(2000.0, false);
        vm.now = vm.now + Duration::from_secs(days * 86_400);
        vm.tick(2000.0, false);
        assert_eq!(vm.policy.peaks(Resource::Memory).len(), peaks, "{days}");
    }
}

#[test]
fn an_expected_need_that_fits_the_lowest_cpu_limit_causes_no_scale_up() {
    let mut vm = Vm::new(PolicyKind::Adaptive, Resource::Cpu);
    (vm.now, vm.settings.predict) = (Moment::default(), true);
    (vm.allocation, vm.limits, vm.overhead) = (0.5, (0.5, 8.0, 0.1), 0.2);
    vm.policy.learn_peaks((0..3 * 96).map(|quarter| (quarter * 900, Size(0.35))));
    assert_eq!(vm.tick(0.35, false).amount, Size(0.5));
}

#[test]
fn a_shrink_waits_in_the_half_hour_before_an_expected_peak() {
    // The first shrink is due three hours after the first measurement.
    for (minutes_before, shrinks) in [(35, true), (25, false), (5, false)] {
        let mut vm = with_morning_peak();
        vm.now = vm.now + Duration::from_secs((6 * 60 - minutes_before) * 60);
        let has_shrunk = (0..3 * 60 + minutes_before).any(|_| vm.live(2000.0) < 8192.0);
        assert_eq!(has_shrunk, shrinks, "{minutes_before} min before the peak");
        // The peak does not occur.
        assert!((0..4 * 60).any(|_| vm.live(2000.0) < 4096.0));
    }
}

#[test]
fn a_vm_does_not_shrink_to_a_size_that_its_expected_peak_would_fill() {
    // Without the forecast, the VMs would shrink to 1 core and to 3776 MiB at about 08:50.
    for (resource, has, usual, peak, minutes_before) in
        [(Resource::Cpu, 2.0, 0.2, 1.0, 70), (Resource::Memory, 4608.0, 3000.0, 3500.0, 190)]
    {
        let mut vm = Vm::new(PolicyKind::Adaptive, resource);
        vm.now = Moment::default() + Duration::from_secs((9 * 60 - minutes_before) * 60);
        (vm.interval, vm.allocation, vm.settings.predict) = (Duration::from_secs(60), has, true);
        let need = |quarter| Size(if quarter % 96 == 36 { peak } else { usual });
        vm.policy.learn_peaks((0..3 * 96).map(|quarter| (quarter * 900, need(quarter))));
        assert!((0..minutes_before).all(|_| vm.live(usual) == has), "{resource}");
        assert!((0..30).any(|_| vm.live(usual) < has), "{resource}");
    }
}

#[test]
fn a_vm_that_is_kept_for_an_expected_peak_can_be_reduced() {
    let mut vm = with_morning_peak();
    vm.now = vm.now + Duration::from_secs((5 * 60 + 40) * 60);
    let at_ten_to_nine = (0..190).map(|_| vm.tick(2000.0, false)).last().unwrap();
    let Want { amount, enough, reason, .. } = at_ten_to_nine;
    assert!(matches!(reason, Reason::PeakAhead { .. }), "{reason:?}");
    assert_eq!((amount.0, enough.0), (8192.0, 2512.0));
}

#[test]
fn the_need_of_a_vm_that_is_started_each_morning_is_listed() {
    let mut policy = State::new(PolicyKind::Adaptive);
    let running = (0..3 * 96).filter(|quarter| (32..72).contains(&(quarter % 96)));
    policy.learn_peaks(running.map(|quarter| (quarter * 900, Size(6.0))));
    let times = policy.peaks(Resource::Cpu).into_iter().map(|peak| peak.at);
    assert_eq!(Vec::from_iter(times), ["08:00"]);
}

#[test]
fn small_hourly_peaks_do_not_hide_a_large_peak_at_night() {
    let need = |quarter| match quarter % 96 {
        92 => 6.0,
        quarter if quarter % 4 == 0 => 1.0,
        _ => 0.5,
    };
    let mut policy = State::new(PolicyKind::Adaptive);
    policy.learn_peaks((0..3 * 96).map(|quarter| (quarter * 900, Size(need(quarter)))));
    let peaks = policy.peaks(Resource::Cpu);
    assert_eq!((peaks.len(), peaks[19].at.as_str()), (20, "23:00"));
}

#[test]
fn the_outlook_names_the_size_that_an_expected_peak_keeps() {
    // At 05:45, the first shrink is due at 08:45.
    for (has, expected) in [(16_384.0, Some(7552.0)), (8192.0, None)] {
        let mut vm = with_morning_peak();
        (vm.now, vm.allocation) = (vm.now + Duration::from_secs((5 * 60 + 44) * 60), has);
        let announced = vm.tick(2000.0, false).outlook.unwrap().shrink;
        let made = (0..190).map(|_| vm.live(2000.0)).find(|size| *size < has);
        assert_eq!((announced.map(|next| next.to.value()), made), (expected, expected));
    }
}
