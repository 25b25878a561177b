mod recorded;

use std::fs;

use super::super::clock::OwnClock;
use super::super::late::Undelivered;
use super::*;

fn memory(change: impl FnOnce(&mut ContainerMemory)) -> ContainerMemory {
    let mut memory = ContainerMemory {
        current: 300 << 20,
        limit: 320 << 20,
        refaults: 5000,
        ..ContainerMemory::default()
    };
    change(&mut memory);
    memory
}

fn pressure_events(change: impl FnOnce(&mut ContainerMemory)) -> ContainerPressure {
    let mut watched = WatchedContainer::default();
    let mut point = OwnClock::start().now();
    watched.compare(memory(|_| {}), point);
    point.at += Duration::from_secs(1);
    let pressure_events = watched.compare(memory(change), point);
    assert_eq!(
        watched.squeezed.is_some(),
        pressure_events.under_pressure || pressure_events.at_limit
    );
    assert_eq!(watched.under_pressure.is_some(), pressure_events.under_pressure);
    pressure_events
}

#[test]
fn a_stall_at_the_limit_is_shortage_and_a_reread_or_a_hit_limit_only_stops_a_shrink() {
    assert_eq!(pressure_events(|_| {}), ContainerPressure::default());
    assert_eq!(pressure_events(|m| m.refaults += 500), ContainerPressure::default());
    let reread = pressure_events(|m| m.refaults += 5000);
    assert!(reread.at_limit && !reread.under_pressure);
    assert!(pressure_events(|m| m.stalled = Duration::from_millis(100)).under_pressure);
    let killed = pressure_events(|m| m.out_of_memory = 1);
    assert!(killed.under_pressure && killed.out_of_memory);
    let streams = pressure_events(|m| m.high = 7);
    assert!(streams.at_limit && !streams.under_pressure);
}

#[test]
fn programs_at_limits_of_their_own_leave_the_container_calm() {
    // The container uses 300 MiB of its 1 GiB.
    let large = |change: fn(&mut ContainerMemory)| {
        let mut before = memory(|_| {});
        before.limit = 1 << 30;
        let mut now = before;
        change(&mut now);
        ContainerPressure::between(
            &before,
            &now,
            Duration::from_secs(1),
            &mut PressureGauge::default(),
        )
    };
    let docker = large(|m| (m.refaults, m.stalled) = (90_000, Duration::from_secs(1)));
    assert_eq!(docker, ContainerPressure::default());
    let own = large(|m| m.out_of_memory = 1);
    assert!(own.under_pressure && own.out_of_memory);
    // The program that filled the container has ended meanwhile.
    assert!(large(|m| m.high = 1).at_limit);
}

#[test]
fn a_start_is_seen_by_the_cpu_time() {
    let dir = tempfile::tempdir().unwrap();
    let layout = Layout::new(dir.path());
    let vm = VmId::try_from(200).unwrap();
    fs::create_dir_all(layout.container_group(vm)).unwrap();
    let mut watched = WatchedContainer::default();
    let mut was_started = |usage: u32| {
        let stat = layout.container_group(vm).join("cpu.stat");
        fs::write(stat, format!("usage_usec {usage}\n")).unwrap();
        watched.sample(&layout, vm, OwnClock::start().now());
        watched.started.is_some()
    };
    assert!(!was_started(5000), "the agent may have started later");
    assert!(!was_started(6000));
    assert!(was_started(10));
}

#[test]
fn a_container_that_was_started_anew_is_not_under_pressure() {
    let anew = pressure_events(|m| *m = ContainerMemory::default());
    assert_eq!(anew, ContainerPressure::default());
}

/// Container 200, whose control group the test writes.
struct Container {
    root: tempfile::TempDir,
    vm: VmId,
    watched: WatchedContainer,
    point: TimePoint,
    config: Arc<VmConfig>,
    undelivered: Undelivered,
}

impl Container {
    fn stopped() -> Self {
        let container = Self {
            root: tempfile::tempdir().unwrap(),
            vm: VmId::try_from(200).unwrap(),
            watched: WatchedContainer::default(),
            point: OwnClock::start().now(),
            config: Arc::new(VmConfig::parse("memory: 1024\n")),
            undelivered: Undelivered::default(),
        };
        fs::create_dir_all(container.layout().container_group(container.vm)).unwrap();
        container.write("../../cgroup.controllers", "cpu memory\n");
        container
    }

    fn layout(&self) -> Layout {
        Layout::new(self.root.path())
    }

    fn write(&self, file: &str, text: &str) {
        fs::write(self.layout().container_group(self.vm).join(file), text).unwrap();
    }

    /// Writes the files of a running container in which the kernel has killed `kills` programs.
    fn run(&self, kills: u32) {
        self.write("cgroup.events", "populated 1\nfrozen 0\n");
        self.write("cpu.stat", "usage_usec 5000\n");
        self.write("memory.stat", vm_autoscale_fixture::MEMORY_STAT);
        self.write("memory.current", "377487360\n");
        self.write("memory.high", "max\n");
        self.write("memory.max", "1073741824\n");
        self.write("memory.events.local", &format!("high 0\nmax 0\noom {kills}\n"));
    }

    /// The view of the container one second later.
    fn view(&mut self) -> VmView {
        self.read();
        self.take_view().unwrap()
    }

    /// The view that a decision gets now.
    fn take_view(&mut self) -> Option<VmView> {
        self.undelivered.take_view(self.vm, &self.config)
    }

    /// Reads the container one second later. No decision gets the report yet.
    fn read(&mut self) {
        self.point.at += Duration::from_secs(1);
        let host = HostSize { alarm: Arc::default(), cpus: 8, memory: Mib::gib(64) };
        let (layout, config) = (self.layout(), Arc::clone(&self.config));
        let guest = (self.vm, &"pve1".parse().unwrap());
        let report = self.watched.report(&layout, self.point, guest, config, &host);
        self.undelivered.add_report(self.vm, report);
    }
}

#[test]
fn a_start_is_seen_although_the_state_was_unknown_during_it() {
    let mut container = Container::stopped();
    assert_eq!(container.view().power, Power::Stopped);
    container.write("cgroup.events", "");
    assert!(matches!(container.view().power, Power::Unknown(_)));
    container.run(0);
    assert_eq!(container.view().uptime.get(), Some(Duration::ZERO));
}

#[test]
fn a_kill_that_a_sample_has_seen_reaches_the_next_decision_once() {
    let mut container = Container::stopped();
    container.run(0);
    container.view();
    container.run(1);
    container.point.at += Duration::from_secs(1);
    let layout = container.layout();
    container.watched.sample(&layout, container.vm, container.point);
    for is_reported in [true, false] {
        let need = container.view().memory.need;
        assert_eq!(need.value().unwrap().out_of_memory, is_reported);
    }
}

#[test]
fn the_kill_and_the_burst_of_a_late_reading_reach_the_next_decision_once() {
    let mut container = Container::stopped();
    container.run(0);
    container.view();
    container.run(1);
    container.write("cpu.stat", "usage_usec 4005000\n");
    container.read();
    let view = container.view();
    assert!(view.memory.need.value().unwrap().out_of_memory);
    let usage = view.cpu.usage.value().unwrap();
    assert_eq!((usage.samples[0].mean, usage.mean), (Cores::whole(4), Cores::whole(2)));
    assert!(!container.view().memory.need.value().unwrap().out_of_memory);
}

#[test]
fn a_kill_outlasts_a_reading_without_a_need() {
    for (file, damaged) in [("memory.current", "?"), ("cgroup.events", "")] {
        let mut container = Container::stopped();
        container.run(0);
        container.view();
        container.run(1);
        container.read();
        container.write(file, damaged);
        assert_eq!(container.view().memory.need.value(), None);
        container.run(1);
        assert!(container.view().memory.need.value().unwrap().out_of_memory, "{file}");
    }
}

#[test]
fn a_late_reading_serves_a_decision_unless_the_container_was_changed_since() {
    let mut container = Container::stopped();
    container.run(0);
    container.read();
    assert!(container.take_view().is_some());
    assert!(container.take_view().is_none());

    container.read();
    let later = container.point.at + Duration::from_millis(1);
    container.undelivered.changed(container.vm, later);
    assert!(container.take_view().is_none());

    container.read();
    container.config = Arc::new(VmConfig::parse("memory: 2048\n"));
    assert!(container.take_view().is_none());
    container.read();
    assert!(container.take_view().is_some());
}

/// The waiting threads, and whether more can wait, after a second in which four threads were busy under `cpu_max`.
fn waiting_under(cpu_max: &str, throttled_ms: u32) -> (Option<Cores>, bool) {
    let pressure = |ms: u32| format!("some avg10=0.00 avg60=0.00 avg300=0.00 total={ms}000\n");
    let mut container = Container::stopped();
    container.run(0);
    container.write("cpu.max", cpu_max);
    container.write("cpu.pressure", &pressure(0));
    container.view();
    let stat = format!("usage_usec 1005000\nthrottled_usec {throttled_ms}000\n");
    container.write("cpu.stat", &stat);
    container.write("cpu.pressure", &pressure(750));
    let usage = container.view().cpu.usage.value().unwrap().clone();
    (usage.waiting, usage.more_can_wait)
}

#[test]
fn the_throttled_time_shows_how_many_threads_wait_for_the_cpu_limit() {
    let waiting = waiting_under("100000 100000\n", 3000);
    assert_eq!(waiting, (Some(Cores::whole(3)), false));
}

#[test]
fn on_a_busy_node_the_pressure_shows_that_at_least_one_thread_waits() {
    let one_thread = Some(Cores::milli(750));
    assert_eq!(waiting_under("max 100000\n", 0), (one_thread, true));
    assert_eq!(waiting_under("800000 100000\n", 0).0, one_thread);
}

#[test]
fn each_kill_at_the_limit_counts_once_and_no_other_kill_does() {
    let mut kills = None;
    for (ooms, all, at_limit, what) in [
        (34_680, 1, 1, "before the first reading"),
        (34_680, 3, 1, "in a nested group"),
        (34_682, 4, 2, "two events for one kill"),
        (34_683, 4, 2, "an event, read before its kill"),
        (34_683, 5, 3, "that kill"),
        (34_683, 6, 3, "by the node"),
        (2, 1, 1, "after a restart"),
    ] {
        let next = Kills::after(kills, ooms, all);
        assert_eq!(next.at_limit, at_limit, "{what}");
        kills = Some(next);
    }
}
