//! Repairs the effects of interrupted changes: pending values, and sizes that only the running guest has.

use super::Executor;
use crate::actuator::Actuator;
use crate::blocking::blocking;
use crate::guest::read_process;
use crate::judge::QUOTA_TOLERANCE;
use vm_autoscale_cluster::restore::Step;
use vm_autoscale_cluster::{VmFacts, read_config_text};
use vm_autoscale_host::file::unless_missing;
use vm_autoscale_model::{Amount, Cores, GuestKind, Lever, Mib, OutcomeCause, SizeOption, VmId};
use vm_autoscale_pve::cgroup::Cgroup;
use vm_autoscale_pve::{ContainerCgroup, Hotplug, VmConfig};

impl Executor {
    /// Reverts the values of interrupted changes of `vm` that wait for a power cycle. Returns a sentence about each
    /// result; an empty text if there is no such value.
    ///
    /// # Errors
    /// The configuration or the shared data of the VM cannot be read, or a value is still pending.
    pub async fn revert_interrupted(&self, vm: VmId) -> Result<String, String> {
        let (_, left) = self.left_pending(vm).await?;
        let mut results = Vec::new();
        for option in &left {
            let result = match self.slots.next_slot().await {
                Ok(slot) => match self.left_pending(vm).await? {
                    (config, left) if left.contains(option) => {
                        slot.hold_during(self.record_and_revert(vm, *option, &config))
                            .await
                    }
                    // An admin has replaced the pending value during the wait.
                    _ => OutcomeCause::Edited,
                },
                Err(why) => why,
            };
            results.push(format!("{}: {result}", option.name()));
        }
        let config = self.config(vm).await?;
        match left.iter().any(|option| config.is_pending(option.name())) {
            true => Err(results.join("; ")),
            false => Ok(results.join("; ")),
        }
    }

    /// The configuration of `vm`, and its options whose pending values are the agent's.
    async fn left_pending(&self, vm: VmId) -> Result<(VmConfig, Vec<SizeOption>), OutcomeCause> {
        let (files, node) = (self.files.clone(), self.node.clone());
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
    ///
    /// # Errors
    /// The configuration or the shared data cannot be read, or a command failed.
    pub async fn record_real_cpu(&self, vm: VmId) -> Result<(), String> {
        let Some(VmFacts { baseline, .. }) = self.facts(vm).await? else {
            return Ok(());
        };
        let config = self.config(vm).await?;
        let is_agents = |option| baseline.was_set(option) && !config.is_pending(option.name());
        let mut steps = Vec::new();
        // A guest can give a vCPU up after `qm` has stopped waiting. `qm` can correct only a difference of one.
        if is_agents(SizeOption::Vcpus)
            && config.hotplug.contains(&Hotplug::Cpu)
            && let Some(Amount::Cpu(has)) = self.qemu.read(vm, Lever::Vcpus).await.get()
            && has.floor() + 1 == config.plugged_vcpus()
        {
            steps.push(Step::for_option(
                SizeOption::Vcpus,
                Some(has.floor().into()),
            ));
        }
        // The kernel gets a quota before the configuration does.
        if is_agents(SizeOption::Cpulimit)
            && config.cpulimit == baseline.own.cpulimit
            && let Some(has) = self.real_quota(config.kind(), vm).await
            && !is_same_quota(has, config.cpulimit)
            && let has = has.map(|quota| quota.as_milli().into())
            && baseline.may_have_set(SizeOption::Cpulimit, has)
        {
            steps.push(Step::for_option(SizeOption::Cpulimit, has));
        }
        for refused in self.run_restore_steps(config.kind(), vm, &steps).await? {
            tracing::warn!(VMID = vm.get(), "{refused}");
        }
        // A step that failed must not take effect at the next start.
        self.revert_interrupted(vm).await.map(drop)
    }

    /// The quota in the control group, if it has one. `None` if the guest is stopped or the group cannot be read.
    pub(super) async fn real_quota(&self, kind: GuestKind, vm: VmId) -> Option<Option<Cores>> {
        let group = match kind {
            GuestKind::Qemu => Cgroup::new(&self.layout, vm),
            GuestKind::Lxc => ContainerCgroup::new(&self.layout, vm).common,
        };
        let read = move || unless_missing(group.cpu_limit()).map_err(OutcomeCause::from_error);
        read_process(vm, read).await.unwrap_or_else(|why| {
            tracing::warn!(
                VMID = vm.get(),
                "{kind} {vm}: the release cannot check the CPU quota in the kernel: {why}"
            );
            None
        })
    }

    /// The memory of the VM `vm` in QEMU, with all modules; `None` if QEMU does not answer.
    pub async fn plugged_memory(&self, vm: VmId) -> Option<Mib> {
        let memory = self.qemu.read(vm, Lever::Dimm).await.get()?;
        Some(Mib::from_f64(memory.value()))
    }
}

pub(super) fn is_same_quota(one: Option<Cores>, other: Option<Cores>) -> bool {
    match one.zip(other) {
        Some((one, other)) => {
            one.as_milli().abs_diff(other.as_milli()) <= QUOTA_TOLERANCE.as_milli()
        }
        None => one == other,
    }
}
