//! The recorder of the daemon: adds up the readings of each minute and hands them to a thread that writes the database.
//! The tick does not wait for the disk.

mod past;
mod sample;
mod writer;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, channel, sync_channel};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use super::meter::{ClockTimes, Meter, RunningVm};
use super::pressure_events::{self, Episodes, Unwritten};
use super::segments::{LocalBudgetUse, Page};
use super::store::{Batch, Guest};
pub use past::write_past;
pub use sample::Sample;
use sample::Sums;
use vm_autoscale_model::report::{PressureEvent, PressureKind};
use vm_autoscale_model::{
    BudgetUse, Candidate, Cores, Mib, Moment, Plan, Power, Resource, Selection, Settings, Snapshot,
    VmId, VmView, Zone, lock, milliseconds,
};
pub use writer::LastRead;
use writer::{Entry, WAITING, Writer};

/// The time that a stop waits for the thread to write the last minute.
const STOP_WITHIN: Duration = Duration::from_secs(1);
const MINUTE_MS: i64 = 60_000;
/// The time after which the next tick writes the ledger, even if no segment has begun or ended.
pub(super) const LEDGER_EVERY: Duration = Duration::from_secs(300);
/// The ledger uses a reading up to this age even if `check_interval` is short, because QEMU is queried every few
/// seconds.
const OLDEST_READING: Duration = Duration::from_secs(10);

/// Adds up the readings, and hands each minute to its thread.
#[derive(Debug)]
pub struct Recorder {
    /// `None` after the stop.
    entries: Option<Arc<SyncSender<Entry>>>,
    writer: Option<JoinHandle<()>>,
    /// Messages from the thread: the error if it cannot write, and `Ok` when it can write again.
    news: Receiver<Result<(), String>>,
    /// Whether the last write failed.
    failing: bool,
    /// The time of the last decision.
    noted: Option<Moment>,
    /// The current minute, in minutes since 1970.
    minute: i64,
    sums: BTreeMap<VmId, (Guest, Sums)>,
    /// The number of minutes that were lost, by this side or by the thread.
    dropped: Arc<AtomicU64>,
    meter: Meter,
    /// The time of the last page, in milliseconds since the start of the agent; `None` before the first one.
    charged: Option<i64>,
    /// Whether the thread has received a page since the start of the agent.
    has_charged: bool,
    /// The resource use of each VM in the current day and month, from the last written page. Empty while the database
    /// cannot be written.
    spent: Arc<Mutex<LocalBudgetUse>>,
    last_read: LastRead,
    episodes: Episodes,
    /// The pressure events that wait for the thread.
    pressure_events: Arc<Mutex<Unwritten>>,
}

impl Recorder {
    /// Starts the thread that writes the samples to the database `path`, and the ledger to [`super::LEDGER_FILE`]
    /// beside it.
    pub fn start(path: PathBuf) -> std::io::Result<Self> {
        let (entries, inbox) = sync_channel(WAITING);
        let (reports, news) = channel();
        let entries = Arc::new(entries);
        let mut writer = Writer::new(path);
        writer.last_read.entries = Arc::downgrade(&entries);
        let spent = Arc::clone(&writer.spent);
        let dropped = Arc::clone(&writer.dropped);
        let last_read = writer.last_read.clone();
        let pressure_events = Arc::clone(&writer.pressure_events);
        let writer = thread::Builder::new()
            .name("history".to_owned())
            .spawn(move || writer.write_all(&inbox, &reports))?;
        Ok(Self {
            entries: Some(entries),
            writer: Some(writer),
            news,
            failing: false,
            noted: None,
            minute: 0,
            sums: BTreeMap::new(),
            dropped,
            meter: Meter::default(),
            charged: None,
            has_charged: false,
            spent,
            last_read,
            episodes: Episodes::default(),
            pressure_events,
        })
    }

    /// The handle with which the API tells the thread that a program reads the samples.
    pub fn last_read(&self) -> LastRead {
        self.last_read.clone()
    }

    /// Records the readings of a decision: see [`Self::record`].
    pub fn record_decision(
        &mut self,
        snapshot: &Snapshot,
        plan: &Plan,
        longest: Duration,
        most: Mib,
    ) -> Option<Result<(), String>> {
        for verdict in &plan.verdicts {
            let vm = snapshot.vms.get(&verdict.vm);
            let vm = vm.filter(|vm| vm.owner == snapshot.node);
            if let Some((vm, has)) = vm.zip(verdict.allocation.get()) {
                let of = (vm.id, verdict.resource);
                let pressure_events = verdict.pressure_events(vm);
                let is_idle =
                    verdict.need.get().is_some_and(|need| 2.0 * need.value() < has.value());
                if is_idle && verdict.resource == Resource::Memory {
                    self.episodes.note_idle(vm.id, snapshot.at);
                }
                self.episodes.note(of, || vm.into(), has.value(), &pressure_events, snapshot.at);
            }
        }
        self.send_pressure_events(snapshot.at);
        let pairs = plan.verdicts.chunk_by(|a, b| a.vm == b.vm);
        let samples = pairs.filter_map(|pair| match (pair, snapshot.vms.get(&pair[0].vm)) {
            // The agents of other nodes record their own VMs.
            ([cpu, memory], Some(vm)) if vm.owner == snapshot.node => {
                Some(Sample::new(vm, cpu, memory))
            }
            _ => None,
        });
        self.record(snapshot.at, &samples.collect::<Vec<_>>(), longest, most)
    }

    /// Records the readings of a decision at `now`. They apply to the time since the previous decision. If that is
    /// longer than `longest`, the agent slept or the clock was set, and the time is unknown. `most` is the largest size
    /// of the database. Returns the error when writing the database begins to fail, and `Ok` when it works again.
    pub fn record(
        &mut self,
        now: Moment,
        samples: &[Sample],
        longest: Duration,
        most: Mib,
    ) -> Option<Result<(), String>> {
        let before = self.noted.replace(now);
        let known = |then: &Moment| *then <= now && now.since(*then) <= longest;
        let mut at = before.filter(known).unwrap_or(now).as_millis();
        // Split the time since the previous decision at each full minute, so that each minute gets its own share.
        loop {
            let minute = at.div_euclid(MINUTE_MS);
            if minute != self.minute {
                self.close(most);
                self.minute = minute;
            }
            let end = now.as_millis().min((minute + 1) * MINUTE_MS);
            for sample in samples {
                let new = || (sample.guest.clone(), Sums::default());
                let (guest, sums) = self.sums.entry(sample.guest.vmid).or_insert_with(new);
                guest.clone_from(&sample.guest);
                sums.add(sample, end - at);
            }
            if end == now.as_millis() {
                return self.writer_news();
            }
            at = end;
        }
    }

    /// Adds a sample that covers the last `span` to the minute of the last decision. It is for a guest that the
    /// decisions do not measure, and does not enter the ledger.
    pub fn record_span(&mut self, sample: &Sample, span: Duration) {
        if self.noted.is_some() {
            let new = || (sample.guest.clone(), Sums::default());
            let (_, sums) = self.sums.entry(sample.guest.vmid).or_insert_with(new);
            sums.add(sample, milliseconds(span).min(MINUTE_MS - sums.known_ms(sample)).max(0));
        }
    }

    /// Records the `pressure_events` of a guest that the decisions do not measure, and that has the memory `has` at `now`.
    /// The next decision hands them to the thread.
    pub fn record_memory_pressure(
        &mut self,
        guest: &Guest,
        has: Mib,
        pressure_events: &[PressureKind],
        now: Moment,
    ) {
        let of = (guest.vmid, Resource::Memory);
        self.episodes.note(of, || guest.clone(), has.as_f64(), pressure_events, now);
    }

    /// The pressure events that last for `resource` of `vm`.
    pub fn lasting_pressure(&self, vm: VmId, resource: Resource) -> Vec<PressureEvent> {
        self.episodes.lasting(vm, resource)
    }

    /// Hands the pressure events that began or ended to the thread. They take at most one place in its queue.
    fn send_pressure_events(&mut self, now: Moment) {
        let due = self.episodes.take_due(now);
        if due.is_empty() {
            return;
        }
        let mut waiting = lock(&self.pressure_events);
        if waiting.is_empty()
            && let Some(entries) = self.entries.as_ref()
        {
            // If the queue is full, each of its entries makes the thread look for pressure events.
            let _ = entries.try_send(Entry::PressureEvents);
        }
        pressure_events::merge(&mut waiting, due);
    }

    /// Adds the allocation of each VM of this node to the ledger. `elapsed` is the time since the start of the agent by
    /// the monotonic clock. If the last call is longer ago than `longest`, the time since then is not charged.
    /// `others` run without being managed; only their time is recorded.
    pub fn charge<'a>(
        &mut self,
        snapshot: &Snapshot,
        others: impl Iterator<Item = (Guest, Candidate<'a>)>,
        settings: &Settings,
        elapsed: Duration,
        longest: Duration,
    ) {
        let steady = milliseconds(elapsed);
        let wall = snapshot.at.as_millis();
        let oldest = longest.max(OLDEST_READING);
        let seen = snapshot.vms.values();
        let seen = seen.filter_map(|vm| RunningVm::new(vm, snapshot, settings, oldest));
        let others = others.filter(|(guest, _)| !snapshot.vms.contains_key(&guest.vmid));
        let seen =
            seen.chain(others.map(|(guest, labels)| RunningVm::not_managed(guest, labels.into())));
        let now = ClockTimes { steady, wall };
        self.meter.record(now, longest, &settings.zone, seen.collect());
        // If a segment begins or ends, it is written soon, because the ledgers of other nodes depend on it.
        let every = if self.meter.has_news() { MINUTE_MS } else { milliseconds(LEDGER_EVERY) };
        if self.charged.is_none_or(|at| steady - at >= every) {
            self.send_segments(snapshot.at, &settings.zone);
            self.charged = Some(steady);
        }
    }

    /// Notes that the agent changed an allocation. `elapsed` is the time from the start of the agent to the change.
    pub fn changed(&mut self, vm: VmId, resource: Resource, elapsed: Duration) {
        self.meter.changed(vm, resource, milliseconds(elapsed));
    }

    /// The resource use of each of `vms` on this node in the current day and month, up to five minutes old. A VM that
    /// has moved to another node still has one. Empty while the database cannot be written.
    pub fn spent(&self, vms: &BTreeMap<VmId, VmView>) -> BTreeMap<VmId, BudgetUse> {
        lock(&self.spent).by_vm(vms)
    }

    /// Hands the segments to the thread.
    fn send_segments(&mut self, now: Moment, zone: &Zone) {
        let page = Page {
            now,
            zone: zone.clone(),
            segments: self.meter.take_changed_segments(),
            first: !self.has_charged,
        };
        let Some(entries) = &self.entries else { return };
        match entries.try_send(Entry::Page(page)) {
            Ok(()) => self.has_charged = true,
            Err(
                TrySendError::Full(Entry::Page(page))
                | TrySendError::Disconnected(Entry::Page(page)),
            ) => {
                self.meter.put_back(page.segments);
            }
            Err(_) => {}
        }
    }

    /// The number of minutes that were lost because the disk was too slow or could not be written for too long.
    pub fn dropped(&self) -> u64 {
        self.dropped.load(Ordering::Relaxed)
    }

    /// Writes the samples and the ledger of the current minute. Waits for the disk for a limited time.
    /// The database may have the size `most`. Days end at midnight in `zone`.
    pub async fn stop(&mut self, now: Moment, most: Mib, zone: &Zone) {
        self.close(most);
        // A first page without VMs would end the interruptions of all VMs.
        if self.has_charged {
            self.send_segments(now, zone);
        }
        self.entries = None;
        let Some(writer) = self.writer.take() else {
            return;
        };
        let end = tokio::task::spawn_blocking(move || writer.join());
        if tokio::time::timeout(STOP_WITHIN, end).await.is_err() {
            tracing::warn!(
                "the last minute of the history may be missing, because the disk was too slow"
            );
        }
    }

    /// Hands the current minute to the thread.
    fn close(&mut self, most: Mib) {
        let sums = std::mem::take(&mut self.sums);
        if sums.is_empty() {
            return;
        }
        let batch = Batch {
            t: self.minute * 60,
            rows: sums.into_values().map(|(guest, sums)| (guest, sums.row())).collect(),
        };
        let entries = self.entries.as_ref();
        let taken = entries.map(|entries| entries.try_send(Entry::Minute(batch, most)));
        if !matches!(taken, Some(Ok(()))) {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// The oldest unread message of the thread, if writing has begun to fail or works again.
    fn writer_news(&mut self) -> Option<Result<(), String>> {
        let news = self.news.try_recv().ok()?;
        let was_failing = std::mem::replace(&mut self.failing, news.is_err());
        (was_failing != self.failing).then_some(news)
    }
}

impl RunningVm {
    /// The allocation of `vm`; `None` if the VM does not run on this node. A reading that is older
    /// than `oldest` is unknown.
    fn new(
        vm: &VmView,
        snapshot: &Snapshot,
        settings: &Settings,
        oldest: Duration,
    ) -> Option<Self> {
        let runs = match vm.power {
            _ if vm.owner != snapshot.node => return None,
            Power::Running => true,
            Power::Unknown(_) => false,
            Power::Stopped | Power::Suspended(_) => return None,
        };
        let Selection::Managed(own) = settings.selection(&vm.candidate()) else {
            return runs.then(|| Self::not_managed(vm.into(), vm.candidate().into()));
        };

        // If the power state is unknown, the VM is recorded with unknown allocations.
        let is_valid = |age: Option<Duration>| runs && age.is_some_and(|age| age <= oldest);
        let cpu = vm.cpu.vcpus.clone().zip(vm.cpu.limit.clone());
        let cpu = if is_valid(cpu.age(snapshot.at)) { cpu.get() } else { None };
        let cores = cpu.map(|(vcpus, limit)| {
            let online = Cores::whole(vcpus.saturating_sub(vm.cpu.idle).max(1));
            i64::from(limit.map_or(online, |limit| limit.min(online)).as_milli())
        });
        let memory = vm.memory.allocated();
        let memory = if is_valid(memory.age(snapshot.at)) { memory.get() } else { None };
        Some(Self {
            guest: Guest::from(vm),
            plan: own.profile.clone(),
            labels: vm.candidate().into(),
            allocations: [cores, memory.and_then(|mib| i64::try_from(mib.0).ok())],
        })
    }
}

#[cfg(test)]
mod tests;
