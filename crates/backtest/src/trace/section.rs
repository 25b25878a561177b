//! Finds the time and the values in the rows below one header.

use std::collections::HashMap;

use csv::StringRecord;

use super::collector::Collector;
use super::names::{self, Role, is_among};
use super::{Options, Place, TimeUnit, TraceError, sar};

/// The columns that name a guest.
const GUESTS: [&str; 7] = ["host", "hostname", "instance", "server", "guest", "vm", "vmid"];
/// The columns that name the series of a row, from the most readable one.
const SERIES: [&str; 7] = ["__name__", "series", "metric", "item", "name", "key_", "itemid"];
/// The columns with the value of that series. The trends of Zabbix have means.
const VALUES: [&str; 3] = ["value", "value_avg", "avg"];

/// The text in a cell, without spaces and quotes around it; empty if the row is too short.
pub(super) fn cell(row: &StringRecord, column: usize) -> &str {
    let text = row.get(column).unwrap_or_default().trim();
    let unquoted = text.strip_prefix('"').and_then(|text| text.strip_suffix('"'));
    unquoted.unwrap_or(text)
}

/// The names of the columns, and the position of the times among them.
pub(super) struct Header {
    pub(super) names: Vec<String>,
    pub(super) time: usize,
    /// A column of dates beside the column of times.
    date: Option<usize>,
}

impl Header {
    /// `None` if no column has times. A repeated name gets a number, so that an option can select it.
    pub(super) fn new<'a>(names: impl Iterator<Item = &'a str>, options: &Options) -> Option<Self> {
        let mut counts = HashMap::new();
        let numbered =
            |name: &'a str| match *counts.entry(name).and_modify(|n| *n += 1).or_insert(1) {
                count if count == 1 || name.is_empty() => name.to_owned(),
                count => format!("{name} {count}"),
            };
        let names: Vec<String> = names.map(numbered).collect();
        let date = names.iter().position(|name| is_among(name, &["date"]));
        let times = (0..names.len()).filter(|column| names::is_time(&names[*column], options));
        // `time_s` goes before `time`, and `time` before `date`.
        let time = times.min_by_key(|column| {
            (names::time_unit(&names[*column]).is_none(), Some(*column) == date)
        })?;
        Some(Self { date: date.filter(|date| *date != time), names, time })
    }

    /// Whether a name suggests values of CPU or memory.
    pub(super) fn has_usage(&self, options: &Options) -> bool {
        let fits =
            |name: &String| Role::ALL.iter().any(|role| names::fit(name, *role, options).is_some());
        self.names.iter().any(fits)
    }

    /// The first of `names` that is a column.
    pub(super) fn find(&self, names: &[&str]) -> Option<usize> {
        let position = |name| self.names.iter().position(|own| is_among(own, &[name]));
        names.iter().copied().find_map(position)
    }
}

/// The place of the values in a row.
enum Values {
    /// Each series has a column.
    Columns(Vec<(usize, Role)>),
    /// Each row has one value, and names its series.
    Rows { series: usize, value: usize },
}

/// The rows below one header.
pub(super) struct Section {
    pub(super) header: Header,
    time_unit: Option<TimeUnit>,
    guest: Option<usize>,
    values: Values,
    sar: Option<sar::CpuColumns>,
    /// The number of fields that a row needs.
    needed: usize,
}

impl Section {
    /// Offers the columns of `header` to `collector`.
    pub(super) fn new(header: Header, collector: &mut Collector) -> Self {
        let options = collector.options;
        let sar = sar::CpuColumns::find(&header, collector);
        let is_usage = |name: &String| {
            let usages = &Role::ALL[..2];
            usages.iter().any(|role| {
                names::fit(name, *role, options).is_some_and(|fit| fit > names::Fit::Part)
            }) && !is_among(name, &VALUES)
        };
        let (values, last) = match (header.find(&SERIES), header.find(&VALUES)) {
            (Some(series), Some(value))
                if !header.names.iter().any(is_usage) && !selects_value(options) =>
            {
                (Values::Rows { series, value }, series.max(value))
            }
            _ => {
                let skipped = [Some(header.time), header.date, sar::cpu_number_column(&header)];
                let offered = header
                    .names
                    .iter()
                    .enumerate()
                    .filter(|(column, _)| !skipped.contains(&Some(*column)));
                offered.clone().for_each(|(_, name)| collector.offer(name));
                let roles =
                    offered.filter_map(|(column, name)| Some((column, collector.role(name)?)));
                let mut columns: Vec<_> = roles.collect();
                let last = columns.last().map_or(0, |(column, _)| *column);
                // CPU goes first, because its numbers show the decimal mark.
                columns.sort_by_key(|(_, role)| role.index());
                (Values::Columns(columns), last)
            }
        };
        Self {
            time_unit: names::time_unit(&header.names[header.time]),
            guest: header.find(&GUESTS),
            needed: last.max(header.time).max(sar.as_ref().map_or(0, sar::CpuColumns::last)) + 1,
            header,
            values,
            sar,
        }
    }

    /// Whether the rows can have values for the trace.
    pub(super) fn has_values(&self) -> bool {
        self.sar.is_some()
            || !matches!(&self.values, Values::Columns(columns) if columns.is_empty())
    }

    /// Passes the values of `row` to `collector`.
    pub(super) fn read(
        &self,
        place: Place,
        row: &StringRecord,
        collector: &mut Collector,
    ) -> Result<(), TraceError> {
        if !self.has_values() {
            return Ok(());
        }
        let expected = self.header.names.len();
        if row.len() < self.needed
            || (expected..row.len()).any(|column| !cell(row, column).is_empty())
        {
            return Err(TraceError::Fields { place, expected, got: row.len() });
        }
        let joined;
        let mut time = cell(row, self.header.time);
        if let Some(date) = self.header.date
            && time.find(':').is_some_and(|at| at <= 2)
        {
            joined = format!("{} {time}", cell(row, date));
            time = &joined;
        }
        let guest = self.guest.map_or("", |column| cell(row, column));
        match &self.values {
            Values::Rows { series, value } => {
                let name = match (guest, cell(row, *series)) {
                    ("", name) => name.to_owned(),
                    (guest, name) => format!("{guest}: {name}"),
                };
                collector.add_to_series(&name, place, (time, self.time_unit), cell(row, *value))
            }
            Values::Columns(_) if self.sar.as_ref().is_some_and(|sar| sar.is_of_one_cpu(row)) => {
                Ok(())
            }
            Values::Columns(columns) => {
                collector.check_guest(place, guest)?;
                let when = collector.time(place, time, self.time_unit)?;
                if let Some(sar) = &self.sar {
                    sar.read(place, when, row, collector)?;
                }
                columns.iter().try_for_each(|(column, role)| {
                    collector.add_cell(*role, place, when, cell(row, *column))
                })
            }
        }
    }
}

/// Whether an option names the column of values itself, and not a series in it.
fn selects_value(options: &Options) -> bool {
    let mut asked = [&options.cpu_column, &options.memory_column].into_iter().flatten();
    asked.any(|name| is_among(name, &VALUES))
}
