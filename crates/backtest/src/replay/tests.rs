mod rules;
mod skipping;

use std::time::Duration;

use proptest::prelude::*;

use super::*;
use crate::run::History;
use crate::trace::Trace;
use vm_autoscale_model::{Cores, CpuMethod, GuestKind, MemoryMethod, Mib, PolicyKind};

/// The settings of a VM with up to 8 cores and 8 GiB, with this policy and these methods.
fn own(policy: PolicyKind, cpu: CpuMethod, memory: MemoryMethod) -> VmSettings {
    let mut own = VmSettings { policy, ..VmSettings::default() };
    own.cpu.method = cpu;
    own.memory.method = memory;
    own.memory.unplug = true;
    own.memory.max = Some(Mib::gib(8));
    own.memory.min = Some(Mib::gib(1));
    own.watch_first = Duration::ZERO;
    own
}

fn replay<'a>(resource: Resource, settings: &'a Settings, own: &'a VmSettings) -> Replay<'a> {
    Replay { kind: GuestKind::Qemu, resource, settings, own, begin: Moment::default() }
}

/// The maximum of [`own`].
fn most(resource: Resource) -> f64 {
    match resource {
        Resource::Cpu => 8.0,
        Resource::Memory => 8192.0,
    }
}

fn steps(points: &[(i64, f64)], last_s: u64) -> Demand {
    let points: Vec<_> = points.iter().map(|(s, value)| (s * 1000, *value)).collect();
    Demand::new(&points, Duration::from_secs(last_s)).unwrap()
}

/// The settings for each combination of a policy and a method.
fn ways() -> Vec<(Resource, VmSettings)> {
    let mut ways = Vec::new();
    for policy in [PolicyKind::Adaptive, PolicyKind::Threshold] {
        for cpu in [CpuMethod::Vcpus, CpuMethod::Cpulimit] {
            ways.push((Resource::Cpu, own(policy, cpu, MemoryMethod::Off)));
        }
        for memory in [MemoryMethod::Balloon, MemoryMethod::Dimm, MemoryMethod::Auto] {
            ways.push((Resource::Memory, own(policy, CpuMethod::Off, memory)));
        }
    }
    ways
}

#[test]
fn a_change_is_live_after_the_time_that_its_method_takes() {
    let settings = Settings { check_interval: Duration::from_secs(5), ..Settings::default() };
    for (method, seconds) in [(CpuMethod::Vcpus, 2), (CpuMethod::Cpulimit, 1)] {
        let own = own(PolicyKind::Adaptive, method, MemoryMethod::Off);
        let demand = steps(&[(0, 1.5), (6000, 8.0)], 600);
        let replay = replay(Resource::Cpu, &settings, &own);
        let allocations = replay.size_history(&demand);
        let grown = allocations.iter().find(|(at, _)| *at > 6_000_000).unwrap();
        assert!(grown.1 > 2.0, "{allocations:?}");
        // The tick at 6,005 s is the first that measures the rise.
        assert!(grown.0 >= 6_005_000, "{allocations:?}");
        assert_eq!(grown.0 % 5_000, seconds * 1000, "{allocations:?}");
        assert_eq!(replay.until_live(), Duration::from_secs(seconds as u64));
    }
}

#[test]
fn the_daemons_cool_downs_hold() {
    let settings = Settings { check_interval: Duration::from_secs(1), ..Settings::default() };
    let mut own = own(PolicyKind::Threshold, CpuMethod::Vcpus, MemoryMethod::Off);
    own.cooldown.up = Duration::from_secs(60);
    let demand = steps(&[(0, 0.5), (60, 8.0)], 600);
    let allocations = replay(Resource::Cpu, &settings, &own).size_history(&demand);
    assert!(allocations.len() > 2, "{allocations:?}");
    for pair in allocations[1..].windows(2) {
        assert!(pair[1].0 - pair[0].0 >= 60_000, "{allocations:?}");
    }
}

#[test]
fn a_resource_that_is_switched_off_stays_as_it_is() {
    let settings = Settings::default();
    let own = own(PolicyKind::Adaptive, CpuMethod::Off, MemoryMethod::Off);
    let demand = steps(&[(0, 0.1), (600, 8.0)], 600);
    for resource in Resource::ALL {
        assert_eq!(replay(resource, &settings, &own).size_history(&demand).len(), 1);
    }
}

#[test]
fn a_container_with_a_tenth_of_its_need_free_is_not_under_pressure() {
    let settings = Settings::default();
    let own = own(PolicyKind::Adaptive, CpuMethod::Off, MemoryMethod::Auto);
    let mut replay = replay(Resource::Memory, &settings, &own);
    replay.kind = GuestKind::Lxc;
    let sizes = replay.size_history_from(&steps(&[(0, 900.0)], 600), 1024.0);
    assert_eq!(sizes, [(0, 1024.0)]);
}

#[test]
fn a_replay_changes_no_size_during_an_interruption_in_the_recording() {
    let settings = Settings::default();
    for (resource, own) in ways() {
        let unit = if resource == Resource::Cpu { 1.0 } else { 1024.0 };
        let points = [(0, unit), (600, unit), (3600, 6.0 * unit)];
        let demand = steps(&points, 600).known_for(Duration::from_secs(600));
        let allocations = replay(resource, &settings, &own).size_history(&demand);
        let unknown = |at: i64| (1_206_000..3_600_000).contains(&at);
        assert!(allocations.iter().all(|(at, _)| !unknown(*at)), "{allocations:?}");
    }
}

#[test]
fn a_history_is_sized_up_to_its_own_ceilings_and_not_the_configurations() {
    let trace = Trace {
        name: "large".to_owned(),
        begin: Moment::default(),
        max_cores: Cores::from_f64(12.5),
        max_memory: None,
        cpu: steps(&[(0, 30.0)], 600),
        memory: None,
    };
    let history = History::new(trace, &VmSettings::default());
    let reports = crate::run::run(&[history], &Settings::default(), |_| {});
    assert_eq!(reports[0].cpu.last().unwrap().1, 12.0);
}

#[test]
fn windows_open_by_the_historys_own_time() {
    use vm_autoscale_model::{Days, Overrides, TimeOfDay, Window};
    let settings = Settings::default();
    let mut own = own(PolicyKind::Adaptive, CpuMethod::Vcpus, MemoryMethod::Off);
    own.schedule = vec![Window {
        name: "office".to_owned(),
        days: Days::named("tue").unwrap(),
        from: TimeOfDay::new(8, 0).unwrap(),
        to: TimeOfDay::new(9, 0).unwrap(),
        sets: Overrides { cpu_min: Some(Cores::whole(4)), ..Overrides::default() },
    }];
    // 2026-11-24 is a Tuesday; the history begins half an hour before the window.
    let begin: jiff::Timestamp = "2026-11-24T07:30:00Z".parse().unwrap();
    let replay = Replay {
        begin: Moment::from_millis(begin.as_millisecond()),
        ..replay(Resource::Cpu, &settings, &own)
    };
    let allocations = replay.size_history(&steps(&[(0, 0.5)], 3 * 3600));
    let held = |minute: i64| {
        let before = allocations.iter().rfind(|(at, _)| *at <= minute * 60_000);
        before.unwrap().1
    };
    assert_eq!([held(29), held(31), held(89)], [1.0, 4.0, 4.0], "{allocations:?}");
    assert_eq!(held(110), 1.0, "{allocations:?}");
}

/// Pieces of 1 s to 15 min, mostly with a constant level and bursts, as in real loads.
fn fractions() -> impl Strategy<Value = Vec<(i64, f64)>> {
    let length = prop_oneof![Just(1), Just(5), Just(60), Just(300), 1..900_i64];
    let fraction = prop_oneof![0.1..0.4_f64, 0.2..0.3_f64, 0.0..1.1_f64];
    proptest::collection::vec((length, fraction), 1..40)
}

fn demand(fractions: &[(i64, f64)], max: f64) -> Demand {
    let mut at = 0;
    let point = |(seconds, fraction): &(i64, f64)| {
        let point = (at, (fraction * max * 1000.0).round() / 1000.0);
        at += seconds;
        point
    };
    steps(&fractions.iter().map(point).collect::<Vec<_>>(), 60)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(8))]

    #[test]
    fn a_constant_load_ends_in_a_constant_allocation(fractions in fractions(), fraction in 0.0..1.2_f64) {
        let settings = Settings { check_interval: Duration::from_secs(60), ..Settings::default() };
        for (resource, own) in ways() {
            let replay = replay(resource, &settings, &own);
            let mut pieces = fractions.clone();
            let restless: i64 = pieces.iter().map(|(seconds, _)| seconds).sum();
            pieces.push((4 * 86_400, fraction));
            let allocations = replay.size_history(&demand(&pieces, most(resource)));
            // No policy keeps memory for longer than this.
            let settled = (restless + 3 * 86_400) * 1000;
            let (last, _) = allocations.last().unwrap();
            prop_assert!(*last < settled, "{:?} {:?}: {:?}", own.policy, resource, allocations);
        }
    }

    #[test]
    fn scores_do_not_depend_on_the_order_of_vms(loads in proptest::collection::vec(fractions(), 2..6)) {
        let settings = Settings::default();
        let history = |(load, name): (&Vec<(i64, f64)>, i32)| {
            let trace = Trace {
                name: name.to_string(),
                begin: Moment::default(),
                max_cores: Cores::whole(8),
                max_memory: Some(Mib::gib(8)),
                cpu: demand(load, 8.0),
                memory: Some(demand(load, 8192.0)),
            };
            History::new(trace, &VmSettings::default())
        };
        let mut histories: Vec<_> = loads.iter().zip(0..).map(history).collect();
        let forward = crate::run::run(&histories, &settings, |_| {});
        histories.reverse();
        let mut backward = crate::run::run(&histories, &settings, |_| {});
        backward.reverse();
        prop_assert_eq!(forward, backward);
    }

    #[test]
    fn vcpus_are_whole_and_dimms_of_512_mib_within_the_ceilings(
        fractions in fractions(),
        cores in 1.0..20.0_f64,
        mib in 1024.0..40_000.0_f64,
    ) {
        let settings = Settings::default();
        let methods = (CpuMethod::Vcpus, MemoryMethod::Dimm);
        // The precision of the ceilings in a trace.
        let (cores, mib) = ((cores * 1000.0).floor() / 1000.0, mib.floor());
        let trace = Trace {
            name: String::new(),
            begin: Moment::default(),
            max_cores: Cores::from_f64(cores),
            max_memory: Some(Mib::from_f64(mib)),
            cpu: demand(&fractions, cores),
            memory: Some(demand(&fractions, mib)),
        };
        let history = History::new(trace, &own(PolicyKind::Adaptive, methods.0, methods.1));
        let report = &crate::run::run(&[history], &settings, |_| {})[0];
        for (allocations, least, most, grain) in
            [(&report.cpu, 1.0, cores, 1.0), (&report.memory, 1024.0, mib, 512.0)]
        {
            prop_assert_eq!(allocations[0].0, 0);
            for pair in allocations.windows(2) {
                prop_assert!(pair[0].0 < pair[1].0 && pair[0].1 != pair[1].1);
            }
            for (_, amount) in allocations {
                prop_assert!((least..=most).contains(amount), "{} of {}", amount, most);
                prop_assert_eq!(amount % grain, 0.0);
            }
        }
    }
}

#[test]
fn a_constant_need_causes_no_change_at_the_start() {
    let settings = Settings::default();
    for (resource, own) in ways() {
        let demand = steps(&[(0, most(resource) / 4.0)], 600);
        let sizes = replay(resource, &settings, &own).size_history(&demand);
        assert_eq!(sizes.len(), 1, "{resource:?}, {:?}: {sizes:?}", own.policy);
    }
}
