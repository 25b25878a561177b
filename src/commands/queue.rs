//! The unfinished commands: those that wait, those whose task runs, and those whose answer waits for a decision.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::account::SharedAccount;
use super::apply::Applying;
use super::repair::Repairs;
use super::tasks::{Tasks, Then};
use super::{Daemon, records, release};
use vm_autoscale_api::{ApiProblem, CommandResult, ProblemCode, Request};
use vm_autoscale_model::{Change, Command, Snapshot, VmId};
use vm_autoscale_present::detail;

/// The longest time for which an answer waits for a decision. A tick notices a newly registered tag within 10 s.
const HELD_AT_MOST: Duration = Duration::from_secs(12);

/// The channel for the answer to a command.
pub(super) type Reply = oneshot::Sender<Result<CommandResult, ApiProblem>>;

/// The next step of a command, which the daemon runs between two ticks.
pub(crate) type Continuation = Then<dyn Daemon>;

/// Whether the last tick reflects the command with this answer.
type IsShown = fn(&dyn Daemon, &CommandResult) -> bool;

struct HeldAnswer {
    answer: CommandResult,
    reply: Reply,
    is_shown: IsShown,
    since: Instant,
}

/// The unfinished commands.
pub(crate) struct Queue {
    /// `None` before the socket is open and after it was closed.
    requests: Option<mpsc::Receiver<Request>>,
    /// Whether the daemon runs as a service, and not as a dry run.
    pub(crate) writes: bool,
    /// Whether the daemon is stopping.
    pub(crate) is_closed: bool,
    /// Whether a command or a reload has outdated the last decision.
    pub(crate) needs_decision: bool,
    /// The commands that wait for the end of a change of their guest, or for a decision.
    pub(super) waiting: Vec<Request>,
    held: Vec<HeldAnswer>,
    tasks: Tasks<dyn Daemon>,
    /// The last time at which a sender waited for a release.
    pub(super) last_release: Instant,
    pub(super) applying: Applying,
    pub(super) repairs: Repairs,
    pub(crate) account: Arc<SharedAccount>,
}

impl Default for Queue {
    fn default() -> Self {
        Self {
            requests: None,

            writes: false,
            is_closed: false,
            needs_decision: false,
            waiting: Vec::new(),
            held: Vec::new(),
            tasks: Tasks::default(),
            last_release: Instant::now(),
            applying: Applying::default(),
            repairs: Repairs::default(),
            account: Arc::default(),
        }
    }
}

impl Queue {
    /// Accepts commands from `requests`.
    pub(crate) fn listen(&mut self, requests: mpsc::Receiver<Request>) {
        self.requests = Some(requests);
    }

    /// Waits for the end of a task, or for a new command.
    pub(crate) async fn next_step(&mut self) -> Continuation {
        let request = async { self.requests.as_mut()?.recv().await };
        tokio::select! {
            biased;
            Some(step) = self.tasks.next_ended() => step,
            Some(request) = request => Box::new(|daemon: &mut dyn Daemon| super::start(daemon, request)),
        }
    }

    /// Whether the next tick must not wait for the check interval.
    pub(crate) fn awaits_decision(&self) -> bool {
        self.needs_decision || !self.held.is_empty() || self.account.is_wanted()
    }

    /// The start of the latest task, if any task is running.
    pub(crate) fn latest_start(&self) -> Option<Instant> {
        self.tasks.latest_start()
    }
}

/// Runs `work` in parallel to the ticks, and `then` with its result between two ticks.
pub(super) fn spawn<T: Send + 'static>(
    daemon: &mut dyn Daemon,
    work: impl Future<Output = T> + Send + 'static,
    then: impl FnOnce(&mut dyn Daemon, T) + Send + 'static,
) {
    daemon.queue().tasks.spawn(work, |daemon, result| then(daemon, result));
}

/// As [`spawn`], for `work` that sets options of `vm`. No other change of the guest starts meanwhile.
pub(super) fn spawn_setting_options<T: Send + 'static>(
    daemon: &mut dyn Daemon,
    vm: VmId,
    work: impl Future<Output = T> + Send + 'static,
    then: impl FnOnce(&mut dyn Daemon, T) + Send + 'static,
) {
    daemon.activity_mut().begin_setting_options(vm);
    spawn(daemon, work, move |daemon, result| {
        daemon.end_setting_options(vm);
        then(daemon, result);
    });
}

/// Returns `request` if `vm` is free. During a change the command waits and starts again later; during a release it is
/// refused.
pub(super) fn when_free(daemon: &mut dyn Daemon, request: Request, vm: VmId) -> Option<Request> {
    let kind = daemon.kind_of(vm);
    let activity = daemon.activity();
    // A release that waits for memory lets other commands run, but it would undo an opt-in later.
    if matches!(request.command, Command::Manage { .. }) && activity.releases.contains(vm) {
        let problem = ApiProblem::new(ProblemCode::Conflict, detail::being_released(kind, vm));
        finish(daemon, request, Err(problem));
        return None;
    }
    match activity.check_free(kind, vm) {
        Ok(()) => return Some(request),
        Err(_) if daemon.activity().is_changing(vm) => daemon.queue().waiting.push(request),
        Err(problem) => finish(daemon, request, Err(problem)),
    }
    None
}

/// Records the result of a command, and answers the caller.
pub(super) fn finish(
    daemon: &mut dyn Daemon,
    request: Request,
    result: Result<CommandResult, ApiProblem>,
) {
    records::record_end(daemon, &request, &result);
    answer(request.reply, result);
}

/// As [`finish`], but a success is answered only after a decision for which `is_shown` is true. The caller's next
/// command, such as a hint after `manage`, is checked against that decision.
pub(super) fn finish_after_decision(
    daemon: &mut dyn Daemon,
    request: Request,
    result: Result<CommandResult, ApiProblem>,
    is_shown: IsShown,
) {
    records::record_end(daemon, &request, &result);
    let queue = daemon.queue();
    queue.needs_decision |= result.is_ok();
    match result {
        Ok(answer) if !queue.is_closed => queue.held.push(HeldAnswer {
            answer,
            reply: request.reply,
            is_shown,
            since: Instant::now(),
        }),
        result => answer(request.reply, result),
    }
}

/// Answers the caller, and records nothing.
pub(super) fn answer(reply: Reply, result: Result<CommandResult, ApiProblem>) {
    // The caller may have disconnected.
    let _ = reply.send(result);
}

/// Notes the end of a tick, which leaves the `recommended` changes to `apply`. Sends the answers that waited for it.
pub(crate) fn decided(daemon: &mut dyn Daemon, snapshot: &Snapshot, recommended: Vec<Change>) {
    let queue = daemon.queue();
    queue.needs_decision = false;
    queue.applying.recommend(recommended);
    for held in std::mem::take(&mut queue.held) {
        if held.since.elapsed() >= HELD_AT_MOST || (held.is_shown)(daemon, &held.answer) {
            answer(held.reply, Ok(held.answer));
        } else {
            daemon.queue().held.push(held);
        }
    }
    super::pause::end_if_abandoned(daemon, snapshot.cluster.pause.as_ref());
}

/// Starts the commands that need not wait any longer, and the attempts of releases that are due.
pub(crate) fn start_waiting(daemon: &mut dyn Daemon) {
    if !daemon.queue().is_closed {
        for request in std::mem::take(&mut daemon.queue().waiting) {
            super::start(daemon, request);
        }
        release::start_due(daemon);
    }
}

/// Stops accepting commands, and answers those that have not started. A release continues at the next start.
pub(crate) fn close(daemon: &mut dyn Daemon) {
    let queue = daemon.queue();
    queue.is_closed = true;
    queue.account.close();
    for held in queue.held.drain(..) {
        answer(held.reply, Ok(held.answer));
    }
    let mut waiting = std::mem::take(&mut queue.waiting);
    if let Some(mut requests) = queue.requests.take() {
        waiting.extend(std::iter::from_fn(|| requests.try_recv().ok()));
    }
    for request in waiting {
        finish(daemon, request, Err(not_started()));
    }
    release::start_due(daemon);
}

/// The answer to a command that the stopping daemon does not start.
pub(super) fn not_started() -> ApiProblem {
    ApiProblem::new(ProblemCode::Unavailable, detail::NOT_STARTED)
}
