//! Adds up the memory that guests hold above both their configured size and the highest need that they have had that day.

use std::collections::BTreeMap;

use super::Judge;
use crate::day::END;
use crate::world::World;

#[derive(Debug, Default)]
pub(super) struct Excess {
    peaks: BTreeMap<u32, i64>,
    /// The sum of all guests in MiB, and the second from which they hold it.
    held: i64,
    since: u32,
}

impl Judge {
    /// Counts the time since the last call, which can include seconds at rest that were skipped.
    pub(crate) fn count_excess(&mut self, world: &World<'_>) {
        let excess = &mut self.excess;
        let now = world.now.min(END);
        self.findings.excess += excess.held * i64::from(now - excess.since);
        excess.since = now;
        excess.held = 0;
        for vm in world.vms.iter().filter(|vm| vm.is_here() && vm.runs()) {
            let peak = excess.peaks.entry(vm.guest.id).or_default();
            *peak = vm.need().max(*peak);
            // The balloon of a booting VM is empty, so its target counts.
            let size = vm.qemu.as_ref().map(|qemu| qemu.target_size()).or(vm.usable());
            let configured = world.largest_size(vm);
            excess.held += (size.unwrap_or(0) - configured.max(*peak)).max(0);
        }
    }
}
