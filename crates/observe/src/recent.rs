//! Counters of the last seconds.

use std::collections::VecDeque;
use std::time::Duration;

/// Counters with the time of their reading, oldest first.
#[derive(Debug, Clone)]
pub(super) struct RecentCounters<T> {
    span: Duration,
    readings: VecDeque<(Duration, T)>,
}

impl<T: Copy> RecentCounters<T> {
    /// Keeps the counters of at least the last `span`.
    pub(super) fn spanning(span: Duration) -> Self {
        Self { span, readings: VecDeque::new() }
    }

    /// Adds counters that were read at `at`, by a monotonic clock, and removes those that are too old.
    pub(super) fn push(&mut self, at: Duration, counters: T) {
        self.readings.push_back((at, counters));
        let is_old = |(then, _): &(Duration, T)| at.saturating_sub(*then) >= self.span;
        while self.readings.get(1).is_some_and(is_old) {
            self.readings.pop_front();
        }
    }

    /// Removes all counters and adds those that were read at `at`.
    pub(super) fn restart(&mut self, at: Duration, counters: T) {
        self.readings.clear();
        self.push(at, counters);
    }

    /// The oldest stored counters.
    pub(super) fn first(&self) -> Option<T> {
        self.readings.front().map(|(_, counters)| *counters)
    }
}
