//! Judges the guests that have opted out.

use super::{Judge, Kind};
use crate::day::{OWN_USE, Trouble};
use crate::generate::RESERVE;
use crate::world::{Place, Vm, World};

/// The seconds in which the memory must be back: the longest time between two ticks of the twin's agent, and that of a large balloon.
pub(super) const RETURNS_WITHIN: u32 = 300;
/// A step of a balloon.
const STEP: i64 = 64;

impl Judge {
    pub(super) fn check_opted_out(&mut self, world: &World<'_>) {
        let works = self.has_agent && !world.has(Trouble::AgentDown) && !world.has(Trouble::Pause);
        for vm in world.vms.iter().filter(|vm| vm.has_opted_out) {
            let id = vm.guest.id;
            let lacks = lacks(vm);
            if !works || lacks < STEP || lacks > spare(world) {
                self.owed_since.remove(&id);
            } else if world.now - *self.owed_since.entry(id).or_insert(world.now) > RETURNS_WITHIN {
                self.owed_since.remove(&id);
                let what = format!("guest {id} lacks {lacks} MiB with {:?}", vm.text);
                self.fail(world, Kind::OptedOutStaysReduced, what);
            }
        }
    }
}

/// The memory that a guest lacks of the size that it is owed, if it runs here and neither an agent nor pvestatd is to size it.
fn lacks(vm: &Vm<'_>) -> i64 {
    let is_left_alone = vm.place == Place::Here
        && vm.runs()
        && !vm.is_managed()
        && !vm.config.auto_ballooning().can_lower();
    let has = vm.qemu.as_ref().map(|qemu| qemu.target_size()).or(vm.usable());
    let configured = vm.configured_size.min(vm.next_size());
    let owed = (vm.size_until_power_cycle()).map_or(configured, |size| size.min(configured));
    match has {
        Some(has) if is_left_alone => owed - has,
        _ => 0,
    }
}

/// The memory that is committed to no guest, beyond the reserve and the largest buffer of three times 4 %.
fn spare(world: &World<'_>) -> i64 {
    let committed: i64 =
        world.vms.iter().map(|vm| vm.committed().max(vm.usable().unwrap_or(0))).sum();
    world.day.memory * 88 / 100 - OWN_USE - RESERVE - committed
}
