//! The routes of the cluster as a whole.

use super::node::PauseBody;
use crate::answer::{ApiProblem, ReleaseRequested};
use crate::call::Call;
use crate::fields::NoFields;
use crate::response::ApiResult;
use crate::route::{Needs, Output, Route};
use vm_autoscale_model::{Command, PauseScope, order};

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::get("cluster", Needs::Cluster(&["Sys.Audit"]))
            .summary("Every node's agent, as `vm-autoscale status --cluster` shows it")
            .action("cluster status")
            .responds(Output::Printed("cluster"), status),
        Route::post("cluster/pause", Needs::Cluster(&["Sys.Modify"]))
            .summary("Pauses the agents of all nodes")
            .action("cluster pause")
            .commands(Output::Printed("paused"), pause),
        Route::post("cluster/resume", Needs::Cluster(&["Sys.Modify"]))
            .summary("Ends the pause of the cluster")
            .commands(Output::Printed("resumed"), resume),
        // The agent of the guest's node carries the request out without a check of its own.
        Route::post("cluster/releases", Needs::Root)
            .summary("Asks the agent of a guest's node to release the guest")
            .commands(Output::own::<ReleaseRequested>("release-ordered"), release),
    ]
}

async fn status(call: Call, _: NoFields) -> ApiResult {
    call.printed(&["status", "--cluster"]).await
}

fn pause(_: &Call, PauseBody { reason }: PauseBody) -> Result<Command, ApiProblem> {
    let scope = PauseScope::Cluster;
    Ok(Command::Pause { scope, reason })
}

fn resume(_: &Call, _: NoFields) -> Result<Command, ApiProblem> {
    let scope = PauseScope::Cluster;
    Ok(Command::Resume { scope })
}

fn release(_: &Call, order: order::RemoteRelease) -> Result<Command, ApiProblem> {
    Ok(Command::OrderRelease(order))
}
