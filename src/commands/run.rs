//! Runs a [`GuestCommand`] on this node: reads its inputs, asks for its plans, and has the executor make their steps.

use std::sync::Arc;

use super::Context;
use super::account::Commitment;
use vm_autoscale_api::{ApiProblem, ProblemCode};
use vm_autoscale_cluster::{Denied, Mounted, OwnedConfig};
use vm_autoscale_host::pools;
use vm_autoscale_model::{
    MemoryAccount, Mib, NodeName, OutcomeCause, Settings, VmId, has_excluding_tag,
};
use vm_autoscale_observe::{ContainerReadings, VmReadings};
use vm_autoscale_plans::{
    Assessment, CommandReadings, GuestCommand, Inputs, Needed, Plan, PrepareOrder, Refusal, Step,
};
use vm_autoscale_report::tagged_sizes;

/// Runs `command` for `vm` to its end. The command then has its answer, and after an error what it has done so far.
///
/// # Errors
/// The command was refused, or a step failed. Earlier steps are not reverted.
pub(super) async fn run_command<C: GuestCommand + Send + 'static>(
    context: &Context,
    vm: VmId,
    command: &mut C,
) -> Result<(), Refusal> {
    run_after_tick(context, vm, command, None).await
}

/// The same with the [`offline`](VmReadings::offline) memory of the last tick, which the command's own reading cannot show.
pub(super) async fn run_after_tick<C: GuestCommand + Send + 'static>(
    context: &Context,
    vm: VmId,
    command: &mut C,
    offline: Option<Mib>,
) -> Result<(), Refusal> {
    let mut readings = CommandReadings::default();
    let mut commitment = None;
    loop {
        let plan = next_plan(context, vm, command, offline, &mut readings, &mut commitment);
        let (guest, plan) = plan.await?;
        let guest = Arc::new(guest);
        for step in &plan.steps {
            let result = context.executor.run_step(&guest, step);
            let result = Box::pin(result).await.map_err(|why| Refusal::Failed(why.into()))?;
            for line in result.repairs.iter().filter_map(|repair| repair.report(vm)) {
                tracing::info!(VMID = vm.get(), "VM {vm}: {line}");
            }
            command.note(result);
            if matches!(step, Step::LowerBalloon(_)) {
                readings.vm = None;
            }
        }
        if plan.is_last {
            return Ok(());
        }
    }
}

/// The next plan of `command`, with the guest for which it was made. Takes the `readings` that the plan asks for, and
/// stores the `commitment` of its memory.
async fn next_plan<C: GuestCommand + Send + 'static>(
    context: &Context,
    vm: VmId,
    command: &mut C,
    offline: Option<Mib>,
    readings: &mut CommandReadings,
    commitment: &mut Option<Commitment>,
) -> Result<(OwnedConfig, Plan), Refusal> {
    // No other command gets the account until this one has committed its memory.
    let mut _turn = None;
    readings.memory = None;
    loop {
        let mut next = command.clone();
        let plan = move |inputs: &Inputs<'_, Mounted>| next.plan(inputs).map(|plan| (next, plan));
        let (guest, planned) = with_inputs(context, vm, readings.clone(), plan).await?;
        let layout = &context.layout;
        let config = &guest.config;
        match planned {
            Ok((next, plan)) => {
                if let Some((account, size)) = context.account.as_ref().zip(plan.commits) {
                    // An earlier commitment ends first.
                    *commitment = None;
                    *commitment = Some(account.commit(vm, size));
                }
                *command = next;
                return Ok((guest, plan));
            }
            Err(Refusal::Needs(Needed::Vm)) => {
                let read = VmReadings::read(layout, vm, config).await;
                readings.vm = Some(read.map(|read| VmReadings { offline, ..read }));
            }
            Err(Refusal::Needs(Needed::Container)) => {
                readings.container = Some(ContainerReadings::read(layout, vm, config).await);
            }
            Err(Refusal::Needs(Needed::Memory)) if !command.commits_memory() => {
                readings.memory = Some(context.recent_account().await);
            }
            Err(Refusal::Needs(Needed::Memory)) => {
                let account;
                (_turn, account) = context.memory_account().await;
                readings.memory = Some(account);
            }
            Err(refusal) => return Err(refusal),
        }
    }
}

/// Reads the files about `vm`, and calls `work` with them in a thread that may block.
pub(super) async fn with_inputs<T: Send + 'static>(
    context: &Context,
    vm: VmId,
    readings: CommandReadings,
    work: impl FnOnce(&Inputs<'_, Mounted>) -> T + Send + 'static,
) -> Result<(OwnedConfig, T), Refusal> {
    let files = context.files.clone();
    let node = context.node.clone();
    let settings = Arc::clone(&context.settings);
    let read = pools::PLANS.run(move || read_inputs(&files, &node, &settings, vm, &readings, work));
    read.await.map_err(|why| Refusal::Unavailable(format!("cannot read /etc/pve: {why}")))?
}

/// The blocking part of [`with_inputs`].
fn read_inputs<T>(
    files: &Mounted,
    node: &NodeName,
    settings: &Settings,
    vm: VmId,
    readings: &CommandReadings,
    work: impl FnOnce(&Inputs<'_, Mounted>) -> T,
) -> Result<(OwnedConfig, T), Refusal> {
    let layout = files.layout();
    let guest = OwnedConfig::read(files, node, vm).map_err(|why| match why {
        Denied::State(OutcomeCause::LeftNode(_)) => {
            Refusal::Conflict(format!("guest {vm} has no configuration on node {node}"))
        }
        why => why.into(),
    })?;
    let tagged = has_excluding_tag(&guest.config.tags).then_some(vm);
    let datacenter = files
        .datacenter(&settings.select)
        .map(|it| it.with_sizes(tagged_sizes(layout, tagged.as_slice())));
    let result = work(&Inputs {
        files,
        guest: &guest,
        settings,
        datacenter,
        places: files.start_nodes(node, vm),
        readings,
    });
    Ok((guest, result))
}

/// Assesses the guest `vm` with its stored limits. A container needs no `readings`, and only a ceiling needs the `account`.
/// Blocks.
pub(crate) fn assess(
    files: &Mounted,
    node: &NodeName,
    settings: &Settings,
    vm: VmId,
    readings: Option<VmReadings>,
    account: impl FnOnce() -> Result<MemoryAccount, String>,
) -> Result<Assessment, Refusal> {
    let mut readings = CommandReadings {
        vm: readings.map(Ok),
        // The account has each managed container.
        container: Some(Err(String::new())),
        ..CommandReadings::default()
    };
    let assess =
        |inputs: &Inputs<'_, Mounted>| Assessment::new(inputs, PrepareOrder::for_limits(vm));
    match read_inputs(files, node, settings, vm, &readings, assess)?.1 {
        Err(Refusal::Needs(Needed::Memory)) => readings.memory = Some(account()),
        assessed => return assessed,
    }
    read_inputs(files, node, settings, vm, &readings, assess)?.1
}

/// The answer of the API to a command for `vm` that has ended with `refusal`.
pub(super) fn problem(vm: VmId, refusal: Refusal) -> ApiProblem {
    let (code, message) = match refusal {
        Refusal::Conflict(why) => (ProblemCode::Conflict, why),
        Refusal::Unavailable(why) => (ProblemCode::Unavailable, why),
        Refusal::Failed(why) => (ProblemCode::Failed, why),
        Refusal::Waits(wait) => (ProblemCode::Conflict, wait.sentence()),
        Refusal::Needs(reading) => {
            (ProblemCode::Failed, format!("the reading {reading:?} is missing"))
        }
        Refusal::OnlyRoot => (
            ProblemCode::Forbidden,
            format!(
                "only root@pam can change args of VM {vm}, which its preparation is part of; ask root to run the command"
            ),
        ),
    };
    ApiProblem::new(code, message)
}
