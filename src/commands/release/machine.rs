//! The state machine of the releases. It reads no clock and no file: [`Releases::step`] takes an [`Input`] and returns
//! the [`Effect`]s.
//!
//! ```text
//!  Request, Listed, restart            Due
//! ─────────────────────────► Waiting ───────► Running ──► end: released, not managed, outdated, not here,
//!                             │  ▲    Failed     │             handed over, or failed with a Cancel waiting
//!                      Cancel │  └───────────────┘
//!                             ▼
//!                            end
//! ```
//!
//! A sender gets one answer, after the next attempt. The release then goes on without the sender.
//!
//! A release holds its guest, so that no tick changes it. One that waits for memory does not: a VM below its size
//! must be able to grow, perhaps for days, and a grown one must give its memory up when a neighbour needs it.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::attempt::ReleaseResult;
use crate::commands::records::{DETAIL_MAX, command_record};
use vm_autoscale_api::{
    ApiProblem, Cancelled, CommandResult, ProblemCode, ReleaseRequested, Waiting,
};
use vm_autoscale_cluster::ReleaseRequest;
use vm_autoscale_model::{
    Actor, Command, CommandOutcome, CommandRecord, Format, GuestKind, Moment, NodeName, Stored,
    VmId, order, sanitize,
};
use vm_autoscale_plans::MemoryWait;
use vm_autoscale_present::detail;
use vm_autoscale_record::without_numbers;

/// The pause before the second attempt. It doubles with each attempt, up to [`LONGEST_PAUSE`].
const FIRST_PAUSE: Duration = Duration::from_secs(5);
/// The longest pause. It is short because a lock or a lost quorum can end at any time, and an attempt that meets one
/// starts no process.
const LONGEST_PAUSE: Duration = Duration::from_secs(60);
/// The time within which a new release is stored. After 60 s, the API tells the caller that the agent continues.
const STORE_WITHIN: Duration = Duration::from_secs(50);
/// The time after which a request of another node counts as removed if no round has listed it.
const UNLISTED: Duration = Duration::from_secs(30);
/// The time for which the same reason of a failure is not recorded again.
const QUIET: Duration = Duration::from_secs(3600);

const OUTDATED: &str = "`manage` has opted the guest in since the request";
const HAS_LEFT: &str = "has left this node: cancel the release on the node that hosts the guest";

/// A requested release, as stored in its file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredRelease {
    /// The number of the command.
    pub(crate) id: u64,
    pub(crate) by: Actor,
    /// The time of the request.
    pub(crate) since: Moment,
    /// Whether the VM also gets memory back that the node does not have.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) force: bool,
}

impl Stored for StoredRelease {
    const FORMAT: Format = Format::Release;
}

/// The guest of a step, and the present time.
#[derive(Debug, Clone, Copy)]
pub(super) struct Situation {
    pub(super) vm: VmId,
    pub(super) kind: GuestKind,
    /// Whether the guest was on this node at the last tick.
    pub(super) is_here: bool,
    pub(super) now: Instant,
    pub(super) wall_clock: Moment,
}

/// The sender of a command. `C` is the way to answer a caller.
#[derive(Debug)]
pub(super) struct Sender<C> {
    pub(super) id: u64,
    pub(super) by: Actor,
    /// `None` if nobody on this node waits for the answer.
    pub(super) caller: Option<C>,
}

#[derive(Debug)]
pub(super) enum Input<C> {
    Request {
        sender: Sender<C>,
        force: bool,
    },
    Cancel(Sender<C>),
    /// /etc/pve has this request. Each round lists it until it is removed.
    Listed(ReleaseRequest),
    /// An attempt may start if its time has come.
    Due(Option<Obstacle>),
    Ended(AttemptEnd),
}

/// The reason why the settings cannot be restored now.
#[derive(Debug, Clone)]
pub(super) enum Obstacle {
    /// A change of the guest is in progress.
    Change,
    /// /etc/pve is not reliable. If it hangs, an attempt would block a thread forever.
    EtcPve(String),
    /// The daemon is stopping.
    Stop,
}

/// The result of an [`Attempt`]. Each text is the reason.
#[derive(Debug)]
pub(super) enum AttemptEnd {
    Released(ReleaseResult),
    Failed(String),
    Waits(MemoryWait),
    NotManaged(String),
    /// `manage` has opted the guest in since the request.
    Outdated,
    NotHere(String),
    /// The guest has moved to this node, whose agent has the request now.
    HandedOver(NodeName),
}

#[derive(Debug)]
pub(super) enum Effect<C> {
    /// Make this attempt, and report [`Input::Ended`].
    Attempt(Attempt),
    RemoveRequest(Place),
    /// The guest is no longer managed. The text has its settings, if the agent had changed them.
    ForgetGuest(Option<String>),
    Record(CommandRecord),
    CommandResult(C, Result<CommandResult, ApiProblem>),
}

/// One attempt: store the request on the disk, then restore the guest.
#[derive(Debug)]
pub(super) struct Attempt {
    pub(super) request: StoredRelease,
    /// Only the first attempt refuses a guest that is not managed: an interrupted attempt can have completed all steps.
    /// A later attempt hands the request over if the guest has left.
    pub(super) is_first: bool,
    /// Whether the node has lacked the memory at the last attempt.
    pub(super) has_lacked_memory: bool,
    /// Whether the sender has had an answer already.
    pub(super) is_retry: bool,
    /// Only store the request, and fail with this reason.
    pub(super) obstacle: Option<String>,
}

/// A place that keeps requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Place {
    Disk,
    Cluster,
}

#[derive(Debug)]
enum Phase<C> {
    Waiting {
        until: Instant,
    },
    /// An attempt cannot be interrupted, so cancellations wait for its end.
    Running {
        cancels: Vec<Sender<C>>,
    },
}

#[derive(Debug)]
struct Release<C> {
    request: StoredRelease,
    phase: Phase<C>,
    /// The sender of the request, until an attempt has ended.
    unanswered: Option<Sender<C>>,
    /// Whether no process has made an attempt yet.
    is_new: bool,
    /// The reason why the last attempt failed.
    failure: Option<String>,
    /// The memory for which the last attempt has waited.
    wait: Option<MemoryWait>,
    /// The reasons that were recorded within [`QUIET`].
    recorded: BTreeMap<String, Instant>,
    /// The pause after the next attempt that fails.
    pause: Duration,
}

/// The unfinished releases.
#[derive(Debug)]
pub(crate) struct Releases<C> {
    open: BTreeMap<VmId, Release<C>>,
    /// The accepted requests in /etc/pve, by guest and time of the request, with the time of their last listing.
    accepted: BTreeMap<(VmId, Moment), Instant>,
}

impl<C> Releases<C> {
    /// Continues the `stored` releases of an earlier process.
    pub(crate) fn new(stored: BTreeMap<VmId, StoredRelease>, now: Instant) -> Self {
        let resume = |(vm, request)| (vm, Release::new(request, None, now));
        Self { open: stored.into_iter().map(resume).collect(), accepted: BTreeMap::new() }
    }

    pub(crate) fn contains(&self, vm: VmId) -> bool {
        self.open.contains_key(&vm)
    }

    /// Whether the sender of any release still waits for its answer.
    pub(crate) fn has_unanswered(&self) -> bool {
        self.open.values().any(|release| release.unanswered.is_some())
    }

    /// Whether a release keeps ticks and other commands from changing `vm`.
    pub(crate) fn holds(&self, vm: VmId) -> bool {
        self.open.get(&vm).is_some_and(Release::holds_guest)
    }

    /// The guests that releases hold, each with the condition that its release waits for.
    pub(crate) fn holding(&self) -> impl Iterator<Item = (VmId, &str)> {
        let held = self.open().filter(|(vm, ..)| self.holds(*vm));
        held.map(|(vm, _, why)| (vm, why))
    }

    /// The guests that are being released, each with its request and the condition that the release waits for.
    pub(crate) fn open(&self) -> impl Iterator<Item = (VmId, &StoredRelease, &str)> {
        self.open.iter().map(|(vm, release)| {
            let why = release.failure.as_deref().unwrap_or(detail::RELEASE_RUNS);
            (*vm, &release.request, why)
        })
    }

    /// Processes `input`. The caller carries the effects out in their order.
    pub(super) fn step(&mut self, at: Situation, input: Input<C>) -> Vec<Effect<C>> {
        let mut step = Transition {
            at,
            is_forced: self.open.get(&at.vm).is_some_and(|open| open.request.force),
            accepted: &mut self.accepted,
            effects: Vec::new(),
        };
        let next = match (self.open.remove(&at.vm), input) {
            (open, Input::Request { sender, force }) => Some(step.request(open, sender, force)),
            (open, Input::Listed(request)) => step.listed(open, request),
            (open, Input::Cancel(sender)) => step.cancel(open, sender),
            (Some(release), Input::Due(obstacle)) => Some(step.due(release, obstacle)),
            (Some(release), Input::Ended(end)) => step.ended(release, end),
            (None, Input::Due(_) | Input::Ended(_)) => None,
        };
        self.open.extend(next.map(|release| (at.vm, release)));
        step.effects
    }
}

impl<C> Release<C> {
    fn new(request: StoredRelease, sender: Option<Sender<C>>, now: Instant) -> Self {
        Self {
            request,
            phase: Phase::Waiting { until: now },
            is_new: sender.is_some(),
            unanswered: sender,
            failure: None,
            wait: None,
            recorded: BTreeMap::new(),
            pause: FIRST_PAUSE,
        }
    }

    fn holds_guest(&self) -> bool {
        self.wait.is_none()
            || self.unanswered.is_some()
            || matches!(self.phase, Phase::Running { .. })
    }

    /// The sender of the request; with its caller only the first time.
    fn take_sender(&mut self) -> Sender<C> {
        self.unanswered.take().unwrap_or_else(|| Sender {
            id: self.request.id,
            by: self.request.by.clone(),
            caller: None,
        })
    }

    /// Stores the reason of a failure. Returns whether it differs from the last one and was not recorded lately.
    fn note_failure(&mut self, why: String, now: Instant) -> bool {
        let reason = without_numbers(&why);
        let last = self.failure.replace(why);
        self.recorded.retain(|_, at| now - *at < QUIET);
        let is_news = last.is_none_or(|last| without_numbers(&last) != reason)
            && !self.recorded.contains_key(&reason);
        self.recorded.extend(is_news.then_some((reason, now)));
        is_news
    }
}

/// One step for one guest. Its methods take the guest's release, and return it unless it has ended.
struct Transition<'a, C> {
    at: Situation,
    /// Whether the release was forced before this step.
    is_forced: bool,
    accepted: &'a mut BTreeMap<(VmId, Moment), Instant>,
    effects: Vec<Effect<C>>,
}

impl<C> Transition<'_, C> {
    fn request(&mut self, open: Option<Release<C>>, sender: Sender<C>, force: bool) -> Release<C> {
        let id = sender.id;
        let by = sender.by.clone();
        let Some(mut release) = open else {
            let since = self.at.wall_clock;
            let request = StoredRelease { id, by, since, force };
            return Release::new(request, Some(sender), self.at.now);
        };
        // The next attempt starts at once, and the new sender gets its result.
        let replaced = Waiting {
            id: release.request.id,
            why: detail::RELEASE_REPLACED.to_owned(),
            next_try: None,
            lacks: None,
            growth: None,
        };
        self.answer_request(release.take_sender(), Ok(CommandResult::Waiting(replaced)));
        release.request.id = id;
        release.request.by = by;
        release.request.force |= force;
        // A repeated request is newer than any `manage`.
        release.request.since = self.at.wall_clock;
        release.unanswered = Some(sender);
        if let Phase::Waiting { until } = &mut release.phase {
            *until = self.at.now.min(*until);
        }
        release
    }

    fn listed(&mut self, open: Option<Release<C>>, request: ReleaseRequest) -> Option<Release<C>> {
        let Situation { vm, now, .. } = self.at;
        self.accepted.retain(|_, listed| now - *listed < UNLISTED);
        let was_accepted = self.accepted.insert((vm, request.since), now).is_some();
        let is_newly_forced = |open: &Release<C>| request.force && !open.request.force;
        if open.as_ref().is_some_and(|open| !is_newly_forced(open)) {
            return open;
        }
        if was_accepted && open.is_none() {
            // The release has ended, but its request could not be removed.
            self.remove_shared_request();
            return None;
        }
        let sender = Sender {
            id: u64::try_from(request.since.as_millis()).unwrap_or(0),
            by: request.by,
            caller: None,
        };
        Some(self.request(open, sender, request.force))
    }

    fn cancel(&mut self, open: Option<Release<C>>, sender: Sender<C>) -> Option<Release<C>> {
        let Some(mut release) = open else {
            self.remove_shared_request();
            let problem = self.problem(ProblemCode::NotFound, "is not being released");
            self.answer_cancel(sender, Err(problem));
            return None;
        };
        if let Phase::Running { cancels } = &mut release.phase {
            cancels.push(sender);
            return Some(release);
        }
        if let Some(requester) = release.unanswered {
            let why = detail::release_cancelled(&sender.by);
            self.answer_request(requester, Err(ApiProblem::new(ProblemCode::Conflict, why)));
        }
        self.end(vec![sender], Ok(()));
        None
    }

    fn due(&mut self, mut release: Release<C>, obstacle: Option<Obstacle>) -> Release<C> {
        let waited = match release.phase {
            Phase::Waiting { until } if until <= self.at.now => self.at.now - until,
            _ => return release,
        };
        let obstacle = match obstacle {
            None => None,
            Some(_) if !release.holds_guest() => return release,
            Some(Obstacle::EtcPve(why)) => Some(why),
            // A request whose sender has an answer is already stored.
            Some(_) if release.unanswered.is_none() => return release,
            Some(Obstacle::Change) if waited < STORE_WITHIN => return release,
            Some(Obstacle::Change) => Some(detail::RELEASE_BEHIND_CHANGE.to_owned()),
            Some(Obstacle::Stop) => Some(detail::RELEASE_POSTPONED.to_owned()),
        };
        self.effects.push(Effect::Attempt(Attempt {
            request: release.request.clone(),
            has_lacked_memory: matches!(release.wait, Some(MemoryWait::NodeLacks(_))),
            is_retry: release.unanswered.is_none(),
            is_first: std::mem::take(&mut release.is_new),
            obstacle,
        }));
        release.phase = Phase::Running { cancels: Vec::new() };
        release
    }

    fn ended(&mut self, mut release: Release<C>, end: AttemptEnd) -> Option<Release<C>> {
        let cancels = match &mut release.phase {
            Phase::Running { cancels } => std::mem::take(cancels),
            Phase::Waiting { .. } => return Some(release),
        };
        let cancelled = match end {
            AttemptEnd::Failed(why) if cancels.is_empty() => {
                return Some(self.retry(release, &why, None));
            }
            // The release was forced during this attempt, so its sender gets the result of the next one.
            AttemptEnd::Waits(_) if cancels.is_empty() && release.request.force => {
                release.phase = Phase::Waiting { until: self.at.now };
                return Some(release);
            }
            AttemptEnd::Waits(wait) if cancels.is_empty() => {
                return Some(self.retry(release, &wait.sentence(), Some(wait)));
            }
            AttemptEnd::Failed(why) => {
                self.fail(release, &why);
                Ok(())
            }
            AttemptEnd::Waits(wait) => {
                self.fail(release, &wait.sentence());
                Ok(())
            }
            AttemptEnd::Released(ReleaseResult { released, settings }) => {
                self.effects.push(Effect::ForgetGuest(settings));
                self.answer_request(release.take_sender(), Ok(CommandResult::Released(released)));
                Err(self.problem(ProblemCode::Conflict, "is released already"))
            }
            AttemptEnd::NotManaged(why) => {
                self.give_up(release, why);
                Ok(())
            }
            // A request in /etc/pve is a newer one, so it stays.
            AttemptEnd::Outdated => {
                self.at.is_here = false;
                self.give_up(release, OUTDATED.to_owned());
                Ok(())
            }
            AttemptEnd::NotHere(why) => {
                self.at.is_here = false;
                self.give_up(release, why);
                Err(self.problem(ProblemCode::Conflict, HAS_LEFT))
            }
            AttemptEnd::HandedOver(node) => {
                self.at.is_here = false;
                self.hand_over(release, node);
                Err(self.problem(ProblemCode::Conflict, HAS_LEFT))
            }
        };
        self.end(cancels, cancelled);
        None
    }

    /// Tells the sender why the last attempt of a cancelled release has failed.
    fn fail(&mut self, release: Release<C>, why: &str) {
        if let Some(sender) = release.unanswered {
            let problem = ApiProblem::new(ProblemCode::Failed, sanitize(why, DETAIL_MAX));
            self.answer_request(sender, Err(problem));
        }
    }

    fn retry(
        &mut self,
        mut release: Release<C>,
        why: &str,
        wait: Option<MemoryWait>,
    ) -> Release<C> {
        release.wait = wait;
        let why = sanitize(why, DETAIL_MAX);
        let pause = release.pause;
        release.phase = Phase::Waiting { until: self.at.now + pause };
        release.pause = (pause * 2).min(LONGEST_PAUSE);
        if release.note_failure(why.clone(), self.at.now) || release.unanswered.is_some() {
            let waiting = Waiting {
                id: release.request.id,
                why,
                next_try: Some(self.at.wall_clock + pause),
                lacks: wait.and_then(MemoryWait::lacks),
                growth: wait.and_then(MemoryWait::growth),
            };
            self.answer_request(release.take_sender(), Ok(CommandResult::Waiting(waiting)));
        }
        release
    }

    /// Refuses the request. If its sender already has an answer, records that the agent cancelled the release.
    fn give_up(&mut self, release: Release<C>, why: String) {
        match release.unanswered {
            Some(sender) => {
                self.answer_request(sender, Err(ApiProblem::new(ProblemCode::NotFound, why)))
            }
            None => self.effects.push(Effect::Record(CommandRecord {
                id: release.request.id,
                by: Actor::Agent,
                order: Command::CancelRelease { vmid: self.at.vm },
                outcome: CommandOutcome::Done,
                detail: why,
                is_pending: false,
            })),
        }
    }

    /// Records that the agent of `node` continues the release.
    fn hand_over(&mut self, release: Release<C>, node: NodeName) {
        let StoredRelease { id, by, force, .. } = release.request;
        if let Some(sender) = release.unanswered {
            let waiting = Waiting {
                id,
                why: format!("the guest has moved, and the agent of node {node} continues"),
                next_try: None,
                lacks: None,
                growth: None,
            };
            return self.answer_request(sender, Ok(CommandResult::Waiting(waiting)));
        }
        let vmid = self.at.vm;
        let sent = Ok(CommandResult::ReleaseRequested(ReleaseRequested { vmid, node }));
        let record = command_record(
            id,
            by,
            Command::OrderRelease(order::RemoteRelease { vmid, force }),
            &sent,
        );
        self.effects.push(Effect::Record(record));
    }

    /// The end of every release: removes its request, and tells the senders of `cancels` whether it was `cancelled`.
    fn end(&mut self, cancels: Vec<Sender<C>>, cancelled: Result<(), ApiProblem>) {
        self.effects.push(Effect::RemoveRequest(Place::Disk));
        self.remove_shared_request();
        let result =
            cancelled.map(|()| CommandResult::ReleaseCancelled(Cancelled { vmid: self.at.vm }));
        for sender in cancels {
            self.answer_cancel(sender, result.clone());
        }
    }

    /// Only the guest's node removes a request in /etc/pve. If a guest returns with its request, the release starts again.
    fn remove_shared_request(&mut self) {
        if self.at.is_here {
            self.effects.push(Effect::RemoveRequest(Place::Cluster))
        } else {
            self.accepted.retain(|(vm, _), _| *vm != self.at.vm)
        }
    }

    fn answer_request(&mut self, sender: Sender<C>, result: Result<CommandResult, ApiProblem>) {
        let vmid = self.at.vm;
        let force = self.is_forced;
        self.answer(
            sender,
            Command::Release { vmid, order: order::Release { force, ..Default::default() } },
            result,
        );
    }

    fn answer_cancel(&mut self, sender: Sender<C>, result: Result<CommandResult, ApiProblem>) {
        self.answer(sender, Command::CancelRelease { vmid: self.at.vm }, result);
    }

    fn answer(
        &mut self,
        sender: Sender<C>,
        command: Command,
        result: Result<CommandResult, ApiProblem>,
    ) {
        let record = command_record(sender.id, sender.by, command, &result);
        self.effects.push(Effect::Record(record));
        self.effects.extend(sender.caller.map(|caller| Effect::CommandResult(caller, result)));
    }

    fn problem(&self, code: ProblemCode, predicate: &str) -> ApiProblem {
        ApiProblem::new(code, format!("{} {} {predicate}", self.at.kind, self.at.vm))
    }
}

#[cfg(test)]
mod tests;
