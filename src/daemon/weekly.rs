//! The daemon's part in the weekly summary. It shares the figures of this node, and sends the summary if no other agent
//! has. The work runs in a thread that may block.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::agent::Process;
use super::configuration::Configuration;
use super::records::Records;
use vm_autoscale_cluster::weekly::{Draft, Sender, share};
use vm_autoscale_cluster::{FilesError, Mounted, SharedFiles};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_host::{Job, clock};
use vm_autoscale_model::report::NeedReport;
use vm_autoscale_model::weekly::{MissingNode, NoFigures, NodeWeek, WEEK, Week, has_served};
use vm_autoscale_model::{Event, EventKind, Moment, NodeName};
use vm_autoscale_notify::Notifier;
use vm_autoscale_record::events::{Search, latest};
use vm_autoscale_record::{HourlyWarnings, journal};

/// The time between two looks at the figures of this node.
const SHARE_EVERY: Duration = Duration::from_secs(3600);
/// The same if the number of starved guests has changed.
const SHARE_NEWS_AFTER: Duration = Duration::from_secs(300);
/// The time between two attempts.
const RETRY_AFTER: Duration = Duration::from_secs(15);
/// After its start or a loss of quorum, an agent waits this long for missing figures: the other agents may be in the same
/// position, and the first report of each takes two minutes.
const PATIENCE: Duration = Duration::from_secs(300);

/// The figures of this node at `now`. Blocks.
pub(crate) fn own_week(
    layout: &Layout,
    node: &NodeName,
    now: Moment,
    report: Option<&NeedReport>,
) -> NodeWeek {
    let search = Search { from: Some(now - WEEK), last: usize::MAX, ..Search::default() };
    let events = latest(&layout.data_dir(), &search, has_served).unwrap_or_else(|e| {
        tracing::warn!("the history cannot be read: {e}; the weekly summary lacks its scale-ups");
        Vec::new()
    });
    NodeWeek::new(node.clone(), now, report, &events)
}

/// The summary of the cluster, with `own` as the figures of this node. Blocks.
pub(crate) fn draft(layout: &Layout, own: NodeWeek) -> Result<Draft, FilesError> {
    let now = own.at;
    let mut draft = Draft::gather(&Mounted::new(layout.clone()), own)?;
    // The summary says so if the answer is unknown.
    draft.week.failover = vm_autoscale_failover::answer(layout, now).ok().flatten();
    Ok(draft)
}

/// The event for `week`.
pub(crate) fn weekly_event(node: &NodeName, week: Week) -> Event {
    Event {
        at: week.from + WEEK,
        node: node.clone(),
        vm: None,
        kind: EventKind::Weekly(Box::new(week)),
    }
}

/// Starts the work when it is due.
#[derive(Default)]
pub(super) struct WeeklySummary {
    /// `None` at the start, and while the job has it.
    worker: Option<Worker>,
    job: Job<Worker>,
}

struct Worker {
    layout: Layout,
    node: NodeName,
    began: Instant,
    sender: Sender,
    /// The time of the last look at the figures, and the number of starved guests at that time.
    shared: Option<(Instant, usize)>,
    next_attempt: Instant,
    patient_until: Instant,
    /// The last appointed time for which nothing remains to be done.
    settled: Option<Moment>,
    warnings: HourlyWarnings,
}

/// The work for one run of the job.
struct Work {
    report: Option<Arc<NeedReport>>,
    /// False until the first report is there.
    has_figures: bool,
    shares: bool,
    /// The appointed time of a summary that may be due, and the channels for it.
    sends: Option<(Moment, Arc<Notifier>)>,
}

impl WeeklySummary {
    /// Starts the work that is due. Does not wait.
    pub(super) fn tick(&mut self, process: &Process, config: &Configuration, records: &Records) {
        if let Some(worker) = self.job.take_result() {
            self.worker = Some(worker);
        }
        if !self.job.is_idle() {
            return;
        }
        let worker = self.worker.get_or_insert_with(|| Worker::new(process));
        let report = records.state.get().and_then(|state| state.report.clone());
        let now = Instant::now();
        let has_figures = report.is_some() || !config.settings.history.all_guests;
        let appointed = config.notify.last_weekly(clock::now(), &config.settings.zone);
        let open = appointed.filter(|appointed| worker.settled != Some(*appointed));
        let starved = count_starved(report.as_deref());
        let is_old = |(at, before): (Instant, usize)| {
            if before == starved {
                at.elapsed() >= SHARE_EVERY
            } else {
                at.elapsed() >= SHARE_NEWS_AFTER
            }
        };
        let shares = has_figures && worker.shared.is_none_or(is_old);
        let work = Work { report, has_figures, shares, sends: open.zip(records.events.notifier()) };
        let has_work = (work.shares || work.sends.is_some()) && now >= worker.next_attempt;
        if let Some(worker) = self.worker.take_if(|_| has_work) {
            self.job.start_blocking(move || worker.run(&work));
        }
    }
}

fn count_starved(report: Option<&NeedReport>) -> usize {
    report.map_or(0, |report| report.totals.starved)
}

impl Worker {
    fn new(process: &Process) -> Self {
        let now = Instant::now();
        Self {
            layout: process.layout.clone(),
            node: process.node.clone(),
            began: now,
            sender: Sender::default(),
            shared: None,
            next_attempt: now,
            patient_until: now + PATIENCE,
            settled: None,
            warnings: HourlyWarnings::default(),
        }
    }

    fn run(mut self, work: &Work) -> Self {
        let files = Mounted::new(self.layout.clone());
        let shared = self.share(&files, work);
        match self.send(&files, work).and(shared) {
            Ok(()) => {}
            // The lost quorum is a problem of its own.
            Err(FilesError::NoQuorum) => self.patient_until = Instant::now() + PATIENCE,
            Err(why) => self.warnings.warn(&format!(
                "the weekly summary cannot use /etc/pve: {why}; the agent tries again"
            )),
        }
        self.next_attempt = Instant::now() + RETRY_AFTER;
        self
    }

    fn figures(&self, work: &Work) -> NodeWeek {
        own_week(&self.layout, &self.node, clock::now(), work.report.as_deref())
    }

    fn share(&mut self, files: &Mounted, work: &Work) -> Result<(), FilesError> {
        if work.shares {
            if !files.quorate()? {
                return Err(FilesError::NoQuorum);
            }
            share(files, self.figures(work))?;
            self.shared = Some((Instant::now(), count_starved(work.report.as_deref())));
        }
        Ok(())
    }

    fn send(&mut self, files: &Mounted, work: &Work) -> Result<(), FilesError> {
        let Some((appointed, notifier)) = &work.sends else {
            return Ok(());
        };
        if self.sender.is_due(files, *appointed, clock::now())? {
            let draft = draft(&self.layout, self.figures(work))?;
            let may_come = |node: &MissingNode| node.why != NoFigures::NotSampled;
            let is_whole = work.has_figures && !draft.week.missing.iter().any(may_come);
            if !is_whole && Instant::now() < self.patient_until {
                return Ok(());
            }
            let node = &self.node;
            let began = self.began;
            // The history does not get the event: users read it who may not see every guest.
            let queue = |week| {
                let event = weekly_event(node, week);
                journal::write(&event);
                notifier.notify(&event);
            };
            if !(self.sender).send(files, *appointed, draft, || began.elapsed(), queue)? {
                return Ok(());
            }
        }
        self.settled = Some(*appointed);
        Ok(())
    }
}
