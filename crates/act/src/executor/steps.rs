//! Makes the steps of a command's plan.

use std::sync::Arc;

use super::Executor;
use crate::blocking::blocking;
use crate::guest::read_process;
use crate::guest_lock::{LOCK_TIMEOUT, lock_guest};
use crate::judge::CommandResult;
use crate::restore::RestoreError;
use vm_autoscale_cluster::restore::SetCommand;
use vm_autoscale_cluster::{Denied, Mounted, Occasion, OwnedConfig};
use vm_autoscale_model::{
    GuestKind, LiveSize, Method, Mib, OutcomeCause, ReleaseWarning, Setting, SizeOption, VmId,
};
use vm_autoscale_options::VmConfig;
use vm_autoscale_plans::{Step, StepResult, dimms_missing};
use vm_autoscale_pve::{QemuProcess, qmp};

impl Executor {
    /// Makes `step`, which was planned for `guest`.
    pub async fn run_step(
        &self,
        guest: &Arc<OwnedConfig>,
        step: &Step,
    ) -> Result<StepResult, OutcomeCause> {
        let kind = guest.config.kind();
        let vm = guest.vm;
        let planned = Arc::clone(guest);
        let mut result = StepResult::default();
        match step {
            Step::FinishInterrupted => {
                self.revert_interrupted(vm).await?;
                self.record_real_cpu(vm).await?;
                // A stopped guest has no monitor.
                let _ = qmp::resume_polling(&self.layout.qmp_socket(vm)).await;
            }
            Step::PlugDimms(command) => return self.plug_dimms(guest, command).await,
            Step::Restore(commands) => {
                result.warnings = self
                    .run_restore_steps(kind, vm, commands)
                    .await
                    .map_err(RestoreError::cause)?;
                // A container that needs more than its configured memory keeps it, and there is a warning.
                let memory = self.config(vm).await?.memory;
                let was_kept = |size| kind == GuestKind::Lxc && size != memory;
                let done = commands.iter().filter(|done| !done.memory().is_some_and(was_kept));
                result.commands = done.map(|done| done.command(kind, vm)).collect();
            }
            Step::RestoreVcpus(count) => match self.qemu.lock_vcpus(vm).await?.set(*count).await {
                CommandResult::NothingSet(why) => return Err(why),
                CommandResult::Returned => {}
                _ => result
                    .warnings
                    .push(ReleaseWarning::Pending(vm, SizeOption::Vcpus.name().to_owned())),
            },
            Step::RaiseBalloon(size) => {
                unless_beyond(self.raise(&self.qemu, balloon(vm, *size), None).await)?
            }
            Step::LowerBalloon(size) => {
                unless_beyond(self.lower(balloon(vm, *size), Mib(u64::MAX)).await)?;
                self.await_unplug(vm).await;
            }
            Step::CheckPending(options) => {
                let pending = self.pending(vm, options).await?.into_iter();
                let warning = |option| ReleaseWarning::Pending(vm, option);
                result.warnings = pending.map(warning).collect();
            }
            // A guest can give a DIMM up after `qm` has stopped waiting. `qm` cannot plug that DIMM again.
            Step::CheckDimms => {
                let has = self.plugged_memory(vm).await;
                let configured = guest.config.memory;
                let lost = has.filter(|has| *has < configured);
                let warning = |has| ReleaseWarning::DimmsLost { has, configured };
                result.warnings.extend(lost.map(warning));
            }
            Step::RemoveTags(command) => {
                if self.config(vm).await?.tags_as_written != guest.config.tags_as_written {
                    return Err(OutcomeCause::Edited);
                }
                let commands = std::slice::from_ref(command);
                if let Some(refused) = self
                    .run_restore_steps(kind, vm, commands)
                    .await
                    .map_err(RestoreError::cause)?
                    .pop()
                {
                    return Err(format!("{refused}; remove the tag yourself").into());
                }
                result.commands.push(command.command(kind, vm));
            }
            Step::MarkReleased => self.mark_released(vm, true).await?,
            Step::Forget(by) => self.delete_vm_data(kind, vm, by.clone()).await?,
            Step::Configure(settings) => self.configure(vm, &guest.config, settings).await?,
            Step::ApplyPending(settings) => {
                self.configure(vm, &self.config(vm).await?, settings).await?;
            }
            Step::ResizeContainer(size) => self.resize_container(guest, *size).await?,
            Step::UpdateNotes => {
                let setter = self.setter(kind);
                setter.update_line(vm, Occasion::AfterCommand).await;
            }
            Step::Record(change) => {
                let change = change.clone();
                self.with_shared_data(move |files| change.apply(files, &planned)).await?;
            }
            Step::Edit(edit) => {
                let edit = edit.clone();
                let apply = self.edit_file(vm, move |present, files, runs| {
                    edit.apply(files, &planned, present, runs)
                });
                result = apply.await?;
            }
            Step::Optional(step, consequence) => match Box::pin(self.run_step(guest, step)).await {
                Ok(done) => result = done,
                Err(why) => tracing::warn!(VMID = vm.get(), "{kind} {vm}: {consequence}: {why}"),
            },
        }
        Ok(result)
    }

    async fn configure(
        &self,
        vm: VmId,
        before: &VmConfig,
        settings: &[Setting],
    ) -> Result<(), OutcomeCause> {
        let options = settings.iter().map(|set| (set.option.as_str(), set.value.clone()));
        self.set_configured_options(vm, before, &options.collect::<Vec<_>>()).await
    }

    /// An error says why `command` could not be tried.
    async fn plug_dimms(
        &self,
        guest: &OwnedConfig,
        command: &SetCommand,
    ) -> Result<StepResult, OutcomeCause> {
        let kind = GuestKind::Qemu;
        let vm = guest.vm;
        let commands = std::slice::from_ref(command);
        let why = match self.run_restore_steps(kind, vm, commands).await.as_deref() {
            Ok([]) => OutcomeCause::WaitsForPowerCycle,
            Ok([refused, ..]) => refused.to_string().into(),
            Err(RestoreError::Failed(why)) => why.clone().into(),
            Err(RestoreError::Blocked(why)) => return Err(why.clone()),
        };
        self.check_unedited(vm, Some(guest.configured)).await?;
        let mut result = StepResult::default();
        if self.config(vm).await?.memory == guest.configured.memory {
            result.commands.push(command.command(kind, vm))
        } else {
            result.warnings.push(dimms_missing(guest, command, why))
        }
        Ok(result)
    }

    async fn resize_container(&self, guest: &OwnedConfig, to: Mib) -> Result<(), OutcomeCause> {
        let vm = guest.vm;
        let set = async {
            let checked = self.pct.check_lines(vm).await;
            checked.map_err(OutcomeCause::from_error)?;
            if self.config(vm).await? != guest.config {
                return Err(OutcomeCause::Outdated);
            }
            match self.lxc.resize_memory(vm, to).await {
                CommandResult::Returned => Ok(()),
                CommandResult::Declined(why)
                | CommandResult::NothingSet(why)
                | CommandResult::Failed(why)
                | CommandResult::Interrupted(why)
                | CommandResult::Undone(why) => Err(why),
            }
        };
        self.slots.next_slot().await?.hold_during(set).await?;
        if self.config(vm).await?.memory == to {
            Ok(())
        } else {
            Err(OutcomeCause::NoEffect(GuestKind::Lxc))
        }
    }

    /// Runs `edit` under the VM's lock, which also keeps the VM from starting, and tells it whether the VM runs.
    pub(super) async fn edit_file<T: Send + 'static>(
        &self,
        vm: VmId,
        edit: impl FnOnce(&OwnedConfig, &Mounted, bool) -> Result<T, Denied> + Send + 'static,
    ) -> Result<T, OutcomeCause> {
        let lock = lock_guest(&self.layout, GuestKind::Qemu, vm, LOCK_TIMEOUT).await?;
        let layout = self.layout.clone();
        let node = self.node.clone();
        let find = move || QemuProcess::find(&layout, vm).map_err(OutcomeCause::from_error);
        let runs = read_process(vm, find).await?.is_some();
        self.with_shared_data(move |files| {
            // The lock also covers a write that outlasts the time limit.
            let _lock = lock;
            edit(&OwnedConfig::read(files, &node, vm)?, files, runs)
        })
        .await
    }

    async fn with_shared_data<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Mounted) -> Result<T, Denied> + Send + 'static,
    ) -> Result<T, OutcomeCause> {
        let files = self.files.clone();
        blocking(move || {
            let _lock = files.lock_shared_data();
            work(&files).map_err(OutcomeCause::from_error)
        })
        .await
    }
}

fn balloon(vm: VmId, size: Mib) -> LiveSize {
    LiveSize { vm, method: Method::Balloon, size, is_lasting: false, moving_at: None }
}

/// It is no failure if the guest is beyond the size already.
fn unless_beyond(set: Result<(), OutcomeCause>) -> Result<(), OutcomeCause> {
    match set {
        Err(OutcomeCause::MovedMeanwhile(_)) => Ok(()),
        set => set,
    }
}
