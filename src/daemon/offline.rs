//! Commands that work without the daemon. Those that make changes hold the node's lock, so that only one process
//! writes.

use std::fs::File;

use nix::fcntl::Flock;

use super::commands::{command_event, outcome};
use super::{DaemonError, instance, pausing, prepare, release, release_requests, releases};
use vm_autoscale_act::Executor;
use vm_autoscale_api::{
    Answer, ApiProblem, Paused, Prepared, ProblemCode, ReleaseRequested, Released, Resumed,
};
use vm_autoscale_cluster::{self as cluster, Mounted, SharedSettings, Sources, VmFacts};
use vm_autoscale_config::LoadError;
use vm_autoscale_host::clock;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{
    Actor, Command, CommandRecord, Event, EventKind, GuestKind, NodeName, PauseScope,
    ReleaseWarning, Selection, Settings, VmId, VmName, VmRef,
};
use vm_autoscale_notify as notify;
use vm_autoscale_pve::{CommandLimits, Datacenter, PmxcfsError, Qm, VmConfig, VmList, pmxcfs};
use vm_autoscale_record::{EventLog, journal};

/// The lock of the node. While this value exists, this process is the only writer.
#[derive(Debug)]
pub struct NodeLock {
    _held: Flock<File>,
}

impl NodeLock {
    /// Takes the lock.
    ///
    /// # Errors
    /// A daemon or another offline command runs.
    pub fn take(layout: &Layout) -> Result<Self, DaemonError> {
        instance::lock(layout).map(|_held| Self { _held })
    }
}

/// Pauses `scope`.
///
/// # Errors
/// A daemon runs, or the pause cannot be written.
pub async fn pause(
    layout: &Layout,
    scope: PauseScope,
    reason: String,
) -> Result<Paused, DaemonError> {
    let _lock = instance::lock(layout)?;
    let node = node(layout)?;
    let order = Command::Pause {
        scope,
        reason: reason.clone(),
    };
    let paused = pausing::begin(layout.clone(), node.clone(), scope, reason, Actor::Root).await;
    record(
        layout,
        &node,
        None,
        order,
        &paused.clone().map(Answer::Paused),
    );
    paused.map_err(|problem| DaemonError::Node(problem.message))
}

/// Ends the pause of `scope`.
///
/// # Errors
/// A daemon runs, or the pause cannot be removed.
pub async fn resume(layout: &Layout, scope: PauseScope) -> Result<Resumed, DaemonError> {
    let _lock = instance::lock(layout)?;
    let node = node(layout)?;
    let resumed = pausing::end(layout.clone(), scope).await;
    let order = Command::Resume { scope };
    record(
        layout,
        &node,
        None,
        order,
        &resumed.clone().map(Answer::Resumed),
    );
    resumed.map_err(|problem| DaemonError::Node(problem.message))
}

/// The settings for a release. If the node's own file has faults, returns the settings without this file, and a
/// warning.
fn settings_for_release(layout: &Layout) -> Result<(Settings, Option<ReleaseWarning>), LoadError> {
    if let Ok(loaded) = cluster::read_active_settings::<notify::Settings>(layout) {
        return Ok((loaded.settings, None));
    }
    let (file, shared) = (layout.config_file(), SharedSettings::read_current(layout));
    let rest = cluster::active_settings_with::<notify::Settings>(layout, b"", &file, &shared)?;
    let why = ReleaseWarning::FaultyConfiguration(file);
    Ok((rest.loaded.settings, Some(why)))
}

/// The pools and registered tags. They may be unreadable if no rule of `settings` uses them.
fn datacenter(layout: &Layout, settings: &Settings) -> Result<Datacenter, PmxcfsError> {
    match settings.select.uses_membership() {
        true => Datacenter::read(layout),
        false => Ok(Datacenter::default()),
    }
}

/// Releases `vm`, in one attempt.
///
/// # Errors
/// The VM is not managed, or the attempt failed.
pub async fn release(_lock: &NodeLock, layout: &Layout, vm: VmId) -> Result<Released, DaemonError> {
    let node = node(layout)?;
    let (settings, faulty) = settings_for_release(layout)?;
    let executor = Executor::new(
        layout.clone(),
        node.clone(),
        Qm::new(layout, CommandLimits::default()),
    );
    executor.record_in_notes(settings.record_in_notes);
    // If the VM is not on this node, `nothing_to_release` reports this below.
    let here = executor.config(vm).await.ok();
    let config = here.clone().unwrap_or_default();
    let about = VmRef {
        id: vm,
        kind: config.kind(),
        name: config.name,
        tags: config.tags,
    };
    let refuse = |why: String| {
        let problem = Err(ApiProblem::new(ProblemCode::Conflict, why.clone()));
        let order = Command::Release { vmid: vm };
        record(layout, &node, Some(about.clone()), order, &problem);
        DaemonError::Node(why)
    };

    // A daemon that was killed can have left a command running, or a container with a lowered soft limit.
    if executor.still_running().contains(&vm) {
        let why = format!("a change of VM {vm} is still in progress: try again in a moment");
        return Err(refuse(why));
    }
    executor.recover().await;
    let datacenter = datacenter(layout, &settings).map_err(|e| refuse(e.to_string()))?;
    let candidate = here.as_ref().map(|config| datacenter.candidate(vm, config));
    let again = candidate.and_then(|vm| release::managed_again(&settings, &vm));
    match release::nothing_to_release(&executor, &node, &settings, vm).await {
        Ok(None) => {}
        Ok(Some(_)) if again.is_some() => {}
        Ok(Some(why)) | Err(why) => return Err(refuse(why)),
    }

    let finished = release::attempt(&executor, layout, &node, &settings, vm).await;
    let finished = finished.map(|mut finished| {
        finished.released.warn(again);
        finished.released.warn(faulty);
        finished
    });
    record_release(layout, &node, about, finished)
}

/// Records the result of a release in the history, and returns the answer of the command.
fn record_release(
    layout: &Layout,
    node: &NodeName,
    about: VmRef,
    finished: Result<release::ReleaseResult, String>,
) -> Result<Released, DaemonError> {
    let vm = about.id;
    let order = Command::Release { vmid: vm };
    match finished {
        Ok(finished) => {
            // Remove a stored request, so that the daemon does not repeat the release at its next start.
            let file = layout.releases_dir().join(format!("{vm}.json"));
            releases::remove_release_file(&file)
                .map_err(|e| DaemonError::Node(format!("{}: {e}", file.display())))?;
            if let Some(what) = finished.settings {
                let released = EventKind::Released { what };
                add(layout, node, Some(about.clone()), released);
            }
            let answer = Ok(Answer::Released(finished.released.clone()));
            record(layout, node, Some(about), order, &answer);
            Ok(finished.released)
        }
        Err(why) => {
            let problem = ApiProblem::new(ProblemCode::Failed, why.clone());
            record(layout, node, Some(about), order, &Err(problem));
            Err(DaemonError::Node(why))
        }
    }
}

/// Asks the agent of another node to release its guest `vm` of this `kind`.
///
/// # Errors
/// The request cannot be written.
pub async fn request_release(
    _lock: &NodeLock,
    layout: &Layout,
    vm: VmId,
    kind: GuestKind,
) -> Result<ReleaseRequested, DaemonError> {
    let node = node(layout)?;
    let ordered = release_requests::store_release_request(layout.clone(), vm, Actor::Root).await;
    let about = VmRef {
        id: vm,
        name: VmName::default(),
        tags: Vec::new(),
        kind,
    };
    let order = Command::OrderRelease { vmid: vm };
    let answer = ordered.clone().map(Answer::ReleaseRequested);
    record(layout, &node, Some(about), order, &answer);
    ordered.map_err(|problem| DaemonError::Node(kind.reword_about(vm, &problem.message)))
}

/// The VMs of the cluster that are managed, or that have sizes from an agent, each with the node that has it. Copies
/// come before their sources, because the data of the source prove the origin of a copy.
///
/// # Errors
/// The settings, the shared data or the list of VMs cannot be read. Unreadable files of a single VM are no error: its
/// configuration then counts as empty, and its shared data count as a change by an agent.
pub fn managed_or_changed(layout: &Layout) -> Result<Vec<(VmId, NodeName)>, String> {
    let (settings, _) = settings_for_release(layout).map_err(|e| e.to_string())?;
    let list = VmList::read(layout).map_err(|e| e.to_string())?;
    let datacenter = datacenter(layout, &settings).map_err(|e| e.to_string())?;
    let files = Mounted::new(layout.clone()).for_one_pass();
    let sources = Sources::read(&files).map_err(|e| e.to_string())?;
    let (mut copies, mut others) = (Vec::new(), Vec::new());
    for (vm, guest) in list.valid_guests() {
        let node = &guest.node;
        let text = pmxcfs::read_vm_config(layout, node, vm).ok().flatten();
        let text = text.unwrap_or_default();
        let config = VmConfig::parse(&text);
        // Unreadable shared data also mean that an agent has changed the VM.
        let was_changed = !matches!(VmFacts::find(&files, node, vm, &text), Ok(None));
        let origin = sources.origin(vm, config.created, &config.owner_settings());
        if !was_changed && origin.is_some_and(|copied| copied.is_certain) {
            copies.push((vm, node.clone()));
        } else if was_changed
            || settings.selection(&datacenter.candidate(vm, &config)) != Selection::No
        {
            others.push((vm, node.clone()));
        }
    }
    copies.extend(others);
    Ok(copies)
}

/// The reason why an agent with the settings of this node refuses to release `vm` of the node `owner`. `None` if there
/// is none, or if the settings cannot be read.
pub fn refusal(layout: &Layout, owner: &NodeName, vm: VmId) -> Option<String> {
    let (settings, _) = settings_for_release(layout).ok()?;
    let config = VmConfig::parse(&pmxcfs::read_vm_config(layout, owner, vm).ok()??);
    let datacenter = datacenter(layout, &settings).ok()?;
    release::refusal(&settings, &datacenter.candidate(vm, &config))
}

/// The settings that `prepare` would make on `vm`. This only reads data, so it needs no lock.
///
/// # Errors
/// The VM is not on this node, or cannot be read. The error is a sentence for the user.
pub async fn show_preparation(layout: &Layout, vm: VmId) -> Result<Prepared, DaemonError> {
    preparation(None, layout, &node(layout)?, vm).await
}

/// Makes the settings that [`show_preparation`] shows.
///
/// # Errors
/// A daemon runs, the VM is not on this node or cannot be read, or `qm` failed.
pub async fn prepare(layout: &Layout, vm: VmId) -> Result<Prepared, DaemonError> {
    let _lock = instance::lock(layout)?;
    let node = node(layout)?;
    let qm = Qm::new(layout, CommandLimits::default());
    let executor = Executor::new(layout.clone(), node.clone(), qm);
    let config = executor.config(vm).await.unwrap_or_default();
    let about = VmRef {
        id: vm,
        kind: config.kind(),
        name: config.name,
        tags: config.tags,
    };
    let prepared = preparation(Some(&executor), layout, &node, vm).await;
    let answer = match &prepared {
        Ok(prepared) => Ok(Answer::Prepared(prepared.clone())),
        Err(why) => Err(ApiProblem::new(ProblemCode::Failed, why.to_string())),
    };
    let order = Command::Prepare {
        vmid: vm,
        dry_run: false,
    };
    record(layout, &node, Some(about), order, &answer);
    prepared
}

async fn preparation(
    executor: Option<&Executor>,
    layout: &Layout,
    node: &NodeName,
    vm: VmId,
) -> Result<Prepared, DaemonError> {
    let settings = cluster::read_active_settings::<notify::Settings>(layout)?.settings;
    prepare::prepare(executor, layout, node, &settings, vm)
        .await
        .map_err(DaemonError::Node)
}

fn node(layout: &Layout) -> Result<NodeName, DaemonError> {
    vm_autoscale_pve::node_name(layout).map_err(|e| DaemonError::Node(e.to_string()))
}

fn record(
    layout: &Layout,
    node: &NodeName,
    vm: Option<VmRef>,
    order: Command,
    result: &Result<Answer, ApiProblem>,
) {
    let (outcome, detail) = outcome(result);
    let record = CommandRecord {
        id: u64::try_from(clock::now().as_millis()).unwrap_or(0),
        by: Actor::Root,
        order,
        outcome,
        detail,
    };
    add(layout, node, vm, command_event(record));
}

/// Adds an event to the journal, if the caller has set up logging to it, and to the history.
fn add(layout: &Layout, node: &NodeName, vm: Option<VmRef>, kind: EventKind) {
    let event = Event {
        at: clock::now(),
        node: node.clone(),
        vm,
        kind,
    };
    journal::write(&event);
    // The command has already ended, and an error is already logged.
    let _ = EventLog::new(&layout.data_dir()).add(&event);
}
