//! Changes the owner's size of a guest, and takes that back. The caller names the size; this module decides whether the
//! guest and its node can take it.

use vm_autoscale_api::{Answer, ApiProblem, LeftOut, ProblemCode, Request, SizesSet};
use vm_autoscale_cluster::{
    Denied, HaStatus, Mounted, OwnedConfig, Resize, ResizeLimits, ResizePlan,
};
use vm_autoscale_config::{CORES, MEMORY};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_host::{NodeMemory, pools};
use vm_autoscale_model::present::detail::NOTHING_TO_SET;
use vm_autoscale_model::report::Resized;
use vm_autoscale_model::{
    Amount, CapabilityCause, Command, CpuMethod, GuestKind, Lever, MemoryMethod, Mib, OutcomeCause,
    Resource, Selection, VmId, VmSettings,
};
use vm_autoscale_observe::{Inspection, inspect, start_nodes};
use vm_autoscale_pve::Datacenter;

use super::offline::{self, OfflineError};
use super::{Context, Daemon, NodeLock, prepare, queue, records};

/// The states in which high availability moves the configuration file of a guest (pve-ha-manager: Manager.pm).
const MOVING: [&str; 4] = ["migrate", "relocate", "fence", "recovery"];
/// The largest share of a smaller size that the guest may need at the time of the command.
const MOST_NEEDED: f64 = 0.9;

pub(super) fn start(daemon: &mut dyn Daemon, request: Request, vm: VmId) {
    let (context, command) = (daemon.context(), request.command.clone());
    let work = async move {
        carry_out(&context, vm, &command)
            .await
            .map(Answer::SizesSet)
    };
    if request.command.is_dry_run() {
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
    queue::spawn_setting_options(daemon, vm, work, |daemon, result| {
        queue::finish_after_decision(daemon, request, result, |_, _| true)
    });
}

/// Runs `command` for `vm` in this process. Only a dry run works beside a daemon.
///
/// # Errors
/// A daemon runs, or the command failed.
pub(crate) async fn without_daemon(
    layout: &Layout,
    vm: VmId,
    command: Command,
) -> Result<SizesSet, OfflineError> {
    let failed = |problem: ApiProblem| OfflineError::Failed(problem.message);
    let context = offline::context(layout, offline::settings_for_release(layout)?.0)?;
    if command.is_dry_run() {
        return carry_out(&context, vm, &command).await.map_err(failed);
    }
    let _lock = NodeLock::take(layout)?;
    // A daemon that was killed can have left a command running, or a container with a lowered soft limit.
    if context.executor.still_running().contains(&vm) {
        let why = "a change of the guest is still in progress: try again in a moment";
        return Err(OfflineError::Failed(why.to_owned()));
    }
    context.executor.recover().await;
    let about = offline::vm_ref(&context.executor, vm).await;
    let set = carry_out(&context, vm, &command).await;
    let answer = set.clone().map(Answer::SizesSet);
    offline::record(layout, &context.node, Some(about), command, &answer);
    set.map_err(failed)
}

/// The orders of `command`, after a check of their sizes.
fn orders(command: &Command) -> Result<Vec<Resize>, ApiProblem> {
    let outside = |name, least: Amount, most: Amount| {
        ApiProblem::field(name, format!("expected {least} to {most}"))
    };
    match *command {
        Command::Rightsize { cpu: Some(cpu), .. } if cpu == 0 || cpu > CORES.end().floor() => {
            Err(outside("cpu", Amount::vcpus(1), (*CORES.end()).into()))
        }
        Command::Rightsize {
            memory: Some(memory),
            ..
        } if !MEMORY.contains(&memory) => Err(outside(
            "memory",
            (*MEMORY.start()).into(),
            (*MEMORY.end()).into(),
        )),
        Command::Rightsize { cpu, memory, .. } => {
            let sizes = [cpu.map(Amount::vcpus), memory.map(Amount::Memory)];
            Ok(sizes.into_iter().flatten().map(Resize::To).collect())
        }
        Command::UndoRightsize {
            resource: Some(resource),
            ..
        } => Ok(vec![Resize::Undo(resource)]),
        _ => Ok(Resource::ALL.map(Resize::Undo).to_vec()),
    }
}

/// Changes one resource after the other. An error names the change that was made before it.
async fn carry_out(context: &Context, vm: VmId, command: &Command) -> Result<SizesSet, ApiProblem> {
    let mut set = SizesSet::unchanged(vm, GuestKind::default());
    for order in orders(command)? {
        if let Err(mut problem) = resize(context, order, command.is_dry_run(), &mut set).await {
            if set.done {
                problem.message += &format!("; done before that: {}", detail(&set));
            }
            return Err(problem);
        }
    }
    Ok(set)
}

/// Carries out `order`, and adds the result to `set`.
async fn resize(
    context: &Context,
    order: Resize,
    dry_run: bool,
    set: &mut SizesSet,
) -> Result<(), ApiProblem> {
    let Context {
        layout,
        node,
        executor,
        ..
    } = context;
    let (vm, resource) = (set.vmid, order.resource());
    let failed = |why: String| ApiProblem::new(ProblemCode::Failed, why);
    let mut found = Found::read(context, vm, order).await?;
    // The agent can have replaced a pending value a moment ago.
    if !dry_run && found.needs_repair && found.busy.is_none() {
        prepare::repair(executor, vm, false).await.map_err(failed)?;
        found = Found::read(context, vm, order).await?;
    }
    set.kind = found.guest.config.kind();
    let mut leave_out = |why| set.left_out.push(LeftOut { resource, why });
    let mut plan = match found.plan.clone() {
        Ok(Some(plan)) => plan,
        Ok(None) => return Ok(()),
        Err(why) => {
            leave_out(why);
            return Ok(());
        }
    };
    let seen = inspect(layout, node, vm, &VmSettings::default(), false).await;
    let seen = seen.map_err(failed)?;
    if let Some(why) = found.obstacle(order, &plan, &seen) {
        leave_out(why);
        return Ok(());
    }
    if found.lacking(&plan).is_some() {
        plan.live.clear();
    }
    // A size that is staged and replaced was never today's size.
    let [today, _] = found.guest.sizes(resource);
    let today = today.filter(|today| *today != plan.to && matches!(order, Resize::To(_)));
    let (from, to) = (today.unwrap_or(plan.from), plan.to);
    if let (Amount::Memory(size), Ok(need)) = (to, &seen.need)
        && *need > size
    {
        let warning = format!("it needs {need} now, which is more than the owner's size of {size}");
        set.warnings.push(warning);
    }

    let mut staged = seen.running && plan.is_pending && plan.live.is_empty();
    match (dry_run, found.busy) {
        (true, None) => {}
        (true, Some(why)) => {
            let warning = format!("the command fails while {why}");
            set.warnings.retain(|it| *it != warning);
            set.warnings.push(warning);
        }
        (false, Some(why)) => {
            let why = format!("{why}; run the command again later");
            return Err(ApiProblem::new(ProblemCode::Conflict, why));
        }
        (false, None) => {
            let after = executor.resize(vm, found.guest, plan).await;
            let after =
                after.map_err(|why| failed(format!("{resource} is not set to {to}: {why}")))?;
            let [running, next] = after.sizes(resource);
            if next != Some(to) {
                return Err(failed(OutcomeCause::ConfigChanged.to_string()));
            }
            (staged, set.done) = (running != next, true);
        }
    }
    let change = Some(Resized {
        from: from.value(),
        to: to.value(),
        staged,
    });
    match resource {
        Resource::Cpu => set.cpu = change,
        Resource::Memory => set.memory = change,
    }
    Ok(())
}

/// What the files say about one order.
struct Found {
    guest: OwnedConfig,
    /// `None` if there is nothing to do. The error is the reason why the guest is left out.
    plan: Result<Option<ResizePlan>, String>,
    /// The minimum and the maximum of a managed guest, if they are sizes and not shares.
    limits: [Option<Amount>; 2],
    /// The reason why the configuration must not be written now.
    busy: Option<OutcomeCause>,
    needs_repair: bool,
    /// The memory that the node has above its reserve.
    room: Option<Mib>,
}

impl Found {
    async fn read(context: &Context, vm: VmId, order: Resize) -> Result<Self, ApiProblem> {
        let context = context.clone();
        let read = pools::PREPARE.run(move || Self::read_files(&context, vm, order));
        read.await.map_err(|why| {
            ApiProblem::new(
                ProblemCode::Unavailable,
                format!("cannot read /etc/pve: {why}"),
            )
        })?
    }

    fn read_files(context: &Context, vm: VmId, order: Resize) -> Result<Self, ApiProblem> {
        fn failed(why: impl ToString) -> ApiProblem {
            ApiProblem::new(ProblemCode::Failed, why.to_string())
        }
        let Context {
            layout,
            node,
            settings,
            ..
        } = context;
        let files = Mounted::new(layout.clone());
        let guest = OwnedConfig::read(&files, node, vm).map_err(|why| match why {
            Denied::State(OutcomeCause::LeftNode(_)) => ApiProblem::new(
                ProblemCode::Conflict,
                format!("guest {vm} has no configuration on node {node}"),
            ),
            why => failed(why),
        })?;
        let datacenter = Datacenter::read(layout).map_err(failed)?;
        let limits = match settings.selection(&datacenter.candidate(vm, &guest.config)) {
            Selection::Managed(own) => {
                let own = guest.with_limits(&files, own).map_err(failed)?;
                fixed_limits(&own, order.resource())
            }
            _ => [None; 2],
        };
        let ha = HaStatus::read(&files).map_err(failed)?;
        let bounds = ResizeLimits {
            places: start_nodes(layout, ha.manages(vm)).map_err(failed)?,
            keeps_ceiling: limits[1].is_some(),
        };
        let moving = ha.blocking_state(vm);
        let moving = moving.filter(|state| MOVING.contains(&state.as_str()));
        let locked = guest.config.lock.clone().map(OutcomeCause::Locked);
        let next_start = guest.next_start(&files, false).map_err(failed)?;
        let room = NodeMemory::read(&layout.proc()).ok().map(|memory| {
            (memory.available + memory.arc_reclaimable).saturating_sub(settings.host.reserve_memory)
        });
        Ok(Self {
            plan: guest.plan_resize(&files, order, &bounds).map_err(failed)?,
            guest,
            limits,
            busy: locked.or(moving.map(OutcomeCause::HaState)),
            needs_repair: !next_start.repairs.is_empty(),
            room,
        })
    }

    /// The memory that the node lacks for `plan`, if any.
    fn lacking(&self, plan: &ResizePlan) -> Option<Mib> {
        let Amount::Memory(to) = plan.to else {
            return None;
        };
        let more = to.saturating_sub(self.guest.owner.most_memory());
        let lacks = more.saturating_sub(self.room.unwrap_or_default());
        (lacks > Mib::ZERO).then_some(lacks)
    }

    /// The reason why the guest that was `seen` does not get the size of `plan`. An undo brings back a size that the
    /// owner has chosen, so it is refused only where it would take memory that the guest uses.
    fn obstacle(&self, order: Resize, plan: &ResizePlan, seen: &Inspection) -> Option<String> {
        let (to, is_undo) = (plan.to, matches!(order, Resize::Undo(_)));
        let sets_container = seen.kind == GuestKind::Lxc && !plan.values.is_empty();
        let lever = match to {
            Amount::Memory(_) => Lever::Limit,
            Amount::Cpu(_) if plan.values.contains_key("cores") => Lever::Cores,
            Amount::Cpu(_) => Lever::Quota,
        };
        // The error of a reading means that it is unknown whether the container runs.
        let blocked = seen.can.container.get(&lever).and_then(|it| it.obstacle());
        let blocked = blocked.filter(|why| !is_undo || matches!(why, CapabilityCause::Text(_)));
        if let Some(why) = blocked.filter(|_| sets_container) {
            return Some(why.to_string());
        }
        if let (Amount::Memory(size), Ok(need)) = (to, &seen.need) {
            let is_too_small = match is_undo {
                true => sets_container && *need >= size,
                false => to.value() < plan.from.value() && need.as_f64() > to.value() * MOST_NEEDED,
            };
            if is_too_small {
                return Some(format!(
                    "it needs {need} now, so {size} would be too little"
                ));
            }
        }
        if is_undo {
            return None;
        }
        let [min, max] = self.limits;
        let below = min
            .filter(|min| to.value() < min.value())
            .map(|it| ("min", it));
        let above = max
            .filter(|max| to.value() > max.value())
            .map(|it| ("max", it));
        if let Some((end, limit)) = below.or(above) {
            let (key, vm) = (to.resource().key(), seen.vmid);
            return Some(format!(
                "the agent would take it from {to} to its {key}.{end} of {limit}; change that first with `vm-autoscale manage {vm} --{key} MIN..MAX`"
            ));
        }
        let lacks = self.lacking(plan)?;
        Some(format!("the node lacks {lacks} for {to}"))
    }
}

/// The minimum and the maximum that the settings `own` give to `resource` as sizes.
fn fixed_limits(own: &VmSettings, resource: Resource) -> [Option<Amount>; 2] {
    match resource {
        Resource::Cpu if own.cpu.method != CpuMethod::Off => {
            [own.cpu.min, own.cpu.max].map(|it| it.map(Amount::Cpu))
        }
        Resource::Memory if own.memory.method != MemoryMethod::Off => {
            [own.memory.min, own.memory.max].map(|it| it.map(Amount::Memory))
        }
        _ => [None; 2],
    }
}

/// What the command has done, for the history.
pub(super) fn detail(set: &SizesSet) -> String {
    let changes = set.changes().map(|(resource, change)| {
        let [from, to] = [change.from, change.to].map(|size| resource.amount(size));
        match change.staged {
            true => format!("{resource} {from} → {to} at the next power cycle"),
            false => format!("{resource} {from} → {to}"),
        }
    });
    let left_out = set.left_out.iter();
    let left_out = left_out.map(|it| format!("{} left out: {}", it.resource, it.why));
    match Vec::from_iter(changes.chain(left_out)) {
        parts if parts.is_empty() => NOTHING_TO_SET.to_owned(),
        parts => parts.join("; "),
    }
}
