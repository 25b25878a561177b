//! The tables of samples: a row of each covers a longer span than one of the table before.

use std::ops::Range;

pub(crate) const DAY: i64 = 86_400;
/// Rows of this many seconds are written together. Each write changes a page for every VM, however few rows it adds.
const TOGETHER: i64 = 6 * 3600;

/// A table of samples.
#[derive(Debug)]
pub(crate) struct Level {
    pub(crate) table: &'static str,
    /// The length of the span of a row, in seconds.
    pub(crate) step: i64,
    /// The number of seconds for which rows are kept; `None` means for ever.
    pub(crate) keep: Option<i64>,
    /// The part of a query that selects the finer rows for one row of this table, sorted by VM.
    pub(crate) parts: &'static str,
}

/// The tables, from fine to coarse. The key of `minute` starts with the time, because the agent then writes only a
/// thirteenth of the data. The keys of the others start with the VM, because queries read weeks of one VM.
pub(crate) const LEVELS: [Level; 4] = [
    Level { table: "minute", step: 60, keep: Some(2 * DAY), parts: "" },
    // The policy also learns the daily peaks by quarters of an hour.
    Level {
        table: "quarter",
        step: 900,
        keep: Some(35 * DAY),
        parts: "minute WHERE t >= ?1 AND t < ?2 ORDER BY guest",
    },
    Level { table: "hour", step: 3600, keep: Some(400 * DAY), parts: BY_GUEST },
    Level { table: "day", step: DAY, keep: None, parts: BY_GUEST },
];
const BY_GUEST: &str = "guest CROSS JOIN quarter ON quarter.guest = guest.id WHERE t >= ?1 AND t < ?2 ORDER BY guest.id";

impl Level {
    /// The start of the row that contains the second `t`.
    pub(crate) fn start(&self, t: i64) -> i64 {
        t - t.rem_euclid(self.step)
    }

    /// The time span around the second `t` whose rows are written together, when it has ended.
    pub(crate) fn batch_span(&self, t: i64) -> Range<i64> {
        let length = self.step.max(TOGETHER);
        let start = t - t.rem_euclid(length);
        start..start + length
    }

    /// The columns of a [`Row`](super::Row), in the order of [`row`](super::row). For a minute, the busiest minute is
    /// its mean.
    pub(crate) fn columns(&self) -> &'static str {
        match self.step {
            60 => {
                "cpu_s, cpu, cpu / cpu_s, cpu_peak, cpu_has, mem_s, mem, mem / mem_s, mem_peak, mem_has, throttled"
            }
            _ => {
                "cpu_s, cpu, cpu_busy, cpu_peak, cpu_has, mem_s, mem, mem_busy, mem_peak, mem_has, throttled"
            }
        }
    }
}
