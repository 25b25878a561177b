//! The routes of the configuration.

use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::Value;

use crate::access::{AccessError, Right};
use crate::answer::{ApiProblem, Reloaded};
use crate::call::Call;
use crate::fields;
use crate::response::{ApiResult, data};
use crate::route::{Needs, Output, Route};
use vm_autoscale_model::{Command, VmId};

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::get("config", Needs::AUDIT_NODE)
            .summary("The active settings, as `vm-autoscale check-config` shows them")
            .responds(Output::Printed("check-config"), active),
        // The settings can name programs that run as root.
        Route::put("config", Needs::Root)
            .summary("Replaces the settings of the cluster")
            .action("configure")
            .commands(Output::own::<Reloaded>("reloaded"), replace),
        // The check measures VMs and looks for files that the text names.
        Route::post("config/check", Needs::Root)
            .summary("Checks new settings of the cluster without saving them")
            .responds(Output::Printed("check-config"), check),
    ]
}

#[derive(Deserialize, JsonSchema)]
struct ConfigQuery {
    /// The settings of this guest instead of those of the node. Needs `VM.Audit` on the guest too.
    #[schemars(with = "Option<VmId>")]
    vmid: Option<String>,
    /// With `vmid`: the settings that the guest would have with this profile.
    profile: Option<String>,
}

async fn active(call: Call, ConfigQuery { vmid, profile }: ConfigQuery) -> ApiResult {
    let vm = match (vmid, &profile) {
        (None, None) => return call.printed(&["check-config"]).await,
        (None, Some(_)) => return Err(ApiProblem::field("vmid", "missing".to_owned())),
        (Some(vmid), _) => fields::parse_vm(&vmid)?,
    };
    if !call.has(&Right::on_vm(vm, &["VM.Audit"])).await? {
        return Err(AccessError::Unseen(vm).into());
    }
    let vm = format!("--vm={vm}");
    let profile = profile.map(|name| format!("--profile={name}"));
    let mut command = vec!["check-config", &vm];
    command.extend(profile.as_deref());
    call.printed(&command).await.map_err(ApiProblem::failed_as_not_found)
}

#[derive(Deserialize, JsonSchema)]
struct Replacement {
    /// The settings, as YAML.
    text: String,
    /// The digest of the text that is replaced; null if there is no text yet.
    digest: Option<String>,
}

fn replace(_: &Call, Replacement { text, digest }: Replacement) -> Result<Command, ApiProblem> {
    Ok(Command::Configure { text, digest })
}

#[derive(Deserialize, JsonSchema)]
struct Draft {
    /// The settings, as YAML.
    text: String,
}

async fn check(call: Call, Draft { text }: Draft) -> ApiResult {
    let arguments = ["check-config", "--cluster", "-"].map(str::to_owned);
    data(&call.shared.report::<Value>(arguments.into(), text).await?)
}
