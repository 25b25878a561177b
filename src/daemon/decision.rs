//! One decision of the agent: combines the readings with the findings of the cluster, and computes the plan.

use std::time::Duration;

use super::agent::Agent;
use super::cluster::{self, learn_from_cluster};
use super::runtimes::run_in_runtime;
use super::spent;
use vm_autoscale_cluster::{AgentReport, View};
use vm_autoscale_decide as decide;
use vm_autoscale_model::present::{detail, outdated_shared_files};
use vm_autoscale_model::{Boundary, EventKind, Plan, Problem, Snapshot};
use vm_autoscale_observe::Readings;

/// The time after the start at which the need of all guests is known. Before that, the report to the other nodes has no
/// load.
const SETTLED: Duration = Duration::from_secs(300);

impl Agent {
    pub(super) async fn observe(&mut self) -> Readings {
        let settings = &self.config.settings;
        let readings = self.observer.read(settings, &self.changes.running_changes);
        let readings = run_in_runtime(&self.tick_runtime, readings).await;
        let advance = self.observer.take_clock_advance();
        if !advance.is_zero() {
            self.learned.postpone(advance);
            self.watch.postpone(advance);
            self.learned.vms().for_each(|vm| self.store.note_change(vm));
        }
        self.observed = self.began.elapsed();
        for (boundary, why) in self.observer.take_failures() {
            self.failures.count(boundary, &why);
        }
        readings
    }

    /// Reads all data, combines them with the findings of the cluster, and decides.
    pub(super) async fn decide(&mut self) -> (Snapshot, Plan) {
        let mut readings = self.observe().await;
        let report = self.own_report();
        let mut busy = self.commands.busy(&self.executor);
        busy.extend(self.executor.setting_memory());
        let round = self.cluster.round(&readings, &busy, report);
        let (view, mut findings) = run_in_runtime(&self.tick_runtime, round).await;
        learn_from_cluster(&mut self.learned, &view, &self.node, readings.at);
        if !self.options.dry_run {
            self.revert_pending(&view);
            self.start_remote_releases(&view.release_requests);
            self.record_cluster_findings(view);
        }
        findings.by_hand.extend(self.executor.take_edits());
        if findings.pause.is_none() {
            findings.pause.clone_from(&self.config.hold);
        }
        self.commands.hold(&mut findings.holds);
        if self.samples.is_none() {
            let zone = &self.config.settings.zone;
            self.ledger.refresh(&self.layout, zone).await;
        }
        self.add_daemon_inputs(&mut readings);
        let snapshot = readings.assemble(findings);
        let (settings, now) = (&self.config.settings, snapshot.at);
        let mut plan = decide::plan(&snapshot, &mut self.learned, settings, now);
        if self.samples.is_some() {
            let (learned, zone) = (&mut self.learned, &settings.zone);
            self.past_peaks
                .load_daily_peaks(learned, &snapshot, zone)
                .await;
        }
        let oldest = now - decide::oldest_reading(settings);
        self.programs
            .send_questions(std::mem::take(&mut plan.questions), oldest);
        (snapshot, plan)
    }

    /// Adds the answers of policy programs, the settings of users and the sums of the ledger to `readings`.
    fn add_daemon_inputs(&mut self, readings: &mut Readings) {
        self.programs.fill_in(readings, &self.config.settings);
        self.users.fill_in(readings);
        readings.added.spent = match &self.samples {
            Some(samples) => samples.spent(&readings.vms),
            None => self.ledger.sums.by_vm(&readings.vms),
        };
        self.spent_here = spent::report(readings, &self.config.settings);
        self.spent_on_other_nodes.fill_in(readings);
    }

    /// The report of this agent to the other nodes.
    pub(super) fn own_report(&self) -> AgentReport {
        let version = env!("CARGO_PKG_VERSION");
        let config = self.config.digest.clone();
        let rejected = self.config.rejected.as_deref();
        let mut report = AgentReport::new(version, self.started, config, rejected);
        let state = self.shown.state();
        let settled = state.filter(|_| self.began.elapsed() >= SETTLED);
        report.load = settled.map(cluster::load);
        report.spent.clone_from(&self.spent_here);
        report
    }

    /// Reverts the values of interrupted changes that wait for a power cycle.
    fn revert_pending(&mut self, view: &View) {
        for &vm in &view.left_pending {
            let executor = self.executor.clone();
            // The executor reads the values again, because the view can be some seconds old.
            let revert = async move {
                executor
                    .revert_interrupted(vm)
                    .await
                    .unwrap_or_else(|why| why)
            };
            self.commands.repair(vm, revert);
        }
    }

    /// Logs and records the findings of a round: VMs that arrived or were copied, deselected, replaced or deleted, the
    /// daily summary, and problems with the shared files.
    fn record_cluster_findings(&mut self, view: View) {
        for arrival in view.arrivals.iter().filter(|a| a.from != self.node) {
            tracing::info!(
                VMID = arrival.vm.get(),
                "{} {}: this node takes over from node {}; the cool-downs start again",
                self.observer.vm_ref(arrival.vm).kind,
                arrival.vm,
                arrival.from
            );
        }
        for (vm, copied) in view.copies {
            let what = detail::cloned(&copied.own, copied.from);
            self.record_event(Some(vm), EventKind::BaselineStored { what });
        }
        for (vm, original) in view.deselected {
            // A release also removes the tag, and reports its own result. Its last step deletes the learned state.
            if !self.commands.work_on(vm) && self.learned.vm_state(vm).is_some() {
                self.record_event(Some(vm), EventKind::Deselected { original });
            }
        }
        for vm in view.replaced {
            // The last changes belong to the earlier VM.
            self.last.retain(|(of, _), _| *of != vm);
            let kind = self.observer.vm_ref(vm).kind;
            tracing::info!(
                VMID = vm.get(),
                "{kind} {vm}: the VMID was reused; the agent removed the shared data of the earlier guest"
            );
        }
        for vm in view.cleared {
            tracing::info!(
                VMID = vm.get(),
                "no VM or container has the number {vm} any more; its shared data were removed"
            );
        }
        if let Some(day) = view.day {
            self.record_event(None, EventKind::Daily(day));
        }
        // `None` is passed on too, because it ends the problem.
        let why = view.problem.map(outdated_shared_files);
        if let Some(why) = &why {
            self.failures.count(Boundary::EtcPve, why);
        }
        self.watch.set_problem(Problem::SharedFiles, why);
    }
}
