//! `rightsize` and its undo, with the daemon and without it. [`Rightsize`] has the plans.

use vm_autoscale_api::{ApiProblem, CommandResult, ProblemCode, Request, SizesSet};
use vm_autoscale_config::{CORES, MEMORY};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{Amount, Command, Resource, VmId};
use vm_autoscale_plans::Rightsize;
use vm_autoscale_preparation::Resize;
use vm_autoscale_present::detail::NOTHING_TO_SET;

use super::offline::{self, OfflineError};
use super::run::{problem, run_command};
use super::{Context, Daemon, NodeLock, queue, records};

pub(super) fn start(daemon: &mut dyn Daemon, request: Request, vm: VmId) {
    let context = daemon.context();
    let command = request.command.clone();
    let work = async move { carry_out(&context, vm, &command).await.map(CommandResult::SizesSet) };
    if request.command.is_dry_run() {
        return queue::spawn(daemon, work, |daemon, result| queue::finish(daemon, request, result));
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
pub(crate) async fn without_daemon(
    layout: &Layout,
    vm: VmId,
    command: Command,
) -> Result<SizesSet, OfflineError> {
    let failed = |problem: ApiProblem| OfflineError::Failed(problem.message);
    let (settings, fault) = offline::settings_for_release(layout)?;
    let is_faulty = fault.is_some() && layout.config_file().exists();
    if is_faulty && matches!(command, Command::Rightsize { .. }) {
        let why = "the configuration is faulty, so exclusions and minimums are unknown: see `vm-autoscale check-config`";
        return Err(OfflineError::Failed(why.to_owned()));
    }
    let context = offline::context(layout, settings)?;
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
    let answer = set.clone().map(CommandResult::SizesSet);
    offline::record(layout, &context.node, Some(about), command, &answer);
    set.map_err(failed)
}

/// The orders of `command`, after a check of their sizes.
fn orders(command: &Command) -> Result<Vec<Resize>, ApiProblem> {
    let outside = |name, least: Amount, most: Amount| {
        ApiProblem::field(name, format!("expected {least} to {most}"))
    };
    match *command {
        Command::Rightsize { order, .. } => {
            if order.cpu.is_some_and(|cpu| cpu == 0 || cpu > CORES.end().floor()) {
                return Err(outside("cpu", Amount::vcpus(1), (*CORES.end()).into()));
            }
            if order.memory.is_some_and(|memory| !MEMORY.contains(&memory)) {
                return Err(outside("memory", (*MEMORY.start()).into(), (*MEMORY.end()).into()));
            }
            let sizes = [order.cpu.map(Amount::vcpus), order.memory.map(Amount::Memory)];
            Ok(sizes.into_iter().flatten().map(Resize::To).collect())
        }
        Command::UndoRightsize { order, .. } if let Some(resource) = order.resource => {
            Ok(vec![Resize::Undo(resource)])
        }
        _ => Ok(Resource::ALL.map(Resize::Undo).to_vec()),
    }
}

/// An error names the change that was made before it.
async fn carry_out(context: &Context, vm: VmId, command: &Command) -> Result<SizesSet, ApiProblem> {
    let mut rightsize = Rightsize::new(vm, orders(command)?, command.is_dry_run());
    let Err(why) = run_command(context, vm, &mut rightsize).await else {
        return Ok(rightsize.set);
    };
    let mut problem = problem(vm, why);
    if let Some(to) = rightsize.size_in_progress() {
        problem.message = format!("{} is not set to {to}: {}", to.resource(), problem.message);
    }
    if rightsize.set.done {
        problem.message += &format!("; done before that: {}", detail(&rightsize.set));
    }
    Err(problem)
}

/// What the command has done, for the history.
pub(super) fn detail(set: &SizesSet) -> String {
    let changes = set.changes().map(|(resource, change)| {
        let [from, to] = [change.from, change.to].map(|size| resource.amount(size));
        if change.pending {
            format!("{resource} {from} → {to} at the next power cycle")
        } else {
            format!("{resource} {from} → {to}")
        }
    });
    let left_out = set.left_out.iter();
    let left_out = left_out.map(|it| format!("{} left out: {}", it.resource, it.why));
    match changes.chain(left_out).collect::<Vec<_>>() {
        parts if parts.is_empty() => NOTHING_TO_SET.to_owned(),
        parts => parts.join("; "),
    }
}
