//! The state of one container between ticks: the counters of its control group, and the view that is made from them.
//!
//! All values come from the node's kernel within a few microseconds. The container itself is not queried.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;

use vm_autoscale_host::file::{LIST_MAX, read_text_up_to, unless_missing};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_host::{CpuTimes, NodeMemory};
use vm_autoscale_methods::method_states;
use vm_autoscale_model::{
    Capabilities, Capability, CapabilityCause, ContainerView, Cores, CpuUsage, HostView,
    MemoryActivity, MemoryNeed, Mib, Moment, NodeName, Power, PressureGauge, Reading, Source, VmId,
    VmView, is_little_available,
};
use vm_autoscale_options::{VmConfig, container_capabilities};
use vm_autoscale_pve::container::{ContainerMemory, ContainerRunState, USED_CACHE, is_cgroup_v1};
use vm_autoscale_pve::{ContainerCgroup, PressureAlarm};

use super::clock::TimePoint;
use super::inspect::ContainerReadings;
use super::meter::{CpuMeter, LastUsage};
use super::other_guests::growth_capacity;
use super::vm::cache_misses::{CacheMisses, Counters};

/// The shortest time between two readings from which a fraction of the time is computed.
const SHORTEST: Duration = Duration::from_millis(200);

/// The resources of the node that limit its containers.
#[derive(Debug)]
pub(super) struct HostSize {
    /// Notified when a container waits for memory.
    pub(super) alarm: Arc<Notify>,
    cpus: u32,
    memory: Mib,
}

impl HostSize {
    /// `cpus` are the logical CPUs. On a node with efficiency cores, they are more than the capacity in `host`.
    pub(super) fn new(host: &HostView, cpus: u32, alarm: Arc<Notify>) -> Self {
        Self { alarm, cpus, memory: host.memory_total }
    }
}

#[derive(Debug)]
pub(super) enum ContainerReading {
    /// Between two decisions: the container has enough memory, or its memory is unknown.
    Calm,
    /// Between two decisions: the container is under memory pressure, so the next decision must start at once.
    UnderPressure,
    /// The data for a decision.
    View(Box<ContainerReport>),
}

/// The view of a container, and its last pressure events. A report can come too late for its tick, so reading a pressure event
/// does not use it up: [`super::late::Undelivered`] knows which pressure events a decision has got.
#[derive(Debug)]
pub(super) struct ContainerReport {
    /// The start of the reading, since the observer began.
    pub(super) at: Duration,
    /// The configuration that the view shows.
    pub(super) config: Arc<VmConfig>,
    /// The view. Its need has only the pressure events since the previous sample.
    pub(super) view: VmView,
    pub(super) last_pressure_events: LastPressureEvents,
}

/// The times of the last readings with pressure events, since the observer began.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct LastPressureEvents {
    /// See [`ContainerPressure::under_pressure`].
    pub(super) under_pressure: Option<Duration>,
    /// See [`ContainerPressure::out_of_memory`].
    pub(super) out_of_memory: Option<Duration>,
}

/// The state of a container of this node between readings.
#[derive(Debug, Default)]
pub(super) struct WatchedContainer {
    /// The control group of a running container, with its open files.
    group: Option<ContainerCgroup>,
    meter: CpuMeter,
    last_usage: LastUsage,
    /// The time of the last reading, and the memory at that reading.
    memory: Option<(Duration, ContainerMemory)>,
    /// The pressure events between the last two readings.
    pressure_events: ContainerPressure,
    gauge: PressureGauge,
    cache_misses: CacheMisses,
    last_pressure_events: LastPressureEvents,
    /// The time of the last reading, and the total time in which any process had waited for a CPU until then.
    stalled: Option<(Duration, Duration)>,
    squeezed: Option<Moment>,
    under_pressure: Option<Moment>,
    kills: Option<Kills>,
    /// The last start of the container, if the agent has seen it.
    started: Option<Moment>,
    /// The used CPU time at the last sample; the largest value while the container is stopped.
    cpu_time: Duration,
    /// Notifies the agent when processes of the container wait for memory; `None` if the kernel has no such alarm.
    alarm: Option<PressureAlarm>,
}

/// Counts the processes that the kernel has killed at the container's own limit. `oom` tells the cause, and `oom_kill` the number,
/// which also includes the kills by the node and at the limits of nested groups.
#[derive(Debug, Clone, Copy)]
pub(super) struct Kills {
    /// The counters `oom` and `oom_kill` at the last reading.
    counters: (u64, u64),
    /// Whether `oom` has risen without a kill. The kernel writes its report between the two.
    is_announced: bool,
    pub(super) at_limit: u64,
}

impl Kills {
    /// The count after a reading of the counters. Without an earlier reading, the smaller counter is the best guess.
    pub(super) fn after(before: Option<Self>, ooms: u64, kills: u64) -> Self {
        let counters = (ooms, kills);
        // The counters of a container that was started again begin at zero.
        let before = before.filter(|it| it.counters.0 <= ooms && it.counters.1 <= kills);
        let Some(before) = before else {
            return Self { counters, is_announced: false, at_limit: ooms.min(kills) };
        };
        let was_full = ooms > before.counters.0;
        let new = kills - before.counters.1;
        let own = if was_full || before.is_announced { new } else { 0 };
        Self { counters, is_announced: was_full && new == 0, at_limit: before.at_limit + own }
    }
}

/// The pressure events between two readings of the memory counters.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct ContainerPressure {
    /// Whether a process was killed, or the container is under memory pressure.
    pub(super) under_pressure: bool,
    /// Whether the kernel reclaimed memory at a limit, or dropped files were read again. This is normal for a container that reads many files.
    at_limit: bool,
    /// Whether the kernel killed a process at the limit.
    pub(super) out_of_memory: bool,
}

impl ContainerPressure {
    /// `gauge` has the earlier intervals of the container.
    pub(super) fn between(
        before: &ContainerMemory,
        now: &ContainerMemory,
        span: Duration,
        gauge: &mut PressureGauge,
    ) -> Self {
        if !now.was_full(before) {
            *gauge = PressureGauge::default();
            return Self::default();
        }
        let refaults = now.refaults.saturating_sub(before.refaults);
        let pressure = gauge.add(MemoryActivity {
            span,
            pages: refaults,
            stalled: Some(now.stalled.saturating_sub(before.stalled)),
            need: now.occupied(),
            available: Mib::from_bytes(now.limit).saturating_sub(now.occupied()),
        });
        let out_of_memory = now.out_of_memory > before.out_of_memory;
        Self {
            under_pressure: out_of_memory || pressure,
            at_limit: now.reached_limit(before)
                || now.stalled > before.stalled
                || refaults > USED_CACHE,
            out_of_memory,
        }
    }
}

impl WatchedContainer {
    /// Reads the counters between two decisions.
    pub(super) fn sample(
        &mut self,
        layout: &Layout,
        vm: VmId,
        point: TimePoint,
    ) -> ContainerReading {
        let group = self.group(layout, vm);
        // If the CPU counters are not readable, the next decision reports the reason.
        let _ = self.sample_cpu(&group, point);
        match group.memory() {
            Ok(memory) if self.compare(memory, point).under_pressure => {
                ContainerReading::UnderPressure
            }
            _ => ContainerReading::Calm,
        }
    }

    fn group(&mut self, layout: &Layout, vm: VmId) -> ContainerCgroup {
        self.group.get_or_insert_with(|| ContainerCgroup::new(layout, vm)).clone()
    }

    fn sample_cpu(&mut self, group: &ContainerCgroup, point: TimePoint) -> Option<String> {
        match group.common.cpu_stat() {
            Ok(stat) => {
                // The CPU time of a container that was started again begins at zero.
                if stat.usage < self.cpu_time {
                    // The alarm belonged to the old control group.
                    self.started = Some(point.own);
                    self.alarm = None;
                }
                self.cpu_time = stat.usage;
                self.meter.sample(point.at, stat);
                None
            }
            Err(e) => Some(e.to_string()),
        }
    }

    /// Compares the memory with the last reading.
    fn compare(&mut self, memory: ContainerMemory, point: TimePoint) -> ContainerPressure {
        let at = point.at;
        let Some((then, before)) = self.memory else {
            self.memory = Some((at, memory));
            return self.pressure_events;
        };
        let span = at.saturating_sub(then);
        // Counters that decrease belong to a container that was restarted.
        if memory.stalled < before.stalled || memory.refaults < before.refaults {
            self.memory = Some((at, memory));
            self.pressure_events = ContainerPressure::default();
        } else if span >= SHORTEST {
            self.memory = Some((at, memory));
            self.pressure_events =
                ContainerPressure::between(&before, &memory, span, &mut self.gauge);
            let last = &mut self.last_pressure_events;
            last.under_pressure =
                self.pressure_events.under_pressure.then_some(at).or(last.under_pressure);
            last.out_of_memory =
                self.pressure_events.out_of_memory.then_some(at).or(last.out_of_memory);
        }
        if self.pressure_events.under_pressure || self.pressure_events.at_limit {
            self.squeezed = Some(point.now);
        }
        // A container that only waits for its page cache has no claim to memory above its configured size.
        let available = Mib::from_bytes(memory.limit).saturating_sub(memory.occupied());
        let lacks_memory =
            self.pressure_events.out_of_memory || is_little_available(memory.occupied(), available);
        if self.pressure_events.under_pressure && lacks_memory {
            self.under_pressure = Some(point.now);
        }
        self.pressure_events
    }

    /// Reads the container for a decision.
    pub(super) fn report(
        &mut self,
        layout: &Layout,
        point: TimePoint,
        guest: (VmId, &NodeName),
        config: Arc<VmConfig>,
        host: &HostSize,
    ) -> ContainerReport {
        let view = self.view(layout, point, guest, &config, host);
        ContainerReport {
            at: point.at,
            config,
            view,
            last_pressure_events: self.last_pressure_events,
        }
    }

    fn view(
        &mut self,
        layout: &Layout,
        point: TimePoint,
        (vm, owner): (VmId, &NodeName),
        config: &VmConfig,
        host: &HostSize,
    ) -> VmView {
        let group = self.group(layout, vm);
        let mut view =
            crate::vm::unmeasured_view(vm, owner, config, container_power(layout, vm, &group));
        view.can = Capabilities::none(CapabilityCause::OnlyForVms);
        if view.power != Power::Running {
            // The state can be unknown during a start. The kept CPU time lets the next reading detect that start.
            *self = match view.power {
                Power::Stopped => Self { cpu_time: Duration::MAX, ..Self::default() },
                _ => Self {
                    cpu_time: self.cpu_time,
                    started: self.started,
                    memory: self.memory,
                    kills: self.kills,
                    last_pressure_events: self.last_pressure_events,
                    ..Self::default()
                },
            };
            return view;
        }
        self.fill_cpu(&mut view, &group, point, host);
        if self.alarm.is_none() {
            // Without the alarm, the reading of each second detects the same shortage.
            self.alarm = PressureAlarm::set(&group, Arc::clone(&host.alarm)).ok();
        }
        self.fill_memory(&mut view, &group, point);
        self.fill_cache_misses(&mut view, &group, point);
        let has_soft_limit = group.has_soft_limit().unwrap_or(false);
        view.container = Some(ContainerView {
            squeezed: self.squeezed,
            under_pressure: self.under_pressure,
            hard_limit: if has_soft_limit { group.hard_limit().ok().flatten() } else { None },
            growth_capacity: growth_capacity(&group, config.memory),
        });
        let size = (host.cpus, host.memory);
        view.can.container = container_capabilities(config, view.cpu.vcpus.get(), size);
        point.stamp(&mut view);
        view.methods = method_states(&view, point.now);
        view
    }

    /// Adds the uptime, the CPUs, the CPU limit and the CPU usage to `view`.
    fn fill_cpu(
        &mut self,
        view: &mut VmView,
        group: &ContainerCgroup,
        point: TimePoint,
        host: &HostSize,
    ) {
        let repeated = self.last_usage.repeated(point.at);
        let read_error = if repeated.is_some() { None } else { self.sample_cpu(group, point) };
        if let Some(started) = self.started {
            view.uptime = Reading::known(point.own.since(started), point.own, Source::Cgroup);
        }
        view.cpu.vcpus = to_reading(group.cpus(), point.own);
        view.cpu.most_vcpus = host.cpus;
        view.cpu.limit = to_reading(group.common.cpu_limit(), point.own);
        if let Some(usage) = repeated {
            view.cpu.usage = usage;
            return;
        }
        if let Some(limit) = view.cpu.limit.get() {
            self.meter.under_limit(limit);
        }
        let has_limit = view.cpu.limit.get().flatten().is_some();
        view.cpu.usage = self.cpu_usage(point, group, has_limit, read_error);
        self.last_usage.record(point.at, &view.cpu.usage);
    }

    /// Adds the memory limit, the occupied memory and the need to `view`.
    fn fill_memory(&mut self, view: &mut VmView, group: &ContainerCgroup, point: TimePoint) {
        view.memory.total = match group.memory_limit() {
            Ok(Some(limit)) => Reading::known(limit, point.own, Source::Cgroup),
            Ok(None) => Reading::unknown("the container runs without a memory limit"),
            Err(e) => Reading::unknown(e.to_string()),
        };
        let memory = to_reading(group.memory(), point.own);
        view.memory.resident = memory.clone().map(|memory| memory.occupied());
        if let Some(memory) = memory.value()
            && let Ok(kills) = group.kills()
        {
            self.kills = Some(Kills::after(self.kills, memory.out_of_memory, kills));
            view.memory.killed = self.kills.map(|kills| kills.at_limit);
        }
        view.memory.need = memory.map(|memory| {
            let pressure_events = self.compare(memory, point);
            MemoryNeed {
                need: memory.need(),
                includes_cache: false,
                available: None,
                pressure: pressure_events.under_pressure,
                out_of_memory: pressure_events.out_of_memory,
            }
        });
    }

    /// Adds to `view` how much the container reads again from its disks while its cache is full.
    fn fill_cache_misses(&mut self, view: &mut VmView, group: &ContainerCgroup, point: TimePoint) {
        const PAGE: u64 = 4096;
        let Some((_, memory)) = self.memory else { return };
        let Some(size) = view.memory.total.get() else { return };
        let misses = &mut self.cache_misses;
        let reads = misses.is_due.then(|| group.disk_reads().ok()).flatten();
        let counters =
            reads.map(|read| Counters { read, reread: memory.refaults.saturating_mul(PAGE) });
        misses.record_counters(point.own, size, memory.was_full(&memory), counters);
        view.memory.cache_misses = misses.per_second();
    }

    /// The CPU usage since the last result, and the time in which processes waited for a CPU or for the CPU limit.
    fn cpu_usage(
        &mut self,
        point: TimePoint,
        group: &ContainerCgroup,
        has_limit: bool,
        read_error: Option<String>,
    ) -> Reading<CpuUsage> {
        let any_waited = group.common.waited_for_cpu().ok().and_then(|stalled| {
            let (then, before) = self.stalled.replace((point.at, stalled))?;
            let span = point.at.saturating_sub(then).as_secs_f64();
            let waited = stalled.saturating_sub(before).as_secs_f64();
            (span > 0.0).then(|| Cores::from_f64(waited / span))
        });
        match self.meter.read_out() {
            Some(usage) => {
                // The throttled time counts each CPU. The pressure only says whether any thread waited.
                let usage = CpuUsage {
                    waiting: if has_limit { usage.waiting.max(any_waited) } else { any_waited },
                    more_can_wait: !has_limit,
                    ..usage
                };
                Reading::known(usage, point.own, Source::Cgroup)
            }
            None => Reading::Unknown(
                read_error.unwrap_or_else(|| "the CPU usage was measured only once".to_owned()),
            ),
        }
    }
}

fn to_reading<T, E: ToString>(read: Result<T, E>, now: Moment) -> Reading<T> {
    match read {
        Ok(value) => Reading::known(value, now, Source::Cgroup),
        Err(e) => Reading::unknown(e.to_string()),
    }
}

/// Whether the container `vm` runs, according to its control group.
pub(super) fn container_power(layout: &Layout, vm: VmId, group: &ContainerCgroup) -> Power {
    if is_cgroup_v1(layout) {
        let why = "the node has control groups of version 1: boot the node without \
                   systemd.unified_cgroup_hierarchy=0";
        return Power::Unknown(why.to_owned());
    }
    match group.run_state() {
        Ok(ContainerRunState::Runs) => Power::Running,
        Ok(ContainerRunState::Frozen) => Power::Suspended("frozen".to_owned()),
        Ok(ContainerRunState::Stopped) if is_started(layout, vm) => Power::Unknown(format!(
            "the container is starting or stopping, or runs outside of the control group lxc/{vm}, as after an upgrade \
             from Proxmox VE 6: if this lasts, restart the container"
        )),
        Ok(ContainerRunState::Stopped) => Power::Stopped,
        Err(e) => Power::Unknown(e.to_string()),
    }
}

/// Reads the container `vm` with this `config` once, for commands. Blocks.
pub fn read_container(layout: &Layout, vm: VmId, config: &VmConfig) -> ContainerReadings {
    // The ranges of the methods depend on the container's control group and on the size of the node.
    let group = ContainerCgroup::new(layout, vm);
    let power = container_power(layout, vm, &group);
    let total = NodeMemory::read(&layout.proc()).map_or(Mib::ZERO, |memory| memory.total);
    let cpus = CpuTimes::read(&layout.proc()).map_or(1, |times| times.cpus().floor());
    let mut can = Capabilities::none(CapabilityCause::OnlyForVms);
    can.container = container_capabilities(config, group.cpus().ok(), (cpus, total));
    // Collect the obstacles for the admin. An unknown power state blocks all methods and replaces their obstacles.
    let obstacles = can.container.iter();
    let obstacles =
        obstacles.filter_map(|(method, can)| Some(format!("{method}: {}", can.obstacle()?)));
    let mut disagreements: Vec<String> = obstacles.collect();
    if let Power::Unknown(why) = &power {
        let none = |can: &mut Capability| *can = Capability::blocked_by(why.clone());
        can.container.values_mut().for_each(none);
        disagreements = vec![why.clone()];
    }
    can.disagreements = disagreements;
    let need = unless_missing(group.memory()).map(|memory| memory.map(|memory| memory.need()));
    let limit = unless_missing(group.memory_limit()).map(Option::flatten);
    ContainerReadings {
        power,
        can,
        need: need.map_err(|error| error.to_string()),
        most_used: group.memory_peak(),
        limit: limit.map_err(|error| error.to_string()),
    }
}

/// Whether LXC serves the command socket of the container `vm`, as it does while the container runs (pve-container:
/// LXC.pm: list_active_containers).
fn is_started(layout: &Layout, vm: VmId) -> bool {
    let sockets = read_text_up_to(&layout.proc().join("net/unix"), LIST_MAX);
    let socket = format!("@/var/lib/lxc/{vm}/command");
    sockets.is_ok_and(|text| text.lines().any(|line| line.ends_with(&socket)))
}

#[cfg(test)]
mod tests;
