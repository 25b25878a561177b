//! The queue of commands: new ones from the API, and unfinished ones.

mod dispatch;
mod held;
mod records;

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::Instant;

use self::held::HeldAnswer;
use super::configuration::Reread;
use super::release::ReleaseResult;
use super::releases::Releases;
use vm_autoscale_act::Executor;
use vm_autoscale_api::{Answer, ApiProblem, Request};
use vm_autoscale_model::{Change, ChangeResult, GuestKind, HandOverGap, Hold, VmId};
use vm_autoscale_record::{HourlyWarnings, OpenRelease};

pub(super) use records::{DETAIL_MAX, command_event, outcome};

/// The age up to which `apply` uses the last decision: two ticks at the default interval.
const DECISION_VALID: Duration = Duration::from_secs(2);
/// The pause between two attempts to repair the settings that an interrupted change left.
const REPAIR_AGAIN: Duration = Duration::from_secs(60);

/// The result of work that a command started.
#[derive(Debug)]
pub(super) enum TaskResult {
    /// A command ended.
    Command(Request, Result<Answer, ApiProblem>),
    /// It was checked whether the sender may change the tags that a release removes.
    TagsChecked(Request, Result<(), ApiProblem>),
    /// An attempt of a release ended. An error is the condition that the release waits for.
    Attempt(VmId, Result<ReleaseResult, String>),
    /// There is nothing to release; with the reason.
    NothingToRelease(VmId, String),
    /// The agent repaired the settings that an interrupted change left, as far as possible. The text is the result.
    Repair(VmId, String),
    /// The hints or limits of a VM were changed, or not. The value says whether the request was a copy of an earlier one.
    UserSettings(VmId, Request, Result<bool, ApiProblem>),
    /// The settings of the cluster were replaced.
    Configured(Request),
    /// The configuration was read again, with the command that requested this, if any.
    Reread(Box<Reread>, Option<Request>),
}

/// The changes of an `apply` that are in progress.
#[derive(Debug)]
struct Applying {
    request: Request,
    /// Changes whose outcome is not known yet.
    open: usize,
    done: Vec<ChangeResult>,
}

/// The unfinished commands.
#[derive(Debug)]
pub(super) struct Commands {
    /// `None` before the socket is open and after it was closed.
    requests: Option<mpsc::Receiver<Request>>,
    /// Whether the daemon is stopping.
    stops: bool,
    /// Whether a command or a reload has outdated the last decision. An `apply` then waits for the next one.
    pub(super) need_decision: bool,
    /// The end of the last tick.
    decided_at: Option<Instant>,
    /// The changes that the last decision leaves to `apply`.
    recommended: Vec<Change>,
    ended: (
        mpsc::UnboundedSender<TaskResult>,
        mpsc::UnboundedReceiver<TaskResult>,
    ),
    applying: BTreeMap<VmId, Applying>,
    /// VMs whose settings `manage`, `prepare` or a repair is changing.
    preparing: BTreeSet<VmId>,
    /// VMs on which a `qm` of an earlier process is still running.
    still_running: BTreeSet<VmId>,
    /// The time of the last repair of each VM.
    repairs: BTreeMap<VmId, Instant>,
    repair_results: HourlyWarnings,
    /// Commands that wait for the end of a change of the same VM, or for a decision.
    waiting: Vec<Request>,
    /// The answers that wait for a decision.
    held: Vec<HeldAnswer>,
    /// The number of running tasks.
    running: usize,
    /// The start of the latest task.
    begun: Instant,
    pub(super) releases: Releases,
}

/// An event that wakes the daemon's loop.
#[derive(Debug)]
pub(super) enum Event {
    Ended(TaskResult),
    Requested(Request),
}

impl Commands {
    pub(super) fn new(releases: Releases, still_running: BTreeSet<VmId>) -> Self {
        Self {
            requests: None,
            stops: false,
            need_decision: false,
            decided_at: None,
            recommended: Vec::new(),
            ended: mpsc::unbounded_channel(),
            applying: BTreeMap::new(),
            preparing: BTreeSet::new(),
            still_running,
            repairs: BTreeMap::new(),
            repair_results: HourlyWarnings::default(),
            waiting: Vec::new(),
            held: Vec::new(),
            running: 0,
            begun: Instant::now(),
            releases,
        }
    }

    /// Accepts commands from `requests`.
    pub(super) fn listen(&mut self, requests: mpsc::Receiver<Request>) {
        self.requests = Some(requests);
    }

    /// Stops accepting commands and starting attempts of releases. Returns the commands that have not started.
    fn close(&mut self) -> Vec<Request> {
        self.stops = true;
        if let Some(mut requests) = self.requests.take() {
            self.waiting
                .extend(std::iter::from_fn(|| requests.try_recv().ok()));
        }
        std::mem::take(&mut self.waiting)
    }

    /// The next event. Waits until there is one.
    pub(super) async fn next(&mut self) -> Event {
        let request = async {
            match &mut self.requests {
                Some(requests) => match requests.recv().await {
                    Some(request) => request,
                    None => pending().await,
                },
                None => pending().await,
            }
        };
        tokio::select! {
            biased;
            Some(ended) = self.ended.1.recv() => Event::Ended(ended),
            request = request => Event::Requested(request),
        }
    }

    /// Whether an answer waits for a decision.
    pub(super) fn hold_answers(&self) -> bool {
        !self.held.is_empty()
    }

    /// Whether a command is working on `vm`. The tick then starts no change of the VM.
    pub(super) fn work_on(&self, vm: VmId) -> bool {
        self.is_setting_options(vm) || self.releases.contains(vm)
    }

    /// Whether `qm` may be setting options of `vm` now. Changes of the tick and releases do not count.
    fn is_setting_options(&self, vm: VmId) -> bool {
        self.preparing.contains(&vm) || self.still_running.contains(&vm)
    }

    /// The VMs that commands are working on.
    pub(super) fn busy(&mut self, executor: &Executor) -> BTreeSet<VmId> {
        if !self.still_running.is_empty() {
            let now = executor.still_running();
            self.still_running.retain(|vm| now.contains(vm));
        }
        let releases = self.releases.reasons().map(|(vm, _)| vm);
        let others = self.preparing.iter().chain(&self.still_running).copied();
        releases.chain(others).collect()
    }

    /// Runs `work` to repair the settings of `vm`, unless a command is working on the VM or the last repair is recent.
    pub(super) fn repair(&mut self, vm: VmId, work: impl Future<Output = String> + Send + 'static) {
        let tried = self.repairs.get(&vm);
        let is_recent = tried.is_some_and(|tried| tried.elapsed() < REPAIR_AGAIN);
        if !self.work_on(vm) && !is_recent {
            self.repairs.insert(vm, Instant::now());
            self.preparing.insert(vm);
            self.spawn(async move { TaskResult::Repair(vm, work.await) });
        }
    }

    /// Forgets the repairs of VMs that do not exist.
    pub(super) fn forget_repairs(&mut self, exists: impl Fn(VmId) -> bool) {
        self.repairs.retain(|vm, _| exists(*vm));
    }

    /// The start of the latest task, if any task is running.
    pub(super) fn latest_start(&self) -> Option<Instant> {
        (self.running > 0).then_some(self.begun)
    }

    /// The unfinished releases.
    pub(super) fn open_releases(&self, kind_of: impl Fn(VmId) -> GuestKind) -> Vec<OpenRelease> {
        self.releases.all(kind_of)
    }

    /// Adds a hold for each VM that is being released or on which an earlier `qm` is still running.
    pub(super) fn hold(&self, holds: &mut BTreeMap<VmId, Hold>) {
        let releases = self.releases.reasons();
        holds.extend(releases.map(|(vm, why)| {
            (
                vm,
                Hold::Release {
                    why: why.to_owned(),
                },
            )
        }));
        let left = self.still_running.iter();
        holds.extend(left.map(|vm| {
            let why = HandOverGap::EarlierChange;
            (*vm, Hold::HandOver { why })
        }));
    }

    /// Stores that a tick has ended, and the changes that it recommends.
    pub(super) fn record_decision(&mut self, recommended: Vec<Change>) {
        self.need_decision = false;
        self.decided_at = Some(Instant::now());
        self.recommended = recommended;
    }

    /// Runs `work` in parallel to the ticks. Its result arrives as [`Event::Ended`].
    pub(super) fn spawn(&mut self, work: impl Future<Output = TaskResult> + Send + 'static) {
        self.running += 1;
        self.begun = Instant::now();
        let ended = self.ended.0.clone();
        tokio::spawn(async move {
            // Sending fails only while the daemon stops.
            let _ = ended.send(work.await);
        });
    }
}
