//! `apply`: makes the changes that the last decision recommends for a guest whose mode is not `auto`.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::json;
use tokio::time::Instant;

use super::{Daemon, queue, records};
use vm_autoscale_api::{ApiProblem, CommandResult, ProblemCode, Request};
use vm_autoscale_model::{Change, ChangeResult, Command, ExpectedChange, GuestKind, VmId, order};
use vm_autoscale_record::State;

/// The age up to which `apply` uses the last decision: two ticks at the default interval.
const DECISION_VALID: Duration = Duration::from_secs(2);

/// The recommendations of the last decision, and the commands whose changes are in progress.
#[derive(Default)]
pub(super) struct Applying {
    decided_at: Option<Instant>,
    recommended: Vec<Change>,
    /// Each command with its changes that have ended.
    running: BTreeMap<VmId, (Request, Vec<ChangeResult>)>,
}

impl Applying {
    pub(super) fn recommend(&mut self, changes: Vec<Change>) {
        self.decided_at = Some(Instant::now());
        self.recommended = changes;
    }
}

pub(super) fn start(daemon: &mut dyn Daemon, request: Request, vm: VmId) {
    let commands = daemon.queue();
    let is_old = |at: Instant| at.elapsed() > DECISION_VALID;
    commands.needs_decision |= commands.applying.decided_at.is_some_and(is_old);
    if commands.needs_decision {
        return commands.waiting.push(request);
    }
    let planned = commands.applying.recommended.clone();
    let kind = daemon.kind_of(vm);
    // The command does not wait for a change in progress, which outdates the recommendation.
    let changes = daemon.activity().check_free(kind, vm).and_then(|()| {
        let state = daemon.state().ok_or_else(ApiProblem::no_state_yet)?;
        recommended(state, &planned, kind, &request.command)
    });
    match changes {
        Err(problem) => queue::finish(daemon, request, Err(problem)),
        Ok(changes) => {
            records::record_start(daemon, &request);
            let running = &mut daemon.queue().applying.running;
            running.insert(vm, (request, Vec::new()));
            daemon.begin_changes(changes);
        }
    }
}

/// Adds the result of a change to the `apply` that the change belongs to, if any. The last change ends the command.
pub(crate) fn change_ended(daemon: &mut dyn Daemon, done: ChangeResult) {
    let vm = done.change.vm;
    let Some((request, mut ended)) = daemon.queue().applying.running.remove(&vm) else {
        return;
    };
    ended.push(done);
    if daemon.activity().changes().contains_key(&vm) {
        daemon.queue().applying.running.insert(vm, (request, ended));
    } else {
        queue::finish(daemon, request, Ok(CommandResult::Applied(ended)));
    }
}

/// The changes of `planned` that `command` selects. The caller has seen the allocations in `state`, which differ from the
/// positions of the methods if the guest has memory offline.
fn recommended(
    state: &State,
    planned: &[Change],
    kind: GuestKind,
    command: &Command,
) -> Result<Vec<Change>, ApiProblem> {
    let Command::Apply { vmid, order: order::Apply { resource, expect } } = command else {
        return Ok(Vec::new());
    };
    let Some(vm) = state.vm(*vmid) else {
        let why = format!("{kind} {vmid} is not managed");
        return Err(ApiProblem::new(ProblemCode::NotFound, why));
    };
    let shown: Vec<Change> = vm
        .recommendations()
        .map(|recommendation| recommendation.change)
        .filter(|change| resource.is_none_or(|only| only == change.method.resource()))
        .collect();
    if !expect.is_empty() {
        as_expected(&shown, expect)?;
    }
    let is_shown = |change: &&Change| {
        change.vm == *vmid && shown.iter().any(|shown| shown.method == change.method)
    };
    let changes: Vec<Change> = planned.iter().filter(is_shown).cloned().collect();
    if changes.is_empty() {
        let why = format!(
            "nothing is recommended for {} {vmid}; CPU: {}; memory: {}",
            vm.kind, vm.cpu.why, vm.memory.why
        );
        return Err(ApiProblem::new(ProblemCode::Conflict, why));
    }
    Ok(changes)
}

/// Checks that the recommendation is still the one that the caller read. The error contains the present one.
fn as_expected(changes: &[Change], expect: &[ExpectedChange]) -> Result<(), ApiProblem> {
    let now: Vec<ExpectedChange> =
        changes.iter().map(|change| ExpectedChange { from: change.from, to: change.to }).collect();
    if now.len() == expect.len() && expect.iter().all(|expected| now.contains(expected)) {
        return Ok(());
    }
    let words: Vec<String> = changes.iter().map(Change::to_string).collect();
    let now_is = if words.is_empty() {
        "nothing is recommended any more".to_owned()
    } else {
        format!("the recommendation is now {}", words.join(", "))
    };
    Err(ApiProblem {
        data: Some(json!({ "recommended": now })),
        ..ApiProblem::new(ProblemCode::Changed, format!("the recommendation has changed: {now_is}"))
    })
}
