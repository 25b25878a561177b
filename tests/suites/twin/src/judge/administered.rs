//! Judges the VMs that the file prepares, and their plain siblings.
//!
//! A fault of the next start counts when it has lasted five minutes in which nothing hindered the agent. A kill within two seconds of an
//! edit, or while the agent is stopped or paused, counts only as a guest kill.

use vm_autoscale_model::Resource;

use super::cause::CATCHES_UP;
use super::opted_out::RETURNS_WITHIN;
use super::{HINDRANCES, Judge, Kind};
use crate::day::{END, PREPARING, Quirk, Trouble, time};
use crate::world::{Vm, World};

/// The seconds in which the agent sees that an edit has lowered a balloon, and raises it again.
const REACTS_WITHIN: u32 = 2;

impl Judge {
    pub(super) fn check_administered(&mut self, world: &World<'_>) {
        for vm in world.vms.iter().filter(|vm| vm.guest.tag == Some(PREPARING)) {
            self.check_next_start(world, vm);
            self.check_online_vcpus(world, vm);
        }
    }

    /// Reports each fault in the next start of `vm` that the agent has had the time to correct.
    fn check_next_start(&mut self, world: &World<'_>, vm: &Vm<'_>) {
        let (id, now) = (vm.guest.id, world.now);
        let troubles = HINDRANCES.iter().chain(&[Trouble::AgentDown, Trouble::Pause]);
        let works = self.has_agent
            && now < END
            && world.obstacle(id).is_none()
            && !troubles.into_iter().any(|it| world.has(*it));
        let faults = [
            (Kind::EditNotFollowed, is_too_small(vm)),
            (Kind::SizeTooLarge, self.is_too_large(vm)),
        ];
        for (kind, applies) in faults {
            if !works || !applies {
                self.wrong_since.remove(&(id, kind));
            } else if now - *self.wrong_since.entry((id, kind)).or_insert(now) > RETURNS_WITHIN {
                self.wrong_since.remove(&(id, kind));
                let what = format!(
                    "VM {id} is configured with {:?}, and has {:?}",
                    vm.configured.text(),
                    vm.text
                );
                self.fail(world, kind, what);
            }
        }
    }

    /// Whether the next start has too large a size.
    fn is_too_large(&self, vm: &Vm<'_>) -> bool {
        let next = vm.config.next();
        next.memory.0 as i64 > vm.next_size()
            || next.plugged_vcpus() > vm.next_cores()
            || self.scale_ups.is_exceeded(vm, Resource::Memory)
    }

    fn check_online_vcpus(&mut self, world: &World<'_>, vm: &Vm<'_>) {
        if let Some(qemu) = &vm.qemu
            && vm.guest.quirk == Some(Quirk::LeavesVcpusOffline)
            && qemu.online + 1 < vm.fewest_vcpus()
            && self.findings.count(|kind| kind == Kind::VcpusLost) == 0
        {
            let (id, online) = (vm.guest.id, qemu.online);
            let what = format!("VM {id} runs on {online} vCPUs with {:?}", vm.text);
            self.fail(world, Kind::VcpusLost, what);
        }
    }

    /// Judges a kill in the guest `id`, which used `need` when the edit of the second `at` lowered its balloon.
    pub(super) fn check_squeeze(&mut self, world: &World<'_>, id: u32, at: u32, need: i64) {
        let was_absent = self.is_recent(world, self.stopped.max(self.paused), CATCHES_UP);
        if self.has_agent && !was_absent && world.now - at >= REACTS_WITHIN {
            let what =
                format!("VM {id} used {need} MiB at the edit of {}, and loses a process", time(at));
            self.fail(world, Kind::EditSqueezes, what);
        }
    }

    /// No event edits or locks a plain sibling, so its file stays the same all day.
    pub(super) fn check_siblings(&mut self, world: &World<'_>) {
        for vm in world.vms.iter().filter(|vm| vm.guest.sibling.is_some()) {
            let (id, target) = (vm.guest.id, vm.qemu.as_ref().map(|qemu| qemu.target_size()));
            let is_reduced =
                target.is_some_and(|target| target < vm.config.memory_given().0 as i64);
            if (is_reduced || vm.text != vm.guest.config())
                && self.findings.count(|kind| kind == Kind::SiblingChanged) == 0
            {
                let what = format!("VM {id} has {:?} and the balloon {target:?}", vm.text);
                self.fail(world, Kind::SiblingChanged, what);
            }
        }
    }
}

/// Whether the next start has less than the configured size. Without a ceiling, the `balloon` of an auto-ballooned VM is only its minimum.
fn is_too_small(vm: &Vm<'_>) -> bool {
    let (next, size) = (vm.config.next(), vm.next_size());
    let memory = if vm.is_configured_for_auto_ballooning() && next.memory.0 as i64 <= size {
        next.memory
    } else {
        next.memory_given()
    };
    (memory.0 as i64) < size || next.plugged_vcpus() < vm.next_cores()
}
