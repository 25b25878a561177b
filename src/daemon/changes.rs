//! The changes that are in progress. A tick starts a change if a slot is free, and the agent processes its result when
//! it ends.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

use super::LONGEST_CHANGE;
use super::agent::Agent;
use vm_autoscale_act::{Report, Slot, unplug_time};
use vm_autoscale_cluster::AppliedChange;
use vm_autoscale_decide::VmLearned;
use vm_autoscale_host::clock;
use vm_autoscale_model::{
    Boundary, Change, ChangeResult, EventKind, Outcome, Plan, Reading, Reason, Resource,
    RunningChange, VmId,
};

/// The changes that are in progress.
#[derive(Debug)]
pub(super) struct Changes {
    reports: (
        mpsc::UnboundedSender<Report>,
        mpsc::UnboundedReceiver<Report>,
    ),
    /// The changes in progress, by VM.
    pub(super) running_changes: BTreeMap<VmId, Vec<RunningChange>>,
    /// The time at which the changes of each VM were started, and their [`unplug_time`].
    begun: BTreeMap<VmId, (Instant, Duration)>,
    /// Whether an urgent change of the last plan was postponed. `None` if no change was postponed.
    postponed: Option<bool>,
    /// Whether the next tick must not wait for the check interval. After a change, the agent does not know whether the
    /// guest is short of memory; after a failed growth, the guest waits for the next attempt.
    pub(super) need_tick: bool,
}

impl Default for Changes {
    fn default() -> Self {
        Self {
            reports: mpsc::unbounded_channel(),
            running_changes: BTreeMap::new(),
            begun: BTreeMap::new(),
            postponed: None,
            need_tick: false,
        }
    }
}

impl Changes {
    /// Waits for the next report.
    pub(super) async fn next_report(&mut self) -> Option<Report> {
        self.reports.1.recv().await
    }

    /// Whether a change of `vm` is in progress.
    pub(super) fn work_on(&self, vm: VmId) -> bool {
        self.running_changes.contains_key(&vm)
    }

    /// The resources that are being changed.
    pub(super) fn resources(&self) -> Vec<(VmId, Resource)> {
        let each = |(vm, changes): (&VmId, &Vec<RunningChange>)| {
            let vm = *vm;
            changes
                .iter()
                .map(move |change| (vm, change.lever.resource()))
                .collect::<Vec<_>>()
        };
        self.running_changes.iter().flat_map(each).collect()
    }

    /// Whether the last plan has changes that were not started.
    pub(super) fn are_postponed(&self) -> bool {
        self.postponed.is_some()
    }

    /// The time until which to wait for the changes in progress, if each may take `time_limit` and the time to unplug its
    /// devices; `None` if there are none.
    fn awaited_until(&self, time_limit: Duration) -> Option<Instant> {
        let end = |&(begun, unplug): &(Instant, Duration)| {
            begun + (time_limit + unplug).min(LONGEST_CHANGE)
        };
        self.begun.values().map(end).max()
    }

    fn begin(&mut self, vm: VmId, changes: &[Change]) {
        let running_changes = changes.iter().map(|change| RunningChange {
            lever: change.lever,
            from: change.from,
            to: change.to,
        });
        self.running_changes
            .entry(vm)
            .or_default()
            .extend(running_changes);
        let unplug = changes.iter().map(unplug_time).sum();
        self.begun.insert(vm, (Instant::now(), unplug));
    }

    fn end(&mut self, done: &ChangeResult) {
        let (vm, lever) = (done.change.vm, done.change.lever);
        if let Some(running_changes) = self.running_changes.get_mut(&vm) {
            running_changes.retain(|change| change.lever != lever);
            if running_changes.is_empty() {
                self.running_changes.remove(&vm);
                self.begun.remove(&vm);
            }
        }
    }
}

impl Agent {
    /// Starts the changes of `plan` in their order. Starts at most one change per VM, and none for VMs
    /// on which a command is working.
    ///
    /// There is no queue. If no slot is free for a change, a later tick decides again, based on the need at that time.
    pub(super) fn begin_all(&mut self, plan: &mut Plan) {
        self.changes.postponed = None;
        for change in plan.changes.clone() {
            if self.commands.work_on(change.vm) {
                continue;
            }
            let urgent = plan.is_urgent(&change);
            let why = if self.changes.work_on(change.vm) {
                Reason::InProgress
            } else if let Some(slot) = self.executor.free_slot(urgent) {
                self.begin(vec![change], Some(slot));
                continue;
            } else {
                Reason::WaitsForSlot
            };
            plan.postpone(&change, why);
            self.changes.postponed = self.changes.postponed.max(Some(urgent));
        }
    }

    /// Whether a slot is free for a change that was not started, so that it can be decided again.
    pub(super) fn has_slot_again(&self) -> bool {
        let postponed = self.changes.postponed;
        postponed.is_some_and(|urgent| self.executor.free_slot(urgent).is_some())
    }

    /// Starts the changes of one VM, which run one after the other. Without a `slot` they wait for one.
    pub(super) fn begin(&mut self, changes: Vec<Change>, slot: Option<Slot>) {
        let Some(first) = changes.first() else { return };
        self.changes.begin(first.vm, &changes);
        let tags = self.observer.vm_ref(first.vm).tags;
        let (executor, reports) = (self.executor.clone(), self.changes.reports.0.clone());
        tokio::spawn(async move { executor.carry_out(slot, changes, &tags, reports).await });
    }

    pub(super) fn take_report(&mut self, report: Report) {
        match report {
            Report::BaselineStored { vm, baseline } => {
                let what = baseline.to_string();
                self.record_event(Some(vm), EventKind::BaselineStored { what });
            }
            Report::Done(done) => {
                self.finish_change(ChangeResult::clone(&done));
                self.applied(*done);
            }
        }
    }

    fn finish_change(&mut self, done: ChangeResult) {
        let (vm, lever) = (done.change.vm, done.change.lever);
        self.changes.end(&done);
        let was_tried = !matches!(done.outcome, Outcome::Skipped(_));
        self.changes.need_tick |= done.outcome.moved() || (was_tried && done.change.grows());
        self.observer.changed(vm);
        let backoff_until = self.learned.record_outcome(&done);
        self.store.note_change(vm);
        self.store.write_due(&mut self.learned, |_| true);
        if let Outcome::Refused(why) | Outcome::Unknown(why) = &done.outcome {
            self.failures
                .count(Boundary::Qm, &format!("{} {vm}: {why}", lever.guest()));
        }
        if done.outcome.moved() {
            let learned = self.learned.vm_state(vm).and_then(VmLearned::packed);
            if let Some(samples) = &mut self.samples {
                // The new value was read shortly before the report arrived.
                let read_at = match &done.now {
                    Reading::Known { at, .. } => *at,
                    Reading::Unknown(_) => done.at,
                };
                let ago = clock::now().since(read_at);
                let elapsed = self.began.elapsed().saturating_sub(ago);
                samples.changed(vm, lever.resource(), elapsed);
            }
            let done = done.clone();
            self.cluster.queue_change(AppliedChange { done, learned });
        } else if let Outcome::Undone(_) = done.outcome {
            self.share_holds(vm);
        }
        if let Outcome::Skipped(why) = &done.outcome {
            // This is expected while a VM moves, is locked or is paused, and the verdict of the next tick has the
            // reason. It is reported as a problem only if it lasts.
            let why = why.to_string();
            self.watch.note_skipped(vm, lever.resource(), &why, done.at);
            tracing::debug!("{} {vm}: {} skipped: {why}", lever.guest(), done.change);
            return;
        }
        self.shown.change(|state| state.add_change(&done));
        self.last.insert((vm, lever.resource()), done.clone());
        let why = done.outcome.to_string();
        self.record_event(Some(vm), EventKind::Changed(Box::new(done)));
        if let Some(until) = backoff_until {
            self.record_event(Some(vm), EventKind::BreakerOpened { lever, until, why });
        }
    }

    /// Processes reports until no change and no command is in progress. A change or a command that started more than
    /// `time_limit` ago counts as hanging, and is not awaited. The time to unplug devices is added.
    pub(super) async fn finish(&mut self, time_limit: Duration) {
        let commands = |agent: &Self| Some(agent.commands.latest_start()? + time_limit);
        while let Some(until) = self.changes.awaited_until(time_limit).max(commands(self)) {
            match timeout_at(until, self.next_input()).await {
                Ok(input) => self.process_input(input),
                Err(_) => break,
            }
        }
        for vm in self.changes.running_changes.keys() {
            let kind = self.observer.vm_ref(*vm).kind;
            tracing::warn!(
                VMID = vm.get(),
                "{kind} {vm}: `{}` has not ended; the agent reads the outcome of the change at its next start",
                kind.program()
            );
        }
    }
}
