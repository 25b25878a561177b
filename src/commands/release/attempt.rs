//! One attempt to release a guest, and the reasons for which none is made. [`Release`] has the plans.

use crate::commands::Context;
use crate::commands::run::{problem, run_command, with_inputs};
use vm_autoscale_api::Released;
use vm_autoscale_cluster::{restore_command_from_notes, unknown_line};
use vm_autoscale_model::{GuestKind, ReleaseWarning, VmId};
use vm_autoscale_observe::moved_balloon;
use vm_autoscale_plans::{Refusal, Release, is_listed};

/// A finished release.
#[derive(Debug)]
pub(crate) struct ReleaseResult {
    pub(crate) released: Released,
    /// The settings that the VM has now, in words. `None` if the agent never changed the VM.
    pub(crate) settings: Option<String>,
}

/// The reason why there is nothing to release, if the guest is not managed and no agent ever changed it.
///
/// # Errors
/// The settings cannot be read now.
pub(crate) async fn nothing_to_release(
    context: &Context,
    vm: VmId,
) -> Result<Option<String>, String> {
    let config = context.executor.config(vm).await?;
    let opted_in = |tag: &String| context.settings.profile_of_tag(tag).is_some();
    if context.executor.facts(vm).await?.is_some()
        || config.tags.iter().any(opted_in)
        || moved_balloon(&context.layout, vm, &config).await.is_some()
    {
        return Ok(None);
    }
    let read = with_inputs(context, vm, Default::default(), is_listed).await;
    let (guest, is_listed) = read.map_err(|why| problem(vm, why).message)?;
    if is_listed.map_err(|why| problem(vm, why).message)? {
        return Ok(None);
    }
    let kind = config.kind();
    if let Some(unknown) = unknown_line(&guest.text) {
        return Ok(Some(format!("{kind} {vm} is not managed; {unknown}")));
    }
    let larger = restore_command_from_notes(vm, &guest.text).map(ReleaseWarning::LargerInNotes);
    let larger = larger.map_or(String::new(), |warning| format!("; {warning}"));
    let why =
        format!("{kind} {vm} is not managed, and has no setting of an agent to restore{larger}");
    Ok(Some(why))
}

/// The reason why there is nothing left to release, if the VM is no longer on this node.
///
/// # Errors
/// The settings cannot be read now.
pub(crate) async fn absence_reason(
    context: &Context,
    kind: GuestKind,
    vm: VmId,
) -> Result<Option<String>, String> {
    let (is_here, node) = (context.executor.is_here(vm).await?, &context.node);
    Ok((!is_here).then(|| {
        format!("{kind} {vm} has no configuration on node {node}: run the release on the node that hosts the guest")
    }))
}

/// Makes one attempt of `release`.
///
/// # Errors
/// The condition that the release waits for. Completed steps are not reverted.
pub(crate) async fn attempt(
    context: &Context,
    mut release: Release,
) -> Result<ReleaseResult, Refusal> {
    let vm = release.released.vmid;
    // Store a clone's shared data first: after a partial restore, its sizes no longer identify its source.
    context.executor.facts(vm).await.map_err(String::from)?;
    run_command(context, vm, &mut release).await?;
    Ok(ReleaseResult {
        released: release.released,
        settings: release.restored.map(|settings| settings.to_string()),
    })
}
