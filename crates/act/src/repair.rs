//! Repairs what an interrupted or failed change leaves: a pending value, or a size that only the running guest has.
//!
//! `qm` plugs or unplugs one vCPU or DIMM, and then writes the new size to the configuration (QemuServer.pm:
//! qemu_cpu_hotplug; Memory.pm: qemu_memory_hotplug). A lost quorum or a kill can prevent that write. Further plugs and live
//! migrations then fail, and no command of Proxmox VE corrects the size. So the agent itself
//! writes that size. The balloon and the CPU limit have the same flaw, which another `qm set` repairs.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::actuator::Actuator;
use crate::blocking::blocking;
use crate::executor::Executor;
use crate::guest::{POLL_INTERVAL, read_process};
use crate::guest_lock::{LOCK_TIMEOUT, lock_guest};
use crate::judge::CPU_LIMIT_TOLERANCE;
use crate::methods;
use crate::restore::RestoreError;
use vm_autoscale_cluster::restore::SetCommand;
use vm_autoscale_cluster::{self as cluster, VmFacts, read_config_text};
use vm_autoscale_host::file::unless_missing;
use vm_autoscale_model::{
    Amount, Change, Cores, GuestKind, Method, Mib, Outcome, OutcomeCause, PendingOption,
    SizeOption, SizeValue, VmId,
};
use vm_autoscale_options::{Hotplug, VmConfig};
use vm_autoscale_pve::ContainerCgroup;
use vm_autoscale_pve::cgroup::Cgroup;

/// The time for which `qm` waits for a busy monitor (QMPClient.pm).
const MONITOR_TIMEOUT: Duration = Duration::from_secs(3);

impl Executor {
    /// Reverts a value that waits for a power cycle, because the change was meant to take effect now.
    pub(super) async fn revert(&self, change: &Change, outcome: &mut Outcome) {
        let kind = change.method.guest();
        let vm = change.vm;
        let option = methods::size_option(change.method);
        let ready = async { Ok((self.slots.next_slot().await?, self.config(vm).await?)) };
        let reverted = match ready.await {
            // An admin can have replaced the pending value during the wait.
            Ok((_, config)) if !methods::is_configured(change, config.next()) => return,
            Ok((slot, config)) => {
                slot.hold_during(self.record_and_revert(vm, option, &config)).await
            }
            Err(why) => {
                let option = option.name();
                OutcomeCause::RevertNotStarted(PendingOption { kind, vm, option }, Box::new(why))
            }
        };
        match outcome {
            Outcome::Pending(why)
            | Outcome::Partial(why)
            | Outcome::Refused(why)
            | Outcome::Unknown(why) => {
                *why = why.clone().followed_by(reverted);
            }
            Outcome::Applied | Outcome::Undone(_) | Outcome::Skipped(_) => {
                tracing::info!(VMID = vm.get(), "{kind} {vm}: {}: {reverted}", option.name());
            }
        }
    }

    /// Reverts the values of interrupted changes of `vm` that wait for a power cycle. Returns a sentence about each
    /// result; an empty text if there is no such value.
    pub async fn revert_interrupted(&self, vm: VmId) -> Result<String, OutcomeCause> {
        let (_, left) = self.left_pending(vm).await?;
        let mut results = Vec::new();
        for option in &left {
            let result = match self.slots.next_slot().await {
                Ok(slot) => match self.left_pending(vm).await? {
                    (config, left) if left.contains(option) => {
                        slot.hold_during(self.record_and_revert(vm, *option, &config)).await
                    }
                    // An admin has replaced the pending value during the wait.
                    _ => OutcomeCause::Edited,
                },
                Err(why) => why,
            };
            results.push(format!("{}: {result}", option.name()));
        }
        let config = self.config(vm).await?;
        if left.iter().any(|option| config.is_pending(option.name())) {
            Err(results.join("; ").into())
        } else {
            Ok(results.join("; "))
        }
    }

    /// The configuration of `vm`, and its options whose pending values are the agent's.
    async fn left_pending(&self, vm: VmId) -> Result<(VmConfig, Vec<SizeOption>), OutcomeCause> {
        let files = self.files.clone();
        let node = self.node.clone();
        let read = blocking(move || {
            let text = read_config_text(&files, &node, vm).map_err(OutcomeCause::from_error)?;
            let facts = VmFacts::read(&files, vm).map_err(OutcomeCause::from_error)?;
            let left = facts.map(|facts| facts.left_pending(&text));
            Ok((VmConfig::parse(&text), left.unwrap_or_default()))
        });
        read.await
    }

    /// Writes the real CPU sizes of a running guest into its configuration, where changes of the agent left a difference.
    /// Proxmox VE applies only values that differ from the configuration, so a release could not restore these sizes.
    pub(super) async fn record_real_cpu(&self, vm: VmId) -> Result<(), OutcomeCause> {
        let Some(VmFacts { baseline, .. }) = self.facts(vm).await? else {
            return Ok(());
        };
        let config = self.config(vm).await?;
        let is_agents = |option| baseline.was_set(option) && !config.is_pending(option.name());
        let mut steps = Vec::new();
        // A guest can give a vCPU up after `qm` has stopped waiting. `qm` can correct only a difference of one.
        if is_agents(SizeOption::Vcpus)
            && config.hotplug.contains(&Hotplug::Cpu)
            && !config.is_plugged_by_agent()
            && let Some(Amount::Cpu(has)) = self.qemu.read(vm, Method::Vcpus).await.get()
            && has.floor() + 1 == config.plugged_vcpus()
        {
            steps.push(SetCommand::for_option(SizeOption::Vcpus, Some(has.floor().into())));
        }
        // The kernel gets a CPU limit before the configuration does.
        if is_agents(SizeOption::Cpulimit)
            && config.cpulimit == baseline.own.cpulimit
            && let Some(has) = self.real_cpu_limit(config.kind(), vm).await
            && !is_same_cpu_limit(has, config.cpulimit)
            && let has = has.map(|cpu_limit| cpu_limit.as_milli().into())
            && baseline.may_have_set(SizeOption::Cpulimit, has)
        {
            steps.push(SetCommand::for_option(SizeOption::Cpulimit, has));
        }
        for refused in
            self.run_restore_steps(config.kind(), vm, &steps).await.map_err(RestoreError::cause)?
        {
            tracing::warn!(VMID = vm.get(), "{refused}");
        }
        // A step that failed must not take effect at the next start.
        self.revert_interrupted(vm).await.map(drop)
    }

    /// The CPU limit in the control group, if it has one. `None` if the guest is stopped or the group cannot be read.
    async fn real_cpu_limit(&self, kind: GuestKind, vm: VmId) -> Option<Option<Cores>> {
        let group = match kind {
            GuestKind::Qemu => Cgroup::new(&self.layout, vm),
            GuestKind::Lxc => ContainerCgroup::new(&self.layout, vm).common,
        };
        let read = move || unless_missing(group.cpu_limit()).map_err(OutcomeCause::from_error);
        read_process(vm, read).await.unwrap_or_else(|why| {
            tracing::warn!(
                VMID = vm.get(),
                "{kind} {vm}: the release cannot check the CPU limit in the kernel: {why}"
            );
            None
        })
    }

    /// The memory of the VM `vm` in QEMU, with all DIMMs; `None` if QEMU does not answer.
    pub(super) async fn plugged_memory(&self, vm: VmId) -> Option<Mib> {
        let memory = self.qemu.read(vm, Method::Dimm).await.get()?;
        Some(Mib::from_f64(memory.value()))
    }

    /// Reverts the agent's pending value of `option` in `config`, after the configuration has got the size that QEMU reached.
    ///
    /// Only the pending value distinguishes an interrupted change from an admin's edit of the file. So the value stays
    /// until a later attempt if the size cannot be written.
    async fn record_and_revert(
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
        let pending = |config: &VmConfig| config.next().configured_options().get(option);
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
        let step = SetCommand::for_option(option, value);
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
    pub(super) async fn record_failed_step(
        &self,
        vm: VmId,
        before: &VmConfig,
        step: &SetCommand,
    ) -> Result<(), OutcomeCause> {
        for option in [SizeOption::Vcpus, SizeOption::Memory] {
            if !step.options().contains(&option.name()) || before.is_pending(option.name()) {
                continue;
            }
            let config = self.config(vm).await?;
            let recorded = self.record_plugged(vm, option, &config).await;
            if let Some(size) = recorded.map_err(|why| OutcomeCause::NotRecorded(Box::new(why)))? {
                let kind = config.kind();
                let recorded = OutcomeCause::Recorded(option, size);
                tracing::info!(VMID = vm.get(), "{kind} {vm}: {recorded}");
                return Err(recorded);
            }
        }
        Ok(())
    }

    /// The balloon size or the CPU limit that only the running VM has. Proxmox VE applies only values that differ from the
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
                let real = self.real_cpu_limit(GuestKind::Qemu, vm).await?;
                let next = config.next();
                is_same_cpu_limit(real, next.cpulimit)
                    .then(|| next.configured_options().get(option))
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
        let files = self.files.clone();
        let node = self.node.clone();
        let config = config.clone();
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
        let active = size(config)?;
        let pending = size(config.next())?;
        let real = self.size_in_qemu(vm, option).await?;
        is_progress(real, active, pending).then_some(real)
    }

    /// The vCPUs or MiB that QEMU has for `option`; `None` if the monitor stays busy.
    async fn size_in_qemu(&self, vm: VmId, option: SizeOption) -> Option<u64> {
        let deadline = Instant::now() + MONITOR_TIMEOUT;
        loop {
            match self.qemu.read(vm, option.method()).await.get() {
                Some(real) => return Some(real.value().round() as u64),
                None if Instant::now() >= deadline => return None,
                None => sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// The containers whose memory the agent is setting, also after the end of their change. Their intents must stay open:
    /// the late value would otherwise count as an admin's, and replace the configured memory in the baseline.
    pub fn setting_memory(&self) -> Vec<VmId> {
        self.lxc.turns.containers()
    }
}

fn is_same_cpu_limit(one: Option<Cores>, other: Option<Cores>) -> bool {
    match one.zip(other) {
        Some((one, other)) => {
            one.as_milli().abs_diff(other.as_milli()) <= CPU_LIMIT_TOLERANCE.as_milli()
        }
        None => one == other,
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
