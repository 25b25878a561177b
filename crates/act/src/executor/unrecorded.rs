//! Completes the last step of an interrupted `qm set`.
//!
//! `qm` plugs or unplugs one vCPU or module, and then writes the new size to the configuration (QemuServer.pm:
//! qemu_cpu_hotplug; Memory.pm: qemu_memory_hotplug). A lost quorum or a kill can prevent that write. Further plugs and live
//! migrations then fail, and no command of Proxmox VE corrects the size. So this is the one place where the agent itself
//! writes a size to the configuration of a VM. The balloon and the CPU quota have the same gap, which another `qm set` closes.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::Executor;
use super::leftovers::is_same_quota;
use crate::actuator::Actuator;
use crate::blocking::blocking;
use crate::guest::POLL_INTERVAL;
use crate::guest_lock::{LOCK_TIMEOUT, lock_guest};
use vm_autoscale_cluster::{self as cluster, restore::Step};
use vm_autoscale_model::{GuestKind, OutcomeCause, SizeOption, SizeValue, VmId};
use vm_autoscale_pve::VmConfig;

/// The time for which `qm` waits for a busy monitor (QMPClient.pm).
const MONITOR_TIMEOUT: Duration = Duration::from_secs(3);

impl Executor {
    /// Reverts the agent's pending value of `option` in `config`, after the configuration has got the size that QEMU reached.
    ///
    /// Only the pending value distinguishes an interrupted change from an admin's edit of the file. So the value stays
    /// until a later attempt if the size cannot be written.
    pub(super) async fn record_and_revert(
        &self,
        vm: VmId,
        option: SizeOption,
        config: &VmConfig,
    ) -> OutcomeCause {
        let kind = config.kind();
        let setting = self.unrecorded_setting(vm, option, config).await;
        let plugged = match self.record_plugged(vm, option, config).await {
            Ok(plugged) => plugged.map(|size| OutcomeCause::Recorded(option, size)),
            Err(why) => return OutcomeCause::NotRecorded(Box::new(why)),
        };

        // An admin can have replaced the pending value while the agent waited for QEMU.
        let pending = |config: &VmConfig| config.next().owner_settings().get(option);
        let now = self.config(vm).await;
        let result = if now.is_ok_and(|now| pending(&now) != pending(config)) {
            OutcomeCause::Edited
        } else if let Some(value) = setting {
            self.replace_pending(vm, option, value).await
        } else {
            self.setter(kind).revert(kind, vm, option.name()).await
        };
        match plugged {
            Some(recorded) => recorded.followed_by(result),
            None => result,
        }
    }

    /// Replaces the pending value of `option` by the active `value`. Reverts the pending value if Proxmox VE does not apply `value`.
    async fn replace_pending(
        &self,
        vm: VmId,
        option: SizeOption,
        value: SizeValue,
    ) -> OutcomeCause {
        const KIND: GuestKind = GuestKind::Qemu;
        let step = Step::for_option(option, value);
        let set = self.setter.set(vm, &step.qm_options()).await;
        let is_active = self.setter.has_options(vm, &step.qm_options()).await == Ok(true);
        match set {
            Ok(()) if is_active => return OutcomeCause::RecordedBy(step.command(KIND, vm)),
            Ok(()) => {}
            Err(error) if error.is_declined() => {
                return OutcomeCause::NotRecorded(Box::new(OutcomeCause::from_error(error)));
            }
            Err(error) => tracing::warn!(VMID = vm.get(), "{error}"),
        }
        self.setter.revert(KIND, vm, option.name()).await
    }

    /// Writes the size that only QEMU has after a failed `step` of a release, which began with the configuration `before`.
    ///
    /// # Errors
    /// There was such a size, so the release needs new steps; or the configuration cannot be read or written.
    pub(super) async fn record_failed_step(
        &self,
        vm: VmId,
        before: &VmConfig,
        step: &Step,
    ) -> Result<(), OutcomeCause> {
        for option in [SizeOption::Vcpus, SizeOption::Memory] {
            if !step.options().contains(&option.name()) || before.is_pending(option.name()) {
                continue;
            }
            let config = self.config(vm).await?;
            let recorded = self.record_plugged(vm, option, &config).await;
            if let Some(size) = recorded.map_err(|why| OutcomeCause::NotRecorded(Box::new(why)))? {
                let (kind, recorded) = (config.kind(), OutcomeCause::Recorded(option, size));
                tracing::info!(VMID = vm.get(), "{kind} {vm}: {recorded}");
                return Err(recorded);
            }
        }
        Ok(())
    }

    /// The balloon size or the CPU quota that only the running VM has. Proxmox VE applies only values that differ from the
    /// configuration, so neither a change nor a release could restore the configured value.
    async fn unrecorded_setting(
        &self,
        vm: VmId,
        option: SizeOption,
        config: &VmConfig,
    ) -> Option<SizeValue> {
        match (config.kind(), option) {
            (GuestKind::Qemu, SizeOption::Balloon) if config.shares == Some(0) => {
                let real = self.size_in_qemu(vm, option).await?;
                let size = |config: &VmConfig| config.balloon.unwrap_or(config.memory).0;
                // The guest reports this size, so only the range of the change counts.
                is_progress(real, size(config), size(config.next())).then_some(Some(real))
            }
            (GuestKind::Qemu, SizeOption::Cpulimit) => {
                let (real, next) = (self.real_quota(GuestKind::Qemu, vm).await?, config.next());
                is_same_quota(real, next.cpulimit).then(|| next.owner_settings().get(option))
            }
            _ => None,
        }
    }

    /// Writes the vCPUs or the memory that only QEMU has, if there is such a size, and returns it. The pending value of
    /// `option` in `config` must be the agent's.
    async fn record_plugged(
        &self,
        vm: VmId,
        option: SizeOption,
        config: &VmConfig,
    ) -> Result<Option<u64>, OutcomeCause> {
        if self.unrecorded_size(vm, option, config).await.is_none() {
            return Ok(None);
        }
        let lock = lock_guest(&self.layout, GuestKind::Qemu, vm, LOCK_TIMEOUT).await?;
        // Another command can have changed QEMU before the agent got the lock.
        let Some(size) = self.unrecorded_size(vm, option, config).await else {
            return Err(OutcomeCause::SizeUnconfirmed);
        };
        let (files, node, config) = (self.files.clone(), self.node.clone(), config.clone());
        let write = blocking(move || {
            // The lock also covers a write that outlasts the time limit.
            let _lock = lock;
            cluster::write_size(&files, (&node, vm), &config, option, size)
                .map_err(OutcomeCause::from_error)
        });
        Ok(write.await?.then_some(size))
    }

    /// The vCPUs or MiB in QEMU, if they have moved from the active value of `option` towards the pending value. `None` also
    /// if QEMU does not answer: a value that stays pending would take effect at the next start.
    async fn unrecorded_size(
        &self,
        vm: VmId,
        option: SizeOption,
        config: &VmConfig,
    ) -> Option<u64> {
        let size = |config: &VmConfig| match (config.kind(), option) {
            (GuestKind::Qemu, SizeOption::Vcpus) => Some(config.plugged_vcpus().into()),
            (GuestKind::Qemu, SizeOption::Memory) => Some(config.memory.0),
            _ => None,
        };
        let (active, pending) = (size(config)?, size(config.next())?);
        let real = self.size_in_qemu(vm, option).await?;
        is_progress(real, active, pending).then_some(real)
    }

    /// The vCPUs or MiB that QEMU has for `option`; `None` if the monitor stays busy.
    async fn size_in_qemu(&self, vm: VmId, option: SizeOption) -> Option<u64> {
        let deadline = Instant::now() + MONITOR_TIMEOUT;
        loop {
            match self.qemu.read(vm, option.lever()).await.get() {
                Some(real) => return Some(real.value().round() as u64),
                None if Instant::now() >= deadline => return None,
                None => sleep(POLL_INTERVAL).await,
            }
        }
    }
}

/// Whether the `real` size has left the `active` value towards the `pending` value, and has not passed it.
fn is_progress(real: u64, active: u64, pending: u64) -> bool {
    real != active && (active.min(pending)..=active.max(pending)).contains(&real)
}

#[cfg(test)]
mod tests {
    use super::is_progress;

    #[test]
    fn a_size_outside_of_the_change_is_never_recorded() {
        let recorded = |active, pending| {
            Vec::from_iter((0..9).filter(|real| is_progress(*real, active, pending)))
        };
        assert_eq!(recorded(2, 4), [3, 4]);
        assert_eq!(recorded(4, 2), [2, 3]);
        assert!(recorded(2, 2).is_empty());
    }
}
