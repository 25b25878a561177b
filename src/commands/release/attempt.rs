//! One attempt to release a guest, and the reasons for which none is made. [`Release`] has the plans.

use crate::commands::Context;
use crate::commands::run::{problem, run_command, with_inputs};
use vm_autoscale_api::Released;
use vm_autoscale_cluster::{restore_command_from_notes, unknown_line};
use vm_autoscale_model::{GuestKind, ReleaseWarning, SizeOption, VmId};
use vm_autoscale_observe::moved_balloon;
use vm_autoscale_plans::{Refusal, Release, is_listed, may_online_vcpus};

#[derive(Debug)]
pub(crate) struct ReleaseResult {
    pub(crate) released: Released,
    /// The settings that the VM has now, in words. `None` if the agent never changed the VM.
    pub(crate) settings: Option<String>,
}

/// The reason why there is nothing to release, if the guest is not managed and no agent ever changed it.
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
pub(crate) async fn absence_reason(
    context: &Context,
    kind: GuestKind,
    vm: VmId,
) -> Result<Option<String>, String> {
    let is_here = context.executor.is_here(vm).await?;
    let node = &context.node;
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
    let facts = context.executor.facts(vm).await.map_err(String::from)?;
    let has_set_vcpus = facts.is_some_and(|facts| facts.baseline.was_set(SizeOption::Vcpus));
    let before = VcpusBefore::read(context, vm).await?;
    let ran = run_command(context, vm, &mut release).await;
    if let Some(before) = before {
        // An interrupted attempt can have plugged the vCPUs already.
        let warning = before.bring_online(context, vm, has_set_vcpus && ran.is_ok());
        release.released.warn(warning.await);
    }
    ran?;
    Ok(ReleaseResult {
        released: release.released,
        settings: release.restored.map(|settings| settings.to_string()),
    })
}

/// The vCPUs of a running VM before an attempt.
struct VcpusBefore {
    plugged: u32,
    first_unused: u32,
    /// Whether `guest_agent` allows bringing vCPUs online. The tags that select the profile are gone after the attempt.
    may_ask: bool,
}

impl VcpusBefore {
    /// `None` for a container, and for a VM that does not run.
    async fn read(context: &Context, vm: VmId) -> Result<Option<Self>, Refusal> {
        let Some(first_unused) = context.executor.first_unused_vcpu(vm).await else {
            return Ok(None);
        };
        let (guest, may_ask) =
            with_inputs(context, vm, Default::default(), may_online_vcpus).await?;
        Ok(Some(Self { plugged: guest.config.plugged_vcpus(), first_unused, may_ask }))
    }

    /// Brings online the vCPUs that were plugged since, and `also_earlier` ones that have never run.
    async fn bring_online(
        self,
        context: &Context,
        vm: VmId,
        also_earlier: bool,
    ) -> Option<ReleaseWarning> {
        let first = if also_earlier { self.first_unused.min(self.plugged) } else { self.plugged };
        let config = context.executor.config(vm).await.ok()?;
        let plugged = first..config.plugged_vcpus();
        // The agent unplugs no vCPU of Windows, so there is none to restore.
        if plugged.is_empty() || config.is_windows() {
            return None;
        }
        let executor = &context.executor;
        executor.await_vcpus(vm, plugged, self.may_ask).await
    }
}
