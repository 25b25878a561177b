//! The thread of the recorder, which writes the databases of the samples and of the ledger.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, SyncSender, channel};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use crate::LEDGER_FILE;
use crate::pressure_events::{self, Unwritten};
use crate::reader::seconds;
use crate::segments::{LocalBudgetUse, Page};
use crate::store::{Batch, Store, StoreError, set_aside};
use vm_autoscale_host::clock;
use vm_autoscale_model::{Mib, Moment, lock};

/// The largest number of minutes that wait for the thread, and that the thread keeps while it cannot write.
pub(super) const WAITING: usize = 60;
/// The number of minutes that are written together. Each write changes whole pages, however few samples it adds.
const TOGETHER: usize = 5;

/// While a program reads the samples, each minute is written at once, so that its charts are up to date. This many minutes
/// after its last request, the program has stopped.
const READS_FOR: i64 = 10;

/// The longest time for which a request waits for the minutes that are not written yet.
const WRITTEN_WITHIN: Duration = Duration::from_secs(1);

/// The last request for samples. The API sets it, and the thread reads it.
#[derive(Debug, Clone, Default)]
pub struct LastRead {
    minute: Arc<AtomicI64>,
    /// The queue of the thread, which ends when the recorder drops it.
    pub(super) entries: Weak<SyncSender<Entry>>,
}

impl LastRead {
    /// Notes a request for samples at `now`. The first one after a pause blocks until the waiting minutes are written.
    pub fn mark_read(&self, now: Moment) {
        let last = self.minute.swap(now.minute(), Ordering::Relaxed);
        if (now.minute() - last).abs() < READS_FOR {
            return;
        }
        let (done, written) = channel();
        let entries = self.entries.upgrade();
        if entries.is_some_and(|entries| entries.try_send(Entry::Request(done)).is_ok()) {
            // Without the write, the answer only lacks a few minutes.
            let _ = written.recv_timeout(WRITTEN_WITHIN);
        }
    }

    /// Whether a program reads the samples in the minute that begins at `seconds` since 1970.
    fn is_recent(&self, seconds: i64) -> bool {
        (seconds / 60 - self.minute.load(Ordering::Relaxed)).abs() <= READS_FOR
    }
}

/// A message to the thread.
#[derive(Debug)]
pub(super) enum Entry {
    /// A minute of samples, and the largest size of the database.
    Minute(Batch, Mib),
    /// Segments for the ledger.
    Page(Page),
    /// Pressure events wait in [`Writer::pressure_events`].
    PressureEvents,
    /// A request for samples, which waits until the sender is dropped.
    Request(Sender<()>),
}

pub(super) struct Writer {
    samples: Database,
    ledger: Database,
    /// The minutes that are not written yet, at most [`WAITING`].
    pub(super) minutes: VecDeque<Batch>,
    /// The segments that are not written yet.
    pub(super) page: Option<Page>,
    /// The pressure events that the recorder has handed over.
    pub(super) pressure_events: Arc<Mutex<Unwritten>>,
    /// The pressure events that were taken from there, and are not written yet.
    taken_pressure_events: Unwritten,
    pub(super) spent: Arc<Mutex<LocalBudgetUse>>,
    pub(super) dropped: Arc<AtomicU64>,
    pub(super) last_read: LastRead,
}

/// A database that is opened when something is written.
struct Database {
    path: PathBuf,
    store: Option<Store>,
}

impl Writer {
    /// Writes the samples to the database `path`, and the ledger to a file beside it.
    pub(super) fn new(path: PathBuf) -> Self {
        let database = |path| Database { path, store: None };
        Self {
            ledger: database(path.with_file_name(LEDGER_FILE)),
            samples: database(path),
            minutes: VecDeque::new(),
            page: None,
            pressure_events: Arc::default(),
            taken_pressure_events: Unwritten::new(),
            spent: Arc::default(),
            dropped: Arc::default(),
            last_read: LastRead::default(),
        }
    }

    /// Writes all entries until the recorder stops. After an error, the next entry repeats the write.
    pub(super) fn write_all(
        &mut self,
        inbox: &Receiver<Entry>,
        reports: &Sender<Result<(), String>>,
    ) {
        let mut fails = false;
        let mut capacity = Mib::ZERO;
        for entry in inbox {
            let mut _request = None;
            match entry {
                Entry::Minute(batch, most) => {
                    if self.minutes.len() == WAITING {
                        self.minutes.pop_front();
                        self.dropped.fetch_add(1, Ordering::Relaxed);
                    }
                    self.minutes.push_back(batch);
                    capacity = most;
                }
                Entry::Page(page) => self.page = Some(page.with_previous_page(self.page.take())),
                Entry::PressureEvents => {}
                Entry::Request(done) => _request = Some(done),
            }
            if !self.is_due() {
                continue;
            }

            // Report only the first failure and the recovery.
            let written = self.write(capacity);
            if written.is_err() != fails {
                fails = written.is_err();
                // The recorder may have stopped.
                let _ = reports.send(written);
            }
        }
        // The recorder has stopped, so an error can no longer be reported.
        let _ = self.write(capacity);
    }

    /// Whether the entries must be written now. A new VM is written at once, because readers of its samples would see
    /// those of an earlier VM with the same number.
    pub(super) fn is_due(&self) -> bool {
        let store = self.samples.store.as_ref();
        let is_read = |batch: &Batch| self.last_read.is_recent(batch.t);
        let has_new = |batch: &Batch| store.is_none_or(|store| !store.has_all_guests(batch));
        self.page.is_some()
            || !lock(&self.pressure_events).is_empty()
            || self.minutes.len() >= TOGETHER
            || self.minutes.back().is_some_and(|last| has_new(last) || is_read(last))
    }

    /// Writes everything that waits. If the ledger cannot be written, the resource use of all VMs is unknown, so that
    /// no budget stops growth.
    pub(super) fn write(&mut self, most: Mib) -> Result<(), String> {
        let handed_over = std::mem::take(&mut *lock(&self.pressure_events));
        pressure_events::merge(&mut self.taken_pressure_events, handed_over);
        let samples = self.write_minutes(most).and_then(|()| self.write_pressure_events());
        let ledger = self.write_page();
        if ledger.is_err() {
            self.set_spent(LocalBudgetUse::default());
        }
        samples.and(ledger)
    }

    /// Writes the minutes. Without any, it only opens the database, which checks it when the agent starts.
    fn write_minutes(&mut self, most: Mib) -> Result<(), String> {
        let minutes = &*self.minutes.make_contiguous();
        let now = || seconds(clock::now());
        let first = minutes.first().map_or_else(now, |first| first.t);
        let open = |path: &Path| Store::open(path, first);
        self.samples.write(open, |store| store.add(minutes, most))?;
        self.minutes.clear();
        Ok(())
    }

    fn write_pressure_events(&mut self) -> Result<(), String> {
        if !self.taken_pressure_events.is_empty() {
            let open = |path: &Path| Store::open(path, seconds(clock::now()));
            self.samples
                .write(open, |store| store.add_pressure_events(&self.taken_pressure_events))?;
            self.taken_pressure_events.clear();
        }
        Ok(())
    }

    fn write_page(&mut self) -> Result<(), String> {
        if let Some(page) = &self.page {
            let spent = self.ledger.write(Store::open_ledger, |store| store.charge(page))?;
            self.set_spent(spent);
            self.page = None;
        }
        Ok(())
    }

    fn set_spent(&self, spent: LocalBudgetUse) {
        *lock(&self.spent) = spent;
    }
}

impl Database {
    /// Does `work` on the database, and opens it with `open` if necessary. Returns the error as a sentence.
    fn write<T>(
        &mut self,
        open: impl Fn(&Path) -> Result<Store, StoreError>,
        work: impl FnOnce(&mut Store) -> Result<T, StoreError>,
    ) -> Result<T, String> {
        let store = match self.store.take().filter(|store| store.is_at(&self.path)) {
            Some(store) => Ok(store),
            None => open(&self.path),
        };
        let done = store.and_then(|mut store| {
            let done = work(&mut store);
            // The next write is minutes away and needs few of the cached pages. If the call fails, the cache stays.
            let _ = store.db.execute_batch("PRAGMA shrink_memory");
            self.store = Some(store);
            done
        });
        done.map_err(|error| self.give_up(&error))
    }

    /// Renames a damaged database, so that the next write creates a new one.
    fn give_up(&mut self, error: &StoreError) -> String {
        let failure = format!("{} cannot be written: {error}", self.path.display());
        if !error.is_damage() {
            return failure;
        }
        self.store = None;
        match set_aside(&self.path) {
            Ok(aside) => format!(
                "{failure}; it was renamed to {}, and the agent creates a new one",
                aside.display()
            ),
            Err(e) => format!("{failure}; it cannot be renamed either: {e}"),
        }
    }
}
