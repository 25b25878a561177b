//! Connects the table of routes to axum, and converts answers and problems to HTTP responses.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::rejection::RawPathParamsRejection;
use axum::extract::{RawPathParams, Request, State};
use axum::http::header::{ALLOW, CONTENT_TYPE, SET_COOKIE};
use axum::http::{Method, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, any};
use axum::{Extension, Router};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::json;

use super::answer::{ApiProblem, ProblemCode};
use super::respond::{ApiResponse, ServerContext};
use super::routes::{ROUTES, RouteTarget};
use vm_autoscale_model::{GuestKind, sanitize};

/// The content type of an event stream.
pub(super) const EVENT_STREAM: &str = "text/event-stream";
/// The largest lengths of a path and of a method in a message, in characters.
const PATH_SHOWN: usize = 100;
const METHOD_SHOWN: usize = 20;

/// The process at the other end of the socket. Each request must carry this as an extension.
#[derive(Debug, Clone, Copy)]
pub(super) struct SocketPeer {
    /// Whether the process belongs to root.
    pub(super) is_root: bool,
}

/// The methods of one path, each with its target.
type Methods = Vec<(&'static str, RouteTarget)>;

/// The router for all routes of the API.
pub(super) fn router(shared: ServerContext) -> Router {
    let mut paths: BTreeMap<String, (GuestKind, Methods)> = BTreeMap::new();
    for (method, template, target) in ROUTES {
        for (path, kind) in paths_of(template) {
            let (_, methods) = paths.entry(path).or_insert((kind, Vec::new()));
            methods.push((method, *target));
        }
    }
    let mut router = Router::new().fallback(not_found);
    for (path, (kind, methods)) in paths {
        router = router.route(&path, endpoint(kind, methods));
    }
    router.with_state(Arc::new(shared))
}

/// The paths for a row of the table, each with the kind of guest that its `{vmid}` means, if it has one.
fn paths_of(template: &str) -> Vec<(String, GuestKind)> {
    let path = format!("/api/v1/{template}");
    let mut paths = vec![(path.replace("{kind}", "qemu"), GuestKind::Qemu)];
    if template.contains("{kind}") {
        paths.push((path.replace("{kind}", "lxc"), GuestKind::Lxc));
    } else if template == "metrics" {
        // The default path of Prometheus.
        paths.push(("/metrics".to_owned(), GuestKind::Qemu));
    }
    paths
}

/// The handler of one path. It selects the method itself, because axum would run each GET route for HEAD too.
fn endpoint(kind: GuestKind, methods: Methods) -> MethodRouter<Arc<ServerContext>> {
    any(
        move |State(shared): State<Arc<ServerContext>>,
              Extension(peer): Extension<SocketPeer>,
              parameters: Result<RawPathParams, RawPathParamsRejection>,
              request: Request| async move {
            let found = methods
                .iter()
                .find(|(method, _)| request.method() == method);
            let Some((_, target)) = found else {
                return Ok(wrong_method(request.method(), request.uri(), &methods));
            };
            let parameters =
                parameters.map_err(|e| ApiProblem::new(ProblemCode::BadRequest, e.body_text()))?;
            let vmid = parameters.iter().find(|(name, _)| *name == "vmid");
            let (route, guest) = target.route(kind, vmid.map_or("", |(_, id)| id))?;
            let answered = shared.answer(route, guest, peer.is_root, request).await;
            answered.map(ApiResponse::into_response)
        },
    )
}

async fn not_found(uri: Uri) -> ApiProblem {
    let path = sanitize(uri.path(), PATH_SHOWN);
    ApiProblem::new(ProblemCode::NotFound, format!("no route {path}"))
}

/// The response to a `method` that is not one of the `methods` of the path.
fn wrong_method(method: &Method, uri: &Uri, methods: &Methods) -> Response {
    let allowed: Vec<&str> = methods.iter().map(|(method, _)| *method).collect();
    let message = format!(
        "{} has {}, not {}",
        sanitize(uri.path(), PATH_SHOWN),
        allowed.join(" and "),
        sanitize(method.as_str(), METHOD_SHOWN)
    );
    let problem = ApiProblem::new(ProblemCode::MethodNotAllowed, message);
    ([(ALLOW, allowed.join(", "))], problem).into_response()
}

impl IntoResponse for ApiResponse {
    fn into_response(self) -> Response {
        match self {
            Self::Json(status, body) => json_response(status, body.into()),
            Self::Partial(data, missing) => {
                let body = json!({ "data": data, "missing": missing });
                json_response(StatusCode::OK, format!("{body}\n").into())
            }
            Self::Text(kind, text) => ([(CONTENT_TYPE, kind)], text).into_response(),
            Self::Stream(body) => ([(CONTENT_TYPE, EVENT_STREAM)], Body::new(body)).into_response(),
            Self::Ticket(data, ticket) => {
                // The form in which Proxmox VE's own page sets the cookie (pve-http-server, Formatter.pm:
                // create_auth_cookie).
                let ticket = utf8_percent_encode(&ticket, NON_ALPHANUMERIC);
                let cookie = format!("PVEAuthCookie={ticket}; path=/; secure; SameSite=Lax");
                let body = format!("{}\n", json!({ "data": data }));
                let response = json_response(StatusCode::OK, body.into());
                ([(SET_COOKIE, cookie)], response).into_response()
            }
        }
    }
}

impl IntoResponse for ApiProblem {
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(self.code.status());
        match (status, serde_json::to_string(&self)) {
            (Ok(status), Ok(text)) => json_response(status, (text + "\n").into()),
            _ => StatusCode::INTERNAL_SERVER_ERROR.into_response(),
        }
    }
}

fn json_response(status: StatusCode, body: Body) -> Response {
    (status, [(CONTENT_TYPE, "application/json")], body).into_response()
}
