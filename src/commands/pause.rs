//! Starts, ends and reads the pause of this node or of the cluster. The file accesses run in a thread that may block.

use std::time::Duration;

use tokio::time::Instant;

use super::{Daemon, queue, records};
use vm_autoscale_api::{ApiProblem, CommandResult, Paused, ProblemCode, Request, Resumed};
use vm_autoscale_cluster::{Mounted, pause};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_host::{clock, pools};
use vm_autoscale_model::{Actor, NodeName, Pause, PauseScope};

/// The reason of the pause with which `release --all` begins.
pub(crate) const RELEASE_PAUSE: &str = "`vm-autoscale release --all` is running";
/// The time without a release after which that command counts as interrupted.
const ABANDONED_AFTER: Duration = Duration::from_secs(20);

/// Ends the `pause` of a `release --all` that was interrupted. It would keep all guests from growing.
pub(super) fn end_if_abandoned(daemon: &mut dyn Daemon, pause: Option<&Pause>) {
    let Some(pause) = pause.filter(|pause| pause.reason == RELEASE_PAUSE) else {
        return;
    };
    let is_active = daemon.activity().releases.has_unanswered()
        || clock::now().since(pause.since) < ABANDONED_AFTER / 2;
    let queue = daemon.queue();
    if !is_active && queue.last_release.elapsed() < ABANDONED_AFTER {
        return;
    }
    queue.last_release = Instant::now();
    if !is_active && queue.writes {
        let work = end(daemon.context().layout, PauseScope::Node);
        queue::spawn(daemon, work, |daemon, result| {
            if result.is_ok_and(|resumed| resumed.was_paused) {
                daemon.queue().needs_decision = true;
                tracing::info!(
                    "`vm-autoscale release --all` was interrupted, so its pause has ended; repeat it for the guests that are left"
                );
            }
        });
    }
}

pub(super) fn pause(daemon: &mut dyn Daemon, request: Request, scope: PauseScope, reason: String) {
    records::record_start(daemon, &request);
    let context = daemon.context();
    let by = request.by.clone();
    let work = begin(context.layout, context.node, scope, reason, by);
    queue::spawn(daemon, work, |daemon, result| {
        if let Ok(paused) = &result {
            daemon.change_state(&|state| state.pause = Some(paused.pause.clone()));
        }
        queue::finish(daemon, request, result.map(CommandResult::Paused));
    });
}

pub(super) fn resume(daemon: &mut dyn Daemon, request: Request, scope: PauseScope) {
    records::record_start(daemon, &request);
    let work = end(daemon.context().layout, scope);
    queue::spawn(daemon, work, |daemon, result| {
        if let Ok(resumed) = &result {
            let pause = resumed.still.clone().or(daemon.configuration_hold());
            daemon.queue().needs_decision |= pause.is_none();
            daemon.change_state(&|state| state.pause.clone_from(&pause));
        }
        queue::finish(daemon, request, result.map(CommandResult::Resumed));
    });
}

/// Pauses `scope` and returns the pause that was read back.
pub(super) async fn begin(
    layout: Layout,
    node: NodeName,
    scope: PauseScope,
    reason: String,
    by: Actor,
) -> Result<Paused, ApiProblem> {
    let order =
        Pause::new(&format!("{by} on {node}"), clock::now(), &reason, scope == PauseScope::Cluster);
    // The write can hang, so it runs on a thread that may block.
    let write = move || {
        let files = Mounted::new(layout.clone());
        let refusal = match scope {
            PauseScope::Cluster => {
                pause::pause_cluster(&files, &order).map_err(|e| e.to_string())?;
                None
            }
            PauseScope::Node => {
                pause::pause_node(&layout, &order).map_err(|e| of_file(&layout, &e))?
            }
        };
        // Only a pause that can be read back is confirmed.
        let pause = active_pause(&layout, scope)?.ok_or("another command ended the pause")?;
        let until_reboot = refusal.map(|error| of_file(&layout, &error));
        Ok(Paused { pause, until_reboot })
    };
    let paused = blocking(scope, write).await;
    paused.map_err(|why| failed(format!("the pause of the {scope} is not confirmed: {why}")))
}

/// Ends the pause of `scope`. Returns whether `scope` was paused, and the pause of the other scope, if any.
pub(super) async fn end(layout: Layout, scope: PauseScope) -> Result<Resumed, ApiProblem> {
    let other = match scope {
        PauseScope::Cluster => PauseScope::Node,
        PauseScope::Node => PauseScope::Cluster,
    };
    let files = Mounted::new(layout.clone());
    let own = layout.clone();
    let remove = move || match scope {
        PauseScope::Cluster => pause::resume_cluster(&files).map_err(|e| e.to_string()),
        PauseScope::Node => pause::resume_node(&own).map_err(|e| of_file(&own, &e)),
    };
    let unknown = |why| failed(format!("the {scope} may still be paused: {why}"));
    let was_paused = blocking(scope, remove).await.map_err(unknown)?;
    let still = blocking(other, move || active_pause(&layout, other)).await;
    let still = still.map_err(|why| {
        failed(format!("the {scope} has no pause now, but the {other} may have one: {why}"))
    })?;
    Ok(Resumed { was_paused, still })
}

fn active_pause(layout: &Layout, scope: PauseScope) -> Result<Option<Pause>, String> {
    match scope {
        PauseScope::Cluster => {
            pause::for_cluster(&Mounted::new(layout.clone())).map_err(|e| e.to_string())
        }
        PauseScope::Node => pause::for_node(layout).map_err(|e| of_file(layout, &e)),
    }
}

fn of_file(layout: &Layout, error: &std::io::Error) -> String {
    format!("{}: {error}", layout.pause_file().display())
}

fn failed(why: String) -> ApiProblem {
    ApiProblem::new(ProblemCode::Failed, why)
}

/// Runs `work`, which accesses the pause of `scope`, for a limited time.
async fn blocking<T: Send + 'static>(
    scope: PauseScope,
    work: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    let pool = match scope {
        PauseScope::Node => &pools::NODE_PAUSE,
        PauseScope::Cluster => &pools::CLUSTER_PAUSE,
    };
    let late = |why| format!("{why}; the command can still take effect, see `vm-autoscale status`");
    pool.run(work).await.map_err(late)?
}
