//! Publishes the results of decisions: the state file, the state for the API, new problems in the journal, and the
//! status for systemd.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{Instant, timeout};

use super::agent::Agent;
use super::figures::{self, FailureLog};
use vm_autoscale_api::StateFeed;
use vm_autoscale_decide::VmLearned;
use vm_autoscale_history::Recorder;
use vm_autoscale_host::notify_systemd;
use vm_autoscale_model::present::{counted, silent_pve_api};
use vm_autoscale_model::{
    Boundary, EventKind, Figures, HeldByHand, Plan, Problem, Snapshot, UnresponsiveParts, VmId,
};
use vm_autoscale_record::{AgentState, HourlyWarnings, State};

/// The time limit for writing the state file when the agent stops.
const WRITE_WITHIN: Duration = Duration::from_secs(1);
/// The shortest time between two writes of the state file: five samples. After this time, the state is not yet old
/// ([`State::is_old`]).
const WRITE_EVERY: Duration = Duration::from_millis(4500);

/// The published state. The API gets it at once; a thread that may block writes the file.
pub(super) struct StatePublisher {
    state: Option<Arc<State>>,
    feed: StateFeed,
    /// The states for the writer of the file.
    file_feed: StateFeed,
    /// The time at which the writer got its last state.
    written: Option<Instant>,
    /// Whether the state has changed since `written`.
    is_unwritten: bool,
    /// `None` for a dry run, which writes no file, and after [`Self::close`].
    writing: Option<JoinHandle<()>>,
}

impl StatePublisher {
    /// Starts without a state. The state is written to `file`, if there is one.
    pub(super) fn new(file: Option<PathBuf>, failures: &FailureLog) -> Self {
        let file_feed = StateFeed::default();
        let write = |file| {
            tokio::spawn(write_state_files(
                file_feed.subscribe(),
                file,
                failures.clone(),
            ))
        };
        Self {
            state: None,
            writing: file.map(write),
            feed: StateFeed::default(),
            file_feed,
            written: None,
            is_unwritten: false,
        }
    }

    pub(super) fn state(&self) -> Option<&State> {
        self.state.as_deref()
    }

    pub(super) fn feed(&self) -> &StateFeed {
        &self.feed
    }

    fn replace(&mut self, state: State) {
        self.state = Some(Arc::new(state));
        self.feed.send_replace(self.state.clone());
        self.is_unwritten = true;
    }

    /// Changes the published state, if there is one.
    pub(super) fn change(&mut self, change: impl FnOnce(&mut State)) {
        if let Some(state) = &mut self.state {
            change(Arc::make_mut(state));
            self.feed.send_replace(self.state.clone());
            self.is_unwritten = true;
        }
    }

    /// Starts a write of the file, if the state has changed and the last write is not recent.
    pub(super) fn write_due(&mut self) {
        if self.written.is_none_or(|at| at.elapsed() >= WRITE_EVERY) {
            self.write_changes();
        }
    }

    fn write_changes(&mut self) {
        if std::mem::take(&mut self.is_unwritten) {
            self.file_feed.send_replace(self.state.clone());
            self.written = Some(Instant::now());
        }
    }

    /// Waits until the file contains the last published state, for a limited time.
    pub(super) async fn close(&mut self) {
        self.write_changes();
        // The writer and the readers of the API end when the old senders are dropped.
        (self.feed, self.file_feed) = Default::default();
        if let Some(writing) = self.writing.take() {
            let _ = timeout(WRITE_WITHIN, writing).await;
        }
    }
}

/// Writes the states of `feed` to `path`. If several arrive during a write, only the last one is written.
async fn write_state_files(
    mut feed: watch::Receiver<Option<Arc<State>>>,
    path: PathBuf,
    failures: FailureLog,
) {
    let mut warnings = HourlyWarnings::default();
    while feed.changed().await.is_ok() {
        let Some(state) = feed.borrow_and_update().clone() else {
            continue;
        };
        let file = path.clone();
        let written = spawn_blocking(move || state.write(&file)).await;
        let written = written.unwrap_or_else(|e| Err(std::io::Error::other(e)));
        if let Err(e) = &written {
            let path = path.display();
            failures.count(Boundary::Disk, &format!("{path}: {e}"));
            warnings.warn(&format!(
                "cannot write {path}: {e}; `status` shows outdated values if the agent hangs"
            ));
        }
    }
}

impl Agent {
    /// Publishes the readings and the decisions, and reports new events.
    pub(super) fn publish(&mut self, snapshot: &Snapshot, plan: &Plan) {
        self.report_edits(plan);
        self.note_pve_silence();
        for event in self.watch.events(snapshot, plan, &self.config.settings) {
            self.sinks.dispatch_event(&event);
        }
        // A dry run only logs the changes; it writes no samples and no state.
        if self.options.dry_run {
            for change in &plan.changes {
                tracing::info!(
                    "{} {} ({}): would change {change}: {}",
                    change.lever.guest(),
                    change.vm,
                    change.name,
                    change.reason
                );
            }
            return;
        }
        self.record_samples(snapshot, plan);
        let state = self.state_after(snapshot, plan);
        self.shown.replace(state);
        // Forget deleted VMs, but only if /etc/pve has answered: otherwise the list of guests can be outdated.
        if snapshot.cluster.quorate.value().is_some() {
            let observer = &self.observer;
            self.last.retain(|(vm, _), _| observer.exists(*vm));
            self.commands.forget_repairs(|vm| observer.exists(vm));
            self.executor.forget_checks(|vm| observer.exists(vm));
            self.programs.retain_vms(|vm| observer.exists(vm));
            self.past_peaks.retain_vms(|vm| observer.exists(vm));
            self.store
                .write_due(&mut self.learned, |vm| observer.exists(vm));
        }
        // The heartbeat stops without this report.
        self.sinks.healthy();
    }

    /// Reports the edits by hand in `plan`, and stores their holds.
    fn report_edits(&mut self, plan: &Plan) {
        for HeldByHand { change, hold } in &plan.by_hand {
            let kind = EventKind::ByHand {
                option: change.option,
                from: change.from,
                to: change.to,
                hold: *hold,
                was_agents: change.was_agents,
            };
            self.record_event(Some(change.vm), kind);
            // Neither a crash nor a migration may end the hold.
            self.store.note_change(change.vm);
            self.share_holds(change.vm);
        }
    }

    /// Stores the learned state of `vm` in the cluster, so that a hold without a change also applies after a migration.
    pub(super) fn share_holds(&mut self, vm: VmId) {
        if let Some(learned) = self.learned.vm_state(vm).and_then(VmLearned::packed) {
            self.cluster.note_hold(vm, learned);
        }
    }

    /// Notes whether the API of Proxmox VE answers, and counts a new failure.
    fn note_pve_silence(&mut self) {
        if let Some(silence) = &mut self.pve_silence {
            let why = silence.borrow_and_update();
            if let Some(failure) = why.as_ref().filter(|_| why.has_changed()) {
                self.failures.count(Boundary::Pvedaemon, failure);
            }
            let why = why.as_deref().map(silent_pve_api);
            self.watch.set_problem(Problem::PveApi, why);
        }
    }

    /// Adds the tick to the samples and to the ledger, and notes whether the history works.
    fn record_samples(&mut self, snapshot: &Snapshot, plan: &Plan) {
        let settings = &self.config.settings;
        if let Some(samples) = &mut self.samples {
            let longest = settings.check_interval * 2 + Duration::from_secs(5);
            let news = samples.record_decision(snapshot, plan, longest, settings.history.max_size);
            samples.charge(snapshot, settings, self.observed, longest);
            match news {
                Some(Err(why)) => {
                    self.failures.count(Boundary::Disk, &why);
                    self.watch.set_problem(Problem::History, Some(why));
                }
                Some(Ok(())) => self.watch.set_problem(Problem::History, None),
                None => {}
            }
        }
    }

    /// Reports progress to systemd. Each message contains the whole status, because a message can be lost.
    pub(super) fn report_progress(&self) {
        // The agent is ready with its first decision: `status` has nothing to show before.
        let Some(state) = self.shown.state() else {
            return;
        };
        let watching = counted(state.vms.len(), "VM");
        notify_systemd(&format!("READY=1\nWATCHDOG=1\nSTATUS=watching {watching}"));
    }

    /// The state of the agent after a decision.
    pub(super) fn state_after(&self, snapshot: &Snapshot, plan: &Plan) -> State {
        let last = |vm, resource| self.last.get(&(vm, resource)).cloned();
        State {
            releases: self
                .commands
                .open_releases(|vm| self.observer.vm_ref(vm).kind),
            problems: self.watch.lasting_problems(),
            ..State::new(self.agent_state(snapshot), snapshot, plan, last)
        }
    }

    fn agent_state(&self, snapshot: &Snapshot) -> AgentState {
        let settings = &self.config.settings;
        AgentState {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            pid: std::process::id(),
            since: self.started,
            check_interval: settings.check_interval,
            config_rejected: self.config.rejected.clone(),
            profiles: settings.profiles.keys().cloned().collect(),
            channels: self.config.notify.channels.keys().cloned().collect(),
            figures: self.figures(snapshot),
        }
    }

    fn figures(&self, snapshot: &Snapshot) -> Figures {
        let silent = self.observer.silent();
        let (cpu, resident) = figures::own_use();
        Figures {
            ticks: self.ticks.times(),
            slots: self.executor.slots_in_use(),
            oldest_reading: figures::oldest_readings(snapshot),
            silent: UnresponsiveParts {
                etc_pve: silent.etc_pve || self.cluster.is_silent(),
                ..silent
            },
            failures: self.failures.all(),
            history_samples_lost: self.samples.as_ref().map_or(0, Recorder::dropped),
            cpu,
            resident,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_state_that_changes_each_second_is_written_every_five_seconds() {
        let mut shown = StatePublisher::new(None, &FailureLog::default());
        let mut file = shown.file_feed.subscribe();
        let mut writes = 0;
        for _ in 0..60 {
            shown.is_unwritten = true;
            shown.write_due();
            writes += usize::from(file.borrow_and_update().has_changed());
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        assert_eq!(writes, 12);
    }
}
