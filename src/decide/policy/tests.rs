//! Properties that hold for every policy and any input, and the behaviour of the policy `adaptive`.

use proptest::prelude::*;

mod reasons;

use super::*;
use crate::model::Percent;

const RULE: ResourceSettings =
    ResourceSettings::new(Percent::whole(25), Percent::whole(80), Percent::whole(20));
const KINDS: [PolicyKind; 2] = [PolicyKind::Adaptive, PolicyKind::Threshold];
const TICK: Duration = Duration::from_secs(5);
/// The intervals at which the agent can measure.
const LOOKS: [Duration; 3] = [Duration::from_secs(1), Duration::from_secs(3), TICK];

/// The second of the week in UTC.
fn second_of_week(now: Moment) -> u32 {
    crate::model::Zone::default().second_of_week(now)
}

/// One resource of a VM with a policy.
struct Vm {
    kind: GuestKind,
    policy: State,
    resource: Resource,
    now: Moment,
    look: Duration,
    allocation: f64,
    limits: (f64, f64, f64),
    waiting: Option<f64>,
    more_can_wait: bool,
}

impl Vm {
    fn new(kind: PolicyKind, resource: Resource) -> Self {
        let limits = match resource {
            Resource::Cpu => (1.0, 8.0, 1.0),
            Resource::Memory => (1024.0, 16_384.0, 64.0),
        };
        Self {
            kind: GuestKind::Qemu,
            policy: State::new(kind),
            resource,
            now: Moment::from_millis(1_800_000_000_000),
            look: TICK,
            allocation: limits.1,
            limits,
            waiting: None,
            more_can_wait: false,
        }
    }

    fn tell(&mut self, used: f64, short: bool) -> Want {
        self.now = self.now + self.look;
        let sample = Sample {
            at: self.now,
            span: if self.resource == Resource::Cpu {
                self.look
            } else {
                Duration::ZERO
            },
            value: Size(used),
        };
        self.ask(&[sample], short)
    }

    fn ask(&mut self, usage: &[Sample], short: bool) -> Want {
        let (min, max, grain) = self.limits;
        self.policy.want(&Observation {
            kind: self.kind,
            now: self.now,
            second_of_week: second_of_week(self.now),
            longest_gap: Duration::from_secs(300),
            resource: self.resource,
            usage,
            allocation: Size(self.allocation),
            short,
            waiting: self.waiting.map(Cores::from_f64),
            more_can_wait: self.more_can_wait,
            throttled: None,
            min: Size(min),
            max: Size(max),
            grain: Size(grain),
            settings: &RULE,
        })
    }

    /// Runs one tick with this demand and applies the wanted size. Returns the new allocation.
    fn live(&mut self, demand: f64) -> f64 {
        let want = self.tell(demand.min(self.allocation), false);
        let (min, max, grain) = self.limits;
        self.allocation = ((want.amount.0 / grain - 1e-9).ceil() * grain).clamp(min, max);
        self.allocation
    }
}

fn resources() -> impl Strategy<Value = Resource> {
    prop_oneof![Just(Resource::Cpu), Just(Resource::Memory)]
}

/// Demands as shares of the maximum: low values with bursts, as in real loads, and arbitrary values.
fn shares() -> impl Strategy<Value = Vec<f64>> {
    proptest::collection::vec(prop_oneof![0.1..0.3_f64, 0.0..1.5_f64], 1..400)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn the_same_input_gives_the_same_want(resource in resources(), shares in shares()) {
        for kind in KINDS {
            let (mut one, mut other) = (Vm::new(kind, resource), Vm::new(kind, resource));
            for share in &shares {
                let demand = share * one.limits.1;
                prop_assert_eq!(one.live(demand), other.live(demand));
            }
        }
    }

    #[test]
    fn a_policy_decides_the_same_after_its_state_is_stored_and_loaded(
        resource in resources(),
        shares in shares(),
        look in prop::sample::select(&LOOKS),
    ) {
        for kind in KINDS {
            let mut vm = Vm { look, ..Vm::new(kind, resource) };
            shares.iter().for_each(|share| { vm.live(share * vm.limits.1); });
            let stored = serde_json::to_string(&vm.policy).unwrap();
            prop_assert!(stored.len() < 64 * 1024, "{} bytes", stored.len());
            let policy = serde_json::from_str(&stored).unwrap();
            let mut restored = Vm { policy, ..vm };
            for share in shares.iter().rev() {
                let demand = share * vm.limits.1;
                prop_assert_eq!(restored.live(demand), vm.live(demand));
            }
        }
    }

    #[test]
    fn a_vm_that_uses_nothing_does_not_grow(resource in resources(), shares in shares()) {
        for kind in KINDS {
            let mut vm = Vm::new(kind, resource);
            shares.iter().for_each(|share| { vm.live(share * vm.limits.1); });
            let before = vm.allocation;
            let after = vm.live(0.0);
            prop_assert!(after <= before);
        }
    }
}

proptest! {
    // Each case simulates several days, so there are few cases.
    #![proptest_config(ProptestConfig::with_cases(8))]

    #[test]
    fn a_constant_load_ends_in_a_constant_allocation(
        resource in resources(),
        shares in shares(),
        load in 0.0..1.2_f64,
    ) {
        for kind in KINDS {
            let mut vm = Vm::new(kind, resource);
            let max = vm.limits.1;
            shares.iter().for_each(|share| { vm.live(share * max); });
            // Four days: no policy keeps a size for longer.
            (0..4 * 86_400 / 5).for_each(|_| { vm.live(load * max); });
            let settled = vm.allocation;
            (0..1000).for_each(|_| { vm.live(load * max); });
            prop_assert_eq!(vm.allocation, settled, "{:?}", kind);
            prop_assert!(settled >= (load * max).min(max) - 1e-6, "{:?} is short for ever", kind);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn a_want_is_a_number_within_the_limits_whatever_is_reported(
        resource in resources(),
        told in proptest::collection::vec(
            (any::<f64>(), any::<bool>(), any::<f64>(), any::<i64>(), 0.0..1e6_f64, 0.0..1e6_f64, any::<f64>()),
            1..40,
        ),
    ) {
        for kind in KINDS {
            let mut vm = Vm::new(kind, resource);
            for (used, short, allocation, clock, min, more, grain) in &told {
                vm.allocation = *allocation;
                vm.now = Moment::from_millis(*clock / 2);
                vm.limits = (*min, min + more, *grain);
                let want = vm.tell(*used, *short);
                prop_assert!(want.amount.0.is_finite() && want.need.0.is_finite());
                prop_assert!(want.amount.0 >= *min && want.amount.0 <= min + more);
            }
        }
    }
}

/// Runs the default policy for `seconds` seconds. Returns each new size with its second.
fn sizes(vm: &mut Vm, seconds: u64, demand: impl Fn(u64) -> f64) -> Vec<(u64, f64)> {
    vm.look = Duration::from_secs(1);
    let mut sizes = vec![(0, vm.allocation)];
    for second in 1..=seconds {
        let size = vm.live(demand(second));
        if sizes.last().is_none_or(|(_, last)| *last != size) {
            sizes.push((second, size));
        }
    }
    sizes
}

fn calm_vm(resource: Resource, load: f64) -> Vm {
    let mut vm = Vm::new(PolicyKind::Adaptive, resource);
    vm.allocation = vm.limits.0;
    sizes(&mut vm, 3 * 3600, |_| load);
    vm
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
}

#[test]
fn the_throttling_of_the_second_before_a_growth_does_not_lead_to_the_next_one() {
    let mut vm = calm_vm(Resource::Cpu, 0.3);
    vm.look = Duration::from_secs(1);
    vm.allocation = vm.tell(1.0, true).amount.0;
    assert_eq!(vm.allocation, 4.0);
    assert_eq!(
        vm.tell(1.0, true).amount.0,
        4.0,
        "the old limit throttled it"
    );
    assert_eq!(
        vm.tell(2.0, true).amount.0,
        8.0,
        "the new limit throttles it"
    );
}

#[test]
fn a_saturated_vm_grows_to_its_recent_peak_at_once() {
    let mut vm = calm_vm(Resource::Cpu, 0.3);
    sizes(&mut vm, 60, |_| 5.5);
    let down = sizes(&mut vm, 3 * 3600, |_| 0.3);
    assert_eq!(down.last().map(|(_, size)| *size), Some(1.0), "{down:?}");
    assert_eq!(sizes(&mut vm, 60, |_| 5.5), [(0, 1.0), (1, 7.0)]);
}

#[test]
fn the_wait_time_of_the_threads_sets_the_size() {
    let mut vm = calm_vm(Resource::Cpu, 0.3);
    vm.limits.2 = 0.1;
    vm.waiting = Some(2.0);
    let rise = sizes(&mut vm, 3, |_| 1.0);
    let tenths: Vec<_> = rise
        .iter()
        .map(|(at, size)| (*at, (size * 10.0).round()))
        .collect();
    assert_eq!(
        tenths,
        [(0, 10.0), (1, 38.0)],
        "(1 + 2) cores and a quarter"
    );
}

#[test]
fn a_preempted_vcpu_is_full_use_though_it_never_reaches_99_percent() {
    let mut vm = calm_vm(Resource::Cpu, 0.3);
    vm.waiting = Some(0.05);
    assert_eq!(sizes(&mut vm, 10, |_| 0.85).len(), 1, "it has room");
    vm.waiting = Some(0.06);
    assert_eq!(sizes(&mut vm, 3, |_| 0.95), [(0, 1.0), (1, 4.0)]);
}

#[test]
fn a_tenth_of_a_core_above_a_quota_does_not_set_the_size() {
    let mut vm = Vm::new(PolicyKind::Adaptive, Resource::Cpu);
    (vm.limits.2, vm.allocation) = (0.1, 1.3);
    // The measured usage can exceed the CPU limit slightly.
    vm.tell(1.36, false);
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
fn only_a_regretted_shrink_lengthens_the_window_and_only_for_a_day() {
    let mut vm = calm_vm(Resource::Cpu, 0.3);
    // The window, and 20 minutes in which three unused cores add up to a core-hour.
    assert_eq!([0; 2].map(|_| kept(&mut vm, 3.0, 0.3)), [50, 50]);

    // The next peak comes ten minutes after a shrink.
    sizes(&mut vm, 3660, |second| if second <= 60 { 3.0 } else { 0.3 });
    assert_eq!(kept(&mut vm, 3.0, 0.3), 110);

    sizes(&mut vm, 18 * 3600, |_| 0.3);
    assert_eq!(kept(&mut vm, 3.0, 0.3), 50);
}

#[test]
fn the_outlook_counts_a_peak_that_leaves_the_window_before_the_shrink() {
    let mut vm = calm_vm(Resource::Cpu, 0.3);
    sizes(&mut vm, 60, |_| 5.5);
    let next = vm.tell(0.3, false).outlook.unwrap().shrink.unwrap();
    let wait = next.not_before.since(vm.now).as_secs();
    let (second, size) = sizes(&mut vm, 3600, |_| 0.3)[1];
    assert!(second.abs_diff(wait) <= 2, "{wait} s foretold, {second} s");
    assert_eq!(next.to.value(), size);
}

#[test]
fn a_lone_peak_of_memory_is_kept_for_hours() {
    let mut vm = calm_vm(Resource::Memory, 2000.0);
    let minutes = kept(&mut vm, 9000.0, 2000.0);
    // The window of three hours, and the time in which 8 GiB of excess cost 1,800 GiB-seconds.
    assert!((180..190).contains(&minutes), "{minutes}");
}

#[test]
fn a_rise_of_memory_takes_few_changes() {
    let mut vm = calm_vm(Resource::Memory, 2000.0);
    let rise = sizes(&mut vm, 60, |second| 2000.0 + 100.0 * second.min(40) as f64);
    assert!(vm.allocation >= 6000.0);
    assert!(rise.len() <= 6, "{rise:?}");
}

#[test]
fn a_guest_whose_use_drops_from_nearly_all_it_has_gets_half_as_much_again() {
    let mut vm = calm_vm(Resource::Memory, 2000.0);
    let held = vm.allocation;
    // The balloon does not grow before the usage drops.
    vm.tell(0.95 * held, false);
    let want = vm.tell(0.5 * held, false);
    assert!(
        matches!(want.reason, Reason::ProgramKilled { .. }),
        "{want:?}"
    );
    assert_eq!(want.amount.0, 1.5 * held);
}

#[test]
fn a_guest_in_distress_grows_and_keeps_at_least_its_former_size_for_hours() {
    let mut vm = calm_vm(Resource::Memory, 3000.0);
    let before = vm.allocation;
    vm.allocation = vm.tell(3000.0, true).amount.0;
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
    let outlook = vm.tell(0.3, false).outlook.unwrap();
    assert_eq!(outlook.grows_at.unwrap().value(), 0.99 * vm.allocation);
    let next = outlook.shrink.unwrap();
    assert_eq!((next.to.value(), next.peak.unwrap().value()), (1.0, 3.0));
    let bounds = [outlook.lower, outlook.upper].map(|size| size.unwrap().value());
    assert_eq!(bounds, [4.0, 4.0], "both have the peak of five minutes ago");
    let wait = next.not_before.since(vm.now).as_secs();
    let down = sizes(&mut vm, 2 * 3600, |_| 0.3);
    assert!(down[1].0.abs_diff(wait) <= 2, "{wait} s foretold, {down:?}");
    let outlook = vm.tell(0.3, false).outlook.unwrap();
    let bounds = [outlook.lower, outlook.upper].map(|size| size.unwrap().value());
    assert_eq!(bounds, [1.0, 4.0], "the last ten minutes, and the day");
}
