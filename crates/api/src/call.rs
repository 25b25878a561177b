//! A request on its way to the handler of its route: the checks that all routes share, and what the caller may see.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes};
use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::http::request::Parts;
use hyper::{HeaderMap, Method, StatusCode};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::access::{AccessError, Right};
use crate::answer::{ApiProblem, ProblemCode};
use crate::caller::Caller;
use crate::client::DEADLINE;
use crate::context::ServerContext;
use crate::fields::NoFields;
use crate::repeats::request_key;
use crate::response::{ApiResponse, ApiResult, answered, data};
use crate::route::{Elsewhere, Handler, Needs, Route};
use crate::server::Sources;
use crate::text::released::add_undo;
use crate::{CallerRights, CommandResult, fields, peers};
use vm_autoscale_history::Guest;
use vm_autoscale_host::clock;
use vm_autoscale_model::{
    Actor, Command, GuestKind, Moment, NodeName, Subject, Viewer, VmId, order,
};

/// The largest size of a body, in bytes.
const BODY_MAX: usize = 64 << 10;
/// The time limit for receiving a body.
const BODY_WITHIN: Duration = Duration::from_secs(10);

/// A request with its sender.
pub(crate) struct Call {
    pub(crate) shared: Arc<ServerContext>,
    pub(crate) caller: Caller,
    pub(crate) head: Parts,
    /// The guest in the path.
    pub(crate) guest: Option<(GuestKind, VmId)>,
    /// The body. [`Self::answer`] reads it before the handler runs.
    pub(crate) body: Bytes,
}

impl Call {
    /// Checks the permission for `route`, and gets the response from its handler or from the node of the guest.
    pub(crate) async fn answer(mut self, route: &Route, body: Body) -> ApiResult {
        let Sources { node, access, .. } = &*self.shared.sources;
        let vm = self.guest.map(|(_, vm)| vm);
        // The permission for a command depends on its body.
        if !route.is_command()
            && let Some(right) = route.spec.needs.right(node, vm, None)
        {
            self.caller.require_right(access, &right).await?;
            self.check_kind()?;
        }
        if self.head.method != Method::GET {
            fields::from_query::<NoFields>(self.head.uri.query())?;
            if route.is_command() && matches!(self.caller, Caller::Nobody) {
                return Err(AccessError::Login.into());
            }
            self.body = read_body(body).await?;
        }
        let there = match vm {
            Some(vm) => peers::other_node(&self, vm).await,
            None => None,
        };
        match (&route.handler, there) {
            (Handler::Command(read), there) => self.command(route, read(&self)?, there).await,
            (Handler::Respond(respond), None) => respond(self).await,
            (Handler::Respond(respond), Some(there)) => {
                match peers::pass_on(&self, there, route).await {
                    // The web service of that node answers with 503 while its agent does not run.
                    Ok(ApiResponse::Json(StatusCode::SERVICE_UNAVAILABLE, _)) | Err(_)
                        if route.spec.elsewhere == Elsewhere::Join =>
                    {
                        respond(self).await
                    }
                    answer => answer,
                }
            }
        }
    }

    /// Checks the deadline of `command` and the permission for it, and has it executed here or `there`.
    async fn command(&self, route: &Route, command: Command, there: Option<NodeName>) -> ApiResult {
        let Self { shared, caller, head, .. } = self;
        check_deadline(&head.headers, clock::now())?;
        let actor = self.authorize(route.spec.needs, &command).await?;
        if let Some(there) = there {
            // The other node limits the requests of this node as a whole, so only permitted ones go there.
            shared.allowances.count_command(&actor, command.vm())?;
            return peers::pass_on(self, there, route).await;
        }
        self.check_kind()?;
        let key = head.headers.get("idempotency-key");
        let key = if matches!(command, Command::Hint { .. }) { key } else { None };
        let key = key.map(|key| request_key(&actor, key.as_bytes(), &self.body));
        let rights = caller.rights_for(&shared.sources.access, route.spec.daemon_checks).await?;
        if matches!(command, Command::Release { order, .. } if order.undo_prepare && !order.dry_run)
        {
            return self.release_and_undo(command, actor, rights).await;
        }
        match shared.submit_command(command, actor, rights, key).await {
            Err(problem) if problem.errors.contains_key("profile") => {
                Err(self.with_profiles(problem).await?)
            }
            answer => answer,
        }
    }

    /// Runs the release `command`, and then the undo of `prepare` in a VM whose release has ended.
    async fn release_and_undo(
        &self,
        command: Command,
        by: Actor,
        rights: CallerRights,
    ) -> ApiResult {
        let run = |command| self.shared.run_command(command, by.clone(), rights.clone(), None);
        let mut result = run(command).await?;
        if let CommandResult::Released(released) = &mut result
            && released.kind == GuestKind::Qemu
        {
            let undo = Command::Prepare {
                vmid: released.vmid,
                order: order::Prepare { undo: true, ..Default::default() },
            };
            let undone = match run(undo).await {
                Ok(CommandResult::Prepared(prepared)) => Ok(*prepared),
                Ok(_) => Err("the agent is still working on it".to_owned()),
                Err(problem) => Err(problem.message),
            };
            add_undo(released, undone);
        }
        answered(&result, false)
    }

    /// Checks the permission for `command`, and returns the name under which the command is recorded.
    pub(crate) async fn authorize(
        &self,
        needs: Needs,
        command: &Command,
    ) -> Result<Actor, ApiProblem> {
        let Sources { node, access, .. } = &*self.shared.sources;
        self.caller.authorize_command(access, &needs.right_to(node, command)).await
    }

    /// Adds the names of the profiles to `problem` if the caller may read the configuration. The daemon's own message lacks
    /// them, because each user of the guest can read it in the history.
    async fn with_profiles(&self, mut problem: ApiProblem) -> Result<ApiProblem, ApiProblem> {
        if self.audits_node().await?
            && let Ok(state) = self.shared.state()
        {
            let known = state.agent.profiles.join(", ");
            problem.message += &format!("; the configuration has: {known}");
        }
        Ok(problem)
    }

    /// Checks that the path has the right kind for a managed guest. The caller must have permission to see the guest.
    fn check_kind(&self) -> Result<(), ApiProblem> {
        let Some((kind, id)) = self.guest else {
            return Ok(());
        };
        let state = self.shared.state.borrow();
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

    /// The fields of the query of a GET, or else of the body.
    pub(crate) fn fields<T: DeserializeOwned + schemars::JsonSchema>(
        &self,
    ) -> Result<T, ApiProblem> {
        match self.head.method {
            Method::GET => fields::from_query(self.head.uri.query()),
            _ => fields::from_body(&self.body),
        }
    }

    /// The number of the guest in the path.
    pub(crate) fn vm(&self) -> Result<VmId, ApiProblem> {
        let vm = self.guest.map(|(_, vm)| vm);
        vm.ok_or_else(|| ApiProblem::field("vmid", "missing".to_owned()))
    }

    /// Whether the caller has a permission. An error says why this is unknown.
    pub(crate) async fn has(&self, right: &Right) -> Result<bool, ApiProblem> {
        self.caller.has(&self.shared.sources.access, right).await
    }

    /// Whether the caller may see the node: its events, and the past of guests that are gone.
    pub(crate) async fn audits_node(&self) -> Result<bool, ApiProblem> {
        self.has(&Right::on_node(&self.shared.sources.node, &["Sys.Audit"])).await
    }

    /// The only guest with the number `vm` whose past the caller may see; `None` means all of them. Proxmox VE grants
    /// permissions by number, and gives the number of a deleted guest to the next one.
    pub(crate) async fn only_guest(&self, vm: VmId) -> Result<Option<Guest>, ApiProblem> {
        if self.audits_node().await? { Ok(None) } else { self.shared.present_guest(vm).map(Some) }
    }

    /// The existing guests that the caller may see; `None` means all.
    pub(crate) async fn visible(&self) -> Result<Option<BTreeSet<VmId>>, ApiProblem> {
        self.caller.visible(&self.shared.sources.access).await
    }

    /// Whether the caller may learn the name of `pool` (pve-manager, API2/Cluster.pm: `resources`).
    pub(crate) async fn sees_pool(&self, pool: &str) -> Result<bool, ApiProblem> {
        self.has(&Right::on_pool(pool, &["Pool.Audit"])).await
    }

    /// Those of `vms` that the caller may not see.
    pub(crate) async fn hidden(&self, vms: BTreeSet<VmId>) -> Result<BTreeSet<VmId>, ApiProblem> {
        let mut hidden = BTreeSet::new();
        if let Some(visible) = self.visible().await? {
            // Proxmox VE does not list removed VMs, but the permissions on their numbers can still exist.
            for vm in vms.difference(&visible) {
                if !self.has(&Right::on_vm(*vm, &["VM.Audit"])).await? {
                    hidden.insert(*vm);
                }
            }
        }
        Ok(hidden)
    }

    /// The subjects about which the caller may read.
    pub(crate) async fn viewer(&self) -> Result<Viewer, ApiProblem> {
        let visible = self.visible().await?;
        // Proxmox VE has accepted the credential now, so its name is verified.
        if self.caller.actor() == Actor::Root {
            return Ok(Viewer::ROOT);
        }
        let Some(visible) = visible else {
            return Ok(Viewer::ROOT);
        };
        // A privilege on /vms does not suffice, because the role NoAccess on a guest or on its pool takes it away.
        let sees_all = self.has(&Right::on_all_vms(&["VM.Audit"])).await?
            && self.shared.all_guests().await.is_some_and(|all| all.is_subset(&visible));
        Ok(Viewer {
            only_guests: (!sees_all).then_some(visible),
            node: self.audits_node().await?,
            secrets: false,
        })
    }

    /// Hides the error text of a report's process from a caller who may not see all: it can quote the configuration.
    pub(crate) async fn without_quotes<T>(
        &self,
        report: Result<T, ApiProblem>,
    ) -> Result<T, ApiProblem> {
        match report {
            Err(problem) if problem.code == ProblemCode::Failed => {
                Err(if self.viewer().await?.sees(&Subject::Unknown) {
                    problem
                } else {
                    ApiProblem::new(
                        problem.code,
                        format!("the report failed; the reason is {}", Viewer::HIDDEN),
                    )
                })
            }
            other => other,
        }
    }

    /// The whole output of a command of the program. The handler must remove what the caller may not see.
    pub(crate) async fn report<T: DeserializeOwned>(
        &self,
        arguments: Vec<String>,
    ) -> Result<T, ApiProblem> {
        let report = self.shared.report(arguments, String::new()).await;
        self.without_quotes(report).await
    }

    /// The output of a command of the program, which omits what the caller may not see.
    pub(crate) async fn printed(&self, command: &[&str]) -> ApiResult {
        let viewer = format!("--viewer={}", json!(self.viewer().await?));
        let arguments = command.iter().copied().map(str::to_owned).chain([viewer]).collect();
        data(&self.shared.report::<Value>(arguments, String::new()).await?)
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

/// Reads the whole body, with limits on size and time.
async fn read_body(body: Body) -> Result<Bytes, ApiProblem> {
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
