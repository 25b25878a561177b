//! Gives a guest the new owner's size of `rightsize`.

use std::sync::Arc;

use super::Executor;
use crate::judge::CommandResult;
use vm_autoscale_cluster::{Denied, Occasion, OwnedConfig, ResizePlan};
use vm_autoscale_model::{Amount, GuestKind, OutcomeCause, VmId};

impl Executor {
    /// Carries out `plan`, which was derived from `guest`. Returns the guest as it is afterwards.
    ///
    /// # Errors
    /// The guest has changed meanwhile or is locked, a container cannot take the size, or the files cannot be written.
    pub async fn resize(
        &self,
        vm: VmId,
        guest: OwnedConfig,
        plan: ResizePlan,
    ) -> Result<OwnedConfig, OutcomeCause> {
        let (kind, plan) = (guest.config.kind(), Arc::new(plan));
        let done = match kind {
            GuestKind::Qemu => self.resize_vm(vm, guest, plan).await,
            GuestKind::Lxc => self.resize_container(vm, guest, plan).await,
        };
        // The line in the notes has the owner's size.
        let setter = self.setter(kind);
        setter.update_line(vm, Occasion::AfterCommand).await;
        done?;
        let node = self.node.clone();
        self.with_shared_data(move |files| OwnedConfig::read(files, &node, vm))
            .await
    }

    async fn resize_vm(
        &self,
        vm: VmId,
        planned_for: OwnedConfig,
        plan: Arc<ResizePlan>,
    ) -> Result<(), OutcomeCause> {
        let staged = Arc::clone(&plan);
        let stage = self.edit_file(vm, move |guest, files, runs| {
            if (&guest.text, guest.owner) != (&planned_for.text, planned_for.owner) {
                return Err(Denied::State(OutcomeCause::Outdated));
            }
            guest.resize(files, &staged, runs).map(|()| runs)
        });
        if !stage.await? || plan.live.is_empty() {
            return Ok(());
        }
        // `qm set` applies a value that is pending already (API2/Qemu.pm: update_vm_api). If it fails, the value stays pending.
        let live = plan.live.iter();
        let options = Vec::from_iter(live.map(|it| (it.option.as_str(), it.value.clone())));
        let config = self.config(vm).await?;
        if let Err(why) = self.set_owner_options(vm, &config, &options).await {
            tracing::warn!(
                VMID = vm.get(),
                "VM {vm} may get {} only with its next power cycle: {why}",
                plan.to
            );
        }
        Ok(())
    }

    async fn resize_container(
        &self,
        vm: VmId,
        guest: OwnedConfig,
        plan: Arc<ResizePlan>,
    ) -> Result<(), OutcomeCause> {
        let guest = Arc::new(guest);
        let (owned, intent) = (Arc::clone(&guest), Arc::clone(&plan));
        self.with_shared_data(move |files| owned.begin_resize(files, &intent))
            .await?;
        match plan.to {
            _ if plan.values.is_empty() => {}
            Amount::Cpu(_) => {
                let option = |(name, value): (&String, &Option<String>)| match value {
                    Some(value) => (name.clone(), value.clone()),
                    None => ("delete".to_owned(), name.clone()),
                };
                let options = Vec::from_iter(plan.values.iter().map(option));
                let options = options.iter().map(|(name, it)| (name.as_str(), it.clone()));
                self.set_owner_options(vm, &guest.config, &Vec::from_iter(options))
                    .await?;
            }
            Amount::Memory(to) => {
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
                if self.config(vm).await?.memory != to {
                    return Err(OutcomeCause::NoEffect(GuestKind::Lxc));
                }
            }
        }
        self.with_shared_data(move |files| guest.end_resize(files, &plan))
            .await
    }
}
