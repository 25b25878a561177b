//! The highest value of any recent time span.

use std::collections::VecDeque;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use vm_autoscale_model::{Moment, Size};

/// Each value that no later value has reached, with its last time; oldest and largest first.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Peaks(VecDeque<(Moment, Size)>);

impl Peaks {
    /// Adds `value`. It counts as a repetition of earlier peaks that are larger by at most the factor `merged`.
    pub(super) fn add(&mut self, now: Moment, value: Size, merged: f64) {
        let mut peak = value;
        while let Some((_, last)) = self.0.pop_back_if(|(_, last)| *last <= value * merged) {
            peak = peak.max(last);
        }
        self.0.push_back((now, peak));
    }

    /// Removes the peaks that are older than `span`, or in the future because the clock was set back.
    pub(super) fn remove_older_than(&mut self, now: Moment, span: Duration) {
        while self.0.pop_back_if(|(at, _)| *at > now).is_some() {}
        while self.0.pop_front_if(|(at, _)| *at < now - span).is_some() {}
    }

    /// The highest value from `start` on; zero if there is none.
    pub(super) fn highest_since(&self, start: Moment) -> Size {
        let before = self.0.partition_point(|(at, _)| *at < start);
        self.0.get(before).map_or(Size::ZERO, |(_, peak)| *peak)
    }

    /// The peaks, oldest and largest first.
    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = (Moment, Size)> {
        self.0.iter().copied()
    }
}
