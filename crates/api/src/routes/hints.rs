//! The routes of hints: sizes that a guest needs at least, for a time.

use std::time::Duration;

use schemars::JsonSchema;
use serde::Deserialize;

use crate::answer::{ApiProblem, Hinted};
use crate::call::Call;
use crate::fields::NoFields;
use crate::response::{ApiResult, data};
use crate::route::{DaemonChecks, Needs, Output, Route};
use vm_autoscale_model::{Actor, Amount, Command, Cores, LONGEST_HINT, Mib, Resource, VmId};
use vm_autoscale_record::VmState;

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::get("guests/{kind}/{vmid}/hints", Needs::AUDIT_GUEST)
            .summary("The hints that are valid for the guest")
            .responds(Output::Printed("hint"), valid),
        Route::post("guests/{kind}/{vmid}/hints", Needs::Resize)
            .summary("Gives the guest at least a certain size for a time")
            .header("Idempotency-Key", "A copy with the same key has no effect")
            .commands(Output::Printed("hint"), |call, body| hint(call.vm()?, body)),
        Route::delete("guests/{kind}/{vmid}/hints", Needs::Resize)
            .summary("Withdraws hints before they end")
            .daemon_checks(DaemonChecks::Authors)
            .commands(Output::Printed("hint"), withdraw),
    ]
}

async fn valid(call: Call, _: NoFields) -> ApiResult {
    let VmState { vmid, hints, .. } = call.shared.own_guest(call.vm()?)?;
    data(&Hinted { vmid, hints, refused: Vec::new() })
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct HintBody {
    /// Cores.
    cpu: Option<Cores>,
    /// MiB.
    memory: Option<Mib>,
    /// Seconds, a day at most.
    #[serde(rename = "for")]
    #[schemars(required, range(min = 1, max = LONGEST_HINT.as_secs()))]
    seconds: Option<u64>,
    /// The reason, for the history.
    #[serde(default)]
    reason: String,
    /// A hint of the same caller and name is replaced.
    #[serde(default)]
    name: String,
}

pub(super) fn hint(vmid: VmId, body: HintBody) -> Result<Command, ApiProblem> {
    let cpu = body.cpu.map(Amount::Cpu);
    let memory = body.memory.map(Amount::Memory);
    let at_least: Vec<Amount> = cpu.into_iter().chain(memory).collect();
    if at_least.is_empty() {
        let why = "a hint needs the cores (cpu) or the MiB (memory) that the VM will need";
        return Err(ApiProblem::field("cpu", why.to_owned()));
    }
    let missing = || ApiProblem::field("for", "missing".to_owned());
    Ok(Command::Hint {
        vmid,
        at_least,
        lasts: Duration::from_secs(body.seconds.ok_or_else(missing)?),
        reason: body.reason,
        name: body.name,
    })
}

#[derive(Deserialize, JsonSchema)]
struct WithdrawBody {
    /// Only the hints for this resource.
    resource: Option<Resource>,
    /// Only the hints with this name.
    name: Option<String>,
    /// The user that gave the hint; without this field, the hints of all users.
    by: Option<Actor>,
}

fn withdraw(call: &Call, body: WithdrawBody) -> Result<Command, ApiProblem> {
    Ok(Command::Withdraw {
        vmid: call.vm()?,
        resource: body.resource,
        name: body.name,
        by: body.by,
    })
}
