//! Says how much further the used memory of the node can be expected to rise.
//!
//! A balloon needs many seconds to free memory, so this looks further ahead than the lead of a guest. The expectation grows with the
//! rise itself: one step of the usage must not make the agent take memory that guests use.

use super::Rise;
use crate::tuning::{BALLOON_FREES, FAST_USAGE_COUNTS, SLOW_USAGE_COUNTS, USAGE_GOES_ON};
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
        let seconds = if speed.0 > BALLOON_FREES {
            FAST_USAGE_COUNTS
        } else {
            SLOW_USAGE_COUNTS
        };
        self.risen = (self.risen + step).min(speed * seconds);
    }

    /// The memory that the rise takes before a balloon can react.
    pub(crate) fn lead(&self) -> Size {
        self.rise.lead()
    }

    /// The further memory that the rise is expected to take.
    pub(crate) fn ahead(&self) -> Size {
        self.risen * USAGE_GOES_ON
    }
}
