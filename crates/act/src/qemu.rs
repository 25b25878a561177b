//! VMs: changes sizes with `qm set` or through the monitor, and reads them back from QEMU, the control group and the guest.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::time::Instant;

use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{
    Amount, AutoBallooning, Change, Method, Mib, Outcome, OutcomeCause, Reading, Resource, VmId,
    lock,
};
use vm_autoscale_options::{Hotplug, VmConfig};
use vm_autoscale_pve::qmp;

use super::actuator::Actuator;
use super::guest::{self, GuestReaction, MemoryReading};
use super::judge::CommandResult;
use super::methods;
use super::setter::{SetError, Setter};
use super::vcpus::Vcpus;

/// The time for which a balloon can still move after a change. The guest's statistics lag by another 2 s.
const BALLOON_MOVES: Duration = Duration::from_secs(60);

/// A change that can still move the balloon of a VM.
#[derive(Debug, Clone, Copy)]
struct BalloonMove {
    at: Instant,
    /// The guest's memory before the balloon began to move. The balloon does not change which memory is online.
    before: Option<MemoryReading>,
}

/// Changes the methods of VMs.
#[derive(Debug, Clone)]
pub(super) struct Qemu {
    layout: Layout,
    setter: Setter,
    /// The last move of each balloon.
    balloons: Arc<Mutex<HashMap<VmId, BalloonMove>>>,
}

impl Qemu {
    /// The VMs under `layout`, changed by `setter`.
    pub(super) fn new(layout: Layout, setter: Setter) -> Self {
        Self { layout, setter, balloons: Arc::default() }
    }

    /// The balloons that may still move.
    fn moving_balloons(&self) -> MutexGuard<'_, HashMap<VmId, BalloonMove>> {
        // A panic of another thread leaves the entries valid.
        let mut balloons = lock(&self.balloons);
        balloons.retain(|_, moved| moved.at.elapsed() < BALLOON_MOVES);
        balloons
    }

    /// The memory of the guest from before its balloon began to move.
    async fn memory_at_rest(&self, vm: VmId) -> Option<MemoryReading> {
        let moved = self.moving_balloons().get(&vm).copied();
        match moved {
            Some(moved) => moved.before,
            None => guest::plausible_memory(&self.layout, vm).await,
        }
    }

    fn note_move(&self, vm: VmId, before: Option<MemoryReading>) {
        let at = Instant::now();
        self.moving_balloons().insert(vm, BalloonMove { at, before });
    }

    /// Lowers the target of the balloon and of virtio-mem to `size`, unless the guest has less than that or more than `most`.
    pub(super) async fn lower(&self, vm: VmId, size: Mib, most: Mib) -> Result<(), OutcomeCause> {
        let expected = size..=most;
        match qmp::set_size(&self.layout.qmp_socket(vm), size, &expected).await? {
            has if expected.contains(&has) => Ok(()),
            has => Err(OutcomeCause::MovedMeanwhile(Amount::Memory(has))),
        }
    }

    pub(super) async fn lock_vcpus(&self, vm: VmId) -> Result<Vcpus<'_>, OutcomeCause> {
        Vcpus::lock(&self.layout, &self.setter, vm).await
    }

    /// Runs `qm` for `change`.
    async fn set_options(&self, change: &Change, config: &VmConfig) -> Result<(), SetError> {
        let mut options = methods::options(change, config);
        if change.method.plugs_dimms() && self.has_needless_balloon(change.vm, config).await? {
            let delete = ("delete", "balloon".to_owned());
            if change.grows() {
                // Proxmox VE deletes options before it plugs DIMMs (QemuServer.pm: vmconfig_hotplug_pending).
                options.push(delete)
            } else {
                // Proxmox VE refuses a `memory` below `balloon`, even if the same command deletes `balloon`.
                self.setter.set(change.vm, &[delete]).await?
            }
        }
        self.setter.set(change.vm, &options).await
    }

    /// Whether the admin switched auto-ballooning off with a `balloon` of all memory. With more DIMMs, this `balloon`
    /// would let pvestatd take the new memory from the guest again.
    async fn has_needless_balloon(&self, vm: VmId, config: &VmConfig) -> Result<bool, SetError> {
        if config.auto_ballooning() != AutoBallooning::OnlyRaises || config.is_pending("balloon") {
            return Ok(false);
        }
        // The agent can also have unplugged the DIMMs above a real minimum.
        let own = self.setter.configured_options(vm).await?;
        Ok(own.is_none_or(|own| own.balloon_minimum().is_none()))
    }
}

impl Actuator for Qemu {
    /// The memory of the guest, if a DIMM is plugged and the guest reports it.
    type Before = Option<Mib>;

    async fn read(&self, guest: VmId, method: Method) -> Reading<Amount> {
        methods::read(&self.layout, guest, method).await
    }

    /// Makes the configuration consistent with QEMU, because Proxmox VE counts from the configuration. Refuses a
    /// change that does not fit the pending values.
    ///
    /// If a guest released a vCPU late, the configuration has one vCPU too many. Setting the number that QEMU has
    /// corrects only the configuration (recorded in 22-vcpus-1-after-divergence.txt). For DIMMs the same call
    /// would remove another DIMM.
    async fn reconcile(&self, change: &Change, config: &VmConfig) -> Result<(), Outcome> {
        if methods::is_plugged_by_agent(change, config) {
            return Ok(());
        }
        methods::check_next_start(change, config).map_err(Outcome::Refused)?;
        let read = || self.read(change.vm, change.method);
        match change.method {
            Method::Vcpus => match read().await {
                Reading::Known { value: Amount::Cpu(has), .. }
                    if has.floor() < config.plugged_vcpus() =>
                {
                    let vcpus = [("vcpus", has.floor().to_string())];
                    let set = self.setter.set(change.vm, &vcpus).await;
                    match CommandResult::from_set(set) {
                        CommandResult::Returned => Ok(()),
                        // A lock or a lost quorum does not count as a failure of the method.
                        CommandResult::Declined(why) | CommandResult::NothingSet(why) => {
                            Err(Outcome::Skipped(why))
                        }
                        CommandResult::Failed(why)
                        | CommandResult::Interrupted(why)
                        | CommandResult::Undone(why) => Err(Outcome::Refused(why)),
                    }
                }
                _ => Ok(()),
            },

            Method::Dimm => match read().await {
                Reading::Known { value: Amount::Memory(has), .. } if has != config.memory => {
                    Err(Outcome::Refused(OutcomeCause::DimmsDiffer {
                        configured: config.memory,
                        plugged: has,
                    }))
                }
                Reading::Known { .. } => Ok(()),
                // A busy monitor does not count as a failure: a back-off would leave the guest without memory.
                Reading::Unknown(why) => Err(Outcome::Skipped(why.into())),
            },
            _ => Ok(()),
        }
    }

    async fn read_before_change(&self, change: &Change) -> Option<Mib> {
        if change.method.resource() != Resource::Memory {
            return None;
        }
        let before = self.memory_at_rest(change.vm).await;
        if change.grows() {
            return guest::memory_before_growth(&self.layout, change, before).await;
        }
        // The guest's statistics also lag after a shrink by DIMMs.
        self.note_move(change.vm, before);
        None
    }

    async fn raise(
        &self,
        guest: VmId,
        size: Mib,
        config: Option<&VmConfig>,
    ) -> Result<(), OutcomeCause> {
        // DIMMs that follow need this reading, and would otherwise wait for the next statistics.
        if config.is_some_and(|config| config.hotplug.contains(&Hotplug::Memory)) {
            self.note_move(guest, self.memory_at_rest(guest).await);
        }
        match qmp::set_size(&self.layout.qmp_socket(guest), size, &(Mib::ZERO..=size)).await? {
            has if has > size => Err(OutcomeCause::MovedMeanwhile(Amount::Memory(has))),
            _ => Ok(()),
        }
    }

    async fn set(&self, change: &Change, config: &VmConfig) -> CommandResult {
        if let Err(why) = guest::check_process(&self.layout, change.vm).await {
            return CommandResult::Declined(why);
        }
        match change.to {
            Amount::Cpu(to) if methods::is_plugged_by_agent(change, config) => {
                match self.lock_vcpus(change.vm).await {
                    Ok(vcpus) => vcpus.set(to.ceil()).await,
                    Err(why) => CommandResult::NothingSet(why),
                }
            }
            _ => CommandResult::from_set(self.set_options(change, config).await),
        }
    }

    /// `qm` writes a value as pending before it changes QEMU. So a declined command that wrote nothing did not move the
    /// method, but pvestatd or an admin can have moved it.
    fn confirm(
        &self,
        _change: &Change,
        ran: CommandResult,
        before: &VmConfig,
        after: &VmConfig,
    ) -> CommandResult {
        let is_unwritten = after.pending == before.pending
            && after.configured_options().has_sizes_of(&before.configured_options());
        match ran {
            CommandResult::Declined(why) if is_unwritten => CommandResult::NothingSet(why),
            ran => ran,
        }
    }

    fn settle_time(&self, method: Method) -> Duration {
        methods::settle_time(method)
    }

    async fn guest_reaction(&self, change: &Change, before: &Option<Mib>) -> GuestReaction {
        let reaction = guest::guest_reaction(&self.layout, change, *before).await;
        // The check of new DIMMs has seen the balloon at rest, so the next DIMMs need not wait.
        if before.is_some() && reaction == GuestReaction::UsesAll {
            self.moving_balloons().remove(&change.vm);
        }
        reaction
    }
}
