//! Warnings about faults that can come and go. Each is logged once an hour at most.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

/// The time for which a warning is not repeated.
const QUIET: Duration = Duration::from_secs(3600);

/// The warnings of the last hour.
#[derive(Debug, Default)]
pub struct HourlyWarnings(BTreeMap<String, Instant>);

impl HourlyWarnings {
    /// Logs the warning `line`, unless it was logged within the last hour.
    pub fn warn(&mut self, line: &str) {
        if self.is_new(line) {
            tracing::warn!("{line}");
        }
    }

    /// Whether `line` was not logged within the last hour. From now on, it counts as logged.
    pub fn is_new(&mut self, line: &str) -> bool {
        self.0.retain(|_, at| at.elapsed() < QUIET);
        let is_new = !self.0.contains_key(line);
        if is_new {
            self.0.insert(line.to_owned(), Instant::now());
        }
        is_new
    }
}

/// `line` without its digits. Failures that differ only in a duration or a process ID are then equal.
pub fn without_numbers(line: &str) -> String {
    line.replace(|c: char| c.is_ascii_digit(), "")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_fault_that_comes_and_goes_is_reported_once_an_hour() {
        let mut warnings = HourlyWarnings::default();
        let mut lines = 0;
        for _ in 0..150 {
            lines += usize::from(warnings.is_new("the disk is full"));
            tokio::time::advance(Duration::from_secs(60)).await;
        }
        assert_eq!(lines, 3);
        assert!(warnings.is_new("the disk is gone"));
    }
}
