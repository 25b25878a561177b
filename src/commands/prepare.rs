//! Stages the settings that a VM needs to reach its limits while it runs, and takes them back.

use super::{Context, Daemon, next_start, queue, reach, records};
use vm_autoscale_act::Executor;
use vm_autoscale_api::{Answer, ApiProblem, Prepared, ProblemCode, Request};
use vm_autoscale_cluster::{self as cluster, Mounted, NextStart, OwnedConfig};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_host::pools;
use vm_autoscale_model::present::detail::NOTHING_TO_SET;
use vm_autoscale_model::{
    Actor, AdminLimits, CpuMethod, DeflateOnOom, GrowthRange, GuestKind, Limits, MemoryMethod,
    NodeName, OutcomeCause, OwnerSettings, Resource, Settings, Span, Start, VmId, VmSettings,
};
use vm_autoscale_observe::{inspect, inspect_for_owner};
use vm_autoscale_pve::advice::{deflation, terraform};
use vm_autoscale_pve::{Advice, Datacenter, Hotplug, VmConfig, read_notes, set_command};

/// The work of one `prepare`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PrepareOrder {
    pub(crate) vm: VmId,
    pub(crate) undo: bool,
    pub(crate) deflate_on_oom: bool,
    /// Whether to leave out the levers that no limit asks for.
    pub(crate) only_needed: bool,
    /// Limits of `manage` that are not stored, for a preview.
    pub(crate) limits: AdminLimits,
}

pub(super) fn start(daemon: &mut dyn Daemon, request: Request, order: PrepareOrder, dry_run: bool) {
    let (vm, is_root) = (order.vm, request.by == Actor::Root);
    if order.undo && (dry_run || order.deflate_on_oom) {
        let why = "undo cannot be combined with dry_run or deflate_on_oom";
        return queue::finish(
            daemon,
            request,
            Err(ApiProblem::new(ProblemCode::BadRequest, why)),
        );
    }
    if order.deflate_on_oom && !is_root {
        return queue::finish(daemon, request, Err(only_root(vm)));
    }
    let Context {
        layout,
        node,
        settings,
        executor,
    } = daemon.context();
    let work = async move {
        if order.undo {
            return undo(&executor, (&layout, &node), vm, is_root)
                .await
                .map(|undone| Answer::Prepared(undone.into()));
        }
        let executor = (!dry_run).then_some(&executor);
        match prepare(executor, &layout, &node, &settings, order).await {
            Ok(prepared) => Ok(Answer::Prepared(prepared.into())),
            Err(why) => Err(ApiProblem::new(ProblemCode::Failed, why)),
        }
    };
    if dry_run {
        return queue::spawn(daemon, work, |daemon, result| {
            queue::finish(daemon, request, result)
        });
    }
    let Some(request) = queue::when_free(daemon, request, vm) else {
        return;
    };
    if let Some(why) = daemon.not_quorate() {
        let problem = ApiProblem::new(ProblemCode::Unavailable, why);
        return queue::finish(daemon, request, Err(problem));
    }
    records::record_start(daemon, &request);
    queue::spawn_setting_options(daemon, vm, work, |daemon, result| match &result {
        Ok(Answer::Prepared(prepared)) if prepared.done => {
            queue::finish_after_decision(daemon, request, result, |_, _| true)
        }
        _ => queue::finish(daemon, request, result),
    });
}

/// Proxmox VE lets no other user and no API token change `args` (API2/Qemu.pm: check_vm_modify_config_perm).
fn only_root(vm: VmId) -> ApiProblem {
    let why = format!(
        "only root@pam can change args of VM {vm}, which deflate-on-oom is part of; ask root to run the command"
    );
    ApiProblem::new(ProblemCode::Forbidden, why)
}

/// Returns the settings that a guest needs to grow while it runs. `executor` makes them; without an executor they are only
/// shown.
///
/// # Errors
/// The guest is not on this node or cannot be read, or `qm` failed. The error is a sentence for the user.
pub(super) async fn prepare(
    executor: Option<&Executor>,
    layout: &Layout,
    node: &NodeName,
    settings: &Settings,
    order: PrepareOrder,
) -> Result<Prepared, String> {
    let vm = order.vm;
    if let Some(executor) = executor {
        repair(executor, vm, false).await?;
    }
    let (own, guest, fails_over, next_start) = read_shared(layout, node, settings, order).await?;
    let notes = read_notes(&guest.text).unwrap_or_default();
    if guest.config.kind() == GuestKind::Lxc {
        let growth = growth_of_container(&own, &guest.owner);
        return Ok(Prepared {
            growth,
            reach: reach::of_container(growth, &own, &guest.owner),
            terraform: terraform::lines(&guest.config, &notes),
            ..unchanged(vm, &guest.config)
        });
    }
    let own = match order.only_needed {
        true => without_spare_levers(own, &guest, settings),
        false => own,
    };
    let found = inspect_for_owner(layout, node, vm, &own, Some(guest.owner), fails_over).await?;
    let reach = reach::of_vm(&found, &own, &guest.owner);
    let mut advice = found.advice;
    let mut next = advice.applied_to(&guest.config.next_of_owner(&guest.owner));
    let deflate_on_oom = offer_deflation(&mut next, &mut advice, order.deflate_on_oom);

    // A size that the agent has set stays as it is, so `qm` does not get its option.
    let staged = advice.settings();
    let has_new_modules =
        next.hotplug.contains(&Hotplug::Memory) && !guest.config.hotplug.contains(&Hotplug::Memory);
    advice
        .lines
        .retain(|line| guest.set_by_agent(&line.setting.option).is_none());
    let set = advice.settings();
    let mut prepared = Prepared {
        command: (!set.is_empty()).then(|| set_command(vm, &set)),
        set,
        reasons: advice.lines.into_iter().map(|line| line.why).collect(),
        not_advised: advice.not_advised,
        not_known: advice.not_known,
        costs: advice.costs,
        warnings: next_start.sentences(vm),
        start: advice.start,
        growth: advice.growth,
        reach,
        deflate_on_oom,
        terraform: terraform::lines(&next, &notes),
        ..unchanged(vm, &guest.config)
    };

    prepared.reach.needs_prepare = prepared.has_changes();

    // Set the options, then read back which of them wait for a power cycle.
    if let Some(executor) = executor
        && prepared.has_changes()
    {
        executor
            .stage(vm, guest, &staged, deflate_on_oom == DeflateOnOom::Added)
            .await?;
        // In a stopped VM, memory hotplug is active at once, and does not show that the guest has never had it.
        repair(executor, vm, has_new_modules).await?;
        (prepared.done, prepared.reach.needs_prepare) = (true, false);
        prepared.warnings = read_shared(layout, node, settings, order)
            .await?
            .3
            .sentences(vm);
        let unread =
            |why| format!("VM {vm} is prepared, but the pending options are unknown: {why}");
        prepared.pending = executor.config(vm).await.map_err(unread)?.pending;
    }
    Ok(prepared)
}

pub(super) async fn repair(
    executor: &Executor,
    vm: VmId,
    doubts_modules: bool,
) -> Result<(), String> {
    let repairs = executor.repair_next_start(vm, doubts_modules).await?;
    next_start::log(vm, &repairs);
    Ok(())
}

/// Switches off the method of each resource for which the VM has no lever, and whose settings `own` ask for no change.
fn without_spare_levers(
    mut own: VmSettings,
    guest: &OwnedConfig,
    settings: &Settings,
) -> VmSettings {
    let next = guest.config.next_of_owner(&guest.owner);
    let owner = next.owner_settings();
    let sized = own.for_guest(&owner).into_owned();
    let is_needed = |resource| {
        sized.demands_lever(resource, &owner) || sized.shrinks_always(resource, &settings.ledger)
    };
    let has_spare_cores = Some(Limits::widest(&sized, &owner).cpu_max) > owner.cpu_size();
    if !next.hotplug.contains(&Hotplug::Cpu) && !has_spare_cores && !is_needed(Resource::Cpu) {
        own.cpu.method = CpuMethod::Off;
    }
    if !next.has_balloon() && !is_needed(Resource::Memory) {
        own.memory.method = MemoryMethod::Off;
    }
    own
}

/// Takes back what `prepare` has changed in `vm`. It needs no settings, so it also works with a faulty configuration.
///
/// # Errors
/// The caller may not change `args`, the VM is locked or would not start, or its files cannot be written.
pub(super) async fn undo(
    executor: &Executor,
    (layout, node): (&Layout, &NodeName),
    vm: VmId,
    is_root: bool,
) -> Result<Prepared, ApiProblem> {
    let failed = |why: OutcomeCause| ApiProblem::new(ProblemCode::Failed, why.to_string());
    let options = executor.prepared_options(vm).await.map_err(failed)?;
    if !is_root && options.iter().any(|option| option == "args") {
        return Err(only_root(vm));
    }
    let undone = match executor.config(vm).await.map_err(failed)?.kind() {
        GuestKind::Qemu => executor.undo_preparation(vm).await.map_err(failed)?,
        GuestKind::Lxc => Default::default(),
    };
    let done = !undone.restored.is_empty();
    let warning = match done {
        true => too_small_after_undo(layout, node, vm).await,
        false => None,
    };
    Ok(Prepared {
        done,
        warnings: Vec::from_iter(warning),
        undone: Some(undone),
        ..unchanged(vm, &executor.config(vm).await.map_err(failed)?)
    })
}

/// The warning about a running VM that needs more memory than it has from its next start on.
async fn too_small_after_undo(layout: &Layout, node: &NodeName, vm: VmId) -> Option<String> {
    let found = inspect(layout, node, vm, &VmSettings::default(), false)
        .await
        .ok()?;
    let (need, memory) = (found.need.ok()?, found.config.next().memory);
    (need > memory).then(|| {
        format!("the guest needs {need} now, and has at most {memory} from its next start on; `qm set {vm} --memory MIB` gives it more")
    })
}

/// What the command has done, for the history.
pub(super) fn detail(prepared: &Prepared) -> String {
    let deflation = (prepared.deflate_on_oom == DeflateOnOom::Added)
        .then(|| "added deflate-on-oom to args".to_owned());
    let undone = prepared
        .undone
        .as_ref()
        .map(|it| format!("took back {}", it.restored.join(", ")));
    let parts = [prepared.command.clone(), deflation, undone];
    match prepared.done {
        true => parts.into_iter().flatten().collect::<Vec<_>>().join("; "),
        false => NOTHING_TO_SET.to_owned(),
    }
}

fn unchanged(vmid: VmId, config: &VmConfig) -> Prepared {
    Prepared {
        vmid,
        kind: config.kind(),
        set: Vec::new(),
        reasons: Vec::new(),
        not_advised: Vec::new(),
        not_known: Vec::new(),
        costs: Vec::new(),
        warnings: Vec::new(),
        start: Start::Starts,
        command: None,
        done: false,
        pending: config.pending.clone(),
        growth: GrowthRange::default(),
        reach: Default::default(),
        deflate_on_oom: DeflateOnOom::Unavailable,
        terraform: Default::default(),
        undone: None,
    }
}

/// Adds `deflate-on-oom` to the configuration `next` if it `is_wanted`, or the reason against it to `advice`.
fn offer_deflation(next: &mut VmConfig, advice: &mut Advice, is_wanted: bool) -> DeflateOnOom {
    match deflation::obstacle(next) {
        _ if next.deflate_on_oom == Some(true) => DeflateOnOom::Present,
        _ if matches!(advice.start, Start::Refused | Start::Unknown) => DeflateOnOom::Unavailable,
        Some(why) => {
            advice
                .not_advised
                .extend(is_wanted.then(|| format!("deflate-on-oom: {why}")));
            DeflateOnOom::Unavailable
        }
        None if is_wanted => {
            next.deflate_on_oom = Some(true);
            DeflateOnOom::Added
        }
        None => DeflateOnOom::Offered,
    }
}

/// A container reaches its limits without preparation.
fn growth_of_container(own: &VmSettings, owner: &OwnerSettings) -> GrowthRange {
    fn span<T: Copy + Ord>(least: T, max: T, is_off: bool) -> Span<T> {
        let most = if is_off { least } else { max.max(least) };
        Span { least, most }
    }
    let (own, limits) = (own.for_guest(owner), Limits::widest(own, owner));
    // A quota grows only up to `cores`.
    let keeps_cpu = match owner.cores {
        Some(_) => own.cpu.method != CpuMethod::Vcpus,
        None => own.cpu.method == CpuMethod::Off,
    };
    GrowthRange {
        cpu: owner
            .cpu_size()
            .map(|size| span(size, limits.cpu_max, keeps_cpu)),
        memory: Some(span(
            owner.memory,
            limits.memory_max,
            own.memory.method != MemoryMethod::Auto,
        )),
    }
}

/// The settings that `vm` has or would have if it were managed, its configuration, whether high availability may start
/// it on another node, and the check of its next start.
async fn read_shared(
    layout: &Layout,
    node: &NodeName,
    settings: &Settings,
    PrepareOrder { vm, limits, .. }: PrepareOrder,
) -> Result<(VmSettings, OwnedConfig, bool, NextStart), String> {
    let (layout, node, settings) = (layout.clone(), node.clone(), settings.clone());
    let read = pools::PREPARE.run(move || -> Result<_, String> {
        let files = Mounted::new(layout.clone());
        let guest = OwnedConfig::read(&files, &node, vm).map_err(|why| match why {
            cluster::Denied::State(OutcomeCause::LeftNode(_)) => {
                format!("VM {vm} has no configuration on node {node}")
            }
            why => why.to_string(),
        })?;
        let datacenter = Datacenter::read(&layout).map_err(|e| e.to_string())?;
        let own = settings.after_opt_in(&datacenter.candidate(vm, &guest.config))?;
        let mut stored = guest.limits(&files).map_err(|e| e.to_string())?;
        stored.admin.update(limits);
        let own = own.with_limits(&stored);
        let own = own.for_guest(&guest.share_base(&files)).into_owned();
        let next_start = guest.next_start(&files, false).map_err(|e| e.to_string())?;
        Ok((own, guest, cluster::may_fail_over(&files, vm), next_start))
    });
    read.await
        .map_err(|e| format!("cannot read /etc/pve: {e}"))?
}
