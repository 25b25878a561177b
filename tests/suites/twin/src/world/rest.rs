//! Skips the time in which the world is at rest.
//!
//! A second in which no guest changes is followed by equal ones, until the next round of pvestatd or until something is
//! scheduled. So after such a round, the clock can jump. Only the statistics have a time, and the last seconds before the
//! scheduled one renew them.

use super::{Place, Vm, World};
use crate::day::END;

/// The seconds without a change that include a whole round of pvestatd.
const RESTS_AFTER: u32 = 12;
/// The seconds in which a guest measures, and QEMU polls that.
const RENEWS: u32 = 4;

/// The values of a guest from which its next second follows.
pub(super) type Shape = [i64; 6];

impl Vm<'_> {
    fn shape(&self) -> Shape {
        match (&self.qemu, &self.container) {
            (Some(qemu), _) => [
                qemu.memory,
                qemu.target + qemu.virtio_mem.map_or(0, |device| device.requested),
                qemu.usable(self.guest),
                qemu.used,
                qemu.cache,
                qemu.resident,
            ],
            (_, Some(container)) => [
                container.limit,
                container.soft_limit,
                container.programs.size(),
                container.cache,
                container.squeezed_at.map_or(0, i64::from),
                container.hard_limit,
            ],
            _ => Shape::default(),
        }
    }

    /// The seconds at which the guest changes by itself.
    fn schedule(&self) -> impl Iterator<Item = u32> {
        let programs = self.programs();
        let leaves_at = match self.place {
            Place::Leaving { until } => Some(until),
            _ => None,
        };
        let rise_ends = programs.and_then(|programs| Some(programs.rise?.end()));
        let reads_end = programs.and_then(|programs| Some(programs.reads?.end()));
        let busy_until = programs.map(|programs| programs.busy_until);
        [self.starts_at, self.stops_at, leaves_at, rise_ends, reads_end, busy_until]
            .into_iter()
            .flatten()
    }
}

impl World<'_> {
    pub(super) fn note_movement(&mut self) {
        for vm in &mut self.vms {
            let shape = vm.shape();
            if shape != vm.shape {
                (vm.shape, self.moved) = (shape, self.now);
            }
        }
    }

    /// If the world is at rest, sets the clock to shortly before the second `until`, or before the next one in which
    /// anything happens.
    pub(crate) fn skip_rest(&mut self, until: u32) {
        let now = self.now;
        let rests = |world: &Self| now >= world.moved.max(world.stirred) + RESTS_AFTER;
        if until <= now + RENEWS || !rests(self) {
            return;
        }
        // The agent can have changed a guest since the last step.
        self.note_movement();
        if !rests(self) {
            return;
        }
        let event = self.day.events.get(self.happened).map(|event| event.at);
        let next =
            [self.day.caches_fill_at, self.shuts_down_until, self.up_at, self.jobs_until, END]
                .into_iter()
                .chain(event)
                .chain(self.troubles.iter().map(|(_, until)| *until))
                .chain(self.vms.iter().flat_map(Vm::schedule))
                .filter(|at| *at > now)
                .fold(until, u32::min);
        self.now = now.max(next - RENEWS);
    }
}
