//! The inputs of a decision: the readings of the node, the findings of the cluster, the settings of users, the sums for
//! budgets and the answers of policy programs.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::runtime::Handle;

use super::DaemonError;
use super::agent::Process;
use super::cluster::{self, ClusterWorker};
use super::configuration::Configuration;
use super::programs::Programs;
use super::runtimes::run_in_runtime;
use super::spent::{self, LedgerSums, RemoteBudgetUse, read_ledger};
use super::startup::from_disk;
use crate::commands::{Activity, Users};
use vm_autoscale_cluster::{AgentReport, GuestSpent, View};
use vm_autoscale_history::Recorder;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{
    ClusterFindings, MemoryNeed, Problem, Selector, Settings, UnresponsiveParts, VmId,
};
use vm_autoscale_observe::{Observer, Readings};
use vm_autoscale_record::State;
use vm_autoscale_report::tagged_sizes;

/// The time after the start at which the need of all guests is known. Before that, the report to the other nodes has no
/// load.
const SETTLED: Duration = Duration::from_secs(300);

/// The sources of a snapshot.
pub(super) struct Inputs {
    /// The runtime for the timers and the readings of the ticks.
    pub(super) tick_runtime: Handle,
    pub(super) observer: Observer,
    pub(super) cluster: ClusterWorker,
    pub(super) users: Users,
    pub(super) programs: Programs,
    /// The sums of the ledger, for a run that records no samples.
    ledger: LedgerSums,
    spent_on_other_nodes: RemoteBudgetUse,
    /// The resource use of the VMs with a budget on this node, for the report to the other nodes.
    spent_here: Vec<GuestSpent>,
}

impl Inputs {
    pub(super) async fn open(
        process: &Process,
        settings: &Settings,
        tick_runtime: Handle,
    ) -> Result<Self, DaemonError> {
        let Process { layout, node, options, .. } = process;
        let mut ledger = LedgerSums::default();
        if options.once || options.dry_run {
            let zone = settings.zone.clone();
            let read = move |layout: &Layout| read_ledger(layout, &zone);
            ledger.update(from_disk(&layout.data_dir(), layout, read).await?);
        }
        let users = Users::new(layout, node);
        let spent = RemoteBudgetUse::new(layout, node);
        Ok(Self {
            tick_runtime,
            observer: Observer::new(layout.clone(), node.clone(), tagged_sizes),
            cluster: ClusterWorker::new(
                layout,
                node,
                users.clone(),
                spent.clone(),
                process.writes(),
            ),
            users,
            programs: Programs::default(),
            ledger,
            spent_on_other_nodes: spent,
            spent_here: Vec::new(),
        })
    }

    /// Samples the counters that rise between ticks.
    pub(super) async fn sample_counters(&mut self) {
        run_in_runtime(&self.tick_runtime, self.observer.sample()).await;
    }

    /// Samples the counters. Returns true if a guest is under so much memory pressure that the agent must decide before
    /// the next regular tick.
    pub(super) async fn sample(&mut self) -> bool {
        self.sample_counters().await;
        let needs = self.observer.tight_memory().await;
        needs.iter().any(MemoryNeed::is_tight) || self.observer.has_container_under_pressure()
    }

    /// See [`Observer::until_visit`].
    pub(super) async fn until_visit(&mut self) {
        run_in_runtime(&self.tick_runtime, self.observer.until_visit()).await;
    }

    /// See [`Observer::visit`].
    pub(super) async fn visit(&mut self) -> bool {
        run_in_runtime(&self.tick_runtime, self.observer.visit()).await
    }

    /// Reads the node and its managed guests.
    pub(super) async fn read(&mut self, settings: &Settings, activity: &Activity) -> Readings {
        let readings = self.observer.read(settings, activity.changes());
        run_in_runtime(&self.tick_runtime, readings).await
    }

    /// See [`ClusterWorker::round`].
    pub(super) async fn round(
        &mut self,
        readings: &Readings,
        busy: &BTreeSet<VmId>,
        report: AgentReport,
    ) -> (View, ClusterFindings) {
        let round = self.cluster.round(readings, busy, report);
        run_in_runtime(&self.tick_runtime, round).await
    }

    /// Adds the answers of policy programs, the settings of users and the sums for budgets to `readings`.
    pub(super) fn complete(
        &mut self,
        readings: &mut Readings,
        layout: &Layout,
        settings: &Settings,
        samples: Option<&Recorder>,
    ) {
        self.programs.fill_in(readings, settings);
        self.users.fill_in(readings);
        readings.added.spent = match samples {
            Some(samples) => samples.spent(&readings.vms),
            None => {
                self.ledger.refresh(layout, &settings.zone);
                self.ledger.sums.by_vm(&readings.vms)
            }
        };
        // The report has the use on this node only, so it comes before the use on other nodes is added.
        self.spent_here = spent::report(readings, settings);
        self.spent_on_other_nodes.fill_in(readings);
    }

    /// The report of this agent to the other nodes.
    pub(super) fn own_report(
        &self,
        process: &Process,
        config: &Configuration,
        state: Option<&State>,
    ) -> AgentReport {
        let version = env!("CARGO_PKG_VERSION");
        let digest = config.digest.clone();
        let rejected = config.rejected.as_deref();
        let mut report = AgentReport::new(version, process.started, digest, rejected);
        let settled = if process.began.elapsed() >= SETTLED { state } else { None };
        report.load = settled.map(cluster::load);
        report.spent.clone_from(&self.spent_here);
        report.selector = Some(Selector::of(&config.settings));
        report.address_bits = Some(process.address_bits);
        report.set_interval(config.settings.check_interval);
        if let Some(state) = state {
            // A report is written only with quorum, but the problem stays open for a while if the quorum comes and goes.
            let quorum = Problem::Quorum.to_string();
            for problem in state.problems.iter().filter(|it| it.what != quorum) {
                report.add_problem(problem.vm, &problem.what, &problem.why);
            }
            let releases = state.releases.iter();
            report.releases = releases.map(|it| (it.vmid, it.why.clone())).collect();
        }
        report
    }

    /// The sources that do not answer now.
    pub(super) fn silent(&self) -> UnresponsiveParts {
        let mut silent = self.observer.silent();
        silent.etc_pve |= self.cluster.is_silent();
        silent
    }
}
