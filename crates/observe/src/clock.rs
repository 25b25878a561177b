//! The monotonic clock of the agent. The age of a reading must not change when the node's clock is set.

use std::time::{Duration, Instant};

use vm_autoscale_host::clock;
use vm_autoscale_model::{Moment, Reading, VmView};

/// The deviation in milliseconds at which the node's clock counts as set.
const SET: i64 = 500;

/// A monotonic clock. It starts with the observer, at the time of the node's clock.
#[derive(Debug, Clone, Copy)]
pub(super) struct OwnClock {
    began: Instant,
    began_at: Moment,
    /// The difference between the node's clock and this one, in milliseconds.
    ahead: i64,
    /// The value of `ahead` at the last call of [`Self::take_advance`].
    reported: i64,
}

/// One point in time by both clocks.
#[derive(Debug, Clone, Copy)]
pub(super) struct TimePoint {
    /// The time since the observer began.
    pub(super) at: Duration,
    /// The time by the agent's clock.
    pub(super) own: Moment,
    /// The time by the node's clock.
    pub(super) now: Moment,
    /// See [`OwnClock::ahead`].
    ahead: i64,
}

impl OwnClock {
    pub(super) fn start() -> Self {
        Self { began: Instant::now(), began_at: clock::now(), ahead: 0, reported: 0 }
    }

    /// The time since the observer began.
    pub(super) fn elapsed(&self) -> Duration {
        self.began.elapsed()
    }

    /// The time by which the node's clock was set forward since the last call.
    pub(super) fn take_advance(&mut self) -> Duration {
        let before = std::mem::replace(&mut self.reported, self.ahead);
        Duration::from_millis(self.ahead.saturating_sub(before).try_into().unwrap_or(0))
    }

    pub(super) fn now(&mut self) -> TimePoint {
        let at = self.began.elapsed();
        self.now_at(at, clock::now())
    }

    fn now_at(&mut self, at: Duration, node: Moment) -> TimePoint {
        let own = self.began_at + at;
        let ahead = node.as_millis().saturating_sub(own.as_millis());
        // While the node's clock is not set, the same reading has the same time in each tick.
        if (ahead - self.ahead).abs() > SET {
            self.ahead = ahead;
        }
        TimePoint { at, own, now: shifted(own, self.ahead), ahead: self.ahead }
    }
}

impl TimePoint {
    /// The time `at` after the start of the observer, by the agent's clock.
    pub(super) fn own_time(self, at: Duration) -> Moment {
        self.own - self.at.saturating_sub(at)
    }

    /// Converts the times of the readings in `view` from the agent's clock to the node's clock. Their ages stay the
    /// same.
    pub(super) fn stamp(self, view: &mut VmView) {
        self.shift(&mut view.uptime);
        self.shift(&mut view.cpu.vcpus);
        self.shift(&mut view.cpu.limit);
        self.shift(&mut view.cpu.usage);
        self.shift(&mut view.memory.total);
        self.shift(&mut view.memory.balloon.actual);
        self.shift(&mut view.memory.resident);
        self.shift(&mut view.memory.touched);
        self.shift(&mut view.memory.need);
    }

    fn shift<T>(self, reading: &mut Reading<T>) {
        if let Reading::Known { at, .. } = reading {
            *at = shifted(*at, self.ahead);
        }
    }
}

fn shifted(at: Moment, by: i64) -> Moment {
    Moment::from_millis(at.as_millis().saturating_add(by))
}

#[cfg(test)]
mod tests {
    use super::*;
    use vm_autoscale_model::Source;

    #[test]
    fn a_reading_is_as_old_as_it_is_whatever_the_nodes_clock_says() {
        let mut clock = OwnClock::start();
        let start = clock.began_at;
        let second = Duration::from_secs;
        let mut reading =
            Reading::known(1, clock.now_at(second(10), start + second(10)).own, Source::Qemu);
        // The node's clock loses some milliseconds, then an hour, then it gains a day.
        for (at, node) in [
            (13, start + second(13) - Duration::from_millis(40)),
            (20, start - second(3600)),
            (30, start + second(86_400)),
        ] {
            let point = clock.now_at(second(at), node);
            let mut seen = reading.clone();
            point.shift(&mut seen);
            assert_eq!(seen.age(point.now), Some(second(at - 10)));
        }
        reading = Reading::unknown("not asked");
        clock.now_at(second(31), start).shift(&mut reading);
        assert!(reading.value().is_none());
    }
}
