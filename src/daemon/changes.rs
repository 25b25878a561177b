//! Starts the changes of a plan. A change that needs `qm` or `pct` starts only if a slot is free. Each reports its result when it ends.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::Instant;

use super::LONGEST_CHANGE;
use super::line_checks::LineChecks;
use crate::commands::Activity;
use vm_autoscale_act::{Executor, ExecutorUpdate, Slot, unplug_time};
use vm_autoscale_model::{
    Change, ChangeResult, LiveSize, LiveSizes, Mib, Plan, Resource, Safeguards, VmId,
};
use vm_autoscale_observe::Observer;
use vm_autoscale_schedule::ticks::{Runner, SAMPLE_EVERY, Schedule};

/// The executor, and the work that is in progress.
#[derive(Debug)]
pub(super) struct Changes {
    pub(super) executor: Executor,
    pub(super) activity: Activity,
    reports: (mpsc::UnboundedSender<ExecutorUpdate>, mpsc::UnboundedReceiver<ExecutorUpdate>),
    /// The time at which the changes of each VM were started, and their [`unplug_time`].
    begun: BTreeMap<VmId, (Instant, Duration)>,
    /// The reasons for the next tick.
    pub(super) schedule: Schedule,
    /// The parts of the last plan that commands and the stop need.
    pub(super) live: LiveSizes,
    pub(super) safeguards: Safeguards,
    line_checks: LineChecks,
}

impl Changes {
    pub(super) fn new(executor: Executor, activity: Activity) -> Self {
        Self {
            executor,
            activity,
            reports: mpsc::unbounded_channel(),
            begun: BTreeMap::new(),
            live: LiveSizes::default(),
            safeguards: Safeguards::default(),
            line_checks: LineChecks::default(),
            // The first decision needs two samples.
            schedule: Schedule::new(SAMPLE_EVERY),
        }
    }

    /// Starts the changes of `plan` that the schedule admits.
    pub(super) fn begin_all(&mut self, plan: &mut Plan, guests: &Observer) {
        let mut schedule = std::mem::take(&mut self.schedule);
        schedule.begin_changes(plan, &mut Starter(self, guests));
        self.schedule = schedule;
        self.live = plan.live.clone();
        self.safeguards = plan.safeguards.clone();
        for &keeps in &plan.upkeep.outdated_shrinks {
            let executor = self.executor.clone();
            tokio::spawn(async move { executor.stop_shrink(keeps).await });
        }
        for &(vm, step) in &plan.upkeep.virtio_mem {
            let executor = self.executor.clone();
            tokio::spawn(async move { executor.follow_virtio_mem(vm, step).await });
        }
    }

    /// Starts to take back unused growth and to return the node's free memory before the agent stops. Returns the guests that stay reduced, with their
    /// configured sizes.
    pub(super) fn return_what_fits(&mut self, guests: &Observer) -> BTreeMap<VmId, Mib> {
        let mut reduced = self.live.configured.clone();
        for change in std::mem::take(&mut self.safeguards.at_stop) {
            if let Some(live) = self.live.live_size(&change) {
                reduced.retain(|vm, size| (*vm, *size) != (live.vm, live.size));
                self.set_live(change, live);
            } else if !self.activity.is_changing(change.vm) && !self.activity.is_reserved(change.vm)
            {
                self.begin(vec![change], None, guests);
            }
        }
        reduced
    }

    /// See [`LineChecks::follow`].
    pub(super) fn check_lines(&mut self, plan: &Plan, guests: &Observer) {
        self.line_checks.follow(plan, guests, &self.activity, &self.executor);
    }

    /// Starts the changes of one VM that an admin has ordered.
    pub(super) fn begin_ordered(&mut self, mut changes: Vec<Change>, guests: &Observer) {
        changes.retain(|change| {
            let live = self.live.live_size(change);
            live.map(|it| self.set_live(change.clone(), it)).is_none()
        });
        self.begin(changes, None, guests);
    }

    fn set_live(&mut self, change: Change, live: LiveSize) {
        self.activity.begin_change(&change);
        self.begun.entry(change.vm).or_insert((Instant::now(), Duration::ZERO));
        let executor = self.executor.clone();
        let reports = self.reports.0.clone();
        tokio::spawn(async move { executor.set_live(change, live, reports).await });
    }

    /// Starts the changes of one VM, which run one after the other. Without a `slot` they wait for one.
    fn begin(&mut self, changes: Vec<Change>, slot: Option<Slot>, guests: &Observer) {
        let Some(first) = changes.first() else { return };
        for change in &changes {
            self.activity.begin_change(change);
        }
        let unplug = changes.iter().map(unplug_time).sum();
        self.begun.insert(first.vm, (Instant::now(), unplug));
        let tags = guests.vm_ref(first.vm).tags;
        let executor = self.executor.clone();
        let reports = self.reports.0.clone();
        tokio::spawn(async move { executor.carry_out(slot, changes, &tags, reports).await });
    }

    /// Waits for the next report.
    pub(super) async fn next_report(&mut self) -> Option<ExecutorUpdate> {
        self.reports.1.recv().await
    }

    pub(super) fn end(&mut self, done: &ChangeResult) {
        self.activity.end_change(&done.change);
        let running = self.activity.changes();
        self.begun.retain(|vm, _| running.contains_key(vm));
        self.schedule.record_end(done);
    }

    /// Whether a tick follows the sample at `at`, whatever the sample shows.
    pub(super) fn is_tick_due(&self, at: Duration) -> bool {
        let has_slot = |urgent| self.executor.free_slot(urgent).is_some();
        self.schedule.is_due(at, has_slot)
    }

    /// The resources that are being changed.
    pub(super) fn resources(&self) -> Vec<(VmId, Resource)> {
        let running = self.activity.changes().iter();
        running
            .flat_map(|(vm, changes)| changes.iter().map(|it| (*vm, it.method.resource())))
            .collect()
    }

    /// Whether the last plan has changes that were not started.
    pub(super) fn are_postponed(&self) -> bool {
        self.schedule.has_postponed()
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

/// Starts the changes of a plan for the guests of an observer.
struct Starter<'a>(&'a mut Changes, &'a Observer);

impl Runner for Starter<'_> {
    fn is_reserved(&self, vm: VmId) -> bool {
        self.0.activity.is_reserved(vm)
    }

    fn is_changing(&self, vm: VmId) -> bool {
        self.0.activity.is_changing(vm)
    }

    fn try_begin(&mut self, change: &Change, is_urgent: bool) -> bool {
        let Some(slot) = self.0.executor.free_slot(is_urgent) else {
            return false;
        };
        self.0.begin(vec![change.clone()], Some(slot), self.1);
        true
    }

    fn set_live(&mut self, change: &Change, live: LiveSize) {
        self.0.set_live(change.clone(), live);
    }
}
