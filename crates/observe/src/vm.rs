//! The state of one VM between ticks: its counters, the last answers of QEMU, and the view that is made from them.

mod boot;
pub(super) mod cache_misses;
mod cpu;
mod memory;
mod spike;
mod work;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use vm_autoscale_methods::method_states;
use vm_autoscale_model::{
    Balloon, Capabilities, Capability, Cores, CpuView, Membership, MemoryNeed, MemoryView, Mib,
    Moment, NodeName, Power, Reading, RunPhase, Source, VmId, VmView,
};
use vm_autoscale_options::ladder::DimmLimits;
use vm_autoscale_options::{TargetSize, VmConfig};
use vm_autoscale_pve::online_vcpus::OnlineVcpus;
use vm_autoscale_pve::process::VcpuThread;
use vm_autoscale_pve::qmp::{Answers, LastFetch, Polling, Questions, Status};
use vm_autoscale_pve::{GuestResources, Running, capabilities};
use vm_autoscale_schedule::ticks::{NORMAL_INTERVAL, has_little_memory};
use vm_autoscale_schedule::visits::ASK_ANYWAY;

use super::clock::TimePoint;
use super::guest::{self, GuestSystem, StatsTracker};
use super::inspect::VmReadings;
use super::meter::{CpuMeter, LastUsage};
use super::monitors::{GuestState, Question};
use super::reader::{CpuTime, ProcessNumbers};

/// The state of a managed VM of this node. All times are by the agent's own clock ([`TimePoint::own`]).
#[derive(Debug, Default)]
pub(super) struct VmTracker {
    meter: CpuMeter,
    last_usage: LastUsage,
    work: work::Work,
    /// Whether the VM could get a further vCPU at the last reading.
    has_spare_vcpus: bool,
    online: OnlineVcpus,
    boot: boot::Boot,
    tracker: StatsTracker,
    peak: memory::Peak,
    spikes: spike::Spikes,
    cache_misses: cache_misses::CacheMisses,
    /// The time of the last reading, and its vCPU threads, sorted by number.
    threads: Option<(Duration, Vec<VcpuThread>)>,
    /// The time of the last reading of the threads, and the CPU time of the control group until then.
    cpu_time: Option<(Duration, Duration)>,
    /// The time of the last reading, and the total waiting time of threads until then.
    stalled: Option<(Duration, Duration)>,
    /// The process at the last reading. A new process has new counters.
    pid: Option<u32>,
    /// The last answers of QEMU with their time, or the reason why there are none.
    answers: Option<(Moment, Result<Answers, String>)>,
    /// The time by which they count as newer, because the guest was [quiet](vm_autoscale_schedule::visits::Visits::is_quiet).
    renewed_by: Duration,
    /// The time at which QEMU last told the sizes themselves; `None` if somebody may have changed them since.
    sizes_read: Option<Moment>,
    /// The configuration at the last reading.
    config: Option<Arc<VmConfig>>,
    /// The last capabilities, with what they depend on besides the configuration and the sizes.
    can: Option<(CapabilityInputs, Capabilities)>,
    /// The time stamp of the last statistics, and its time by the agent's clock; `None` if the stamp is in the future.
    stamp_time: Option<(Moment, Option<Moment>)>,
    /// Whether the last query returned new statistics.
    has_new_statistics: bool,
    /// The time of the last fetch that the guest has answered.
    fetched: Option<Moment>,
    /// The start of the running fetch, and the result of the last one.
    fetch_began: Option<Instant>,
    last_fetch: Option<LastFetch>,
    /// Whether the guest gets [visits](vm_autoscale_schedule::visits), because the agent would give it more memory for a rise.
    pub(super) is_visited: bool,
    /// Whether the agent is working on the virtio-mem device.
    pub(super) is_plugging: bool,
    /// Whether the guest has just started and has not reported yet. On a full node, its first report gives it a target.
    boots: bool,
    /// The uptime at which the guest last reported its need.
    measured: Duration,
    /// See [`VmReadings::may_be_booting`]. A reboot inside the guest keeps the process, so this counts from the last report.
    may_be_booting: bool,
    /// See [`VmReadings::offline`].
    offline: Option<Mib>,
    pub(super) polling: PollingState,
    /// The report of `pvesh`, if direct readings are missing.
    pub(super) reported: Option<(Moment, GuestResources)>,
}

#[derive(Debug, Clone, Copy, PartialEq)]
struct CapabilityInputs {
    vcpus: Option<u32>,
    wish: TargetSize,
}

/// What is known about QEMU's polling of the guest.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum PollingState {
    /// The agent only reads, as in a dry run.
    #[default]
    NotOurs,
    /// A fetch of this agent or of an earlier one can have ended halfway.
    MayBeOff,
    On,
}

/// The data that all VMs of the node share.
#[derive(Debug, Clone, Copy)]
pub(super) struct NodeFacts<'a> {
    /// The directory in which the kernel describes NUMA nodes and huge pages.
    pub(super) sys: &'a Path,
    pub(super) dimm_limits: DimmLimits,
    /// Logical CPUs of the node.
    pub(super) host_cpus: u32,
}

/// The VM to read.
#[derive(Debug, Clone, Copy)]
pub(super) struct Subject<'a> {
    pub(super) vm: VmId,
    pub(super) owner: &'a NodeName,
    pub(super) config: &'a Arc<VmConfig>,
    /// The maximum in the settings.
    pub(super) most: (Cores, Mib),
}

/// The uptime below which an idle vCPU thread can belong to a guest that is still booting.
const BOOT: Duration = Duration::from_secs(60);

impl VmTracker {
    /// Adds the CPU counters. If the control group is missing, the VM has stopped.
    pub(super) fn sample(&mut self, cpu: &CpuTime) {
        if let Ok(stat) = &cpu.stat {
            self.meter.sample(cpu.at, *stat);
        }
    }

    /// The process at the last reading.
    pub(super) fn pid(&self) -> Option<u32> {
        self.pid
    }

    /// Stores the present `config`. Returns whether it has changed.
    pub(super) fn follow_config(&mut self, config: &Arc<VmConfig>) -> bool {
        let last = self.config.replace(Arc::clone(config));
        last.is_some_and(|last| !Arc::ptr_eq(&last, config))
    }

    /// Lets the next query ask for the sizes, because somebody else may have changed the VM.
    pub(super) fn doubt_sizes(&mut self) {
        self.sizes_read = None;
        self.can = None;
    }

    /// Lets the last answers of a quiet guest count as recent at `now`. Returns false if they do not hold any more.
    pub(super) fn renew_answers(&mut self, pid: u32, now: Moment) -> bool {
        /// They stay older than the statistics of the next real query.
        const AGE: Duration = Duration::from_secs(2);
        let Some((at, Ok(_))) = self.answers else {
            return false;
        };
        if self.pid != Some(pid) || self.polling != PollingState::On || self.sizes_read.is_none() {
            return false;
        }
        if now.since(at + self.renewed_by) >= NORMAL_INTERVAL {
            self.renewed_by = now.since(at + AGE);
        }
        self.cache_misses.slow_down(now);
        true
    }

    /// The regular query to the QEMU process `pid` of `vm`. `vcpus` says whether it includes the vCPUs, which is necessary only if
    /// QEMU does not report their threads.
    ///
    /// A move of the memory shows in the statistics of Linux, so the sizes are read only after one.
    pub(super) fn question(&self, vm: VmId, pid: u32, vcpus: bool, now: Moment) -> Question {
        let last = match &self.answers {
            Some((_, Ok(answers))) if self.pid == Some(pid) => Some(answers),
            _ => None,
        };
        let polling = match self.polling {
            PollingState::MayBeOff => Polling::TurnOn,
            PollingState::NotOurs | PollingState::On => Polling::Leave,
        };
        let knows_sizes = self.tracker.system() == GuestSystem::Linux
            && !self.is_plugging
            && self.sizes_read.is_some_and(|at| now.since(at) < ASK_ANYWAY);
        Question {
            vm,
            guest_state: self.guest_state(pid),
            questions: Questions {
                vcpus,
                disk_reads: self.cache_misses.is_due,
                halt_polling: false,
                memory: last.and_then(|answers| answers.memory.as_ref().ok().copied()),
                polling,
                last_fetch: self.last_fetch,
                at_rest: if knows_sizes { last.and_then(Answers::at_rest) } else { None },
            },
        }
    }

    /// Lets `question` fetch fresh statistics.
    fn add_fetch(&mut self, question: &mut Question) {
        question.questions.polling = Polling::Fetch;
        self.polling = PollingState::MayBeOff;
        self.fetch_began.get_or_insert_with(Instant::now);
    }

    /// The query of a tick that has read this CPU `time` and `process`. It is due at once if [the guest's work](work) raises a question.
    pub(super) fn question_of_tick(
        &mut self,
        vm: VmId,
        time: &CpuTime,
        process: &ProcessNumbers,
        now: Moment,
    ) -> Question {
        let mut question = self.question(vm, process.pid, process.threads.is_empty(), now);
        let Ok(stat) = &time.stat else {
            return question;
        };
        let urgent = self.work.follow(time.at, stat.usage, time.polled);
        let reports = |(_, answers): (Moment, &Answers)| matches!(answers.guest_stats, Ok(Some(_)));
        let fetches = urgent.statistics
            && self.has_spare_vcpus
            && self.polling != PollingState::NotOurs
            && self.answers().is_ok_and(reports);
        if fetches {
            self.add_fetch(&mut question);
        }
        question.questions.halt_polling = urgent.halt_polling;
        if fetches || urgent.halt_polling {
            question.guest_state = GuestState::Busy;
        }
        question
    }

    /// The query of a visit; `None` if the VM does not run.
    pub(super) fn visit(&mut self, vm: VmId, now: Moment) -> Option<Question> {
        let mut question = self.question(vm, self.pid?, !self.names_vcpus(), now);
        self.add_fetch(&mut question);
        Some(question)
    }

    /// Whether the next decision lacks the answers of QEMU, because the VM was changed.
    pub(super) fn lacks_answers(&self) -> bool {
        self.answers.is_none()
    }

    /// Whether QEMU reports the threads of its vCPUs.
    pub(super) fn names_vcpus(&self) -> bool {
        let threads = self.threads.as_ref();
        threads.is_some_and(|(_, threads)| !threads.is_empty())
    }

    /// The state of the guest, if the process is still `pid`.
    fn guest_state(&self, pid: u32) -> GuestState {
        if self.answers().is_err() || self.pid != Some(pid) {
            GuestState::Unknown
        } else if self.boots {
            GuestState::Boots
        } else if self.is_tight() && !self.is_visited {
            GuestState::Tight { has_new_statistics: self.has_new_statistics }
        } else if self.is_paused() {
            GuestState::Paused
        } else {
            GuestState::Calm
        }
    }

    /// Whether the guest has so little memory that a program could use it up between two ticks.
    pub(super) fn is_tight(&self) -> bool {
        let Some((_, Ok(Answers { guest_stats: Ok(Some(stats)), .. }))) = &self.answers else {
            return false;
        };
        stats.available.is_some_and(has_little_memory)
    }

    /// The need of the guest according to the last answers of QEMU.
    pub(super) fn memory_need(&self, point: TimePoint) -> Option<MemoryNeed> {
        let answers = self.answers.as_ref()?.1.as_ref().ok()?;
        let stats = answers.guest_stats.as_ref().ok()?.as_ref()?;
        let given = (answers.allocated().ok()??, answers.memory.as_ref().ok().copied());
        guest::need(given, stats, point.own - self.renewed_by, &mut self.tracker.clone())
            .value()
            .cloned()
    }

    pub(super) fn answered(&mut self, point: TimePoint, answers: Result<Answers, String>) {
        let fetch_began = self.fetch_began.take();
        self.last_fetch = None;
        let answers = answers.map(|mut answers| {
            if let Some(polled) = &answers.halt_polling {
                self.work.answered(polled);
            }
            self.cache_misses.record(point.own, &answers, self.tracker.system());
            answers.guest_stats = answers.guest_stats.and_then(|stats| match stats {
                Some(mut stats) => {
                    self.last_fetch =
                        fetch_began.map(|began| LastFetch { began, digest: stats.digest });
                    stats.last_update = match stats.last_update {
                        Some(stamp) => Some(self.own_time_of(stamp, point)?),
                        None => None,
                    };
                    let fetched = stats.fetched.map(|at| point.own - point.now.since(at));
                    self.fetched = self.fetched.max(fetched);
                    stats.fetched = self.fetched;
                    Ok(Some(stats))
                }
                None => Ok(None),
            });
            answers
        });
        // If a monitor is only busy now, its last answers stay valid until they are too old.
        let is_whole = |answers: &Result<Answers, String>| {
            answers.as_ref().is_ok_and(|it| !it.is_memory_cut_off())
        };
        let kept = match &self.answers {
            Some((_, last @ Ok(_))) => answers.is_err() || is_whole(last) && !is_whole(&answers),
            _ => false,
        };
        if kept {
            return;
        }
        if !answers.as_ref().is_ok_and(|it| it.repeats_sizes) {
            self.sizes_read = is_whole(&answers).then_some(point.own);
            self.can = None;
        }
        self.answers = Some((point.own, answers));
        self.renewed_by = Duration::ZERO;
    }

    /// The time of the guest's statistics by the agent's clock. `stamp` is the time in QEMU.
    ///
    /// QEMU uses the node's clock, which can be set. Statistics with an unchanged stamp get older nevertheless. The age
    /// of statistics with a stamp in the future is unknown.
    fn own_time_of(&mut self, stamp: Moment, point: TimePoint) -> Result<Moment, String> {
        /// Stamps have whole seconds, and QEMU read the clock after the agent.
        const ROUNDING: Duration = Duration::from_secs(1);
        let known = self.stamp_time.filter(|(known, _)| *known == stamp);
        self.has_new_statistics = known.is_none();
        let (_, stamp_time) = *self.stamp_time.insert(known.unwrap_or_else(|| {
            let is_past = stamp.since(point.now) <= ROUNDING;
            (stamp, is_past.then(|| point.own - point.now.since(stamp)))
        }));
        stamp_time.ok_or_else(|| {
            "the guest's statistics are from the future: the node's clock was set back".to_owned()
        })
    }

    /// The last readings, in the form that the plan of a command takes. `None` while QEMU runs and was not asked.
    pub(super) fn readings(&self, config: &VmConfig) -> Option<VmReadings> {
        let mut readings = VmReadings {
            at: Moment::default(),
            answers: None,
            vcpus: self
                .threads
                .as_ref()
                .map(|(_, threads)| threads.len() as u32)
                .filter(|count| *count > 0),
            deflates_on_oom: self.tracker.system() == GuestSystem::DeflatingLinux,
            may_be_booting: self.may_be_booting,
            offline: self.offline,
        };
        if self.pid.is_some() {
            let (at, answers) = self.answers.clone()?;
            readings.at = at;
            readings.answers =
                Some(answers).filter(|it| !it.as_ref().is_ok_and(|it| is_only_backup(config, it)));
        }
        Some(readings)
    }

    /// Drops the answers of QEMU after a change.
    pub(super) fn forget_answers(&mut self) {
        self.answers = None;
        self.last_fetch = None;
        self.doubt_sizes();
    }

    pub(super) fn view(
        &mut self,
        point: TimePoint,
        node: NodeFacts<'_>,
        subject: Subject<'_>,
        time: &CpuTime,
        process: Option<&ProcessNumbers>,
    ) -> VmView {
        let Subject { vm, owner, config, most } = subject;
        let Some(process) = process else {
            *self = Self::default();
            return unmeasured_view(vm, owner, config, Power::Stopped);
        };
        // The measurements of an earlier QEMU process do not apply to a new one.
        if self.pid.replace(process.pid) != Some(process.pid) {
            *self = Self {
                pid: self.pid,
                tracker: StatsTracker::new(GuestSystem::of(config, process.deflates_on_oom)),
                answers: self.answers.take(),
                stamp_time: self.stamp_time,
                config: self.config.take(),
                ..Self::default()
            };
        }
        if self.answers().is_ok_and(|(_, answers)| is_only_backup(config, answers)) {
            return unmeasured_view(vm, owner, config, Power::Stopped);
        }
        let mut view = unmeasured_view(vm, owner, config, self.power());
        view.resumed = process.resumed;
        view.memory.balloon.deflates_on_oom = self.tracker.system() == GuestSystem::DeflatingLinux;
        view.uptime = match &process.uptime {
            Ok(uptime) => {
                let since = point.at.saturating_sub(time.at);
                Reading::known(*uptime + since, point.own, Source::Proc)
            }
            Err(why) => Reading::unknown(why),
        };
        self.fill_cpu(point, process, time, &mut view.cpu);
        self.fill_memory(point, &process.slow, config, &mut view.memory);
        self.offline = view.memory.offline;
        self.allow_for_start(&mut view);
        view.memory.touched = memory::touched(config, &process.slow, &view.memory.resident);
        let touched = view.memory.touched.get();
        let largest = touched.map(|touched| self.peak.largest_reading(point.at, touched));
        view.memory.peak = self.recent_peak(point.at, process, config).max(largest);
        view.memory.spike = self.spike(point.at, &process.slow, config, &view.memory);
        self.boots = view.uptime.get().is_some_and(|uptime| uptime < BOOT)
            && self.stamp_time.is_none()
            && config.has_balloon();
        view.memory.cache_misses = self.cache_misses.per_second();
        view.memory.huge_pages_free = memory::huge_pages_free(node.sys, config);
        view.memory.bound_free = memory::bound_free(point, node.sys, config);
        view.can = self.guest_capabilities(point, node, config, &view, most);
        self.has_spare_vcpus = match (&view.can.vcpus, view.cpu.vcpus.get()) {
            (Capability::Now { most: reach, .. }, Some(vcpus)) => {
                reach.value().min(most.0.as_f64()) > f64::from(vcpus)
            }
            _ => false,
        };
        point.stamp(&mut view);
        view.methods = method_states(&view, point.now);
        view
    }

    /// Notes whether the guest boots, and removes the CPU readings that show only that QEMU or the guest is still starting.
    fn allow_for_start(&mut self, view: &mut VmView) {
        let uptime = view.uptime.get().unwrap_or_default();
        if view.memory.need.value().is_some_and(|need| !need.includes_cache) {
            self.measured = uptime;
        }
        self.may_be_booting = uptime < self.measured + VmView::LONGEST_BOOT;
        let has_reported = match self.answers().map(|(_, answers)| &answers.guest_stats) {
            Ok(Ok(Some(stats))) => Some(stats.last_update.is_some()),
            _ => None,
        };
        let cpu = &mut view.cpu;
        cpu.is_booting = view.uptime.get().is_some()
            && self.boot.follow(boot::BootReading {
                uptime,
                resumed: view.resumed,
                has_reported,
                balloon: view.memory.balloon.actual.get(),
                is_busy: cpu.usage.value().is_none_or(|usage| usage.work() >= boot::BUSY),
            });
        // The kernel starts its vCPUs before its balloon driver. The threads of a migrated VM are new, too.
        let may_be_unstarted = uptime < VmView::LONGEST_BOOT && has_reported != Some(true);
        if cpu.is_booting || uptime < BOOT || may_be_unstarted {
            cpu.idle = 0;
        }
        // QEMU writes its pid file before it creates the threads, one after the other.
        if uptime < BOOT && cpu.vcpus.get().is_some_and(|vcpus| vcpus < cpu.configured) {
            cpu.vcpus = Reading::unknown("QEMU has not created all vCPUs yet");
        }
    }

    /// The capabilities of the VM. Their advice is slow to compute, so they are kept unless the guest has fallen silent.
    fn guest_capabilities(
        &mut self,
        point: TimePoint,
        node: NodeFacts<'_>,
        config: &VmConfig,
        view: &VmView,
        (cpu, memory): (Cores, Mib),
    ) -> Capabilities {
        let inputs = CapabilityInputs {
            vcpus: view.cpu.vcpus.get(),
            wish: TargetSize { cpu, memory, host_cpus: node.host_cpus },
        };
        let reports = view.memory.need.value().is_some_and(|it| !it.includes_cache);
        let is_steady = reports || self.stamp_time.is_none();
        if let Some((_, can)) = self.can.as_ref().filter(|(last, _)| is_steady && *last == inputs) {
            return can.clone();
        }
        let answers = self.answers().map(|(_, answers)| answers);
        let running = Running {
            answers: answers.as_ref().copied().map_err(String::as_str),
            vcpus: inputs.vcpus,
            now: point.own - self.renewed_by,
            dimm_limits: node.dimm_limits,
        };
        let can = capabilities(config, Some(running), inputs.wish);
        self.can = is_steady.then(|| (inputs, can.clone()));
        can
    }

    fn is_paused(&self) -> bool {
        let status = self.answers().map(|(_, answers)| &answers.status);
        matches!(status, Ok(Ok(status)) if status.is_paused())
    }

    fn power(&self) -> Power {
        match self.answers().map(|(_, answers)| &answers.status) {
            Ok(Ok(status)) if !status.running => Power::Suspended(status.word.clone()),
            _ => Power::Running,
        }
    }

    /// The last answers of QEMU, or the reason why there are none.
    fn answers(&self) -> Result<(Moment, &Answers), String> {
        match &self.answers {
            Some((at, Ok(answers))) => Ok((*at + self.renewed_by, answers)),
            Some((_, Err(why))) => Err(why.clone()),
            None => Err("QEMU was not asked yet".to_owned()),
        }
    }
}

/// Whether the QEMU with these `answers` runs only for the backup of a stopped VM.
pub(super) fn is_only_backup(config: &VmConfig, answers: &Answers) -> bool {
    let has_executed = || answers.status.as_ref().map_or(true, Status::has_executed);
    RunPhase::of(config.lock.as_deref(), Duration::MAX, has_executed) == RunPhase::OnlyBackup
}

/// A view with the configuration only. All measurements are unknown, for the reason that `power` gives.
pub(super) fn unmeasured_view(
    vm: VmId,
    owner: &NodeName,
    config: &VmConfig,
    power: Power,
) -> VmView {
    let unknown = match &power {
        Power::Stopped => "the guest does not run",
        Power::Running => "the guest was not measured",
        Power::Suspended(_) => "the guest's vCPUs are not running",
        Power::Unknown(why) => why.as_str(),
    };
    VmView {
        id: vm,
        name: config.name.clone(),
        uuid: config.uuid.clone(),
        uid: config.uid.clone(),
        owner: owner.clone(),
        tags: config.tags.clone(),
        member: Membership::default(),
        template: config.template,
        lock: config.lock.clone(),
        uptime: Reading::unknown(unknown),
        unreadable: config.fault(vm),
        configured_options: config.configured_options(),
        can: Capabilities::none(unknown),
        methods: Vec::new(),
        cpu: CpuView {
            // The VM would not start with more `vcpus` than its pending cores.
            most_vcpus: config.useful_vcpus().min(config.next().most_vcpus()),
            configured: config.plugged_vcpus(),
            vcpus: Reading::unknown(unknown),
            idle: 0,
            is_booting: false,
            is_known_to_online: false,
            limit: Reading::unknown(unknown),
            usage: Reading::unknown(unknown),
        },
        memory: MemoryView {
            configured: config.memory,
            total: Reading::unknown(unknown),
            balloon: Balloon {
                is_filled_at_boot: config.is_windows(),
                deflates_on_oom: false,
                device: config.has_balloon(),
                configured: config.balloon,
                most: config.pending_memory,
                shares: config.shares,
                actual: Reading::unknown(unknown),
            },
            virtio_mem: None,
            guest_total: None,
            resident: Reading::unknown(unknown),
            touched: Reading::unknown(unknown),
            peak: None,
            spike: None,
            cache_misses: None,
            huge_pages_free: Mib::ZERO,
            bound_free: None,
            pinned: config.is_pinned(),
            offline: None,
            need: Reading::unknown(unknown),
            killed: None,
        },
        answers: BTreeMap::new(),
        running_changes: Vec::new(),
        pending: config.pending.clone(),
        hold: None,
        fails_over: false,
        resumed: false,
        set_by_agent: Vec::new(),
        container: config.container.as_ref().map(|_| Default::default()),
        power,
    }
}

#[cfg(test)]
mod tests;
