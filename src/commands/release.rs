//! `release`: restores the configured settings of a guest, and stops managing it.
//!
//! [`machine`] decides when an [`attempt`] is made, and [`requests`] keeps the request. This file connects them to the
//! daemon, which repeats a release until it succeeds or is cancelled, also after a restart.

pub(super) mod attempt;
mod machine;
pub(crate) mod many;
mod preview;
pub(super) mod requests;

use tokio::time::Instant;

use super::queue::{self, Reply};
use super::run::problem;
use super::{Context, Daemon, records, tag_rights};
use machine::{Attempt, AttemptEnd, Effect, Input, Obstacle, Sender, Situation};
use vm_autoscale_api::{ApiProblem, CallerRights, CommandResult, ProblemCode, Request};
use vm_autoscale_cluster::ReleaseRequest;
use vm_autoscale_host::clock;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{Command, EventKind, VmId};
use vm_autoscale_plans::{MemoryWait, Refusal, Release};

pub(super) use machine::{Place, Releases, StoredRelease};
pub(crate) use requests::stored_releases;

/// Starts or cancels a release, if the sender may remove the tags of `vm`. A cancellation needs this right too, because
/// it keeps the tags that an administrator wants to remove.
pub(super) fn start(daemon: &mut dyn Daemon, request: Request, vm: VmId) {
    if request.rights == CallerRights::Admin {
        return accept(daemon, request, vm);
    }
    if matches!(request.command, Command::Release { order, .. } if order.force) {
        let why = "force needs Sys.Modify on /, because a node without enough memory kills VMs of other users";
        let problem = ApiProblem::new(ProblemCode::Forbidden, why);
        return queue::finish(daemon, request, Err(problem));
    }
    let context = daemon.context();
    let rights = request.rights.clone();
    let check = async move {
        tag_rights::check_opt_out(&context.layout, &context.settings, &rights, vm).await
    };
    queue::spawn(daemon, check, move |daemon, checked| match checked {
        Ok(()) => accept(daemon, request, vm),
        Err(problem) => queue::finish(daemon, request, Err(problem)),
    });
}

fn accept(daemon: &mut dyn Daemon, request: Request, vm: VmId) {
    if daemon.queue().is_closed {
        return queue::finish(daemon, request, Err(queue::not_started()));
    }
    if let Command::Release { order, .. } = request.command
        && order.dry_run
    {
        let context = daemon.context();
        let by = request.by.clone();
        let work = async move { preview::preview(&context, vm, by, order).await };
        return queue::spawn(daemon, work, |daemon, result| {
            queue::finish(daemon, request, result.map(CommandResult::Released));
        });
    }
    let sender = Sender { id: request.id, by: request.by, caller: Some(request.reply) };
    match request.command {
        Command::Release { order, .. } => {
            step(daemon, vm, Input::Request { sender, force: order.force })
        }
        _ => step(daemon, vm, Input::Cancel(sender)),
    }
}

/// Asks the agent of the guest's node to release `vm`.
pub(super) fn order(daemon: &mut dyn Daemon, request: Request, vm: VmId, force: bool) {
    records::record_start(daemon, &request);
    let work = requests::send_to_owner(daemon.context().layout, vm, request.by.clone(), force);
    queue::spawn(daemon, work, |daemon, result| {
        queue::finish(daemon, request, result.map(CommandResult::ReleaseRequested));
    });
}

/// Starts the releases that /etc/pve lists. The agent that stored a request has checked the rights of its sender.
pub(crate) fn accept_requests(daemon: &mut dyn Daemon, requests: &[(VmId, ReleaseRequest)]) {
    for (vm, request) in requests {
        step(daemon, *vm, Input::Listed(request.clone()));
        start_if_due(daemon, *vm);
    }
}

/// Starts the attempts that are due. While the daemon stops, they only store their requests.
pub(super) fn start_due(daemon: &mut dyn Daemon) {
    let open: Vec<_> = daemon.activity().releases.open().map(|(vm, ..)| vm).collect();
    for vm in open {
        start_if_due(daemon, vm);
    }
}

fn start_if_due(daemon: &mut dyn Daemon, vm: VmId) {
    let obstacle = if daemon.queue().is_closed {
        Some(Obstacle::Stop)
    } else if daemon.activity().is_changing(vm) {
        Some(Obstacle::Change)
    } else {
        daemon.not_quorate().map(Obstacle::EtcPve)
    };
    step(daemon, vm, Input::Due(obstacle));
}

/// Passes `input` to the machine, and carries its effects out.
fn step(daemon: &mut dyn Daemon, vm: VmId, input: Input<Reply>) {
    let at = Situation {
        vm,
        kind: daemon.kind_of(vm),
        is_here: daemon.guests().is_here(vm),
        now: Instant::now(),
        wall_clock: clock::now(),
    };
    if matches!(input, Input::Request { .. }) {
        daemon.queue().last_release = at.now;
    }
    let has_news = matches!(input, Input::Ended(_) | Input::Cancel(_));
    let effects = daemon.activity_mut().releases.step(at, input);
    if has_news {
        show_releases(daemon);
    }
    for effect in effects {
        match effect {
            Effect::Attempt(attempt) => {
                let work = run_attempt(daemon.context(), at, attempt);
                queue::spawn(daemon, work, move |daemon, end| {
                    if !matches!(end, Ok(AttemptEnd::Waits(MemoryWait::NodeLacks(_)))) {
                        daemon.drop_readings(vm);
                    }
                    step(daemon, vm, Input::Ended(end.unwrap_or_else(AttemptEnd::Failed)));
                });
            }
            Effect::RemoveRequest(place) => {
                tokio::spawn(remove_request(daemon.context().layout, at, place));
            }
            Effect::ForgetGuest(settings) => {
                if let Some(what) = settings {
                    daemon.record_event(Some(vm), EventKind::Released { what });
                }
                daemon.delete_learned(vm);
                daemon.activity_mut().note_released(vm);
                daemon.change_state(&|state| state.vms.retain(|state| state.vmid != vm));
            }
            Effect::Record(record) => daemon.record_event(Some(vm), records::command_event(record)),
            Effect::CommandResult(reply, result) => queue::answer(reply, result),
        }
    }
}

fn show_releases(daemon: &mut dyn Daemon) {
    let releases = daemon.activity().open_releases(|vm| daemon.kind_of(vm));
    if daemon.state().is_some_and(|state| state.releases != releases) {
        daemon.change_state(&|state| state.releases.clone_from(&releases));
    }
}

/// Makes one attempt. An error is the condition that the release waits for.
async fn run_attempt(
    context: Context,
    at: Situation,
    attempt: Attempt,
) -> Result<AttemptEnd, String> {
    let layout = &context.layout;
    let vm = at.vm;
    if let Some(why) = attempt.obstacle {
        requests::store(layout, vm, attempt.request).await?;
        return Err(why);
    }
    if !attempt.is_first && requests::is_outdated(layout, vm, &attempt.request).await {
        return Ok(AttemptEnd::Outdated);
    }
    // If these checks cannot read the guest, the request is stored all the same.
    match attempt::absence_reason(&context, at.kind, vm).await {
        Ok(Some(why)) => {
            let to = if attempt.is_first {
                None
            } else {
                requests::hand_over(layout, vm, &attempt.request).await
            };
            return Ok(to.map_or(AttemptEnd::NotHere(why), AttemptEnd::HandedOver));
        }
        Ok(None) if attempt.is_first => {
            if let Ok(Some(why)) = attempt::nothing_to_release(&context, vm).await {
                return Ok(AttemptEnd::NotManaged(why));
            }
        }
        Ok(None) | Err(_) => {}
    }
    let mut release = Release::new(vm, attempt.request.by.clone(), attempt.request.force);
    release.has_lacked_memory = attempt.has_lacked_memory;
    release.is_retry = attempt.is_retry;
    // A request of another node moves to the disk.
    requests::store(layout, vm, attempt.request).await?;
    remove_request(layout.clone(), at, Place::Cluster).await;
    match attempt::attempt(&context, release).await {
        Ok(result) => Ok(AttemptEnd::Released(result)),
        Err(Refusal::Waits(wait)) => Ok(AttemptEnd::Waits(wait)),
        Err(why) => Err(problem(vm, why).message),
    }
}

async fn remove_request(layout: Layout, at: Situation, place: Place) {
    let Situation { kind, vm, .. } = at;
    if let Err(why) = requests::remove(&layout, vm, place).await {
        match place {
            Place::Disk => tracing::warn!("{why}; {kind} {vm} is released again at the next start"),
            // The next round lists the request, and the removal is repeated.
            Place::Cluster => tracing::debug!("{kind} {vm}: {why}"),
        }
    }
}
