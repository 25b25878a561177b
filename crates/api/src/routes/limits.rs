//! The routes of the limits that users set for a guest.

use schemars::JsonSchema;
use serde::Deserialize;

use crate::answer::{ApiProblem, LimitsSet};
use crate::call::Call;
use crate::fields::NoFields;
use crate::response::{ApiResult, data};
use crate::route::{DaemonChecks, Needs, Output, Route};
use vm_autoscale_model::{Command, Cores, Mib, Moment, RequestedLimits, Resource};

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::get("guests/{kind}/{vmid}/limits", Needs::AUDIT_GUEST)
            .summary("The limits that users set for the guest, and the ranges in which they can")
            .responds(Output::Printed("limits"), valid),
        Route::put("guests/{kind}/{vmid}/limits", Needs::Resize)
            .summary("Replaces the limits of a resource, within the ranges of the profile")
            .daemon_checks(DaemonChecks::Authors)
            .commands(Output::Printed("limits"), set),
        Route::delete("guests/{kind}/{vmid}/limits", Needs::Resize)
            .summary("Removes the limits that users set")
            .daemon_checks(DaemonChecks::Authors)
            .commands(Output::Printed("limits"), remove),
    ]
}

async fn valid(call: Call, _: NoFields) -> ApiResult {
    let vm = call.shared.own_guest(call.vm()?)?;
    data(&LimitsSet { vmid: vm.vmid, limits: vm.limits, allow: vm.allow })
}

#[derive(Deserialize, JsonSchema)]
struct LimitsBody {
    /// Cores.
    cpu: Option<RequestedLimits<Cores>>,
    /// MiB.
    memory: Option<RequestedLimits<Mib>>,
    /// The end of the limits; without it, they have no end.
    until: Option<Moment>,
}

fn set(call: &Call, LimitsBody { cpu, memory, until }: LimitsBody) -> Result<Command, ApiProblem> {
    if cpu.is_none() && memory.is_none() {
        let why = "the request needs limits for cpu (cores) or memory (MiB)";
        return Err(ApiProblem::field("cpu", why.to_owned()));
    }
    Ok(Command::Limit { vmid: call.vm()?, cpu, memory, until })
}

#[derive(Deserialize, JsonSchema)]
struct RemoveBody {
    /// Only the limits of this resource.
    resource: Option<Resource>,
}

fn remove(call: &Call, RemoveBody { resource }: RemoveBody) -> Result<Command, ApiProblem> {
    let vmid = call.vm()?;
    Ok(Command::Unlimit { vmid, resource })
}
