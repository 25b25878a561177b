//! The responses of the handlers, and their conversion to HTTP.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};

use axum::body::{Body, Bytes};
use axum::response::{IntoResponse, Response};
use http_body_util::channel::Channel;
use hyper::StatusCode;
use hyper::header::{CONTENT_TYPE, RETRY_AFTER, SET_COOKIE};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Serialize;

use crate::answer::{ApiProblem, CommandResult, ProblemCode};
use crate::text::Printout;
use serde_json::json;
use vm_autoscale_model::lock;
use vm_autoscale_record::State;

pub(crate) const EVENT_STREAM: &str = "text/event-stream";
pub(crate) const CSV: &str = "text/csv; charset=utf-8";

/// The seconds in `Retry-After` if another node has refused a request without naming a time.
const RETRY: u64 = 5;

pub(crate) type ApiResult = Result<ApiResponse, ApiProblem>;

/// A response before its conversion to HTTP.
pub(crate) enum ApiResponse {
    /// A whole body, of this agent or of another one.
    Json(StatusCode, Bytes),
    /// A text with its type.
    Text(&'static str, String),
    /// JSON with a new ticket for the cookie.
    Ticket(Bytes, String),
    Stream(Channel<Bytes>),
}

pub(crate) fn unavailable(message: &str) -> ApiProblem {
    ApiProblem::new(ProblemCode::Unavailable, message)
}

pub(crate) fn data(data: &impl Serialize) -> ApiResult {
    Ok(ApiResponse::Json(StatusCode::OK, encode(data)?))
}

/// The response to a command.
pub(crate) fn answered(result: &CommandResult, is_dry_run: bool) -> ApiResult {
    let status = match result {
        CommandResult::Waiting(_) => StatusCode::ACCEPTED,
        _ => StatusCode::OK,
    };
    let mut body = json!({ "data": result });
    if let Some(printout) = Printout::of(result, is_dry_run) {
        body["printout"] = json!(printout);
    }
    Ok(ApiResponse::Json(status, format!("{body}\n").into()))
}

/// The body of a successful response.
pub(crate) fn encode(data: &impl Serialize) -> Result<Bytes, ApiProblem> {
    // Without a `Value` in between, which takes ten times as long for the state of 200 VMs.
    let body = serde_json::to_string(&BTreeMap::from([("data", data)]));
    let body = body.map_err(|e| ApiProblem::new(ProblemCode::Failed, e.to_string()))?;
    Ok((body + "\n").into())
}

/// The body of the last response of one route. Most callers ask for the same part of the state after each tick, and
/// encoding it takes most of the time of such a request. `P` describes the part.
#[derive(Default)]
pub(crate) struct LastBody<P>(Mutex<(Weak<State>, P, Bytes)>);

impl<P: PartialEq> LastBody<P> {
    /// The response with `part` of `state`. `encode` is called unless the last response had the same.
    pub(crate) fn answer(
        &self,
        state: &Arc<State>,
        part: P,
        encode: impl FnOnce(&P) -> Result<Bytes, ApiProblem>,
    ) -> ApiResult {
        // A panic leaves the earlier body, which is valid.
        let mut last = lock(&self.0);
        let state = Arc::downgrade(state);
        if !last.0.ptr_eq(&state) || last.1 != part {
            let body = encode(&part)?;
            *last = (state, part, body);
        }
        Ok(ApiResponse::Json(StatusCode::OK, last.2.clone()))
    }
}

impl IntoResponse for ApiResponse {
    fn into_response(self) -> Response {
        match self {
            // The refusal of another agent arrives without its headers.
            Self::Json(StatusCode::TOO_MANY_REQUESTS, body) => {
                match serde_json::from_slice::<ApiProblem>(&body) {
                    Ok(problem) => problem.into_response(),
                    Err(e) => {
                        unavailable(&format!("the answer of the other agent: {e}")).into_response()
                    }
                }
            }
            Self::Json(status, body) => json_response(status, body.into()),
            Self::Text(kind, text) => ([(CONTENT_TYPE, kind)], text).into_response(),
            Self::Stream(body) => ([(CONTENT_TYPE, EVENT_STREAM)], Body::new(body)).into_response(),
            Self::Ticket(body, ticket) => {
                // The form in which Proxmox VE's own page sets the cookie (pve-http-server, Formatter.pm:
                // create_auth_cookie).
                let ticket = utf8_percent_encode(&ticket, NON_ALPHANUMERIC);
                let cookie = format!("PVEAuthCookie={ticket}; path=/; secure; SameSite=Lax");
                let response = json_response(StatusCode::OK, body.into());
                ([(SET_COOKIE, cookie)], response).into_response()
            }
        }
    }
}

impl IntoResponse for ApiProblem {
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(self.code.status());
        let wait = self.retry_after.or((self.code == ProblemCode::TooMany).then_some(RETRY));
        let wait = wait.map(|seconds| [(RETRY_AFTER, seconds)]);
        match (status, serde_json::to_string(&self)) {
            (Ok(status), Ok(text)) => {
                (wait, json_response(status, (text + "\n").into())).into_response()
            }
            _ => StatusCode::INTERNAL_SERVER_ERROR.into_response(),
        }
    }
}

fn json_response(status: StatusCode, body: Body) -> Response {
    (status, [(CONTENT_TYPE, "application/json")], body).into_response()
}
