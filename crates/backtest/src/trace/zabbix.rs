//! Reads the values that the web interface of Zabbix shows "As plain text".
//!
//! ```text
//! web: CPU utilization
//! 2026-12-31 13:01:00 1798722060 12.5
//! ```
//!
//! With several items, each line ends with the name of its item in quotes.

use super::collector::Collector;
use super::time::Written;
use super::{Place, TimeUnit, TraceError, encoding};

/// Whether one of the first lines has a value in this form.
pub(super) fn matches(text: &str) -> bool {
    encoding::head(text).any(|(_, line)| Row::parse(line).is_some())
}

/// Passes the values in `text` to `collector`.
pub(super) fn read(text: &str, collector: &mut Collector) -> Result<(), TraceError> {
    collector.numbers.prefers_point = true;
    let mut title = "value";
    for (line, number) in text.lines().map(str::trim).zip(1..) {
        let place = Place::Line(number);
        match Row::parse(line) {
            Some(row) => {
                let time = (row.clock, Some(TimeUnit::S));
                collector.add_to_series(row.item.unwrap_or(title), place, time, row.value)?;
            }
            None if line.contains(": ") => title = line,
            None if line.is_empty() => {}
            None => {
                return Err(TraceError::Fields {
                    place,
                    expected: 4,
                    got: line.split_whitespace().count(),
                });
            }
        }
    }
    Ok(())
}

struct Row<'a> {
    /// The seconds since 1970.
    clock: &'a str,
    value: &'a str,
    item: Option<&'a str>,
}

impl<'a> Row<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        let (rest, item) = match line.trim().split_once(" \"") {
            Some((rest, item)) => (rest, Some(item.strip_suffix('"')?)),
            None => (line.trim(), None),
        };
        let (rest, value) = rest.rsplit_once(' ')?;
        let (date, clock) = rest.rsplit_once(' ')?;
        let is_clock = clock.len() == 10 && clock.bytes().all(|b| b.is_ascii_digit());
        (is_clock && date.len() < 40 && Written::parse(date).is_some()).then_some(Self {
            clock,
            value,
            item,
        })
    }
}
