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
