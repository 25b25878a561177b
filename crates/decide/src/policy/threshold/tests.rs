//! Tests of the policy `threshold`.

mod damped;

use super::*;
use vm_autoscale_model::{Damping, GuestKind, Rate, ResourceSettings};

const RULE: ResourceSettings =
    ResourceSettings::new(Percent::whole(25), Percent::whole(80), Percent::whole(20));

fn ask(policy: &mut Threshold, second: i64, usage: f64, allocation: f64) -> f64 {
    ask_with(policy, &RULE, second, usage, allocation)
}

fn ask_with(
    policy: &mut Threshold,
    settings: &ResourceSettings,
    second: i64,
    usage: f64,
    allocation: f64,
) -> f64 {
    after_sample(policy, settings, second, 5, usage, allocation)
}

/// Gives the policy one measurement over `seconds` seconds. Returns the wanted size.
fn after_sample(
    policy: &mut Threshold,
    settings: &ResourceSettings,
    second: i64,
    seconds: u64,
    usage: f64,
    allocation: f64,
) -> f64 {
    let now = Moment::from_millis(second * 1000);
    let usage = [Sample { at: now, span: Duration::from_secs(seconds), value: Size(usage) }];
    seen_by(policy, settings, now, &usage, allocation)
}

fn seen_by(
    policy: &mut Threshold,
    settings: &ResourceSettings,
    now: Moment,
    usage: &[Sample],
    allocation: f64,
) -> f64 {
    policy.want(&observation(settings, now, usage, allocation)).amount.0
}

fn observation<'a>(
    settings: &'a ResourceSettings,
    now: Moment,
    usage: &'a [Sample],
    allocation: f64,
) -> Observation<'a> {
    Observation {
        kind: GuestKind::Qemu,
        configured_memory: Mib::gib(16),
        now,
        second_of_week: 0,
        longest_interruption: Duration::from_secs(300),
        resource: Resource::Cpu,
        usage,
        allocation: Size(allocation),
        under_pressure: false,
        waiting: None,
        more_can_wait: false,
        throttled: None,
        overhead: Size::ZERO,
        min: Size(1.0),
        max: Size(16.0),
        grain: Size(1.0),
        step_down: Size(1.0),
        has_lead: false,
        settings,
    }
}

#[test]
fn the_further_past_the_threshold_the_larger_the_step() {
    let mut policy = Threshold::default();
    assert_eq!(ask(&mut policy, 5, 2.0, 4.0), 4.0);
    assert_eq!(ask(&mut policy, 10, 3.3, 4.0), 5.0);
    assert_eq!(ask(&mut policy, 15, 3.7, 4.0), 6.0);
    assert_eq!(ask(&mut policy, 20, 4.0, 4.0), 8.0);
}

#[test]
fn a_burst_of_a_second_is_no_reason_to_grow() {
    let mut policy = Threshold::default();
    let mut rule = RULE;
    rule.damping.down = Duration::ZERO;
    for (second, usage, wanted) in [(1, 2.0, 4.0), (2, 2.0, 4.0), (3, 4.0, 4.0), (4, 2.0, 4.0)] {
        assert_eq!(after_sample(&mut policy, &rule, second, 1, usage, 4.0), wanted);
    }
    // Two busy seconds of the last three are more than a burst.
    assert_eq!(after_sample(&mut policy, &rule, 5, 1, 4.0, 4.0), 5.0);
}

#[test]
fn a_policy_that_runs_seldom_uses_all_samples_since_its_last_run() {
    let mut policy = Threshold::default();
    let now = Moment::from_millis(60_000);
    let usage: Vec<Sample> = (0..60)
        .map(|before| Sample {
            at: now - Duration::from_secs(before),
            span: Duration::from_secs(1),
            value: Size(if before < 3 { 4.0 } else { 2.0 }),
        })
        .rev()
        .collect();
    assert_eq!(seen_by(&mut policy, &RULE, now, &usage, 4.0), 4.0);
}

#[test]
fn usage_under_the_previous_size_does_not_count_for_the_new_size() {
    let mut policy = Threshold::default();
    let mut held = 1.0;
    let mut grown_at = Vec::new();
    for second in 1..=8 {
        let wanted = after_sample(&mut policy, &RULE, second, 1, held, held);
        if wanted > held {
            grown_at.push((second, wanted));
            held = wanted;
        }
    }
    // The first second after a change can belong to the old size, so it is ignored. The mean then needs three seconds.
    assert_eq!(grown_at, [(4, 5.0), (8, 9.0)]);
}

#[test]
fn a_vm_that_is_under_pressure_grows_without_waiting_for_a_mean() {
    let mut policy = Threshold::default();
    let now = Moment::from_millis(1000);
    let usage = [Sample { at: now, span: Duration::from_secs(1), value: Size(1.0) }];
    let seen = Observation { under_pressure: true, ..observation(&RULE, now, &usage, 1.0) };
    assert_eq!(policy.want(&seen).amount.0, 5.0);
}

#[test]
fn a_throttled_vm_below_the_threshold_grows_because_it_is_throttled() {
    let now = Moment::from_millis(1000);
    let usage = [Sample { at: now, span: Duration::from_secs(1), value: Size(0.3) }];
    let held_back = Percent::whole(33);
    let seen = Observation {
        under_pressure: true,
        throttled: Some(held_back),
        ..observation(&RULE, now, &usage, 1.0)
    };
    let want = Threshold::default().want(&seen);
    assert!(want.amount.0 > 1.0);
    let usage = Resource::Cpu.amount(0.3);
    assert_eq!(want.reason, Reason::Throttled { usage, held_back });
}

#[test]
fn the_throttling_by_the_old_limit_does_not_lead_to_the_next_scale_up() {
    let mut policy = Threshold::default();
    let mut throttled = |second: i64, usage, allocation| {
        let at = Moment::from_millis(second * 1000);
        let (span, value) = (Duration::from_secs(1), Size(usage));
        let usage = [Sample { at, span, value }];
        let seen =
            Observation { under_pressure: true, ..observation(&RULE, at, &usage, allocation) };
        policy.want(&seen).amount.0
    };
    assert_eq!(throttled(1, 1.0, 1.0), 5.0);
    assert_eq!(throttled(2, 1.0, 5.0), 5.0);
    assert_eq!(throttled(3, 5.0, 5.0), 9.0, "the new limit throttles it");
}

#[test]
fn after_a_start_or_an_interruption_a_vm_is_observed_for_the_window_before_it_shrinks() {
    let mut policy = Threshold::default();
    for start in [0, 3600] {
        let mut seconds = (5..600).step_by(5);
        let shrinks = seconds.find(|second| ask(&mut policy, start + second, 0.1, 8.0) < 8.0);
        assert_eq!(shrinks, Some(305));
    }
}

#[test]
fn the_outlook_has_both_thresholds() {
    let mut policy = Threshold::default();
    let outlook = policy.want(&observation(&RULE, Moment::from_millis(1000), &[], 4.0));
    let outlook = outlook.outlook.unwrap();
    let [grows, shrinks] = [outlook.grows_at, outlook.shrinks_below].map(|at| at.unwrap().value());
    assert_eq!((grows, shrinks), (3.2, 0.8));
}

#[test]
fn the_outlook_of_a_small_guest_has_the_reserve_that_every_guest_keeps() {
    for (allocation, grows_at) in [(2048.0, 1536.0), (5120.0, 4096.0)] {
        let mut seen = observation(&RULE, Moment::default(), &[], allocation);
        seen.resource = Resource::Memory;
        let outlook = Threshold::default().want(&seen).outlook.unwrap();
        assert_eq!(outlook.grows_at.unwrap().value(), grows_at);
    }
}

#[test]
fn less_is_given_only_after_a_whole_window_in_which_less_was_right() {
    let mut policy = Threshold::default();
    assert_eq!(ask(&mut policy, 0, 2.0, 4.0), 4.0, "in the band");
    for second in (5..=300).step_by(5) {
        assert_eq!(ask(&mut policy, second, 0.5, 4.0), 4.0, "at {second} s");
    }
    assert_eq!(ask(&mut policy, 310, 0.5, 4.0), 3.0);
}

#[test]
fn an_almost_idle_vm_comes_down_by_two() {
    let mut policy = Threshold::default();
    (0..=300).step_by(5).for_each(|second| {
        ask(&mut policy, second, 0.1, 8.0);
    });
    assert_eq!(ask(&mut policy, 305, 0.1, 8.0), 6.0);
}

#[test]
fn the_policy_wants_no_size_beyond_the_limits() {
    let mut policy = Threshold::default();
    assert_eq!(ask(&mut policy, 5, 16.0, 16.0), 16.0);
    (10..=400).step_by(5).for_each(|second| {
        assert!(ask(&mut policy, second, 0.0, 1.0) >= 1.0);
    });
}

fn damping(tolerance: u32, up: u64, down: u64) -> ResourceSettings {
    ResourceSettings {
        damping: Damping {
            tolerance: Percent::whole(tolerance),
            up: Duration::from_secs(up),
            down: Duration::from_secs(down),
            ..RULE.damping
        },
        ..RULE
    }
}

/// Settings without stabilization windows and with a rate of `up` and `down` percent a minute.
#[test]
fn a_size_is_enough_if_the_usage_of_ten_minutes_stays_within_its_threshold() {
    let mut policy = Threshold::default();
    let enough = |policy: &mut Threshold, second: i64, used: f64, under_pressure: bool| {
        let now = Moment::from_millis(second * 1000);
        let usage = [Sample { at: now, span: Duration::from_secs(5), value: Size(used) }];
        let mut seen = observation(&RULE, now, &usage, 10.0);
        seen.under_pressure = under_pressure;
        policy.want(&seen).enough.0
    };
    // The usage stays between the thresholds, so the policy itself does not shrink the VM.
    for second in (0..1200).step_by(5) {
        let used = if second == 300 { 6.4 } else { 3.2 };
        let enough = enough(&mut policy, second, used, false);
        let expected = match second {
            ..600 => 10.0,
            600..900 => 8.0,
            930.. => 4.0,
            _ => enough,
        };
        assert_eq!(enough, expected, "after {second} s");
    }
    assert_eq!(enough(&mut policy, 1200, 3.2, true), 10.0, "short");
}

#[test]
fn after_each_change_the_headroom_is_free() {
    // Headroom and thresholds in percent, usage of 4 cores, wanted size.
    for ([headroom, high, low], usage, expected) in [
        ([25, 80, 20], 3.3, 5.0),
        ([100, 80, 20], 3.3, 7.0),
        ([25, 95, 90], 2.0, 3.0),
        ([50, 95, 90], 2.5, 4.0),
    ] {
        let [headroom, high, low] = [headroom, high, low].map(Percent::whole);
        let mut rule = ResourceSettings::new(headroom, high, low);
        rule.damping.down = Duration::ZERO;
        let wants = ask_with(&mut Threshold::default(), &rule, 5, usage, 4.0);
        assert_eq!(wants, expected, "{usage} used, {headroom} free");
    }
}
