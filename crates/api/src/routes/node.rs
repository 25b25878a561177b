//! The routes of this node as a whole.

use std::sync::Arc;

use schemars::JsonSchema;
use serde::Deserialize;

use crate::answer::{ApiProblem, MemoryHeld, Reloaded};
use crate::call::Call;
use crate::fields::NoFields;
use crate::response::{ApiResult, encode};
use crate::route::{Needs, Output, Route};
use crate::visible;
use vm_autoscale_model::{Command, PauseScope, Subject, order};

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::get("node", Needs::AUDIT_NODE)
            .summary("The whole state, as `vm-autoscale status` shows it")
            .action("status")
            .responds(Output::Printed("status"), status),
        Route::post("node/pause", Needs::Node(&["Sys.Modify"]))
            .summary("Pauses the agent of this node")
            .action("pause")
            .commands(Output::Printed("paused"), pause),
        Route::post("node/resume", Needs::Node(&["Sys.Modify"]))
            .summary("Resumes the agent of this node")
            .commands(Output::Printed("resumed"), resume),
        Route::post("node/room", Needs::Node(&["Sys.Modify"]))
            .summary("Frees memory for the start of a guest, and holds it for five minutes")
            .commands(Output::own::<MemoryHeld>("room-held"), make_room),
        Route::post("node/reload", Needs::Node(&["Sys.Modify"]))
            .summary("Reads the configuration again")
            .action("reload")
            .commands(Output::own::<Reloaded>("reloaded"), |_, _: NoFields| Ok(Command::Reload)),
    ]
}

async fn status(call: Call, _: NoFields) -> ApiResult {
    let state = call.shared.state()?;
    let viewer = call.viewer().await?;
    call.shared.last_state.answer(&state, viewer, |viewer| {
        let mut state = Arc::clone(&state);
        if !viewer.sees(&Subject::Unknown) {
            visible::restrict_state(Arc::make_mut(&mut state), viewer);
        }
        encode(&state)
    })
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct PauseBody {
    /// The reason, for other admins.
    #[serde(default)]
    pub(super) reason: String,
}

fn pause(_: &Call, PauseBody { reason }: PauseBody) -> Result<Command, ApiProblem> {
    let scope = PauseScope::Node;
    Ok(Command::Pause { scope, reason })
}

fn resume(_: &Call, _: NoFields) -> Result<Command, ApiProblem> {
    let scope = PauseScope::Node;
    Ok(Command::Resume { scope })
}

fn make_room(_: &Call, order: order::MakeRoom) -> Result<Command, ApiProblem> {
    Ok(Command::MakeRoom(order))
}
