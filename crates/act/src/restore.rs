//! The work of the executor for commands such as `release`: it restores settings, and reads and removes the
//! shared data of a guest.

use std::ops::Range;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::blocking::blocking;
use crate::executor::Executor;
use crate::guest::{GuestReaction, ONLINE_TIMEOUT, POLL_INTERVAL, reaction_to_vcpus, vcpu_threads};
use crate::judge::CommandResult;
use crate::lxc::Group;
use crate::online::AFTER_PLUG;
use vm_autoscale_cluster::restore::SetCommand;
use vm_autoscale_cluster::{VmFacts, is_only_record, mark_released, release_user_settings};
use vm_autoscale_host::clock;
use vm_autoscale_model::{
    Actor, ConfiguredOptions, GuestKind, Mib, OutcomeCause, ReleaseWarning, VmId,
};
use vm_autoscale_options::VmConfig;
use vm_autoscale_pve::guest_agent::{GuestAgents, Plugged};
use vm_autoscale_pve::{pmxcfs, qmp};

/// The time limit for reading settings back.
const SETTLE: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum RestoreError {
    /// A command was not started, or Proxmox VE declined it because of a lock, an edit or the quorum.
    Blocked(OutcomeCause),
    Failed(String),
}

impl RestoreError {
    pub(super) fn cause(self) -> OutcomeCause {
        match self {
            Self::Blocked(why) => why,
            Self::Failed(errors) => errors.into(),
        }
    }
}

impl<T: Into<OutcomeCause>> From<T> for RestoreError {
    fn from(why: T) -> Self {
        Self::Blocked(why.into())
    }
}

impl Executor {
    /// Sets `options` of `vm` at the admin's request and adds them to the baseline. The caller has derived the options from
    /// the configuration `before`.
    pub async fn set_configured_options(
        &self,
        vm: VmId,
        before: &VmConfig,
        options: &[(&str, String)],
    ) -> Result<(), OutcomeCause> {
        let slot = self.slots.next_slot().await?;
        let setter = self.setter(before.kind());
        let work = async {
            setter.check_lines(vm).await.map_err(OutcomeCause::from_error)?;
            setter.set_configured_options(vm, before, options).await?;
            let after = self.config(vm).await?;
            // The parsed configuration has only the names of the pending options, and not their values.
            let is_pending = |name: &String| options.iter().any(|(option, _)| option == name);
            if after != *before || after.pending.iter().any(is_pending) {
                Ok(())
            } else {
                Err(OutcomeCause::NoEffect(before.kind()))
            }
        };
        slot.hold_during(work).await
    }

    /// Makes `steps` in order. Each step uses a slot of its own.
    ///
    /// Returns a warning for each value that Proxmox VE does not accept, and for memory that a container keeps because
    /// its shrink was reverted. All other steps are done, or wait for a power cycle: see [`Executor::pending`].
    ///
    /// # Errors
    /// The steps that failed for another reason, or an edit by an admin since the call. A retry with new steps can help.
    pub(super) async fn run_restore_steps(
        &self,
        kind: GuestKind,
        vm: VmId,
        steps: &[SetCommand],
    ) -> Result<Vec<ReleaseWarning>, RestoreError> {
        if steps.is_empty() {
            return Ok(Vec::new());
        }
        let setter = self.setter(kind);
        let own = self.baseline_settings(vm).await?;
        let tags = self.config(vm).await?.tags_as_written;
        let slot = self.slots.next_slot().await?;
        let checked = slot.hold_during(setter.check_lines(vm)).await;
        checked.map_err(|error| error.to_string())?;

        // A failed command does not stop the remaining steps.
        let mut refused = Vec::new();
        let mut failed = Vec::new();
        for step in steps {
            if let GuestKind::Lxc = kind
                && let Some(memory) = step.memory()
            {
                match self.restore_memory(vm, memory, own).await? {
                    CommandResult::Returned => {}
                    CommandResult::Undone(why) => {
                        refused.push(self.memory_stays(vm, memory, why).await)
                    }
                    CommandResult::NothingSet(why)
                    | CommandResult::Failed(why)
                    | CommandResult::Declined(why)
                    | CommandResult::Interrupted(why) => failed.push(why.into()),
                }
                continue;
            }
            let slot = self.slots.next_slot().await?;
            self.check_unedited(vm, own).await?;
            let before = self.config(vm).await?;
            if step.options().contains(&"tags") && before.tags_as_written != tags {
                return Err(OutcomeCause::Edited.into());
            }
            let Err(error) = slot.hold_during(setter.restore(vm, &step.qm_options())).await else {
                // Each step changes a size or the tags, so the configuration shows whether the command worked.
                let after = self.config(vm).await?;
                let is_same = after.configured_options() == before.configured_options()
                    && after.tags_as_written == before.tags_as_written;
                if is_same && !self.has_pending_option(vm, step).await {
                    failed.push(OutcomeCause::CommandWithoutEffect(step.command(kind, vm)).into());
                }
                continue;
            };
            self.record_failed_step(vm, &before, step).await?;
            match error.refusal() {
                Some(why) => refused.push(ReleaseWarning::Refused {
                    command: step.command(kind, vm),
                    why: why.to_owned(),
                }),
                None if error.is_by_guest() && self.has_pending_option(vm, step).await => {}
                None if error.is_declined() => return Err(error.to_string().into()),
                None => failed.push(error.to_string()),
            }
        }

        if failed.is_empty() { Ok(refused) } else { Err(RestoreError::Failed(failed.join("; "))) }
    }

    /// Restores the configured memory of the container `vm`. The memory above that is removed in small steps. The slot is
    /// free for other changes between two steps.
    async fn restore_memory(
        &self,
        vm: VmId,
        memory: Mib,
        own: Option<ConfiguredOptions>,
    ) -> Result<CommandResult, OutcomeCause> {
        loop {
            let slot = self.slots.next_slot().await?;
            self.check_unedited(vm, own).await?;
            if let Some(ran) = slot.hold_during(self.lxc.restore_memory(vm, memory)).await {
                return Ok(ran);
            }
        }
    }

    /// Checks that the configured options of `vm` are still those for which a release was `planned`.
    pub(super) async fn check_unedited(
        &self,
        vm: VmId,
        planned: Option<ConfiguredOptions>,
    ) -> Result<(), OutcomeCause> {
        match self.baseline_settings(vm).await?.zip(planned) {
            Some((own, planned)) if own != planned => Err(OutcomeCause::Edited),
            _ => Ok(()),
        }
    }

    async fn baseline_settings(&self, vm: VmId) -> Result<Option<ConfiguredOptions>, OutcomeCause> {
        Ok(self.facts(vm).await?.map(|facts| facts.baseline.own))
    }

    /// Whether an option of `step` waits for a power cycle.
    async fn has_pending_option(&self, vm: VmId, step: &SetCommand) -> bool {
        let config = self.config(vm).await.unwrap_or_default();
        let options = step.options();
        config.pending.iter().any(|p| options.contains(&p.as_str()))
    }

    /// The warning that the container `vm` keeps more than its configured memory.
    async fn memory_stays(&self, vm: VmId, configured: Mib, why: OutcomeCause) -> ReleaseWarning {
        let limit = Group::new(&self.layout, vm).memory_limit().await;
        ReleaseWarning::LimitKept { vm, has: limit.ok().flatten(), configured, why }
    }

    /// The number of the first vCPU above all that the guest of `vm` has used; `None` if that is unknown, or the VM does not run.
    pub async fn first_unused_vcpu(&self, vm: VmId) -> Option<u32> {
        let threads = vcpu_threads(&self.layout, vm).await.ok()?;
        let last_used = threads.iter().rfind(|thread| thread.has_run())?;
        Some(last_used.index + 1)
    }

    /// Checks that the guest of `vm` uses the vCPUs that a release has `plugged`. If it does not bring them online by itself, and
    /// `may_ask` is set, its guest agent is asked to.
    pub async fn await_vcpus(
        &self,
        vm: VmId,
        plugged: Range<u32>,
        may_ask: bool,
    ) -> Option<ReleaseWarning> {
        let reaction = |limit| reaction_to_vcpus(&self.layout, vm, plugged.end, limit);
        // Nothing tries again after a release, so an earlier time-out of the guest agent must not count.
        let agents = GuestAgents::new(self.layout.clone(), self.node.clone());
        for pause in AFTER_PLUG {
            if !may_ask || reaction(pause).await == GuestReaction::UsesAll {
                break;
            }
            let asked = agents.bring_online(vm, Plugged::VcpusFrom(plugged.start));
            if let Err(why) = asked.await {
                tracing::debug!("VM {vm}: its restored vCPUs may still be offline: {why}");
            }
        }
        let (reaction, ()) = tokio::join!(reaction(ONLINE_TIMEOUT), agents.finish());
        match reaction {
            GuestReaction::UsesAll | GuestReaction::Unreported(OutcomeCause::ProcessEnded) => None,
            GuestReaction::UsesPart(why) | GuestReaction::Unreported(why) => {
                Some(ReleaseWarning::VcpusOffline { plugged, why })
            }
        }
    }

    /// Those of `options` that still wait for a power cycle after a few seconds.
    pub(super) async fn pending(
        &self,
        vm: VmId,
        options: &[String],
    ) -> Result<Vec<String>, OutcomeCause> {
        let deadline = Instant::now() + SETTLE;
        loop {
            let config = self.config(vm).await?;
            let pending = options.iter().filter(|option| config.is_pending(option));
            let pending: Vec<_> = pending.cloned().collect();
            if pending.is_empty() || Instant::now() >= deadline {
                return Ok(pending);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until virtio-mem has no growth left in `vm`, or the guest has stopped giving it up.
    pub(super) async fn await_unplug(&self, vm: VmId) {
        let socket = self.layout.qmp_socket(vm);
        let mut least = Mib(u64::MAX);
        let mut moved = Instant::now();
        while moved.elapsed() < SETTLE {
            let answers = qmp::query_guest_memory(&socket).await.ok();
            let plugged = answers.and_then(|it| it.memory.ok()).map_or(Mib::ZERO, |it| it.growth());
            if plugged == Mib::ZERO {
                return;
            }
            if plugged < least {
                least = plugged;
                moved = Instant::now();
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// The shared data of `vm`, or those of its source if it is a copy. Edits by people are included in the baseline.
    pub async fn facts(&self, vm: VmId) -> Result<Option<VmFacts>, OutcomeCause> {
        let files = self.files.clone();
        let layout = self.layout.clone();
        let node = self.node.clone();
        blocking(move || {
            let _lock = files.lock_shared_data();
            let text =
                pmxcfs::read_vm_config(&layout, &node, vm).map_err(OutcomeCause::from_error)?;
            let text = text.unwrap_or_default();
            let facts = VmFacts::find_and_keep(&files, &node, vm, &text);
            let facts = facts.map_err(OutcomeCause::from_error)?;
            Ok(facts.map(|mut facts| {
                facts.accept(&text, clock::now());
                facts
            }))
        })
        .await
    }

    /// Forgets the checked configurations of the guests that do not exist.
    pub fn forget_checks(&self, exists: impl Fn(VmId) -> bool) {
        self.setter.forget_checks(&exists);
        self.pct.forget_checks(&exists);
    }

    /// Sets or removes the mark that keeps `vm` released although `select.vms` has the guest.
    pub async fn mark_released(&self, vm: VmId, is_released: bool) -> Result<(), OutcomeCause> {
        let files = self.files.clone();
        blocking(move || mark_released(&files, vm, is_released).map_err(OutcomeCause::from_error))
            .await
    }

    /// Removes the line in the notes of `vm`, the hints and limits that users set, and its shared data: they must not
    /// apply if the VM opts in again. Only a release `by` root removes the hints and limits of root.
    ///
    /// If the guest keeps a size that the agent set, a later release needs the configured value. In that case the line
    /// stays; without a line, the shared data stay.
    pub(super) async fn delete_vm_data(
        &self,
        kind: GuestKind,
        vm: VmId,
        by: Actor,
    ) -> Result<(), OutcomeCause> {
        if kind == GuestKind::Lxc {
            self.close_gap(vm).await;
        }
        self.restore_oom_score(kind, vm).await;
        self.setter(kind).clean_up_file(vm).await?;
        let files = self.files.clone();
        let node = self.node.clone();
        blocking(move || {
            let _lock = files.lock_shared_data();
            release_user_settings(&files, &node, vm, &by).map_err(OutcomeCause::from_error)?;
            if is_only_record(&files, &node, vm, clock::now()).map_err(OutcomeCause::from_error)? {
                return Ok(());
            }
            VmFacts::remove(&files, vm).map_err(OutcomeCause::from_error)
        })
        .await
    }
}
