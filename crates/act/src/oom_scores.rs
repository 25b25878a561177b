//! Keeps the [OOM scores](vm_autoscale_pve::oom_score) of the guests as the plans ask. A score is written only when it has to change.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::Executor;
use vm_autoscale_host::pools;
use vm_autoscale_model::{GuestKind, Plan, Power, Snapshot, VmId, lock};
use vm_autoscale_pve::oom_score;

/// The score that each running guest was given, and its uptime at the last plan.
#[derive(Debug, Clone, Default)]
pub(super) struct OomScores(Arc<Mutex<BTreeMap<VmId, (bool, Duration)>>>);

impl Executor {
    /// Gives the guests the OOM scores of `plan`. Does not wait. A guest that has opted out keeps its score, as it keeps its size.
    pub fn keep_oom_scores(&self, snapshot: &Snapshot, plan: &Plan) {
        let mut given = lock(&self.oom_scores.0);
        given.retain(|vm, _| (snapshot.vms.get(vm)).is_some_and(|vm| vm.power == Power::Running));
        for (&id, &is_raised) in &plan.reclaimed.killed_first {
            let Some(vm) = snapshot.vms.get(&id) else {
                continue;
            };
            let uptime = vm.uptime.get().unwrap_or_default();
            // A new process has the usual score.
            let before = given.insert(id, (is_raised, uptime));
            if before.is_none_or(|(was_raised, then)| was_raised != is_raised || uptime < then) {
                let (executor, kind) = (self.clone(), vm.kind());
                tokio::spawn(async move { executor.write_oom_score(kind, id).await });
            }
        }
    }

    /// Gives a released guest the usual score.
    pub(super) async fn restore_oom_score(&self, kind: GuestKind, vm: VmId) {
        lock(&self.oom_scores.0).remove(&vm);
        self.write_oom_score(kind, vm).await;
    }

    async fn write_oom_score(&self, kind: GuestKind, vm: VmId) {
        let (layout, scores) = (self.layout.clone(), self.oom_scores.clone());
        let write = move || {
            // A later plan can have asked for another score meanwhile.
            let is_raised = lock(&scores.0).get(&vm).is_some_and(|(it, _)| *it);
            oom_score::set(&layout, kind, vm, is_raised)
        };
        let written = pools::OOM_SCORES.run(write).await;
        if let Err(why) = written.map_err(std::io::Error::other).flatten() {
            tracing::debug!("{kind} {vm}: its OOM score is not set yet: {why}");
            // The next plan tries again.
            lock(&self.oom_scores.0).remove(&vm);
        }
    }
}
