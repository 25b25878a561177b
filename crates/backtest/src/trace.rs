//! Reads a trace: a file with the need of a VM, in the agent's own form or as another tool exports it.
//!
//! ```text
//! # step_s=60 max_cores=16 max_memory_mib=32768
//! time_s,cpu_cores,memory_mib
//! 0,0.988,27346
//! 60,2.370,29309
//! ```
//!
//! The steps: `encoding` makes text of the bytes. The reader of the format (`table`, `json`, `sar`, `zabbix`) finds rows, and
//! `section` finds their cells. The `collector` keeps the values of the columns that `names` or the options select.
//! `assemble` applies units, sizes and the step, and makes a note of each assumption.

mod assemble;
mod collector;
mod encoding;
mod error;
mod json;
mod names;
mod number;
mod options;
mod preamble;
mod sar;
mod section;
mod table;
mod time;
mod unit;
mod zabbix;

use std::time::Duration;

use vm_autoscale_model::{Cores, Mib, Moment, milliseconds};

use collector::Collector;
pub use encoding::contents;
pub use error::{Place, TraceError};
pub use options::{DateOrder, DecimalMark, Options};
use preamble::Preamble;
pub use unit::{TimeUnit, Unit};

/// The largest file: three months with a line for each second.
const LARGEST_FILE_MIB: u64 = 256;
/// The most values, of all columns that are read: CPU and memory for each second of three months. With this limit and
/// that of the file, a backtest needs less than 1 GiB.
const MOST_MILLION_VALUES: usize = 16;
/// The largest row of a table, or entry of a list in JSON.
const LARGEST_ROW_MIB: u64 = 1;
/// The longest time span: three years. The time of a backtest grows with the span, not with the number of lines.
const LONGEST_DAYS: i64 = 1100;
const DAY_MS: i64 = 86_400_000;
/// The number of lines at the beginning of a file that can have titles and comments.
const HEAD_LINES: usize = 100;

/// The need of a VM over time.
#[derive(Debug, Clone, PartialEq)]
pub struct Trace {
    /// The name in the report: the name of the file, or the number of the VM.
    pub name: String,
    /// The start. If the file does not count seconds since 1970, only the differences are meaningful.
    pub begin: Moment,
    pub max_cores: Cores,
    /// The maximum memory, if the trace has memory.
    pub max_memory: Option<Mib>,
    /// The needed cores.
    pub cpu: Demand,
    /// The needed mebibytes, if the trace has memory.
    pub memory: Option<Demand>,
}

/// The need of one resource over time, piecewise constant.
#[derive(Debug, Clone, PartialEq)]
pub struct Demand {
    /// The start of each piece, in milliseconds since the start of the trace.
    starts: Vec<i64>,
    /// The end of each piece: the start of the next piece, or earlier if data is missing.
    ends: Vec<i64>,
    /// The need in each piece, in cores or mebibytes.
    values: Vec<f64>,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Piece {
    /// The start, in milliseconds since the start of the trace.
    pub start: i64,
    pub end: i64,
    /// The need, in cores or mebibytes.
    pub value: f64,
}

impl Demand {
    /// The need in `points`, pairs of a time in milliseconds and an amount. The last amount lasts for `last`.
    ///
    /// `None` if `points` is empty, if times do not rise, or if an amount is negative or not a number.
    pub fn new(points: &[(i64, f64)], last: Duration) -> Option<Self> {
        let origin = points.first()?.0;
        let rising = points.windows(2).all(|pair| pair[0].0 < pair[1].0);
        let sound = points.iter().all(|(_, value)| value.is_finite() && *value >= 0.0);
        let last_ms = i64::try_from(last.as_millis()).ok()?;
        if !rising || !sound || last_ms == 0 {
            return None;
        }
        let starts: Vec<i64> = points.iter().map(|(at, _)| at - origin).collect();
        let end = starts.last()? + last_ms;
        Some(Self {
            ends: starts.iter().skip(1).copied().chain([end]).collect(),
            values: points.iter().map(|(_, value)| *value).collect(),
            starts,
        })
    }

    /// Limits each piece to the length `longest`. The rest is unknown.
    pub fn known_for(mut self, longest: Duration) -> Self {
        let longest = milliseconds(longest);
        for (start, end) in self.starts.iter().zip(&mut self.ends) {
            *end = (*end).min(start.saturating_add(longest));
        }
        self
    }

    /// The end, in milliseconds since the start.
    pub fn end(&self) -> i64 {
        self.ends.last().copied().unwrap_or(0)
    }

    /// The milliseconds without data.
    pub fn unknown(&self) -> i64 {
        self.end() - self.pieces().map(|piece| piece.end - piece.start).sum::<i64>()
    }

    pub fn piece(&self, index: usize) -> Option<Piece> {
        Some(Piece {
            start: *self.starts.get(index)?,
            end: *self.ends.get(index)?,
            value: self.values[index],
        })
    }

    /// All pieces in time order.
    pub fn pieces(&self) -> impl Iterator<Item = Piece> + '_ {
        (0..self.values.len()).filter_map(|index| self.piece(index))
    }

    /// The pieces that end after `time`, in time order.
    pub(super) fn pieces_after(&self, time: i64) -> impl Iterator<Item = Piece> + '_ {
        let first = self.ends.partition_point(|end| *end <= time);
        (first..).map_while(|index| self.piece(index))
    }

    pub fn peak(&self) -> f64 {
        self.values.iter().copied().fold(0.0, f64::max)
    }
}

impl Trace {
    /// Parses a text that needs no options, and drops the notes.
    pub fn parse(name: &str, text: &str) -> Result<Self, TraceError> {
        Self::read(name, text.as_bytes(), &Options::default()).map(|(trace, _)| trace)
    }

    /// The trace in the contents of a file, and a note for each assumption. Each note follows the name of the trace.
    pub fn read(
        name: &str,
        bytes: impl Into<Vec<u8>>,
        options: &Options,
    ) -> Result<(Self, Vec<String>), TraceError> {
        let text = encoding::decode(&bytes.into())?;
        let preamble = Preamble::parse(&text)?;
        let mut collector = Collector::new(options);
        collect(&text, &mut collector)?;
        // A later row can show how an earlier number or date is meant.
        if collector.has_skipped_cells() {
            collector = collector.with_settled_notation()?;
            collect(&text, &mut collector)?;
        }
        drop(text);
        assemble::trace(name, collector, &preamble)
    }
}

/// Passes the values in `text` to `collector`, with the reader of its format.
fn collect(text: &str, collector: &mut Collector) -> Result<(), TraceError> {
    if json::matches(text) {
        json::read(text, collector)
    } else if sar::matches(text) {
        sar::read(text, collector)
    } else if zabbix::matches(text) {
        zabbix::read(text, collector)
    } else {
        table::read(text, collector)
    }
}

#[cfg(test)]
mod tests;
