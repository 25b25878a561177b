//! Turns the world into readings, with the delays of the real observer.

mod container;
mod visits;

pub(super) use container::container_readings;

use std::collections::BTreeMap;
use std::time::Duration;

use vm_autoscale_fixture as fixture;
use vm_autoscale_methods::method_states;
use vm_autoscale_model::{
    Capabilities, Cores, CpuSample, CpuUsage, HostView, Limits, MemoryDemand, MemoryNeed, Mib,
    Moment, Power, Reading, RunPhase, RunningChange, Selection, Settings, Source, Unselected, VmId,
    VmView,
};
use vm_autoscale_observe::guest::{self, GuestSystem, StatsTracker};
use vm_autoscale_observe::{DaemonInputs, Readings, VmReadings};
use vm_autoscale_options::TargetSize;
use vm_autoscale_pve::qmp::{Answers, Balloon, GuestStats, MemorySize};
use vm_autoscale_pve::{Running, capabilities};
use vm_autoscale_schedule::ticks::{
    LOW_MEMORY_INTERVAL, NORMAL_INTERVAL, SHORT_INTERVAL, has_little_memory,
};
use vm_autoscale_schedule::visits::Visits;

use super::{CPUS, candidate, span};
use crate::day::{Guest, QEMU};
use crate::world::{Place, Qemu, Statistics, Vm, World, moment, node, vm_id};

/// The seconds between two readings of a control group's memory.
const READ_EVERY: u32 = 5;
/// The seconds for which the largest reading of a VM's memory counts as its peak.
const PEAK_LASTS: u32 = 600;

/// The seconds for which a page cache must be full before its misses are known.
const MISSES_SHOW: u32 = 30;

/// The change of the node's available memory after which all control groups are read at once.
const MOVED: i64 = 256;

/// The readings of one QEMU process, each with its second.
#[derive(Debug, Default)]
struct Watch {
    started: Option<u32>,
    /// The last answers of the monitor: the size of the balloon, and the statistics.
    answers: Option<(u32, i64, Option<Statistics>)>,
    /// The memory devices in these answers.
    memory: Option<MemorySize>,
    has_new_statistics: bool,
    is_visited: bool,
    /// The running visit, the number of all, and the time of the last one that was answered.
    visit: Option<visits::Visit>,
    visits: u32,
    fetched: Option<Moment>,
    /// The time of the last reading of the vCPUs, and the time for which they were busy until then.
    busy_time: (Duration, Duration),
    /// The product's estimate of the need, and its last result.
    tracker: StatsTracker,
    need: Option<Reading<MemoryNeed>>,
    resident: Option<(u32, i64)>,
    peak: (u32, i64),
    /// The second since which the guest reads with a full page cache, and its size then.
    full_since: Option<(u32, i64)>,
    /// The view without readings, for this file and for a guest with or without statistics. It is slow to make.
    outline: Option<(String, bool, VmView)>,
}

#[derive(Debug, Default)]
pub(super) struct Observer {
    /// The guests that are read even if they have opted out.
    pub(super) also_read: Vec<VmId>,
    watches: BTreeMap<u32, Watch>,
    containers: BTreeMap<u32, container::Watch>,
    visits: Visits,
    last_tick: u32,
    /// The least and the most available memory of the node since it last changed by [`MOVED`].
    available: (i64, i64),
    /// The swap space in use at the last tick, and the last second in which it rose.
    swapped: (i64, Option<u32>),
}

fn mib(size: i64) -> Mib {
    Mib(size.max(0) as u64)
}

impl Observer {
    /// Drops the readings of a VM that was changed.
    pub(super) fn changed(&mut self, id: u32, now: Duration) {
        if let Some(watch) = self.watches.get_mut(&id) {
            (watch.answers, watch.resident) = (None, None);
            watch.visit = watch.visit.map(visits::Visit::outdated);
        }
        self.visits.expect_move(vm_id(id), now);
    }

    pub(super) fn read(
        &mut self,
        world: &World<'_>,
        settings: &Settings,
        changes: impl Fn(VmId) -> Vec<RunningChange>,
    ) -> Readings {
        let now = world.moment();
        let since = span(world.now - std::mem::replace(&mut self.last_tick, world.now));
        let (mut vms, mut unselected) = (BTreeMap::new(), Unselected::default());
        let mut host = fixture::node([]).host;
        let available = world.available().max(0);
        self.available = (self.available.0.min(available), self.available.1.max(available));
        if self.available.1 >= self.available.0 + MOVED {
            self.available = (available, available);
            self.watches.values_mut().for_each(|watch| watch.resident = None);
        }
        let here = world.vms.iter().filter(|vm| vm.is_here());
        host.demand.starts =
            here.filter_map(|vm| Some((vm_id(vm.guest.id), vm.config.next_start()?))).collect();
        for vm in &world.vms {
            let is_read = self.also_read.contains(&vm_id(vm.guest.id))
                || settings.selection(&candidate(vm)) != Selection::No;
            if vm.is_here() && is_read {
                let id = vm.guest.id;
                let mut view = if vm.guest.is_container() {
                    let watch = self.containers.entry(id).or_default();
                    watch.view(world, vm, since)
                } else {
                    let watch = self.watches.entry(id).or_default();
                    if self.visits.has_risen(vm_id(id)) {
                        watch.resident = None;
                    }
                    watch.view(world, vm, settings, since, &mut self.visits)
                };
                view.running_changes = changes(view.id);
                vms.insert(view.id, view);
            } else if let Some(qemu) = running(vm, world.now) {
                add_other(&mut host, &mut unselected, vm, qemu, world.now);
            } else if let Some(running) = &vm.container {
                unselected.untouched = unselected.untouched + container::sudden_growth(running);
                host.demand.running.insert(vm_id(vm.guest.id));
                host.demand.largest_container = host.demand.largest_container.max(vm.config.memory);
            }
        }
        (host.cpus, host.memory_total) = (Cores::whole(CPUS), mib(world.day.memory));
        let swapped = available - world.available();
        let swapped_at = (swapped > self.swapped.0).then_some(world.now).or(self.swapped.1);
        self.swapped = (swapped, swapped_at);
        host.demand.swapped = mib(swapped);
        host.demand.refills_huge_pages = world.day.refills_huge_pages;
        host.demand.is_strained = swapped_at.is_some_and(|at| world.now - at < 10);
        host.cpu_used = Reading::known(Cores::whole(4), now, Source::Proc);
        host.memory_available = Reading::known(mib(world.available()), now, Source::Proc);
        host.unselected = Reading::known(unselected, now, Source::ConfigFile);
        Readings {
            at: now,
            node: node(),
            quorate: Reading::known(!world.files.lacks_quorum, now, Source::ConfigFile),
            others: Reading::known(Vec::new(), now, Source::ConfigFile),
            host,
            vms,
            added: DaemonInputs::default(),
        }
    }
}

/// The seconds since the start of `qemu`. The guests of midnight have run for an hour.
fn uptime(qemu: &Qemu, now: u32) -> u32 {
    now - qemu.started + if qemu.started == 0 { 3600 } else { 0 }
}

fn phase(vm: &Vm<'_>, qemu: &Qemu, now: u32) -> RunPhase {
    RunPhase::of(vm.config.lock.as_deref(), span(uptime(qemu, now)), || !qemu.is_prelaunch)
}

/// The QEMU of `vm`, unless the VM counts as stopped.
fn running<'a>(vm: &'a Vm<'_>, now: u32) -> Option<&'a Qemu> {
    vm.qemu.as_ref().filter(|qemu| phase(vm, qemu, now) != RunPhase::OnlyBackup)
}

/// The CPU usage of a guest that has `cores`, in the time `since` the last tick.
fn cpu_usage(vm: &Vm<'_>, cores: f64, now: u32, since: Duration) -> Reading<CpuUsage> {
    let wanted = if vm.programs().is_some_and(|programs| now < programs.busy_until) {
        f64::from(vm.guest.cores * 2)
    } else {
        0.3
    };
    let mean = Cores::from_f64(wanted.min(cores));
    let usage = CpuUsage {
        mean,
        samples: vec![CpuSample { span: since, mean }],
        throttled: None,
        waiting: None,
        more_can_wait: false,
        busiest_vcpu: None,
        qemu_threads: None,
        polled: Cores::ZERO,
    };
    Reading::known(usage, moment(now), Source::Cgroup)
}

/// Adds a QEMU that the decision does not see, because its VM has not opted in or is migrating in.
fn add_other(host: &mut HostView, unselected: &mut Unselected, vm: &Vm<'_>, qemu: &Qemu, now: u32) {
    let (config, resident, uptime) = (&vm.config, mib(vm.resident()), uptime(qemu, now));
    let arrives = matches!(vm.place, Place::Arriving { .. });
    let takes_all = if arrives {
        config.auto_ballooning().can_lower() || resident > config.memory_given() + Mib(512)
    } else {
        config.is_windows() && span(uptime) < MemoryDemand::BOOT
    };
    let size = if takes_all { config.memory } else { config.memory_given() };
    let demand = &mut host.demand;
    let untouched = size.saturating_sub(resident);
    if config.pins_for_device() {
        demand.pinning = demand.pinning + untouched;
    }
    unselected.cores = unselected.cores + Cores::whole(qemu.vcpus);
    unselected.untouched = unselected.untouched + untouched;
    demand.running.insert(vm_id(vm.guest.id));
    if !arrives {
        let size = config.memory_given();
        demand.sizes.insert(vm_id(vm.guest.id), size);
        demand.has_balloons |= config.has_balloon() && !config.is_pinned();
    }
    if arrives || phase(vm, qemu, now) == RunPhase::Starting {
        demand.starting = demand.starting + untouched;
        demand.arrived.extend((qemu.is_resumed && !arrives).then_some(vm_id(vm.guest.id)));
    }
    if !arrives && config.auto_ballooning().can_lower() {
        let sum = demand.auto_ballooned.get_or_insert_default();
        let above_minimum = resident.saturating_sub(config.memory_given() + mib(QEMU));
        sum.add(vm_id(vm.guest.id), above_minimum, config.memory.saturating_sub(resident));
    }
}

impl Watch {
    /// Queries the monitor and reads the control group, if they are due.
    fn update(&mut self, world: &World<'_>, vm: &Vm<'_>, qemu: &Qemu, visits: &mut Visits) {
        let now = world.now;
        if self.started != Some(qemu.started) {
            *self = Self {
                started: Some(qemu.started),
                visit: self.visit.map(visits::Visit::outdated),
                tracker: StatsTracker::new(GuestSystem::of(&vm.config, qemu.deflates_on_oom)),
                ..Self::default()
            };
        }
        let is_due = self.answers.is_none_or(|(at, _, statistics)| {
            let is_tight = statistics.is_some_and(|it| has_little_memory(mib(it.available)));
            span(now - at)
                >= match (is_tight, self.has_new_statistics) {
                    _ if self.need.is_none() => SHORT_INTERVAL,
                    _ if self.is_visited => NORMAL_INTERVAL,
                    (false, _) => NORMAL_INTERVAL,
                    (true, true) => LOW_MEMORY_INTERVAL,
                    (true, false) => SHORT_INTERVAL,
                }
        });
        let id = vm_id(vm.guest.id);
        visits.record_cpu_time(id, Some(self.vcpu_time(qemu, world)), world.elapsed());
        if self.outline.as_ref().is_some_and(|(text, ..)| *text != vm.text) {
            visits.stir(id, world.elapsed());
        }
        if is_due {
            match &mut self.answers {
                Some((at, ..)) if visits.is_quiet(id, world.elapsed()) => {
                    let renewed_by = span(now - 2).saturating_sub(span(*at));
                    *at = (*at).max(now - 2);
                    if let Some(Reading::Known { at, .. }) = &mut self.need {
                        *at = *at + renewed_by;
                    }
                }
                _ => {
                    self.query(vm.guest, qemu, now, world.moment());
                    let has_statistics = self.need.as_ref().and_then(Reading::value).is_some();
                    visits.record_query(id, has_statistics, world.elapsed());
                }
            }
        }
        if self.resident.is_none_or(|(at, _)| now - at >= READ_EVERY) {
            self.resident = Some((now, qemu.resident));
            if qemu.resident >= self.peak.1 || now - self.peak.0 >= PEAK_LASTS {
                self.peak = (now, qemu.resident);
            }
        }
    }

    /// Takes the answers of the monitor in the second `now`, at the time `at`.
    fn query(&mut self, guest: &Guest, qemu: &Qemu, now: u32, at: Moment) {
        let before = self.answers.replace((now, qemu.actual, qemu.statistics));
        let stamp = |statistics: Option<Statistics>| statistics.map(|it| it.at);
        self.has_new_statistics =
            before.is_none_or(|(.., before)| stamp(before) != stamp(qemu.statistics));
        self.memory = Some(memory_size(qemu));
        let given = (mib(qemu.allocated()), self.memory);
        self.need = qemu.statistics.map(|statistics| {
            let stats = GuestStats { fetched: self.fetched, ..guest_stats(guest, statistics) };
            guest::need(given, &stats, at, &mut self.tracker)
        });
    }

    fn view(
        &mut self,
        world: &World<'_>,
        vm: &Vm<'_>,
        settings: &Settings,
        since: Duration,
        visits: &mut Visits,
    ) -> VmView {
        let now = world.now;
        let Some(qemu) = running(vm, now) else {
            return stopped(vm);
        };
        self.update(world, vm, qemu, visits);
        let ((asked, actual, statistics), (read, resident)) =
            self.answers.zip(self.resident).unwrap();
        let reports = statistics.is_some();
        self.outline.take_if(|(text, reported, _)| *text != vm.text || *reported != reports);
        let make = || (vm.text.clone(), reports, outline(vm, qemu, reports, settings));
        let mut view = self.outline.get_or_insert_with(make).2.clone();

        let at = world.moment();
        (view.uptime, view.resumed) = (
            Reading::known(span(uptime(qemu, now)) + at.since(moment(now)), at, Source::Proc),
            qemu.is_resumed,
        );

        let limit = vm.config.cpulimit;
        let cores = limit.map_or(f64::INFINITY, Cores::as_f64).min(qemu.online.into());
        view.cpu.usage = cpu_usage(vm, cores, now, since);
        view.cpu.idle = qemu.vcpus - qemu.online;
        view.cpu.vcpus = Reading::known(qemu.vcpus, at, Source::Proc);
        view.cpu.limit = Reading::known(limit, at, Source::Cgroup);

        let memory = &mut view.memory;
        memory.total = Reading::known(mib(qemu.memory), moment(asked), Source::Qemu);
        memory.balloon.actual = Reading::known(mib(actual), moment(asked), Source::Qemu);
        memory.balloon.deflates_on_oom = qemu.deflates_on_oom;
        memory.resident = Reading::known(mib(resident), moment(read), Source::Cgroup);
        (memory.touched, memory.peak) = (memory.resident.clone(), Some(mib(self.peak.1)));
        let devices = self.memory.unwrap();
        (memory.virtio_mem, memory.guest_total) =
            (devices.virtio_mem, statistics.map(|it| mib(it.total)));
        memory.offline = self
            .tracker
            .offline(MemorySize { virtio_mem: devices.virtio_mem, ..memory_size(qemu) });
        let actual = actual + devices.growth().0 as i64;
        memory.killed = self.tracker.kills();
        let is_full = statistics.is_some_and(|it| it.available - it.cache < 128);
        let reads = qemu.programs.disk_reads(qemu.cache).filter(|_| is_full);
        self.full_since.take_if(|(_, size)| reads.is_none() || actual > *size);
        if let Some(read) = reads
            && now - self.full_since.get_or_insert((now, actual)).0 >= MISSES_SHOW
        {
            memory.cache_misses = Some(mib(read));
        }
        let known = self.need.clone().filter(|need| need.value().is_some());
        let is_known = known.is_some();
        memory.need = match known {
            Some(need) => need,
            None => fixture::memory_need(resident as u64)
                .map(|need| MemoryNeed { includes_cache: true, ..need }),
        };
        if let (false, Reading::Known { at, .. }) = (is_known, &mut memory.need) {
            *at = moment(read);
        }
        view.methods = method_states(&view, at);
        view
    }
}

/// The view of a guest that does not run. It has all that follows from the file.
fn stopped(vm: &Vm<'_>) -> VmView {
    let (config, mut view) = (&vm.config, fixture::vm(vm.guest.id));
    (view.id, view.name) = (vm_id(vm.guest.id), config.name.clone());
    (view.tags, view.lock, view.pending) =
        (config.tags.clone(), config.lock.clone(), config.pending.clone());
    view.configured_options = config.configured_options();
    view.cpu.most_vcpus = config.useful_vcpus().min(config.next().most_vcpus());
    view.cpu.configured = config.plugged_vcpus();
    view.cpu.is_known_to_online = false;
    view.memory.configured = config.memory;
    view.container = config.container.as_ref().map(|_| Default::default());
    view.memory.balloon.is_filled_at_boot = config.is_windows();
    view.memory.balloon.device = config.has_balloon();
    let balloon = &mut view.memory.balloon;
    (balloon.configured, balloon.shares, balloon.most) =
        (config.balloon, config.shares, config.pending_memory);
    let why = "the guest does not run";
    (view.power, view.can, view.uptime) =
        (Power::Stopped, Capabilities::none(why), Reading::unknown(why));
    (view.memory.resident, view.memory.touched) = (Reading::unknown(why), Reading::unknown(why));
    (view.memory.total, view.memory.balloon.actual) =
        (Reading::unknown(why), Reading::unknown(why));
    view.memory.need = Reading::unknown(why);
    view
}

/// The view of a running VM without its readings. `reports` says whether the guest sends statistics.
fn outline(vm: &Vm<'_>, qemu: &Qemu, reports: bool, settings: &Settings) -> VmView {
    let (config, mut view) = (&vm.config, stopped(vm));
    view.power = Power::Running;
    let now = moment(0);
    let answers = answers(qemu, reports.then_some(now), None);
    let running = Running {
        answers: Ok(&answers),
        vcpus: Some(qemu.vcpus),
        now,
        dimm_limits: super::DIMM_LIMITS,
    };
    let limits = Limits::widest(
        &settings.after_opt_in(&candidate(vm)).unwrap(),
        &config.configured_options(),
    );
    let wish = TargetSize { cpu: limits.cpu_max, memory: limits.memory_max, host_cpus: CPUS };
    view.can = capabilities(config, Some(running), wish);
    view
}

fn memory_size(qemu: &Qemu) -> MemorySize {
    let base = if qemu.has_dimms { 1024 } else { qemu.memory };
    MemorySize {
        base: mib(base),
        plugged: mib(qemu.memory - base),
        virtio_mem: qemu.virtio_mem.map(|device| device.reported()),
    }
}

/// The `statistics` as QEMU reports them. Only kernels from 6.12 on count their stalls, reclaim and kills.
fn guest_stats(guest: &Guest, statistics: Statistics) -> GuestStats {
    let counter = |count: u64| guest.reports_stalls.then_some(count);
    GuestStats {
        last_update: Some(moment(statistics.at)),
        total: Some(mib(statistics.total)),
        available: Some(mib(statistics.available)),
        disk_caches: Some(mib(statistics.cache)),
        oom_kills: counter(statistics.kills),
        alloc_stalls: counter(statistics.kills + mib(statistics.reclaimed).0),
        direct_reclaims: counter(mib(statistics.reclaimed).bytes()),
        ..GuestStats::default()
    }
}

/// The answers of the monitor of `qemu`, whose guest has reported its `available` memory at the time of the `last_update`.
fn answers(qemu: &Qemu, last_update: Option<Moment>, available: Option<Mib>) -> Answers {
    Answers {
        balloon: Ok(Some(Balloon { actual: mib(qemu.actual), max_mem: Some(mib(qemu.memory)) })),
        guest_stats: Ok(Some(GuestStats {
            last_update,
            available,
            total: Some(mib(qemu.allocated())),
            ..GuestStats::default()
        })),
        memory: Ok(memory_size(qemu)),
        cut_off: None,
        repeats_sizes: false,
        ..Answers::timed_out()
    }
}

/// The readings of a VM for a command.
pub(super) fn vm_readings(world: &World<'_>, id: u32) -> VmReadings {
    let qemu = world.vm(id).qemu.as_ref();
    let answers = qemu.map(|qemu| {
        let (at, need) = qemu.statistics.map(|last| (last.at, last.need)).unzip();
        let available = need.map(|need| mib(qemu.allocated() - need));
        Ok(answers(qemu, at.map(moment), available))
    });
    VmReadings {
        at: moment(world.now),
        answers,
        vcpus: qemu.map(|qemu| qemu.vcpus),
        deflates_on_oom: qemu.is_some_and(|qemu| qemu.deflates_on_oom),
        may_be_booting: false,
        offline: None,
    }
}
