//! The end of a command: its answer, and its entry in the journal and the history.

use crate::daemon::agent::Agent;
use vm_autoscale_api::{Answer, ApiProblem, ProblemCode, Request};
use vm_autoscale_model::present::detail;
use vm_autoscale_model::{
    Actor, Command, CommandOutcome, CommandRecord, EventKind, Outcome, REASON_MAX, Resource,
    sanitize,
};

/// The largest length of the recorded detail of a command, in characters.
pub(in crate::daemon) const DETAIL_MAX: usize = 500;

impl Agent {
    /// Records the result of a command, updates the state that `status` shows, and answers the caller.
    pub(in crate::daemon) fn command_ended(
        &mut self,
        request: Request,
        result: Result<Answer, ApiProblem>,
    ) {
        let Request {
            id,
            command,
            by,
            reply,
            ..
        } = request;
        let result = result.map_err(|problem| match command.vm() {
            Some(vm) => ApiProblem {
                message: (self.observer.vm_ref(vm).kind).reword_about(vm, &problem.message),
                ..problem
            },
            None => problem,
        });
        if let Command::Prepare {
            vmid,
            dry_run: false,
        }
        | Command::Manage { vmid, .. } = command
        {
            self.commands.preparing.remove(&vmid);
            self.observer.changed(vmid);
            self.commands.need_decision |= result.is_ok();
        }
        let hold = &self.config.hold;
        let pause = match &result {
            Ok(Answer::Paused(paused)) => Some(Some(paused.pause.clone())),
            Ok(Answer::Resumed(resumed)) => Some(resumed.still.clone().or_else(|| hold.clone())),
            _ => None,
        };
        if let Some(pause) = pause {
            self.commands.need_decision |= pause.is_none();
            self.shown.change(|state| state.pause = pause);
        }
        // A dry run changes nothing, so it is not recorded.
        if !matches!(command, Command::Prepare { dry_run: true, .. }) {
            self.record_command(id, by, command, &result);
        }
        self.answer(reply, result);
    }

    /// Records and answers a release, or its cancellation, that did not begin. Unlike the end of a release, this keeps a
    /// request that root made on another node.
    pub(super) fn release_denied(&mut self, request: Request, problem: ApiProblem) {
        let result = Err(problem);
        let (outcome, detail) = outcome(&result);
        self.record(CommandRecord {
            id: request.id,
            by: request.by,
            order: request.command,
            outcome,
            detail,
        });
        self.answer(request.reply, result);
    }

    pub(in crate::daemon) fn record_command(
        &mut self,
        id: u64,
        by: Actor,
        order: Command,
        result: &Result<Answer, ApiProblem>,
    ) {
        let (outcome, detail) = outcome(result);
        if let (Command::Release { vmid } | Command::CancelRelease { vmid }, true) =
            (&order, outcome != CommandOutcome::Waiting)
        {
            self.end_release_request(*vmid);
        }
        self.record(CommandRecord {
            id,
            by,
            order,
            outcome,
            detail,
        });
    }

    /// Writes the result of a command to the journal and the history.
    pub(in crate::daemon) fn record(&mut self, record: CommandRecord) {
        self.record_event(record.order.vm(), command_event(record));
    }

    /// Notes that the command of `request` begins to take effect, so that the command is recorded even after a kill.
    pub(in crate::daemon) fn note_command_start(&mut self, request: &Request) {
        let interrupted = command_event(CommandRecord {
            id: request.id,
            by: request.by.clone(),
            order: request.command.clone(),
            outcome: CommandOutcome::Failed,
            detail: detail::INTERRUPTED.to_owned(),
        });
        let entry = self.event(request.command.vm(), interrupted);
        self.sinks.begin_command(request.id, entry);
    }
}

/// The event for `record`. Text from outside is reduced to one clean line.
pub(in crate::daemon) fn command_event(mut record: CommandRecord) -> EventKind {
    record.detail = sanitize(&record.detail, DETAIL_MAX);
    let texts: Vec<&mut String> = match &mut record.order {
        Command::Pause { reason, .. } => vec![reason],
        Command::Hint { reason, name, .. } => vec![reason, name],
        Command::Manage { profile, .. } => profile.iter_mut().collect(),
        Command::Withdraw { name, by, .. } => {
            *by = by
                .take()
                .map(|by| sanitize(&by.to_string(), REASON_MAX).into());
            name.iter_mut().collect()
        }
        Command::Apply { expect, .. } => {
            expect.truncate(Resource::ALL.len());
            Vec::new()
        }
        _ => Vec::new(),
    };
    for text in texts {
        *text = sanitize(text, REASON_MAX);
    }
    EventKind::Command(Box::new(record))
}

/// The outcome of a command, with a short detail.
pub(in crate::daemon) fn outcome(result: &Result<Answer, ApiProblem>) -> (CommandOutcome, String) {
    let done = |detail: String| (CommandOutcome::Done, detail);
    match result {
        Ok(Answer::Applied(changes)) => {
            let all = changes.iter().all(|done| done.outcome == Outcome::Applied);
            let outcome = if all {
                CommandOutcome::Done
            } else {
                CommandOutcome::Failed
            };
            (outcome, detail::applied(changes))
        }
        Ok(Answer::Waiting(waiting)) => (CommandOutcome::Waiting, waiting.why.clone()),
        Ok(Answer::Managed(managed)) => done(match &managed.command {
            Some(command) => command.clone(),
            None => detail::ALREADY_MANAGED.to_owned(),
        }),
        Ok(Answer::Prepared(prepared)) => done(match &prepared.command {
            Some(command) => command.clone(),
            None => detail::NOTHING_TO_SET.to_owned(),
        }),
        Ok(Answer::Released(released)) => {
            let mut lines = released.commands.clone();
            lines.extend(released.tags_line());
            done(lines.join("; "))
        }
        Ok(Answer::ReleaseRequested(order)) => done(detail::release_requested(&order.node)),
        Ok(Answer::Hinted(hinted)) => done(detail::hints(&hinted.hints)),
        Ok(Answer::Limited(limited)) => done(limited.limits.to_string()),
        Ok(Answer::Resumed(resumed)) if !resumed.was_paused => done(detail::NOT_PAUSED.to_owned()),
        Ok(_) => done(String::new()),
        Err(problem) => match problem.code {
            ProblemCode::Failed | ProblemCode::Unavailable => {
                (CommandOutcome::Failed, problem.message.clone())
            }
            _ => (CommandOutcome::Refused, problem.message.clone()),
        },
    }
}
