//! Reads the reports of sysstat: the text of `sar`, and the parts of `sadf -d` that are not plain CSV.

use std::collections::HashMap;

use csv::StringRecord;
use jiff::civil::{Date, Time};

use vm_autoscale_config::CORES;
use vm_autoscale_model::Resource;

use super::collector::Collector;
use super::names::Role;
use super::number::Cell;
use super::section::{Header, Section, cell};
use super::time::{When, Written, time_of_day};
use super::{LARGEST_ROW_MIB, Place, TraceError, encoding};

/// The name of the series that is computed from a report of CPU.
pub(super) const BUSY: &str = "% CPU busy";
/// The name of the series with the number of CPUs.
pub(super) const CPUS: &str = "number of CPUs";
/// `sadf -dh` appends `[...]` to the last column of a report.
const IDLE: [&str; 2] = ["%idle", "%idle[...]"];

/// Whether `text` begins with a line such as `Linux 6.12.0 (web)  12/31/26  _x86_64_  (2 CPU)`.
pub(super) fn matches(text: &str) -> bool {
    encoding::head(text).any(|(_, line)| is_banner(line))
}

fn is_banner(line: &str) -> bool {
    line.starts_with("Linux ") && line.trim_end().ends_with(" CPU)")
}

/// Whether `header` is one of `sadf -d`.
pub(super) fn is_header(header: &Header) -> bool {
    header.names.starts_with(&["hostname".to_owned(), "interval".to_owned()])
}

/// The column with the number of a CPU, which is not a usage.
pub(super) fn cpu_number_column(header: &Header) -> Option<usize> {
    let is_report = is_header(header) || header.find(&IDLE).is_some();
    if is_report { header.find(&["CPU"]) } else { None }
}

/// Whether `row` is a restart or a comment in the output of `sadf -d`. A restart has the number of CPUs.
pub(super) fn is_event(row: &StringRecord, collector: &mut Collector) -> bool {
    let text = row.get(3).unwrap_or_default();
    let is_event =
        row.get(1) == Some("-1") && (text.starts_with("LINUX-RESTART") || text.starts_with("COM "));
    if is_event {
        note_cpus(text, collector);
    }
    is_event
}

/// Stores the number in a text that ends with `(2 CPU)`.
fn note_cpus(text: &str, collector: &mut Collector) {
    let number = text.trim_end().strip_suffix(" CPU)").and_then(|text| text.rsplit('(').next());
    let cpus = number.and_then(|number| number.parse::<u16>().ok()).map(f64::from);
    if let Some(cpus) = cpus.filter(|cpus| (1.0..=CORES.end().as_f64()).contains(cpus)) {
        collector.cpus = Some(cpus);
    }
}

/// The columns of a report of CPU.
pub(super) struct CpuColumns {
    number: Option<usize>,
    /// The shares of the time in which the guest ran nothing: idle, waiting for I/O, and stolen.
    not_running: Vec<usize>,
}

impl CpuColumns {
    /// `None` if `header` is not one of a report of CPU, or if an option selects another column.
    pub(super) fn find(header: &Header, collector: &mut Collector) -> Option<Self> {
        let idle = header.find(&IDLE)?;
        collector.offer(BUSY);
        let columns = [Some(idle), header.find(&["%iowait"]), header.find(&["%steal"])];
        Some(Self {
            number: cpu_number_column(header),
            not_running: columns.into_iter().flatten().collect(),
        })
    }

    /// The last column that is read.
    pub(super) fn last(&self) -> usize {
        self.not_running.iter().copied().max().unwrap_or(0)
    }

    /// Whether `row` is about a single CPU and not about all.
    pub(super) fn is_of_one_cpu(&self, row: &StringRecord) -> bool {
        self.number.is_some_and(|column| cell(row, column).parse::<u32>().is_ok())
    }

    /// Passes the busy percentage in `row` to `collector`.
    pub(super) fn read(
        &self,
        place: Place,
        when: Option<When>,
        row: &StringRecord,
        collector: &mut Collector,
    ) -> Result<(), TraceError> {
        let role = Role::Usage(Resource::Cpu);
        if collector.role(BUSY) != Some(role) {
            return Ok(());
        }
        let mut busy = 100.0;
        for text in self.not_running.iter().map(|column| cell(row, *column)) {
            busy -= match collector.numbers.read(place, text, true) {
                Cell::Number(percentage @ 0.0..=101.0, "" | "%") => percentage,
                Cell::Missing => f64::NAN,
                _ => {
                    return Err(TraceError::Number {
                        place,
                        column: "a percentage of CPU".to_owned(),
                        got: text.to_owned(),
                    });
                }
            };
        }
        // The number of CPUs can change at a restart.
        if let Some(cpus) = collector.cpus {
            collector.offer(CPUS);
            collector.add(Role::Size(Resource::Cpu), place, when, cpus, None)?;
        }
        // The rounded shares can add up to more than 100.
        collector.add(role, place, when, busy.clamp(0.0, 100.0), None)
    }
}

/// Passes the reports of CPU and memory in the text of `sar` to `collector`.
pub(super) fn read(text: &str, collector: &mut Collector) -> Result<(), TraceError> {
    let mut first_day = None;
    // The rows have only the time of day, and each report begins at the first day. The key is whether it is of CPU.
    let mut latest: HashMap<bool, (Date, Time)> = HashMap::new();
    let mut report: Option<(bool, Section)> = None;
    let mut begins_report = true;
    let mut row = StringRecord::new();
    for (line, number) in text.lines().zip(1..) {
        let place = Place::Line(number);
        if line.len() as u64 > LARGEST_ROW_MIB << 20 {
            return Err(TraceError::RowTooLarge(place));
        }
        if is_banner(line) {
            note_cpus(line, collector);
            first_day = banner_day(place, line, collector)?;
            latest.clear();
            continue;
        }
        let words: Vec<&str> = line.split_whitespace().collect();
        let (time, values) = match words.as_slice() {
            [] => {
                begins_report = true;
                continue;
            }
            [clock, half @ ("AM" | "PM"), values @ ..] => (time_of_day(clock, Some(half)), values),
            [clock, values @ ..] => (time_of_day(clock, None), values),
        };
        // The averages have no time.
        let Some(time) = time else { continue };
        let Some(first_day) = first_day else { continue };
        if matches!(values, ["LINUX", "RESTART", ..] | ["COM", ..]) {
            note_cpus(line, collector);
            continue;
        }
        let is_cpu = values.contains(&IDLE[0]);
        let is_memory = values.contains(&"kbmemused");
        let is_header = std::mem::take(&mut begins_report) || is_cpu || is_memory;
        if is_header {
            let time_column = collector.options.time_column.as_deref().unwrap_or("time");
            let header =
                Header::new([time_column].iter().chain(values).copied(), collector.options);
            report = if is_cpu || is_memory {
                header.map(|header| (is_cpu, Section::new(header, collector)))
            } else {
                None
            };
        }
        let Some((is_cpu, section)) = &report else {
            continue;
        };
        let (day, before) = latest.entry(*is_cpu).or_insert((first_day, time));
        // When the clocks are set back, the time falls by an hour at most.
        if before.hour() - time.hour() > 1 {
            *day = day.tomorrow().unwrap_or(*day);
        }
        *before = time;
        if !is_header {
            row.clear();
            row.push_field(&format!("{day} {time}"));
            row.extend(values);
            section.read(place, &row, collector)?;
        }
    }
    Ok(())
}

/// The date in the first line; `None` if the order of day and month is not known yet.
fn banner_day(
    place: Place,
    line: &str,
    collector: &mut Collector,
) -> Result<Option<Date>, TraceError> {
    let text = line.split_whitespace().nth(3).unwrap_or_default();
    let written =
        Written::parse(text).ok_or_else(|| TraceError::Time { place, got: text.to_owned() })?;
    collector.times.day(place, text, &written)
}
