//! The agent: its state between ticks, and a single tick.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::certificates::Certificates;
use super::changes::Changes;
use super::cluster::ClusterWorker;
use super::commands::{self, Commands};
use super::configuration::Configuration;
use super::figures::{FailureLog, TickMeter};
use super::past_peaks::PastPeaks;
use super::peers::WebPeers;
use super::programs::Programs;
use super::publish::StatePublisher;
use super::releases::Releases;
use super::reports::reports;
use super::runtimes::run_in_runtime;
use super::sinks::EventSinks;
use super::spent::{LedgerSums, RemoteBudgetUse, read_ledger};
use super::startup::{from_disk, name_of_node};
use super::store::Store;
use super::users::Users;
use super::{DaemonError, Options};
use vm_autoscale_act::{Executor, Report};
use vm_autoscale_api::access::{Access, PveDaemon};
use vm_autoscale_api::{Server, Sources};
use vm_autoscale_cluster::GuestSpent;
use vm_autoscale_decide::{self as decide, Learned};
use vm_autoscale_history::{self as history, LastRead, Recorder};
use vm_autoscale_host::clock;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_metrics::Exporter;
use vm_autoscale_model::{ChangeResult, Event, EventKind, Moment, NodeName, Resource, VmId};
use vm_autoscale_observe::Observer;
use vm_autoscale_pve::{CommandLimits, Qm};
use vm_autoscale_record::{self as record, ProblemTracker};

/// The events that the loop processes between ticks.
#[derive(Debug)]
pub(super) enum Input {
    /// A report about a change: its VM was taken over, or the change ended.
    Report(Report),
    /// A command, or the result of work that a command started.
    Command(Box<commands::Event>),
}

/// The state that the agent keeps between ticks.
pub(super) struct Agent {
    pub(super) layout: Layout,
    pub(super) options: Options,
    /// The runtime for the timers and the readings of the ticks.
    pub(super) tick_runtime: Handle,
    pub(super) node: NodeName,
    pub(super) config: Configuration,
    pub(super) started: Moment,
    /// The start time by the monotonic clock.
    pub(super) began: Instant,
    /// The time of the last readings, since `began`.
    pub(super) observed: Duration,
    pub(super) observer: Observer,
    pub(super) learned: Learned,
    pub(super) store: Store,
    pub(super) executor: Executor,
    pub(super) changes: Changes,
    /// The last change of each resource.
    pub(super) last: BTreeMap<(VmId, Resource), ChangeResult>,
    pub(super) watch: ProblemTracker,
    pub(super) cluster: ClusterWorker,
    pub(super) sinks: EventSinks,
    /// `None` for a single decision or a dry run.
    pub(super) samples: Option<Recorder>,
    /// The sums of the ledger. They are read only while `samples` is `None`.
    pub(super) ledger: LedgerSums,
    /// The reason why pvedaemon does not answer permission requests for the API, if it does not.
    pub(super) pve_silence: Option<watch::Receiver<Option<String>>>,
    exporter: Exporter,
    pub(super) past_peaks: PastPeaks,
    pub(super) programs: Programs,
    pub(super) shown: StatePublisher,
    pub(super) commands: Commands,
    pub(super) ticks: TickMeter,
    pub(super) failures: FailureLog,
    pub(super) users: Users,
    pub(super) spent_on_other_nodes: RemoteBudgetUse,
    /// The resource use of the VMs with a budget on this node, for the report to the other nodes.
    pub(super) spent_here: Vec<GuestSpent>,
    /// `None` for a single decision or a dry run, which accept no commands.
    server: Option<Server>,
    certificates: Option<Certificates>,
}

impl Agent {
    /// Reads the configuration and the stored data.
    pub(super) async fn new(
        layout: Layout,
        options: Options,
        tick_runtime: Handle,
    ) -> Result<Self, DaemonError> {
        let writes = !options.dry_run;
        let config = Configuration::open(&layout, writes).await?;
        let node = name_of_node(&layout).await?;
        // Load the state of the previous process, so that cool-downs and releases survive a restart.
        let failures = FailureLog::default();
        let log = failures.clone();
        let read = move |layout: &Layout| {
            let last = last_changes(layout);
            let releases = Releases::open(layout.releases_dir(), writes);
            (Store::open(layout, writes, &log), last, releases)
        };
        let ((store, learned), last, releases) =
            from_disk(&layout.data_dir(), &layout, read).await?;
        // A `qm` of an earlier process can still run; its VM is held until it ends.
        let qm = Qm::new(&layout, CommandLimits::default());
        let still_running = qm.still_running();
        if writes {
            qm.clean_up();
        }
        let executor = Executor::new(layout.clone(), node.clone(), qm);
        executor.record_in_notes(config.settings.record_in_notes);
        let users = Users::new(&layout, &node);
        let spent = RemoteBudgetUse::new(&layout, &node);
        Ok(Self {
            observer: Observer::new(layout.clone(), node.clone()),
            executor,
            changes: Changes::default(),
            last,
            watch: ProblemTracker::default(),
            cluster: ClusterWorker::new(&layout, &node, users.clone(), spent.clone(), writes),
            sinks: EventSinks::new(&layout, options.dry_run, &failures),
            samples: None,
            ledger: LedgerSums::default(),
            pve_silence: None,
            exporter: Exporter::new(layout.clone()),
            past_peaks: PastPeaks::new(&layout),
            programs: Programs::default(),
            shown: StatePublisher::new(writes.then(|| layout.state_file()), &failures),
            commands: Commands::new(releases, still_running),
            ticks: TickMeter::default(),
            failures,
            users,
            spent_on_other_nodes: spent,
            spent_here: Vec::new(),
            server: None,
            certificates: None,
            started: clock::now(),
            began: Instant::now(),
            observed: Duration::ZERO,
            config,
            layout,
            options,
            tick_runtime,
            node,
            learned,
            store,
        })
    }

    /// Reads the sums for budgets, which the daemon gets from the recorder of its samples.
    pub(super) async fn load_spent(&mut self) -> Result<(), DaemonError> {
        let zone = self.config.settings.zone.clone();
        let read = move |layout: &Layout| read_ledger(layout, &zone);
        let read = from_disk(&self.layout.data_dir(), &self.layout, read).await?;
        self.ledger.update(read);
        Ok(())
    }

    /// The interval between two decisions.
    pub(super) fn check_interval(&self) -> Duration {
        self.config.settings.check_interval
    }

    /// Reads the node and its VMs for the first time, and opens the sockets.
    pub(super) async fn start(&mut self) -> Result<(), DaemonError> {
        self.recover().await;
        if !self.options.dry_run {
            let notify = &self.config.notify;
            self.sinks.open(notify, &self.layout, &self.node).await?;
        }
        let readings = self.observe().await;
        let presence = readings.presence();
        let managed = presence.values().filter(|vm| vm.owner == self.node).count();
        let version = env!("CARGO_PKG_VERSION").to_owned();
        self.record_event(None, EventKind::Started { version, managed });
        if let Some(why) = self.config.rejected.clone() {
            self.record_event(None, EventKind::ConfigRejected { why });
        }
        let next = match managed {
            0 => "no VM is managed; opt one in: `vm-autoscale manage VMID`",
            _ => "`vm-autoscale status` shows the need and the next step of each VM",
        };
        tracing::info!("node {}: {next}", self.node);
        if !self.options.dry_run {
            match Recorder::start(self.layout.data_dir().join(history::FILE)) {
                Ok(recorder) => self.samples = Some(recorder),
                Err(e) => tracing::warn!("the history records no samples: {e}"),
            }
        }
        self.open_socket();
        self.open_certificates();
        Ok(())
    }

    /// Starts the service that sends the node's certificate to the process of the web page.
    fn open_certificates(&mut self) {
        if !self.options.dry_run {
            match Certificates::open(&self.layout) {
                Ok(certificates) => self.certificates = Some(certificates),
                Err(e) => tracing::warn!("the web page gets no certificate: {e}"),
            }
        }
    }

    /// Starts to accept commands. Without a socket the agent still scales.
    fn open_socket(&mut self) {
        if self.options.dry_run {
            return;
        }
        let path = self.layout.api_socket();
        let access = Access::new(PveDaemon::new(self.layout.pvedaemon_socket()));
        self.pve_silence = Some(access.watch_outage());
        let sources = Sources {
            node: self.node.clone(),
            access,
            data: self.layout.data_dir(),
            last_read: (self.samples.as_ref()).map_or_else(LastRead::default, Recorder::last_read),
            hooks: self.config.hooks(),
            peers: Arc::new(WebPeers::new(&self.layout)),
            report: reports(&self.layout),
        };
        match Server::open(&path, sources, self.shown.feed()) {
            Ok((server, requests)) => {
                self.server = Some(server);
                self.commands.listen(requests);
            }
            Err(e) => tracing::warn!(
                "cannot listen on {}: {e}; commands such as `pause` do not reach the agent",
                path.display()
            ),
        }
    }

    /// Notified when a container waits for memory.
    pub(super) fn alarm(&self) -> Arc<Notify> {
        self.observer.alarm()
    }

    /// Samples the counters that rise between ticks. Returns true if a guest is so short of memory that the agent must
    /// decide before the next regular tick.
    pub(super) async fn sample(&mut self) -> bool {
        run_in_runtime(&self.tick_runtime, self.observer.sample()).await;
        let needs = self.observer.tight_memory().await;
        needs.iter().any(decide::is_tight) || self.observer.has_short_container()
    }

    /// Runs one tick, which was due at `due`: observes, decides, starts the changes, and publishes the result.
    pub(super) async fn tick(&mut self, due: Instant) {
        let began = Instant::now();
        let (snapshot, mut plan) = self.decide().await;
        if !self.options.dry_run {
            self.begin_all(&mut plan);
        }
        self.publish(&snapshot, &plan);
        self.changes.need_tick = false;
        if self.server.is_some() {
            let state = self.shown.feed().borrow().clone();
            let settings = &self.config.settings.metrics;
            self.exporter.export(state, settings).await;
        }
        self.commands.record_decision(plan.recommended);
        self.send_held_answers();
        self.ticks.record_tick(due, began, self.check_interval());
    }

    /// Waits for the next report of a change, or for the next command.
    pub(super) async fn next_input(&mut self) -> Input {
        tokio::select! {
            biased;
            Some(report) = self.changes.next_report() => Input::Report(report),
            event = self.commands.next() => Input::Command(Box::new(event)),
        }
    }

    /// Processes a report of a change, or an event of the command queue.
    pub(super) fn process_input(&mut self, input: Input) {
        match input {
            Input::Report(report) => self.take_report(report),
            Input::Command(event) => self.take_command(*event),
        }
        self.begin_waiting();
    }

    /// Waits for the changes that are in progress, unless they hang. Then writes and sends the remaining data.
    pub(super) async fn stop(&mut self, why: &str) {
        self.close_commands();
        self.server = None;
        self.certificates = None;
        self.finish(super::STOP_WITHIN).await;
        if let Some(mut samples) = self.samples.take() {
            let settings = &self.config.settings;
            let most = settings.history.max_size;
            samples.stop(clock::now(), most, &settings.zone).await;
        }
        if !self.options.dry_run {
            let report = self.own_report();
            self.cluster.stop(report).await;
        }
        let why = why.to_owned();
        self.record_event(None, EventKind::Stopped { why });
        self.close().await;
        self.recover().await;
        // This comes last, because a program can be stuck in the kernel.
        self.programs.stop().await;
    }

    /// Gives each container whose shrink was interrupted its previous soft limit back.
    pub(super) async fn recover(&self) {
        if !self.options.dry_run {
            self.executor.recover().await;
        }
    }

    /// Writes and sends the queued data.
    pub(super) async fn close(&mut self) {
        tokio::join!(
            self.store.close(&self.learned),
            self.shown.close(),
            self.sinks.close()
        );
    }

    /// Records an event about a VM, or about the agent.
    pub(super) fn record_event(&mut self, vm: Option<VmId>, kind: EventKind) {
        self.sinks.dispatch_event(&self.event(vm, kind));
    }

    /// An event with the present time.
    pub(super) fn event(&self, vm: Option<VmId>, kind: EventKind) -> Event {
        Event {
            at: clock::now(),
            node: self.node.clone(),
            vm: vm.map(|id| self.observer.vm_ref(id)),
            kind,
        }
    }
}

/// The last changes of each guest in the history. An unreadable history gives a warning and no changes.
fn last_changes(layout: &Layout) -> BTreeMap<(VmId, Resource), ChangeResult> {
    record::events::last_changes(&layout.data_dir()).unwrap_or_else(|e| {
        tracing::warn!("the history cannot be read: {e}; `status` shows no earlier changes");
        BTreeMap::new()
    })
}
