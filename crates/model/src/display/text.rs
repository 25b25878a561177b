//! Durations, times and plurals.

use std::fmt;
use std::time::Duration;

use crate::Moment;

impl fmt::Display for Moment {
    /// `2026-11-24 11:20:10`, by the node's clock.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match jiff::Timestamp::from_millisecond(self.as_millis()) {
            Ok(time) => write!(
                f,
                "{}",
                jiff::tz::TimeZone::system().to_datetime(time).strftime("%Y-%m-%d %H:%M:%S")
            ),
            Err(_) => f.write_str(&self.rfc3339()),
        }
    }
}

/// A duration in the largest unit that keeps it readable: `340 ms`, `1.2 s`, `5 min`, `3 h`.
pub fn span(span: Duration) -> String {
    match span.as_secs_f64() {
        s if s < 0.9995 => format!("{:.0} ms", s * 1000.0),
        s if s < 10.0 => format!("{s:.1} s"),
        s if s < 120.0 => format!("{s:.0} s"),
        s if s < 7200.0 => format!("{:.0} min", s / 60.0),
        s => format!("{:.0} h", s / 3600.0),
    }
}

/// The time from `now` to `until` in whole seconds, at least one second.
pub fn remaining(until: Moment, now: Moment) -> String {
    let seconds = until.since(now).as_millis().div_ceil(1000).max(1);
    span(Duration::from_secs(u64::try_from(seconds).unwrap_or(u64::MAX)))
}

/// A number of things: `1 VM`, `2 VMs`.
pub fn counted(number: impl fmt::Display, what: &str) -> String {
    let number = number.to_string();
    let plural = if number == "1" { "" } else { "s" };
    format!("{number} {what}{plural}")
}
