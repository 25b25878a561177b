//! Says how much further the used memory of the node can be expected to rise.
//!
//! A balloon needs many seconds to free memory, so this looks further ahead than the lead of a guest. The expectation grows with the
//! rise itself: one step of the usage must not make the agent take memory that guests use.

use super::Rise;
use crate::tuning::TUNING;
use vm_autoscale_model::{Moment, Size};

#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) struct NodeUsage {
    rise: Rise,
    /// The part of the rise that counts for the expectation.
    risen: Size,
}

impl NodeUsage {
    /// Adds the memory that was `used` at the time `read`.
    pub(crate) fn record(&mut self, used: Size, read: Moment) {
        let step = self.rise.record(used, read);
        let speed = self.rise.speed();
        let recent = if speed > TUNING.balloon_frees.per_second() {
            TUNING.fast_usage_counts
        } else {
            TUNING.slow_usage_counts
        };
        self.risen = (self.risen + step).min(speed * recent.as_secs_f64());
    }

    /// See [`Rise::read_before`].
    pub(crate) fn read_before(&self, read: Moment) -> Moment {
        self.rise.read_before(read)
    }

    /// The memory that the rise takes before a balloon can react.
    pub(crate) fn lead(&self) -> Size {
        self.rise.lead()
    }

    /// The further memory that the rise is expected to take.
    pub(crate) fn ahead(&self) -> Size {
        self.risen * TUNING.usage_goes_on
    }
}
