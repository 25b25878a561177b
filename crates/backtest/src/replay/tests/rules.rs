//! The rules of the policies together with methods, delays and settings other than the built-in ones.

use super::*;

fn cpu_by(policy: PolicyKind, method: CpuMethod) -> VmSettings {
    let mut own = own(policy, method, MemoryMethod::Off);
    own.cpu.max = Some(Cores::whole(32));
    own
}

/// The sizes for the needs `points`, with a tick every `interval` seconds. The last need lasts for ten minutes.
fn sizes(resource: Resource, own: &VmSettings, interval: u64, points: &[(i64, f64)]) -> Vec<f64> {
    let settings =
        Settings { check_interval: Duration::from_secs(interval), ..Settings::default() };
    let history = replay(resource, &settings, own).size_history(&steps(points, 600));
    history.into_iter().map(|(_, size)| size).collect()
}

#[test]
fn a_burst_between_two_ticks_lets_the_vm_grow() {
    let own = cpu_by(PolicyKind::Adaptive, CpuMethod::Vcpus);
    let burst = [(0, 0.3), (62, 3.0), (87, 0.3)];
    assert_eq!(sizes(Resource::Cpu, &own, 30, &burst), [1.0, 4.0]);
}

#[test]
fn an_idle_vm_returns_to_a_minimum_of_half_a_core() {
    for policy in [PolicyKind::Adaptive, PolicyKind::Threshold] {
        let mut own = cpu_by(policy, CpuMethod::Cpulimit);
        own.cpu.min = Some(Cores::milli(500));
        let burst = [(0, 0.05), (60, 32.0), (600, 0.05), (20_000, 0.05)];
        let sizes = sizes(Resource::Cpu, &own, 1, &burst);
        assert!(matches!(sizes[..], [_, _, .., 0.5]), "{sizes:?}");
    }
}

#[test]
fn a_cpu_limit_grows_by_the_waiting_time_as_in_the_daemon() {
    let own = cpu_by(PolicyKind::Adaptive, CpuMethod::Cpulimit);
    let rise = [(0, 0.3), (60, 1.5)];
    assert_eq!(sizes(Resource::Cpu, &own, 1, &rise), [1.0, 2.1]);
}

#[test]
fn the_last_change_of_a_day_restores_the_configured_cores() {
    let mut own = cpu_by(PolicyKind::Adaptive, CpuMethod::Vcpus);
    own.changes.per_day = Some(3);
    let needs = [(0, 0.3), (60, 3.0), (120, 0.3), (10_000, 12.0)];
    assert_eq!(sizes(Resource::Cpu, &own, 1, &needs), [1.0, 4.0, 1.0, 32.0]);
}

#[test]
fn a_cpu_limit_reaches_the_need_in_one_scale_up_at_any_interval() {
    let own = cpu_by(PolicyKind::Adaptive, CpuMethod::Cpulimit);
    let burst =
        |minute: i64| [(minute * 60, 0.3), (minute * 60 + 12, 6.0), (minute * 60 + 17, 0.3)];
    let bursts: Vec<_> = (0..10).flat_map(burst).collect();
    for interval in [1, 2, 3, 5, 10, 60] {
        for needs in [&bursts[..], &[(0, 0.3), (60, 6.0)], &[(0, 0.3), (61, 6.0)]] {
            let sizes = sizes(Resource::Cpu, &own, interval, needs);
            // The waiting time is rounded, which can add a step.
            assert!(matches!(sizes[..], [1.0, 7.7 | 7.8]), "every {interval} s: {sizes:?}");
        }
    }
}

#[test]
fn threshold_shrinks_a_cpu_limit_below_one_core() {
    let mut own = cpu_by(PolicyKind::Threshold, CpuMethod::Cpulimit);
    own.cpu.min = Some(Cores::milli(100));
    let burst = [(0, 0.1), (60, 6.0), (600, 0.1), (20_000, 0.1)];
    let sizes = sizes(Resource::Cpu, &own, 1, &burst);
    assert!(matches!(sizes[..], [_, _, .., ..=0.5]), "{sizes:?}");
}

#[test]
fn a_day_without_the_expected_load_has_at_most_24_changes() {
    let mut own = cpu_by(PolicyKind::Adaptive, CpuMethod::Cpulimit);
    own.cpu.rule.predict = true;
    // The history starts on a Thursday, so the sixth day is the fourth working day.
    let need = |quarter: i64| match quarter / 96 {
        ..5 => (quarter * 900, 5.0 - (quarter % 96 - 48).abs() as f64 / 12.0),
        _ => (quarter * 900, 0.3),
    };
    let changes = |days: i64| {
        let needs: Vec<_> = (0..days * 96).map(need).collect();
        sizes(Resource::Cpu, &own, 1, &needs).len()
    };
    let on_holiday = changes(6) - changes(5);
    assert!((4..=24).contains(&on_holiday), "{on_holiday}");
}
