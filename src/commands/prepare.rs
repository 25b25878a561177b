//! `prepare` and its undo in the daemon. [`Prepare`] and [`UndoPrepare`] have the plans.

use super::run::{problem, run_after_tick, run_command};
use super::{Context, Daemon, offline, queue, records};
use vm_autoscale_api::{ApiProblem, CommandResult, Prepared, ProblemCode, Request};
use vm_autoscale_model::{Actor, Command, DeflateOnOom, Mib, VirtioMemChange, VmId, order};
use vm_autoscale_plans::{Prepare, PrepareOrder, Refusal, UndoPrepare};
use vm_autoscale_present::detail::NOTHING_TO_SET;

pub(super) fn start(daemon: &mut dyn Daemon, request: Request, vm: VmId, order: order::Prepare) {
    let order::Prepare { dry_run, undo: is_undo, deflate_on_oom, only_needed } = order;
    let is_root = request.by == Actor::Root;
    let order =
        PrepareOrder { vm, deflate_on_oom, only_needed, limits: Default::default(), is_root };
    if is_undo && (dry_run || order.deflate_on_oom) {
        let why = "undo cannot be combined with dry_run or deflate_on_oom";
        return queue::finish(daemon, request, Err(ApiProblem::new(ProblemCode::BadRequest, why)));
    }
    if order.deflate_on_oom && !is_root {
        return queue::finish(daemon, request, Err(problem(vm, Refusal::OnlyRoot)));
    }
    let context = daemon.context();
    let work = async move {
        let prepared = if is_undo {
            undo(&context, vm, is_root).await
        } else {
            prepare(&context, order, dry_run).await
        };
        prepared.map(|prepared| CommandResult::Prepared(prepared.into()))
    };
    if dry_run {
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
    queue::spawn_setting_options(daemon, vm, work, |daemon, result| match &result {
        Ok(CommandResult::Prepared(prepared)) if prepared.done => {
            queue::finish_after_decision(daemon, request, result, |_, _| true)
        }
        _ => queue::finish(daemon, request, result),
    });
}

/// Makes the settings that a guest needs to grow while it runs, or only returns them if this `is_preview`.
pub(super) async fn prepare(
    context: &Context,
    order: PrepareOrder,
    is_preview: bool,
) -> Result<Prepared, ApiProblem> {
    let mut command = Prepare::new(order, is_preview);
    let ran = run(context, order.vm, &mut command, None).await;
    ran.map(|()| command.prepared).map_err(|why| failed(order.vm, why))
}

/// Runs `command`, and logs what its answer does not tell.
async fn run(
    context: &Context,
    vm: VmId,
    command: &mut Prepare,
    offline: Option<Mib>,
) -> Result<(), Refusal> {
    run_after_tick(context, vm, command, offline).await?;
    if let Some(undone) = command.dimms_undone {
        tracing::warn!(VMID = vm.get(), "VM {vm}: {}", undone.sentence(vm));
    }
    Ok(())
}

/// Takes back what `prepare` has changed in `vm`.
pub(super) async fn undo(
    context: &Context,
    vm: VmId,
    is_root: bool,
) -> Result<Prepared, ApiProblem> {
    let mut command = UndoPrepare::new(vm, is_root);
    let ran = run_command(context, vm, &mut command).await;
    ran.map(|()| command.prepared).map_err(|why| failed(vm, why))
}

/// The routes of `prepare` report a guest of another node and a silent /etc/pve as failures.
fn failed(vm: VmId, why: Refusal) -> ApiProblem {
    match why {
        Refusal::Conflict(why) | Refusal::Unavailable(why) => {
            ApiProblem::new(ProblemCode::Failed, why)
        }
        why => problem(vm, why),
    }
}

/// What the command has done, for the history.
pub(super) fn detail(prepared: &Prepared) -> String {
    let deflation = (prepared.deflate_on_oom == DeflateOnOom::Added)
        .then(|| "added deflate-on-oom to args".to_owned());
    let undone = prepared.undone.as_ref().map(|it| format!("took back {}", it.restored.join(", ")));
    let set = prepared.set.iter().map(|setting| {
        let (option, value) = setting.target();
        format!("{option}: {}", value.unwrap_or("default"))
    });
    let set =
        (!prepared.set.is_empty()).then(|| format!("set {}", set.collect::<Vec<_>>().join(", ")));
    let device = prepared.virtio_mem.map(|change| match change {
        VirtioMemChange::Added => "added a virtio-mem device to args".to_owned(),
        VirtioMemChange::Removed => "took the virtio-mem device out of args".to_owned(),
    });
    let slots = prepared.vcpu_slots.map(|count| format!("added {count} vCPU slots to args"));
    let parts = [set, slots, device, deflation, undone];
    if prepared.done {
        parts.into_iter().flatten().collect::<Vec<_>>().join("; ")
    } else {
        NOTHING_TO_SET.to_owned()
    }
}

/// Runs a `command` that the agent has found due. `offline` is the memory in DIMMs that the guest does not use.
pub(crate) async fn prepare_automatically(
    context: Context,
    vm: VmId,
    mut command: Prepare,
    offline: Option<Mib>,
) -> Result<Prepared, String> {
    let result = run(&context, vm, &mut command, offline).await;
    result.map(|()| command.prepared).map_err(|why| problem(vm, why).message)
}

/// Records the event of such a command.
pub(crate) fn record_automatic(daemon: &mut dyn Daemon, vm: VmId, prepared: &Prepared) {
    let order = Command::Prepare {
        vmid: vm,
        order: order::Prepare { only_needed: true, ..Default::default() },
    };
    let answer = Ok(CommandResult::Prepared(prepared.clone().into()));
    let record = records::command_record(offline::command_id(), Actor::Agent, order, &answer);
    daemon.record_event(Some(vm), records::command_event(record));
}
