//! Makes the settings of `prepare`, and takes them back.

use std::sync::Arc;

use super::Executor;
use crate::blocking::blocking;
use crate::guest::read_process;
use crate::guest_lock::{LOCK_TIMEOUT, lock_guest};
use vm_autoscale_cluster::{Denied, Mounted, OwnedConfig, Repair};
use vm_autoscale_model::{GuestKind, OutcomeCause, Setting, Undone, VmId};
use vm_autoscale_pve::QemuProcess;

impl Executor {
    /// Makes `settings`, which were derived from `guest`, and adds `deflate-on-oom` if `deflates`. Where the agent has set a
    /// size, only the baseline gets the new value.
    ///
    /// # Errors
    /// A step failed. [`Self::undo_preparation`] takes the earlier ones back.
    pub async fn stage(
        &self,
        vm: VmId,
        guest: OwnedConfig,
        settings: &[Setting],
        deflates: bool,
    ) -> Result<(), OutcomeCause> {
        let guest = Arc::new(guest);
        let (owned, all) = (Arc::clone(&guest), settings.to_vec());
        self.with_shared_data(move |files| Ok(owned.record_intent(files, &all, deflates)?))
            .await?;

        let options = settings
            .iter()
            .filter(|it| guest.set_by_agent(&it.option).is_none());
        let options: Vec<_> = options
            .map(|it| (it.option.as_str(), it.value.clone()))
            .collect();
        if !options.is_empty() {
            self.set_owner_options(vm, &guest.config, &options).await?;
        }
        let all = settings.to_vec();
        self.with_shared_data(move |files| {
            guest.set_baseline(
                files,
                all.iter()
                    .map(|it| (it.option.as_str(), Some(it.value.as_str()))),
            )
        })
        .await?;
        if deflates {
            // `qm set` would copy the owner's other `args` to the journal and the cluster log.
            self.edit_file(vm, OwnedConfig::add_deflation).await?;
        }
        Ok(())
    }

    /// Gives `vm` the settings that it had before `prepare`, from its next start on.
    ///
    /// # Errors
    /// The VM is locked or would not start, or its files cannot be written.
    pub async fn undo_preparation(&self, vm: VmId) -> Result<Undone, OutcomeCause> {
        self.edit_file(vm, OwnedConfig::undo).await
    }

    /// The options of `vm` that still have a value of `prepare`.
    ///
    /// # Errors
    /// The configuration or the record cannot be read.
    pub async fn prepared_options(&self, vm: VmId) -> Result<Vec<String>, OutcomeCause> {
        let node = self.node.clone();
        self.with_shared_data(move |files| {
            Ok(OwnedConfig::read(files, &node, vm)?
                .plan_undo(files)?
                .restored)
        })
        .await
    }

    /// The options of `vm` whose pending values `rightsize`, an undo or a repair has written.
    ///
    /// # Errors
    /// The configuration or the record cannot be read.
    pub async fn own_pending(&self, vm: VmId) -> Result<Vec<String>, OutcomeCause> {
        let node = self.node.clone();
        self.with_shared_data(move |files| {
            Ok(OwnedConfig::read(files, &node, vm)?.own_pending(files)?)
        })
        .await
    }

    /// Corrects the values of this program that no longer fit the next start of `vm`; see [`OwnedConfig::next_start`].
    ///
    /// # Errors
    /// The files cannot be read, or a repair is due and the VM is locked or its files cannot be written.
    pub async fn repair_next_start(
        &self,
        vm: VmId,
        doubts_modules: bool,
    ) -> Result<Vec<Repair>, OutcomeCause> {
        let node = self.node.clone();
        let check = self.with_shared_data(move |files| {
            Ok(OwnedConfig::read(files, &node, vm)?.next_start(files, doubts_modules)?)
        });
        if check.await?.repairs.is_empty() {
            return Ok(Vec::new());
        }
        self.edit_file(vm, move |guest, files, runs| {
            guest.repair(files, runs, doubts_modules)
        })
        .await
    }

    /// See [`OwnedConfig::remove_spent_line`].
    ///
    /// # Errors
    /// The files cannot be read, or an undo waits and the VM is locked or its files cannot be written.
    pub async fn remove_spent_line(&self, vm: VmId) -> Result<(), OutcomeCause> {
        if self.own_pending(vm).await?.is_empty() {
            return Ok(());
        }
        self.edit_file(vm, |guest, files, _| guest.remove_spent_line(files))
            .await
    }

    /// Runs `edit` under the VM's lock, which also keeps the VM from starting, and tells it whether the VM runs.
    pub(super) async fn edit_file<T: Send + 'static>(
        &self,
        vm: VmId,
        edit: impl FnOnce(&OwnedConfig, &Mounted, bool) -> Result<T, Denied> + Send + 'static,
    ) -> Result<T, OutcomeCause> {
        let lock = lock_guest(&self.layout, GuestKind::Qemu, vm, LOCK_TIMEOUT).await?;
        let (layout, node) = (self.layout.clone(), self.node.clone());
        let find = move || QemuProcess::find(&layout, vm).map_err(OutcomeCause::from_error);
        let runs = read_process(vm, find).await?.is_some();
        self.with_shared_data(move |files| {
            // The lock also covers a write that outlasts the time limit.
            let _lock = lock;
            edit(&OwnedConfig::read(files, &node, vm)?, files, runs)
        })
        .await
    }

    pub(super) async fn with_shared_data<T: Send + 'static>(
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
