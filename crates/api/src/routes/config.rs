//! The routes of the configuration.

use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::Value;

use crate::answer::{ApiProblem, Reloaded};
use crate::call::Call;
use crate::fields::NoFields;
use crate::response::{ApiResult, data};
use crate::route::{Needs, Output, Route};
use vm_autoscale_model::Command;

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

async fn active(call: Call, _: NoFields) -> ApiResult {
    call.printed(&["check-config"]).await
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
