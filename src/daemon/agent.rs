//! The agent: its parts, and the order in which a start, a tick and a stop use them.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::time::{Instant, timeout_at};

use super::changes::Changes;
use super::cluster::learn_from_cluster;
use super::configuration::Configuration;
use super::failover::{self, FailoverWatch};
use super::huge_pages::HugePages;
use super::inputs::Inputs;
use super::learning::Learning;
use super::preparations::{self, Preparations};
use super::records::Records;
use super::saves::GuardedSaves;
use super::services::Services;
use super::startup::{from_disk, name_of_node};
use super::weekly::WeeklySummary;
use super::{DaemonError, Options};
use crate::commands::{self, Activity, Daemon, Queue};
use vm_autoscale_act::{Executor, ExecutorUpdate};
use vm_autoscale_cluster::{AgentReport, AppliedChange};
use vm_autoscale_decide as decide;
use vm_autoscale_host::clock;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{
    Change, ChangeResult, ClusterFindings, EventKind, FileUpdate, Mib, Moment, NodeName, Outcome,
    Plan, Problem, Reading, Resource, Selection, Snapshot, VmId, VmView,
};
use vm_autoscale_observe::Readings;
use vm_autoscale_options::virtio_mem::USUAL_ADDRESS_BITS;
use vm_autoscale_present::change;
use vm_autoscale_pve::{CommandLimits, Qm, hardware};
use vm_autoscale_record::State;

/// The number of seconds for which a single decision waits for the policy programs: longer than a program may take to
/// start.
const ANSWERS_WITHIN: u32 = 15;

/// The events that the loop processes between ticks.
pub(super) enum Input {
    /// A report about a change: its VM was taken over, or the change ended.
    ExecutorUpdate(ExecutorUpdate),
    /// A new command, or the end of work that a command started.
    Command(commands::Continuation),
    /// The end of a check or of an automatic preparation, or the release of a lock.
    Preparation(commands::Then<Agent>),
}

/// What wakes the loop between ticks.
pub(super) enum Wake {
    Input(Input),
    /// See [`Inputs::visit`].
    Visit,
}

/// The facts that do not change while the agent runs.
pub(super) struct Process {
    pub(super) layout: Layout,
    pub(super) node: NodeName,
    pub(super) options: Options,
    pub(super) started: Moment,
    /// The start time by the monotonic clock.
    pub(super) began: Instant,
    /// The address bits of the node's CPUs.
    pub(super) address_bits: u32,
}

impl Process {
    /// Whether the agent may change guests and files.
    pub(super) fn writes(&self) -> bool {
        !self.options.dry_run
    }
}

/// The state that the agent keeps between ticks.
pub(super) struct Agent {
    pub(super) process: Process,
    pub(super) config: Configuration,
    pub(super) inputs: Inputs,
    pub(super) learning: Learning,
    pub(super) changes: Changes,
    pub(super) commands: Queue,
    pub(super) preparations: Preparations,
    pub(super) records: Records,
    services: Services,
    weekly: WeeklySummary,
    failover: FailoverWatch,
    huge_pages: HugePages,
    /// `None` in a dry run and for a single decision.
    saves: Option<GuardedSaves>,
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
        let name = node.clone();
        let read = move |layout: &Layout| {
            let records = Records::open(layout, name, writes);
            let learning = Learning::open(layout, writes, &records.failures);
            (records, learning, commands::stored_releases(layout, writes))
        };
        let (records, learning, releases) = from_disk(&layout.data_dir(), &layout, read).await?;
        // A `qm` of an earlier process can still run; its VM is held until it ends.
        let qm = Qm::new(&layout, CommandLimits::default());
        let activity = Activity::new(releases, qm.still_running());
        if writes {
            qm.clean_up();
        }
        let executor = Executor::new(layout.clone(), node.clone(), qm);
        executor.record_in_notes(config.settings.record_in_notes);
        let address_bits =
            hardware::dimm_limits(&layout).address_bits.unwrap_or(USUAL_ADDRESS_BITS);
        let process = Process {
            address_bits,
            layout,
            node,
            options,
            started: clock::now(),
            began: Instant::now(),
        };
        Ok(Self {
            inputs: Inputs::open(&process, &config.settings, tick_runtime).await?,
            changes: Changes::new(executor, activity),
            commands: Queue::default(),
            preparations: Preparations::default(),
            failover: FailoverWatch::resume(&process.layout, &process.node).await,
            services: Services::new(&process.layout),
            weekly: WeeklySummary::default(),
            huge_pages: HugePages::default(),
            saves: None,
            process,
            config,
            learning,
            records,
        })
    }

    /// Reads the node and its VMs for the first time, and opens the sockets.
    pub(super) async fn start(&mut self) -> Result<(), DaemonError> {
        self.saves = self.process.writes().then(|| GuardedSaves::start(&self.process));
        self.recover().await;
        if self.process.writes() {
            let Process { layout, node, .. } = &self.process;
            let events = &mut self.records.events;
            events.open(&self.config.notify, layout, node).await?;
        }
        let readings = self.observe().await;
        let process = &self.process;
        let records = &mut self.records;
        let is_selected = |vm: &VmView| {
            vm.unreadable.is_some()
                || self.config.settings.selection(&vm.candidate()) != Selection::No
        };
        let managed =
            readings.vms.values().filter(|vm| vm.owner == process.node && is_selected(vm));
        records.record_start(managed.count(), &self.config);
        if process.writes() {
            records.start_samples(&process.layout);
            self.commands.writes = true;
            self.preparations.watch_locks(&process.layout);
            self.services.open(process, &self.config, records, &mut self.commands);
        }
        Ok(())
    }

    /// Reads the configuration again if the settings of the cluster were changed on another node.
    pub(super) async fn follow_cluster(&mut self) {
        if self.config.has_changed().await {
            commands::reload(self, None);
        }
    }

    /// Runs one tick, which was due at `due`: observes, decides, starts the changes, and publishes the result.
    pub(super) async fn tick(&mut self, due: Instant) {
        let began = Instant::now();
        let (snapshot, mut plan) = self.decide().await;
        if self.process.writes() {
            self.changes.executor.bring_online(&snapshot, &self.config.settings);
            self.announce_returns(&plan);
            // No later tick would let a container grow into its gap.
            if self.process.options.once {
                plan.gaps.clear();
            }
            self.changes.executor.keep_hard_limits(&snapshot, &plan);
            self.changes.executor.keep_oom_scores(&snapshot, &plan);
            self.huge_pages.follow(&self.process.layout, &snapshot, &plan);
            self.changes.begin_all(&mut plan, &self.inputs.observer);
            self.inputs.observer.follow_decision(&snapshot, &plan);
            for (vm, update) in &plan.upkeep.file_updates {
                commands::update_file(self, *vm, *update);
            }
            if snapshot.cluster.quorate.get() == Some(true) && snapshot.cluster.pause.is_none() {
                self.changes.check_lines(&plan, &self.inputs.observer);
            }
        }
        self.publish(&snapshot, &plan);
        if self.process.writes() {
            self.weekly.tick(&self.process, &self.config, &self.records);
        }
        let managed = of_managed(&snapshot, &plan);
        commands::decided(self, &managed, plan.recommended);
        preparations::follow(self, &managed);
        let settings = &self.config.settings;
        let records = &mut self.records;
        self.services.export_metrics(records, &settings.metrics);
        records.ticks.record_tick(due, began, settings.check_interval);
    }

    /// Names the guests that have opted out since the last tick, and are below their configured memory.
    fn announce_returns(&self, plan: &Plan) {
        for (vm, size) in &plan.live.configured {
            let was_managed = self.state().is_some_and(|state| state.vm(*vm).is_some());
            if was_managed
                && plan.verdict(*vm, Resource::Memory).is_none()
                && !self.activity().is_reserved(*vm)
            {
                let guest = self.guests().vm_ref(*vm);
                tracing::info!(
                    VMID = vm.get(),
                    "{guest} is no longer managed; it gets its configured {size} back as soon as the node has the memory"
                );
            }
        }
    }

    /// Names a guest that stays below its configured `size` after the agent's stop, unless pvestatd looks after it.
    fn warn_of_reduced(&self, vm: VmId, size: Mib) {
        if self.guests().config(vm).is_some_and(|config| !config.auto_ballooning().can_lower()) {
            let guest = self.guests().vm_ref(vm);
            tracing::warn!(
                VMID = vm.get(),
                "{guest} has less than its configured {size}, and does not get the rest back while the agent is stopped; \
                 `vm-autoscale release {vm}` returns its memory"
            );
        }
    }

    /// Gathers all inputs into a snapshot, and computes its plan.
    async fn decide(&mut self) -> (Snapshot, Plan) {
        let began = self.commands.account.begin_decision();
        let mut readings = self.observe().await;
        let findings = self.cluster_round(&readings).await;
        let settings = &self.config.settings;
        let samples = self.records.samples.as_ref();
        self.inputs.complete(&mut readings, &self.process.layout, settings, samples);
        self.commands.account.fill_in(&mut readings);
        if let Some(saves) = &mut self.saves {
            let fault = saves.check(&self.process);
            readings.host.demand.are_saves_unguarded = fault.is_some();
            self.records.problems.set_problem(Problem::SaveGuard, fault);
        }
        if let Reading::Known { value: others, .. } = &mut readings.others {
            self.failover.correct(others, &settings.host);
        }
        let snapshot = readings.assemble(findings);
        let mut plan = self.learning.plan(&snapshot, settings);
        let account = plan.account.clone().map_err(|why| why.to_string());
        self.commands.account.publish(began, account);
        if samples.is_some() {
            self.learning.load_daily_peaks(&snapshot, &settings.zone);
        }
        let oldest = snapshot.at - decide::oldest_reading(settings);
        let questions = std::mem::take(&mut plan.questions);
        self.inputs.programs.send_questions(questions, oldest);
        (snapshot, plan)
    }

    async fn observe(&mut self) -> Readings {
        self.inputs.observer.also_read(self.learning.learned.possibly_reduced());
        let settings = &self.config.settings;
        let activity = &mut self.changes.activity;
        let readings = self.inputs.read(settings, activity).await;
        let observer = &mut self.inputs.observer;
        let advance = observer.take_clock_advance();
        if !advance.is_zero() {
            self.learning.postpone(advance);
            self.records.problems.postpone(advance);
        }
        self.records.record_readings(observer);
        activity.refresh(&self.changes.executor, |vm| {
            let guest = observer.candidate(vm);
            guest.is_some_and(|guest| settings.select.manages_by_list(&guest))
        });
        readings
    }

    /// Runs a round of the cluster, and starts the repairs and releases that it finds. Returns the holds, pauses and edits
    /// by hand for the decision.
    async fn cluster_round(&mut self, readings: &Readings) -> ClusterFindings {
        let busy = self.changes.activity.unsettled(&self.changes.executor);
        let report = self.own_report();
        let (mut view, mut findings) = self.inputs.round(readings, &busy, report).await;
        let learned = &mut self.learning.learned;
        learn_from_cluster(learned, &view, &self.process.node, readings.at);
        if self.process.writes() {
            for vm in &view.left_pending {
                commands::repair(self, *vm);
            }
            commands::accept_requests(self, &view.release_requests);
            // A release also deselects its guest, and reports its own result. Its last step deletes the learned state.
            view.deselected.retain(|(vm, _)| {
                !self.activity().is_reserved(*vm) && self.learning.learned.vm_state(*vm).is_some()
            });
            self.records.record_round(view, &self.inputs.observer);
        }
        findings.by_hand.extend(self.changes.executor.take_edits());
        findings.pause = findings.pause.or_else(|| self.config.hold.clone());
        findings.holds.extend(self.changes.activity.holds());
        findings
    }

    fn own_report(&self) -> AgentReport {
        let mut report = self.inputs.own_report(&self.process, &self.config, self.state());
        report.offer.clone_from(&self.failover.offer);
        report
    }

    /// Records and publishes a decision.
    fn publish(&mut self, snapshot: &Snapshot, plan: &Plan) {
        for held in &plan.by_hand {
            self.share_holds(held.change.vm);
        }
        self.services.note_pve_silence(&mut self.records);
        let settings = &self.config.settings;
        let guests = &self.inputs.observer;
        let managed = of_managed(snapshot, plan);
        self.records.record_decision(&managed, plan, settings, guests);
        if !self.process.writes() {
            for change in &plan.changes {
                tracing::info!(
                    "{} {} ({}): would change {change}: {}",
                    change.method.guest(),
                    change.vm,
                    change.name,
                    change::why(change)
                );
            }
            return;
        }
        if !self.process.options.once {
            let tick = failover::Tick {
                layout: &self.process.layout,
                snapshot,
                settings,
                learned: &self.learning.learned,
                observer: guests,
                capacity: plan.capacity,
                report: self.records.sampler.assessed_so_far(),
            };
            self.failover.tick(&tick, &mut self.records.problems);
        }
        let mut state = self.state_after(&managed, plan);
        self.preparations.fill_in(&mut state);
        self.records.state.replace(state);
        // Forget deleted VMs, but only if /etc/pve has answered: otherwise the list of guests can be outdated.
        if snapshot.cluster.quorate.value().is_some() {
            let exists = |vm| guests.exists(vm);
            self.records.retain_vms(exists);
            self.changes.executor.forget_checks(exists);
            self.inputs.programs.retain_vms(exists);
            self.learning.write_due(exists);
        }
        // The heartbeat stops without this report.
        self.records.events.healthy();
    }

    fn state_after(&self, snapshot: &Snapshot, plan: &Plan) -> State {
        let records = &self.records;
        let slots = self.changes.executor.slots_in_use();
        let figures = records.figures(snapshot, slots, self.inputs.silent());
        State {
            failover: self.failover.answer.clone(),
            releases: self.activity().open_releases(|vm| self.kind_of(vm)),

            ..records.state_after(&self.process, &self.config, figures, snapshot, plan)
        }
    }

    /// Stores the learned state of `vm` in the cluster, so that a hold without a change also applies after a migration.
    fn share_holds(&mut self, vm: VmId) {
        if let Some(learned) = self.learning.packed(vm) {
            self.inputs.cluster.note_hold(vm, learned);
        }
    }

    pub(super) async fn next_input(&mut self) -> Input {
        next_input(&mut self.changes, &mut self.commands, &mut self.preparations).await
    }

    /// Waits for an input, or until the visits have work. Inputs come first, so that a decision knows the changes that have ended.
    pub(super) async fn next_wake(&mut self) -> Wake {
        tokio::select! {
            biased;
            input = next_input(&mut self.changes, &mut self.commands, &mut self.preparations) => Wake::Input(input),
            () = self.inputs.until_visit() => Wake::Visit,
        }
    }

    pub(super) fn process_input(&mut self, input: Input) {
        match input {
            Input::ExecutorUpdate(ExecutorUpdate::BaselineStored { vm, baseline }) => {
                let what = baseline.to_string();
                self.record_event(Some(vm), EventKind::BaselineStored { what });
            }
            Input::ExecutorUpdate(ExecutorUpdate::Done(done)) => {
                let backoff_until = self.learning.record_outcome(&done);
                self.finish_change(*done, backoff_until);
            }
            // No back-off holds the next return.
            Input::ExecutorUpdate(ExecutorUpdate::Returned(done)) => {
                self.learning.record_outcome(&done);
                self.finish_change(*done, None);
            }
            Input::Command(step) => step(self),
            Input::Preparation(step) => step(self),
        }
        self.begin_waiting();
    }

    /// Starts the commands and releases that need not wait any longer. A dry run reads the stored releases only to hold
    /// their guests.
    pub(super) fn begin_waiting(&mut self) {
        if self.process.writes() {
            commands::start_waiting(self);
        }
    }

    fn finish_change(&mut self, done: ChangeResult, backoff_until: Option<Moment>) {
        let vm = done.change.vm;
        self.changes.end(&done);
        self.drop_readings(vm);
        if done.outcome.moved() {
            let done = done.clone();
            let learned = self.learning.packed(vm);
            self.inputs.cluster.queue_change(AppliedChange { done, learned });
        } else if let Outcome::Undone(_) = done.outcome {
            self.share_holds(vm);
        }
        let guest = self.guests().vm_ref(vm);
        self.records.record_change(guest, &done, backoff_until);
        commands::change_ended(self, done);
    }

    /// Makes one decision and waits until its changes have ended. Changes without a free slot are decided again when a
    /// slot is free. Returns the resulting state; in a dry run, the state with the changes that would be made.
    pub(super) async fn run_once(&mut self) -> State {
        self.recover().await;
        self.observe().await;
        let mut tried = BTreeSet::new();
        loop {
            self.take_two_samples().await;
            let (mut snapshot, mut plan) = self.decide().await;
            if self.inputs.programs.any_in_use() {
                // The next decision uses the answers of the programs. The first answer can take as long as the start of
                // a program.
                for _ in 0..ANSWERS_WITHIN {
                    tokio::time::sleep(super::SAMPLE_EVERY).await;
                    if !self.inputs.programs.are_busy() {
                        break;
                    }
                }
                (snapshot, plan) = self.decide().await;
            }

            // Each resource of a VM is changed at most once in this run.
            let resource = |change: &Change| (change.vm, change.method.resource());
            plan.changes.retain(|change| !tried.contains(&resource(change)));
            let decided = self.state_after(&snapshot, &plan);
            if !self.process.writes() {
                self.inputs.programs.stop().await;
                return decided;
            }

            self.changes.executor.bring_online(&snapshot, &self.config.settings);
            self.huge_pages.follow(&self.process.layout, &snapshot, &plan);
            self.changes.begin_all(&mut plan, &self.inputs.observer);
            self.publish(&snapshot, &plan);
            self.records.state.write_due();
            let begun = self.changes.resources();
            tried.extend(begun.iter().copied());
            self.finish(super::LONGEST_CHANGE).await;
            self.update_files_once(&plan).await;
            if begun.is_empty() || !self.changes.are_postponed() {
                let state = self.records.state.get().cloned().unwrap_or(decided);
                self.inputs.programs.stop().await;
                self.close().await;
                return state;
            }
        }
    }

    /// Updates the files that must follow the sizes after `plan`, because no later tick does.
    async fn update_files_once(&mut self, plan: &Plan) {
        let mut updates = plan.upkeep.file_updates.clone();
        let has_moved = plan.changes.iter().any(|change| plan.live.live_size(change).is_some());
        // Ending auto-ballooning and writing the size are two updates.
        for decides_again in [has_moved, has_moved, false] {
            for (vm, update) in std::mem::take(&mut updates) {
                commands::update_file(self, vm, update);
                self.finish(super::LONGEST_CHANGE).await;
            }
            if decides_again {
                self.take_two_samples().await;
                updates = self.decide().await.1.upkeep.file_updates;
            }
        }
    }

    /// CPU usage is the difference between two samples, and a VM gets more cores only after two consecutive samples of full usage.
    async fn take_two_samples(&mut self) {
        for _ in 0..2 {
            tokio::time::sleep(super::SAMPLE_EVERY).await;
            self.inputs.sample_counters().await;
        }
    }

    /// Returns the memory that fits, and waits for the changes that are in progress, unless they hang. Then writes and sends the remaining data.
    pub(super) async fn stop(&mut self, why: &str) {
        commands::close(self);
        self.services.close();
        let has_grown_guest = self.changes.safeguards.killed_first.values().any(|it| *it);
        let mut reduced = self.changes.return_what_fits(&self.inputs.observer);
        self.finish(super::STOP_WITHIN).await;
        // A change has hidden its guest's unused growth from the last plan, and reduced guests can get what the grown ones have given up.
        if has_grown_guest {
            let (_, plan) = self.decide().await;
            self.changes.live = plan.live;
            self.changes.safeguards = plan.safeguards;
            reduced = self.changes.return_what_fits(&self.inputs.observer);
            self.finish(super::STOP_WITHIN).await;
        }
        if self.changes.executor.has_grown_container() {
            let (snapshot, plan) = self.decide().await;
            let executor = &self.changes.executor;
            executor.leave_oom_scores(&snapshot, &plan).await;
        }
        self.restore_auto_ballooning().await;
        self.changes.executor.close_gaps().await;
        self.inputs.observer.finish_visits().await;
        for (vm, size) in reduced {
            self.warn_of_reduced(vm, size);
        }
        self.records.stop_samples(&self.config.settings).await;
        if self.process.writes() {
            let report = self.own_report();
            self.inputs.cluster.stop(report).await;
        }
        if let Some(saves) = self.saves.take() {
            saves.stop().await;
        }
        let why = why.to_owned();
        self.record_event(None, EventKind::Stopped { why });
        self.close().await;
        // This comes last, because a program can be stuck in the kernel.
        self.inputs.programs.stop().await;
    }

    /// Gives the VMs their `balloon` back, if the node needs auto-ballooning while no agent runs.
    async fn restore_auto_ballooning(&mut self) {
        let vms = std::mem::take(&mut self.changes.safeguards.needs_auto_ballooning);
        let deadline = Instant::now() + super::STOP_WITHIN;
        for vm in vms {
            let executor = &self.changes.executor;
            let tags = self.guests().vm_ref(vm).tags;
            let restore = async {
                let slot = executor.free_slot(true)?;
                executor.update_file(vm, FileUpdate::RestoreBalloon, &tags, slot).await.result.ok()
            };
            if !matches!(timeout_at(deadline, restore).await, Ok(Some(()))) {
                tracing::warn!(
                    VMID = vm.get(),
                    "VM {vm} stays without auto-ballooning, which this node needs while the agent is stopped; `vm-autoscale release {vm} --offline` restores it"
                );
            }
        }
    }

    /// Processes reports until no change and no command is in progress. A change or a command that started more than
    /// `time_limit` ago counts as hanging, and is not awaited. The time to unplug devices is added.
    async fn finish(&mut self, time_limit: Duration) {
        let commands = |agent: &Self| {
            let latest = agent.commands.latest_start().max(agent.preparations.tasks.latest_start());
            Some(latest? + time_limit)
        };
        while let Some(until) = self.changes.awaited_until(time_limit).max(commands(self)) {
            match timeout_at(until, self.next_input()).await {
                Ok(input) => self.process_input(input),
                Err(_) => break,
            }
        }
        for vm in self.activity().changes().keys() {
            let kind = self.kind_of(*vm);
            tracing::warn!(
                VMID = vm.get(),
                "{kind} {vm}: `{}` has not ended; the agent reads the outcome of the change at its next start",
                kind.program()
            );
        }
    }

    /// Writes and sends the queued data, and leaves no container with a lowered limit.
    async fn close(&mut self) {
        tokio::join!(self.learning.close(), self.records.close());
        self.recover().await;
    }

    /// Gives each container whose shrink was interrupted its previous soft limit back.
    async fn recover(&self) {
        if self.process.writes() {
            self.changes.executor.recover().await;
        }
    }
}

/// Waits for the next report of a change, or for the next step of a command.
async fn next_input(
    changes: &mut Changes,
    commands: &mut Queue,
    preparations: &mut Preparations,
) -> Input {
    tokio::select! {
        biased;
        Some(report) = changes.next_report() => Input::ExecutorUpdate(report),
        Some(step) = preparations.next_step() => Input::Preparation(step),
        step = commands.next_step() => Input::Command(step),
    }
}

/// `snapshot` without the guests that are in it only to get back what the agent has taken.
fn of_managed<'a>(snapshot: &'a Snapshot, plan: &Plan) -> Cow<'a, Snapshot> {
    if plan.verdicts.len() == snapshot.vms.len() * Resource::ALL.len() {
        return Cow::Borrowed(snapshot);
    }
    let mut managed = snapshot.clone();
    managed.vms.retain(|vm, _| plan.verdict(*vm, Resource::Cpu).is_some());
    Cow::Owned(managed)
}
