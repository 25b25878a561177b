//! Requests that the agents of other nodes answer. The caller's own credential is passed on, so each agent checks the
//! permissions itself.

use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Bytes;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, COOKIE, HeaderName, HeaderValue};
use hyper::{HeaderMap, Method, StatusCode};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::answer::{ApiProblem, ProblemCode};
use crate::call::Call;
use crate::caller::Caller;
use crate::client::COMMAND_TIMEOUT;
use crate::response::{ApiResponse, ApiResult, CSV, unavailable};
use crate::route::{Elsewhere, Route};
use vm_autoscale_model::{Moment, NodeName, VmId};

/// The end of the paths whose response has this type.
const CSV_PATHS: &str = ".csv";
/// The time limit for the answer of another node to a query over the cluster.
pub(crate) const QUERY_WITHIN: Duration = Duration::from_secs(3);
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

#[derive(Debug, Clone)]
pub struct PeerRequest {
    pub method: Method,
    /// The path with the query.
    pub path: String,
    /// The headers, with the caller's credential.
    pub headers: HeaderMap,
    pub body: Bytes,
}

/// A result that is not there yet. An error is the reason in words.
pub type Pending<T> = Pin<Box<dyn Future<Output = Result<T, String>> + Send>>;

/// The agents of the other nodes.
pub trait Peers: Send + Sync {
    /// The names of the other nodes of the cluster.
    fn names(&self) -> Pending<Vec<NodeName>>;
    /// The nodes that are known to have no agent.
    fn without_agent(&self) -> Pending<Vec<NodeName>> {
        Box::pin(std::future::ready(Ok(Vec::new())))
    }
    /// The guests of all nodes, managed or not.
    fn guests(&self) -> Pending<BTreeSet<VmId>>;
    /// The node of `vm` in the cluster's list of guests; `None` if the list lacks it.
    fn node_of(&self, _vm: VmId) -> Pending<Option<NodeName>> {
        Box::pin(std::future::ready(Ok(None)))
    }
    /// Sends a request to the agent of `node`. Returns the status and the body.
    fn send_request(&self, node: NodeName, request: PeerRequest) -> Pending<(StatusCode, Bytes)>;
}

/// A node without other nodes.
impl Peers for () {
    fn names(&self) -> Pending<Vec<NodeName>> {
        Box::pin(std::future::ready(Ok(Vec::new())))
    }

    fn guests(&self) -> Pending<BTreeSet<VmId>> {
        Box::pin(std::future::ready(Err("there is no list of guests".to_owned())))
    }

    fn send_request(&self, node: NodeName, _: PeerRequest) -> Pending<(StatusCode, Bytes)> {
        let unknown = format!("there is no node {node}");
        Box::pin(std::future::ready(Err(unknown)))
    }
}

/// Data from the samples of all nodes that answered.
#[derive(Debug, Serialize, Deserialize, schemars::JsonSchema)]
pub struct FromAllNodes<T> {
    #[serde(flatten)]
    pub data: T,
    /// The nodes whose part is not in the data.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<Missing>,
}

/// An item of another agent, which can have a later version. It is passed on whole, with the keys that `T` lacks.
#[derive(Debug)]
pub(crate) struct Verbatim<T> {
    pub(crate) known: T,
    whole: Value,
}

impl<T> Verbatim<T> {
    /// An item of this agent.
    pub(crate) fn new(known: T, whole: &impl Serialize) -> Self {
        let whole = serde_json::to_value(whole).unwrap_or_default();
        Self { known, whole }
    }
}

impl<T> Serialize for Verbatim<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.whole.serialize(serializer)
    }
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for Verbatim<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let whole = Value::deserialize(deserializer)?;
        let known = T::deserialize(&whole).map_err(serde::de::Error::custom)?;
        Ok(Self { known, whole })
    }
}

/// The time of an event of any version.
#[derive(Debug, Deserialize)]
pub(crate) struct Dated {
    pub(crate) at: Moment,
}

/// A node whose agent did not answer.
#[derive(Debug, Serialize, Deserialize, schemars::JsonSchema)]
#[schemars(rename = "SilentNode")]
pub struct Missing {
    pub(crate) node: NodeName,
    pub(crate) why: String,
    /// Whether the cluster has no report of an agent on the node: it is not installed there.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) no_agent: bool,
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
        Self { method, path, headers: passed, body }
    }
}

/// The other node that answers a request for `vm`. `None` if the guest is here or unknown, if the caller has no
/// credential, or if another agent has passed the request on.
pub(crate) async fn other_node(call: &Call, vm: VmId) -> Option<NodeName> {
    match call.caller {
        Caller::User(..) => node_of_guest(call, vm).await,
        Caller::Root | Caller::Nobody => None,
    }
}

/// The other node that has `vm`. `None` if the guest is here or unknown, or if another agent has passed the request
/// on.
pub(crate) async fn node_of_guest(call: &Call, vm: VmId) -> Option<NodeName> {
    if call.head.headers.contains_key(&HOP) {
        return None;
    }
    let here = &call.shared.sources.node;
    let state = call.shared.state().ok();
    let known = state.as_ref().and_then(|it| Some(it.vm(vm)?.node.clone()));
    // The state has only the guests that the settings of this node select, but it needs no /etc/pve.
    let is_silent = state.is_some_and(|state| state.agent.figures.silent.etc_pve);
    let listed = if is_silent || known.as_ref() == Some(here) {
        None
    } else {
        call.shared.sources.peers.node_of(vm).await.ok().flatten()
    };
    listed.or(known).filter(|there| there != here)
}

/// Passes the request on to the agent of `node`.
pub(crate) async fn pass_on(call: &Call, node: NodeName, route: &Route) -> ApiResult {
    let head = &call.head;
    let body = call.body.clone();
    let path = head.uri.path_and_query().map_or("/", |path| path.as_str());
    let request = PeerRequest::new(head.method.clone(), path.to_owned(), &head.headers, body);
    let is_slow = route.is_command() || route.spec.elsewhere == Elsewhere::ForwardSlow;
    let within = if is_slow { COMMAND_TIMEOUT } else { READ_WITHIN };
    let (status, body) = ask_peer(call, node, request, within).await?;
    let is_csv = status.is_success() && head.uri.path().ends_with(CSV_PATHS);
    Ok(if is_csv {
        ApiResponse::Text(CSV, String::from_utf8_lossy(&body).into_owned())
    } else {
        ApiResponse::Json(status, body)
    })
}

/// Sends `body` to the same route of the agent of `node`, with the caller's credential.
pub(crate) async fn forward_post(
    call: &Call,
    node: NodeName,
    body: Bytes,
) -> Result<(StatusCode, Bytes), ApiProblem> {
    let path = call.head.uri.path().to_owned();
    let request = PeerRequest::new(Method::POST, path, &call.head.headers, body);
    ask_peer(call, node, request, COMMAND_TIMEOUT).await
}

async fn ask_peer(
    call: &Call,
    node: NodeName,
    request: PeerRequest,
    within: Duration,
) -> Result<(StatusCode, Bytes), ApiProblem> {
    let effect = match request.method {
        Method::GET => "",
        _ => "; the command may have taken effect",
    };
    let peers = &call.shared.sources.peers;
    let answer = timeout(within, peers.send_request(node.clone(), request)).await;
    let answer = answer.unwrap_or_else(|_| Err(no_answer(within) + effect));
    answer.map_err(|why| unavailable(&format!("the guest is on node {node}: {why}")))
}

/// Asks the agents of all other nodes for their part of `path`, with the caller's credential. Returns what
/// `read` finds in the answers, and the nodes that did not answer.
pub(crate) async fn ask_all<T: Send + 'static>(
    call: &Call,
    path: String,
    within: Duration,
    read: fn(&NodeName, StatusCode, Value) -> Result<T, String>,
) -> Result<(Vec<T>, Vec<Missing>), ApiProblem> {
    let names = timeout(QUERY_WITHIN, call.shared.sources.peers.names()).await;
    let names = names.unwrap_or_else(|_| Err(no_answer(QUERY_WITHIN)));
    let names = names.map_err(|why| unavailable(&format!("the nodes are unknown: {why}")))?;

    // Ask all nodes concurrently, each with its own time limit.
    let is_user = matches!(call.caller, Caller::User(..));
    let mut request = PeerRequest::new(Method::GET, path, &call.head.headers, Bytes::new());
    request.headers.insert(HOP, HeaderValue::from_static(PART));
    let mut asked = JoinSet::new();
    for node in names {
        let peers = Arc::clone(&call.shared.sources.peers);
        let request = request.clone();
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
            let answer = timeout(within, answer).await;
            let answer = answer.unwrap_or_else(|_| Err(no_answer(within)));
            answer.map_err(|why| Missing { node, why, no_agent: false })
        });
    }

    let mut parts = Vec::new();
    let mut missing = Vec::new();
    while let Some(ended) = asked.join_next().await {
        match ended {
            Ok(Ok(part)) => parts.push(part),
            Ok(Err(without)) => missing.push(without),
            Err(e) => return Err(ApiProblem::new(ProblemCode::Failed, e.to_string())),
        }
    }
    if !missing.is_empty()
        && let Ok(nodes) = call.shared.sources.peers.without_agent().await
    {
        for one in &mut missing {
            one.no_agent = nodes.contains(&one.node);
        }
    }
    missing.sort_by(|one, other| one.node.cmp(&other.node));
    Ok((parts, missing))
}

/// Sends the request to the other nodes, with the fields of `query`. Returns nothing if another node has
/// sent the request, because that node asks all nodes itself.
pub(crate) async fn ask_for_parts<T: Send + 'static>(
    call: &Call,
    query: &str,
    read: fn(&NodeName, StatusCode, Value) -> Result<T, String>,
) -> (Vec<T>, Vec<Missing>) {
    if is_part(&call.head.headers) {
        return (Vec::new(), Vec::new());
    }
    let path = call.head.uri.path().trim_end_matches(CSV_PATHS);
    let path = format!("{path}?{query}");
    let asked = ask_all(call, path, QUERY_WITHIN, read).await;
    // If the names of the other nodes are unknown, the response has only the part of this node.
    asked.unwrap_or_else(|problem| {
        let node = call.shared.sources.node.clone();
        let why = problem.message;
        (Vec::new(), vec![Missing { node, why, no_agent: false }])
    })
}

/// Whether another agent asks for the part of this node.
pub(crate) fn is_part(headers: &HeaderMap) -> bool {
    headers.get(&HOP).is_some_and(|hop| hop == PART)
}

fn no_answer(within: Duration) -> String {
    format!("no answer within {} s", within.as_secs())
}

/// The data in the answer of another node, or the reason why it has none.
pub(crate) fn data_of<T: DeserializeOwned>(
    _: &NodeName,
    status: StatusCode,
    answer: Value,
) -> Result<T, String> {
    T::deserialize(&answer["data"]).map_err(|_| {
        let why = answer["message"].as_str().unwrap_or("no data");
        format!("the answer was {status}: {why}")
    })
}
