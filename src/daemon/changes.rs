//! Starts the changes of a plan. A change starts only if a slot is free, and reports its result when it ends.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::Instant;

use super::LONGEST_CHANGE;
use crate::commands::Activity;
use vm_autoscale_act::{Executor, Report, Slot, unplug_time};
use vm_autoscale_model::{Change, ChangeResult, Outcome, Plan, Reason, Resource, VmId};
use vm_autoscale_observe::Observer;

/// The executor, and the work that is in progress.
#[derive(Debug)]
pub(super) struct Changes {
    pub(super) executor: Executor,
    pub(super) activity: Activity,
    reports: (
        mpsc::UnboundedSender<Report>,
        mpsc::UnboundedReceiver<Report>,
    ),
    /// The time at which the changes of each VM were started, and their [`unplug_time`].
    begun: BTreeMap<VmId, (Instant, Duration)>,
    /// Whether an urgent change of the last plan was postponed. `None` if no change was postponed.
    postponed: Option<bool>,
    /// Whether a change has ended since the last plan. The agent then does not know whether the guest is short of
    /// memory; after a failed growth, the guest waits for the next attempt.
    has_news: bool,
}

impl Changes {
    pub(super) fn new(executor: Executor, activity: Activity) -> Self {
        Self {
            executor,
            activity,
            reports: mpsc::unbounded_channel(),
            begun: BTreeMap::new(),
            postponed: None,
            has_news: false,
        }
    }

    /// Starts the changes of `plan` in their order. Starts at most one change per VM, and none for VMs
    /// on which a command is working.
    ///
    /// There is no queue. If no slot is free for a change, a later tick decides again, based on the need at that time.
    pub(super) fn begin_all(&mut self, plan: &mut Plan, guests: &Observer) {
        (self.postponed, self.has_news) = (None, false);
        for change in plan.changes.clone() {
            if self.activity.is_reserved(change.vm) {
                continue;
            }
            let urgent = plan.is_urgent(&change);
            let why = if self.activity.is_changing(change.vm) {
                Reason::InProgress
            } else if let Some(slot) = self.executor.free_slot(urgent) {
                self.begin(vec![change], Some(slot), guests);
                continue;
            } else {
                Reason::WaitsForSlot
            };
            plan.postpone(&change, why);
            self.postponed = self.postponed.max(Some(urgent));
        }
    }

    /// Starts the changes of one VM, which run one after the other. Without a `slot` they wait for one.
    pub(super) fn begin(&mut self, changes: Vec<Change>, slot: Option<Slot>, guests: &Observer) {
        let Some(first) = changes.first() else { return };
        for change in &changes {
            self.activity.begin_change(change);
        }
        let unplug = changes.iter().map(unplug_time).sum();
        self.begun.insert(first.vm, (Instant::now(), unplug));
        let tags = guests.vm_ref(first.vm).tags;
        let (executor, reports) = (self.executor.clone(), self.reports.0.clone());
        tokio::spawn(async move { executor.carry_out(slot, changes, &tags, reports).await });
    }

    /// Waits for the next report.
    pub(super) async fn next_report(&mut self) -> Option<Report> {
        self.reports.1.recv().await
    }

    pub(super) fn end(&mut self, done: &ChangeResult) {
        self.activity.end_change(&done.change);
        let running = self.activity.changes();
        self.begun.retain(|vm, _| running.contains_key(vm));
        let was_tried = !matches!(done.outcome, Outcome::Skipped(_));
        self.has_news |= done.outcome.moved() || (was_tried && done.change.grows());
    }

    /// Whether the next tick must not wait for the check interval: a change has ended, or a slot is free for a postponed one.
    pub(super) fn need_tick(&self) -> bool {
        let has_slot = |urgent| self.executor.free_slot(urgent).is_some();
        self.has_news || self.postponed.is_some_and(has_slot)
    }

    /// The resources that are being changed.
    pub(super) fn resources(&self) -> Vec<(VmId, Resource)> {
        let running = self.activity.changes().iter();
        running
            .flat_map(|(vm, changes)| changes.iter().map(|it| (*vm, it.lever.resource())))
            .collect()
    }

    /// Whether the last plan has changes that were not started.
    pub(super) fn are_postponed(&self) -> bool {
        self.postponed.is_some()
    }

    /// The time until which to wait for the changes in progress, if each may take `time_limit` and the time to unplug its
    /// devices; `None` if there are none.
    pub(super) fn awaited_until(&self, time_limit: Duration) -> Option<Instant> {
        let end = |&(begun, unplug): &(Instant, Duration)| {
            begun + (time_limit + unplug).min(LONGEST_CHANGE)
        };
        self.begun.values().map(end).max()
    }
}
