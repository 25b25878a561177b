//! VMs: changes sizes with `qm set` and reads them back from QEMU, the control group and the guest.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use crate::model::{Amount, Change, GuestKind, Lever, Mib, Outcome, OutcomeCause, Reading, VmId};
use crate::paths::Layout;
use crate::pve::VmConfig;

use super::actuator::Actuator;
use super::guest::{self, GuestReaction};
use super::judge::CommandResult;
use super::levers;
use super::setter::Setter;

/// The time for which a balloon can still move after a change. The guest's statistics lag by another 2 s.
const BALLOON_MOVES: Duration = Duration::from_secs(60);

/// Changes the levers of VMs.
#[derive(Debug, Clone)]
pub(super) struct Qemu {
    layout: Layout,
    setter: Setter,
    /// The time of the last change of each balloon.
    balloons: Arc<Mutex<HashMap<VmId, Instant>>>,
}

impl Qemu {
    /// The VMs under `layout`, changed by `setter`.
    pub(super) fn new(layout: Layout, setter: Setter) -> Self {
        Self {
            layout,
            setter,
            balloons: Arc::default(),
        }
    }

    /// Whether the balloon may have moved recently. If `change` moves the balloon, this is stored.
    fn balloon_moved(&self, change: &Change) -> bool {
        // A panic of another thread leaves the times valid.
        let mut balloons = self.balloons.lock().unwrap_or_else(PoisonError::into_inner);
        balloons.retain(|_, asked| asked.elapsed() < BALLOON_MOVES);
        // A shrink by modules can lower `balloon` in the same command.
        if change.lever == Lever::Balloon || (change.lever == Lever::Dimm && !change.grows()) {
            balloons.insert(change.vm, Instant::now());
        }
        balloons.contains_key(&change.vm)
    }
}

impl Actuator for Qemu {
    /// The memory of the guest, if a module is plugged and the guest reports it.
    type Before = Option<Mib>;

    async fn read(&self, guest: VmId, lever: Lever) -> Reading<Amount> {
        levers::read(&self.layout, guest, lever).await
    }

    /// Makes the configuration consistent with QEMU, because Proxmox VE counts from the configuration.
    ///
    /// If a guest released a vCPU late, the configuration has one vCPU too many. Setting the number that QEMU has
    /// corrects only the configuration (recorded in 22-vcpus-1-after-divergence.txt). For memory modules the same call
    /// would remove another module.
    async fn reconcile(&self, change: &Change, config: &VmConfig) -> Result<(), Outcome> {
        let read = || self.read(change.vm, change.lever);
        match change.lever {
            Lever::Vcpus => match read().await {
                Reading::Known {
                    value: Amount::Cpu(has),
                    ..
                } if has.floor() < config.plugged_vcpus() => {
                    let vcpus = [("vcpus", has.floor().to_string())];
                    let set = self.setter.set(change.vm, &vcpus).await;
                    set.map_err(|e| Outcome::Refused(OutcomeCause::from_error(e)))
                }
                _ => Ok(()),
            },
            Lever::Dimm => match read().await {
                Reading::Known {
                    value: Amount::Memory(has),
                    ..
                } if has != config.memory => Err(Outcome::Refused(OutcomeCause::ModulesDiffer {
                    configured: config.memory,
                    plugged: has,
                })),
                Reading::Known { .. } => Ok(()),
                // A busy monitor is no failure of the lever: a back-off would leave the guest without memory.
                Reading::Unknown(why) => Err(Outcome::Skipped(why.into())),
            },
            _ => Ok(()),
        }
    }

    async fn read_before_change(&self, change: &Change) -> Option<Mib> {
        guest::memory_before_growth(&self.layout, change, self.balloon_moved(change)).await
    }

    async fn set(&self, change: &Change, config: &VmConfig) -> CommandResult {
        if let Err(why) = guest::check_process(&self.layout, change.vm).await {
            return CommandResult::Declined(why);
        }
        let options = levers::options(change, config);
        CommandResult::from_set(self.setter.set(change.vm, &options).await)
    }

    /// `qm` writes a value as pending before it changes QEMU. So a declined command that wrote nothing did not move the
    /// lever, but pvestatd or an admin can have moved it.
    fn confirm(
        &self,
        _change: &Change,
        ran: CommandResult,
        before: &VmConfig,
        after: &VmConfig,
    ) -> CommandResult {
        let is_unwritten = after.pending == before.pending
            && after
                .owner_settings()
                .has_sizes_of(&before.owner_settings());
        match ran {
            CommandResult::Declined(why) if is_unwritten => CommandResult::NothingSet(why),
            ran => ran,
        }
    }

    fn settle_time(&self, lever: Lever) -> Duration {
        levers::settle_time(lever)
    }

    async fn guest_reaction(&self, change: &Change, before: &Option<Mib>) -> GuestReaction {
        guest::guest_reaction(&self.layout, change, *before).await
    }

    fn option(&self, lever: Lever) -> &'static str {
        levers::option_name(lever)
    }

    async fn revert(&self, guest: VmId, option: &'static str) -> OutcomeCause {
        self.setter.revert(GuestKind::Qemu, guest, option).await
    }
}
