//! The preview of a release: its plans without their steps.

use super::attempt::nothing_to_release;
use crate::commands::Context;
use crate::commands::run::{problem, run_command};
use vm_autoscale_api::{ApiProblem, ProblemCode};
use vm_autoscale_model::{Actor, ReleaseWarning, Released, VmId, order};
use vm_autoscale_plans::{Refusal, Release};

/// The answer that a release of `vm` `by` this user would get now, without what only Proxmox VE or the guest can refuse.
pub(super) async fn preview(
    context: &Context,
    vm: VmId,
    by: Actor,
    order: order::Release,
) -> Result<Released, ApiProblem> {
    if let Ok(Some(why)) = nothing_to_release(context, vm).await {
        return Err(ApiProblem::new(ProblemCode::Conflict, why));
    }
    let is_root = by == Actor::Root;
    let mut release = Release::new(vm, by, order.force);
    release.is_preview = true;
    let ran = run_command(context, vm, &mut release).await;
    let mut released = release.released;
    released.warn(ran.err().map(|why| ReleaseWarning::Waits(problem(vm, why).message)));
    if order.undo_prepare {
        released.notes.clear();
        let undone = std::mem::take(&mut released.prepared);
        if !is_root && undone.iter().any(|option| option == "args") {
            released.warn([ReleaseWarning::NotUndone(problem(vm, Refusal::OnlyRoot).message)]);
        }
    }
    Ok(released)
}
