//! The work in progress on each guest. Ticks and commands ask here whether a guest is busy.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

use super::queue::Reply;
use super::release::{Releases, StoredRelease};
use vm_autoscale_act::Executor;
use vm_autoscale_api::{ApiProblem, ProblemCode};
use vm_autoscale_model::{Change, GuestKind, HandOverObstacle, Hold, RunningChange, VmId};
use vm_autoscale_present::detail;
use vm_autoscale_record::OpenRelease;

/// The longest time for which readings from before a release are expected.
const OUTDATED_AT_MOST: Duration = Duration::from_secs(60);

/// The guests that are being changed or released.
#[derive(Debug)]
pub(crate) struct Activity {
    /// The changes of ticks and of `apply`.
    changes: BTreeMap<VmId, Vec<RunningChange>>,
    /// The guests whose options `manage`, `prepare` or a repair is setting.
    setting_options: BTreeSet<VmId>,
    /// The guests on which a `qm` of an earlier process is still running.
    earlier_changes: BTreeSet<VmId>,
    pub(super) releases: Releases<Reply>,
    /// The guests whose release the readings may not show yet. The executor notices a removed tag itself, but not the
    /// release of a guest of `select.vms`.
    just_released: BTreeMap<VmId, Instant>,
}

impl Activity {
    /// Continues the work that an earlier process left.
    pub(crate) fn new(
        releases: BTreeMap<VmId, StoredRelease>,
        earlier_changes: BTreeSet<VmId>,
    ) -> Self {
        Self {
            changes: BTreeMap::new(),
            setting_options: BTreeSet::new(),
            earlier_changes,
            releases: Releases::new(releases, Instant::now()),
            just_released: BTreeMap::new(),
        }
    }

    /// Whether a tick must leave `vm` to a command, a repair or an earlier process.
    pub(crate) fn is_reserved(&self, vm: VmId) -> bool {
        self.is_setting_options(vm) || self.releases.holds(vm)
    }

    /// Whether `qm` or `pct` may be running for `vm`, other than for its release.
    pub(crate) fn is_changing(&self, vm: VmId) -> bool {
        self.is_setting_options(vm) || self.changes.contains_key(&vm)
    }

    fn is_setting_options(&self, vm: VmId) -> bool {
        self.setting_options.contains(&vm) || self.earlier_changes.contains(&vm)
    }

    /// Checks that nothing is changing or releasing `vm`.
    pub(super) fn check_free(&self, kind: GuestKind, vm: VmId) -> Result<(), ApiProblem> {
        let why = if self.releases.holds(vm) {
            "is being released"
        } else if self.is_changing(vm) {
            "is being changed; try again when that has ended"
        } else {
            return Ok(());
        };
        Err(ApiProblem::new(ProblemCode::Conflict, format!("{kind} {vm} {why}")))
    }

    /// The guests that the agent is changing. The cluster round must not mistake their new values for manual edits.
    pub(crate) fn unsettled(&self, executor: &Executor) -> BTreeSet<VmId> {
        let releases = self.releases.holding().map(|(vm, _)| vm);
        let others = self.setting_options.union(&self.earlier_changes).copied();
        releases.chain(others).chain(executor.setting_memory()).collect()
    }

    /// Clears finished work that sends no completion message. `is_listed` says whether `select.vms` selects a guest in the present
    /// readings.
    pub(crate) fn refresh(&mut self, executor: &Executor, is_listed: impl Fn(VmId) -> bool) {
        if !self.earlier_changes.is_empty() {
            self.earlier_changes = &self.earlier_changes & &executor.still_running();
        }
        self.just_released.retain(|vm, at| is_listed(*vm) && at.elapsed() < OUTDATED_AT_MOST);
    }

    /// The holds that the decision shows as its reasons.
    pub(crate) fn holds(&self) -> impl Iterator<Item = (VmId, Hold)> {
        let ended = self.just_released.keys().map(|vm| (*vm, detail::RELEASE_RUNS));
        let releases = ended.chain(self.releases.holding());
        let releases = releases.map(|(vm, why)| (vm, Hold::Release { why: why.into() }));
        releases.chain(self.earlier_changes.iter().map(|vm| {
            let why = HandOverObstacle::EarlierChange;
            (*vm, Hold::HandOver { why })
        }))
    }

    /// The unfinished releases, for the state.
    pub(crate) fn open_releases(&self, kind_of: impl Fn(VmId) -> GuestKind) -> Vec<OpenRelease> {
        let open = self.releases.open().map(|(vmid, stored, why)| OpenRelease {
            vmid,
            kind: kind_of(vmid),
            by: stored.by.clone(),
            since: stored.since,
            why: why.to_owned(),
        });
        open.collect()
    }

    pub(crate) fn changes(&self) -> &BTreeMap<VmId, Vec<RunningChange>> {
        &self.changes
    }

    pub(crate) fn begin_change(&mut self, change: &Change) {
        let &Change { vm, method, from, to, .. } = change;
        let running = self.changes.entry(vm).or_default();
        running.push(RunningChange { method, from, to });
    }

    pub(crate) fn end_change(&mut self, change: &Change) {
        if let Some(running) = self.changes.get_mut(&change.vm) {
            // Memory can be returned while another change with the same method runs.
            running.retain(|other| (other.method, other.to) != (change.method, change.to));
            if running.is_empty() {
                self.changes.remove(&change.vm);
            }
        }
    }

    pub(crate) fn begin_setting_options(&mut self, vm: VmId) {
        self.setting_options.insert(vm);
    }

    pub(crate) fn end_setting_options(&mut self, vm: VmId) {
        self.setting_options.remove(&vm);
    }

    pub(super) fn note_released(&mut self, vm: VmId) {
        self.just_released.insert(vm, Instant::now());
    }

    pub(super) fn note_managed(&mut self, vm: VmId) {
        self.just_released.remove(&vm);
    }
}
