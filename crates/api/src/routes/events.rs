//! The routes with the recorded events.

use std::path::Path;

use hyper::StatusCode;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::json;

use crate::answer::ApiProblem;
use crate::call::Call;
use crate::peers::{Dated, Verbatim};
use crate::response::{ApiResponse, ApiResult, data};
use crate::route::{Elsewhere, Needs, Output, Route};
use crate::{fields, peers, visible};
use vm_autoscale_model::{Event, Moment, VmId};
use vm_autoscale_record::events;
use vm_autoscale_record::events::Search;

/// The default number of events in a response.
const EVENTS: u64 = 50;
/// The largest number of events in a response, which limits its memory.
pub const MOST_EVENTS: u64 = 2000;

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::get("events", Needs::AUDIT_NODE)
            .summary("The last events of the node, as `vm-autoscale history` shows them")
            .responds(Output::Printed("history"), of_node),
        Route::get("guests/{kind}/{vmid}/events", Needs::AUDIT_GUEST)
            .summary("The last events of the guest on all nodes, oldest first")
            .elsewhere(Elsewhere::Join)
            .responds(Output::PrintedAndMissing("history"), of_guest),
    ]
}

#[derive(Deserialize, JsonSchema)]
struct EventQuery {
    /// Only events since then.
    from: Option<Moment>,
    /// Only events before then.
    to: Option<Moment>,
    /// The number of events, 50 by default and 2000 at most.
    #[serde(default, deserialize_with = "fields::number")]
    last: Option<u64>,
}

impl EventQuery {
    fn search(self, vm: Option<VmId>) -> Search {
        Search {
            vm,
            from: self.from,
            to: self.to,
            last: self.last.unwrap_or(EVENTS).min(MOST_EVENTS) as usize,
            ..Search::default()
        }
    }
}

async fn latest(call: &Call, search: Search) -> Result<Vec<Event>, ApiProblem> {
    let read = move |directory: &Path| events::latest(directory, &search, |_| true);
    call.shared.read(read).await
}

async fn of_node(call: Call, query: EventQuery) -> ApiResult {
    let mut search = query.search(None);
    let mut found = loop {
        let found = latest(&call, search.clone()).await?;
        let vms = found.iter().flat_map(|event| &event.vm).map(|vm| vm.id).collect();
        // The next search skips the hidden guests, so that earlier events replace theirs.
        let hidden = search.hidden.len();
        search.hidden.extend(call.hidden(vms).await?);
        if search.hidden.len() == hidden {
            break found;
        }
    };
    let viewer = call.viewer().await?;
    found.retain_mut(|event| visible::restrict_event(event, &viewer));
    data(&events::with_texts(&found))
}

async fn of_guest(call: Call, query: EventQuery) -> ApiResult {
    let vm = call.vm()?;
    let only = call.only_guest(vm).await?;
    let mut search = query.search(Some(vm));
    search.from = search.from.max(call.shared.events_from(only).await?);
    let last = search.last;
    let own = latest(&call, search).await?;

    // Merge the events from the other nodes, and keep the newest `last`.
    let query = call.head.uri.query().unwrap_or_default();
    let read = peers::data_of::<Vec<Verbatim<Dated>>>;
    let (parts, missing) = peers::ask_for_parts(&call, query, read).await;
    let mut all: Vec<_> = parts.into_iter().flatten().collect();
    let is_moved = !all.is_empty();
    for (event, with_text) in own.iter().zip(events::with_texts(&own)) {
        all.push(Verbatim::new(Dated { at: event.at }, &with_text));
    }
    if is_moved {
        all.sort_by_key(|event| event.known.at);
        all.drain(..all.len().saturating_sub(last));
    }
    if missing.is_empty() {
        return data(&all);
    }
    let body = format!("{}\n", json!({ "data": all, "missing": missing }));
    Ok(ApiResponse::Json(StatusCode::OK, body.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_has_a_bounded_number_of_events() {
        let last = |query| fields::from_query::<EventQuery>(query).unwrap().search(None).last;
        let queries = [None, Some("last=7"), Some("last=1000000")];
        assert_eq!(queries.map(last), [50, 7, 2000]);
    }
}
