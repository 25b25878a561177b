//! The options of `backtest --trace` for files that are not clear by themselves.

use std::fmt::Display;
use std::ops::RangeInclusive;
use std::time::Duration;

use clap::builder::{NonEmptyStringValueParser, PossibleValuesParser, TypedValueParser};
use jiff::tz::TimeZone;

use crate::cli::times::span_from;
use vm_autoscale_backtest::trace::{DateOrder, DecimalMark, Options, TimeUnit, Unit};
use vm_autoscale_config::{CORES, MEMORY, Scalar};
use vm_autoscale_model::{Cores, Mib, Resource};

// Each option applies to all files.
#[derive(Debug, clap::Args)]
#[group(conflicts_with = "recorded")]
#[command(next_help_heading = "Reading traces")]
pub(super) struct TraceOptions {
    /// The cores of the guest, if the file does not state them; replaces the ceiling of the file
    #[arg(long, hide_short_help = true, value_name = "CORES", value_parser = |text: &str| within(text, CORES))]
    max_cores: Option<Cores>,
    /// The memory of the guest, such as 8GiB, if the file does not state it; replaces the ceiling of the file
    #[arg(long, hide_short_help = true, value_name = "SIZE", value_parser = |text: &str| within(text, MEMORY))]
    max_memory: Option<Mib>,
    /// The column or series of CPU: its name, or a part of it
    #[arg(long, hide_short_help = true, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    cpu_column: Option<String>,
    /// The column or series of memory: its name, or a part of it; none leaves memory out
    #[arg(long, hide_short_help = true, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    memory_column: Option<String>,
    /// The column of times: its name. In a file without a header, all columns are named by their numbers from 1
    #[arg(long, hide_short_help = true, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    time_column: Option<String>,
    /// The unit of CPU. 100 percent and the ratio 1 are the whole guest; 100 core-percent are one core
    #[arg(long, hide_short_help = true, value_name = "UNIT", ignore_case = true, value_parser = unit_of(Resource::Cpu))]
    cpu_unit: Option<Unit>,
    /// The unit of memory
    #[arg(long, hide_short_help = true, value_name = "UNIT", ignore_case = true, value_parser = unit_of(Resource::Memory))]
    memory_unit: Option<Unit>,
    /// The unit of times that are numbers
    #[arg(long, hide_short_help = true, value_enum, value_name = "UNIT")]
    time_unit: Option<TimeUnit>,
    /// The time between two samples, such as 60s. A longer time without a sample is left out
    #[arg(long, hide_short_help = true, value_name = "SPAN", value_parser = step)]
    step: Option<Duration>,
    /// The zone of dates without one, such as UTC or Europe/Berlin, instead of the zone of this machine
    #[arg(long, hide_short_help = true, value_name = "ZONE", value_parser = TimeZone::get)]
    time_zone: Option<TimeZone>,
    /// The order of a date such as 01/02/2026, if no other date of the file shows it
    #[arg(long, hide_short_help = true, value_enum, value_name = "ORDER")]
    date_order: Option<DateOrder>,
    /// The decimal mark in a number such as 1,234, if no other number of the file shows it
    #[arg(long, hide_short_help = true, value_enum, value_name = "MARK")]
    decimal_mark: Option<DecimalMark>,
}

impl From<&TraceOptions> for Options {
    fn from(args: &TraceOptions) -> Self {
        Self {
            time_column: args.time_column.clone(),
            cpu_column: args.cpu_column.clone(),
            memory_column: args.memory_column.clone(),
            time_unit: args.time_unit,
            cpu_unit: args.cpu_unit,
            memory_unit: args.memory_unit,
            max_cores: args.max_cores,
            max_memory: args.max_memory,
            step: args.step,
            time_zone: args.time_zone.clone(),
            date_order: args.date_order,
            decimal_mark: args.decimal_mark,
        }
    }
}

/// Parses a size in the notation of the configuration.
fn within<T: Scalar + PartialOrd + Display>(
    text: &str,
    range: RangeInclusive<T>,
) -> Result<T, String> {
    let size = T::read(text)
        .map_err(|hint| hint.unwrap_or_else(|| format!("expected {}", T::expected())))?;
    if range.contains(&size) {
        Ok(size)
    } else {
        Err(format!("expected {} to {}", range.start(), range.end()))
    }
}

fn step(text: &str) -> Result<Duration, String> {
    match span_from(text)? {
        step if step < Duration::from_millis(1) => Err("expected 1ms or more".to_owned()),
        step => Ok(step),
    }
}

fn unit_of(resource: Resource) -> impl TypedValueParser<Value = Unit> {
    PossibleValuesParser::new(Unit::names(resource))
        .try_map(move |name| Unit::named(resource, &name).ok_or("no such unit"))
}
