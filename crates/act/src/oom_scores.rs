//! Keeps the [OOM scores](vm_autoscale_pve::oom_score) of the guests as the plans ask.
//!
//! A VM has its raised score for as long as it is grown. The scores of a container's processes also count at the container's own limit,
//! and a process that enters by SSH or `pct exec` starts with 0, so the kernel would end a database instead of the job that fills the
//! container. A grown container therefore has raised scores only while the node can run out of memory, or the agent is stopped. Each
//! tick then raises its new processes too. That alone is not enough, because a job can fill the container between two ticks.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::Executor;
use vm_autoscale_host::pools;
use vm_autoscale_model::{GuestKind, MemoryAccount, Mib, Plan, Power, Size, Snapshot, VmId, lock};
use vm_autoscale_pve::oom_score;

/// The fraction of its memory that a node must have uncommitted, so that the agent has the time to raise the scores when guests arrive.
const SAFE_DISTANCE: f64 = 0.25;

/// The scores of the running guests.
#[derive(Debug, Clone, Default)]
pub(super) struct OomScores(Arc<Mutex<BTreeMap<VmId, Score>>>);

#[derive(Debug, Clone, Copy)]
struct Score {
    kind: GuestKind,
    /// Whether the last plan about the guest wanted the node's OOM killer to end it first.
    is_grown: bool,
    /// The uptime at that plan.
    uptime: Duration,
    /// Whether the guest is to have the raised score now.
    is_raised: bool,
    /// Whether a write of that score has begun, and has not failed.
    is_written: bool,
}

impl Executor {
    /// Gives the guests the OOM scores of `plan`. Does not wait. A guest that has opted out stays grown, as it keeps its size.
    pub fn keep_oom_scores(&self, snapshot: &Snapshot, plan: &Plan) {
        let is_safe = plan
            .account
            .as_ref()
            .is_ok_and(|account| is_far_from_full(account, snapshot.host.memory_total));
        for (vm, kind) in self.oom_scores.due(snapshot, plan, is_safe) {
            let executor = self.clone();
            tokio::spawn(async move { executor.write_oom_score(kind, vm).await });
        }
    }

    /// Whether the scores must change before the agent stops.
    pub fn has_grown_container(&self) -> bool {
        let scores = lock(&self.oom_scores.0);
        scores.values().any(|score| score.kind == GuestKind::Lxc && score.is_grown)
    }

    /// Writes the scores for the time after the agent's stop, in which nobody notices that the node fills.
    pub async fn leave_oom_scores(&self, snapshot: &Snapshot, plan: &Plan) {
        for (vm, kind) in self.oom_scores.due(snapshot, plan, false) {
            self.write_oom_score(kind, vm).await;
        }
    }

    pub(super) async fn restore_oom_score(&self, kind: GuestKind, vm: VmId) {
        lock(&self.oom_scores.0).remove(&vm);
        self.write_oom_score(kind, vm).await;
    }

    async fn write_oom_score(&self, kind: GuestKind, vm: VmId) {
        let layout = self.layout.clone();
        let scores = self.oom_scores.clone();
        let write = move || {
            // A later plan can have asked for another score meanwhile.
            let is_raised = lock(&scores.0).get(&vm).is_some_and(|it| it.is_raised);
            oom_score::set(&layout, kind, vm, is_raised)
        };
        let written = pools::OOM_SCORES.run(write).await;
        if let Err(why) = written.map_err(std::io::Error::other).flatten() {
            tracing::debug!("{kind} {vm}: its OOM score is not set yet: {why}");
            // The next plan tries again.
            if let Some(score) = lock(&self.oom_scores.0).get_mut(&vm) {
                score.is_written = false;
            }
        }
    }
}

impl OomScores {
    /// Follows `plan`, and returns the guests whose scores must be written. If the node `is_safe`, no container is raised.
    fn due(&self, snapshot: &Snapshot, plan: &Plan, is_safe: bool) -> Vec<(VmId, GuestKind)> {
        let mut scores = lock(&self.0);
        scores.retain(|id, _| match snapshot.vms.get(id) {
            Some(vm) => vm.power != Power::Stopped,
            None => snapshot.host.demand.running.contains(id),
        });
        for (&id, &is_grown) in &plan.safeguards.killed_first {
            let Some(vm) = snapshot.vms.get(&id) else {
                continue;
            };
            let uptime = vm.uptime.get().unwrap_or_default();
            // A new process has the usual score.
            let before = scores.get(&id).filter(|before| before.uptime <= uptime);
            let score = Score {
                kind: vm.kind(),
                is_grown,
                uptime,
                is_raised: before.is_some_and(|before| before.is_raised),
                is_written: before.is_some_and(|before| before.is_written),
            };
            scores.insert(id, score);
        }

        let mut due = Vec::new();
        for (&id, score) in scores.iter_mut() {
            let is_container = score.kind == GuestKind::Lxc;
            let is_raised = score.is_grown && !(is_container && is_safe);
            let can_have_new_processes = is_container && is_raised;
            if !score.is_written || score.is_raised != is_raised || can_have_new_processes {
                due.push((id, score.kind));
            }
            score.is_raised = is_raised;
            score.is_written = true;
        }
        due
    }
}

/// Whether a node with `total` memory keeps its distance if all guests take what they have, and can also start each of its stopped VMs.
fn is_far_from_full(account: &MemoryAccount, total: Mib) -> bool {
    let largest_stopped = account.stopped.values().max().copied().unwrap_or_default();
    account.free >= (Size::from(total) * SAFE_DISTANCE).max(largest_stopped.into())
}
