//! The routes behind the start page: the report about all guests, with the memory and the changes of the last week.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::access::Right;
use crate::answer::{ApiProblem, ProblemCode};
use crate::call::Call;
use crate::fields::NoFields;
use crate::peers::{self, Missing};
use crate::response::{ApiResult, data, unavailable};
use crate::route::{Needs, Output, Route};
use vm_autoscale_history::{FILE, HistoryError, MemoryHour, Reader};
use vm_autoscale_host::clock;
use vm_autoscale_model::failover::{Failover, MoreGuests, NodeMemory};
use vm_autoscale_model::report::NeedReport;
use vm_autoscale_model::{Amount, EventKind, Mib, Moment, NodeName, Outcome, VmId};
use vm_autoscale_record::events::{self, Search};

const WEEK: Duration = Duration::from_secs(7 * 86_400);

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::get("overview", Needs::ByItem)
            .summary(
                "The report about all guests, with the memory and the changes of the last week",
            )
            .responds(Output::own::<NodeSummary>("overview"), of_node),
        Route::get("cluster/overview", Needs::Cluster(&["Sys.Audit"]))
            .summary("The overview of each node")
            .responds(Output::own::<ClusterSummary>("cluster-overview"), of_cluster),
        Route::get("cluster/failover", Needs::Cluster(&["Sys.Audit"]))
            .summary("Whether the other nodes can take the guests of each node")
            .responds(Output::own::<Failover>("failover"), can_lose_a_node),
    ]
}

#[derive(Deserialize, JsonSchema)]
struct OverviewQuery {
    /// `last` answers at once with the agent's hourly report, if it has one. `new`, the default, takes seconds.
    #[serde(default)]
    report: ReportAge,
}

#[derive(Default, PartialEq, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum ReportAge {
    #[default]
    New,
    Last,
}

/// The guests of a node that the caller may see. The keys after `report` are empty without Sys.Audit on the node.
#[derive(Serialize, Deserialize, JsonSchema)]
struct NodeSummary {
    node: NodeName,
    report: NeedReport,
    physical_mib: Option<Mib>,
    available_mib: Option<Mib>,
    /// The further guests that fit on the node.
    #[serde(default)]
    more_guests: Option<MoreGuests>,
    /// The number of problems that have not ended.
    problems: Option<usize>,
    /// The hours of the last week that have samples.
    week: Vec<MemoryHour>,
    /// The number of applied scale-ups in the last week.
    scale_ups: Option<usize>,
    /// The last applied change of each guest in the last week.
    last_changes: Vec<AppliedChange>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
struct AppliedChange {
    vmid: VmId,
    at: Moment,
    from: Amount,
    to: Amount,
}

#[derive(Serialize, JsonSchema)]
struct ClusterSummary {
    nodes: Vec<NodeSummary>,
    missing: Vec<Missing>,
    /// Whether the cluster can lose a node; null on a single node, and while it is unknown.
    failover: Option<Failover>,
    /// The further guests that fit on the listed nodes.
    more_guests: Option<MoreGuests>,
}

async fn of_node(call: Call, query: OverviewQuery) -> ApiResult {
    data(&NodeSummary::read(&call, query.report).await?)
}

async fn of_cluster(call: Call, _: NoFields) -> ApiResult {
    let path = "/api/v1/overview".to_owned();
    let others =
        peers::ask_all(&call, path, super::report::REPORT_WITHIN, peers::data_of::<NodeSummary>);
    let (own, (mut nodes, mut missing)) =
        tokio::try_join!(NodeSummary::read(&call, ReportAge::New), others)?;
    nodes.push(own);
    nodes.sort_by(|one, other| one.node.cmp(&other.node));
    name_unlisted(&call, &nodes, &mut missing).await?;
    let failover = failover(&call).await?;
    data(&ClusterSummary {
        more_guests: more_guests(&call, &nodes).await?,
        nodes,
        missing,
        failover,
    })
}

/// Adds to the reason of each failed node the guests that are still on it, and that the caller may see.
async fn name_unlisted(
    call: &Call,
    nodes: &[NodeSummary],
    missing: &mut [Missing],
) -> Result<(), ApiProblem> {
    if missing.iter().all(|one| one.no_agent) {
        return Ok(());
    }
    let peers = &call.shared.sources.peers;
    let visible = call.visible().await?;
    let mut unlisted = peers.guests().await.unwrap_or_default();
    unlisted.retain(|vm| visible.as_ref().is_none_or(|all| all.contains(vm)));
    for guest in nodes.iter().flat_map(|node| &node.report.guests) {
        unlisted.remove(&guest.vmid);
    }
    let mut by_node: BTreeMap<NodeName, Vec<String>> = BTreeMap::new();
    for vm in unlisted {
        match peers.node_of(vm).await {
            Ok(Some(node)) => by_node.entry(node).or_default().push(vm.to_string()),
            Ok(None) => {}
            // The overview does not need the names, and must not wait for /etc/pve once for each guest.
            Err(_) => return Ok(()),
        }
    }
    for one in missing.iter_mut().filter(|one| !one.no_agent) {
        if let Some(guests) = by_node.get(&one.node) {
            one.why += &format!("; it has {}", guests.join(", "));
        }
    }
    Ok(())
}

async fn can_lose_a_node(call: Call, _: NoFields) -> ApiResult {
    if let Some(failover) = failover(&call).await? {
        return data(&failover);
    }
    Err(match call.shared.sources.peers.names().await {
        Ok(others) if others.is_empty() => {
            ApiProblem::new(ProblemCode::NotFound, "this node is in no cluster")
        }
        _ => unavailable("the agent has not read the cluster yet; try again in a few seconds"),
    })
}

/// The agent's last answer about failover, without the guests that the caller may not see.
async fn failover(call: &Call) -> Result<Option<Failover>, ApiProblem> {
    let Some(failover) = call.shared.state()?.failover.clone() else {
        return Ok(None);
    };
    let visible = call.visible().await?;
    let sees = |vm| visible.as_ref().is_none_or(|all| all.contains(&vm));
    Ok(Some(vm_autoscale_failover::restricted(Failover::clone(&failover), sees)))
}

/// Adds the answer about failover to the `report` of a cluster, for a caller who may see all its nodes.
pub(super) async fn add_failover(call: &Call, report: &mut NeedReport) -> Result<(), ApiProblem> {
    (report.more_guests, report.overcommit) = Default::default();
    if call.has(&Right::on_cluster(&["Sys.Audit"])).await? {
        report.failover = failover(call).await?;
    }
    Ok(())
}

/// The further guests that fit on `nodes`. It is unknown to a caller who does not see all guests.
async fn more_guests(call: &Call, nodes: &[NodeSummary]) -> Result<Option<MoreGuests>, ApiProblem> {
    if call.viewer().await?.only_guests.is_some() {
        return Ok(None);
    }
    let memory = |summary: &NodeSummary| {
        Some(NodeMemory {
            node: summary.node.clone(),
            total: summary.physical_mib?,
            available: summary.available_mib?,
        })
    };
    let memory: Option<Vec<_>> = nodes.iter().map(memory).collect();
    let reports: Vec<_> = nodes.iter().map(|summary| &summary.report).collect();
    let failover = call.shared.state()?.failover.clone();
    Ok(memory.and_then(|all| MoreGuests::at_sufficient_sizes(&reports, &all, failover.as_deref())))
}

/// A node that is too busy for a new report answers with its `last` one.
async fn report(
    call: &Call,
    last: Option<&NeedReport>,
    age: ReportAge,
) -> Result<NeedReport, ApiProblem> {
    let Some(last) = last else {
        return super::report::visible(call).await;
    };
    let mut last = last.clone();
    if age == ReportAge::New {
        match super::report::visible(call).await {
            Ok(new) => return Ok(new),
            Err(why) => {
                last.notes.push(format!("These verdicts are from {}: {}.", last.at, why.message))
            }
        }
    }
    super::report::restrict(call, last).await
}

impl NodeSummary {
    async fn read(call: &Call, age: ReportAge) -> Result<Self, ApiProblem> {
        let audits_node = call.audits_node().await?;
        let state = call.shared.state()?;
        // The number of a guest in an old report can belong to another tenant by now.
        let last = if audits_node { state.report.as_deref() } else { None };
        let report = report(call, last, age).await?;
        let mut summary = Self {
            node: state.node.clone(),
            report,
            physical_mib: None,
            available_mib: None,
            more_guests: None,
            problems: None,
            week: Vec::new(),
            scale_ups: None,
            last_changes: Vec::new(),
        };
        if !audits_node {
            return Ok(summary);
        }
        let visible: BTreeSet<VmId> =
            summary.report.guests.iter().map(|guest| guest.vmid).collect();
        let problems =
            state.problems.iter().filter(|one| one.vm.is_none_or(|vm| visible.contains(&vm)));
        summary.problems = Some(problems.count());
        summary.physical_mib = Some(state.host.memory_total);
        summary.available_mib = state.host.memory_available.get();
        summary.report.set_overcommit(&state.node, state.host.capacity);
        summary.more_guests = more_guests(call, std::slice::from_ref(&summary)).await?;
        let add_past = move |directory: &Path| {
            let now = clock::now();
            summary.add_week(directory, now);
            summary.add_changes(directory, now, &visible);
            Ok(summary)
        };
        call.shared.read(add_past).await
    }

    fn add_week(&mut self, directory: &Path, now: Moment) {
        let sizes = self
            .report
            .guests
            .iter()
            .filter_map(|guest| Some((guest.vmid, guest.memory.configured?)));
        match Reader::open(&directory.join(FILE))
            .and_then(|reader| reader.memory_by_hour(sizes, now - WEEK, now))
        {
            Ok(week) => self.week = week,
            Err(HistoryError::Missing(_)) => {}
            Err(why) => {
                self.report.notes.push(format!("The memory of the last week is unknown: {why}."))
            }
        }
    }

    fn add_changes(&mut self, directory: &Path, now: Moment, visible: &BTreeSet<VmId>) {
        let search = Search { from: Some(now - WEEK), last: usize::MAX, ..Search::default() };
        let mut scale_ups = 0;
        let mut last = BTreeMap::new();
        // The events come newest first. None is kept, because a week can have thousands.
        let count = |event: &EventKind| {
            if let EventKind::Changed(done) = event
                && done.outcome == Outcome::Applied
                && visible.contains(&done.change.vm)
            {
                let vmid = done.change.vm;
                let at = done.at;
                let from = done.change.from;
                let to = done.change.to;
                scale_ups += usize::from(to.value() > from.value());
                last.entry(vmid).or_insert(AppliedChange { vmid, at, from, to });
            }
            false
        };
        match events::latest(directory, &search, count) {
            Ok(_) => {
                (self.scale_ups, self.last_changes) =
                    (Some(scale_ups), last.into_values().collect())
            }
            Err(why) => {
                self.report.notes.push(format!("The changes of the last week are unknown: {why}."))
            }
        }
    }
}
