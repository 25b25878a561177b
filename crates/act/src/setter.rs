//! Runs `qm set` after storing the intent, so that the author of each value is known even if a process is killed.
//!
//! The line in the guest's notes is written to the configuration file before and after the command. It is never an
//! argument, because `qm` copies its arguments to the journal and to the cluster log (API2/Qemu.pm: update_vm_api).

use std::collections::{BTreeSet, HashMap};
use std::fs::File;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use vm_autoscale_cluster::{
    self as cluster, IntentResult, Mounted, Occasion, OwnedConfig, Rewrite, VmFacts,
};
use vm_autoscale_host::clock;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{
    ByHand, ConfiguredOptions, GuestKind, Mib, NodeName, OutcomeCause, PendingOption, SizeOption,
    VmId, lock,
};
use vm_autoscale_options::VmConfig;
use vm_autoscale_pve::qm::QmOutput;
use vm_autoscale_pve::{Cause, CommandError, Qm};

use super::blocking::blocking;
use super::floors::Floors;
use super::guest_lock::{LOCK_TIMEOUT, lock_guest};

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SetError {
    #[error("{0}")]
    NotStarted(OutcomeCause),
    #[error(transparent)]
    Command(#[from] CommandError),
}

impl SetError {
    /// The reason of Proxmox VE, if it does not accept the value. A retry would fail in the same way.
    pub fn refusal(&self) -> Option<&str> {
        match self {
            Self::Command(CommandError { cause: Cause::BadParameter(why), .. }) => Some(why),
            _ => None,
        }
    }

    /// Whether the command was not started, or Proxmox VE declined it regardless of its values.
    pub(super) fn is_declined(&self) -> bool {
        match self {
            Self::NotStarted(_) => true,
            Self::Command(error) => error.cause.is_declined(),
        }
    }

    /// Whether QEMU or the guest refuses the value now. In a VM, it then waits for the next power cycle.
    pub(super) fn is_by_guest(&self) -> bool {
        let Self::Command(error) = self else {
            return false;
        };
        matches!(error.cause, Cause::Hotplug { .. })
    }
}

/// The wait for the guest's lock before and after a command. The line in the notes is not worth a longer delay of a change.
const LINE_LOCK_TIMEOUT: Duration = Duration::from_secs(1);

/// The text of a configuration that Proxmox VE has checked or written, and its fault if it has one.
type ConfigCheck = (String, Option<String>);

/// Sets options of guests on this node.
#[derive(Debug, Clone)]
pub(super) struct Setter {
    layout: Layout,
    files: Mounted,
    node: NodeName,
    kind: GuestKind,
    qm: Qm,
    /// The setting `record_in_notes`.
    records_in_notes: Arc<AtomicBool>,
    /// The edits by people that were found when intents were stored.
    edits: Arc<Mutex<Vec<ByHand>>>,
    checked: Arc<Mutex<HashMap<VmId, ConfigCheck>>>,
    pub(super) floors: Floors,
}

impl Setter {
    pub(super) fn new(layout: Layout, node: NodeName, kind: GuestKind, qm: Qm) -> Self {
        Self {
            files: Mounted::new(layout.clone()),
            layout,
            node,
            kind,
            qm,
            records_in_notes: Arc::new(true.into()),
            edits: Arc::default(),
            checked: Arc::default(),
            floors: Floors::default(),
        }
    }

    /// Sets whether this setter and its clones keep the line in the notes of a guest.
    pub(super) fn record_in_notes(&self, is_wanted: bool) {
        self.records_in_notes.store(is_wanted, Ordering::Relaxed);
    }

    /// Checks that Proxmox VE understands each line of the configuration of `vm`, because Proxmox VE deletes the other
    /// lines when it writes the file. The check is repeated only after an edit by others.
    ///
    /// # Errors
    /// Proxmox VE does not understand a line, or this is unknown: the guest must not be changed.
    pub(super) async fn check_lines(&self, vm: VmId) -> Result<(), SetError> {
        let text = self.configuration(vm).await;
        let text = text.map_err(SetError::NotStarted)?;
        let known = self.checked().get(&vm).cloned();
        let fault = match known {
            Some((checked, fault)) if checked == text => fault,
            _ => {
                let complaint = self.qm.first_config_error(vm).await?;
                let fault = complaint.map(|why| VmConfig::parse(&text).fault_by(vm, &why));
                self.checked().insert(vm, (text, fault.clone()));
                fault
            }
        };
        fault.map_or(Ok(()), |why| Err(SetError::NotStarted(why.into())))
    }

    /// The stored configured options of `vm`, if there are any.
    pub(super) async fn configured_options(
        &self,
        vm: VmId,
    ) -> Result<Option<ConfiguredOptions>, SetError> {
        let files = self.files.clone();
        let read = blocking(move || VmFacts::read(&files, vm).map_err(OutcomeCause::from_error));
        let facts = read.await.map_err(SetError::NotStarted)?;
        Ok(facts.map(|facts| facts.baseline.own))
    }

    /// The configuration of `vm`, also without quorum.
    pub(super) async fn config(&self, vm: VmId) -> Result<VmConfig, OutcomeCause> {
        Ok(VmConfig::parse(&self.configuration(vm).await?))
    }

    async fn configuration(&self, vm: VmId) -> Result<String, OutcomeCause> {
        let files = self.files.clone();
        let node = self.node.clone();
        blocking(move || {
            cluster::read_config_text(&files, &node, vm).map_err(OutcomeCause::from_error)
        })
        .await
    }

    /// Sets `options` of `vm` in one call, without a retry after a lock timeout, because the decision is valid only
    /// now.
    ///
    /// # Errors
    /// [`SetError`]: some options may be set nevertheless.
    pub(super) async fn set(&self, vm: VmId, options: &[(&str, String)]) -> Result<(), SetError> {
        self.set_above_floor(vm, options, false).await
    }

    /// Restores `options` of `vm` in one call, with retries after temporary errors.
    pub(super) async fn restore(
        &self,
        vm: VmId,
        options: &[(&str, String)],
    ) -> Result<(), SetError> {
        self.set_above_floor(vm, options, true).await
    }

    /// Sets `options` of `vm`. The command is cancelled if the agent returns more memory to the guest first.
    async fn set_above_floor(
        &self,
        vm: VmId,
        options: &[(&str, String)],
        retries: bool,
    ) -> Result<(), SetError> {
        let reclaimed_from = match self.kind {
            GuestKind::Qemu => SizeOption::Balloon,
            GuestKind::Lxc => SizeOption::Memory,
        };
        let size = options.iter().find(|(name, _)| *name == reclaimed_from.name());
        let size = size.and_then(|(_, value)| reclaimed_from.parse(value)).map(Mib);
        let floor = self.floors.hold(vm);
        let with_digest = self.record_intent(vm, options).await?;
        let command = async {
            let _running = size.map(|_| floor.enforced.subscribe());
            let stop = async {
                match size {
                    Some(size) => floor.until_above(size).await,
                    None => std::future::pending().await,
                }
            };
            if retries {
                self.qm.set_until(vm, &with_digest, stop).await
            } else {
                self.qm.set_once(vm, &with_digest, stop).await
            }
        };
        let set = match self.run(vm, options, command).await {
            Ok(()) => {
                self.note_written(vm).await;
                Ok(())
            }
            Err(_) if size.is_some_and(|size| floor.exceeds(size)) => {
                Err(SetError::NotStarted(OutcomeCause::Overtaken))
            }
            Err(error) => Err(error.into()),
        };
        self.update_line(vm, Occasion::AfterCommand).await;
        set
    }

    /// Updates the line in the notes of `vm`, and returns the new digest if the file was written. An error stops no
    /// change: the shared data have the baseline, and the next command writes the line.
    pub(super) async fn update_line(&self, vm: VmId, occasion: Occasion) -> Option<String> {
        let written = self.rewrite(vm, occasion, LINE_LOCK_TIMEOUT).await;
        written.unwrap_or_else(|why| {
            let kind = self.kind;
            tracing::info!(
                VMID = vm.get(),
                "{kind} {vm}: cannot update the agent's line in the guest's notes, and tries again at the next change: {why}"
            );
            None
        })
    }

    /// Removes what the agent has left in the configuration file of `vm`, whose sizes a release has restored.
    pub(super) async fn clean_up_file(&self, vm: VmId) -> Result<(), OutcomeCause> {
        let written = self.rewrite(vm, Occasion::Release, LOCK_TIMEOUT).await;
        written.map(drop)
    }

    /// Writes the configuration file of `vm` under the guest's lock, if `occasion` changes it. Returns the new digest.
    async fn rewrite(
        &self,
        vm: VmId,
        occasion: Occasion,
        lock_timeout: Duration,
    ) -> Result<Option<String>, OutcomeCause> {
        let files = self.files.clone();
        let node = self.node.clone();
        let kind = self.kind;
        let is_wanted = self.records_in_notes.load(Ordering::Relaxed);
        let plan = move || {
            Rewrite::plan(&files, (&node, kind, vm), &occasion, is_wanted, clock::now())
                .map_err(OutcomeCause::from_error)
        };
        if blocking(plan.clone()).await?.is_none() {
            return Ok(None);
        }
        let lock = lock_guest(&self.layout, kind, vm, lock_timeout).await?;
        let files = self.files.clone();
        let write = blocking(move || {
            // The lock also covers a write that outlasts the time limit.
            let _lock = lock;
            // Another command can have changed the file before the agent got the lock.
            let rewrite = plan()?;
            if let Some(rewrite) = &rewrite {
                rewrite.write(&files).map_err(OutcomeCause::from_error)?;
            }
            Ok(rewrite)
        });
        let Some(rewrite) = write.await? else {
            return Ok(None);
        };
        let digest = cluster::config_digest(&rewrite.after);
        self.note_rewritten(vm, rewrite);
        Ok(digest)
    }

    /// Raises `memory` in the file of the container `vm` to `size`; see [`Rewrite::raise_memory`]. `lock` is the container's lock.
    pub(super) async fn raise_memory(
        &self,
        vm: VmId,
        size: Mib,
        lock: File,
    ) -> Result<(), OutcomeCause> {
        let setter = self.clone();
        blocking(move || {
            let Self { files, node, .. } = &setter;
            // The lock also covers a write that outlasts the time limit.
            let _locks = (lock, files.lock_shared_data());
            let is_wanted = setter.records_in_notes.load(Ordering::Relaxed);
            let planned = Rewrite::raise_memory(files, (node, vm), size, is_wanted, clock::now());
            if let Some((rewrite, edits)) = planned.map_err(OutcomeCause::from_error)? {
                let edits = edits.into_iter().filter_map(|edit| edit.by_hand(vm, true));
                setter.edits_found().extend(edits);
                rewrite.write(files).map_err(OutcomeCause::from_error)?;
                setter.note_rewritten(vm, rewrite);
            }
            Ok(())
        })
        .await
    }

    /// Writes the `count` of vCPUs to the file of `vm`; see [`OwnedConfig::write_vcpus`]. `lock` is the VM's lock.
    pub(super) async fn write_vcpus(
        &self,
        vm: VmId,
        count: u32,
        lock: Arc<File>,
    ) -> Result<(), OutcomeCause> {
        let setter = self.clone();
        blocking(move || {
            let Self { files, node, .. } = &setter;
            // The lock also covers a write that outlasts the time limit.
            let _locks = (lock, files.lock_shared_data());
            let in_notes = setter.records_in_notes.load(Ordering::Relaxed);
            let guest = OwnedConfig::read(files, node, vm).map_err(OutcomeCause::from_error)?;
            let edits = guest
                .write_vcpus(files, count, in_notes, clock::now())
                .map_err(OutcomeCause::from_error)?;
            setter
                .edits_found()
                .extend(edits.into_iter().filter_map(|edit| edit.by_hand(vm, true)));
            Ok(())
        })
        .await
    }

    /// The lines that the agent has written need no check by `qm config`.
    fn note_rewritten(&self, vm: VmId, rewrite: Rewrite) {
        if let Some((checked, _)) = self.checked().get_mut(&vm)
            && *checked == rewrite.before
        {
            *checked = rewrite.after;
        }
    }

    /// Runs `command`, which sets `options` of `vm`. A command that fails after it has written them counts as successful.
    ///
    /// Each `pct set` ends in this way while a device or a bridge of the container is missing (API2/LXC/Config.pm:
    /// update_vm). So does `qm set` on a stopped VM whose other pending values fail (QemuServer.pm: vmconfig_apply_pending).
    async fn run(
        &self,
        vm: VmId,
        options: &[(&str, String)],
        command: impl Future<Output = Result<QmOutput, CommandError>>,
    ) -> Result<(), CommandError> {
        let had_options = self.has_options(vm, options).await;
        let Err(error) = command.await else {
            return Ok(());
        };
        // If Proxmox VE declined the command, matching values were set by an admin.
        if error.cause.is_declined()
            || had_options != Ok(false)
            || self.has_options(vm, options).await != Ok(true)
        {
            return Err(error);
        }
        tracing::warn!(
            VMID = vm.get(),
            "{error}; the configuration has the new values nevertheless"
        );
        Ok(())
    }

    /// Whether the configuration of `vm` has `options`. An error says why the configuration cannot be read.
    pub(super) async fn has_options(
        &self,
        vm: VmId,
        options: &[(&str, String)],
    ) -> Result<bool, OutcomeCause> {
        Ok(VmConfig::has_options(&self.configuration(vm).await?, options))
    }

    /// Stores the present configuration as checked, because Proxmox VE has just written it.
    async fn note_written(&self, vm: VmId) {
        if let Ok(text) = self.configuration(vm).await {
            self.checked().insert(vm, (text, None));
        }
    }

    /// Stores that `qm set` is about to run with `options`, in the shared data and then in the notes. Returns the options
    /// with the digest of the configuration.
    async fn record_intent<'a>(
        &self,
        vm: VmId,
        options: &[(&'a str, String)],
    ) -> Result<Vec<(&'a str, String)>, SetError> {
        let files = self.files.clone();
        let node = self.node.clone();
        let words: Vec<(String, String)> =
            options.iter().map(|(option, value)| ((*option).to_owned(), value.clone())).collect();
        let intended = blocking(move || {
            let _lock = files.lock_shared_data();
            let words = words.iter().map(|(o, value)| (o.as_str(), value.clone()));
            let options: Vec<(&str, String)> = words.collect();
            cluster::record_intent(&files, &node, vm, &options, clock::now())
                .map_err(OutcomeCause::from_error)
        });
        let IntentResult { edits, digest } = intended.await.map_err(SetError::NotStarted)?;
        let edits = edits.into_iter();
        self.edits_found().extend(edits.filter_map(|edit| edit.by_hand(vm, true)));
        let mut options = options.to_vec();
        if let Some(digest) = digest {
            let occasion = Occasion::BeforeCommand(digest.clone());
            let new = self.update_line(vm, occasion).await;
            options.push(("digest", new.unwrap_or(digest)));
        }
        Ok(options)
    }

    /// Sets `options` of `vm` at the admin's request and adds them to the baseline.
    pub(super) async fn set_configured_options(
        &self,
        vm: VmId,
        before: &VmConfig,
        options: &[(&str, String)],
    ) -> Result<(), OutcomeCause> {
        let text = self.configuration(vm).await?;
        if VmConfig::parse(&text) != *before {
            return Err(OutcomeCause::Outdated);
        }
        let mut with_digest = options.to_vec();
        with_digest.extend(cluster::config_digest(&text).map(|digest| ("digest", digest)));
        let set = self.run(vm, options, self.qm.set(vm, &with_digest)).await;

        // A command that wrote nothing must not change the baseline.
        match &set {
            Err(error) if error.cause == Cause::ChecksumMismatch => {
                return Err(OutcomeCause::Outdated);
            }
            Err(error) if self.configuration(vm).await == Ok(text) => {
                return Err(OutcomeCause::from_error(error));
            }
            _ => {}
        }
        let files = self.files.clone();
        let node = self.node.clone();
        let names: Vec<String> = options.iter().map(|(name, _)| (*name).to_owned()).collect();
        let stored = blocking(move || {
            let _lock = files.lock_shared_data();
            let names: Vec<&str> = names.iter().map(String::as_str).collect();
            cluster::adopt_requested_values(&files, &node, vm, &names)
                .map_err(OutcomeCause::from_error)
        });
        let stored = stored.await;
        set.map_err(OutcomeCause::from_error)?;
        stored.map_err(|why| OutcomeCause::NotInBaseline(Box::new(why)))?;
        self.note_written(vm).await;
        self.update_line(vm, Occasion::AfterCommand).await;
        Ok(())
    }

    /// Reverts the value of `option` that waits for a power cycle.
    pub(super) async fn revert(
        &self,
        kind: GuestKind,
        vm: VmId,
        option: &'static str,
    ) -> OutcomeCause {
        let reverted = self.qm.revert(vm, option).await;
        self.update_line(vm, Occasion::AfterCommand).await;
        match reverted {
            Ok(_) => OutcomeCause::Reverted,
            Err(e) => OutcomeCause::RevertFailed(PendingOption { kind, vm, option }, e.to_string()),
        }
    }

    /// Forgets the checked configurations and the marker files of the guests that do not exist.
    pub(super) fn forget_checks(&self, exists: impl Fn(VmId) -> bool) {
        for (vm, _) in self.checked().extract_if(|vm, _| !exists(*vm)) {
            self.qm.remove_marker(vm);
        }
    }

    /// The guests on which a `qm` of an earlier process is still running.
    pub(super) fn still_running(&self) -> BTreeSet<VmId> {
        self.qm.still_running()
    }

    /// The edits by people that were found when intents were stored. Each is returned once.
    pub(super) fn take_edits(&self) -> Vec<ByHand> {
        std::mem::take(&mut self.edits_found())
    }

    pub(super) fn edits_found(&self) -> MutexGuard<'_, Vec<ByHand>> {
        // A panic of another thread leaves the list valid.
        lock(&self.edits)
    }

    fn checked(&self) -> MutexGuard<'_, HashMap<VmId, ConfigCheck>> {
        lock(&self.checked)
    }
}
