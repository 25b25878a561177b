//! Keeps the values of the columns that fit best, whatever the format of the file.

use std::collections::HashSet;

use vm_autoscale_model::Resource;

use super::names::{self, Fit, Role};
use super::number::{Cell, Numbers};
use super::time::{Times, When};
use super::{
    DAY_MS, LONGEST_DAYS, MOST_MILLION_VALUES, Options, Place, TimeUnit, TraceError, Unit,
};

/// The number of names that are kept, for messages and to judge each name only once.
const KEPT_NAMES: usize = 10_000;
/// A difference of counters, such as `1 - idle`, can be this far below zero. It is read as zero.
const NOISE: f64 = 0.1;

/// A value as the file has it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Point {
    /// In milliseconds.
    pub(super) at: i64,
    /// Not a number if the cell has no value.
    pub(super) value: f64,
    /// The unit in the cell.
    pub(super) unit: Option<Unit>,
    pub(super) place: Place,
}

impl Point {
    pub(super) fn is_known(&self) -> bool {
        !self.value.is_nan()
    }
}

/// The column that fits a role best.
#[derive(Debug)]
pub(super) struct Series {
    pub(super) name: String,
    pub(super) fit: Fit,
    /// Other columns that fit as well.
    pub(super) rivals: Vec<String>,
    /// The unit in the option, or else in the name.
    pub(super) unit: Option<Unit>,
    /// In the order of the file.
    pub(super) points: Vec<Point>,
}

impl Series {
    /// The time of `when` that continues the points, which can rise or fall.
    fn continued_by(&self, when: When) -> i64 {
        let Some(first) = self.points.first() else { return when.earlier };
        let Some(last) = self.points.last() else { return when.earlier };
        let is_falling = last.at < first.at || last.at > when.later;
        let is_later = if is_falling { when.later < last.at } else { when.earlier <= last.at };
        if is_later { when.later } else { when.earlier }
    }
}

/// The values of a file.
pub(super) struct Collector<'a> {
    pub(super) options: &'a Options,
    pub(super) numbers: Numbers,
    pub(super) times: Times<'a>,
    /// By [`Role::index`].
    pub(super) series: [Option<Series>; 4],
    /// The names of the columns with values, in the order of the file.
    pub(super) names: Vec<String>,
    offered: HashSet<String>,
    /// The number of CPUs, if sar states it.
    pub(super) cpus: Option<f64>,
    /// The first line that was left out because it has no time.
    pub(super) footer: Option<Place>,
    guest: Option<String>,
    /// The earliest and the latest time.
    range: Option<(i64, i64)>,
    /// The number of further values that the trace may have.
    capacity: usize,
}

impl<'a> Collector<'a> {
    pub(super) fn new(options: &'a Options) -> Self {
        Self {
            options,
            numbers: Numbers::new(options.decimal_mark),
            times: Times::new(options),
            series: Default::default(),
            names: Vec::new(),
            offered: HashSet::new(),
            cpus: None,
            footer: None,
            guest: None,
            range: None,
            capacity: MOST_MILLION_VALUES * 1_000_000,
        }
    }

    /// Whether a cell was skipped because its notation was not known.
    pub(super) fn has_skipped_cells(&self) -> bool {
        self.numbers.has_undecided() || self.times.has_undecided()
    }

    /// An empty collector that knows the notation of the file.
    pub(super) fn with_settled_notation(self) -> Result<Self, TraceError> {
        Ok(Self {
            numbers: self.numbers.settled()?,
            times: self.times.settled()?,
            ..Self::new(self.options)
        })
    }

    /// Gives the column `name` each role that it matches best so far.
    pub(super) fn offer(&mut self, name: &str) {
        if name.is_empty() || self.offered.contains(name) {
            return;
        }
        if self.names.len() < KEPT_NAMES {
            self.offered.insert(name.to_owned());
            self.names.push(name.to_owned());
        }
        for (role, best) in Role::ALL.into_iter().zip(&mut self.series) {
            let Some(fit) = names::fit(name, role, self.options) else {
                continue;
            };
            match best {
                Some(best) if best.fit > fit || best.name == name => {}
                Some(best) if best.fit == fit => {
                    if best.rivals.len() < KEPT_NAMES {
                        best.rivals.push(name.to_owned());
                    }
                }
                _ => {
                    *best = Some(Series {
                        name: name.to_owned(),
                        fit,
                        rivals: Vec::new(),
                        unit: unit(role, name, self.options),
                        points: Vec::new(),
                    });
                }
            }
        }
    }

    /// The role of a column that was offered.
    pub(super) fn role(&self, name: &str) -> Option<Role> {
        Role::ALL.into_iter().find(|role| {
            let series = self.series[role.index()].as_ref();
            series.is_some_and(|series| series.name == name && series.rivals.is_empty())
        })
    }

    /// Parses a time; `None` if its notation is not known yet.
    pub(super) fn time(
        &mut self,
        place: Place,
        text: &str,
        unit: Option<TimeUnit>,
    ) -> Result<Option<When>, TraceError> {
        self.times.read(place, text, unit, &mut self.numbers)
    }

    /// Adds a value of a file in which each row names its series.
    pub(super) fn add_to_series(
        &mut self,
        name: &str,
        place: Place,
        (time, unit): (&str, Option<TimeUnit>),
        text: &str,
    ) -> Result<(), TraceError> {
        self.offer(name);
        let Some(role) = self.role(name) else {
            return Ok(());
        };
        let when = self.time(place, time, unit)?;
        self.add_cell(role, place, when, text)
    }

    /// Adds the value in a cell. Without a time, the cell only shows the notation.
    pub(super) fn add_cell(
        &mut self,
        role: Role,
        place: Place,
        when: Option<When>,
        text: &str,
    ) -> Result<(), TraceError> {
        let (Role::Usage(resource) | Role::Size(resource)) = role;
        let Some(series) = &self.series[role.index()] else {
            return Ok(());
        };
        let invalid =
            || TraceError::Number { place, column: series.name.clone(), got: text.to_owned() };
        let is_small = match series.unit {
            Some(unit) => !unit.reaches_thousands(),
            None => resource == Resource::Cpu && !text.ends_with('m'),
        };
        let (value, unit) = match self.numbers.read(place, text, is_small) {
            Cell::Number(value, _) if value < -NOISE => return Err(invalid()),
            Cell::Number(value, "") => (value.max(0.0), None),
            Cell::Number(value, unit) => {
                (value.max(0.0), Some(Unit::named(resource, unit).ok_or_else(invalid)?))
            }
            Cell::Missing => (f64::NAN, None),
            Cell::Undecided => return Ok(()),
            Cell::Invalid => return Err(invalid()),
        };
        self.add(role, place, when, value, unit)
    }

    /// Adds a value, and fails as soon as the trace is too long or has too many values.
    pub(super) fn add(
        &mut self,
        role: Role,
        place: Place,
        when: Option<When>,
        value: f64,
        unit: Option<Unit>,
    ) -> Result<(), TraceError> {
        let Some(when) = when else { return Ok(()) };
        let Some(series) = &mut self.series[role.index()] else { return Ok(()) };
        let at = series.continued_by(when);
        let (first, last) = self.range.get_or_insert((at, at));
        *first = at.min(*first);
        *last = at.max(*last);
        if *last - *first > LONGEST_DAYS * DAY_MS {
            return Err(TraceError::TooLong(place));
        }
        self.capacity = self.capacity.checked_sub(1).ok_or(TraceError::TooManyValues(place))?;
        // A vector that doubles by itself could take twice the memory of its values.
        let count = series.points.len();
        if count == series.points.capacity() {
            series.points.reserve_exact(1024 + count / 16);
        }
        series.points.push(Point { at, value, unit, place });
        Ok(())
    }

    /// Fails if an earlier row was about another guest. An empty cell continues the guest above it.
    pub(super) fn check_guest(&mut self, place: Place, name: &str) -> Result<(), TraceError> {
        if name.is_empty() {
            return Ok(());
        }
        match self.guest.get_or_insert_with(|| name.to_owned()) {
            first if first.eq_ignore_ascii_case(name) => Ok(()),
            first => {
                Err(TraceError::SeveralGuests { place, names: [first.clone(), name.to_owned()] })
            }
        }
    }
}

/// The unit of the column `name`, as far as the options and the name show it.
fn unit(role: Role, name: &str, options: &Options) -> Option<Unit> {
    match role {
        Role::Usage(resource @ Resource::Cpu) => options.cpu_unit.or(names::unit(resource, name)),
        Role::Usage(resource @ Resource::Memory) => {
            options.memory_unit.or(names::unit(resource, name))
        }
        Role::Size(resource @ Resource::Cpu) => Unit::named(resource, "cores"),
        Role::Size(resource @ Resource::Memory) => Unit::named(resource, "bytes"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_values_of_all_columns_count_against_one_limit() {
        let options = Options::default();
        let read = |capacity| {
            let mut collector = Collector { capacity, ..Collector::new(&options) };
            let text = "time_s,cpu_cores,memory_mib\n0,1,900\n60,1,900\n";
            crate::trace::collect(text, &mut collector)
        };
        assert_eq!(read(4), Ok(()));
        assert_eq!(read(3), Err(TraceError::TooManyValues(Place::Line(3))));
    }

    #[test]
    fn the_largest_file_and_its_values_fit_into_one_gibibyte() {
        let values = MOST_MILLION_VALUES * 1_000_000 * size_of::<Point>() / 16 * 17;
        let file = (crate::trace::LARGEST_FILE_MIB << 20) as usize;
        assert!(file + values < 800 << 20);
    }
}
