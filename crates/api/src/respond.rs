//! Creates the response of each route: from the daemon's state, the history, a report or the result of a command.

mod reads;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::body::{Body, Bytes};
use http_body_util::channel::Channel;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::StatusCode;
use hyper::header::HeaderMap;
use hyper::http::request::Parts;
use serde::Serialize;
use serde_json::{Value, json};
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio::time::timeout;

use self::reads::LastBody;
use super::answer::{Answer, ApiProblem, ProblemCode, Waiting};
use super::caller::{Caller, CallerRights};
use super::client::DEADLINE;
use super::command::CommandKind;
use super::fields::{self, Range};
use super::peers::Missing;
use super::repeats::request_key;
use super::routes::{GuestInPath, Route};
use super::server::{Request, Sources, StateFeed};
use super::tenants::Allowances;
use super::{openapi, stream};
use crate::access::AccessError;
use vm_autoscale_host::clock;
use vm_autoscale_metrics::Counts;
use vm_autoscale_model::{Actor, Command, GuestKind, Moment, RequestKey, VmId};
use vm_autoscale_record::{State, VmState};

/// The largest size of a body, in bytes.
const BODY_MAX: usize = 64 << 10;
/// The time limit for receiving a body.
const BODY_WITHIN: Duration = Duration::from_secs(10);
/// The time for which a request waits for the result of its command. After that, the status is 202.
const OUTCOME_WITHIN: Duration = Duration::from_secs(60);
/// The time for which a request waits for its turn to read from the disk or to start a process.
pub(super) const TURN_WITHIN: Duration = Duration::from_secs(5);
/// The largest number of commands that wait for the daemon. The daemon receives a command within microseconds, so a
/// full queue means that it hangs.
const QUEUE: usize = 64;
/// The largest number of event streams. Half of the server's connections stay free for requests.
const STREAMS: usize = 32;
/// The largest number of concurrent processes that create reports.
const REPORTS: usize = 2;

/// A response before its conversion to HTTP.
pub(super) enum ApiResponse {
    /// A whole body, of this agent or of another one.
    Json(StatusCode, Bytes),
    /// A list without the part of some nodes.
    Partial(Vec<Value>, Vec<Missing>),
    /// A text with its type.
    Text(&'static str, String),
    /// JSON with a new ticket for the cookie.
    Ticket(Value, String),
    Stream(Channel<Bytes>),
}

/// The data that all connections share.
pub(super) struct ServerContext {
    commands: mpsc::Sender<Request>,
    pub(super) state: watch::Receiver<Option<Arc<State>>>,
    pub(super) sources: Arc<Sources>,
    /// The counters for `/metrics`.
    counts: Arc<Mutex<Counts>>,
    last_list: LastBody<Vec<VmId>>,
    last_state: LastBody<Option<BTreeSet<VmId>>>,
    /// The slots for event streams.
    pub(super) streams: Arc<Semaphore>,
    /// The slots for processes that create reports.
    reports: Semaphore,
    /// The slot for reading from the disk. There is only one, because the runtime has few threads that may block, and
    /// the tick needs them.
    reads: Arc<Semaphore>,
    /// The slot for reading the secret of a hook.
    pub(super) secrets: Arc<Semaphore>,
    pub(super) allowances: Allowances,
    next_id: AtomicU64,
}

impl ServerContext {
    /// Creates the shared data from `sources` and `state`. Also returns the receiver of the requested commands.
    pub(super) fn new(sources: Sources, state: &StateFeed) -> (Self, mpsc::Receiver<Request>) {
        let (commands, requests) = mpsc::channel(QUEUE);
        let began = u64::try_from(clock::now().as_millis()).unwrap_or(0);
        let shared = Self {
            commands,
            state: state.subscribe(),
            counts: Arc::new(Mutex::new(Counts::from_now(&sources.data))),
            sources: Arc::new(sources),
            last_list: LastBody::default(),
            last_state: LastBody::default(),
            streams: Arc::new(Semaphore::new(STREAMS)),
            reports: Semaphore::new(REPORTS),
            reads: Arc::new(Semaphore::new(1)),
            secrets: Arc::new(Semaphore::new(1)),
            allowances: Allowances::default(),
            // The first number is the present time, so that numbers do not repeat after a restart.
            next_id: AtomicU64::new(began),
        };
        (shared, requests)
    }

    /// Processes a request. `is_root`: a process of root sent it.
    pub(super) async fn answer(
        self: &Arc<Self>,
        route: Route,
        named: GuestInPath,
        is_root: bool,
        request: hyper::Request<Body>,
    ) -> Result<ApiResponse, ApiProblem> {
        let (head, sent) = request.into_parts();
        let (headers, query) = (&head.headers, head.uri.query());
        let Sources { node, access, .. } = &*self.sources;
        let caller = Caller::new(is_root, &head.method, headers)?;
        if let Some(right) = route.right(node) {
            caller.require_right(access, &right).await?;
            self.check_kind(named)?;
        }
        if let Some((_, vm)) = named
            && let Some(there) = self.other_node(&caller, headers, vm)
        {
            // Without the guest's node, the other nodes still have their part of its past.
            if route.joins_nodes() {
                return match self.pass_on(there, route, &head, Bytes::new()).await {
                    // The web service of that node answers with 503 while its agent does not run.
                    Ok(ApiResponse::Json(StatusCode::SERVICE_UNAVAILABLE, _)) | Err(_) => {
                        self.respond(route, named, caller, head, sent).await
                    }
                    answer => answer,
                };
            }
            // The other node limits the requests of this node as a whole, so only permitted ones go there.
            let sent = body(sent).await?;
            if let Route::Command(order) = route {
                let by = caller
                    .authorize_command(access, node, &order.read(&sent)?)
                    .await?;
                self.allowances.count_command(&by, Some(vm))?;
            }
            return self.pass_on(there, route, &head, sent).await;
        }
        if !route.has_query() {
            fields::no_query(query)?;
        }
        self.respond(route, named, caller, head, sent).await
    }

    /// Creates the response of `route`, which `caller` may use. Commands check their permission themselves, because it
    /// depends on their body.
    async fn respond(
        self: &Arc<Self>,
        route: Route,
        named: GuestInPath,
        caller: Caller,
        head: Parts,
        sent: Body,
    ) -> Result<ApiResponse, ApiProblem> {
        let (headers, query) = (&head.headers, head.uri.query());
        let Sources { node, access, .. } = &*self.sources;
        // A VMID can be reused, so past data are limited to the guest that the caller may see.
        let only = match route.past_of() {
            Some(vm) => self.only_guest(&caller, vm).await?,
            None => None,
        };
        match route {
            Route::Health => self.health(),
            Route::Description => description(),
            Route::Metrics => self.metrics(headers).await,
            Route::Session => data(&caller.session(access, node, fields::vm_of(query)?).await?),
            Route::Renewal => self.renewal(&caller, sent).await,
            Route::Node => self.node_state(&caller).await,
            Route::Guests => self.guests(&caller, headers, query).await,
            Route::ClusterGuests => self.cluster_guests(&caller, headers, query).await,
            Route::Recommendations => self.recommendations(&caller).await,
            Route::Guest(vm) => self.guest(vm, only).await,
            Route::AllEvents => self.events_with_texts(&caller, query).await,
            Route::Stream => {
                caller.visible(access).await?;
                stream::begin(self, headers, caller).map(ApiResponse::Stream)
            }
            Route::Events(vm) => self.events(&caller, &head, vm, only).await,
            Route::Samples(vm) => {
                let range = Range::read(query, clock::now())?;
                self.all_samples(&caller, &head, vm, range).await
            }
            Route::Trends(vm) => self.trends(&caller, &head, vm).await,
            Route::Ledger(vm) => data(&self.ledger(&caller, &head, vm, only).await?),
            Route::LedgerCsv(vm) => self.ledger_csv(&caller, &head, vm, only).await,
            Route::Hints(vm) => self.hints(vm),
            Route::Limits(vm) => self.limits(vm),
            Route::Alerts => {
                self.follow_alerts(&caller, headers, &body(sent).await?)
                    .await
            }
            Route::Hook => {
                let name = head.uri.path().rsplit('/').next().unwrap_or_default();
                self.follow_hook(name, headers, &body(sent).await?).await
            }
            Route::Report(report) => self.visible_report(&caller, report, sent).await,
            Route::Command(order) => {
                if let Caller::Nobody = caller {
                    return Err(AccessError::Login.into());
                }
                let sent = body(sent).await?;
                self.handle_command(order, named, &caller, headers, &sent)
                    .await
            }
        }
    }

    /// Renews the ticket of `caller`.
    async fn renewal(&self, caller: &Caller, sent: Body) -> Result<ApiResponse, ApiProblem> {
        fields::no_fields(&body(sent).await?)?;
        let (user, ticket) = caller.renew(&self.sources.access).await?;
        Ok(ApiResponse::Ticket(json!({ "user": user }), ticket))
    }

    /// Reads the command in the body `sent`, checks its deadline and the permission of `caller`, and has it executed.
    async fn handle_command(
        &self,
        order: CommandKind,
        named: GuestInPath,
        caller: &Caller,
        headers: &HeaderMap,
        sent: &[u8],
    ) -> Result<ApiResponse, ApiProblem> {
        let Sources { node, access, .. } = &*self.sources;
        let command = order.read(sent)?;
        check_deadline(headers, clock::now())?;
        let actor = caller.authorize_command(access, node, &command).await?;
        self.check_kind(named)?;
        let key = headers.get("idempotency-key");
        let key = key.filter(|_| matches!(command, Command::Hint { .. }));
        let key = key.map(|key| request_key(&actor, key.as_bytes(), sent));
        let rights = caller.rights_for(access, &command).await?;
        match self.submit_command(command, actor, rights, key).await {
            Err(problem) if problem.errors.contains_key("profile") => {
                Err(self.with_profiles(caller, problem).await?)
            }
            answer => answer,
        }
    }

    /// Adds the names of the profiles to `problem` if `caller` may read the configuration. The daemon's own message lacks
    /// them, because each user of the guest can read it in the history.
    async fn with_profiles(
        &self,
        caller: &Caller,
        mut problem: ApiProblem,
    ) -> Result<ApiProblem, ApiProblem> {
        if self.audits_node(caller).await?
            && let Ok(state) = self.state()
        {
            let known = state.agent.profiles.join(", ");
            problem.message += &format!("; the configuration has: {known}");
        }
        Ok(problem)
    }

    pub(super) fn state(&self) -> Result<Arc<State>, ApiProblem> {
        let state = self.state.borrow().clone();
        state.ok_or_else(ApiProblem::no_state_yet)
    }

    /// Checks that the path has the right kind for a managed guest. The caller must have permission to see the guest.
    fn check_kind(&self, named: GuestInPath) -> Result<(), ApiProblem> {
        let Some((kind, id)) = named else {
            return Ok(());
        };
        let state = self.state.borrow();
        let mut guests = state.iter().flat_map(|state| &state.vms);
        match guests.find(|guest| guest.vmid == id) {
            Some(guest) if guest.kind != kind => {
                let why = match guest.kind {
                    GuestKind::Qemu => format!("{id} is a VM: guests/qemu/{id}"),
                    GuestKind::Lxc => format!("{id} is a container: guests/lxc/{id}"),
                };
                Err(ApiProblem::new(ProblemCode::NotFound, why))
            }
            _ => Ok(()),
        }
    }

    /// The managed VMs that the caller has permission to see.
    pub(super) async fn visible(&self, caller: &Caller) -> Result<Vec<VmState>, ApiProblem> {
        let visible = caller.visible(&self.sources.access).await?;
        let is_visible =
            |vm: &&VmState| visible.as_ref().is_none_or(|seen| seen.contains(&vm.vmid));
        Ok(self
            .state()?
            .vms
            .iter()
            .filter(is_visible)
            .cloned()
            .collect())
    }

    /// The state of a managed VM.
    pub(super) fn guest_state(&self, vm: VmId) -> Result<VmState, ApiProblem> {
        let state = self.state()?;
        let guest = state.vm(vm);
        guest.cloned().ok_or_else(|| {
            ApiProblem::new(ProblemCode::NotFound, format!("guest {vm} is not managed"))
        })
    }

    /// The state of a managed VM of this node. Only the agent of its node knows the hints and limits of a VM.
    fn own_guest(&self, vm: VmId) -> Result<VmState, ApiProblem> {
        let known = self.guest_state(vm)?;
        if known.node == self.sources.node {
            return Ok(known);
        }
        let why = format!("VM {vm} is on node {}: run the command there", known.node);
        Err(ApiProblem::new(ProblemCode::Conflict, why))
    }

    /// Sends `command` to the daemon and waits for its result. A copy of a hint with the same `key` has no effect.
    pub(super) async fn submit_command(
        &self,
        command: Command,
        by: Actor,
        rights: CallerRights,
        key: Option<RequestKey>,
    ) -> Result<ApiResponse, ApiProblem> {
        // The limit on commands and the bounded queue protect the daemon's loop from a flood.
        self.allowances.count_command(&by, command.vm())?;
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let (reply, outcome) = oneshot::channel();
        let request = Request {
            id,
            command,
            by,
            rights,
            key,
            reply,
        };
        self.commands.try_send(request).map_err(|_| {
            unavailable("the agent is stopping or not responding, and accepts no commands")
        })?;
        // A command that takes longer continues in the daemon; the caller gets its id.
        match timeout(OUTCOME_WITHIN, outcome).await {
            Ok(Ok(Ok(Answer::Waiting(waiting)))) => accepted(&waiting),
            Ok(Ok(Ok(answer))) => data(&answer),
            Ok(Ok(Err(problem))) => Err(problem),
            Ok(Err(_)) => Err(unavailable(
                "the agent stopped before the command had ended",
            )),
            Err(_) => accepted(&Waiting {
                id,
                why: format!(
                    "the command has not ended within {} s",
                    OUTCOME_WITHIN.as_secs()
                ),
                next_try: None,
            }),
        }
    }
}

/// Refuses a command that was read after its deadline. Its sender has already reported that the agent does not respond.
fn check_deadline(headers: &HeaderMap, now: Moment) -> Result<(), ApiProblem> {
    let deadline = headers.get(DEADLINE).and_then(|text| text.to_str().ok());
    let deadline = deadline.and_then(|text| text.parse().ok());
    match deadline.map(Moment::from_millis) {
        Some(deadline) if now > deadline => Err(ApiProblem::new(
            ProblemCode::Timeout,
            "the command arrived after its deadline and was not run",
        )),
        _ => Ok(()),
    }
}

/// The description of the API in the OpenAPI format.
fn description() -> Result<ApiResponse, ApiProblem> {
    openapi::description()
        .map(|text| ApiResponse::Text("application/json", text))
        .map_err(|e| ApiProblem::new(ProblemCode::Failed, e.to_string()))
}

pub(super) fn unavailable(message: &str) -> ApiProblem {
    ApiProblem::new(ProblemCode::Unavailable, message)
}

pub(super) fn data(data: &impl Serialize) -> Result<ApiResponse, ApiProblem> {
    Ok(ApiResponse::Json(StatusCode::OK, encode(data)?))
}

fn accepted(waiting: &Waiting) -> Result<ApiResponse, ApiProblem> {
    Ok(ApiResponse::Json(StatusCode::ACCEPTED, encode(waiting)?))
}

/// The body of a successful response.
fn encode(data: &impl Serialize) -> Result<Bytes, ApiProblem> {
    // Without a `Value` in between, which takes ten times as long for the state of 200 VMs.
    let body = serde_json::to_string(&BTreeMap::from([("data", data)]));
    let body = body.map_err(|e| ApiProblem::new(ProblemCode::Failed, e.to_string()))?;
    Ok((body + "\n").into())
}

/// Reads the whole body, with limits on size and time.
async fn body(body: Body) -> Result<Bytes, ApiProblem> {
    match timeout(BODY_WITHIN, Limited::new(body, BODY_MAX).collect()).await {
        Ok(Ok(collected)) => Ok(collected.to_bytes()),
        Ok(Err(e)) if e.is::<LengthLimitError>() => {
            let why = format!("the body is larger than {} KiB", BODY_MAX >> 10);
            Err(ApiProblem::new(ProblemCode::TooLarge, why))
        }
        Ok(Err(e)) => Err(ApiProblem::new(ProblemCode::BadRequest, e.to_string())),
        Err(_) => {
            let why = format!("the body did not arrive within {} s", BODY_WITHIN.as_secs());
            Err(ApiProblem::new(ProblemCode::Timeout, why))
        }
    }
}
