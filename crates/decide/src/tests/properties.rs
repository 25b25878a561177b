//! Properties that hold for every node and every load.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use vm_autoscale_model::{
    Change, FailoverFit, HostLimits, Limits, OtherNode, Percent, Plan, PolicyKind, Shrink, VmId,
};

use proptest::prelude::*;

use super::*;
use ChangeKind::{Growth, Reclaim, ShrinkByPolicy};

prop_compose! {
    fn any_vm(id: u32)(
        vcpus in 1u32..=16, ceiling in 1u32..=16, used in prop::option::of(0.0..20.0f64), hotplug: bool,
        limit in prop::option::of(1u32..160), actual in 256u64..40_000, configured in 256u64..40_000,
        need in prop::option::of(0u64..50_000), pressure: bool, cache: bool, resident in 0u64..40_000,
        odd in 0u8..14, fails_over: bool, to in 256u64..40_000,
    ) -> VmView {
        let mut vm = vm(id);
        vm.fails_over = fails_over;
        vm.cpu.most_vcpus = ceiling.max(vcpus);
        vm.cpu.vcpus = Reading::known(vcpus, NOW, Source::Qemu);
        if !hotplug {
            vm.can.vcpus = Capability::blocked_by("the VM was started without CPU hotplug");
        }
        vm.cpu.limit = Reading::known(limit.map(|tenths| Cores::milli(tenths * 100)), NOW, Source::Cgroup);
        vm.cpu.usage = used.map_or(Reading::unknown("gone"), cpu_usage);
        vm.memory.configured = Mib(configured);
        vm.memory.total = Reading::known(Mib(configured), NOW, Source::Qemu);
        vm.memory.balloon.actual = Reading::known(Mib(actual.min(configured)), NOW, Source::Qemu);
        vm.memory.resident = Reading::known(Mib(resident), NOW, Source::Cgroup);
        vm.memory.need = need.map_or(Reading::unknown("gone"), memory_need).map(|mut n| {
            (n.pressure, n.includes_cache) = (pressure, cache);
            n
        });
        match odd {
            0 => vm.lock = Some("backup".into()),
            1 => vm.power = Power::Stopped,
            2 => vm.owner = "pve2".parse().unwrap(),
            3 => vm.cpu.vcpus = Reading::unknown("QEMU is busy"),
            4 => vm.running_changes = vec![RunningChange {
                method: Method::Balloon,
                from: Amount::Memory(Mib(actual)),
                to: Amount::Memory(Mib(to)),
            }],
            5 => vm.running_changes = vec![RunningChange {
                method: Method::Vcpus,
                from: Amount::vcpus(vcpus),
                to: Amount::Cpu(Cores::milli(to as u32)),
            }],
            6..=8 => (vm.memory.cache_misses, vm.configured_options.balloon) = (Some(Mib(40)), None),
            9..=11 => vm = above_its_configured_size(vm),
            _ => {}
        }
        vm
    }
}

prop_compose! {
    fn any_node()(
        vms in prop::collection::vec((100u32..10_000).prop_flat_map(|id| prop_oneof![3 => any_vm(id), 1 => healthy_vm(id)]), 1..8),
        used in 0.0..20.0f64, available in 0u64..65_536,
        others in prop::collection::vec((1u32..32, 0u64..65_536), 0..3),
        cores in 0u32..16, untouched in 0u64..16_384,
    ) -> Snapshot {
        let mut node = node(vms);
        node.host.cpu_used = Reading::known(Cores::from_f64(used), NOW, Source::Proc);
        node.host.memory_available = Reading::known(Mib(available), NOW, Source::Proc);
        let unselected = Unselected { cores: Cores::whole(cores), untouched: Mib(untouched) };
        node.host.unselected = Reading::known(unselected, NOW, Source::ConfigFile);
        let other = |(cpus, available)| OtherNode {
            name: "pve2".parse().unwrap(),
            cpus: Cores::whole(cpus),
            memory_total: Mib::gib(64),
            memory_available: Mib(available),
        };
        let others = others.into_iter().map(other).collect();
        node.cluster.others = Reading::known(others, NOW, Source::Pvestatd);
        node
    }
}

prop_compose! {
    fn any_limits()(
        max_cpu in 50u32..=100, max_memory in 50u32..=100, reserve in 0u64..16_384,
        ratio in prop::option::of(100u32..400),
    ) -> HostLimits {
        HostLimits {
            max_cpu: Percent::whole(max_cpu),
            max_memory: Percent::whole(max_memory),
            reserve_memory: Mib(reserve), is_reserve_written: true,
            memory_overcommit: RATIO_OF_ONE, is_max_memory_written: true,
            cpu_overcommit: ratio.map(Ratio::hundredths),
            failover_fit: FailoverFit::Ha,
        }
    }
}

prop_compose! {
    /// A VM without faults that uses either all of its allocation or a part of it.
    fn healthy_vm(id: u32)(
        vcpus in 1u32..=8, gib in 2u64..=16, fraction in prop_oneof![Just(1.0), 0.05..0.7f64],
    ) -> VmView {
        let has = Mib::gib(gib);
        let mut vm = super::capacity::holding(id, has, (has.as_f64() * fraction) as u64);
        vm.cpu.vcpus = Reading::known(vcpus, NOW, Source::Qemu);
        vm.cpu.usage = cpu_usage(f64::from(vcpus) * fraction);
        vm
    }
}

prop_compose! {
    /// A node near its limits, on which VMs give up memory to each other. [`any_node`] rarely is one.
    fn crowded_node()(
        vms in prop::collection::vec((100u32..10_000).prop_flat_map(healthy_vm), 3..6),
        available in 6000u64..8000,
    ) -> (Snapshot, HostLimits) {
        let mut node = node(vms);
        node.host.memory_available = Reading::known(Mib(available), NOW, Source::Proc);
        let cpu_overcommit = Some(Ratio::hundredths(100));
        (node, HostLimits { cpu_overcommit, ..Settings::default().host })
    }
}

/// The capacity under the limits, in cores and mebibytes. Each core and mebibyte is counted once.
fn capacity(node: &Snapshot, limits: &HostLimits) -> (f64, f64) {
    let host = &node.host;
    let unselected = host.unselected.value().unwrap();
    let of_the_node = |vm: &&VmView| vm.power == Power::Running && vm.owner == node.node;
    let (mut handed_out, mut cpu_in_hand) = (unselected.cores.as_f64(), 0.0);
    let mut committed = unselected.untouched.as_f64();
    for vm in node.vms.values().filter(of_the_node) {
        let vcpus = f64::from(vm.cpu.vcpus.get().unwrap_or(vm.cpu.configured));
        let limit = vm.cpu.limit.get().unwrap().map_or(vcpus, Cores::as_f64);
        handed_out += vcpus.min(limit);
        let held = vm.memory.balloon.actual.get().unwrap().as_f64();
        let configured = vm.memory.balloon.configured.unwrap().min(vm.memory.configured);
        let mut will_hold = held.max(configured.as_f64());
        for RunningChange { method, from, to } in &vm.running_changes {
            if *method == Method::Balloon {
                will_hold = will_hold.max(to.value());
            } else {
                let has = vm.cpu.vcpus.get().map_or(from.value(), f64::from);
                cpu_in_hand += (to.value() - has).max(0.0);
            }
        }
        committed += (will_hold - vm.memory.resident.get().unwrap().as_f64()).max(0.0);
    }
    let by_use = limits.max_cpu.share_of(16.0) - host.cpu_used.get().unwrap().as_f64();
    let by_ratio =
        limits.cpu_overcommit.map_or(f64::INFINITY, |ratio| ratio.times(16.0) - handed_out);
    let available = host.memory_available.get().unwrap().as_f64();
    let kept = limits
        .reserve_memory
        .as_f64()
        .max(64.0 * 1024.0 - limits.max_memory.share_of(64.0 * 1024.0));
    (by_use.min(by_ratio) - cpu_in_hand, available - kept - committed)
}

/// The time between two ticks: longer than a cooldown, but no interruption in the observation.
const BETWEEN_TICKS: Duration = Duration::from_secs(290);
/// The number of ticks of a test: four hours, so that the longest window of a policy ends.
const TICKS: usize = 50;

/// The kinds of changes in all cases of a property. A property of plans without changes proves nothing.
#[derive(Debug, Default)]
struct ChangeKinds(RefCell<BTreeSet<(Resource, ChangeKind)>>);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ChangeKind {
    Growth,
    ShrinkByPolicy,
    Reclaim,
}

impl ChangeKinds {
    fn add(&self, plan: &Plan) {
        for change in &plan.changes {
            let kind = match change.reason.cause() {
                Reason::OutsideLimits { .. } => continue,
                Reason::ReclaimedForNode { .. } => Reclaim,
                _ if change.grows() => Growth,
                _ => ShrinkByPolicy,
            };
            self.0.borrow_mut().insert((change.method.resource(), kind));
        }
    }

    /// Fails unless each of `kinds` occurred for each resource.
    fn require(&self, kinds: &[ChangeKind]) {
        for &kind in kinds {
            let occurred = |resource| self.0.borrow().contains(&(resource, kind));
            assert!(Resource::ALL.into_iter().all(occurred), "{self:?}");
        }
    }
}

#[test]
fn no_plan_leaves_the_limits_or_the_budget() {
    let made = ChangeKinds::default();
    let policies = prop_oneof![Just(PolicyKind::Adaptive), Just(PolicyKind::Threshold)];
    let nodes = prop_oneof![(any_node(), any_limits()), crowded_node()];
    proptest!(ProptestConfig::with_cases(512), |((node, limits) in nodes, policy in policies, rests: bool)| {
        let mut harness = Harness::with_vms([]);
        harness.snapshot = node;
        harness.settings.host = limits;
        harness.profile().policy = policy;
        harness.profile().shrink = if rests { Shrink::WhenNeeded } else { Shrink::Always };
        for _ in 0..TICKS {
            harness.snapshot = later(harness.snapshot.clone(), BETWEEN_TICKS);
            let before = harness.snapshot.clone();
            let plan = harness.step();
            made.add(&plan);
            let (mut cpu, mut memory, mut above_configured) = (0.0, 0.0, 0.0);
            for change in &plan.changes {
                let vm = &before.vms[&change.vm];
                let own = &harness.settings.profiles["default"];
                let limits = Limits::new(own, &vm.configured_options);
                match change.to {
                    Amount::Cpu(to) => {
                        // A VM above its maximum shrinks only as far as its need allows.
                        prop_assert!(!change.grows() || to <= limits.cpu_max, "{change:?}");
                        prop_assert!(to <= Cores::whole(vm.cpu.most_vcpus));
                        prop_assert!(change.grows() || to >= limits.cpu_min);
                        prop_assert!(vm.cpu.usage.value().is_some(), "unknown never changes anything");
                        // The configured cores need no capacity.
                        let configured = change.method.configured_limit(&vm.configured_options).0;
                        cpu += (change.to.value() - change.from.value().max(configured)).max(0.0);
                    }
                    Amount::Memory(to) => {
                        // A VM above its maximum shrinks in limited steps.
                        prop_assert!(!change.grows() || to <= limits.memory_max);
                        prop_assert!(to <= vm.memory.total.get().unwrap());
                        prop_assert!(vm.memory.need.value().is_some(), "unknown never changes anything");
                        memory += (change.to.value() - change.from.value()).max(0.0);
                        let configured_size = vm.configured_options.most_memory().as_f64();
                        above_configured += (to.as_f64() - change.from.value().max(configured_size)).max(0.0);
                        if !change.grows() {
                            let gives_up = matches!(change.reason, Reason::ReclaimedForNode { .. });
                            prop_assert!(!rests || gives_up || to.as_f64() >= configured_size, "{change:?}");
                            let need = vm.memory.need.value().unwrap().need;
                            let is_above_configured = gives_up && to.as_f64() >= configured_size;
                            prop_assert!(is_above_configured || to >= need + memory_margin(need, vm.configured_options.most_memory()), "{change:?}");
                            prop_assert!(to >= limits.memory_min || to >= vm.memory.configured);
                        }
                    }
                }
                if change.grows() && vm.fails_over {
                    let others = before.cluster.others.value().unwrap();
                    let could_take = |other: &OtherNode| match change.to {
                        Amount::Cpu(to) => to <= other.cpus.max(Cores::whole(2)),
                        Amount::Memory(to) => to <= other.memory_available.max(vm.configured_options.most_memory()),
                    };
                    prop_assert!(others.is_empty() || others.iter().any(could_take), "{change:?}");
                }
                prop_assert!(vm.lock.is_none() || plan.live.live_size(change).is_some());
                prop_assert!(vm.power == Power::Running && vm.owner == before.node);
            }
            let (cores, mib) = capacity(&before, &harness.settings.host);
            prop_assert!(cpu <= cores.max(0.0) + 1e-6, "{cpu} cores granted of {cores}");
            let has_ratio = harness.settings.host.memory_overcommit != MemoryOvercommit::Auto;
            prop_assert!(!has_ratio || above_configured <= mib.max(0.0) + 1e-6, "{above_configured} MiB granted of {mib}");
            let available = before.host.memory_available.get().unwrap().saturating_sub(harness.settings.host.reserve_memory);
            prop_assert!(memory <= available.as_f64() + 1e-6, "{memory} MiB granted of {available}");
            let rank = |change: &Change| (!plan.is_urgent(change), change.grows());
            prop_assert!(plan.changes.is_sorted_by_key(rank), "urgent scale-ups come first, then shrinks");
            prop_assert_eq!(plan.verdicts.len(), 2 * before.vms.len());
        }
    });
    made.require(&[Growth, ShrinkByPolicy, Reclaim]);
}

/// Runs [`TICKS`] ticks and applies every change at once. Returns the plans.
fn plans(snapshot: Snapshot) -> Vec<Plan> {
    let mut harness = Harness::with_vms([]);
    harness.snapshot = snapshot;
    let mut plans = Vec::new();
    for _ in 0..TICKS {
        plans.push(harness.step());
        harness.snapshot = later(harness.snapshot.clone(), BETWEEN_TICKS);
    }
    plans
}

/// The changes by the VM's number in `names`.
fn by_name(plan: &Plan, names: &BTreeMap<VmId, u32>) -> BTreeMap<(u32, Method), (Amount, Amount)> {
    let change = |c: &Change| ((names[&c.vm], c.method), (c.from, c.to));
    plan.changes.iter().map(change).collect()
}

#[test]
fn unknown_never_takes_anything_away() {
    let made = ChangeKinds::default();
    proptest!(ProptestConfig::with_cases(256), |(node in any_node())| {
        let before = node.clone();
        for plan in plans(node) {
            made.add(&plan);
            for change in plan.changes.iter().filter(|change| !change.grows()) {
                let vm = &before.vms[&change.vm];
                let known = match change.method.resource() {
                    Resource::Cpu => vm.cpu.usage.value().is_some() && vm.cpu.vcpus.value().is_some(),
                    Resource::Memory => vm.memory.need.value().is_some_and(|need| !need.includes_cache),
                };
                prop_assert!(known, "{:?}", change);
            }
        }
    });
    made.require(&[Growth, ShrinkByPolicy]);
}

#[test]
fn where_there_is_capacity_the_order_of_vms_does_not_matter() {
    let made = ChangeKinds::default();
    let vms = prop::collection::vec(prop_oneof![any_vm(100), healthy_vm(100)], 1..6);
    proptest!(ProptestConfig::with_cases(256), |(vms in vms)| {
        let numbered = |number: &dyn Fn(u32) -> u32| {
            let mut names = BTreeMap::new();
            let renamed = vms.iter().zip(0..).map(|(vm, index)| {
                let id = VmId::try_from(number(index)).unwrap();
                names.insert(id, index);
                VmView { id, ..vm.clone() }
            });
            let mut node = node(renamed.collect::<Vec<_>>());
            node.host.cpus = Cores::whole(10_000);
            node.host.memory_total = Mib::gib(10_000);
            node.host.memory_available = Reading::known(Mib::gib(10_000), NOW, Source::Proc);
            (node, names)
        };
        let (forward, forward_names) = numbered(&|index| 100 + index);
        let (backward, backward_names) = numbered(&|index| 999 - index);
        for (one, other) in plans(forward).iter().zip(&plans(backward)) {
            made.add(one);
            prop_assert_eq!(by_name(one, &forward_names), by_name(other, &backward_names));
        }
    });
    made.require(&[Growth, ShrinkByPolicy]);
}

#[test]
fn the_same_input_gives_the_same_plans() {
    let made = ChangeKinds::default();
    proptest!(ProptestConfig::with_cases(256), |(node in any_node())| {
        let once = plans(node.clone());
        once.iter().for_each(|plan| made.add(plan));
        prop_assert_eq!(once, plans(node));
    });
    made.require(&[Growth, ShrinkByPolicy]);
}
