//! The routes with the need of every guest, managed or not.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::answer::ApiProblem;
use crate::call::Call;
use crate::context::ServerContext;
use crate::fields::NoFields;
use crate::peers::{self, Missing};
use crate::response::{ApiResult, data};
use crate::route::{Needs, Output, Route};
use vm_autoscale_model::Moment;
use vm_autoscale_model::report::{NeedReport, UnansweredNode};

/// The time for which a report answers further requests.
const FRESH: Duration = Duration::from_secs(30);
/// The time limit for the report of another node: its process may take 30 s, after 5 s in the queue.
pub(super) const REPORT_WITHIN: Duration = Duration::from_secs(40);

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::get("report", Needs::ByItem)
            .summary("The need of each guest of this node, as `vm-autoscale report` shows it")
            .responds(Output::Printed("report"), of_node),
        Route::get("cluster/report", Needs::ByItem)
            .summary("The need of each guest, from the agents of all nodes")
            .responds(Output::Printed("report"), of_cluster),
    ]
}

async fn of_node(call: Call, _: NoFields) -> ApiResult {
    data(&visible(&call).await?)
}

async fn of_cluster(call: Call, _: NoFields) -> ApiResult {
    // Only a valid login may cause requests to other nodes.
    call.visible().await?;
    let path = "/api/v1/report".to_owned();
    let others = peers::ask_all(&call, path, REPORT_WITHIN, peers::data_of::<NeedReport>);
    let (mut report, (parts, missing)) = tokio::try_join!(visible(&call), others)?;
    for part in parts {
        report.add(part);
    }
    for Missing { node, why, .. } in missing {
        report.unanswered.push(UnansweredNode { node, why });
    }
    super::overview::add_failover(&call, &mut report).await?;
    data(&report)
}

/// The report of this node, with the guests that the caller may see and with their totals.
pub(super) async fn visible(call: &Call) -> Result<NeedReport, ApiProblem> {
    // Only a valid login may cause a report.
    call.visible().await?;
    let whole = call.shared.last_report.get(&call.shared).await;
    let whole = call.without_quotes(whole).await?;
    restrict(call, NeedReport::clone(&whole)).await
}

/// Removes the guests and the pools that the caller may not see.
pub(super) async fn restrict(
    call: &Call,
    mut report: NeedReport,
) -> Result<NeedReport, ApiProblem> {
    if let Some(visible) = call.visible().await? {
        report.retain(|guest| visible.contains(&guest.vmid));
    }
    for guest in &mut report.guests {
        if let Some(pool) = &guest.pool
            && !call.sees_pool(pool).await?
        {
            guest.pool = None;
        }
    }
    Ok(report)
}

/// The last report of this node. It takes seconds and each user may ask for it, so all requests share one process.
#[derive(Default)]
pub(crate) struct LastReport(Mutex<Option<Made>>);

struct Made {
    began: Instant,
    ended: Instant,
    /// The number of commands that had ended before the report began. A later one can have opted a guest in.
    commands: u64,
    /// The last change of a verdict that the agent knew before the report began. A later one outdates the report.
    assessed: Option<Moment>,
    result: Result<Arc<NeedReport>, ApiProblem>,
}

impl LastReport {
    async fn get(&self, shared: &ServerContext) -> Result<Arc<NeedReport>, ApiProblem> {
        let asked = Instant::now();
        let commands = shared.ended_commands();
        let assessed = || shared.state().ok().and_then(|state| state.assessed);
        let mut last = self.0.lock().await;
        let applies = |made: &&Made| match made.result {
            Ok(_) => {
                let is_current = made.assessed == assessed() || made.began > asked;
                made.commands >= commands && is_current && made.ended.elapsed() < FRESH
            }
            // A failure answers only the requests that have waited for it.
            Err(_) => made.ended > asked,
        };
        if let Some(made) = last.as_ref().filter(applies) {
            return made.result.clone();
        }
        let began = Instant::now();
        let commands = shared.ended_commands();
        let assessed = assessed();
        let result = shared.report(vec!["report".into()], String::new()).await;
        let made = last.insert(Made { began, ended: Instant::now(), commands, assessed, result });
        made.result.clone()
    }
}
