//! Makes the changes: several VMs in parallel, one change per VM at a time. After each change the real value is read
//! back.

mod decision;
mod live;
mod steps;
mod unrecorded;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use vm_autoscale_cluster::{self as cluster, Authorization, Baseline, Mounted, pause};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_host::{clock, pools};
use vm_autoscale_model::{
    Amount, ByHand, Change, ChangeResult, GuestKind, NodeName, Outcome, OutcomeCause, Reading,
    Settings, Slots, Snapshot, VmId,
};
use vm_autoscale_options::VmConfig;
use vm_autoscale_pve::{CommandLimits, Qm, pmxcfs};

use super::actuator::Actuator;
use super::blocking::blocking;
use super::guest::{self, GuestReaction, POLL_INTERVAL};
use super::judge::{CommandResult, check_direction, judge, unrecorded_dimms};
use super::lxc::Lxc;
use super::methods;
use super::online::Onliner;
use super::oom_scores::OomScores;
use super::qemu::Qemu;
use super::setter::{SetError, Setter};
use super::slots::{QmSlots, Slot};
use decision::Decision;
pub use live::UpdatedFile;

/// A report of the executor to the daemon.
#[derive(Debug, Clone, PartialEq)]
pub enum ExecutorUpdate {
    /// The configured options of a VM were stored for `release`, before its first change.
    BaselineStored {
        vm: VmId,
        /// The configured options.
        baseline: Box<Baseline>,
    },
    Done(Box<ChangeResult>),
    /// A return of reclaimed memory ended.
    Returned(Box<ChangeResult>),
}

/// Makes changes on this node.
#[derive(Debug, Clone)]
pub struct Executor {
    pub(super) layout: Layout,
    pub(super) node: NodeName,
    pub(super) setter: Setter,
    pub(super) qemu: Qemu,
    /// The setter for containers, which uses `pct`.
    pub(super) pct: Setter,
    pub(super) lxc: Lxc,
    pub(super) files: Mounted,
    pub(super) slots: QmSlots,
    onliner: Onliner,
    pub(super) oom_scores: OomScores,
    /// Set in all earlier clones by [`Self::drop_decisions`].
    is_outdated: Arc<AtomicBool>,
}

/// The state around a change that `qm` or `pct` has made or tried.
struct AttemptedChange<B> {
    /// The configuration before the change.
    config: VmConfig,
    before: B,
    ran: CommandResult,
    /// Whether the configuration had the new value when the command ended.
    was_written: bool,
}

impl Executor {
    pub fn new(layout: Layout, node: NodeName, qm: Qm) -> Self {
        let files = Mounted::new(layout.clone());
        let setter = Setter::new(layout.clone(), node.clone(), GuestKind::Qemu, qm);
        let pct = Qm::for_containers(&layout, CommandLimits::default());
        let pct = Setter::new(layout.clone(), node.clone(), GuestKind::Lxc, pct);
        Self {
            onliner: Onliner::new(&layout, &node),
            oom_scores: OomScores::default(),
            qemu: Qemu::new(layout.clone(), setter.clone()),
            lxc: Lxc::new(layout.clone(), pct.clone()),
            pct,
            layout,
            node,
            setter,
            files,
            slots: QmSlots::default(),
            is_outdated: Arc::default(),
        }
    }

    /// Makes all earlier clones of this executor skip the changes whose command has not started yet. The daemon calls this
    /// when it gets other settings.
    pub fn drop_decisions(&mut self) {
        std::mem::take(&mut self.is_outdated).store(true, Ordering::Relaxed);
    }

    /// Sets whether this executor and its clones keep the line in the notes of a guest. A new executor does.
    pub fn record_in_notes(&self, is_wanted: bool) {
        self.setter.record_in_notes(is_wanted);
        self.pct.record_in_notes(is_wanted);
    }

    pub(super) fn setter(&self, kind: GuestKind) -> &Setter {
        match kind {
            GuestKind::Qemu => &self.setter,
            GuestKind::Lxc => &self.pct,
        }
    }

    /// Has the guest agents that `guest_agent` allows bring vCPUs and DIMMs online: those that are offline
    /// in `snapshot`, and those that later changes plug. Does not wait.
    pub fn bring_online(&self, snapshot: &Snapshot, settings: &Settings) {
        self.onliner.follow(snapshot, settings);
    }

    /// A slot for a change, if one is free. The last slot is reserved for urgent changes.
    pub fn free_slot(&self, urgent: bool) -> Option<Slot> {
        self.slots.free_slot(urgent)
    }

    pub fn slots_in_use(&self) -> Slots {
        self.slots.in_use()
    }

    /// Makes the changes of one VM, at most one per method, in order and reports each. The first change uses `slot`; all
    /// others wait for a free slot. `tags` are the VM's tags at the time of the decision: with other tags, the changes are skipped.
    pub async fn carry_out(
        &self,
        mut slot: Option<Slot>,
        changes: Vec<Change>,
        tags: &[String],
        reports: mpsc::UnboundedSender<ExecutorUpdate>,
    ) {
        let at = Instant::now();
        let Some(first) = changes.first() else { return };
        let _floor = self.setter(first.method.guest()).floors.hold(first.vm);
        let config = self.config(first.vm).await;
        let decision = Decision {
            at,
            sizes: &config.map(|config| config.configured_options()),
            tags,
            is_outdated: &self.is_outdated,
        };
        for change in changes {
            let started = Instant::now();
            let slot = match slot.take() {
                Some(slot) => Ok(slot),
                None => self.slots.next_slot().await,
            };
            let slot = slot.and_then(|slot| decision.check(&change).map(|()| slot));
            let (outcome, now) = match slot {
                Ok(slot) => match change.method.guest() {
                    GuestKind::Qemu => {
                        self.attempt(&self.qemu, &change, decision, slot, &reports).await
                    }
                    GuestKind::Lxc => {
                        self.attempt(&self.lxc, &change, decision, slot, &reports).await
                    }
                },
                Err(why) => {
                    let read_back = match change.method.guest() {
                        GuestKind::Qemu => self.qemu.read(change.vm, change.method).await,
                        GuestKind::Lxc => self.lxc.read(change.vm, change.method).await,
                    };
                    (Outcome::Skipped(why), read_back)
                }
            };
            let done =
                ChangeResult { change, outcome, now, at: clock::now(), took: started.elapsed() };
            // Sending fails only while the daemon stops.
            let _ = reports.send(ExecutorUpdate::Done(Box::new(done)));
        }
    }

    /// Restores the soft memory limits of containers whose shrink was interrupted.
    pub async fn recover(&self) {
        let lxc = self.lxc.clone();
        if let Err(why) = pools::LOWERED_RECOVERY.run(move || lxc.recover()).await {
            tracing::warn!(
                "cannot read {}: {why}; a container can keep a lowered soft limit until the next start of the agent",
                self.layout.lowered_dir().display()
            );
        }
    }

    /// Makes one change. The slot is free again while the value settles.
    async fn attempt(
        &self,
        actuator: &impl Actuator,
        change: &Change,
        decision: Decision<'_>,
        slot: Slot,
        reports: &mpsc::UnboundedSender<ExecutorUpdate>,
    ) -> (Outcome, Reading<Amount>) {
        let made = slot.hold_during(self.make_change(actuator, change, decision, reports));
        let made = match made.await {
            Ok(made) => made,
            Err(why) => return (why, actuator.read(change.vm, change.method).await),
        };
        let AttemptedChange { config, before, ran, was_written } = made;
        // Read back: first the value of the method, then whether the guest uses it.
        let (read_back, is_moving) = read_until_target(actuator, change).await;
        self.onliner.after(change);
        let guest = await_guest(actuator, change, &read_back, &before).await;
        // Proxmox VE can store the option as pending, and an admin can overwrite it meanwhile.
        let after = self.config(change.vm).await.ok();
        let left_pending = |after| methods::is_left_pending(change, &config, after);
        let pending = after.as_ref().is_some_and(left_pending);
        let is_written = after.as_ref().is_none_or(|after| methods::is_configured(change, after));
        let took_effect =
            methods::is_at_target(change, &read_back) && guest == GuestReaction::UsesAll;
        if was_written && !is_written && !took_effect {
            return (Outcome::Skipped(OutcomeCause::Edited), read_back);
        }
        let mut outcome = after
            .and_then(|after| unrecorded_dimms(change, &ran, &read_back, after.memory))
            .unwrap_or_else(|| judge(change, &ran, &read_back, &guest, pending));
        outcome = unless_moving(outcome, is_moving);
        // A value that stays pending would take effect at the next start, so it is reverted.
        if pending {
            self.revert(change, &mut outcome).await;
        }
        (outcome, read_back)
    }

    /// Checks the conditions again and runs `qm`. An error says why `qm` was not started.
    async fn make_change<A: Actuator>(
        &self,
        actuator: &A,
        change: &Change,
        decision: Decision<'_>,
        reports: &mpsc::UnboundedSender<ExecutorUpdate>,
    ) -> Result<AttemptedChange<A::Before>, Outcome> {
        let decided_with = self.config(change.vm).await.map_err(Outcome::Skipped)?;
        let unedited = decision.check_size(change, &decided_with.configured_options());
        unedited.map_err(Outcome::Skipped)?;
        if !methods::is_plugged_by_agent(change, &decided_with) {
            let checked = self.setter(change.method.guest()).check_lines(change.vm);
            checked.await.map_err(|error| match error {
                SetError::NotStarted(why) => Outcome::Skipped(why),
                // Without a back-off, each decision would start the failing command again.
                SetError::Command(error) => Outcome::Refused(OutcomeCause::from_error(error)),
            })?;
        }
        let before = actuator.read_before_change(change).await;

        // The tags select the VM and its profile. They are checked before `prepare`, which would store a new baseline
        // for a VM that was just released.
        if self.config(change.vm).await.map_err(Outcome::Skipped)?.tags != decision.tags {
            return Err(Outcome::Skipped(OutcomeCause::Retagged));
        }
        let config = self.prepare(change, reports).await;
        let config = config.map_err(Outcome::Skipped)?;
        // The check of the lines and the wait for the guest's statistics can take seconds.
        if !config.configured_options().has_sizes_of(&decided_with.configured_options()) {
            return Err(Outcome::Skipped(OutcomeCause::Edited));
        }
        actuator.reconcile(change, &config).await?;
        let position = actuator.read(change.vm, change.method).await;
        check_direction(change, &position).map_err(Outcome::Skipped)?;
        // The checks above can be slow, for example while `qm config` waits.
        decision.check(change).map_err(Outcome::Skipped)?;
        let mut ran = actuator.set(change, &config).await;
        let written = self.config(change.vm).await;
        if let Ok(written) = &written {
            ran = actuator.confirm(change, ran, &config, written);
        }
        Ok(AttemptedChange {
            config,
            before,
            ran,
            was_written: written.is_ok_and(|config| methods::is_configured(change, &config)),
        })
    }

    /// Checks the conditions of the change again: owner, lock, quorum and pause. Stores the configured options before the
    /// first change.
    pub(super) async fn prepare(
        &self,
        change: &Change,
        reports: &mpsc::UnboundedSender<ExecutorUpdate>,
    ) -> Result<VmConfig, OutcomeCause> {
        let authorization = self.authorize(change.vm, change.ignores_pause()).await?;
        if let Some(baseline) = authorization.new_baseline {
            let _ = reports.send(ExecutorUpdate::BaselineStored {
                vm: change.vm,
                baseline: Box::new(baseline),
            });
        }
        Ok(authorization.config)
    }

    async fn authorize(&self, vm: VmId, in_pause: bool) -> Result<Authorization, OutcomeCause> {
        let files = self.files.clone();
        let layout = self.layout.clone();
        let node = self.node.clone();
        blocking(move || {
            let _lock = files.lock_shared_data();
            if in_pause {
                return cluster::authorize_in_pause(&files, &node, vm, clock::now())
                    .map_err(OutcomeCause::from_error);
            }
            match pause::for_node(&layout) {
                Ok(None) => cluster::authorize(&files, &node, vm, clock::now())
                    .map_err(OutcomeCause::from_error),
                Ok(Some(_)) => Err(OutcomeCause::Paused),
                Err(error) => {
                    Err(OutcomeCause::PauseUnknown(layout.pause_file(), error.to_string()))
                }
            }
        })
        .await
    }

    /// Has Proxmox VE check a guest's configuration in advance, to speed up the next change. That change reports any fault.
    pub async fn check_lines(&self, kind: GuestKind, vm: VmId) {
        let _ = self.setter(kind).check_lines(vm).await;
    }

    /// Whether `vm` is on this node.
    pub async fn is_here(&self, vm: VmId) -> Result<bool, OutcomeCause> {
        let layout = self.layout.clone();
        let node = self.node.clone();
        blocking(move || {
            let text =
                pmxcfs::read_vm_config(&layout, &node, vm).map_err(OutcomeCause::from_error)?;
            Ok(text.is_some())
        })
        .await
    }

    /// The present configuration of the VM, if the VM is on this node and the cluster has quorum.
    pub async fn config(&self, vm: VmId) -> Result<VmConfig, OutcomeCause> {
        let layout = self.layout.clone();
        let node = self.node.clone();
        blocking(move || {
            if !pmxcfs::quorate(&layout).map_err(OutcomeCause::from_error)? {
                return Err(OutcomeCause::NoQuorum);
            }
            let text =
                pmxcfs::read_vm_config(&layout, &node, vm).map_err(OutcomeCause::from_error)?;
            let config = text.map(|text| VmConfig::parse(&text));
            config.ok_or(OutcomeCause::LeftNode(node))
        })
        .await
    }

    /// The guests on which a `qm` or `pct` of an earlier process is still running.
    pub fn still_running(&self) -> BTreeSet<VmId> {
        self.setter.still_running()
    }

    /// The edits by people that were found when changes started. Each is returned once.
    pub fn take_edits(&self) -> Vec<ByHand> {
        let mut edits = self.setter.take_edits();
        edits.extend(self.pct.take_edits());
        edits
    }
}

/// Reads the value until it reaches the target or the time is over. Also returns whether a balloon is still on its way.
async fn read_until_target(actuator: &impl Actuator, change: &Change) -> (Reading<Amount>, bool) {
    let settle_time = actuator.settle_time(change.method);
    let deadline = Instant::now() + settle_time;
    let distance = |at: Amount| (change.to.value() - at.value()).abs();
    let mut closest = distance(change.from);
    let mut came_closer = None;
    loop {
        let read_back = actuator.read(change.vm, change.method).await;
        if let Some(left) = read_back.get().map(distance).filter(|left| *left < closest) {
            closest = left;
            came_closer = Some(Instant::now());
        }
        if methods::is_at_target(change, &read_back) || Instant::now() >= deadline {
            let is_moving = came_closer.is_some_and(|at| at.elapsed() < settle_time / 3);
            return (read_back, is_moving && change.method.moves_balloon());
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns `outcome`, except that a balloon which `is_moving` is not blamed for missing its target.
fn unless_moving(outcome: Outcome, is_moving: bool) -> Outcome {
    match outcome {
        Outcome::Partial(OutcomeCause::Reached { reached, .. }) if is_moving => {
            Outcome::Partial(OutcomeCause::StillMoving { reached })
        }
        outcome => outcome,
    }
}

/// Waits until the guest uses the new resources or the time is over.
async fn await_guest<A: Actuator>(
    actuator: &A,
    change: &Change,
    read_back: &Reading<Amount>,
    before: &A::Before,
) -> GuestReaction {
    if !methods::is_at_target(change, read_back) {
        return GuestReaction::UsesAll;
    }
    let deadline = Instant::now() + guest::ONLINE_TIMEOUT;
    loop {
        let guest = actuator.guest_reaction(change, before).await;
        if guest == GuestReaction::UsesAll || Instant::now() >= deadline {
            return guest;
        }
        sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests;
