//! The routes that opt a guest in, prepare it, set its size and release it.

use schemars::JsonSchema;
use serde::Deserialize;

use crate::SizesSet;
use crate::answer::{ApiProblem, Cancelled};
use crate::call::Call;
use crate::fields::NoFields;
use crate::route::{CPU, DaemonChecks, MEMORY, Needs, Output, Route};
use vm_autoscale_model::{
    AdminLimits, Command, Cores, CpuMethod, LimitValue, Mib, RequestedLimits, order,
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
        .commands(Output::Printed("prepare"), |call: &Call, order| Ok(Command::Prepare { vmid: call.vm()?, order })),
        Route::post("guests/{kind}/{vmid}/rightsize", Needs::Resize)
            .summary("Changes the configured size of the guest, for example to the one that the report recommends")
            .action("rightsize")
            .commands(Output::own::<SizesSet>("sizes-set"), rightsize),
        Route::delete("guests/{kind}/{vmid}/rightsize", Needs::Resize)
            .summary("Restores the configured size from before `rightsize`")
            .commands(Output::own::<SizesSet>("sizes-set"), |call: &Call, order| Ok(Command::UndoRightsize { vmid: call.vm()?, order })),
        Route::post(
            "guests/{kind}/{vmid}/release",
            Needs::Guest(&[CPU, MEMORY, "VM.Config.Options"]),
        )
        .summary("Restores the configured size and stops managing the guest")
        .daemon_checks(DaemonChecks::Tags)
        .action("release")
        .commands(Output::Printed("released"), |call: &Call, order| Ok(Command::Release { vmid: call.vm()?, order })),
        Route::delete(
            "guests/{kind}/{vmid}/release",
            Needs::Guest(&[CPU, MEMORY, "VM.Config.Options"]),
        )
        .summary("Cancels a release that is not finished")
        .daemon_checks(DaemonChecks::Tags)
        .commands(Output::own::<Cancelled>("cancelled"), cancel),
    ]
}

#[derive(Default, serde::Serialize, Deserialize, JsonSchema)]
pub struct ManageBody {
    /// The profile for the guest.
    pub profile: Option<String>,
    /// The limits of the CPU, in cores or as percentages such as "200%". Needs Sys.Modify on /.
    pub cpu: Option<RequestedLimits<LimitValue<Cores>>>,
    /// The limits of the memory, in MiB or as percentages. Needs Sys.Modify on /.
    pub memory: Option<RequestedLimits<LimitValue<Mib>>>,
    /// The value for `cpu.method`; `auto` removes it. Needs Sys.Modify on /.
    pub cpu_method: Option<CpuMethod>,
    /// The guest is one of a group, as with `manage --all`: without a maximum, it stays at its configured size.
    #[serde(default)]
    pub in_group: bool,
    /// Also set the options that the VM needs to reach its maximums. Needs the privileges of `prepare`.
    #[serde(default)]
    pub prepare: bool,
    /// Only show the result. Cannot be combined with `profile`.
    #[serde(default)]
    pub dry_run: bool,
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
    let limits = AdminLimits { cpu, memory, cpu_method };
    Ok(Command::Manage {
        vmid,
        order: order::Manage { profile, limits, in_group, prepare, dry_run },
    })
}

fn rightsize(call: &Call, order: order::Rightsize) -> Result<Command, ApiProblem> {
    if order.cpu.is_none() && order.memory.is_none() {
        let why = "the request needs a size for cpu (cores) or memory (MiB)";
        return Err(ApiProblem::field("cpu", why.to_owned()));
    }
    Ok(Command::Rightsize { vmid: call.vm()?, order })
}

fn cancel(call: &Call, _: NoFields) -> Result<Command, ApiProblem> {
    Ok(Command::CancelRelease { vmid: call.vm()? })
}
