//! Parses times: numbers in a unit, and dates with a time of day.

use jiff::Timestamp;
use jiff::civil::{Date, DateTime, Time};
use jiff::tz::{AmbiguousOffset, Offset, TimeZone};

use super::number::{Cell, Numbers};
use super::{DateOrder, Options, Place, TimeUnit, TraceError};

/// The limit of times in milliseconds, about the year 9900, so that sums cannot overflow.
const LATEST_MS: f64 = 2.5e14;

const MONTHS: [&str; 12] =
    ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];
const WEEKDAYS: [&str; 7] = ["mon", "tue", "wed", "thu", "fri", "sat", "sun"];

/// A time in milliseconds. A local time has two in the hour that is repeated when the clocks are set back.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct When {
    pub(super) earlier: i64,
    pub(super) later: i64,
}

impl When {
    fn exactly(at: i64) -> Self {
        Self { earlier: at, later: at }
    }
}

/// Parses the times of one file, and learns their unit and the order of its dates.
pub(super) struct Times<'a> {
    options: &'a Options,
    order: Option<DateOrder>,
    /// The first date that was skipped because its order was not known.
    undecided: Option<(Place, String)>,
    /// The unit of the first number.
    unit: Option<TimeUnit>,
    /// The unit, if only the size of the first number showed it.
    guessed_unit: Option<TimeUnit>,
    /// The zone, if a time needed it.
    zone: Option<TimeZone>,
}

impl<'a> Times<'a> {
    pub(super) fn new(options: &'a Options) -> Self {
        Self {
            options,
            order: options.date_order,
            undecided: None,
            unit: options.time_unit,
            guessed_unit: None,
            zone: None,
        }
    }

    /// Parses `text` from a column whose name has the unit `named`. `None` if the notation is not known yet.
    pub(super) fn read(
        &mut self,
        place: Place,
        text: &str,
        named: Option<TimeUnit>,
        numbers: &mut Numbers,
    ) -> Result<Option<When>, TraceError> {
        let invalid = || TraceError::Time { place, got: text.to_owned() };
        let cell =
            if text.contains(':') { Cell::Invalid } else { numbers.read(place, text, false) };
        let (value, unit) = match cell {
            Cell::Number(value, "") => (value, self.unit(place, text, value, named)?),
            Cell::Number(value, unit) => (value, TimeUnit::named(unit).ok_or_else(invalid)?),
            Cell::Undecided => return Ok(None),
            Cell::Missing | Cell::Invalid => {
                return self.date(place, text, &Written::parse(text).ok_or_else(invalid)?);
            }
        };
        let at = unit.milliseconds(value).round();
        if !(0.0..LATEST_MS).contains(&at) {
            return Err(invalid());
        }
        if unit != TimeUnit::Spreadsheet {
            return Ok(Some(When::exactly(at as i64)));
        }
        let at = Timestamp::from_millisecond(at as i64).map_err(|_| invalid())?;
        self.instant(place, text, Offset::UTC.to_datetime(at), None).map(Some)
    }

    /// The unit of all numbers, from the first one.
    fn unit(
        &mut self,
        place: Place,
        text: &str,
        value: f64,
        named: Option<TimeUnit>,
    ) -> Result<TimeUnit, TraceError> {
        if let Some(unit) = self.unit {
            return Ok(unit);
        }
        let guessed = if named.is_none_or(|unit| unit == TimeUnit::S) {
            TimeUnit::of_epoch(value)
        } else {
            None
        };
        let unit = guessed
            .or(named)
            .ok_or_else(|| TraceError::TimeUnit { place, got: text.to_owned() })?;
        self.guessed_unit = guessed.filter(|unit| *unit != TimeUnit::S);
        Ok(*self.unit.insert(unit))
    }

    fn date(
        &mut self,
        place: Place,
        text: &str,
        written: &Written,
    ) -> Result<Option<When>, TraceError> {
        let Some(date) = self.day(place, text, written)? else {
            return Ok(None);
        };
        self.instant(place, text, date.to_datetime(written.time), written.offset).map(Some)
    }

    /// The day of `written`; `None` if the order of day and month is not known yet.
    pub(super) fn day(
        &mut self,
        place: Place,
        text: &str,
        written: &Written,
    ) -> Result<Option<Date>, TraceError> {
        let date = match (written.dmy, written.mdy, self.order) {
            (dmy, mdy, _) if dmy == mdy => dmy,
            (date, _, Some(DateOrder::Dmy)) | (_, date, Some(DateOrder::Mdy)) => date,
            (date, None, None) => {
                self.order = Some(DateOrder::Dmy);
                date
            }
            (None, date, None) => {
                self.order = Some(DateOrder::Mdy);
                date
            }
            (Some(_), Some(_), None) => {
                self.undecided.get_or_insert_with(|| (place, text.to_owned()));
                return Ok(None);
            }
        };
        date.map(Some).ok_or_else(|| TraceError::Time { place, got: text.to_owned() })
    }

    /// The time `local` with this offset, or else in the zone of the file.
    fn instant(
        &mut self,
        place: Place,
        text: &str,
        local: DateTime,
        offset: Option<Offset>,
    ) -> Result<When, TraceError> {
        let got = || text.to_owned();
        let own = || self.options.time_zone.clone().unwrap_or_else(TimeZone::system);
        let offsets = match offset {
            Some(offset) => AmbiguousOffset::Unambiguous { offset },
            None => self.zone.get_or_insert_with(own).to_ambiguous_timestamp(local).offset(),
        };
        let at = |offset: Offset| match offset.to_timestamp(local) {
            Ok(at) => Ok(at.as_millisecond()),
            Err(_) => Err(TraceError::Time { place, got: got() }),
        };
        match offsets {
            AmbiguousOffset::Unambiguous { offset } => at(offset).map(When::exactly),
            AmbiguousOffset::Fold { before, after } => {
                Ok(When { earlier: at(before)?, later: at(after)? })
            }
            AmbiguousOffset::Gap { .. } => Err(TraceError::SkippedTime { place, got: got() }),
        }
    }

    pub(super) fn has_undecided(&self) -> bool {
        self.undecided.is_some()
    }

    /// The parser for a second reading, which knows the order of dates.
    pub(super) fn settled(self) -> Result<Self, TraceError> {
        match (self.order, self.undecided) {
            (None, Some((place, got))) => Err(TraceError::DateOrder { place, got }),
            (order, _) => Ok(Self { order, ..Self::new(self.options) }),
        }
    }

    /// The assumptions about the times.
    pub(super) fn notes(&self) -> impl Iterator<Item = String> {
        let unit = self
            .guessed_unit
            .map(|unit| format!("the times are read as {} since 1970.", unit.plural()));
        let zone = if self.options.time_zone.is_none() { self.zone.as_ref() } else { None };
        let zone = zone.map(|zone| {
            let name = zone.iana_name().unwrap_or("local time");
            format!("the times have no zone and are read as {name}; --time-zone gives another.")
        });
        unit.into_iter().chain(zone)
    }
}

/// A date as it is written.
pub(super) struct Written {
    /// The date if the day comes before the month. If the notation has one meaning, both dates are the same.
    dmy: Option<Date>,
    mdy: Option<Date>,
    time: Time,
    offset: Option<Offset>,
}

impl Written {
    /// Parses forms such as `2026-12-31T13:00:00+01:00`, `31.12.2026 13:00`, `12/31/26 1:00 PM` and
    /// `Thu Dec 31 13:00:00 UTC 2026`. A date without a time of day means midnight.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let text = text.to_ascii_lowercase();
        let (before, clock, after) = split_at_clock(&text);
        let (after, mut offset) = match after.find(['+', '-']) {
            Some(at) => (&after[..at], Some(parse_offset(&after[at..])?)),
            None => (after, None),
        };
        let before = before
            .strip_suffix('t')
            .filter(|date| date.ends_with(|c: char| c.is_ascii_digit()))
            .unwrap_or(before);

        let mut numbers = Vec::with_capacity(3);
        let mut month = None;
        let mut half = None;
        let words =
            [before, after].into_iter().flat_map(|part| part.split(|c: char| !c.is_alphanumeric()));
        for word in words.filter(|word| !word.is_empty()) {
            let among = |names: &[&str]| names.iter().position(|name| word.starts_with(name));
            match word {
                "am" | "pm" => half = Some(word),
                "z" | "utc" | "gmt" => offset = offset.or(Some(Offset::UTC)),
                _ if among(&WEEKDAYS).is_some() => {}
                _ => match among(&MONTHS) {
                    Some(index) => month = Some(index as i16 + 1),
                    None => numbers.push(word.parse::<i16>().ok()?),
                },
            }
        }

        let date = |year: i16, month: i16, day: i16| {
            let year = if year < 100 { year + 2000 } else { year };
            Date::new(year, month.try_into().ok()?, day.try_into().ok()?).ok()
        };
        let (dmy, mdy) = match (month, numbers.as_slice()) {
            (Some(month), &[year @ (100..), day] | &[day, year]) => {
                (date(year, month, day), date(year, month, day))
            }
            (None, &[year @ (100..), month, day]) => {
                (date(year, month, day), date(year, month, day))
            }
            // No country writes the month first with points.
            (None, &[day, month, year]) if before.contains('.') => {
                (date(year, month, day), date(year, month, day))
            }
            // `26-12-31` can also begin with the year.
            (None, &[_, _, ..100]) if before.contains('-') => return None,
            (None, &[first, second, year]) => {
                (date(year, second, first), date(year, first, second))
            }
            _ => return None,
        };
        let time = match clock {
            "" => Time::midnight(),
            clock => time_of_day(clock, half)?,
        };
        Some(Self { dmy, mdy, time, offset })
    }
}

/// The text before the time of day, the time of day, and the text after it.
fn split_at_clock(text: &str) -> (&str, &str, &str) {
    let Some((date, rest)) = text.split_once(':') else {
        return (text, "", "");
    };
    let before = date.trim_end_matches(|c: char| c.is_ascii_digit());
    let after =
        rest.trim_start_matches(|c: char| c.is_ascii_digit() || matches!(c, ':' | '.' | ','));
    (before, &text[before.len()..text.len() - after.len()], after)
}

/// Parses `13:00`, `1:00:30` or `13:00:30.5`. `half` is `am` or `pm` in any letter case.
pub(super) fn time_of_day(clock: &str, half: Option<&str>) -> Option<Time> {
    let (hour, rest) = clock.split_once(':')?;
    let hour = match (hour.parse::<i8>().ok()?, half) {
        (hour, None) => hour,
        (hour @ 1..=12, Some(half)) if half.eq_ignore_ascii_case("pm") => hour % 12 + 12,
        (hour @ 1..=12, Some(_)) => hour % 12,
        _ => return None,
    };
    format!("{hour:02}:{rest}").parse().ok()
}

/// Parses the offset at the beginning of `+01:00`, `-0500` or `+0100 CET`.
fn parse_offset(text: &str) -> Option<Offset> {
    let (sign, rest) = text.split_at_checked(1)?;
    let digits = rest.split([' ', '[']).next()?.replace(':', "");
    let number = i32::from(digits.parse::<u16>().ok()?);
    let minutes = match digits.len() {
        1 | 2 => number * 60,
        3 | 4 if number % 100 < 60 => number / 100 * 60 + number % 100,
        _ => return None,
    };
    Offset::from_seconds(if sign == "-" { -60 } else { 60 } * minutes).ok()
}
