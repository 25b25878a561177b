//! What the user says about a file that is not clear by itself.

use std::time::Duration;

use jiff::tz::TimeZone;

use vm_autoscale_model::{Cores, Mib};

use super::{TimeUnit, Unit};

/// Each option overrides what the file says, except for a unit in a cell and the zone in a time.
#[derive(Debug, Clone, Default)]
pub struct Options {
    /// The name of the column of times; or its number from 1, if the file has no header.
    pub time_column: Option<String>,
    /// The name of the column or series of CPU, or a part of it.
    pub cpu_column: Option<String>,
    /// The same for memory; `none` leaves memory out.
    pub memory_column: Option<String>,
    /// The unit of times that are numbers.
    pub time_unit: Option<TimeUnit>,
    pub cpu_unit: Option<Unit>,
    pub memory_unit: Option<Unit>,
    /// The ceiling of CPU.
    pub max_cores: Option<Cores>,
    /// The ceiling of memory.
    pub max_memory: Option<Mib>,
    /// The time for which a value lasts.
    pub step: Option<Duration>,
    /// The zone of dates without one; `None` is the zone of this machine.
    pub time_zone: Option<TimeZone>,
    /// The meaning of `01/02/2026`.
    pub date_order: Option<DateOrder>,
    /// The meaning of `1,234`.
    pub decimal_mark: Option<DecimalMark>,
}

impl Options {
    /// Whether the user asked to leave memory out.
    pub(super) fn omits_memory(&self) -> bool {
        self.memory_column.as_deref() == Some("none")
    }
}

/// The order of a date that ends with the year.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum DateOrder {
    /// 31/12/2026
    Dmy,
    /// 12/31/2026
    Mdy,
}

/// The character before the decimals of a number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum DecimalMark {
    /// 1,234.5
    Point,
    /// 1.234,5
    Comma,
}
