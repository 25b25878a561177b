//! Commands that work without the daemon. Those that make changes hold the node's lock, so that only one process
//! writes.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::{StreamExt, stream};
use tokio::time::timeout;

use super::records::{command_event, command_record};
use super::release::{Place, StoredRelease, attempt, requests};
use super::run::problem;
use super::{Context, GUESTS_AT_ONCE, LockError, NodeLock, PrepareOrder, pause, prepare};
use vm_autoscale_act::Executor;
use vm_autoscale_api::{
    ApiProblem, CommandResult, Paused, Prepared, ProblemCode, ReleaseRequested, Released, Reply,
    Resumed, Waiting,
};
use vm_autoscale_cluster::{self as cluster, AgentReport, Mounted, SharedSettings, VmFacts};
use vm_autoscale_config::LoadError;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_host::{NoAnswer, clock, pools};
use vm_autoscale_model::{
    Actor, Command, Event, EventKind, GuestKind, Mib, NodeName, PauseScope, ReleaseWarning,
    Selection, Settings, VmId, VmName, VmRef, order,
};
use vm_autoscale_notify as notify;
use vm_autoscale_observe::reduced_balloon;
use vm_autoscale_options::VmConfig;
use vm_autoscale_plans::{Refusal, Release};
use vm_autoscale_pve::{CommandLimits, Datacenter, Qm, VmList, pmxcfs};
use vm_autoscale_record::{EventLog, journal};

#[derive(Debug, thiserror::Error)]
pub(crate) enum OfflineError {
    #[error("{0}")]
    Lock(#[from] LockError),
    #[error("{0}")]
    Config(#[from] LoadError),
    #[error("{0}")]
    Failed(String),
}

pub(crate) async fn pause(
    layout: &Layout,
    scope: PauseScope,
    reason: String,
) -> Result<Paused, OfflineError> {
    let _lock = NodeLock::take(layout)?;
    let node = node(layout)?;
    let order = Command::Pause { scope, reason: reason.clone() };
    let paused = pause::begin(layout.clone(), node.clone(), scope, reason, Actor::Root).await;
    record(layout, &node, None, order, &paused.clone().map(CommandResult::Paused));
    paused.map_err(|problem| OfflineError::Failed(problem.message))
}

pub(crate) async fn resume(layout: &Layout, scope: PauseScope) -> Result<Resumed, OfflineError> {
    let _lock = NodeLock::take(layout)?;
    let node = node(layout)?;
    let resumed = pause::end(layout.clone(), scope).await;
    let order = Command::Resume { scope };
    record(layout, &node, None, order, &resumed.clone().map(CommandResult::Resumed));
    resumed.map_err(|problem| OfflineError::Failed(problem.message))
}

/// The settings for a release. If the node's own file has faults, returns the settings without this file, and a
/// warning.
pub(crate) fn settings_for_release(
    layout: &Layout,
) -> Result<(Settings, Option<ReleaseWarning>), LoadError> {
    if let Ok(loaded) = cluster::read_active_settings::<notify::Settings>(layout) {
        return Ok((loaded.settings, None));
    }
    let file = layout.config_file();
    let shared = SharedSettings::read_current(layout);
    let rest = cluster::active_settings_with::<notify::Settings>(layout, b"", &file, &shared)?;
    let why = ReleaseWarning::FaultyConfiguration(file);
    Ok((rest.loaded.settings, Some(why)))
}

pub(super) fn context(layout: &Layout, settings: Settings) -> Result<Context, OfflineError> {
    let node = node(layout)?;
    let qm = Qm::new(layout, CommandLimits::default());
    let executor = Executor::new(layout.clone(), node.clone(), qm);
    executor.record_in_notes(settings.record_in_notes);
    Ok(Context {
        layout: layout.clone(),
        files: Mounted::new(layout.clone()),
        first_account: Arc::default(),
        node,
        settings: Arc::new(settings),
        executor,
        account: None,
    })
}

/// The guest in the form that events use. The command itself reports a configuration that cannot be read.
pub(super) async fn vm_ref(executor: &Executor, vm: VmId) -> VmRef {
    let config = executor.config(vm).await.unwrap_or_default();
    VmRef { id: vm, kind: config.kind(), name: config.name, tags: config.tags }
}

/// Releases the guest `vm` of this `kind`, in one attempt. Without `force`, a release that waits for memory is
/// left to the next agent.
pub(crate) async fn release(
    _lock: &NodeLock,
    layout: &Layout,
    vm: VmId,
    kind: GuestKind,
    force: bool,
) -> Result<Reply<Released>, OfflineError> {
    let (settings, faulty) = settings_for_release(layout)?;
    let context = context(layout, settings)?;
    let about = VmRef { kind, ..vm_ref(&context.executor, vm).await };
    let released = match refusal(&context, kind, vm).await {
        Ok(Some(why)) | Err(why) => Err(ApiProblem::new(ProblemCode::Conflict, why)),
        Ok(None) => restore_or_store(&context, &about, force)
            .await
            .map_err(|why| ApiProblem::new(ProblemCode::Failed, why)),
    };
    let answer = match &released {
        Ok(Reply::Done(released)) => Ok(CommandResult::Released(released.clone())),
        Ok(Reply::Waiting(waiting)) => Ok(CommandResult::Waiting(waiting.clone())),
        Err(problem) => Err(problem.clone()),
    };
    let order =
        Command::Release { vmid: vm, order: order::Release { force, ..Default::default() } };
    record(layout, &context.node, Some(about), order, &answer);
    let mut released = released.map_err(|problem| OfflineError::Failed(problem.message))?;
    if let Reply::Done(released) = &mut released {
        released.warn(faulty);
    }
    Ok(released)
}

/// The reason why the release of `vm` does not begin, if there is one.
async fn refusal(context: &Context, kind: GuestKind, vm: VmId) -> Result<Option<String>, String> {
    // A daemon that was killed can have left a command running, or a container with a lowered soft limit.
    if context.executor.still_running().contains(&vm) {
        let why = format!("a change of {kind} {vm} is still in progress: try again in a moment");
        return Ok(Some(why));
    }
    context.executor.recover().await;
    match attempt::absence_reason(context, kind, vm).await? {
        None => attempt::nothing_to_release(context, vm).await,
        absent => Ok(absent),
    }
}

async fn restore_or_store(
    context: &Context,
    guest: &VmRef,
    force: bool,
) -> Result<Reply<Released>, String> {
    let Context { layout, node, .. } = context;
    let release = Release::new(guest.id, Actor::Root, force);
    let finished = match attempt::attempt(context, release).await {
        Ok(finished) => finished,
        Err(Refusal::Waits(wait)) => {
            let id = command_id();
            let request = StoredRelease { id, by: Actor::Root, since: clock::now(), force };
            requests::store(layout, guest.id, request).await?;
            return Ok(Reply::Waiting(Waiting {
                id,
                why: wait.sentence(),
                next_try: None,
                lacks: wait.lacks(),
                growth: wait.growth(),
            }));
        }
        Err(why) => return Err(problem(guest.id, why).message),
    };
    if let Some(what) = finished.settings {
        add(layout, node, Some(guest.clone()), EventKind::Released { what });
    }
    // Otherwise the daemon would repeat the release at its next start.
    for place in [Place::Disk, Place::Cluster] {
        let limit = pools::COMMAND_LINE.limit();
        let removed = timeout(limit, requests::remove(layout, guest.id, place)).await;
        let late = NoAnswer::Late(limit);
        removed.map_err(|_| format!("the release request cannot be removed: {late}"))??;
    }
    Ok(Reply::Done(finished.released))
}

/// Asks the agent of another node to release its guest `vm` of this `kind`.
pub(crate) async fn request_release(
    _lock: &NodeLock,
    layout: &Layout,
    vm: VmId,
    kind: GuestKind,
    force: bool,
) -> Result<ReleaseRequested, OfflineError> {
    let node = node(layout)?;
    let ordered = requests::send_to_owner(layout.clone(), vm, Actor::Root, force).await;
    let about = VmRef { id: vm, name: VmName::default(), tags: Vec::new(), kind };
    let order = Command::OrderRelease(order::RemoteRelease { vmid: vm, force });
    let answer = ordered.clone().map(CommandResult::ReleaseRequested);
    record(layout, &node, Some(about), order, &answer);
    ordered.map_err(|problem| OfflineError::Failed(problem.message))
}

/// A guest that is managed, or has sizes from an agent.
#[derive(Debug, Clone)]
pub(crate) struct ToRelease {
    pub(crate) vm: VmId,
    pub(crate) kind: GuestKind,
    pub(crate) node: NodeName,
    /// A copy must be released before its source, because the data of the source prove its origin.
    pub(crate) is_copy: bool,
}

/// The VMs of the cluster that are managed, or that have sizes from an agent. Another node can select more
/// guests than the settings of this one, so its report counts too.
///
/// # Errors
/// The settings, the shared data or the list of VMs cannot be read. Unreadable files of a single VM are no error: its
/// configuration then counts as empty, and its shared data count as a change by an agent.
pub(crate) async fn managed_or_changed(layout: &Layout) -> Result<Vec<ToRelease>, String> {
    let (settings, _) = settings_for_release(layout).map_err(|e| e.to_string())?;
    let list = VmList::read(layout).map_err(|e| e.to_string())?;
    let datacenter = Datacenter::read_for(layout, &settings.select).map_err(|e| e.to_string())?;
    let files = Mounted::new(layout.clone()).for_one_pass();
    let reports = AgentReport::read_all(&files).map_err(|e| e.to_string())?;
    let mut reports: BTreeMap<_, _> =
        reports.into_iter().filter_map(|it| Some((it.0, it.1?))).collect();
    let here = node(layout).map_err(|e| e.to_string())?;
    let reduced = reduced_vms(layout, &here).await?;
    reports.remove(&here);
    let is_reported = |vm: VmId, node: &NodeName| {
        reports.get(node).is_some_and(|report| report.managed.contains(&vm))
    };
    let mut guests = Vec::new();
    for (vm, guest) in list.valid_guests() {
        let kind = guest.kind.unwrap_or_default();
        let node = &guest.node;
        let text = pmxcfs::read_vm_config(layout, node, vm).ok().flatten();
        let text = text.unwrap_or_default();
        let config = VmConfig::parse(&text);
        // Unreadable shared data also mean that an agent has changed the VM.
        let was_changed = !matches!(VmFacts::find(&files, node, vm, &text), Ok(None));
        let is_copy = was_changed && matches!(VmFacts::read(&files, vm), Ok(None));
        if was_changed
            || reduced.contains_key(&vm)
            || is_reported(vm, node) && !config.template
            || settings.selection(&datacenter.candidate(vm, &config)) != Selection::No
        {
            guests.push(ToRelease { vm, kind, node: node.clone(), is_copy });
        }
    }
    Ok(guests)
}

/// The VMs of `node` whose balloon leaves them less than their configuration says, with that size. Only QEMU knows of reclaimed memory.
pub(crate) async fn reduced_vms(
    layout: &Layout,
    node: &NodeName,
) -> Result<BTreeMap<VmId, Mib>, String> {
    let list = VmList::read(layout).map_err(|e| e.to_string())?;
    let mut queries = tokio::task::JoinSet::new();
    for (vm, _) in list.valid_guests().filter(|(_, guest)| guest.node == *node) {
        let Ok(Some(text)) = pmxcfs::read_vm_config(layout, node, vm) else {
            continue;
        };
        let layout = layout.clone();
        queries.spawn(async move {
            reduced_balloon(&layout, vm, &VmConfig::parse(&text)).await.map(|has| (vm, has))
        });
    }
    Ok(queries.join_all().await.into_iter().flatten().collect())
}

/// Those of [`reduced_vms`] that no release has ended. The balloon of a released VM can still be on its way up.
pub(crate) async fn still_reduced_vms(
    layout: &Layout,
    node: &NodeName,
) -> Result<BTreeMap<VmId, Mib>, String> {
    let files = Mounted::new(layout.clone());
    let mut reduced = reduced_vms(layout, node).await?;
    reduced.retain(|vm, _| matches!(VmFacts::read(&files, *vm), Ok(Some(_))));
    Ok(reduced)
}

/// The preview of `prepare` for each request. It changes no guest.
pub(crate) async fn show_preparations(
    layout: &Layout,
    requests: Vec<PrepareOrder>,
) -> Result<Vec<Result<Prepared, String>>, OfflineError> {
    let settings = cluster::read_active_settings::<notify::Settings>(layout)?.settings;
    let mut context = context(layout, settings)?;
    context.files = context.files.for_one_pass();
    let previews = stream::iter(requests).map(|request| prepare::prepare(&context, request, true));
    let previews = previews.buffered(GUESTS_AT_ONCE);
    Ok(previews.map(|preview| preview.map_err(|problem| problem.message)).collect().await)
}

/// Makes the settings that [`show_preparation`] shows, or takes them back if this `is_undo`.
pub(crate) async fn prepare(
    _lock: &NodeLock,
    layout: &Layout,
    order: PrepareOrder,
    is_undo: bool,
) -> Result<Prepared, OfflineError> {
    // The undo also works with a faulty configuration.
    let settings = if is_undo {
        Settings::default()
    } else {
        cluster::read_active_settings::<notify::Settings>(layout)?.settings
    };
    let context = context(layout, settings)?;
    let about = vm_ref(&context.executor, order.vm).await;
    let prepared = if is_undo {
        prepare::undo(&context, order.vm, true).await
    } else {
        prepare::prepare(&context, order, false).await
    };
    let answer = prepared.clone().map(|prepared| CommandResult::Prepared(prepared.into()));
    let order = Command::Prepare {
        vmid: order.vm,
        order: order::Prepare {
            dry_run: false,
            undo: is_undo,
            deflate_on_oom: order.deflate_on_oom,
            only_needed: order.only_needed,
        },
    };
    record(layout, &context.node, Some(about), order, &answer);
    prepared.map_err(|problem| OfflineError::Failed(problem.message))
}

fn node(layout: &Layout) -> Result<NodeName, OfflineError> {
    vm_autoscale_pve::node_name(layout).map_err(|e| OfflineError::Failed(e.to_string()))
}

pub(super) fn command_id() -> u64 {
    u64::try_from(clock::now().as_millis()).unwrap_or(0)
}

pub(super) fn record(
    layout: &Layout,
    node: &NodeName,
    vm: Option<VmRef>,
    order: Command,
    result: &Result<CommandResult, ApiProblem>,
) {
    let record = command_record(command_id(), Actor::Root, order, result);
    add(layout, node, vm, command_event(record));
}

/// Adds an event to the journal, if the caller has set up logging to it, and to the event log.
fn add(layout: &Layout, node: &NodeName, vm: Option<VmRef>, kind: EventKind) {
    let event = Event { at: clock::now(), node: node.clone(), vm, kind };
    journal::write(&event);
    // The command has already ended, and an error is already logged.
    let _ = EventLog::new(&layout.data_dir()).add(&event);
}
