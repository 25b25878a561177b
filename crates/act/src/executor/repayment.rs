//! Repays loans without `qm` or `pct`, and writes the new sizes to the configuration afterwards.
//!
//! A repayment needs no lock, no quorum and no file. Proxmox VE does the same: pvestatd sets balloons through QMP during a
//! backup (AutoBalloon.pm: compute_alg1), and `pct set --memory` writes only the control group (LXC/Config.pm:
//! vmconfig_hotplug_pending).

use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

use super::{Executor, Report, read_until_target};
use crate::actuator::Actuator;
use crate::blocking::blocking;
use crate::guest::{GuestReaction, POLL_INTERVAL};
use crate::guest_lock::{LOCK_TIMEOUT, lock_guest};
use crate::judge::{CommandResult, judge};
use crate::levers::size_option;
use crate::slots::Slot;
use vm_autoscale_cluster::{Baseline, pause};
use vm_autoscale_host::clock;
use vm_autoscale_model::{
    Amount, Change, ChangeResult, GuestKind, Mib, Outcome, OutcomeCause, Reading, Repayment, VmId,
};
use vm_autoscale_pve::{VmConfig, pmxcfs};

/// The time for which a repayment waits for the files. They usually answer within a millisecond; otherwise the decision
/// stands, which has read them within the last seconds.
const FILES_BEFORE: Duration = Duration::from_millis(20);
/// The same after the guest has its memory.
const FILES_AFTER: Duration = Duration::from_secs(1);

impl Executor {
    /// Makes `change`, which is `repayment`, and reports it.
    pub async fn repay(
        &self,
        change: Change,
        repayment: Repayment,
        reports: mpsc::UnboundedSender<Report>,
    ) {
        let started = Instant::now();
        let (outcome, now) = match change.lever.guest() {
            GuestKind::Qemu => self.repay_with(&self.qemu, &change, repayment).await,
            GuestKind::Lxc => self.repay_with(&self.lxc, &change, repayment).await,
        };
        let done = ChangeResult {
            change,
            outcome,
            now,
            at: clock::now(),
            took: started.elapsed(),
        };
        // Sending fails only while the daemon stops.
        let _ = reports.send(Report::Repaid(Box::new(done)));
    }

    async fn repay_with(
        &self,
        actuator: &impl Actuator,
        change: &Change,
        repayment: Repayment,
    ) -> (Outcome, Reading<Amount>) {
        let raised = async {
            let config = self.check_repayment(change.vm).await?;
            self.raise(actuator, repayment, config.as_ref()).await
        };
        if let Err(why) = raised.await {
            let now = actuator.read(change.vm, change.lever).await;
            return (Outcome::Skipped(why), now);
        }
        let (read_back, is_moving) = read_until_target(actuator, change).await;
        let (ran, guest) = (CommandResult::Returned, GuestReaction::UsesAll);
        let outcome = match judge(change, &ran, &read_back, &guest, false) {
            Outcome::Refused(_) if change.lever.moves_balloon() => {
                Outcome::Refused(OutcomeCause::TargetIgnored)
            }
            outcome => super::unless_moving(outcome, is_moving),
        };
        (outcome, read_back)
    }

    /// Ends the running shrink of a balloon, and leaves the VM the size of `keeps`.
    pub async fn stop_shrink(&self, keeps: Repayment) {
        if let Err(why) = self.raise(&self.qemu, keeps, None).await {
            tracing::debug!("VM {}: the shrink is not stopped yet: {why}", keeps.vm);
        }
    }

    /// Checks for a pause or a migration that has begun since the decision. Returns the configuration if it is readable now.
    async fn check_repayment(&self, vm: VmId) -> Result<Option<VmConfig>, OutcomeCause> {
        let (files, layout, node) = (self.files.clone(), self.layout.clone(), self.node.clone());
        let check = move || {
            if pause::effective_for_node(&layout).is_some() {
                return Err(OutcomeCause::Paused);
            }
            if let Ok(Some(pause)) = pause::for_cluster(&files) {
                return Err(OutcomeCause::ClusterPaused(pause.by));
            }
            let text = pmxcfs::read_vm_config(&layout, &node, vm).ok().flatten();
            let config = text.map(|text| VmConfig::parse(&text));
            match config.as_ref().and_then(|config| config.lock.clone()) {
                Some(lock) if lock == "migrate" => Err(OutcomeCause::Locked(lock)),
                _ => Ok(config),
            }
        };
        let checked = timeout(FILES_BEFORE, blocking(move || Ok(check()))).await;
        checked.ok().and_then(Result::ok).unwrap_or(Ok(None))
    }

    /// Gives the running guest the size of `repayment`, and keeps the commands that run meanwhile from undoing this.
    async fn raise(
        &self,
        actuator: &impl Actuator,
        Repayment { vm, lever, size }: Repayment,
        config: Option<&VmConfig>,
    ) -> Result<(), OutcomeCause> {
        let floor = self.setter(lever.guest()).floors.hold(vm);
        let set = async |size: Mib, config| {
            let mut target = floor.target.lock().await;
            *target = size.max(*target);
            actuator.raise(vm, *target, config).await
        };
        set(size, config).await?;

        // A command changes the guest only while it has the guest's lock. So one that is killed now has done all or nothing.
        if let Ok(_lock) = lock_guest(&self.layout, lever.guest(), vm, LOCK_TIMEOUT).await {
            floor
                .enforced
                .send_modify(|least| *least = size.max(*least));
            let _ = timeout(POLL_INTERVAL, floor.enforced.closed()).await;
        }
        // A command that came first has set less. An admin or a release can also have set more, which the guest must keep.
        let (layout, node) = (self.layout.clone(), self.node.clone());
        let text = blocking(move || Ok(pmxcfs::read_vm_config(&layout, &node, vm)));
        let in_file = match timeout(FILES_AFTER, text).await {
            Ok(Ok(Ok(Some(text)))) => configured_size(&VmConfig::parse(&text)),
            _ => size,
        };
        // The read-back shows a failure.
        let _ = set(in_file.max(size), None).await;
        Ok(())
    }

    /// Writes the size of `repayment` to the configuration, with the checks of an ordinary change. This ends the auto-ballooning
    /// of a VM. `tags` are those of the guest at the time of the decision.
    pub async fn record_repayment(
        &self,
        repayment: Repayment,
        tags: &[String],
        slot: Slot,
    ) -> RecordedRepayment {
        let Repayment { vm, lever, size } = repayment;
        let mut new_baseline = None;
        let setter = self.setter(lever.guest());
        let _floor = setter.floors.hold(vm);
        let record = async {
            let checked = setter.check_lines(vm).await;
            checked.map_err(OutcomeCause::from_error)?;
            // The guest can have been released. Only an auto-ballooned VM lends memory without a baseline.
            let config = self.config(vm).await?;
            if config.tags != tags {
                return Err(OutcomeCause::Retagged);
            }
            if !takes_over(&config) && self.facts(vm).await?.is_none() {
                return Err(OutcomeCause::Edited);
            }
            let authorization = self.authorize(vm).await?;
            new_baseline = authorization.new_baseline;
            let config = authorization.config;
            let position = match lever.guest() {
                GuestKind::Qemu => self.qemu.read(vm, lever).await,
                GuestKind::Lxc => self.lxc.read(vm, lever).await,
            };
            // pvestatd can have stopped the balloon on its way.
            let is_valid = |at: Amount| {
                at == Amount::Memory(size) || takes_over(&config) && at.value() < size.as_f64()
            };
            if configured_size(&config) >= size || !position.get().is_some_and(is_valid) {
                return Ok(());
            }
            let shares = takes_over(&config).then(|| ("shares", "0".to_owned()));
            let option = (size_option(lever).name(), size.0.to_string());
            let option = Vec::from_iter(shares.into_iter().chain([option]));
            let ran = match lever.guest() {
                GuestKind::Qemu => CommandResult::from_set(setter.set(vm, &option).await),
                GuestKind::Lxc => {
                    self.lxc
                        .set_memory(vm, size, self.lxc.configured(vm).await)
                        .await
                }
            };
            match ran {
                CommandResult::Returned if setter.has_options(vm, &option).await? => Ok(()),
                CommandResult::Returned => Err(OutcomeCause::NoEffect(lever.guest())),
                CommandResult::Declined(OutcomeCause::Overtaken) => Ok(()),
                CommandResult::Declined(why)
                | CommandResult::NothingSet(why)
                | CommandResult::Failed(why)
                | CommandResult::Interrupted(why)
                | CommandResult::Undone(why) => Err(why),
            }
        };
        let result = slot.hold_during(record).await;
        RecordedRepayment {
            new_baseline,
            result,
        }
    }
}

/// The result of writing a repayment to the configuration.
#[derive(Debug)]
pub struct RecordedRepayment {
    /// The owner's settings, if they were stored for this change.
    pub new_baseline: Option<Baseline>,
    /// The reason why the command was not started, or failed.
    pub result: Result<(), OutcomeCause>,
}

/// Whether the balloon is that of pvestatd until the agent sets `shares: 0`.
fn takes_over(config: &VmConfig) -> bool {
    config.kind() == GuestKind::Qemu && config.shares != Some(0)
}

/// The least memory that the guest has by its configuration.
fn configured_size(config: &VmConfig) -> Mib {
    config.balloon.unwrap_or(config.memory)
}
