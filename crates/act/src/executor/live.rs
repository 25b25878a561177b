//! Moves balloons, plugs through virtio-mem and raises the memory limits of containers without `qm` or `pct`, and updates the configuration where it must follow.
//!
//! Such a change needs no lock, no quorum and no file. Proxmox VE does the same: pvestatd sets balloons through QMP during a
//! backup (AutoBalloon.pm: compute_alg1), and `pct set --memory` writes only the control group (LXC/Config.pm:
//! vmconfig_hotplug_pending).

use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

use super::{Executor, ExecutorUpdate, read_until_target};
use crate::actuator::Actuator;
use crate::blocking::blocking;
use crate::floors::{Floor, NewestTarget};
use crate::guest::{GuestReaction, POLL_INTERVAL};
use crate::guest_lock::{LOCK_TIMEOUT, lock_guest};
use crate::judge::{CommandResult, judge};
use crate::methods::size_option;
use crate::slots::Slot;
use vm_autoscale_cluster::{Baseline, Occasion, pause};
use vm_autoscale_host::clock;
use vm_autoscale_model::{
    Amount, Change, ChangeResult, FileUpdate, GuestKind, LiveSize, Method, Mib, Outcome,
    OutcomeCause, Reading, Reason, VirtioMem, VirtioMemStep, VmId,
};
use vm_autoscale_options::VmConfig;
use vm_autoscale_pve::{pmxcfs, qmp};

/// The time for which a change waits for the files. They usually answer within a millisecond; otherwise the decision
/// stands, which has read them within the last seconds.
const FILES_BEFORE: Duration = Duration::from_millis(20);
/// The wait for the files after the guest has got its memory.
const FILES_AFTER: Duration = Duration::from_secs(1);

/// The time of three polls for the statistics of a guest (QemuServer.pm: vm_start_nolock).
const STATISTICS_WITHIN: Duration = Duration::from_secs(6);

/// The interval at which a shrinking, auto-ballooned VM gets its target again.
const REPEAT_TARGET: Duration = Duration::from_secs(1);

impl Executor {
    /// Makes `change`, which sets the size `live`, and reports it.
    pub async fn set_live(
        &self,
        change: Change,
        live: LiveSize,
        reports: mpsc::UnboundedSender<ExecutorUpdate>,
    ) {
        let started = Instant::now();
        let set = async {
            match change.method.guest() {
                GuestKind::Qemu => self.set_live_with(&self.qemu, &change, live).await,
                GuestKind::Lxc => self.set_live_with(&self.lxc, &change, live).await,
            }
        };
        let set = async { (Box::pin(set).await, clock::now(), started.elapsed()) };
        let is_container = change.method.guest() == GuestKind::Lxc;
        // The shared data take the change only if the guest has a baseline. Under a lock, the update of the file stores that.
        let authorize = async {
            (live.is_lasting || is_container) && self.prepare(&change, &reports).await.is_ok()
        };
        let (((outcome, now), at, took), is_authorized) = tokio::join!(set, authorize);
        // If the file cannot be written at once, a later decision updates it.
        if is_container
            && is_authorized
            && outcome.moved()
            && let Err(why) = self.lxc.write_memory(live.vm, live.size, Duration::ZERO).await
        {
            tracing::debug!(
                "CT {}: its configuration does not have the new memory yet: {why}",
                live.vm
            );
        }
        let report = if change.grows() && !live.is_lasting {
            ExecutorUpdate::Returned
        } else {
            ExecutorUpdate::Done
        };
        let done = ChangeResult { change, outcome, now, at, took };
        // Sending fails only while the daemon stops.
        let _ = reports.send(report(Box::new(done)));
    }

    async fn set_live_with(
        &self,
        actuator: &impl Actuator,
        change: &Change,
        live: LiveSize,
    ) -> (Outcome, Reading<Amount>) {
        let floor = self.setter(live.method.guest()).floors.hold(live.vm);
        // The progress of a scale-up counts from where the balloon was, which can be below its last target.
        let change = &match live.moving_at {
            Some(size) if size.as_f64() < change.from.value() => {
                Change { from: Amount::Memory(size), ..change.clone() }
            }
            _ => change.clone(),
        };
        let set = async {
            let config = self.check_live(change, live).await?;
            if change.grows() {
                return self.grow_live(actuator, change, live, config.as_ref(), &floor).await;
            }
            // A guest that has deflated its balloon since the decision needs that memory.
            let deflates =
                config.as_ref().is_some_and(|config| config.deflate_on_oom == Some(true));
            let most = if deflates { Mib::from_f64(change.from.value()) } else { Mib(u64::MAX) };
            self.lower(live, most).await?;
            // Until the VM has `shares: 0`, which a lock delays, each round of pvestatd replaces the target. The balloon of a VM with
            // virtio-mem gets its target only after the unplug.
            let repeat_target = async {
                let size = config
                    .filter(|config| {
                        config.auto_ballooning().can_raise() || change.method == Method::VirtioMem
                    })
                    .as_ref()
                    .map(configured_size);
                while size.is_some() {
                    sleep(REPEAT_TARGET).await;
                    let now = self.check_live(change, live).await.ok().flatten();
                    let newest = floor.target.lock().await;
                    if newest.raised > Mib::ZERO {
                        break;
                    }
                    if now.as_ref().map(configured_size) == size {
                        // If this fails, the read-back reports it.
                        let _ = self.qemu.lower(live.vm, live.size, most).await;
                    }
                }
                std::future::pending().await
            };
            tokio::select! {
                biased;
                () = floor.until_above(live.size) => Err(OutcomeCause::Overtaken),
                settled = read_until_target(actuator, change) => Ok(settled),
                never = repeat_target => never,
            }
        };
        let (read_back, is_moving) = match set.await {
            Ok(settled) => settled,
            Err(why) => {
                return (Outcome::Skipped(why), actuator.read(change.vm, change.method).await);
            }
        };
        let ran = CommandResult::Returned;
        let guest = GuestReaction::UsesAll;
        let boots = matches!(change.reason.cause(), Reason::NeededBeforeBoot { .. });
        let outcome = match judge(change, &ran, &read_back, &guest, false) {
            // QEMU keeps the request until the driver has loaded, and the guest agent has started.
            Outcome::Refused(_) | Outcome::Partial(_) if boots => {
                let reached = read_back.get().unwrap_or(change.from);
                Outcome::Partial(OutcomeCause::StillMoving { reached })
            }
            Outcome::Refused(_) if change.method.moves_balloon() => {
                self.ignored_target(change.vm).await
            }
            outcome => super::unless_moving(outcome, is_moving),
        };
        if outcome.is_on_course() {
            return (outcome, read_back);
        }
        let outcome = match self.config(change.vm).await {
            // The migration has ended before the read-back, and the agent of the other node goes on.
            Err(left @ OutcomeCause::LeftNode(_)) => Outcome::Skipped(left),
            config if change.method == Method::VirtioMem => {
                let lock = config.ok().and_then(|config| config.lock);
                self.unfinished_plug(change, outcome, lock).await
            }
            _ => outcome,
        };
        (outcome, read_back)
    }

    /// Raises the size, and waits for it. Returns the last reading, and whether it still moves.
    async fn grow_live(
        &self,
        actuator: &impl Actuator,
        change: &Change,
        live: LiveSize,
        config: Option<&VmConfig>,
        floor: &Floor,
    ) -> Result<(Reading<Amount>, bool), OutcomeCause> {
        // A balloon that inflates after a boot can still be above its higher target.
        let is_above = match live.moving_at {
            Some(size) if size > live.size => self.lower(live, size).await.is_ok(),
            _ => false,
        };
        if !is_above {
            self.raise(actuator, live, config).await?;
        }
        if change.method != Method::VirtioMem {
            return Ok(read_until_target(actuator, change).await);
        }
        // The plug follows as soon as the balloon is empty.
        let plug = async {
            loop {
                sleep(POLL_INTERVAL).await;
                let newest = floor.target.lock().await;
                if newest.raised >= live.size {
                    // If this fails, the read-back reports it.
                    let _ = actuator.raise(live.vm, newest.raised, None).await;
                }
            }
        };
        tokio::select! {
            settled = read_until_target(actuator, change) => Ok(settled),
            never = plug => never,
        }
    }

    /// The outcome of a change that the guest of `vm` has not followed. A reboot is no refusal, and a driver that stays silent gets a
    /// warning of its own.
    async fn ignored_target(&self, vm: VmId) -> Outcome {
        let answers = qmp::query_guest_memory(&self.layout.qmp_socket(vm)).await;
        let statistics = answers.ok().and_then(|it| it.guest_stats.ok().flatten());
        let is_old = |at| clock::now().since(at) > STATISTICS_WITHIN;
        if statistics.is_some_and(|it| it.last_update.is_none_or(is_old)) {
            Outcome::Skipped(OutcomeCause::GuestSilent)
        } else {
            Outcome::Refused(OutcomeCause::TargetIgnored)
        }
    }

    /// The `outcome` of a `change` by virtio-mem that has not reached its target, or a more exact one. The VM has this `lock`.
    async fn unfinished_plug(
        &self,
        change: &Change,
        outcome: Outcome,
        lock: Option<String>,
    ) -> Outcome {
        // QEMU plugs and unplugs nothing during a migration or a save. The request stays, and the decision repeats it.
        if let Some(lock) = lock.filter(|lock| VirtioMem::is_busy_under(lock)) {
            return Outcome::Skipped(OutcomeCause::Locked(lock));
        }
        let memory = qmp::query_memory(&self.layout.qmp_socket(change.vm)).await;
        match memory.ok().and_then(|memory| memory.virtio_mem) {
            Some(device) if !change.grows() && device.growth() > device.requested => {
                Outcome::Partial(OutcomeCause::StaysPlugged(
                    device.growth().saturating_sub(device.requested),
                ))
            }
            _ => outcome,
        }
    }

    /// Takes a `step` for the virtio-mem device of `vm`. If that fails, a later decision has it again.
    pub async fn follow_virtio_mem(&self, vm: VmId, step: VirtioMemStep) {
        match step {
            VirtioMemStep::BringOnline => self.onliner.keep_memory_online(vm).await,
            VirtioMemStep::Request { from, to } => {
                let floor = self.setter.floors.hold(vm);
                let _target = floor.target.lock().await;
                if let Err(why) = qmp::replace_request(&self.layout.qmp_socket(vm), from, to).await
                {
                    tracing::debug!("VM {vm}: virtio-mem does not have its request yet: {why}");
                }
            }
        }
    }

    /// Ends the running shrink of a balloon, and leaves the VM the size of `keeps`.
    pub async fn stop_shrink(&self, keeps: LiveSize) {
        if let Err(why) = self.raise(&self.qemu, keeps, None).await {
            tracing::debug!("VM {}: the shrink is not stopped yet: {why}", keeps.vm);
        }
    }

    /// Lowers the target of a balloon, unless the guest has more than `most`.
    pub(super) async fn lower(&self, live: LiveSize, most: Mib) -> Result<(), OutcomeCause> {
        let floor = self.setter.floors.hold(live.vm);
        let mut target = floor.target.lock().await;
        *target = NewestTarget { raised: Mib::ZERO, lowered: Some(live.size) };
        floor.enforced.send_replace(Mib::ZERO);
        self.qemu.lower(live.vm, live.size, most).await
    }

    /// Checks a shrink for a migration that has begun since the decision, and each change for a pause unless the change returns memory. Returns the
    /// configuration if it is readable now.
    async fn check_live(
        &self,
        change: &Change,
        live: LiveSize,
    ) -> Result<Option<VmConfig>, OutcomeCause> {
        let vm = change.vm;
        let shrinks = !change.grows();
        let obeys_pause = (live.is_lasting || shrinks) && !change.ignores_pause();
        let files = self.files.clone();
        let layout = self.layout.clone();
        let node = self.node.clone();
        let check = move || {
            if obeys_pause && pause::effective_for_node(&layout).is_some() {
                return Err(OutcomeCause::Paused);
            }
            if obeys_pause && let Ok(Some(pause)) = pause::for_cluster(&files) {
                return Err(OutcomeCause::ClusterPaused(pause.by));
            }
            let text = pmxcfs::read_vm_config(&layout, &node, vm).ok().flatten();
            let config = text.map(|text| VmConfig::parse(&text));
            match config.as_ref().and_then(|config| config.lock.clone()) {
                Some(lock) if lock == "migrate" && shrinks => Err(OutcomeCause::Locked(lock)),
                _ => Ok(config),
            }
        };
        let checked = timeout(FILES_BEFORE, blocking(move || Ok(check()))).await;
        checked.ok().and_then(Result::ok).unwrap_or(Ok(None))
    }

    /// Gives the running guest this size, and keeps the commands that run meanwhile from undoing this.
    pub(super) async fn raise(
        &self,
        actuator: &impl Actuator,
        LiveSize { vm, method, size, .. }: LiveSize,
        config: Option<&VmConfig>,
    ) -> Result<(), OutcomeCause> {
        let floor = self.setter(method.guest()).floors.hold(vm);
        let set = async |size: Mib, config| {
            let mut target = floor.target.lock().await;
            *target = NewestTarget { raised: size.max(target.raised), lowered: None };
            actuator.raise(vm, target.raised, config).await
        };
        set(size, config).await?;

        let kill_commands = async {
            floor.enforced.send_modify(|least| *least = size.max(*least));
            let _ = timeout(POLL_INTERVAL, floor.enforced.closed()).await;
        };
        if method.guest() == GuestKind::Lxc {
            // A `pct` that waits for the lock gets it before the agent, and its lower limit would kill a process at once.
            kill_commands.await;
        } else if config.is_some_and(|config| config.lock.as_deref() == Some("migrate")) {
            // A migration has the guest's lock until it ends (AbstractMigrate.pm: migrate), so no command is halfway through a change.
            kill_commands.await;
        } else if let Ok(_lock) = lock_guest(&self.layout, method.guest(), vm, LOCK_TIMEOUT).await {
            // A command changes the guest only while it has the guest's lock. So one that is killed now has done all or nothing.
            kill_commands.await;
        }
        // An earlier command may have set less. An admin or a release may have set more, which the guest must keep.
        let layout = self.layout.clone();
        let node = self.node.clone();
        let text = blocking(move || Ok(pmxcfs::read_vm_config(&layout, &node, vm)));
        let in_file = match timeout(FILES_AFTER, text).await {
            Ok(Ok(Ok(Some(text)))) => configured_size(&VmConfig::parse(&text)),
            _ => size,
        };
        // The file of a VM has its configured size also while memory is reclaimed, so only a new value counts.
        let is_new = !method.moves_balloon()
            || config.is_some_and(|config| configured_size(config) != in_file);
        // If this fails, the read-back reports it.
        let _ = set(if is_new { in_file.max(size) } else { size }, None).await;
        Ok(())
    }

    /// Makes `update` in the configuration of `vm`, with the checks of an ordinary change. `tags` are those of the guest at
    /// the time of the decision.
    pub async fn update_file(
        &self,
        vm: VmId,
        update: FileUpdate,
        tags: &[String],
        slot: Slot,
    ) -> UpdatedFile {
        let kind = match update {
            FileUpdate::Size(method, _) => method.guest(),
            _ => GuestKind::Qemu,
        };
        let mut new_baseline = None;
        let setter = self.setter(kind);
        let floor = setter.floors.hold(vm);
        let record = async {
            if kind == GuestKind::Qemu
                && !matches!(update, FileUpdate::FollowVcpus | FileUpdate::RestoreBalloon)
            {
                let checked = setter.check_lines(vm).await;
                checked.map_err(OutcomeCause::from_error)?;
            }
            // The guest can have been released.
            let config = self.config(vm).await?;
            if config.tags != tags {
                return Err(OutcomeCause::Retagged);
            }

            let ignores_pause = update == FileUpdate::RestoreBalloon;
            let authorization = self.authorize(vm, ignores_pause).await?;
            new_baseline = authorization.new_baseline;
            let option = match update {
                FileUpdate::StopAutoBallooning => vec![("shares", "0".to_owned())],
                FileUpdate::FollowVcpus => {
                    return self.qemu.lock_vcpus(vm).await?.write_present().await;
                }
                FileUpdate::DeleteMinimum
                | FileUpdate::RestoreBalloon
                | FileUpdate::RestoreVcpus => {
                    let edits = self
                        .edit_file(vm, move |guest, files, runs| match update {
                            FileUpdate::DeleteMinimum => guest.delete_minimum(files, clock::now()),
                            FileUpdate::RestoreBalloon => {
                                guest.restore_balloon(files, clock::now())
                            }
                            // The VM has started meanwhile, and the next decision plugs its vCPUs.
                            _ if runs => Ok(Vec::new()),
                            _ => guest.restore_vcpus(files, clock::now()),
                        })
                        .await?;
                    let by_hand = edits.into_iter().filter_map(|edit| edit.by_hand(vm, true));
                    setter.edits_found().extend(by_hand);
                    setter.update_line(vm, Occasion::AfterCommand).await;
                    return Ok(());
                }
                FileUpdate::Size(Method::Limit, size) => {
                    return match self.lxc.write_memory(vm, size, POLL_INTERVAL).await {
                        // Another command has the lock, so the next decision tries again.
                        Err(OutcomeCause::NotLocked(_, why)) if *why == OutcomeCause::LockInUse => {
                            Ok(())
                        }
                        written => written,
                    };
                }
                FileUpdate::Size(method, size) => {
                    // Plugged memory is no part of the size in the file.
                    let position = self.qemu.read(vm, Method::Balloon).await;
                    if configured_size(&authorization.config) == size
                        || position.get() != Some(Amount::Memory(size))
                    {
                        return Ok(());
                    }
                    // Without `shares: 0`, pvestatd would take `balloon` for a minimum.
                    let shares = (method.moves_balloon() && authorization.config.shares != Some(0))
                        .then(|| ("shares", "0".to_owned()));
                    shares
                        .into_iter()
                        .chain([(size_option(method).name(), size.0.to_string())])
                        .collect()
                }
            };
            self.set_in_file(vm, kind, update, &option, &floor).await
        };
        let result = slot.hold_during(record).await;
        UpdatedFile { new_baseline, result }
    }

    /// Sets the `options` of an `update` with `qm`, and reads them back.
    async fn set_in_file(
        &self,
        vm: VmId,
        kind: GuestKind,
        update: FileUpdate,
        options: &[(&'static str, String)],
        floor: &Floor,
    ) -> Result<(), OutcomeCause> {
        let setter = self.setter(kind);
        let ran = CommandResult::from_set(setter.set(vm, options).await);
        // `qm` has set the target too. A higher one has ended the command, and a lower one must be set again.
        let newest = floor.target.lock().await;
        if let Some(size) = newest.lowered
            && let FileUpdate::Size(..) = update
        {
            // If this fails, the next decision reclaims the memory again.
            let _ = self.qemu.lower(vm, size, Mib(u64::MAX)).await;
        }
        drop(newest);
        match ran {
            CommandResult::Returned if setter.has_options(vm, options).await? => Ok(()),
            CommandResult::Returned => Err(OutcomeCause::NoEffect(kind)),
            CommandResult::Declined(OutcomeCause::Overtaken) => Ok(()),
            CommandResult::Declined(why)
            | CommandResult::NothingSet(why)
            | CommandResult::Failed(why)
            | CommandResult::Interrupted(why)
            | CommandResult::Undone(why) => Err(why),
        }
    }
}

/// The result of a [`FileUpdate`].
#[derive(Debug)]
pub struct UpdatedFile {
    /// The configured options, if they were stored for this change.
    pub new_baseline: Option<Baseline>,
    /// The reason why the command was not started, or failed.
    pub result: Result<(), OutcomeCause>,
}

/// The least memory that the guest has by its configuration.
fn configured_size(config: &VmConfig) -> Mib {
    config.balloon.unwrap_or(config.memory)
}
