//! Reads the size and the need of any guest of the node, whether it is managed or not. A survey costs a few reads of
//! files and one exchange with QEMU's monitor for each guest.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::task::JoinSet;

use super::container::{ContainerPressure, Kills};
use super::guest::{GuestSystem, StatsTracker};
use super::inspect::own_cache;
use super::running::{Running, RunningVm, memory_need};
use super::vm::cache_misses::CacheMisses;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_host::{clock, pools};
use vm_autoscale_model::report::{PressureKind, is_full};
use vm_autoscale_model::{
    CapabilityCause, Cores, CpuUsage, GuestKind, MemoryNeed, Mib, NodeName, Power, PressureGauge,
    Reading, Resource, VmId, VmView,
};
use vm_autoscale_options::VmConfig;
use vm_autoscale_pve::container::ContainerMemory;
use vm_autoscale_pve::{HaltPolling, QemuProcess, pmxcfs, qmp};

/// The number of guests that are read at the same time.
const AT_A_TIME: usize = 8;

/// A guest of this node.
#[derive(Debug, Clone)]
pub struct LocalGuest {
    pub id: VmId,
    pub kind: GuestKind,
    pub config: Result<Arc<VmConfig>, String>,
}

impl LocalGuest {
    /// Reads the configuration of a guest of `node`. Blocks.
    pub fn read(layout: &Layout, node: &NodeName, id: VmId, kind: GuestKind) -> Self {
        let config = match pmxcfs::read_vm_config(layout, node, id) {
            Ok(Some(text)) => Ok(Arc::new(VmConfig::parse(&text))),
            Ok(None) => Err(format!("the guest has left node {node}")),
            Err(e) => Err(e.to_string()),
        };
        Self { id, kind, config }
    }

    /// The configuration, if it tells the size of the guest.
    pub fn valid_config(&self) -> Result<&Arc<VmConfig>, String> {
        let config = self.config.as_ref().map_err(String::clone)?;
        match &config.size_problem {
            Some(why) => Err(format!("the guest's configuration is invalid: {why}")),
            None => Ok(config),
        }
    }
}

/// The present state of a guest.
#[derive(Debug, Clone)]
pub struct GuestReading {
    pub guest: LocalGuest,
    pub power: Power,
    /// The CPU that the guest has.
    pub cores: Option<Cores>,
    /// The mean CPU usage during `span`.
    pub cpu_need: Option<Cores>,
    /// The time since the previous reading of the running guest; zero if there is none.
    pub span: Duration,
    /// The memory that the guest can use now.
    pub memory: Option<Mib>,
    /// The need without page cache, or the reason why it is unknown.
    pub memory_need: Result<Mib, String>,
    /// The memory of the node that the guest occupies, without huge pages.
    pub occupied: Option<Mib>,
    /// The most memory that a container has used since its start, with page cache.
    pub most_used: Option<Mib>,
    /// The OOM kills for lack of the guest's own memory that the kernel has counted since the start of the guest.
    pub kills: u64,
    /// Whether the guest was under memory pressure during `span`.
    pub pressure: bool,
    /// Whether the OOM killer ended a program of the guest during `span`.
    pub out_of_memory: bool,
    /// The reads per second of a VM with a full page cache.
    pub cache_misses: Option<Mib>,
    /// Whether the need can be a cache of the guest's own, such as the ZFS ARC.
    pub may_be_cache: bool,
}

impl GuestReading {
    /// A guest of which only the configuration is known.
    pub fn unmeasured(guest: LocalGuest, power: Power) -> Self {
        let config = guest.valid_config().ok();
        Self {
            // A container without `cores` can use all CPUs of the node.
            cores: config.and_then(|config| match config.cores {
                0 => config.cpulimit,
                _ => Some(config.cores_given()),
            }),
            memory: config.map(|config| config.memory),
            cpu_need: None,
            span: Duration::ZERO,
            memory_need: Err(match &power {
                Power::Unknown(why) => why.clone(),
                _ => "the guest does not run".to_owned(),
            }),
            occupied: None,
            most_used: None,
            kills: 0,
            pressure: false,
            out_of_memory: false,
            cache_misses: None,
            may_be_cache: false,
            guest,
            power,
        }
    }

    /// The state of a managed guest, which the observer has read already.
    pub fn of_view(guest: LocalGuest, view: &VmView) -> Self {
        let configured = Self::unmeasured(guest, view.power.clone());
        // Without a balloon, the size comes from the file, as that of an unmanaged guest.
        let reported =
            if view.memory.balloon.device { view.memory.allocated().get() } else { None };
        Self {
            cores: configured.cores.or(view.cpu.vcpus.get().map(Cores::whole)),
            cpu_need: view.cpu.usage.value().map(CpuUsage::work),
            memory: reported.or(configured.memory),
            memory_need: match &view.memory.need {
                Reading::Known { value, .. } if !value.includes_cache => Ok(value.need),
                Reading::Known { .. } => Err(CapabilityCause::NoMemoryStatistics.into()),
                Reading::Unknown(why) => Err(why.clone()),
            },
            occupied: view.memory.resident.get(),
            kills: view.memory.killed.unwrap_or(0),
            ..configured
        }
    }

    /// The pressure events in this reading, by the rule for managed guests.
    pub fn memory_pressure(&self) -> Vec<PressureKind> {
        let Ok(need) = &self.memory_need else { return Vec::new() };
        let Some(has) = self.memory else { return Vec::new() };
        let need = MemoryNeed {
            need: *need,
            includes_cache: false,
            available: None,
            pressure: self.pressure,
            out_of_memory: self.out_of_memory,
        };
        need.pressure_events(has, self.cache_misses)
    }

    /// Whether the guest used nearly all of its CPU during `span`.
    pub fn is_cpu_full(&self) -> bool {
        let both = self.cpu_need.zip(self.cores);
        both.is_some_and(|(need, has)| is_full(Resource::Cpu, need.as_f64(), has.as_f64()))
    }
}

/// The counters of the previous reading of each guest.
#[derive(Debug, Default)]
pub struct Survey(BTreeMap<VmId, Counters>);

#[derive(Debug)]
struct Counters {
    at: Instant,
    cpu_time: Option<Duration>,
    /// The part of `cpu_time` that was [polling](HaltPolling).
    polled: Option<Duration>,
    /// The process of a VM.
    pid: Option<u32>,
    statistics: StatsTracker,
    cache_misses: CacheMisses,
    container: Option<ContainerMemory>,
    gauge: PressureGauge,
}

impl Survey {
    /// Reads `guests`, and forgets all others. The CPU usage of a guest is known from its second reading on.
    pub async fn read(&mut self, layout: &Layout, guests: Vec<LocalGuest>) -> Vec<GuestReading> {
        let mut before = std::mem::take(&mut self.0);
        let mut waiting = guests.into_iter();
        let mut running = JoinSet::new();
        let mut readings = Vec::new();
        loop {
            for guest in waiting.by_ref().take(AT_A_TIME - running.len()) {
                let before = before.remove(&guest.id);
                running.spawn(read_guest(layout.clone(), guest, before));
            }
            let Some(ended) = running.join_next().await else {
                return readings;
            };
            if let Ok((reading, counters)) = ended {
                self.0.extend(counters.map(|counters| (reading.guest.id, counters)));
                readings.push(reading);
            }
        }
    }
}

async fn read_guest(
    layout: Layout,
    guest: LocalGuest,
    before: Option<Counters>,
) -> (GuestReading, Option<Counters>) {
    let place = layout.clone();
    let subject = guest.clone();
    let read = pools::SURVEY.run_for(guest.id, move || read_kernel(&place, subject)).await;
    let late =
        |why| Power::Unknown(format!("the guest's files under /proc and /sys/fs/cgroup: {why}"));
    let (mut reading, mut counters) = match read.map_err(late).flatten() {
        Ok(read) => read,
        Err(power) => return (GuestReading::unmeasured(guest, power), None),
    };
    let mut polled_before = None;
    if let Some(before) = before.filter(|before| before.pid == counters.pid) {
        polled_before = before.polled;
        reading.span = counters.at.duration_since(before.at);
        // The counter of a container that was started again begins at zero.
        let used = counters.cpu_time.and_then(|now| now.checked_sub(before.cpu_time?));
        // A backup or a migration runs in QEMU, and is no need of the guest.
        let is_locked = guest.config.as_ref().is_ok_and(|config| config.lock.is_some());
        let used = if !is_locked || guest.kind == GuestKind::Lxc { used } else { None };
        reading.cpu_need = used.map(|used| Cores::from_f64(used.div_duration_f64(reading.span)));
        counters.statistics = before.statistics;
        counters.cache_misses = before.cache_misses;
        if let Some((then, now)) = before.container.zip(counters.container) {
            counters.gauge = before.gauge;
            let pressure_events =
                ContainerPressure::between(&then, &now, reading.span, &mut counters.gauge);
            reading.pressure = pressure_events.under_pressure;
            reading.out_of_memory = pressure_events.out_of_memory;
        }
    }
    if guest.kind == GuestKind::Qemu {
        reading.memory_need = read_monitor(&layout, &mut reading, &mut counters).await;
    }
    if let Some(before) = polled_before
        && let Some(now) = counters.polled
        && let Some(need) = &mut reading.cpu_need
    {
        let polled = now.saturating_sub(before).div_duration_f64(reading.span);
        *need = need.saturating_sub(Cores::from_f64(polled));
    }
    (reading, Some(counters))
}

/// Reads the process and the control group. Blocks. The error is the state of a guest that is not seen running.
fn read_kernel(layout: &Layout, guest: LocalGuest) -> Result<(GuestReading, Counters), Power> {
    let id = guest.id;
    let config = Arc::clone(guest.valid_config().map_err(Power::Unknown)?);
    let mut reading = GuestReading::unmeasured(guest, Power::Running);
    let mut container = None;
    let (group, process) = match Running::find(layout, id, reading.guest.kind)? {
        Running::Vm(RunningVm { process, group, .. }) => {
            reading.occupied = group.memory().ok().map(|memory| memory.occupied(&config));
            (group, Some(process))
        }
        Running::Container(group) => {
            let memory = group.memory().map_err(|e| e.to_string());
            reading.cores = reading.cores.or_else(|| group.cpus().ok().map(Cores::whole));
            reading.occupied = memory.as_ref().ok().map(|memory| memory.occupied());
            container = memory.as_ref().ok().copied();
            reading.most_used = group.memory_peak();
            let ooms = container.map_or(0, |memory| memory.out_of_memory);
            reading.kills = Kills::after(None, ooms, group.kills().unwrap_or(0)).at_limit;
            reading.memory_need = memory.map(|memory| memory.need());
            (group.common, None)
        }
    };
    let deflates = process.as_ref().is_some_and(QemuProcess::deflates_on_oom);
    let pid = process.as_ref().map(QemuProcess::pid);
    let counters = Counters {
        cpu_time: group.cpu_stat().ok().map(|stat| stat.usage),
        at: Instant::now(),
        polled: pid.and_then(|pid| HaltPolling::find(layout, pid)?.read()),
        pid,
        statistics: StatsTracker::new(GuestSystem::of(&config, deflates)),
        cache_misses: CacheMisses::slow(),
        container,
        gauge: PressureGauge::default(),
    };
    Ok((reading, counters))
}

/// Adds the run state, the balloon and the pressure events of a VM to `reading`. Returns its memory need.
async fn read_monitor(
    layout: &Layout,
    reading: &mut GuestReading,
    counters: &mut Counters,
) -> Result<Mib, String> {
    if !reading.guest.valid_config()?.has_balloon() {
        return Err(CapabilityCause::BalloonOff.into());
    }
    let socket = layout.qmp_socket(reading.guest.id);
    let questions = qmp::Questions {
        disk_reads: counters.cache_misses.is_due,
        halt_polling: counters.polled.is_none(),
        ..qmp::Questions::default()
    };
    let answers = Box::pin(qmp::query_guest_memory_with(questions, &socket))
        .await
        .map_err(|e| e.to_string())?;
    if let Some(Ok(polled)) = answers.halt_polling {
        counters.polled = polled;
    }
    let system = counters.statistics.system();
    counters.cache_misses.record(clock::now(), &answers, system);
    reading.cache_misses = counters.cache_misses.per_second();
    if let Ok(status) = &answers.status
        && !status.running
    {
        let is_stopped = crate::vm::is_only_backup(reading.guest.valid_config()?, &answers);
        reading.cpu_need = None;
        reading.power =
            if is_stopped { Power::Stopped } else { Power::Suspended(status.word.clone()) };
        return Err(format!("the VM has the state {}", status.word));
    }
    if let Ok(Some(stats)) = &answers.guest_stats {
        reading.memory = answers.allocated()?.or(reading.memory);
        reading.may_be_cache = system == GuestSystem::Linux && own_cache(stats).is_some();
    }
    let memory = answers.memory.clone().ok();
    let need = memory_need(&answers, memory, clock::now(), &mut counters.statistics)?;
    reading.pressure = need.pressure;
    reading.out_of_memory = need.out_of_memory;
    reading.kills = counters.statistics.kills().unwrap_or(0);
    Ok(need.need)
}
