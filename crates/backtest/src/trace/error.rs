//! The reasons why a file gives no trace.

use std::fmt;

use vm_autoscale_model::{Resource, sanitize};

use super::{LARGEST_FILE_MIB, LARGEST_ROW_MIB, LONGEST_DAYS, MOST_MILLION_VALUES, Unit};

/// The place of a value in a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Place {
    /// A line, from 1.
    Line(u32),
    /// An entry of the lists in JSON, from 1.
    Entry(u32),
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Line(line) => write!(f, "line {line}"),
            Self::Entry(entry) => write!(f, "entry {entry}"),
        }
    }
}

/// The reason why a trace cannot be read. Each message follows the name of the file.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum TraceError {
    #[error("{0}")]
    Io(String),
    #[error("larger than {LARGEST_FILE_MIB} MiB; split the trace")]
    FileTooLarge,
    #[error(
        "{0}: the trace has more than {MOST_MILLION_VALUES} million values; split it, or export it with a longer step"
    )]
    TooManyValues(Place),
    #[error(
        "{0}: longer than {LARGEST_ROW_MIB} MiB; is a quote not closed, or is the file no trace?"
    )]
    RowTooLarge(Place),
    #[error(
        "{0}: the trace is longer than {LONGEST_DAYS} days; split it, or check that all times have the same origin and the right \
         unit (--time-unit)"
    )]
    TooLong(Place),
    #[error(
        "not text in UTF-8; unpack an archive, save a spreadsheet as CSV in UTF-8, or convert a file of sysstat with `sadf -d`"
    )]
    NotText,
    #[error("the file is empty")]
    EmptyFile,
    #[error("not valid JSON: {0}")]
    Json(String),
    #[error("{0}: the entries have more than {1} different keys; is the file a trace?")]
    TooManyKeys(Place, usize),
    #[error("the file has the error of a query instead of values: {}", sanitize(.0, 200))]
    FailedQuery(String),
    #[error("{place}: {key} must be {expected}, got {}", quoted(got))]
    Preamble { place: Place, key: &'static str, expected: String, got: String },
    #[error(
        "found no column of times; add a header such as \"time_s,cpu_cores,memory_mib\", or give the name or number of the \
         column with --time-column"
    )]
    NoTimeColumn,
    #[error("found no column for {}; choose one with --{}-column: {}", noun(*resource), word(*resource), listed(names))]
    NoColumn { resource: Resource, names: Vec<String> },
    #[error("several columns can be {}; choose one with --{}-column: {}", noun(*resource), word(*resource), listed(names))]
    SeveralColumns { resource: Resource, names: Vec<String> },
    #[error(
        "{place}: the file has the guests {}; a trace has one guest, so split the file",
        listed(names)
    )]
    SeveralGuests { place: Place, names: [String; 2] },
    #[error("{0}: a quote is not closed")]
    OpenQuote(Place),
    #[error("{place}: expected {expected} fields, got {got}")]
    Fields { place: Place, expected: usize, got: usize },
    #[error("{place}: {} must be a number of 0 or more, got {}", sanitize(column, 80), quoted(got))]
    Number { place: Place, column: String, got: String },
    #[error(
        "{place}: {} can have decimals or thousands; give --decimal-mark point or comma",
        quoted(got)
    )]
    DecimalMark { place: Place, got: String },
    #[error(
        "{place}: expected a time such as 1798722000, 2026-12-31 13:00:00 or 2026-12-31T13:00:00+01:00, got {}",
        quoted(got)
    )]
    Time { place: Place, got: String },
    #[error(
        "{place}: the unit of the time {} is not clear; give --time-unit, such as s or ms",
        quoted(got)
    )]
    TimeUnit { place: Place, got: String },
    #[error(
        "{place}: {} can begin with the day or the month; give --date-order dmy or mdy",
        quoted(got)
    )]
    DateOrder { place: Place, got: String },
    #[error(
        "{place}: the clocks of the time zone skip {}; give the zone of the file with --time-zone",
        quoted(got)
    )]
    SkippedTime { place: Place, got: String },
    #[error(
        "{second} has the time of {first}, but another value of {}; a trace has one guest, and its times must not be rounded",
        quoted(column)
    )]
    SameTime { first: Place, second: Place, column: String },
    #[error("the unit of {} is not clear; give --{}-unit: {}", quoted(column), word(*resource), Unit::names(*resource).join(", "))]
    Unit { resource: Resource, column: String },
    #[error("the file does not have the size of the guest; give {}", size_option(*.0))]
    Size(Resource),
    #[error("one time does not show how long a value lasts; give --step")]
    Step,
    #[error("{place}: {excess}")]
    AboveCeiling { place: Place, excess: String },
    #[error("the file has no values for CPU")]
    Empty,
}

/// A text of the file, for a message.
pub(super) fn quoted(text: &str) -> String {
    format!("\"{}\"", sanitize(text, 100))
}

/// The first few of `names`.
fn listed(names: &[String]) -> String {
    const SHOWN: usize = 12;
    let mut shown: Vec<String> = names.iter().take(SHOWN).map(|name| quoted(name)).collect();
    if names.len() > SHOWN {
        shown.push("…".to_owned());
    }
    shown.join(", ")
}

/// The resource in a sentence.
pub(super) fn noun(resource: Resource) -> &'static str {
    match resource {
        Resource::Cpu => "CPU",
        Resource::Memory => "memory",
    }
}

/// The resource in the name of an option.
pub(super) fn word(resource: Resource) -> &'static str {
    match resource {
        Resource::Cpu => "cpu",
        Resource::Memory => "memory",
    }
}

fn size_option(resource: Resource) -> &'static str {
    match resource {
        Resource::Cpu => "its cores with --max-cores",
        Resource::Memory => "its memory with --max-memory, or --memory-column none",
    }
}
