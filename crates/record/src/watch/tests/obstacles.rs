//! The problems of a VM that needs more and does not grow, from real decisions.

use super::*;
use vm_autoscale_fixture::{NOW, cpu_usage};
use vm_autoscale_model::{Capability, CapabilityCause, Method, Mode, VmSettings};

/// A change of the VM or its profile.
type Obstacle = fn(&mut VmView, &mut VmSettings);

/// A node with one VM, on which no change takes effect.
struct Node {
    snapshot: Snapshot,
    settings: Settings,
    learned: Learned,
    tracker: ProblemTracker,
    log: Vec<Event>,
}

impl Node {
    /// The VM uses `cores` of the 2 vCPUs and the 4 GiB that the agent left it. Its owner configured 8 vCPUs and 16 GiB.
    fn with_usage(cores: f64) -> Self {
        let mut vm = vm(101);
        vm.configured_options.vcpus = None;
        vm.set_by_agent = vec![Method::Vcpus, Method::Balloon];
        vm.cpu.usage = cpu_usage(cores);
        Self {
            snapshot: node([vm]),
            settings: Settings::default(),
            learned: Learned::default(),
            tracker: ProblemTracker::default(),
            log: Vec::new(),
        }
    }

    /// The events in `minutes` after `change` that contain `words`.
    fn events_after(&mut self, change: Obstacle, minutes: u32, words: &str) -> Vec<String> {
        let vm = self.snapshot.vms.values_mut().next().unwrap();
        change(vm, self.settings.profiles.get_mut("default").unwrap());
        let mut events = Vec::new();
        for _ in 0..minutes * 12 {
            self.snapshot = with_methods(later(self.snapshot.clone(), TICK * 5));
            let plan =
                decide::plan(&self.snapshot, &mut self.learned, &self.settings, self.snapshot.at);
            events.extend(self.tracker.events(&self.snapshot, &plan, &self.settings));
        }
        self.log.extend(events.iter().cloned());
        let texts = events.iter().map(event::line);
        texts.filter(|text| text.contains(words)).collect()
    }
}

const OBSERVE: Obstacle = |_, profile| profile.mode = Mode::Observe;
const OFF: Obstacle = |_, profile| profile.cpu.method = CpuMethod::Off;
const NO_HOTPLUG: Obstacle = |vm, _| vm.can.vcpus = Capability::blocked_by("no CPU hotplug");
const LOCK: Obstacle = |vm, _| vm.lock = Some("backup".to_owned());
const REDUCED: &str = "CPU below its configured size; the VM needs more than 2 cores";

#[test]
fn a_vm_that_stays_under_pressure_at_a_size_of_the_agent_is_reported_after_ten_minutes() {
    for obstacle in [OBSERVE, OFF, NO_HOTPLUG, LOCK] {
        let mut node = Node::with_usage(2.0);
        assert_eq!(node.events_after(obstacle, 9, REDUCED), [""; 0]);
        assert_eq!(node.events_after(obstacle, 30, REDUCED).len(), 1);
        let calm: Obstacle = |vm, _| vm.cpu.usage = cpu_usage(1.0);
        assert_eq!(node.events_after(calm, 2, "no longer lacks").len(), 1);
    }
}

#[test]
fn the_agent_takes_no_blame_for_a_calm_vm_or_for_the_configured_size() {
    let cases: [Obstacle; 4] = [
        |vm, _| vm.configured_options.cpulimit = Some(Cores::whole(2)),
        |vm, _| vm.cpu.usage = cpu_usage(1.0),
        |vm, _| vm.set_by_agent.clear(),
        |vm, _| vm.configured_options.vcpus = Some(1),
    ];
    for case in cases {
        let mut node = Node::with_usage(2.0);
        node.events_after(OFF, 0, "");
        assert_eq!(node.events_after(case, 30, "configured size"), [""; 0]);
    }
}

#[test]
fn a_balloon_that_stays_inflated_in_a_silent_guest_is_reported() {
    let silent: Obstacle = |vm, _| vm.memory.need = Reading::unknown("no statistics");
    let words = "memory below its configured size; the VM may need more than 4 GiB";
    assert_eq!(Node::with_usage(1.0).events_after(silent, 11, words).len(), 1);
}

#[test]
fn another_obstacle_does_not_mean_that_the_node_has_capacity_again() {
    let unmeasured: Obstacle = |vm, _| vm.cpu.usage = Reading::unknown("no control group");
    for obstacle in [OBSERVE, OFF, NO_HOTPLUG, unmeasured] {
        let mut node = Node::with_usage(2.0);
        // The node refuses only cores above the configured ones.
        node.snapshot.vms.values_mut().for_each(|vm| vm.configured_options.vcpus = Some(2));
        node.settings.profiles.values_mut().for_each(|own| own.cpu.max = Some(Cores::whole(8)));
        node.snapshot.host.cpu_used = Reading::known(Cores::whole(16), NOW, Source::Proc);
        assert_eq!(node.events_after(|_, _| {}, 2, "too little free").len(), 1);
        let ends = node.events_after(obstacle, 2, "recovered");
        assert!(ends.len() == 1 && ends[0].contains("for another reason"), "{ends:?}");
    }
}

#[test]
fn an_unknown_size_is_no_recovery() {
    let mut node = Node::with_usage(2.0);
    assert_eq!(node.events_after(OFF, 11, REDUCED).len(), 1);
    let unknown: Obstacle = |vm, _| vm.cpu.vcpus = Reading::unknown("QEMU does not answer");
    assert_eq!(node.events_after(unknown, 5, "recovered"), [""; 0]);
}

#[test]
fn a_previous_method_that_does_not_shrink_is_no_problem() {
    let previous: Obstacle = |vm, _| {
        vm.set_by_agent = vec![Method::Cpulimit];
        vm.cpu.vcpus = Reading::known(8, NOW, Source::Qemu);
        vm.cpu.limit = Reading::known(Some(Cores::whole(4)), NOW, Source::Cgroup);
    };
    assert_eq!(Node::with_usage(0.1).events_after(previous, 240, "CPU"), [""; 0]);
}

/// A VM with 2 cores and 4 GiB that the agent has never changed, without CPU hotplug and with a passed-through device.
fn ordinary_node() -> Node {
    let mut node = Node::with_usage(0.5);
    let shape: Obstacle = |vm, _| {
        vm.set_by_agent.clear();
        (vm.configured_options.max_vcpus, vm.configured_options.memory) = (2, Mib::gib(4));
        vm.can.vcpus = Capability::blocked_by(CapabilityCause::NoCpuHotplug);
        vm.can.balloon = Capability::blocked_by(CapabilityCause::Passthrough);
    };
    node.events_after(shape, 0, "");
    node
}

const NOTHING: Obstacle = |_, _| {};
const BUSY: Obstacle = |vm, _| vm.cpu.usage = cpu_usage(2.0);

#[test]
fn an_ordinary_vm_is_no_problem() {
    let cases: [Obstacle; 5] = [
        NOTHING,
        |vm, _| vm.can.balloon = Capability::blocked_by(CapabilityCause::BalloonOff),
        |vm, _| vm.can.balloon = Capability::blocked_by(CapabilityCause::NoBalloonService),
        |_, profile| profile.cpu.min = Some(Cores::whole(1)),
        |_, profile| profile.cpu.max = Some(Cores::whole(2)),
    ];
    for case in cases {
        assert_eq!(ordinary_node().events_after(case, 30, ""), [""; 0]);
    }
}

#[test]
fn an_ordinary_vm_is_a_problem_if_it_is_under_pressure_or_its_settings_ask_for_a_method() {
    let cases: [(Obstacle, &str); 6] = [
        (BUSY, "can have at most 2 cores"),
        (|vm, _| vm.memory.need = memory_need(4090), "uses all of its memory"),
        (|_, profile| profile.cpu.max = Some(Cores::whole(4)), "`cpu: {method: off}`"),
        (|_, profile| profile.cpu.min = Some(Cores::whole(3)), "without CPU hotplug"),
        (|_, profile| profile.cpu.method = CpuMethod::Vcpus, "without CPU hotplug"),
        (|_, profile| profile.memory.max = Some(Mib::gib(2)), "passed through"),
    ];
    for (case, words) in cases {
        let events = ordinary_node().events_after(case, 30, "");
        assert!(events.len() == 1 && events[0].contains(words), "{words}: {events:?}");
    }
}

#[test]
fn a_restart_repeats_no_problem_and_loses_no_end() {
    let mut node = ordinary_node();
    assert_eq!(node.events_after(BUSY, 2, "").len(), 1);
    node.tracker = ProblemTracker::resume(&node.log);
    assert_eq!(node.events_after(NOTHING, 30, ""), [""; 0]);
    assert_eq!(node.tracker.lasting_problems()[0].since, node.log[0].at);

    node.tracker = ProblemTracker::resume(&node.log);
    let calm: Obstacle = |vm, _| vm.cpu.usage = cpu_usage(0.5);
    assert_eq!(node.events_after(calm, 30, "since its restart").len(), 1);
    node.tracker = ProblemTracker::resume(&node.log);
    assert_eq!(node.events_after(BUSY, 2, "").len(), 1, "a new shortage is reported");
}

#[test]
fn every_obstacle_to_a_failover_is_also_listed_as_failover_with_one_event() {
    use vm_autoscale_model::failover::FailoverRisk;
    for (risk, names) in [
        (FailoverRisk::Memory, &["failover"][..]),
        (FailoverRisk::Quorum, &["failover-quorum", "failover"]),
        (FailoverRisk::Start, &["failover-start", "failover"]),
    ] {
        let mut node = Node::with_usage(0.5);
        node.tracker.set_problem(Problem::Failover(risk), Some("cannot lose pve1".to_owned()));
        assert_eq!(node.events_after(|_, _| {}, 2, "cannot lose").len(), 1);
        let problems = node.tracker.lasting_problems();
        assert_eq!(Vec::from_iter(problems.iter().map(|it| it.what.as_str())), names);
    }
}
