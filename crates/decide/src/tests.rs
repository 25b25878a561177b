//! Tests of decisions over several ticks.

mod absence;
mod backoff;
mod blocked;
mod boot_growth;
mod boots;
mod budget;
mod cache_growth;
mod capacity;
mod containers;
mod defaults;
mod dimms;
mod failover_fit;
mod gives_up;
mod growth;
mod hints;
mod holds;
mod kills;
mod lead;
mod memory_rule;
mod method_changes;
mod methods;
mod offline_vcpus;
mod opted_out;
mod page_cache;
mod peaks;
mod properties;
mod reclaimed;
mod reported_need;
mod schedule;
mod settling;
mod shrink_limits;
mod starts;
mod stored;
mod transfer;
mod turns;
mod vcpus_for_memory;
mod visits;
mod when_needed;

use std::time::Duration;
use vm_autoscale_model::{
    Amount, ByHand, Capability, Change, ChangeResult, Cores, CpuMethod, CpuUsage, MemoryOvercommit,
    Method, Mib, Mode, Outcome, Pause, Plan, Power, Ratio, Reading, Reason, Resource,
    RunningChange, Settings, SizeOption, SizeValue, Snapshot, Source, Unselected, VmSettings,
    VmView,
};

use super::*;
use vm_autoscale_fixture::{NOW, can, cpu_usage, later, memory_need, node, vm, with_methods};

/// `host.memory_overcommit: 1`, with which growth gets only memory that is committed to nobody.
const RATIO_OF_ONE: MemoryOvercommit = MemoryOvercommit::UpTo(Some(Ratio::hundredths(100)));
const TICK: Duration = Duration::from_secs(5);

/// A sequence of ticks in which every change is applied at once.
struct Harness {
    snapshot: Snapshot,
    learned: Learned,
    settings: Settings,
}

/// Settings with explicit limits and without the watch time and hand holds, which most tests are not about.
fn watched(mut settings: Settings) -> Settings {
    for own in settings.profiles.values_mut() {
        own.watch_first = Duration::ZERO;
        own.hand_hold = Duration::ZERO;
        own.cooldown.down = Duration::from_secs(30);
        (own.cpu.min, own.cpu.max) = (Some(Cores::whole(1)), Some(Cores::whole(8)));
        (own.memory.min, own.memory.max) = (Some(Mib::gib(1)), Some(Mib::gib(16)));
    }
    settings
}

impl Harness {
    fn with_vms(vms: impl IntoIterator<Item = VmView>) -> Self {
        Self {
            snapshot: node(vms),
            learned: Learned::default(),
            settings: watched(Settings::default()),
        }
    }

    fn tick(&mut self) -> Plan {
        self.snapshot = with_methods(self.snapshot.clone());
        let plan = plan(&self.snapshot, &mut self.learned, &self.settings, self.snapshot.at);
        self.snapshot.cluster.by_hand.clear();
        plan
    }

    /// Simulates an edit of an option of VM 101 by an admin. The next tick finds it.
    fn by_hand(&mut self, option: SizeOption, from: SizeValue, to: SizeValue) {
        self.snapshot.cluster.by_hand.push(ByHand {
            vm: 101.try_into().unwrap(),
            option,
            from,
            to,
            settled: true,
            was_agents: false,
        });
    }

    /// Runs one tick, moves the time to the next one, and applies the changes.
    fn step(&mut self) -> Plan {
        let plan = self.tick();
        self.snapshot = later(self.snapshot.clone(), TICK);
        for change in &plan.changes {
            self.apply(change);
        }
        plan
    }

    fn apply(&mut self, change: &Change) {
        let at = self.snapshot.at;
        let vm = self.snapshot.vms.get_mut(&change.vm).unwrap();
        match (change.method, change.to) {
            (Method::Vcpus, Amount::Cpu(to)) => {
                vm.cpu.vcpus = Reading::known(to.ceil(), at, Source::Qemu)
            }
            (Method::Cpulimit, Amount::Cpu(to)) => {
                vm.cpu.limit = Reading::known(Some(to), at, Source::Cgroup)
            }
            (Method::Balloon, Amount::Memory(to)) => {
                vm.memory.balloon.configured = Some(to);
                vm.memory.balloon.actual = Reading::known(to, at, Source::Qemu)
            }
            other => panic!("not expected: {other:?}"),
        }
        let now = Reading::known(change.to, at, Source::Qemu);
        let done = ChangeResult {
            change: change.clone(),
            outcome: Outcome::Applied,
            now,
            at,
            took: Duration::ZERO,
        };
        self.learned.record_outcome(&done);
    }

    fn profile(&mut self) -> &mut VmSettings {
        self.settings.profiles.get_mut("default").unwrap()
    }

    fn vm(&mut self, id: u32) -> &mut VmView {
        self.snapshot.vms.get_mut(&id.try_into().unwrap()).unwrap()
    }

    /// The outlook of the first VM at the next tick.
    fn outlook(&mut self, resource: Resource) -> vm_autoscale_model::Outlook {
        let mut verdicts = self.tick().verdicts.into_iter();
        let verdict = verdicts.find(|verdict| verdict.resource == resource);
        verdict.unwrap().outlook.unwrap()
    }

    fn reason(&mut self, id: u32, resource: Resource) -> Reason {
        let plan = self.tick();
        let found = plan.verdicts.into_iter().find(|v| v.vm.get() == id && v.resource == resource);
        found.expect("a verdict for every managed VM and resource").reason
    }
}

/// Lets the configured size of `vm` be 1 GiB, so that all limits apply to its scale-up.
fn above_its_configured_size(mut vm: VmView) -> VmView {
    (vm.configured_options.balloon, vm.configured_options.shares) = (Some(Mib::gib(1)), Some(0));
    vm
}

/// The usage of a VM that uses its two cores while threads wait for one more. With headroom, it needs four cores.
fn wants_four() -> Reading<CpuUsage> {
    cpu_usage(2.0).map(|usage| CpuUsage { waiting: Some(Cores::whole(1)), ..usage })
}

#[test]
fn a_saturated_vm_reaches_eight_cores_in_two_changes() {
    let mut busy = vm(101);
    busy.cpu.vcpus = Reading::known(1, NOW, Source::Qemu);
    let mut harness = Harness::with_vms([busy]);
    let mut targets = Vec::new();
    for _ in 0..12 {
        let has = harness.vm(101).cpu.vcpus.get().unwrap();
        let at = harness.snapshot.at;
        harness.vm(101).cpu.usage = cpu_usage(f64::from(has));
        if let Reading::Known { at: read, .. } = &mut harness.vm(101).cpu.usage {
            *read = at;
        }
        targets.extend(harness.step().changes.iter().map(|c| c.to));
    }
    assert!(targets.len() <= 2, "{targets:?}");
    assert_eq!(targets.last(), Some(&Amount::Cpu(Cores::whole(8))));
}

/// VM 101 with 8 vCPUs and a usage of 2.4 cores.
fn calm_on_eight_vcpus() -> VmView {
    let mut calm = vm(101);
    calm.cpu.vcpus = Reading::known(8, NOW, Source::Qemu);
    calm.cpu.usage = cpu_usage(2.4);
    calm
}

/// Runs ticks until the first reading at which a smaller size is enough. Returns that reading.
fn until_first_low_reading(harness: &mut Harness) -> Reading<CpuUsage> {
    for _ in 0..1000 {
        let read = harness.vm(101).cpu.usage.clone();
        if harness.step().verdicts[0].reason == Reason::FirstLowReading {
            return read;
        }
    }
    panic!("it does not come down");
}

#[test]
fn a_calm_vm_comes_down_to_its_recent_peak_after_two_low_readings() {
    let mut harness = Harness::with_vms([calm_on_eight_vcpus()]);
    until_first_low_reading(&mut harness);
    let plan = harness.step();
    assert_eq!(plan.changes.len(), 1);
    assert_eq!(plan.changes[0].to, Amount::Cpu(Cores::whole(3)));
}

#[test]
fn a_reading_that_is_evaluated_twice_counts_once() {
    let mut harness = Harness::with_vms([calm_on_eight_vcpus()]);
    let read = until_first_low_reading(&mut harness);
    harness.vm(101).cpu.usage = read;
    assert_eq!(harness.step().verdicts[0].reason, Reason::FirstLowReading);
    assert_eq!(harness.step().changes.len(), 1);
}

#[test]
fn vcpus_that_leave_one_by_one_and_come_back_are_one_reversal() {
    let mut harness = Harness::with_vms([vm(101)]);
    let change =
        RunningChange { method: Method::Vcpus, from: Amount::vcpus(8), to: Amount::vcpus(4) };
    for (vcpus, running_changes) in
        [(8, None), (7, Some(change)), (6, Some(change)), (4, None), (6, None), (8, None)]
    {
        let at = harness.snapshot.at;
        harness.vm(101).cpu.vcpus = Reading::known(vcpus, at, Source::Qemu);
        // The VM is full from the end of the shrink on.
        let is_full = vcpus < 8 && running_changes.is_none();
        harness.vm(101).cpu.usage = cpu_usage(if is_full { vcpus.into() } else { 1.0 });
        harness.snapshot = later(harness.snapshot.clone(), Duration::ZERO);
        harness.vm(101).running_changes = running_changes.into_iter().collect();
        harness.tick();
        harness.snapshot = later(harness.snapshot.clone(), TICK);
    }
    let learned = harness.learned.vm_state(101.try_into().unwrap());
    let learned = serde_json::to_value(learned).unwrap();
    let reversals = &learned["cpu"]["policy"]["window"]["cpu"]["window"]["regrets"];
    assert_eq!(reversals.as_array().map(Vec::len), Some(1), "{learned}");
}

#[test]
fn a_reading_that_is_missing_resets_the_count_of_low_readings() {
    let mut harness = Harness::with_vms([calm_on_eight_vcpus()]);
    let read = until_first_low_reading(&mut harness);
    harness.vm(101).cpu.usage = Reading::unknown("gone");
    harness.step();
    let at = harness.snapshot.at;
    harness.vm(101).cpu.usage = Reading::known(read.value().unwrap().clone(), at, Source::Cgroup);
    assert_eq!(harness.step().verdicts[0].reason, Reason::FirstLowReading);
    assert_eq!(harness.step().changes.len(), 1);
}

#[test]
fn an_unreadable_configuration_resets_the_count_of_low_readings() {
    let mut harness = Harness::with_vms([calm_on_eight_vcpus()]);
    until_first_low_reading(&mut harness);
    let readable = harness.vm(101).clone();
    harness.vm(101).tags.clear();
    harness.vm(101).unreadable = Some("EIO".to_owned());
    assert_eq!(harness.tick().changes, []);
    *harness.vm(101) = readable;
    assert_eq!(harness.reason(101, Resource::Cpu), Reason::FirstLowReading);
}

#[test]
fn memory_never_shrinks_below_what_the_guest_needs() {
    let mut harness = Harness::with_vms([vm(101)]);
    harness.vm(101).memory.balloon.actual = Reading::known(Mib::gib(16), NOW, Source::Qemu);
    for _ in 0..3000 {
        let plan = harness.step();
        for change in plan.changes.iter().filter(|c| c.method == Method::Balloon) {
            assert!(change.to.value() >= 3550.0 + 512.0, "{change:?}");
        }
    }
    let end = harness.vm(101).memory.balloon.actual.get().unwrap();
    assert!(end < Mib(4160 + 512 + 64), "came down to its need: {end}");
}

#[test]
fn a_lone_peak_is_given_back_whole_also_by_a_balloon_that_goes_in_steps() {
    let mut harness = Harness::with_vms([vm(101)]);
    let minutes = |minutes: u64| 0..minutes * 60 / TICK.as_secs();
    for (minutes, need) in [(minutes(90), 2000), (minutes(2), 12_000), (minutes(300), 2000)] {
        for _ in minutes {
            let at = harness.snapshot.at;
            let held = harness.vm(101).memory.balloon.actual.get().unwrap();
            harness.vm(101).memory.need = memory_need(need.min(held.0));
            harness.vm(101).memory.resident = Reading::known(held, at, Source::Cgroup);
            if let Reading::Known { at: read, .. } = &mut harness.vm(101).memory.need {
                *read = at;
            }
            harness.step();
        }
    }
    let end = harness.vm(101).memory.balloon.actual.get().unwrap();
    assert!(end < Mib(3072), "{end}");
}

#[test]
fn a_guest_under_memory_pressure_or_silent_about_its_cache_is_never_squeezed() {
    for (cache, pressure) in [(false, false), (true, false), (false, true)] {
        let mut large = vm(101);
        large.memory.balloon.actual = Reading::known(Mib::gib(16), NOW, Source::Qemu);
        large.memory.need = memory_need(3550).map(|mut need| {
            (need.includes_cache, need.pressure) = (cache, pressure);
            need.available = Some(Mib::gib(12));
            need
        });
        let mut harness = Harness::with_vms([large]);
        // Four hours are longer than the window of the policy.
        let mut changes = (0..4 * 3600 / TICK.as_secs()).flat_map(|_| harness.step().changes);
        let shrinks = changes.any(|change| change.method == Method::Balloon);
        assert_eq!(shrinks, !cache && !pressure, "{cache}, {pressure}");
    }
}

#[test]
fn without_hotplug_the_cpu_limit_moves_in_tenths() {
    let mut fixed = vm(101);
    fixed.can.vcpus = Capability::blocked_by("the VM was started without CPU hotplug");
    fixed.cpu.vcpus = Reading::known(4, NOW, Source::Qemu);
    fixed.cpu.limit = Reading::known(Some(Cores::milli(3000)), NOW, Source::Cgroup);
    fixed.cpu.usage = cpu_usage(1.45);
    let mut harness = Harness::with_vms([fixed]);
    let settings = harness.profile();
    settings.cpu.method = CpuMethod::Cpulimit;
    let change = (0..1000).find_map(|_| harness.step().changes.pop()).unwrap();
    assert_eq!(
        (change.method, change.to),
        // 1.45 cores with 25 % headroom, plus the reserve for QEMU's own threads.
        (Method::Cpulimit, Amount::Cpu(Cores::milli(2100)))
    );
    let settings = harness.profile();
    settings.cpu.method = CpuMethod::Vcpus;
    assert!(matches!(harness.reason(101, Resource::Cpu), Reason::NoMethod { .. }));
}

fn sentence(reason: &Reason) -> String {
    vm_autoscale_present::reason::sentence(reason, Default::default(), None)
}
