//! Judges the guests after the last `release` and `prepare --undo`.
//!
//! The two commands come in either order. If releases wait for memory, the admin shuts their guests down one by one, so that every guest
//! is checked. A VM that awaits a power cycle must have at least its size from before the undo.

use std::collections::BTreeSet;

use super::{Judge, Kind};
use crate::world::{Vm, World, with_pending_applied};

impl Judge {
    /// Only on an overcommitted node may the releases of the `waiting` guests still wait for memory.
    pub(crate) fn check_waiting(&mut self, world: &World<'_>, waiting: &[u32]) {
        // A guest that keeps too much is judged itself.
        if world.day.sizes_fit && !world.vms.iter().any(|vm| keeps_more(world, vm)) {
            for id in waiting {
                self.fail(world, Kind::ReleaseWaits, format!("guest {id} is not released"));
            }
        }
    }

    /// Compares each guest with what the admin has configured. The `waiting` guests are stopped.
    pub(crate) fn check_restored(&mut self, world: &World<'_>, waiting: &[u32]) {
        for vm in world.vms.iter().filter(|vm| vm.is_here()) {
            let (id, guest) = (vm.guest.id, vm.guest);
            if waiting.contains(&id) {
                self.fail(world, Kind::ReleaseNeverEnds, format!("guest {id} is not released"));
                continue;
            }
            let (mut configured, next) = (vm.configured.clone(), vm.config.next());
            if vm.has_admins_balloon && next.balloon.is_none_or(|size| size == next.memory) {
                let balloon = next.balloon.map(|_| vm.next_size().to_string());
                configured.set_now("balloon", balloon.as_deref());
            }
            if let Some(balloon) = next.balloon.map(|size| size.0 as i64)
                && vm.demanded_balloons.contains(&balloon)
                && vm.configured.active("balloon").is_some()
            {
                configured.set_now("balloon", Some(&balloon.to_string()));
            }
            let differences = differences(&configured.text(), &vm.text);
            if !differences.is_empty() {
                let kind = if has_size_from_before_edit(vm) {
                    Kind::EditToAgentsSize
                } else {
                    Kind::FileNotRestored
                };
                self.fail(world, kind, format!("guest {id}: {differences}"));
            }
            let Some(has) = given(vm) else { continue };
            let qemu = vm.qemu.as_ref();
            let vcpus = qemu.map_or(guest.cores, |qemu| qemu.vcpus);
            let is_ballooned = vm.configured.active("balloon").is_some()
                && vm.config.auto_ballooning().can_lower();
            // The agent's balloon can be one MiB below its target.
            let is_small = has + 1 < vm.configured_size.min(vm.next_size()) && !is_ballooned;
            let earlier_size = vm.size_until_power_cycle();
            let kind = if keeps_more(world, vm) {
                if qemu.is_some_and(|qemu| qemu.actual > qemu.target) {
                    Kind::KeepsDeflatedMemory
                } else {
                    Kind::GuestKeepsMore
                }
            } else if vcpus < vm.fewest_vcpus() {
                Kind::GuestNotRestored
            } else if !is_small {
                continue;
            } else if earlier_size.is_some_and(|size| size <= has + 1) {
                Kind::AwaitsPowerCycle
            } else {
                Kind::GuestNotRestored
            };
            let what = format!("guest {id} keeps {has} MiB and {vcpus} vCPUs with {:?}", vm.text);
            self.fail(world, kind, what);
        }
    }
}

/// Whether the file is as configured, except that it has the `memory` from before an edit to a size of the agent.
fn has_size_from_before_edit(vm: &Vm<'_>) -> bool {
    vm.before_edit_to_agents_size.is_some_and(|size| {
        let mut expected = vm.configured.clone();
        expected.set_now("memory", Some(&size.to_string()));
        differences(&expected.text(), &vm.text).is_empty()
    })
}

/// The size of the balloon or the limit of a running guest.
fn given(vm: &Vm<'_>) -> Option<i64> {
    vm.qemu.as_ref().map(|qemu| qemu.allocated()).or(vm.usable())
}

/// Whether the guest has more than it was ever configured with.
fn keeps_more(world: &World<'_>, vm: &Vm<'_>) -> bool {
    let size = world.largest_size(vm);
    given(vm).is_some_and(|has| has > size + 1)
}

/// The lines in which the file `is` differs from the `configured` one at the next start, apart from its snapshots and the tag by which
/// the guest opts in; empty if there is none.
pub fn differences(configured: &str, is: &str) -> String {
    let lines = |text: &str| {
        let text = with_pending_applied(text);
        let lines = text
            .lines()
            .take_while(|line| !line.starts_with('['))
            .filter(|line| !line.starts_with("tags:") && !line.is_empty());
        BTreeSet::from_iter(lines.map(str::to_owned))
    };
    let (configured, is) = (lines(configured), lines(is));
    if configured == is {
        String::new()
    } else {
        format!("the file has {:?} in place of {:?}", &is - &configured, &configured - &is)
    }
}
