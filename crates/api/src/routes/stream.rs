//! The event stream (`text/event-stream`): each event of the history when it is written, and each decision.
//!
//! A client that sends the last received `id` as `Last-Event-ID` misses no event, even if the agent restarted.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Bytes;
use http_body_util::channel::{Channel, Sender};
use serde::Deserialize;
use serde_json::Value;
use tokio::time::timeout;

use crate::answer::{ApiProblem, ProblemCode};
use crate::call::Call;
use crate::context::ServerContext;
use crate::fields::NoFields;
use crate::response::{ApiResponse, ApiResult, EVENT_STREAM, unavailable};
use crate::route::{Needs, Output, Route};
use crate::visible;
use vm_autoscale_host::clock;
use vm_autoscale_model::{Event, Moment, Subject, Viewer, VmId};
use vm_autoscale_record::events::{self, EventCursor};

/// The interval of the comments that keep an idle connection alive.
const ALIVE: Duration = Duration::from_secs(15);
/// The time limit for sending a part. A client that does not receive it in time counts as disconnected.
const TAKES_WITHIN: Duration = Duration::from_secs(30);
/// The largest number of parts that wait for the client.
const WAITING: usize = 4;

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::get("events/stream", Needs::ByItem)
            .summary("Each event as it happens, and each decision")
            .header("Last-Event-ID", "The id of the last received event")
            .responds(Output::Document(&[EVENT_STREAM]), begin),
    ]
}

/// Starts a stream after the last event that the client received. It has only events that the caller has permission to
/// see.
async fn begin(call: Call, _: NoFields) -> ApiResult {
    // This checks the login.
    call.visible().await?;
    let shared = &call.shared;
    let last = call.head.headers.get("last-event-id").map(|id| {
        let place = id.to_str().ok().and_then(|id| id.parse::<EventCursor>().ok());
        place.ok_or_else(|| {
            ApiProblem::new(ProblemCode::BadRequest, "Last-Event-ID is not the id of an event")
        })
    });
    let last = last.transpose()?;
    let counted = shared.allowances.count_stream(&call.caller.actor())?;
    let slot = Arc::clone(&shared.streams).try_acquire_owned();
    let slot = slot.map_err(|_| unavailable("too many event streams are open"))?;
    let (out, body) = Channel::new(WAITING);
    tokio::spawn(async move {
        // The stream ends when the client disconnects or the agent stops.
        let _ = run(&call, last, out).await;
        drop((slot, counted));
    });
    Ok(ApiResponse::Stream(body))
}

async fn run(call: &Call, last: Option<EventCursor>, mut out: Sender<Bytes>) -> Option<()> {
    let shared = &call.shared;
    let began = clock::now();
    let mut state = shared.state.clone();

    // A client that reconnects resumes after its last event. A new client gets only new events.
    let mut at = match last {
        Some(place) => Some(place),
        None => shared.read(events::end).await.ok()?,
    };
    // Each part has an id, because a client that reconnects sends the last one.
    let id = |at: Option<EventCursor>| at.map_or(String::new(), |at| format!("id: {at}\n"));
    send(&mut out, format!("{}retry: 2000\n\n", id(at))).await?;

    let mut decided = None;
    loop {
        let added = shared.read(move |directory| events::since(directory, at)).await.ok()?;
        if added.lost {
            let id = id(added.end);
            send(&mut out, format!("{id}event: lost\ndata: {{}}\n\n")).await?;
        }

        let is_all = added.lines.is_empty();
        at = added.end;
        send_visible(call, began, added.lines, &mut out).await?;

        // Read on until the history has no more lines. Then wait for a new state, or send a keep-alive.
        if !is_all {
            continue;
        }
        match timeout(ALIVE, state.changed()).await {
            Err(_) => send(&mut out, ": alive\n\n".to_owned()).await?,
            Ok(changed) => {
                changed.ok()?;
                let now = state.borrow_and_update().as_ref().map(|state| state.at);
                // The state can also change without a new decision.
                if decided != now {
                    decided = now;
                    let id = id(at);
                    let tick = serde_json::json!({ "at": now });
                    send(&mut out, format!("{id}event: tick\ndata: {tick}\n\n")).await?;
                }
            }
        }
    }
}

/// Sends the events in `lines` that the caller may see. `began` is the start of the stream. `None` ends the stream.
async fn send_visible(
    call: &Call,
    began: Moment,
    lines: Vec<(EventCursor, String)>,
    out: &mut Sender<Bytes>,
) -> Option<()> {
    // The permissions are checked for each part; `Access` remembers an answer for 10 s. Without an answer the
    // stream ends, and the client reconnects.
    let visible = call.visible().await.ok()?;
    let sees_node = !lines.is_empty() && call.audits_node().await.ok()?;

    for (place, line) in lines {
        let event = serde_json::from_str::<Value>(&line).unwrap_or_default();
        let is_visible = match &event["vm"] {
            Value::Null => sees_node,
            of => visible.as_ref().is_none_or(|seen| seen.iter().any(|vm| of["id"] == vm.get())),
        };

        // An old event can be about an earlier guest with the same VMID.
        let is_visible = match Moment::deserialize(&event["at"]) {
            Ok(at) if is_visible && !sees_node && at < began => {
                is_of_present_guest(&call.shared, &event, at).await?
            }
            _ => is_visible,
        };
        // An incomplete line is not an event.
        if is_visible && let Some(kind) = event["event"].as_str() {
            let line = match (&event["vm"], &visible) {
                (Value::Null, Some(_)) => without_hidden_vms(line, &call.viewer().await.ok()?),
                _ => Some(line),
            };
            if let Some(line) = line {
                send(out, format!("id: {place}\nevent: {kind}\ndata: {line}\n\n")).await?;
            }
        }
    }
    Some(())
}

/// The event of the node in `line`, without texts about guests that `viewer` may not see. `None` if it must be left out.
fn without_hidden_vms(line: String, viewer: &Viewer) -> Option<String> {
    let Ok(event) = serde_json::from_str::<Event>(&line) else {
        return viewer.sees(&Subject::Unknown).then_some(line);
    };
    let mut limited = event.clone();
    if !visible::restrict_event(&mut limited, viewer) {
        return None;
    }
    if limited == event {
        return Some(line);
    }
    serde_json::to_string(&limited).ok()
}

/// Whether `event` from the history is about the guest that has its number now. `None` if this is unknown.
async fn is_of_present_guest(shared: &ServerContext, event: &Value, at: Moment) -> Option<bool> {
    let vm = VmId::deserialize(&event["vm"]["id"]).ok()?;
    // Before the first decision, no guest is known. The client reconnects.
    shared.state().ok()?;
    let Ok(guest) = shared.present_guest(vm) else {
        return Some(false);
    };
    Some(Some(at) >= shared.events_from(Some(guest)).await.ok()?)
}

/// Sends a part. Returns `None` if the client has disconnected or does not receive it in time.
async fn send(out: &mut Sender<Bytes>, text: String) -> Option<()> {
    timeout(TAKES_WITHIN, out.send_data(text.into())).await.ok()?.ok()
}
