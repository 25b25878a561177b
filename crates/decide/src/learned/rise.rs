//! Follows a use of memory from reading to reading, and measures the speed of its rise.
//!
//! The speed is what the value has risen in the last second, however close the readings are. Dividing by a shorter time would turn a
//! program that takes 100 MiB at once into one that takes gibibytes a second. So the lead of a fast rise builds up with what the program
//! has really taken, and each [visit](vm_autoscale_schedule::visits) adds to it.

use std::time::Duration;

use crate::tuning::TUNING;
use vm_autoscale_model::{Moment, Size};
use vm_autoscale_schedule::ticks::SHORT_INTERVAL;

/// The need of a guest, or the used memory of the node.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) struct Rise {
    /// The last reading with its time, and the time of the one before it.
    last: Option<(Size, Moment)>,
    read_before: Option<Moment>,
    /// The reading that has ended the last interval of a second or more, and the speed in that interval in MiB a second.
    interval_end: Option<(Size, Moment)>,
    interval_speed: Size,
    /// The speed that counts as a rise.
    speed: Size,
    /// The reading from which small steps are added up, and the last time at which they made a rise.
    base: Option<(Size, Moment)>,
    rose: Option<Moment>,
}

impl Rise {
    /// Adds the `value` of the time `read`. Returns the amount by which it has risen.
    pub(crate) fn record(&mut self, value: Size, read: Moment) -> Size {
        let (before, at) = self.last.unwrap_or((value, read));
        if self.last.is_some() && at == read {
            return Size::ZERO;
        }
        let step = (value - before).max(Size::ZERO);
        self.record_speed(value, read);
        let is_recent = |(base, since): &(Size, Moment)| {
            *base <= before && read.since(*since) <= TUNING.rise_lasts
        };
        let base = self.base.filter(is_recent).unwrap_or((before, at));
        if value - base.0 >= TUNING.small_step.into() {
            self.base = None;
            self.rose = Some(read);
        } else if before - value >= TUNING.small_step.into() {
            self.base = None;
            self.rose = None;
        } else {
            self.base = Some(base);
        }
        self.read_before = self.last.map(|(_, at)| at);
        self.last = Some((value, read));
        step
    }

    fn record_speed(&mut self, value: Size, read: Moment) {
        // An interval that ends in the future comes from a clock that was set back.
        self.interval_end.take_if(|(_, at)| *at > read);
        let (from, since) = *self.interval_end.get_or_insert((value, read));
        let span = read.since(since);
        let earlier = self.interval_speed;
        let mut risen = value - from;
        if span < SHORT_INTERVAL {
            // The rest of the last second lies in the previous interval.
            risen += earlier * (1.0 - span.as_secs_f64());
        }
        let speed = risen.max(Size::ZERO) / span.as_secs_f64().max(1.0);
        self.speed = if risen < TUNING.small_step.into() { speed.min(earlier) } else { speed };
        if span >= SHORT_INTERVAL {
            self.interval_end = Some((value, read));
            self.interval_speed = speed;
        }
    }

    /// Whether the value is rising at `now`, also if it does so slowly or in steps.
    pub(crate) fn goes_on(&self, now: Moment) -> bool {
        self.rose.is_some_and(|at| at <= now && now.since(at) <= TUNING.rise_lasts)
    }

    /// The speed in MiB a second.
    pub(crate) fn speed(&self) -> Size {
        self.speed
    }

    /// The memory that the rise takes within `time`, if it goes on.
    pub(crate) fn within(&self, time: Duration) -> Size {
        self.speed.min(TUNING.fastest_rise.per_second()) * time.as_secs_f64()
    }

    /// The memory that the rise takes before the agent can react.
    pub(crate) fn lead(&self) -> Size {
        self.within(TUNING.lead)
    }

    /// The time of the last reading before the one of `read`.
    pub(crate) fn read_before(&self, read: Moment) -> Moment {
        let last = self.last.map(|(_, at)| at).filter(|at| *at != read);
        last.or(self.read_before).unwrap_or(read)
    }
}
