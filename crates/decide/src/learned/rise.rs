//! Follows a use of memory from reading to reading, and says how much further its rise can be expected to go.
//!
//! The expectation grows with the rise itself. Extending its first reading over a fixed time would take a job of 300 MiB for many
//! gibibytes.

use crate::tuning::{
    FAST_RISE_COUNTS, KEEPS_PACE, RISE_GOES_ON, SLOW_RISE_COUNTS, SMALL_JOB, SMALL_JOB_RECURS,
    SMALL_STEP,
};
use vm_autoscale_model::{Moment, Size};

/// The need of a guest, or the used memory of the node.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) struct Rise {
    /// The last reading with its time, and the time of the one before it.
    last: Option<(Size, Moment)>,
    read_before: Option<Moment>,
    /// The speed of the last step in MiB a second, and the part of it that counts as a rise.
    step_speed: Size,
    speed: Size,
    /// The part of the rise that counts for the expectation.
    risen: Size,
    /// The size of the last small job, and its end.
    small_job: Option<(Size, Moment)>,
}

impl Rise {
    /// Adds the `value` of the time `read`.
    pub(crate) fn record(&mut self, value: Size, read: Moment) {
        let (before, at) = self.last.unwrap_or((value, read));
        if self.last.is_some() && at == read {
            return;
        }
        let small = Size::from(SMALL_STEP);
        let step = (value - before).max(Size::ZERO);
        let step_speed = step / read.since(at).as_secs_f64().max(1.0);
        let speed = if step < small {
            step_speed.min(self.step_speed)
        } else {
            step_speed
        };

        self.small_job
            .take_if(|(_, end)| *end > read || read.since(*end) > SMALL_JOB_RECURS);
        if self.speed.0 > KEEPS_PACE && speed < small && self.risen + step <= SMALL_JOB.into() {
            let known = self.small_job.map_or(Size::ZERO, |(size, _)| size);
            self.small_job = Some((known.max(self.risen + step), read));
        }
        let counts = if speed.0 > KEEPS_PACE {
            FAST_RISE_COUNTS
        } else {
            SLOW_RISE_COUNTS
        };
        self.risen = (self.risen + step).min(speed * counts);
        self.speed = speed;
        self.step_speed = step_speed;
        self.read_before = self.last.map(|(_, at)| at);
        self.last = Some((value, read));
    }

    /// The speed in MiB a second.
    pub(crate) fn speed(&self) -> Size {
        self.speed
    }

    /// The further memory that the rise is expected to take.
    pub(crate) fn ahead(&self) -> Size {
        let usual = self.small_job.map_or(Size::ZERO, |(size, _)| {
            (size + SMALL_STEP.into()).min(SMALL_JOB.into())
        });
        if self.speed.0 > KEEPS_PACE && self.risen <= usual {
            Size::ZERO
        } else {
            self.risen * RISE_GOES_ON
        }
    }

    /// The time of the last reading before the one of `read`.
    pub(crate) fn read_before(&self, read: Moment) -> Moment {
        let last = self.last.map(|(_, at)| at).filter(|at| *at != read);
        last.or(self.read_before).unwrap_or(read)
    }
}
