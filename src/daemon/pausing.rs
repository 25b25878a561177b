//! Starts, ends and reads the pause of this node or of the cluster. The file accesses run in a thread that may block.

use std::time::Duration;

use vm_autoscale_api::{ApiProblem, Paused, ProblemCode, Resumed};
use vm_autoscale_cluster::{Mounted, pause};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_host::{Threads, clock};
use vm_autoscale_model::{Actor, NodeName, Pause, PauseScope};

/// The time limit for a change in /etc/pve. A write blocks while the cluster synchronises, and fails with "busy" after
/// 10 s (pve-cluster: dfsm.c: dfsm_send_message_full).
pub(super) const WITHIN: Duration = Duration::from_secs(15);

/// One access to the pause of `scope` at a time, so that a blocked /etc/pve occupies one thread and not the whole thread
/// pool. The pause of the node waits neither for that of the cluster, nor for hints and limits.
fn threads_for(scope: PauseScope) -> &'static Threads {
    static NODE: Threads = Threads::new(1, WITHIN);
    static CLUSTER: Threads = Threads::new(1, WITHIN);
    match scope {
        PauseScope::Node => &NODE,
        PauseScope::Cluster => &CLUSTER,
    }
}

/// Pauses `scope` and returns the pause that was read back.
pub(super) async fn begin(
    layout: Layout,
    node: NodeName,
    scope: PauseScope,
    reason: String,
    by: Actor,
) -> Result<Paused, ApiProblem> {
    let order = Pause::new(
        &format!("{by} on {node}"),
        clock::now(),
        &reason,
        scope == PauseScope::Cluster,
    );
    // The write can hang, so it runs on a thread that may block.
    let write = move || {
        let files = Mounted::new(layout.clone());
        match scope {
            PauseScope::Cluster => {
                pause::pause_cluster(&files, &order).map_err(|e| e.to_string())?;
            }
            PauseScope::Node => {
                let path = layout.pause_file();
                pause::pause_node(&path, &order).map_err(|e| format!("{}: {e}", path.display()))?;
            }
        }
        // Only a pause that can be read back is confirmed.
        active_pause(&layout, scope)?.ok_or_else(|| "another command ended the pause".to_owned())
    };
    let paused = blocking(threads_for(scope), write).await;
    paused
        .map(|pause| Paused { pause })
        .map_err(|why| failed(format!("the pause of the {scope} is not confirmed: {why}")))
}

/// Ends the pause of `scope`. Returns whether `scope` was paused, and the pause of the other scope, if any.
pub(super) async fn end(layout: Layout, scope: PauseScope) -> Result<Resumed, ApiProblem> {
    let other = match scope {
        PauseScope::Cluster => PauseScope::Node,
        PauseScope::Node => PauseScope::Cluster,
    };
    let (files, path) = (Mounted::new(layout.clone()), layout.pause_file());
    let remove = move || match scope {
        PauseScope::Cluster => pause::resume_cluster(&files).map_err(|e| e.to_string()),
        PauseScope::Node => {
            pause::resume_node(&path).map_err(|e| format!("{}: {e}", path.display()))
        }
    };
    let unknown = |why| failed(format!("the {scope} may still be paused: {why}"));
    let was_paused = blocking(threads_for(scope), remove)
        .await
        .map_err(unknown)?;
    let still = blocking(threads_for(other), move || active_pause(&layout, other)).await;
    let still = still.map_err(|why| {
        failed(format!(
            "the {scope} has no pause now, but the {other} may have one: {why}"
        ))
    })?;
    Ok(Resumed { was_paused, still })
}

fn active_pause(layout: &Layout, scope: PauseScope) -> Result<Option<Pause>, String> {
    match scope {
        PauseScope::Cluster => {
            pause::for_cluster(&Mounted::new(layout.clone())).map_err(|e| e.to_string())
        }
        PauseScope::Node => {
            let path = layout.pause_file();
            pause::for_node(&path).map_err(|e| format!("{}: {e}", path.display()))
        }
    }
}

fn failed(why: String) -> ApiProblem {
    ApiProblem::new(ProblemCode::Failed, why)
}

/// Runs `work`, which accesses /etc/pve, for a limited time, when it is its `turn`.
pub(super) async fn blocking<T: Send + 'static>(
    turn: &'static Threads,
    work: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    turn.run(work).await.map_err(|why| why.to_string())?
}
