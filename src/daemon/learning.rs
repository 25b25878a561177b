//! The learned state of the decisions, with its copy on disk.

use std::time::Duration;

use super::figures::FailureLog;
use super::past_peaks::PastPeaks;
use super::store::Store;
use vm_autoscale_decide::{self as decide, Learned, VmLearned};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{
    ChangeResult, LearnedState, Moment, Plan, Settings, Snapshot, VmId, Zone,
};

/// What the agent has learned about its guests.
pub(super) struct Learning {
    pub(super) learned: Learned,
    store: Store,
    past_peaks: PastPeaks,
}

impl Learning {
    /// Loads the state of the previous process, so that cooldowns survive a restart. Blocks.
    pub(super) fn open(layout: &Layout, writes: bool, failures: &FailureLog) -> Self {
        let (store, learned) = Store::open(layout, writes, failures);
        Self { learned, store, past_peaks: PastPeaks::new(layout) }
    }

    pub(super) fn plan(&mut self, snapshot: &Snapshot, settings: &Settings) -> Plan {
        let plan = decide::plan(snapshot, &mut self.learned, settings, snapshot.at);
        // A crash must not end the hold after an edit by hand.
        for held in &plan.by_hand {
            self.store.note_change(held.change.vm);
        }
        plan
    }

    /// See [`PastPeaks::load_daily_peaks`].
    pub(super) fn load_daily_peaks(&mut self, snapshot: &Snapshot, zone: &Zone) {
        self.past_peaks.load_daily_peaks(&mut self.learned, snapshot, zone);
    }

    /// Keeps the remaining time of cooldowns and holds after the clock was set forward by `advance`.
    pub(super) fn postpone(&mut self, advance: Duration) {
        self.learned.postpone(advance);
        self.learned.vms().for_each(|vm| self.store.note_change(vm));
    }

    /// Learns and stores the outcome of a change. Returns the end of the back-off that it starts, if any.
    pub(super) fn record_outcome(&mut self, done: &ChangeResult) -> Option<Moment> {
        let backoff_until = self.learned.record_outcome(done);
        self.store.note_change(done.change.vm);
        self.store.write_due(&mut self.learned, |_| true);
        backoff_until
    }

    /// The state of `vm` for the other nodes.
    pub(super) fn packed(&self, vm: VmId) -> Option<LearnedState> {
        self.learned.vm_state(vm).and_then(VmLearned::packed)
    }

    pub(super) fn delete(&mut self, vm: VmId) {
        self.store.delete_learned(&mut self.learned, vm);
    }

    /// Writes the values that are due, and forgets the guests that do not exist.
    pub(super) fn write_due(&mut self, exists: impl Fn(VmId) -> bool) {
        self.past_peaks.retain_vms(&exists);
        self.store.write_due(&mut self.learned, exists);
    }

    /// Writes all values, with a time limit.
    pub(super) async fn close(&mut self) {
        self.store.close(&self.learned).await;
    }
}
