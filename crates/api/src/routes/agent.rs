//! The routes about the agent itself: its health, its metrics and the description of its API.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use hyper::header::ACCEPT;
use schemars::JsonSchema;
use serde::Serialize;
use tokio::time::timeout;

use crate::access::Right;
use crate::answer::{ApiProblem, ProblemCode};
use crate::call::Call;
use crate::fields::NoFields;
use crate::openapi;
use crate::response::{ApiResponse, ApiResult, data, unavailable};
use crate::route::{Needs, Output, Route};
use crate::visible::restrict_state;
use vm_autoscale_host::clock;
use vm_autoscale_metrics as metrics;
use vm_autoscale_model::{Moment, lock};
use vm_autoscale_record::State;

/// The time for which a scrape waits for the disk.
const COUNTS_WITHIN: Duration = Duration::from_secs(2);

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::get("health", Needs::Nothing)
            .summary("Health check: 200 while the agent works, else 503")
            .responds(Output::own::<Health>("health"), health),
        Route::get("openapi.json", Needs::Nothing)
            .summary("This description")
            .responds(Output::Document(&["application/json"]), description),
        Route::get("metrics", Needs::AUDIT_NODE)
            .summary("Metrics for Prometheus, also at /metrics")
            .responds(Output::Document(&["text/plain", "application/openmetrics-text"]), scrape),
    ]
}

/// The agent decides.
#[derive(Serialize, JsonSchema)]
struct Health {
    /// The time of the last decision.
    at: Moment,
}

/// The time of the last decision. An error says that it is too long ago.
async fn health(call: Call, _: NoFields) -> ApiResult {
    let state = call.shared.state()?;
    if state.is_old(clock::now()) {
        return Err(unavailable("the agent has made no decision for too long"));
    }
    data(&Health { at: state.at })
}

/// The description of the API in the OpenAPI format.
async fn description(_: Call, _: NoFields) -> ApiResult {
    openapi::description()
        .map(|text| ApiResponse::Text("application/json", text))
        .map_err(|e| ApiProblem::new(ProblemCode::Failed, e.to_string()))
}

/// The state without the guests that the caller may not see, and without the answer about failover unless it may see the cluster.
async fn visible_state(call: &Call) -> Result<Arc<State>, ApiProblem> {
    let mut state = call.shared.state()?;
    let sees_cluster = call.has(&Right::on_cluster(&["Sys.Audit"])).await?;
    let viewer = call.viewer().await?;
    let shown = Arc::make_mut(&mut state);
    restrict_state(shown, &viewer);
    shown.failover.take_if(|_| !sees_cluster);
    if let Some(report) = &mut shown.report {
        let guests = &mut Arc::make_mut(report).guests;
        guests.retain(|guest| viewer.sees_guest(guest.vmid));
    }
    Ok(state)
}

/// The metrics, in the format that the client prefers.
async fn scrape(call: Call, _: NoFields) -> ApiResult {
    let shared = &call.shared;
    let headers = &call.head.headers;
    let state = visible_state(&call).await?;
    let counts = Arc::clone(&shared.counts);
    // The lock is not held while the disk is read. After a panic, the earlier counts are valid.
    let update = move |directory: &Path| {
        let mut updated = lock(&counts).clone();
        updated.update(directory);
        *lock(&counts) = updated;
        Ok(())
    };
    // While the disk hangs, the counts of events stand still, and the other metrics show the failure.
    let _ = timeout(COUNTS_WITHIN, shared.read(update)).await;
    let counts = lock(&shared.counts);
    let text = metrics::open_metrics(&state, &counts);
    let accept = headers.get(ACCEPT).and_then(|accept| accept.to_str().ok());
    let is_open = accept.is_some_and(|accept| accept.contains("application/openmetrics-text"));
    Ok(if is_open {
        ApiResponse::Text(metrics::OPEN_METRICS, text)
    } else {
        ApiResponse::Text(metrics::PLAIN, metrics::to_prometheus_text(&text))
    })
}
