//! Finds the cause of a kill, from the truth of the world at that second. Both runs of a day use the same causes.

use vm_autoscale_options::Hotplug;

use super::guarantee::needs_fit;
use super::{GuestCause, HostCause, Judge};
use crate::day::{OWN_USE, QEMU, Trouble};
use crate::generate::{MODERATE_RISE, RESERVE, SLOW_RISE};
use crate::world::{BALLOONING_TARGET, Place, Victim, Vm, World};

/// The seconds that the agent gets to catch up after it was stopped or hindered.
pub(super) const CATCHES_UP: u32 = 30;
/// A kill by the host is put down to a start or a command of this many seconds before.
const FILLS_WITHIN: u32 = 300;
/// The seconds in which pvestatd gives 9 GiB back to a VM.
pub(super) const PVESTATD_RETURNS: u32 = 900;
/// The memory beyond its need without which a guest cannot run.
const MARGIN: i64 = 128;

pub(super) fn is_above_size(vm: &Vm<'_>) -> bool {
    vm.usable().is_some_and(|has| has > vm.configured_size + 256)
}

/// The memory that the node and the programs of its guests need now.
pub(super) fn needs(world: &World<'_>) -> i64 {
    let need = |vm: &Vm<'_>| vm.resident().min(vm.need() + QEMU);
    OWN_USE + world.vms.iter().map(need).sum::<i64>()
}

/// Whether the agent may reduce `vm` for the growth of another guest.
pub(super) fn gives_memory(vm: &Vm<'_>) -> bool {
    vm.guest.has_range() && vm.is_managed() && !vm.guest.is_windows()
}

/// The most memory that the node may use beside growth. It keeps its reserve and a written `host.max_memory`, and stays below the target
/// of pvestatd while that can shrink a VM without a range.
pub(super) fn most_with_growth(world: &World<'_>) -> i64 {
    let can_shrink = |vm: &Vm<'_>| {
        let least = vm.config.auto_ballooning().minimum();
        let above = |least: vm_autoscale_model::Mib| vm.usable() > Some(least.0 as i64);
        !gives_memory(vm) && least.is_some_and(above)
    };
    let target = world.vms.iter().any(can_shrink).then_some(BALLOONING_TARGET);
    let lines = world.day.max_memory.into_iter().chain(target);
    let memory = world.day.memory;
    lines.map(|percent| memory * percent / 100).fold(memory - RESERVE, i64::min)
}

/// The memory of the node that `growing` cannot get. Another VM with a range keeps its need or half of its size, and any other guest
/// all that it occupies.
pub(super) fn kept_from_growth(world: &World<'_>, growing: &Vm<'_>) -> i64 {
    let keeps = |vm: &Vm<'_>| {
        if vm.guest.id == growing.guest.id {
            QEMU
        } else if gives_memory(vm) {
            vm.resident().min(QEMU + vm.need().max(vm.configured_size / 2))
        } else {
            vm.resident()
        }
    };
    OWN_USE + world.vms.iter().map(keeps).sum::<i64>()
}

/// Whether `vm` has more than its configured size, or can take more by `deflate-on-oom`.
pub(super) fn may_be_killed(vm: &Vm<'_>) -> bool {
    let size = vm.configured_size;
    match &vm.qemu {
        Some(qemu) => {
            let most = if qemu.deflates_on_oom {
                qemu.memory.max(qemu.allocated())
            } else {
                qemu.allocated()
            };
            most > size
        }
        None => vm.usable() > Some(size),
    }
}

impl Judge {
    /// Whether the second `at` is at most `seconds` ago, in a run with the agent.
    pub(super) fn is_recent(&self, world: &World<'_>, at: Option<u32>, seconds: u32) -> bool {
        self.has_agent && at.is_some_and(|at| world.now - at <= seconds)
    }

    pub(super) fn host_cause(&self, world: &World<'_>) -> HostCause {
        let now = world.now;
        let any = |applies: &dyn Fn(&Vm<'_>) -> bool| world.vms.iter().any(applies);
        let has_deflated = |vm: &Vm<'_>| {
            let qemu = vm.qemu.as_ref().filter(|qemu| qemu.deflates_on_oom);
            qemu.is_some_and(|qemu| qemu.used > qemu.target_size())
        };
        let has_arrived = |vm: &Vm<'_>| {
            let qemu = vm.qemu.as_ref().filter(|_| vm.runs());
            qemu.is_some_and(|qemu| qemu.booted > 0 && now - qemu.booted <= FILLS_WITHIN)
        };
        let had_room_made = |vm: &Vm<'_>| {
            has_arrived(vm)
                && self.is_recent(world, self.made_room.get(&vm.guest.id).copied(), FILLS_WITHIN)
        };
        let is_booting =
            |vm: &Vm<'_>| vm.programs().is_some_and(|programs| !programs.is_up(vm.guest));
        let is_rising = |vm: &Vm<'_>| vm.programs().is_some_and(|programs| programs.is_rising());
        let node_boots = world.shuts_down_until > 0
            && (world.shuts_down_until..=world.up_at + FILLS_WITHIN).contains(&now);
        let causes = [
            (
                self.is_recent(world, self.stopped.max(self.paused), CATCHES_UP),
                HostCause::AgentAbsent,
            ),
            (
                self.has_agent && !any(&|vm| vm.qemu.is_some() && vm.is_managed()),
                HostCause::NothingManaged,
            ),
            (needs(world) > world.day.memory, HostCause::NeedsExceedNode),
            (any(&has_deflated), HostCause::DeflateOnOom),
            (world.day.sizes_fit && any(&is_above_size), HostCause::GrownGuest),
            (self.is_recent(world, self.hindered, CATCHES_UP), HostCause::ReclaimHindered),
            (any(&had_room_made), HostCause::StartAfterMakeRoom),
            (any(&|vm| vm.guest.is_windows() && is_booting(vm)), HostCause::WindowsBoots),
            (self.is_recent(world, self.committed, FILLS_WITHIN), HostCause::AfterCommand),
            (node_boots, HostCause::NodeBoots),
            (any(&has_arrived), HostCause::Arrival),
            (any(&is_rising), HostCause::ProgramRises),
        ];
        first(causes).unwrap_or(HostCause::CachesGrow)
    }

    /// Whether `vm` `lacks` this memory for a reason that the day without the agent does not have, and that the agent must accept.
    pub(super) fn is_beyond_agent(&self, world: &World<'_>, vm: &Vm<'_>, lacks: i64) -> bool {
        // An overcommitted node has reduced the VM, and no agent has run here since it arrived.
        let has_not_met_agent =
            (vm.qemu.as_ref()).is_some_and(|qemu| qemu.is_resumed && qemu.started > self.ran);
        // The admin has enlarged a VM with a ceiling. It is owed that size and has no auto-ballooning, so pvestatd shrinks only the others.
        let is_enlarged = |other: &Vm<'_>| {
            let is_resized = other.before_rightsize.is_some() || other.has_pending_undo;
            let has_ceiling = (other.qemu.as_ref())
                .is_some_and(|qemu| qemu.memory > other.configured_size)
                && other.config.shares == Some(0);
            is_resized && has_ceiling && other.configured_size > other.guest.memory
        };
        let pays_for_resize = vm.is_configured_for_auto_ballooning()
            && !self.ever_shrunk.contains(&vm.guest.id)
            && world
                .vms
                .iter()
                .any(|other| other.guest.id != vm.guest.id && other.runs() && is_enlarged(other));
        // VMs have taken that memory by `deflate-on-oom`, and the node has none left. The agent may not shrink a released one. A managed
        // one takes back what its programs use, which counts only if the present needs do not fit the node.
        let needs_fit = needs_fit(world, vm.guest.id, vm.usable().unwrap_or(0) + lacks);
        let taken = |other: &Vm<'_>| {
            let keeps = match other.qemu.as_ref().filter(|qemu| qemu.deflates_on_oom) {
                Some(qemu) if !other.is_managed() => qemu.allocated(),
                Some(qemu) if !needs_fit => qemu.allocated().min(other.need()),
                _ => 0,
            };
            (keeps - other.configured_size).max(0)
        };
        let is_full = world.day.memory - world.available() + lacks > most_with_growth(world);
        let pays_for_deflation =
            is_full && world.vms.iter().map(taken).sum::<i64>() >= lacks.max(1);
        // pvestatd has shrunk the VM beside growth that no running agent could take back.
        let is_left_to_pvestatd = vm.config.auto_ballooning().can_lower()
            && self.is_recent(world, self.stopped, PVESTATD_RETURNS);
        has_not_met_agent || pays_for_resize || pays_for_deflation || is_left_to_pvestatd
    }

    pub(super) fn guest_cause(
        &self,
        world: &World<'_>,
        vm: &Vm<'_>,
        victim: Victim,
        need: i64,
    ) -> GuestCause {
        let (id, guest) = (vm.guest.id, vm.guest);
        let speed = match victim {
            Victim::Rise { speed, .. } => speed,
            Victim::System => 0,
        };
        let need = need + if guest.is_container() { 0 } else { MARGIN };
        let has_dimms = vm.config.hotplug.contains(&Hotplug::Memory);
        let is_managed = self.has_agent && vm.is_managed();
        let is_stopped = self.is_recent(world, self.stopped, CATCHES_UP);
        let is_at_reserve = world.available() < RESERVE + 256;
        let has_grown = |other: &Vm<'_>| other.guest.id != id && is_above_size(other);
        let is_hindered = self.is_recent(world, self.hindered, CATCHES_UP);
        let causes = [
            (need > vm.configured_size, GuestCause::AboveConfiguredSize),
            (has_dimms && !guest.onlines_dimms, GuestCause::OfflineDimms),
            (
                (!is_managed || is_stopped) && vm.config.auto_ballooning().can_lower(),
                GuestCause::AutoBallooning,
            ),
            (!is_managed, GuestCause::Unmanaged),
            (is_stopped && world.now <= world.shuts_down_until, GuestCause::NodeShutdown),
            (is_stopped, GuestCause::AgentStopped),
            (self.is_recent(world, self.paused, CATCHES_UP), GuestCause::Paused),
            (matches!(vm.place, Place::Leaving { .. }), GuestCause::Migration),
            (need > vm.next_size(), GuestCause::PendingSmallerMemory),
            (victim == Victim::System, GuestCause::TooSmallAtRest),
            (is_at_reserve && world.vms.iter().any(has_grown), GuestCause::GrownNeighbour),
            (is_at_reserve, GuestCause::NodeAtReserve),
            (guest.is_container(), GuestCause::ReducedContainer),
            (speed > MODERATE_RISE, GuestCause::FastRise),
            (speed > SLOW_RISE, GuestCause::ModerateRise),
            (is_hindered || world.has(Trouble::Backup { vm: id }), GuestCause::SlowRiseInTrouble),
        ];
        first(causes).unwrap_or(GuestCause::SlowRise)
    }
}

fn first<T>(causes: impl IntoIterator<Item = (bool, T)>) -> Option<T> {
    causes.into_iter().find_map(|(applies, cause)| applies.then_some(cause))
}
