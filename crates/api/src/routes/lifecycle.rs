//! The routes that opt a guest in, prepare it, set its size and release it.

use schemars::JsonSchema;
use serde::Deserialize;

use crate::SizesSet;
use crate::answer::{ApiProblem, Cancelled};
use crate::call::Call;
use crate::fields::NoFields;
use crate::route::{CPU, DaemonChecks, MEMORY, Needs, Output, Route};
use vm_autoscale_model::{
    AdminLimits, Bound, Command, Cores, CpuMethod, Mib, RequestedLimits, Resource,
};

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::post(
            "guests/{kind}/{vmid}/manage",
            Needs::Guest(&["VM.Config.Options"]),
        )
        .summary("Lets the agent manage the guest")
        .daemon_checks(DaemonChecks::Tags)
        .action("manage")
        .commands(Output::Printed("manage"), manage),
        Route::post(
            "guests/{kind}/{vmid}/prepare",
            Needs::Guest(&[CPU, MEMORY, "VM.Config.HWType"]),
        )
        .summary("Changes settings that limit the VM, as `vm-autoscale prepare`")
        .action("prepare")
        .commands(Output::Printed("prepare"), prepare),
        Route::post("guests/{kind}/{vmid}/rightsize", Needs::Resize)
            .summary("Changes the configured size of the guest, for example to the one that the report recommends")
            .action("rightsize")
            .commands(Output::own::<SizesSet>("sizes-set"), rightsize),
        Route::delete("guests/{kind}/{vmid}/rightsize", Needs::Resize)
            .summary("Restores the configured size from before `rightsize`")
            .commands(Output::own::<SizesSet>("sizes-set"), undo_rightsize),
        Route::post(
            "guests/{kind}/{vmid}/release",
            Needs::Guest(&[CPU, MEMORY, "VM.Config.Options"]),
        )
        .summary("Restores the configured size and stops managing the guest")
        .daemon_checks(DaemonChecks::Tags)
        .action("release")
        .commands(Output::Printed("released"), release),
        Route::delete(
            "guests/{kind}/{vmid}/release",
            Needs::Guest(&[CPU, MEMORY, "VM.Config.Options"]),
        )
        .summary("Cancels a release that is not finished")
        .daemon_checks(DaemonChecks::Tags)
        .commands(Output::own::<Cancelled>("cancelled"), cancel),
    ]
}

#[derive(Deserialize, JsonSchema)]
struct ManageBody {
    /// The profile for the guest.
    profile: Option<String>,
    /// The limits of the CPU, in cores or as percentages such as "200%". Needs Sys.Modify on /.
    cpu: Option<RequestedLimits<Bound<Cores>>>,
    /// The limits of the memory, in MiB or as percentages. Needs Sys.Modify on /.
    memory: Option<RequestedLimits<Bound<Mib>>>,
    /// The value for `cpu.method`; `auto` removes it. Needs Sys.Modify on /.
    cpu_method: Option<CpuMethod>,
    /// The guest is one of a group, as with `manage --all`: without a maximum, it stays at its configured size.
    #[serde(default)]
    in_group: bool,
    /// Also set the options that the VM needs to reach its maximums. Needs the privileges of `prepare`.
    #[serde(default)]
    prepare: bool,
    /// Only show the result. Cannot be combined with `profile`.
    #[serde(default)]
    dry_run: bool,
}

fn manage(
    call: &Call,
    ManageBody { profile, cpu, memory, cpu_method, in_group, prepare, dry_run }: ManageBody,
) -> Result<Command, ApiProblem> {
    let vmid = call.vm()?;
    if dry_run && profile.is_some() {
        let why = "it cannot be combined with profile";
        return Err(ApiProblem::field("dry_run", why.to_owned()));
    }
    Ok(Command::Manage {
        vmid,
        profile,
        limits: AdminLimits { cpu, memory, cpu_method },
        in_group,
        prepare,
        dry_run,
    })
}

#[derive(Deserialize, JsonSchema)]
struct PrepareBody {
    /// Only show the settings.
    #[serde(default)]
    dry_run: bool,
    /// Undo the preparation. Cannot be combined with other fields.
    #[serde(default)]
    undo: bool,
    /// Also add `deflate-on-oom` to `args`; only for root@pam.
    #[serde(default)]
    deflate_on_oom: bool,
    /// Only the settings that the limits of the VM need, as the command does for several guests.
    #[serde(default)]
    only_needed: bool,
}

fn prepare(
    call: &Call,
    PrepareBody { dry_run, undo, deflate_on_oom, only_needed }: PrepareBody,
) -> Result<Command, ApiProblem> {
    let vmid = call.vm()?;
    Ok(Command::Prepare { vmid, dry_run, undo, deflate_on_oom, only_needed })
}

#[derive(Deserialize, JsonSchema)]
struct RightsizeBody {
    /// The new number of cores.
    cpu: Option<u32>,
    /// The new memory, in MiB.
    memory: Option<Mib>,
    /// Only show the result.
    #[serde(default)]
    dry_run: bool,
}

fn rightsize(call: &Call, body: RightsizeBody) -> Result<Command, ApiProblem> {
    if body.cpu.is_none() && body.memory.is_none() {
        let why = "the request needs a size for cpu (cores) or memory (MiB)";
        return Err(ApiProblem::field("cpu", why.to_owned()));
    }
    Ok(Command::Rightsize {
        vmid: call.vm()?,
        cpu: body.cpu,
        memory: body.memory,
        dry_run: body.dry_run,
    })
}

#[derive(Deserialize, JsonSchema)]
struct UndoRightsizeBody {
    /// Only this resource.
    resource: Option<Resource>,
    /// Only show the result.
    #[serde(default)]
    dry_run: bool,
}

fn undo_rightsize(call: &Call, body: UndoRightsizeBody) -> Result<Command, ApiProblem> {
    Ok(Command::UndoRightsize { vmid: call.vm()?, resource: body.resource, dry_run: body.dry_run })
}

#[derive(Deserialize, JsonSchema)]
struct ReleaseBody {
    /// Restore the configured memory even if the node has too little free. Needs Sys.Modify on /.
    #[serde(default)]
    force: bool,
    /// Also revert the options that `prepare` has set, as `release --undo-prepare` does. Needs the privileges of `prepare`.
    #[serde(default)]
    undo_prepare: bool,
}

fn release(
    call: &Call,
    ReleaseBody { force, undo_prepare }: ReleaseBody,
) -> Result<Command, ApiProblem> {
    let vmid = call.vm()?;
    Ok(Command::Release { vmid, force, undo_prepare })
}

fn cancel(call: &Call, _: NoFields) -> Result<Command, ApiProblem> {
    Ok(Command::CancelRelease { vmid: call.vm()? })
}
