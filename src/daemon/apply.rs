//! Selects the changes that `apply` makes: those that the last decision recommends for a VM whose mode is not `auto`.

use serde_json::json;

use vm_autoscale_api::{ApiProblem, ProblemCode};
use vm_autoscale_model::{Change, Command, ExpectedChange};
use vm_autoscale_record::State;

/// The changes of `planned` that `command` selects. The caller has seen the allocations in `state`, which differ from the
/// positions of the levers if the guest has memory offline.
///
/// # Errors
/// The VM is not managed, there is no recommendation, or the recommendation is not the one that the caller expects.
pub(super) fn recommended(
    state: &State,
    planned: &[Change],
    command: &Command,
) -> Result<Vec<Change>, ApiProblem> {
    let Command::Apply {
        vmid,
        resource,
        expect,
    } = command
    else {
        return Ok(Vec::new());
    };
    let Some(vm) = state.vm(*vmid) else {
        let why = format!("VM {vmid} is not managed");
        return Err(ApiProblem::new(ProblemCode::NotFound, why));
    };
    let shown: Vec<Change> = vm
        .recommendations()
        .map(|recommendation| recommendation.change)
        .filter(|change| resource.is_none_or(|only| only == change.lever.resource()))
        .collect();
    if !expect.is_empty() {
        as_expected(&shown, expect)?;
    }
    let is_shown = |change: &&Change| {
        change.vm == *vmid && shown.iter().any(|shown| shown.lever == change.lever)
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
    let now: Vec<ExpectedChange> = changes
        .iter()
        .map(|change| ExpectedChange {
            from: change.from,
            to: change.to,
        })
        .collect();
    if now.len() == expect.len() && expect.iter().all(|expected| now.contains(expected)) {
        return Ok(());
    }
    let words: Vec<String> = changes.iter().map(Change::to_string).collect();
    let now_is = match words.is_empty() {
        true => "nothing is recommended any more".to_owned(),
        false => format!("the recommendation is now {}", words.join(", ")),
    };
    Err(ApiProblem {
        data: Some(json!({ "recommended": now })),
        ..ApiProblem::new(
            ProblemCode::Changed,
            format!("the recommendation has changed: {now_is}"),
        )
    })
}
