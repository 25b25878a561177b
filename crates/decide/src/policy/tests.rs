//! Properties that hold for every policy and any input.

use proptest::prelude::*;

mod adaptive;
mod forecast;
mod reasons;

use super::*;
use vm_autoscale_model::Percent;

const RULE: ResourceSettings =
    ResourceSettings::new(Percent::whole(25), Percent::whole(80), Percent::whole(20));
const KINDS: [PolicyKind; 2] = [PolicyKind::Adaptive, PolicyKind::Threshold];
const TICK: Duration = Duration::from_secs(5);
/// The intervals at which the agent can measure.
const INTERVALS: [Duration; 3] = [Duration::from_secs(1), Duration::from_secs(3), TICK];

/// The second of the week in UTC.
fn second_of_week(now: Moment) -> u32 {
    vm_autoscale_model::Zone::default().second_of_week(now)
}

fn built_in_patience(resource: Resource) -> Duration {
    let built_in = vm_autoscale_model::VmSettings::default();
    match resource {
        Resource::Cpu => built_in.cpu.rule.patience,
        Resource::Memory => built_in.memory.rule.patience,
    }
}

/// One resource of a VM with a policy.
struct Vm {
    kind: GuestKind,
    policy: State,
    resource: Resource,
    now: Moment,
    interval: Duration,
    allocation: f64,
    limits: (f64, f64, f64),
    waiting: Option<f64>,
    throttled: Option<Percent>,
    more_can_wait: bool,
    overhead: f64,
    settings: ResourceSettings,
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
            interval: TICK,
            allocation: limits.1,
            limits,
            waiting: None,
            throttled: None,
            more_can_wait: false,
            overhead: 0.0,
            settings: ResourceSettings { patience: built_in_patience(resource), ..RULE },
        }
    }

    fn tick(&mut self, used: f64, under_pressure: bool) -> Want {
        self.now = self.now + self.interval;
        let sample = Sample {
            at: self.now,
            span: if self.resource == Resource::Cpu { self.interval } else { Duration::ZERO },
            value: Size(used),
        };
        self.ask(&[sample], under_pressure)
    }

    fn ask(&mut self, usage: &[Sample], under_pressure: bool) -> Want {
        let (min, max, grain) = self.limits;
        self.policy.want(&Observation {
            kind: self.kind,
            configured_memory: Mib::gib(16),
            now: self.now,
            second_of_week: second_of_week(self.now),
            longest_interruption: Duration::from_secs(300),
            resource: self.resource,
            usage,
            allocation: Size(self.allocation),
            under_pressure,
            waiting: self.waiting.map(Cores::from_f64),
            more_can_wait: self.more_can_wait,
            throttled: self.throttled,
            overhead: Size(self.overhead),
            min: Size(min),
            max: Size(max),
            grain: Size(grain),
            step_down: Size(grain),
            has_lead: false,
            settings: &self.settings,
        })
    }

    /// Runs one tick with this demand and applies the wanted size. Returns the new allocation.
    fn live(&mut self, demand: f64) -> f64 {
        let want = self.tick(demand.min(self.allocation), false);
        let (min, max, grain) = self.limits;
        self.allocation = ((want.amount.0 / grain - 1e-9).ceil() * grain).clamp(min, max);
        self.allocation
    }
}

fn resources() -> impl Strategy<Value = Resource> {
    prop_oneof![Just(Resource::Cpu), Just(Resource::Memory)]
}

/// Demands as shares of the maximum: low values with bursts, as in real loads, and arbitrary values.
fn fractions() -> impl Strategy<Value = Vec<f64>> {
    proptest::collection::vec(prop_oneof![0.1..0.3_f64, 0.0..1.5_f64], 1..400)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn the_same_input_gives_the_same_want(resource in resources(), fractions in fractions()) {
        for kind in KINDS {
            let (mut one, mut other) = (Vm::new(kind, resource), Vm::new(kind, resource));
            for fraction in &fractions {
                let demand = fraction * one.limits.1;
                prop_assert_eq!(one.live(demand), other.live(demand));
            }
        }
    }

    #[test]
    fn a_policy_decides_the_same_after_its_state_is_stored_and_loaded(
        resource in resources(),
        fractions in fractions(),
        interval in prop::sample::select(&INTERVALS),
    ) {
        for kind in KINDS {
            let mut vm = Vm { interval, ..Vm::new(kind, resource) };
            fractions.iter().for_each(|fraction| { vm.live(fraction * vm.limits.1); });
            let stored = serde_json::to_string(&vm.policy).unwrap();
            prop_assert!(stored.len() < 64 * 1024, "{} bytes", stored.len());
            let policy = serde_json::from_str(&stored).unwrap();
            let mut restored = Vm { policy, settings: Vm::new(kind, resource).settings, ..vm };
            for fraction in fractions.iter().rev() {
                let demand = fraction * vm.limits.1;
                prop_assert_eq!(restored.live(demand), vm.live(demand));
            }
        }
    }

    #[test]
    fn a_vm_that_uses_nothing_does_not_grow(resource in resources(), fractions in fractions()) {
        for kind in KINDS {
            let mut vm = Vm::new(kind, resource);
            fractions.iter().for_each(|fraction| { vm.live(fraction * vm.limits.1); });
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
        fractions in fractions(),
        load in 0.0..1.2_f64,
    ) {
        for kind in KINDS {
            let mut vm = Vm::new(kind, resource);
            let max = vm.limits.1;
            fractions.iter().for_each(|fraction| { vm.live(fraction * max); });
            // Four days: no policy keeps a size for longer.
            (0..4 * 86_400 / 5).for_each(|_| { vm.live(load * max); });
            let settled = vm.allocation;
            (0..1000).for_each(|_| { vm.live(load * max); });
            prop_assert_eq!(vm.allocation, settled, "{:?}", kind);
            prop_assert!(settled >= (load * max).min(max) - 1e-6, "{:?} is starved for ever", kind);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn a_want_is_a_number_within_the_limits_whatever_is_reported(
        resource in resources(),
        reported in proptest::collection::vec(
            (any::<f64>(), any::<bool>(), any::<f64>(), any::<i64>(), 0.0..1e6_f64, 0.0..1e6_f64, any::<f64>()),
            1..40,
        ),
    ) {
        for kind in KINDS {
            let mut vm = Vm::new(kind, resource);
            for (used, under_pressure, allocation, clock, min, more, grain) in &reported {
                vm.allocation = *allocation;
                vm.now = Moment::from_millis(*clock / 2);
                vm.limits = (*min, min + more, *grain);
                let want = vm.tick(*used, *under_pressure);
                prop_assert!(want.amount.0.is_finite() && want.need.0.is_finite());
                prop_assert!(want.amount.0 >= *min && want.amount.0 <= min + more);
            }
        }
    }
}

/// Runs the default policy for `seconds` seconds. Returns each new size with its second.
fn sizes(vm: &mut Vm, seconds: u64, demand: impl Fn(u64) -> f64) -> Vec<(u64, f64)> {
    vm.interval = Duration::from_secs(1);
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
fn a_vm_that_is_reduced_keeps_the_reserve_and_the_headroom_for_its_recent_peak() {
    for kind in KINDS {
        for (headroom, peak, enough) in [(15, 1000.0, 1512.0), (100, 4000.0, 8000.0)] {
            let mut vm = Vm::new(kind, Resource::Memory);
            vm.settings.headroom = Percent::whole(headroom);
            for _ in 0..150 {
                vm.tick(peak, false);
            }
            assert_eq!(vm.tick(500.0, false).enough, Size(enough), "{kind}");
        }
    }
}
