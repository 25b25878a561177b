//! The guarantee for an ordinary day whose sizes fit, while the agent runs:
//!
//! 1. The node kills no guest.
//! 2. No guest loses a program within its configured size that it keeps without the agent. A reduced VM is held to the stated rates.
//! 3. No guest loses a program in memory that it already uses, if the present needs of all guests fit the node.

use super::Judge;
use super::cause::{CATCHES_UP, gives_memory, most_with_growth};
use crate::day::{OWN_USE, QEMU, Trouble, What};
use crate::world::{Victim, Vm, World};

/// The fastest rise that a reduced VM survives, in MiB a second (docs/figures.md).
const STATED_RATE: i64 = 1000;
/// The memory that stays free in a guest (docs/dev/memory.md).
const MARGIN: i64 = 512;

impl Judge {
    /// Whether the guarantee applies in this second.
    pub(super) fn guarantees(&self, world: &World<'_>) -> bool {
        let is_absent = self.is_recent(world, self.stopped.max(self.paused), CATCHES_UP);
        self.has_agent && world.day.is_ordinary() && !is_absent
    }
}

/// Whether `victim` has risen in a reduced VM with a range, faster than the stated rates or on an overloaded node.
pub(super) fn is_beyond_stated_rates(world: &World<'_>, vm: &Vm<'_>, victim: Victim) -> bool {
    let Victim::Rise { speed, .. } = victim else {
        return false;
    };
    gives_memory(vm) && (speed > STATED_RATE || world.has(Trouble::Overload))
}

/// Whether the present needs of all guests fit the node, if the guest `id` has this `need`.
pub(super) fn needs_fit(world: &World<'_>, id: u32, need: i64) -> bool {
    let of_guest = |vm: &Vm<'_>| {
        if vm.guest.id == id { QEMU + need + MARGIN } else { present_need(vm) }
    };
    OWN_USE + world.vms.iter().map(of_guest).sum::<i64>() <= most_with_growth(world)
}

/// A VM with a range needs its programs and its minimum. Any other VM needs its page cache too, because nobody may take that, and
/// its programs up to its configured size.
fn present_need(vm: &Vm<'_>) -> i64 {
    let rise = vm.programs().and_then(|programs| programs.rise);
    let programs = match rise.map(|rise| rise.what) {
        Some(What::Rise { mib, .. }) => vm.guest.need_at_rest() + mib,
        _ => vm.need(),
    };
    match &vm.qemu {
        None => programs,
        Some(qemu) if qemu.is_prelaunch => vm.resident(),
        Some(_) if gives_memory(vm) => QEMU + (programs + MARGIN).max(vm.configured_size / 2),
        Some(_) => vm.committed().max(QEMU + vm.configured_size.min(programs + MARGIN)),
    }
}
