//! The routes with the samples of a guest. The agent of each node has recorded the time for which the guest was there.

use std::time::Duration;

use hyper::StatusCode;
use schemars::JsonSchema;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::answer::{ApiProblem, ProblemCode};
use crate::call::Call;
use crate::fields::NoFields;
use crate::peers::{FromAllNodes, Missing};
use crate::response::{ApiResult, data, unavailable};
use crate::route::{Elsewhere, Needs, Output, Route};
use crate::{fields, peers};
use vm_autoscale_history::{HistoryError, Reader, TrendSamples};
use vm_autoscale_host::clock;
use vm_autoscale_model::{Moment, NodeName, VmId};

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::get("guests/{kind}/{vmid}/history", Needs::AUDIT_GUEST)
            .summary("The recorded need and allocation of the guest on all nodes")
            .elsewhere(Elsewhere::Join)
            .responds(Output::Printed("samples"), all_samples),
        Route::get("guests/{kind}/{vmid}/trends", Needs::AUDIT_GUEST)
            .summary("The trend of the need, and the recommended size")
            .elsewhere(Elsewhere::Join)
            .responds(Output::Printed("trends"), trends),
    ]
}

#[derive(Deserialize, JsonSchema)]
struct RangeQuery {
    /// The start, by default a day before the end.
    from: Option<Moment>,
    /// The end, by default now.
    to: Option<Moment>,
    /// Seconds from one value to the next, a multiple of 60.
    #[serde(default, deserialize_with = "fields::number")]
    step: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Range {
    from: Moment,
    to: Moment,
    step: Option<Duration>,
}

impl Range {
    /// The range of `query`. The default is the last day before `now`.
    fn new(query: RangeQuery, now: Moment) -> Result<Self, ApiProblem> {
        let to = query.to.unwrap_or(now).min(now);
        let day = Duration::from_secs(86_400);
        let from = query.from.unwrap_or(to - day);
        if from >= to {
            let why = "must be before `to`, and `to` must not be in the future";
            return Err(ApiProblem::field("from", why.to_owned()));
        }
        let step = query.step.map(Duration::from_secs);
        Ok(Self { from, to, step })
    }
}

/// The samples of the guest on all nodes.
async fn all_samples(call: Call, query: RangeQuery) -> ApiResult {
    let vm = call.vm()?;
    // A caller without the right to the node may read only about a managed guest.
    call.only_guest(vm).await?;
    let Range { from, to, step } = Range::new(query, clock::now())?;
    let read = move |reader: Reader| reader.part(vm, from, to, step);
    let (mut series, mut is_known) = call.shared.samples(vm, read).await?;
    // With the same step, the parts have the same time spans.
    let from = from.rfc3339();
    let to = to.rfc3339();
    let step = series.step;
    let query = format!("from={from}&to={to}&step={step}");
    let (parts, missing) = peers::ask_for_parts(&call, &query, recorded).await;
    for part in parts.iter().flatten() {
        series.add(part);
        is_known = true;
    }
    // A VM that is new has no samples yet.
    let is_managed = call.shared.state().is_ok_and(|state| state.vm(vm).is_some());
    if !is_known && !is_managed {
        return Err(no_samples(vm, &missing));
    }
    data(&FromAllNodes { data: series, missing })
}

/// The trends of the guest, from the samples of all nodes. If another agent asks for this node's part, the response has
/// the samples instead.
async fn trends(call: Call, _: NoFields) -> ApiResult {
    let vm = call.vm()?;
    // A caller without the right to the node may read only about a managed guest.
    call.only_guest(vm).await?;
    // Before the first decision the maximum is unknown. The rest of the response does not need it.
    let state = call.shared.state().ok();
    let kind = state.as_ref().and_then(|state| Some(state.vm(vm)?.kind));
    let report = state.as_ref().and_then(|state| state.report.clone());
    let most = state.map(|state| state.maximums_of(vm)).unwrap_or_default();
    let now = clock::now();
    let own = call
        .shared
        .samples(vm, move |reader| reader.trend_samples(vm, kind, now))
        .await
        .map(|own| own.assessed_as(report.as_ref().and_then(|report| report.guest(vm))));
    if peers::is_part(&call.head.headers) {
        return data(&own?);
    }

    // A VM without samples on this node can have some on other nodes.
    let mut past = match own {
        Err(problem) if problem.code == ProblemCode::NotFound => None,
        own => Some(own?),
    };
    let (parts, missing) = peers::ask_for_parts(&call, "", recorded).await;
    for part in parts.into_iter().flatten() {
        past = Some(match past.take() {
            None => part,
            Some(past) => past.with(part),
        });
    }
    let past: TrendSamples = past.ok_or_else(|| no_samples(vm, &missing))?;
    let trends = past.trends(vm, &most, now);
    data(&FromAllNodes { data: trends, missing })
}

/// The problem that no node has samples of `vm`, as far as they answered.
fn no_samples(vm: VmId, missing: &[Missing]) -> ApiProblem {
    match missing.first() {
        Some(Missing { node, why, .. }) => unavailable(&format!(
            "there are no samples of guest {vm} on this node, and {node} does not answer: {why}"
        )),
        None => HistoryError::NoSamples(vm).into(),
    }
}

/// The samples in the answer of another node; `None` if the guest was never there.
fn recorded<T: DeserializeOwned>(
    node: &NodeName,
    status: StatusCode,
    answer: Value,
) -> Result<Option<T>, String> {
    match status {
        StatusCode::NOT_FOUND => Ok(None),
        _ => peers::data_of(node, status, answer).map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_query_says_which_time_and_is_refused_like_a_body() {
        let now = Moment::from_millis(1_800_000_000_000);
        let read = |query: &str| Range::new(fields::from_query(Some(query))?, now);
        let day = Duration::from_secs(86_400);
        let range = |from, to, step| Ok(Range { from, to, step });
        assert_eq!(read(""), range(now - day, now, None));
        let hour = Duration::from_secs(3600);
        let query = "to=2027-01-14T08%3A00%3A00Z&step=3600";
        let to = now - day;
        assert_eq!(read(query), range(to - day, to, Some(hour)));
        for (bad, field) in [
            ("form=1", "form"),
            ("step=-1", "step"),
            ("from=yesterday", "from"),
            ("from=2030-01-01T00:00:00Z", "from"),
        ] {
            let problem = read(bad).unwrap_err();
            assert!(problem.errors.contains_key(field), "{bad}: {problem:?}");
        }
    }
}
