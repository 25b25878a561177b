//! Parts of a second. The world moves in whole seconds, but a visit of the agent and a plug take milliseconds. So a VM whose program rises
//! can run ahead in slices, and its next step simulates only the rest of that second.

use std::time::Duration;

use vm_autoscale_model::Moment;

use super::{World, moment};

/// The milliseconds of one slice.
pub(crate) const SLICE: u32 = 25;
/// The milliseconds until a busy guest answers QEMU, in steps of a twentieth of all cases. A Debian 12 in emulation that was running out
/// of memory took 35 ms in the median, 74 ms in nine of ten cases, and 165 ms at most.
const ANSWERS_AFTER: [u32; 20] =
    [35, 16, 52, 24, 74, 32, 20, 165, 28, 44, 12, 60, 30, 40, 22, 118, 26, 48, 34, 66];

/// The delay of the guest's answer to its request with this `number`.
pub(crate) fn answer_delay(number: u32) -> u32 {
    ANSWERS_AFTER[number as usize % ANSWERS_AFTER.len()]
}

/// A part of a second, in milliseconds.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Part {
    pub(super) from: u32,
    pub(super) to: u32,
}

impl Part {
    pub(super) const WHOLE: Self = Self { from: 0, to: 1000 };

    /// What moves in this part at `speed` a second. The parts of a second add up to it exactly.
    pub(super) fn of(self, speed: i64) -> i64 {
        speed * i64::from(self.to) / 1000 - speed * i64::from(self.from) / 1000
    }
}

impl World<'_> {
    /// The present time, with the part of the next second that has passed.
    pub(crate) fn moment(&self) -> Moment {
        moment(self.now) + Duration::from_millis(self.ahead.into())
    }

    /// The same as a span since midnight.
    pub(crate) fn elapsed(&self) -> Duration {
        self.moment().since(moment(0))
    }

    /// Lets a slice pass. Only the VMs with these `ids` move.
    pub(crate) fn run_ahead(&mut self, ids: &[u32]) {
        self.ahead += SLICE;
        let load = self.load(self.now + 1);
        for index in 0..self.vms.len() {
            if ids.contains(&self.vms[index].guest.id) {
                self.step_guest(index, load, self.now + 1, self.ahead);
            }
        }
    }
}
