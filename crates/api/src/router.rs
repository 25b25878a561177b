//! Connects the routes to axum.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::body::Bytes;
use axum::extract::rejection::RawPathParamsRejection;
use axum::extract::{RawPathParams, Request, State};
use axum::http::header::ALLOW;
use axum::http::{Method, Uri};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, any};
use axum::{Extension, Router};

use crate::answer::{ApiProblem, ProblemCode};
use crate::call::Call;
use crate::caller::Caller;
use crate::context::ServerContext;
use crate::fields;
use crate::response::ApiResponse;
use crate::route::Route;
use crate::routes::ROUTES;
use vm_autoscale_model::{GuestKind, sanitize};

/// The largest lengths of a path and of a method in a message, in characters.
const PATH_SHOWN: usize = 100;
const METHOD_SHOWN: usize = 20;

/// The process at the other end of the socket. Each request must carry this as an extension.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SocketPeer {
    /// Whether the process belongs to root.
    pub(crate) is_root: bool,
}

/// The routes of one path.
type Methods = Vec<&'static Route>;

pub(crate) fn router(shared: ServerContext) -> Router {
    let mut paths: BTreeMap<String, (GuestKind, Methods)> = BTreeMap::new();
    for route in ROUTES.iter() {
        for (path, kind) in paths_of(route.spec.path) {
            let (_, methods) = paths.entry(path).or_insert((kind, Vec::new()));
            methods.push(route);
        }
    }
    let mut router = Router::new().fallback(not_found);
    for (path, (kind, methods)) in paths {
        router = router.route(&path, endpoint(kind, methods));
    }
    router.with_state(Arc::new(shared))
}

/// The paths for the `template` of a route, each with the kind of guest that its `{vmid}` means, if it has one.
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
            let found = methods.iter().find(|route| request.method() == route.spec.method);
            let Some(route) = found else {
                return Ok(wrong_method(request.method(), request.uri(), &methods));
            };
            let parameters =
                parameters.map_err(|e| ApiProblem::new(ProblemCode::BadRequest, e.body_text()))?;
            let vmid = parameters.iter().find(|(name, _)| *name == "vmid");
            let vm = vmid.map(|(_, id)| fields::parse_vm(id)).transpose()?;
            let (head, body) = request.into_parts();
            let call = Call {
                shared,
                caller: Caller::new(peer.is_root, &head.method, &head.headers)?,
                head,
                guest: vm.map(|vm| (kind, vm)),
                body: Bytes::new(),
            };
            let answered = Box::pin(call.answer(route, body)).await;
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
    let allowed: Vec<&str> = methods.iter().map(|route| route.spec.method.as_str()).collect();
    let message = format!(
        "{} has {}, not {}",
        sanitize(uri.path(), PATH_SHOWN),
        allowed.join(" and "),
        sanitize(method.as_str(), METHOD_SHOWN)
    );
    let problem = ApiProblem::new(ProblemCode::MethodNotAllowed, message);
    ([(ALLOW, allowed.join(", "))], problem).into_response()
}
