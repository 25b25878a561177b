//! The daemon's part in "can I lose a node?": its offer to the other nodes, the answer for the API and the metrics, and
//! the warning.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use vm_autoscale_cluster::{AgentReport, Mounted, SharedFiles, report_path};
use vm_autoscale_decide::{self as decide, Learned};
use vm_autoscale_failover::local::{Peak, WEEK};
use vm_autoscale_failover::warnings::Warnings;
use vm_autoscale_failover::{Cluster, counted_by_manager, local};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_host::{Job, clock, pools};
use vm_autoscale_model::failover::{
    Counted, Failover, GuestOffer, Hookscript, NodeFacts, NodeOffer, OwnPeaks,
};
use vm_autoscale_model::report::NeedReport;
use vm_autoscale_model::{
    GuestKind, HostLimits, MemoryCapacity, Mib, Moment, NodeName, OtherNode, Power, Settings,
    Snapshot, Stored, VmId,
};
use vm_autoscale_observe::{LocalGuest, Observer};
use vm_autoscale_record::ProblemTracker;

/// The time between two readings of the cluster, as a multiple of the duration of the last one, and its range.
const REST: u32 = 200;
const REST_RANGE: (Duration, Duration) = (Duration::from_secs(10), Duration::from_secs(300));
/// The time until the next reading after a first "no". The restart of another agent must not outlast the delay of the warning.
const CONFIRMED_WITHIN: Duration = Duration::from_secs(30);
/// The time between two readings of a guest's peak. Each reads a month of samples.
const PEAK_EVERY: Duration = Duration::from_secs(3600);
/// The time between two offers. After an opt-in or a release, each tick makes one for as long.
const OFFER_EVERY: Duration = Duration::from_secs(10);
/// The steps of a peak, of the node's own use and of its free memory in an offer. Each new offer is a write to /etc/pve.
const PEAK_STEP: u64 = 64;
const OWN_USE_STEP: u64 = 512;
const FREE_STEP: u64 = 1024;
/// The time that the start waits for the offer of the previous process.
const RESUMES_WITHIN: Duration = Duration::from_secs(1);
/// The time between two readings of the version of the HA manager.
const VERSION_EVERY: Duration = Duration::from_secs(600);

/// The result of one reading.
struct Reading {
    own_use: Option<Mib>,
    peaks: BTreeMap<VmId, Peak>,
    counted: Option<(Option<Counted>, Instant)>,
    cluster: Result<Findings, String>,
    /// The duration of the reading, without that of the peaks.
    took: Duration,
}

/// What a reading of the cluster leaves.
struct Findings {
    answer: Failover,
    nodes: Vec<NodeFacts>,
    for_starts: BTreeMap<NodeName, Mib>,
    hookscripts: BTreeMap<String, Hookscript>,
    /// Whether no other agent is to warn, unless this one has done so.
    is_first: bool,
    /// The guests of other nodes with their peaks.
    peaks_elsewhere: Vec<(VmId, Mib)>,
}

/// Reads in parallel to the ticks. It starts no process, and does nothing on a single node.
#[derive(Default)]
pub(super) struct FailoverWatch {
    /// `None` as a result means a single node.
    reading: Job<Result<Option<Reading>, String>>,
    next_reading: Option<Instant>,
    /// The last reading of the node's own use.
    own_use: Option<Mib>,
    own_peaks: OwnPeaks,
    /// The guests that this node's HA manager counts, and the time of that reading.
    counted: Option<(Option<Counted>, Instant)>,
    hookscripts: BTreeMap<String, Hookscript>,
    /// The last time at which the balloon of each managed VM worked.
    balloons: BTreeMap<VmId, Option<Moment>>,
    /// See [`NodeOffer::for_starts`].
    for_starts: BTreeMap<NodeName, Mib>,
    warnings: Warnings,
    /// The peaks of the running guests, each with the time at which it was read.
    peaks: BTreeMap<VmId, (Peak, Instant)>,
    /// The peaks that other agents have offered, each with the last time. A guest that arrives has no samples here.
    peaks_elsewhere: BTreeMap<VmId, (Mib, Instant)>,
    /// The number of managed guests, and the time since which it has not changed.
    managed: Option<(usize, Instant)>,
    offered: Option<Instant>,
    has_warned: bool,
    pub(super) offer: Option<Arc<NodeOffer>>,
    pub(super) answer: Option<Arc<Failover>>,
}

/// The inputs of one tick.
pub(super) struct Tick<'a> {
    pub(super) layout: &'a Layout,
    pub(super) snapshot: &'a Snapshot,
    pub(super) settings: &'a Settings,
    pub(super) learned: &'a Learned,
    pub(super) observer: &'a Observer,
    pub(super) report: Option<Arc<NeedReport>>,
    pub(super) capacity: Option<MemoryCapacity>,
}

impl Tick<'_> {
    /// The memory that `rightsize` would set, if that is a cut. The report knows the exclusions and the minimums.
    fn recommended(&self, vm: VmId) -> Option<Mib> {
        let memory = &self.report.as_ref()?.guest(vm)?.memory;
        memory.advised.filter(|size| Some(*size) < memory.configured).map(Mib::from_f64)
    }

    fn running(&self) -> Vec<LocalGuest> {
        let others: Vec<_> = self.observer.running_others().map(|(_, guest)| guest.id).collect();
        let runs = |guest: &LocalGuest| match self.snapshot.vms.get(&guest.id) {
            Some(vm) => vm.power != Power::Stopped,
            None => others.contains(&guest.id),
        };
        self.observer.local_guests().filter(runs).collect()
    }
}

impl FailoverWatch {
    /// Continues with the offer of the previous process, so that a restart neither changes the answer nor forgets a peak.
    pub(super) async fn resume(layout: &Layout, node: &NodeName) -> Self {
        let files = Mounted::new(layout.clone());
        let path = report_path(node);
        let read = pools::FAILOVER.run(move || AgentReport::decode(files.read(&path).ok()??).ok());
        let Ok(Ok(Some(AgentReport { offer: Some(offer), written, .. }))) =
            tokio::time::timeout(RESUMES_WITHIN, read).await
        else {
            return Self::default();
        };
        Self {
            own_peaks: offer.own_peaks.clone(),
            balloons: offer.guests.iter().map(|it| (it.vmid, it.least.map(|_| written))).collect(),
            has_warned: offer.has_warned,
            offer: Some(offer),
            ..Self::default()
        }
    }

    /// Counts the memory of the `others` as their own agents do. A node without one keeps the figure of pvestatd.
    pub(super) fn correct(&self, others: &mut [OtherNode], limits: &HostLimits) {
        for node in others {
            if let Some(free) = self.for_starts.get(&node.name) {
                node.memory_available =
                    (*free + limits.reserve(node.memory_total)).min(node.memory_total);
            }
        }
    }

    /// Takes a finished reading, renews the offer, and starts the reading that is due. Does not wait.
    pub(super) fn tick(&mut self, tick: &Tick<'_>, problems: &mut ProblemTracker) {
        let now = Instant::now();
        if let Some(result) = self.reading.take_result() {
            self.take(result, tick.snapshot, problems, now);
        }
        let count = tick.snapshot.vms.len();
        self.managed.take_if(|(before, _)| *before != count);
        let (_, unchanged) = *self.managed.get_or_insert((count, now));
        if self.offered.is_none_or(|at| now - at >= OFFER_EVERY) || now - unchanged < OFFER_EVERY {
            self.renew_offer(tick, now);
        }
        if self.reading.is_idle() && self.next_reading.is_none_or(|at| at <= now) {
            self.start_reading(tick, now);
        }
    }

    fn start_reading(&mut self, tick: &Tick<'_>, now: Instant) {
        let layout = tick.layout.clone();
        let node = tick.snapshot.node.clone();
        let running = tick.running();
        // A guest that is missing from one reading keeps its peak.
        self.peaks.retain(|vm, (_, at)| {
            running.iter().any(|guest| guest.id == *vm)
                || (now - *at < PEAK_EVERY && tick.observer.exists(*vm))
        });
        let is_due = |guest: &&LocalGuest| {
            self.peaks.get(&guest.id).is_none_or(|(_, at)| now - *at >= PEAK_EVERY)
        };
        let unread: Vec<_> = running.iter().filter(is_due).cloned().collect();
        let counted = self.counted.filter(|(_, at)| now - *at < VERSION_EVERY);
        self.reading.start(async move {
            let work = move || read(&layout, &node, &running, &unread, counted);
            pools::FAILOVER.run(work).await.map_err(|e| e.to_string())
        });
    }

    fn take(
        &mut self,
        result: Result<Option<Reading>, String>,
        snapshot: &Snapshot,
        problems: &mut ProblemTracker,
        now: Instant,
    ) {
        let rest = match &result {
            Ok(Some(reading)) => reading.took * REST,
            Ok(None) | Err(_) => REST_RANGE.1 / 5,
        };
        self.next_reading = Some(now + rest.clamp(REST_RANGE.0, REST_RANGE.1));
        let cluster = match result {
            Ok(Some(reading)) => {
                self.note_own_use(reading.own_use, snapshot.at);
                self.counted = reading.counted;
                self.peaks.extend(reading.peaks.into_iter().map(|(vm, peak)| (vm, (peak, now))));
                self.offered = None;
                reading.cluster
            }
            Ok(None) => {
                (self.own_use, self.offer, self.answer) = Default::default();
                let open = std::mem::take(&mut self.warnings).open;
                return open.into_keys().for_each(|it| problems.set_problem(it, None));
            }
            Err(why) => Err(why),
        };
        // An unknown answer neither begins nor ends the problem. Trouble with /etc/pve has its own warning.
        let findings = match cluster {
            Ok(findings) => findings,
            Err(why) => {
                (self.answer, self.for_starts) = Default::default();
                return tracing::debug!("cannot check whether the cluster can lose a node: {why}");
            }
        };
        if snapshot.cluster.quorate.get() == Some(true) {
            self.warn(&findings, &snapshot.node, problems, now);
        }
        self.hookscripts = findings.hookscripts;
        self.for_starts = findings.for_starts;
        self.answer = Some(Arc::new(findings.answer));
        self.peaks_elsewhere.retain(|_, (_, at)| now - *at < WEEK);
        let peaks = findings.peaks_elsewhere.into_iter();
        self.peaks_elsewhere.extend(peaks.map(|(vm, peak)| (vm, (peak, now))));
    }

    fn warn(
        &mut self,
        findings: &Findings,
        here: &NodeName,
        problems: &mut ProblemTracker,
        now: Instant,
    ) {
        let warnings = &mut self.warnings;
        warnings.open.keys().for_each(|it| problems.set_problem(it.clone(), None));
        warnings.follow_nodes(&findings.nodes, here, self.has_warned, now);
        warnings.judge(&findings.answer, |it| problems.is_reported(it), now);
        self.has_warned &= !warnings.open.is_empty();
        self.has_warned |= warnings.open.keys().any(|it| problems.is_reported(it));
        if !self.has_warned && !findings.is_first {
            return;
        }
        for (problem, why) in &warnings.open {
            if !problems.is_reported(problem) {
                self.next_reading = self.next_reading.min(Some(now + CONFIRMED_WITHIN));
            }
            problems.set_problem(problem.clone(), Some(why.clone()));
        }
    }

    /// A rise counts from its second reading. In a single one, the memory of a guest that has just stopped can be the node's.
    fn note_own_use(&mut self, measured: Option<Mib>, at: Moment) {
        if let Some(measured) = measured {
            let Mib(used) = measured.min(self.own_use.replace(measured).unwrap_or(measured));
            self.own_peaks.note(at, Mib(used.next_multiple_of(OWN_USE_STEP)));
        }
    }

    fn renew_offer(&mut self, tick: &Tick<'_>, now: Instant) {
        self.offered = Some(now);
        let Some(own_use) = self.own_use.and(self.own_peaks.highest()) else {
            return;
        };
        self.balloons.retain(|vm, _| tick.snapshot.vms.contains_key(vm));
        self.peaks_elsewhere.retain(|vm, _| tick.observer.exists(*vm));
        let guests = tick.running();
        let to_peak = own_use.saturating_sub(self.own_use.unwrap_or(own_use));
        let for_starts = tick
            .capacity
            .map(|capacity| capacity.can_start_after_reclaiming.saturating_sub(to_peak));
        // The last figure stays while it is at most two steps too low.
        let offered = self.offer.as_ref().and_then(|offer| offer.for_starts);
        let for_starts = for_starts.map(|Mib(free)| {
            let holds = |Mib(last): &Mib| (*last..last + 2 * FREE_STEP).contains(&free);
            offered.filter(holds).unwrap_or(Mib(free.saturating_sub(FREE_STEP / 2)))
        });
        let offer = NodeOffer {
            for_starts,
            kept: own_use + tick.settings.host.reserve(tick.snapshot.host.memory_total),
            has_warned: self.has_warned,
            own_peaks: self.own_peaks.clone(),
            counted: self.counted.and_then(|(counted, _)| counted),
            hookscripts: self.hookscripts.clone(),
            guests: guests
                .iter()
                .filter_map(|it| self.offer_of(it, tick))
                .map(|it| GuestOffer { recommended: tick.recommended(it.vmid), ..it })
                .collect(),
        };
        if self.offer.as_deref() != Some(&offer) {
            self.offer = Some(Arc::new(offer));
            // The next rounds publish the offer. A large cluster keeps its rest.
            let soon = now + Duration::from_secs(3);
            if self.next_reading.is_some_and(|at| at < now + REST_RANGE.0 * 3) {
                self.next_reading = self.next_reading.min(Some(soon));
            }
        }
    }

    fn offer_of(&mut self, guest: &LocalGuest, tick: &Tick<'_>) -> Option<GuestOffer> {
        let view = tick.snapshot.vms.get(&guest.id);
        let mut here = Peak::default();
        if let Some((peak, _)) = self.peaks.get_mut(&guest.id) {
            let need = view.and_then(|vm| vm.memory.need.value()).filter(|it| !it.includes_cache);
            peak.need = peak.need.max(need.map_or(Mib::ZERO, |it| it.need));
            here = *peak;
        }
        let elsewhere = self.peaks_elsewhere.get(&guest.id).map(|(peak, _)| *peak);
        let peak = elsewhere.or(here.is_proven.then_some(here.need));
        let peak = peak.map(|peak| Mib(peak.max(here.need).0.next_multiple_of(PEAK_STEP)));
        if let Some(vm) = view {
            return Some(decide::offer_of_managed(
                vm,
                peak,
                self.balloons.entry(vm.id).or_default(),
                tick.snapshot,
                tick.learned,
                tick.settings,
            ));
        }
        let peak = peak?;
        let config = guest.valid_config().ok()?;
        // Without an offer, no version suggests a command for the VM. A container counts with its peak in any case.
        let candidate = tick.observer.candidate(guest.id)?;
        if guest.kind == GuestKind::Qemu && tick.settings.exclusion(&candidate).is_some() {
            return None;
        }
        let own = tick.settings.after_opt_in(&candidate).ok();
        let own =
            if config.has_balloon() && config.pinned_because().is_none() { own } else { None };
        Some(GuestOffer {
            vmid: guest.id,
            configured_size: None,
            peak: Some(peak),
            recommended: None,
            least: own
                .as_ref()
                .and_then(|own| decide::least_size(own, &config.configured_options(), peak)),
        })
    }
}

/// Reads the node, the peaks of its `unread` guests, and the cluster. `None` on a single node. Blocks.
fn read(
    layout: &Layout,
    node: &NodeName,
    running: &[LocalGuest],
    unread: &[LocalGuest],
    counted: Option<(Option<Counted>, Instant)>,
) -> Option<Reading> {
    let began = Instant::now();
    let now = clock::now();
    let cluster = Cluster::read(layout, now).transpose()?.map(|cluster| {
        let others = cluster.facts.guests.iter().filter(|guest| guest.node != *node);
        Findings {
            answer: vm_autoscale_failover::failover(&cluster.facts),
            is_first: cluster.is_first_to_warn(node),
            nodes: cluster.facts.nodes.clone(),
            for_starts: cluster.memory_for_starts(),
            hookscripts: cluster.local_hookscripts(layout),
            peaks_elsewhere: others.filter_map(|it| Some((it.id, it.peak?))).collect(),
        }
    });
    // A failure does not show that the node is in a cluster.
    let (own_use, unread) = match cluster {
        Ok(_) => (local::own_use(layout, running), unread),
        Err(_) => (None, &[][..]),
    };
    let took = began.elapsed();
    let peaks =
        unread.iter().filter_map(|guest| Some((guest.id, local::peak(layout, guest, now)?)));
    Some(Reading {
        own_use,
        peaks: peaks.collect(),
        counted: counted.or_else(|| Some((counted_by_manager(layout), began))),
        cluster,
        took,
    })
}
