//! Requests that the agents of other nodes answer. The caller's own credential is passed on, so each agent checks the
//! permissions itself.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use hyper::body::Bytes;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, COOKIE, HeaderMap, HeaderName, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Method, StatusCode};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::answer::{ApiProblem, ProblemCode};
use super::caller::Caller;
use super::client::COMMAND_TIMEOUT;
use super::fields::VmFilter;
use super::past::{CSV, CSV_PATHS};
use super::respond::{ApiResponse, ServerContext, data, unavailable};
use super::routes::Route;
use vm_autoscale_model::{NodeName, VmId};
use vm_autoscale_record::VmState;

/// The time limit for the answer of another node to a query over the cluster.
const QUERY_WITHIN: Duration = Duration::from_secs(3);
/// The time limit for reading a guest from its own node. For the guest's past, that node asks all other nodes first.
const READ_WITHIN: Duration = Duration::from_secs(10);
/// Marks a request that an agent has sent. It is not passed on again.
const HOP: HeaderName = HeaderName::from_static("x-vm-autoscale-hop");
/// The value of [`HOP`] in a request that another agent passed on.
const WHOLE: &str = "whole";
/// The value of [`HOP`] in a request for the part of an answer that only this node has.
const PART: &str = "part";
/// The headers that are passed on.
const PASSED: [HeaderName; 7] = [
    COOKIE,
    AUTHORIZATION,
    CONTENT_TYPE,
    HeaderName::from_static("idempotency-key"),
    // For hooks.
    HeaderName::from_static("x-hub-signature-256"),
    HeaderName::from_static("x-signature-256"),
    HeaderName::from_static("x-timestamp"),
];

/// A request to the agent of another node.
#[derive(Debug, Clone)]
pub struct PeerRequest {
    /// The method.
    pub method: Method,
    /// The path with the query.
    pub path: String,
    /// The headers, with the caller's credential.
    pub headers: HeaderMap,
    /// The body.
    pub body: Bytes,
}

/// A result that is not there yet. An error is the reason in words.
pub type Pending<T> = Pin<Box<dyn Future<Output = Result<T, String>> + Send>>;

/// The agents of the other nodes.
pub trait Peers: Send + Sync {
    /// The names of the other nodes of the cluster.
    fn names(&self) -> Pending<Vec<NodeName>>;
    /// Sends a request to the agent of `node`. Returns the status and the body.
    fn send_request(&self, node: NodeName, request: PeerRequest) -> Pending<(StatusCode, Bytes)>;
}

/// A node without other nodes.
impl Peers for () {
    fn names(&self) -> Pending<Vec<NodeName>> {
        Box::pin(std::future::ready(Ok(Vec::new())))
    }

    fn send_request(&self, node: NodeName, _: PeerRequest) -> Pending<(StatusCode, Bytes)> {
        let unknown = format!("there is no node {node}");
        Box::pin(std::future::ready(Err(unknown)))
    }
}

/// The managed guests of all nodes.
#[derive(Debug, Serialize)]
struct ClusterVms {
    /// Each guest as reported by the agent of its node, or as known to this node if that agent did not answer.
    vms: Vec<Value>,
    missing: Vec<Missing>,
}

/// A node whose agent did not answer.
#[derive(Debug, Serialize, Deserialize, schemars::JsonSchema)]
#[schemars(rename = "MissingNode")]
pub struct Missing {
    pub(super) node: NodeName,
    pub(super) why: String,
}

impl PeerRequest {
    /// A request with the credential in `headers`, which the other agent answers as a whole.
    fn new(method: Method, path: String, headers: &HeaderMap, body: Bytes) -> Self {
        let mut passed = HeaderMap::new();
        for name in PASSED {
            for value in headers.get_all(&name) {
                passed.append(name.clone(), value.clone());
            }
        }
        passed.insert(HOP, HeaderValue::from_static(WHOLE));
        Self {
            method,
            path,
            headers: passed,
            body,
        }
    }
}

impl ServerContext {
    /// The other node that answers a request for `vm`. `None` if the guest is here or unknown, if the caller has no
    /// credential, or if another agent has passed the request on.
    pub(super) fn other_node(
        &self,
        caller: &Caller,
        headers: &HeaderMap,
        vm: VmId,
    ) -> Option<NodeName> {
        match caller {
            Caller::User(..) => self.node_of_guest(headers, vm),
            Caller::Root | Caller::Nobody => None,
        }
    }

    /// The other node that has `vm`. `None` if the guest is here or unknown, or if another agent has passed the request
    /// on.
    pub(super) fn node_of_guest(&self, headers: &HeaderMap, vm: VmId) -> Option<NodeName> {
        if is_forwarded(headers) {
            return None;
        }
        let state = self.state.borrow();
        let there = &state.as_ref()?.vm(vm)?.node;
        (*there != self.sources.node).then(|| there.clone())
    }

    /// Passes the request with `head` and `body` on to the agent of `node`.
    ///
    /// # Errors
    /// The agent does not answer.
    pub(super) async fn pass_on(
        &self,
        node: NodeName,
        route: Route,
        head: &Parts,
        body: Bytes,
    ) -> Result<ApiResponse, ApiProblem> {
        let path = head.uri.path_and_query().map_or("/", |path| path.as_str());
        let request = PeerRequest::new(head.method.clone(), path.to_owned(), &head.headers, body);
        // Commands and the checks of `doctor` start processes.
        let within = match route {
            Route::Command(_) | Route::Report(_) => COMMAND_TIMEOUT,
            _ => READ_WITHIN,
        };
        let (status, body) = self.ask_peer(node, request, within).await?;
        let is_csv = status.is_success() && head.uri.path().ends_with(CSV_PATHS);
        Ok(match is_csv {
            true => ApiResponse::Text(CSV, String::from_utf8_lossy(&body).into_owned()),
            false => ApiResponse::Json(status, body),
        })
    }

    /// Sends `body` to the route `path` of the agent of `node`, with the caller's credential.
    ///
    /// # Errors
    /// The agent does not answer.
    pub(super) async fn forward_post(
        &self,
        node: NodeName,
        path: String,
        headers: &HeaderMap,
        body: Bytes,
    ) -> Result<(StatusCode, Bytes), ApiProblem> {
        let request = PeerRequest::new(Method::POST, path, headers, body);
        self.ask_peer(node, request, COMMAND_TIMEOUT).await
    }

    async fn ask_peer(
        &self,
        node: NodeName,
        request: PeerRequest,
        within: Duration,
    ) -> Result<(StatusCode, Bytes), ApiProblem> {
        let answer = timeout(
            within,
            self.sources.peers.send_request(node.clone(), request),
        )
        .await;
        let answer = answer.unwrap_or_else(|_| Err(no_answer(within)));
        answer.map_err(|why| unavailable(&format!("the guest is on node {node}: {why}")))
    }

    /// The managed guests of all nodes that the caller may see. Each agent is asked with the credential in `headers`.
    pub(super) async fn cluster_guests(
        &self,
        caller: &Caller,
        headers: &HeaderMap,
        query: Option<&str>,
    ) -> Result<ApiResponse, ApiProblem> {
        let filter = VmFilter::read(query)?;
        let mut known = self.visible(caller).await?;
        known.retain(|vm| filter.fits(vm));
        let query = query.map_or(String::new(), |query| format!("?{query}"));
        let path = format!("/api/v1/guests{query}");
        let (parts, missing) = self.ask_all(caller, headers, path, listed_guests).await?;
        let mut vms: Vec<Value> = parts.into_iter().flatten().collect();
        add_unreported(&mut vms, &known);
        data(&ClusterVms { vms, missing })
    }

    /// Asks the agents of all other nodes for their part of `path`, with the credential in `headers`. Returns what
    /// `read` finds in the answers, and the nodes that did not answer.
    ///
    /// # Errors
    /// The names of the nodes are unknown.
    pub(super) async fn ask_all<T: Send + 'static>(
        &self,
        caller: &Caller,
        headers: &HeaderMap,
        path: String,
        read: fn(&NodeName, StatusCode, Value) -> Result<T, String>,
    ) -> Result<(Vec<T>, Vec<Missing>), ApiProblem> {
        let names = timeout(QUERY_WITHIN, self.sources.peers.names()).await;
        let names = names.unwrap_or_else(|_| Err(no_answer(QUERY_WITHIN)));
        let names = names.map_err(|why| unavailable(&format!("the nodes are unknown: {why}")))?;

        // Ask all nodes concurrently, each with its own time limit.
        let is_user = matches!(caller, Caller::User(..));
        let mut request = PeerRequest::new(Method::GET, path, headers, Bytes::new());
        (request.headers).insert(HOP, HeaderValue::from_static(PART));
        let mut asked = JoinSet::new();
        for node in names {
            let (peers, request) = (Arc::clone(&self.sources.peers), request.clone());
            asked.spawn(async move {
                let answer = async {
                    if !is_user {
                        return Err("root has no login there: use an API token".to_owned());
                    }
                    let (status, body) = peers.send_request(node.clone(), request).await?;
                    let body = serde_json::from_slice(&body);
                    let body = body.map_err(|_| format!("the answer was {status}"))?;
                    read(&node, status, body)
                };
                let answer = timeout(QUERY_WITHIN, answer).await;
                let answer = answer.unwrap_or_else(|_| Err(no_answer(QUERY_WITHIN)));
                answer.map_err(|why| Missing { node, why })
            });
        }

        let (mut parts, mut missing) = (Vec::new(), Vec::new());
        while let Some(ended) = asked.join_next().await {
            match ended {
                Ok(Ok(part)) => parts.push(part),
                Ok(Err(without)) => missing.push(without),
                Err(e) => return Err(ApiProblem::new(ProblemCode::Failed, e.to_string())),
            }
        }
        missing.sort_by(|one, other| one.node.cmp(&other.node));
        Ok((parts, missing))
    }
}

/// Whether another agent has passed the request on.
pub(super) fn is_forwarded(headers: &HeaderMap) -> bool {
    headers.contains_key(&HOP)
}

/// Whether another agent asks for the part of this node.
pub(super) fn is_part(headers: &HeaderMap) -> bool {
    headers.get(&HOP).is_some_and(|hop| hop == PART)
}

fn no_answer(within: Duration) -> String {
    format!("no answer within {} s", within.as_secs())
}

/// Takes the data out of an answer; null if there is none.
pub(super) fn take_data(answer: &mut Value) -> Value {
    let data = answer.get_mut("data").map(Value::take);
    data.unwrap_or_default()
}

/// The reason in an answer without data.
pub(super) fn refusal(status: StatusCode, answer: &Value) -> String {
    let why = answer["message"].as_str().unwrap_or("no data");
    format!("the answer was {status}: {why}")
}

/// The guests of `node` in the answer of its agent.
fn listed_guests(
    node: &NodeName,
    status: StatusCode,
    mut answer: Value,
) -> Result<Vec<Value>, String> {
    let Value::Array(mut vms) = take_data(&mut answer) else {
        return Err(refusal(status, &answer));
    };
    // Each agent reports only the guests of its own node.
    vms.retain(|vm| vm["node"] == node.as_str());
    Ok(vms)
}

/// Adds those guests of `known` that are not in `vms`, and sorts all by number.
fn add_unreported(vms: &mut Vec<Value>, known: &[VmState]) {
    for vm in known {
        if !vms.iter().any(|guest| guest["vmid"] == vm.vmid.get()) {
            vms.extend(serde_json::to_value(vm));
        }
    }
    vms.sort_by_key(|vm| vm["vmid"].as_u64());
}
