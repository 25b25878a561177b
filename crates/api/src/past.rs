//! The past of a VM on all nodes: the agent of each node has recorded the time for which the VM was there.

use std::path::Path;

use hyper::StatusCode;
use hyper::http::request::Parts;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::answer::{ApiProblem, ProblemCode};
use super::caller::Caller;
use super::fields::{self, Range};
use super::peers::{Missing, is_part, refusal, take_data};
use super::respond::{ApiResponse, ServerContext, data, unavailable};
use super::routes::Report;
use vm_autoscale_history::{Guest, HistoryError, Line, Reader, TrendSamples, ledger_csv};
use vm_autoscale_host::clock;
use vm_autoscale_model::{Moment, NodeName, VmId};
use vm_autoscale_record::events;

/// The type of comma-separated values.
pub(super) const CSV: &str = "text/csv; charset=utf-8";
/// The end of the paths whose response has this type.
pub(super) const CSV_PATHS: &str = ".csv";

/// Data from the samples of all nodes that answered.
#[derive(Debug, Serialize, Deserialize, schemars::JsonSchema)]
pub struct FromAllNodes<T> {
    /// The data.
    #[serde(flatten)]
    pub data: T,
    /// The nodes whose part is not in the data.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<Missing>,
}

impl ServerContext {
    /// The samples of `vm` on all nodes. `head` is the request.
    pub(super) async fn all_samples(
        &self,
        caller: &Caller,
        head: &Parts,
        vm: VmId,
        Range { from, to, step }: Range,
    ) -> Result<ApiResponse, ApiProblem> {
        let read = move |reader: Reader| reader.part(vm, from, to, step);
        let (mut series, mut is_known) = self.samples(vm, read).await?;
        // With the same step, the parts have the same time spans.
        let (from, to, step) = (from.rfc3339(), to.rfc3339(), series.step);
        let query = format!("from={from}&to={to}&step={step}");
        let (parts, missing) = self.ask_for_parts(caller, head, &query, recorded).await;
        for part in parts.iter().flatten() {
            series.add(part);
            is_known = true;
        }
        // A VM that is new has no samples yet.
        let is_managed = self.state().is_ok_and(|state| state.vm(vm).is_some());
        if !is_known && !is_managed {
            return Err(no_samples(vm, &missing));
        }
        data(&FromAllNodes {
            data: series,
            missing,
        })
    }

    /// The trends of `vm`, from the samples of all nodes. If another agent asks for this node's part, the response has
    /// the samples instead. `head` is the request.
    pub(super) async fn trends(
        &self,
        caller: &Caller,
        head: &Parts,
        vm: VmId,
    ) -> Result<ApiResponse, ApiProblem> {
        // Before the first decision the maximum is unknown. The rest of the response does not need it.
        let state = self.state().ok();
        let kind = state.as_ref().and_then(|state| Some(state.vm(vm)?.kind));
        let most = state.map(|state| state.maximums_of(vm)).unwrap_or_default();
        let now = clock::now();
        let own = self
            .samples(vm, move |reader| reader.trend_samples(vm, kind, now))
            .await;
        if is_part(&head.headers) {
            return data(&own?);
        }

        // A VM without samples on this node can have some on other nodes.
        let mut past = match own {
            Err(problem) if problem.code == ProblemCode::NotFound => None,
            own => Some(own?),
        };
        let (parts, missing) = self.ask_for_parts(caller, head, "", recorded).await;
        for part in parts.into_iter().flatten() {
            past = Some(match past.take() {
                None => part,
                Some(past) => past.with(part),
            });
        }
        let past: TrendSamples = past.ok_or_else(|| no_samples(vm, &missing))?;
        let trends = past.trends(vm, &most, now);
        data(&FromAllNodes {
            data: trends,
            missing,
        })
    }

    /// The last events of `vm` on all nodes. `head` is the request, and `only` the result of [`Self::only_guest`].
    pub(super) async fn events(
        &self,
        caller: &Caller,
        head: &Parts,
        vm: VmId,
        only: Option<Guest>,
    ) -> Result<ApiResponse, ApiProblem> {
        let query = head.uri.query();
        let mut search = fields::events(query, Some(vm))?;
        search.from = search.from.max(self.events_from(only).await?);
        let last = search.last;
        let read = move |directory: &Path| events::latest(directory, &search, |_| true);
        let own = self.read(read).await?;

        // Merge the events from the other nodes, and keep the newest `last`.
        let query = query.unwrap_or_default();
        let (parts, missing) = self.ask_for_parts(caller, head, query, events_of).await;
        let mut all: Vec<Value> = parts.into_iter().flatten().collect();
        let is_moved = !all.is_empty();
        let own = events::with_texts(&own);
        all.extend(
            own.iter()
                .filter_map(|event| serde_json::to_value(event).ok()),
        );
        if is_moved {
            // All timestamps have the same format, so they can be sorted as text.
            all.sort_by(|one, other| one["at"].as_str().cmp(&other["at"].as_str()));
            all.drain(..all.len().saturating_sub(last));
        }
        match missing.is_empty() {
            true => data(&all),
            false => Ok(ApiResponse::Partial(all, missing)),
        }
    }

    /// The ledger of this node, or that of `vm` on all nodes. The arguments are those of [`Self::events`].
    pub(super) async fn ledger(
        &self,
        caller: &Caller,
        head: &Parts,
        vm: Option<VmId>,
        only: Option<Guest>,
    ) -> Result<Value, ApiProblem> {
        let period = fields::period(head.uri.query())?;
        let mut ledger = (self.report(Report::Ledger(vm, period), String::new())).await?;
        if let Some(guest) = only {
            self.remove_earlier_guests(guest, &mut ledger).await?;
        }
        if let Some(vm) = vm {
            // The other nodes' lines are added first, because `limit` computes the total of all lines.
            self.add_ledgers(caller, head, &mut ledger).await;
            let is_whole = !is_part(&head.headers) && ledger["missing"].is_null();
            if is_whole && ledger["lines"] == json!([]) {
                self.guest_state(vm)?;
            }
        }
        self.limit(caller, &mut ledger).await?;
        Ok(ledger)
    }

    /// The lines of the same ledger as comma-separated values. The request fails if the part of a node is missing,
    /// because this format cannot show that.
    pub(super) async fn ledger_csv(
        &self,
        caller: &Caller,
        head: &Parts,
        vm: Option<VmId>,
        only: Option<Guest>,
    ) -> Result<ApiResponse, ApiProblem> {
        let mut ledger = self.ledger(caller, head, vm, only).await?;
        if let Some(missing) = ledger["missing"].get(0) {
            let [node, why] = ["node", "why"].map(|key| missing[key].as_str().unwrap_or_default());
            let why = format!("the ledger lacks the time on {node}, which does not answer: {why}");
            return Err(unavailable(&why));
        }
        let lines = serde_json::from_value::<Vec<Line>>(ledger["lines"].take());
        let lines = lines.map_err(|e| ApiProblem::new(ProblemCode::Failed, e.to_string()))?;
        let text = ledger_csv(&lines, ledger["currency"].as_str());
        Ok(ApiResponse::Text(CSV, text))
    }

    /// Removes the lines and hints that do not belong to `guest` from the ledger of its number.
    async fn remove_earlier_guests(
        &self,
        guest: Guest,
        ledger: &mut Value,
    ) -> Result<(), ApiProblem> {
        if let Some(Value::Array(lines)) = ledger.get_mut("lines") {
            lines.retain(|line| line["uuid"].as_str() == guest.uuid());
        }
        let from = self.events_from(Some(guest)).await?;
        if let Some(Value::Array(hints)) = ledger.get_mut("hints") {
            hints.retain(|hint| Moment::deserialize(&hint["at"]).ok() >= from);
        }
        Ok(())
    }

    /// Adds the lines and hints of the other nodes to the ledger of one VM. `head` is the request.
    async fn add_ledgers(&self, caller: &Caller, head: &Parts, ledger: &mut Value) {
        let day = |key: &str| ledger[key].as_str().unwrap_or_default();
        let query = format!("from={}&to={}", day("from"), day("to"));
        let (parts, missing) = self.ask_for_parts(caller, head, &query, ledger_of).await;
        for (list, begin) in [("lines", "from"), ("hints", "at")] {
            let theirs = parts.iter().filter_map(|part| part[list].as_array());
            let theirs: Vec<Value> = theirs.flatten().cloned().collect();
            if theirs.is_empty() {
                continue;
            }
            let mut all = theirs;
            all.extend(ledger[list].as_array().into_iter().flatten().cloned());
            all.sort_by(|one, other| one[begin].as_str().cmp(&other[begin].as_str()));
            ledger[list] = Value::Array(all);
        }
        if !missing.is_empty() {
            ledger["missing"] = json!(missing);
        }
    }

    /// Sends the request `head` to the other nodes, with the fields of `query`. Returns nothing if another node has
    /// sent the request, because that node asks all nodes itself.
    async fn ask_for_parts<T: Send + 'static>(
        &self,
        caller: &Caller,
        head: &Parts,
        query: &str,
        read: fn(&NodeName, StatusCode, Value) -> Result<T, String>,
    ) -> (Vec<T>, Vec<Missing>) {
        if is_part(&head.headers) {
            return (Vec::new(), Vec::new());
        }
        let path = head.uri.path().trim_end_matches(CSV_PATHS);
        let path = format!("{path}?{query}");
        let asked = self.ask_all(caller, &head.headers, path, read).await;
        // If the names of the other nodes are unknown, the response has only the part of this node.
        asked.unwrap_or_else(|problem| {
            let (node, why) = (self.sources.node.clone(), problem.message);
            (Vec::new(), vec![Missing { node, why }])
        })
    }
}

/// The problem that no node has samples of `vm`, as far as they answered.
fn no_samples(vm: VmId, missing: &[Missing]) -> ApiProblem {
    match missing.first() {
        Some(Missing { node, why }) => unavailable(&format!(
            "there are no samples of guest {vm} on this node, and {node} does not answer: {why}"
        )),
        None => HistoryError::NoSamples(vm).into(),
    }
}

/// The samples in the answer of another node; `None` if the VM was never there.
fn recorded<T: DeserializeOwned>(
    _: &NodeName,
    status: StatusCode,
    mut answer: Value,
) -> Result<Option<T>, String> {
    if status == StatusCode::NOT_FOUND {
        return Ok(None);
    }
    let samples = serde_json::from_value(take_data(&mut answer));
    samples.map(Some).map_err(|_| refusal(status, &answer))
}

/// The events in the answer of another node.
fn events_of(_: &NodeName, status: StatusCode, mut answer: Value) -> Result<Vec<Value>, String> {
    match take_data(&mut answer) {
        Value::Array(events) => Ok(events),
        _ => Err(refusal(status, &answer)),
    }
}

/// The ledger in the answer of another node.
fn ledger_of(_: &NodeName, status: StatusCode, mut answer: Value) -> Result<Value, String> {
    match answer.pointer("/data/lines").is_some_and(Value::is_array) {
        true => Ok(take_data(&mut answer)),
        false => Err(refusal(status, &answer)),
    }
}

#[cfg(test)]
mod tests;
