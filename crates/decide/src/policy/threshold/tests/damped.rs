//! The rates, the tolerance and the stabilization windows.

use super::*;

fn with_rate_limits(up: Option<u32>, down: Option<u32>) -> ResourceSettings {
    let mut settings = damping(0, 0, 0);
    settings.damping.rate = Rate {
        up: up.map(Percent::whole),
        down: down.map(Percent::whole),
        period: Duration::from_secs(60),
    };
    settings
}

#[test]
fn a_size_goes_no_further_in_a_minute_than_its_rate_allows() {
    // Second, usage, allocation, wanted size.
    let table = [
        (0, 4.0, 4.0, 6.0),
        (5, 6.0, 6.0, 6.0),
        (55, 6.0, 6.0, 6.0),
        (66, 6.0, 6.0, 9.0),
        (200, 0.1, 8.0, 6.0),
        (205, 0.1, 6.0, 6.0),
        (262, 0.1, 6.0, 4.0),
    ];
    let (settings, mut policy) = (with_rate_limits(Some(50), Some(25)), Threshold::default());
    for (second, usage, has, expected) in table {
        let wants = ask_with(&mut policy, &settings, second, usage, has);
        assert_eq!(wants, expected, "at {second} s");
    }
}

#[test]
fn the_smallest_rate_is_a_step_a_period() {
    let (settings, mut policy) = (with_rate_limits(Some(1), Some(1)), Threshold::default());
    assert_eq!(ask_with(&mut policy, &settings, 0, 2.0, 2.0), 3.0);
    assert_eq!(ask_with(&mut policy, &settings, 5, 3.0, 3.0), 3.0);
    assert_eq!(ask_with(&mut policy, &settings, 70, 0.1, 3.0), 2.0);
}

#[test]
fn the_list_of_sizes_within_a_period_stays_bounded_however_many_changes_occur() {
    let (mut settings, mut policy) = (with_rate_limits(Some(100), None), Threshold::default());
    settings.damping.rate.period = Duration::from_secs(1800);
    for second in 0..1800 {
        let has = (1 + second % 16) as f64;
        ask_with(&mut policy, &settings, second, 0.5 * has, has);
    }
    assert!(policy.held.len() <= HELD_MOST);
}

#[test]
fn usage_within_the_tolerance_of_a_threshold_moves_nothing() {
    // The thresholds for 10 cores are 80 % and 20 %; with the tolerance, they are 88 % and 18 %.
    for (usage, expected) in [(8.1, 10.0), (8.7, 10.0), (8.9, 12.0), (1.9, 10.0), (1.7, 9.0)] {
        let mut policy = Threshold::default();
        let wants = ask_with(&mut policy, &damping(10, 0, 0), 5, usage, 10.0);
        assert_eq!(wants, expected, "{usage} of 10 cores");
    }
}

#[test]
fn a_scale_up_waits_until_more_was_right_for_its_whole_window() {
    // Second, usage of 4 cores, wanted size.
    let table = [
        (0, 2.0, 4.0),
        (30, 3.3, 4.0),
        (60, 3.3, 4.0),
        (70, 3.3, 5.0),
        (80, 2.0, 4.0),
        (90, 3.3, 4.0),
    ];
    let (settings, mut policy) = (damping(0, 60, 300), Threshold::default());
    for (second, usage, expected) in table {
        let wants = ask_with(&mut policy, &settings, second, usage, 4.0);
        assert_eq!(wants, expected, "at {second} s");
    }
}

#[test]
fn a_short_window_has_its_length_at_any_time() {
    for onset in 20..30 {
        let (settings, mut policy) = (damping(0, 4, 300), Threshold::default());
        let grows = (0..60).find(|second| {
            let usage = if *second < onset { 2.0 } else { 3.3 };
            after_sample(&mut policy, &settings, *second, 1, usage, 4.0) > 4.0
        });
        // The mean passes the threshold with the third busy second.
        assert_eq!(grows, Some(onset + 2 + 4));
    }
}

#[test]
fn without_windows_both_ways_are_taken_at_once() {
    let (settings, mut policy) = (damping(0, 0, 0), Threshold::default());
    for (second, usage, expected) in [(0, 3.3, 5.0), (5, 0.7, 3.0), (10, 3.3, 5.0)] {
        let wants = ask_with(&mut policy, &settings, second, usage, 4.0);
        assert_eq!(wants, expected, "at {second} s");
    }
}

#[test]
fn a_full_vm_grows_with_any_tolerance() {
    let mut policy = Threshold::default();
    assert_eq!(ask_with(&mut policy, &damping(30, 0, 0), 5, 4.0, 4.0), 8.0);
}

#[test]
fn the_window_for_a_scale_up_also_applies_after_a_start_of_the_agent() {
    let (settings, mut policy) = (damping(0, 60, 300), Threshold::default());
    for (second, expected) in [(0, 4.0), (55, 4.0), (60, 5.0)] {
        assert_eq!(ask_with(&mut policy, &settings, second, 3.3, 4.0), expected);
    }
}

/// The answer for a guest that uses `used` of `has` MiB and has DIMMs of 2 GiB.
fn for_memory(settings: &ResourceSettings, used: f64, has: f64) -> Want {
    let at = Moment::default();
    let usage = [Sample { at, span: Duration::ZERO, value: Size(used) }];
    Threshold::default().want(&Observation {
        resource: Resource::Memory,
        min: Size(128.0),
        max: Size(1e6),
        step_down: Size(2048.0),
        ..observation(settings, at, &usage, has)
    })
}

#[test]
fn a_large_guest_gets_below_high_in_one_scale_up_and_shrinks_by_a_whole_dimm() {
    let settings = ResourceSettings { headroom: Percent::whole(15), ..damping(0, 0, 0) };
    assert!(for_memory(&settings, 120_000.0, 131_072.0).amount >= Size(150_000.0));
    assert_eq!(for_memory(&settings, 2000.0, 66_560.0).amount, Size(64_512.0));
}

#[test]
fn the_outlook_of_a_small_guest_follows_the_reserve() {
    let outlook = for_memory(&damping(0, 600, 0), 50.0, 1024.0).outlook.unwrap();
    assert_eq!((outlook.grows_after, outlook.shrinks_below), (Duration::ZERO, None));
}

#[test]
fn a_rate_below_one_dimm_allows_one_dimm() {
    let want = for_memory(&with_rate_limits(None, Some(2)), 2000.0, 66_560.0);
    assert_eq!(want.amount, Size(66_560.0 - 2048.0));
}
