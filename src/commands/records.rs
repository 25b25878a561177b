//! The events that record commands.

use super::Daemon;
use vm_autoscale_api::{ApiProblem, CommandResult, ProblemCode, Request};
use vm_autoscale_model::{
    Actor, Command, CommandOutcome, CommandRecord, EventKind, GuestKind, Outcome, Prepared,
    REASON_MAX, Resource, sanitize,
};
use vm_autoscale_present::detail;

/// The largest length of the recorded detail of a command, in characters.
pub(super) const DETAIL_MAX: usize = 500;

/// Notes that the command of `request` begins to take effect, so that the command is recorded even after a kill.
pub(super) fn record_start(daemon: &mut dyn Daemon, request: &Request) {
    let interrupted = Err(ApiProblem::new(ProblemCode::Failed, detail::INTERRUPTED));
    let event = event_of(request, &interrupted);
    daemon.record_if_interrupted(request.id, request.command.vm(), event);
}

/// Records the result of a command. A dry run is not recorded, nor is a `manage` that had nothing to do.
pub(super) fn record_end(
    daemon: &mut dyn Daemon,
    request: &Request,
    result: &Result<CommandResult, ApiProblem>,
) {
    match result {
        _ if request.command.is_dry_run() => {}
        Ok(CommandResult::Managed(managed)) if super::manage::changes(managed).is_empty() => {
            daemon.discard_command(request.id)
        }
        _ => daemon.record_event(request.command.vm(), event_of(request, result)),
    }
}

fn event_of(request: &Request, result: &Result<CommandResult, ApiProblem>) -> EventKind {
    let by = request.by.clone();
    let command = request.command.clone();
    command_event(command_record(request.id, by, command, result))
}

/// The record of the command `order` with the number `id`.
pub(super) fn command_record(
    id: u64,
    by: Actor,
    order: Command,
    result: &Result<CommandResult, ApiProblem>,
) -> CommandRecord {
    let (outcome, detail) = outcome(result);
    let waits = |prepared: &Prepared| {
        prepared.done && prepared.kind == GuestKind::Qemu && !prepared.pending.is_empty()
    };
    let is_pending = match result {
        Ok(CommandResult::Prepared(prepared)) => waits(prepared),
        Ok(CommandResult::Managed(managed)) => managed.preparation.iter().any(waits),
        Ok(CommandResult::SizesSet(set)) => {
            set.kind == GuestKind::Qemu && set.changes().any(|(_, change)| change.pending)
        }
        _ => false,
    };
    CommandRecord { id, by, order, outcome, detail, is_pending }
}

/// The event for `record`. Text from outside is reduced to one clean line.
pub(super) fn command_event(mut record: CommandRecord) -> EventKind {
    record.detail = sanitize(&record.detail, DETAIL_MAX);
    let texts: Vec<&mut String> = match &mut record.order {
        Command::Pause { reason, .. } => vec![reason],
        Command::Hint { reason, name, .. } => vec![reason, name],
        Command::Manage { order, .. } => order.profile.iter_mut().collect(),
        Command::Withdraw { name, by, .. } => {
            *by = by.take().map(|by| sanitize(&by.to_string(), REASON_MAX).into());
            name.iter_mut().collect()
        }
        Command::Apply { order, .. } => {
            order.expect.truncate(Resource::ALL.len());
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
fn outcome(result: &Result<CommandResult, ApiProblem>) -> (CommandOutcome, String) {
    let done = |detail: String| (CommandOutcome::Done, detail);
    match result {
        Ok(CommandResult::Applied(changes)) => {
            let all = changes.iter().all(|done| done.outcome == Outcome::Applied);
            let outcome = if all { CommandOutcome::Done } else { CommandOutcome::Failed };
            (outcome, detail::applied(changes))
        }
        Ok(CommandResult::Waiting(waiting)) => (CommandOutcome::Waiting, waiting.why.clone()),
        Ok(CommandResult::Managed(managed)) => done(super::manage::changes(managed).join("; ")),
        Ok(CommandResult::SizesSet(set)) => done(super::rightsize::detail(set)),
        Ok(CommandResult::Prepared(prepared)) => done(super::prepare::detail(prepared)),
        Ok(CommandResult::Released(released)) => {
            let mut lines = released.commands.clone();
            lines.extend(released.tags_line());
            done(lines.join("; "))
        }
        Ok(CommandResult::ReleaseRequested(order)) => done(detail::release_requested(&order.node)),
        Ok(CommandResult::MemoryHeld(held)) => done(held.memory.to_string()),
        Ok(CommandResult::Hinted(hinted)) => done(detail::hints(&hinted.hints, &hinted.refused)),
        Ok(CommandResult::Limited(limited)) => done(limited.limits.to_string()),
        Ok(CommandResult::Resumed(resumed)) if !resumed.was_paused => {
            done(detail::NOT_PAUSED.to_owned())
        }
        Ok(_) => done(String::new()),
        Err(problem) => match problem.code {
            ProblemCode::Failed | ProblemCode::Unavailable => {
                (CommandOutcome::Failed, problem.message.clone())
            }
            _ => (CommandOutcome::Refused, problem.message.clone()),
        },
    }
}
