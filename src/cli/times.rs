//! Times and time spans in arguments.

use std::time::Duration;

use jiff::civil::{Date, DateTime, Time};

use vm_autoscale_model::{Moment, Zone};

/// A time as an admin writes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum When {
    /// `2h`: that long before now.
    Ago(Duration),
    /// `03:00`.
    Clock(Time),
    /// `2026-12-30`.
    Day(Date),
    /// `2026-12-30 03:00`.
    Local(DateTime),
    /// `2026-12-30T03:00:00Z`.
    Exact(Moment),
}

impl When {
    pub(super) fn read(text: &str) -> Result<Self, &'static str> {
        let text = text.trim();
        let clock = |format| Time::strptime(format, text).ok();
        // jiff would also read `03:00:00` as a span, so the clock comes first.
        if let Some(time) = clock("%H:%M").or_else(|| clock("%H:%M:%S")) {
            Ok(Self::Clock(time))
        } else if let Ok(day) = Date::strptime("%Y-%m-%d", text) {
            Ok(Self::Day(day))
        } else if let Ok(exact) = text.parse::<jiff::Timestamp>() {
            Ok(Self::Exact(Moment::from_millis(exact.as_millisecond())))
        } else if let Ok(local) = text.parse() {
            Ok(Self::Local(local))
        } else {
            span_from(text).map(Self::Ago).map_err(|_| {
                "expected a time such as 03:00, 2026-12-30 or \"2026-12-30 03:00\", or a time span before now such as 2h"
            })
        }
    }

    /// The first moment of this time. A time of the day is its last occurrence up to `before`.
    fn start(self, before: Moment, now: Moment, zone: &Zone) -> Option<Moment> {
        match self {
            Self::Ago(span) => Some(now - span),
            Self::Clock(time) => {
                let day = zone.date(before)?;
                let on = |day: Date| zone.moment(day.to_datetime(time));
                on(day).filter(|at| *at <= before).or_else(|| on(day.yesterday().ok()?))
            }
            Self::Day(day) => zone.start_of(day),
            Self::Local(local) => zone.moment(local),
            Self::Exact(moment) => Some(moment),
        }
    }

    /// The end of this time. A day counts whole, and a time of the day is its first occurrence from `after` on.
    fn end(self, after: Option<Moment>, now: Moment, zone: &Zone) -> Option<Moment> {
        match (self, after) {
            (Self::Day(day), _) => zone.start_of(day.tomorrow().ok()?),
            (Self::Clock(time), Some(after)) => {
                let day = zone.date(after)?;
                let on = |day: Date| zone.moment(day.to_datetime(time));
                on(day).filter(|at| *at >= after).or_else(|| on(day.tomorrow().ok()?))
            }
            _ => self.start(now, now, zone),
        }
    }
}

/// The time from `--from` to `--to`; `None` is an open end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct TimeRange {
    pub(super) from: Option<Moment>,
    pub(super) to: Option<Moment>,
}

impl TimeRange {
    /// A time without a day takes its day from the other end.
    pub(super) fn new(
        from: Option<When>,
        to: Option<When>,
        now: Moment,
        zone: &Zone,
    ) -> Result<Self, String> {
        let beyond = "the time is beyond the calendar; check its year";
        let dated_end = to.filter(|to| !matches!(to, When::Clock(_)));
        let dated_end = dated_end.and_then(|to| to.end(None, now, zone));
        let before = dated_end.map_or(now, |end| now.min(end - Duration::from_millis(1)));
        let from = from.map(|from| from.start(before, now, zone).ok_or(beyond)).transpose()?;
        let to = to.map(|to| to.end(from, now, zone).ok_or(beyond)).transpose()?;
        match from.zip(to) {
            Some((from, to)) if from >= to => Err(format!(
                "the start, {from}, is not before the end, {to}; correct --from or --to"
            )),
            _ => Ok(Self { from, to }),
        }
    }

    pub(super) fn contains(self, at: Moment) -> bool {
        self.from.is_none_or(|from| from <= at) && self.to.is_none_or(|to| at <= to)
    }
}

/// Parses `90s`, `15m`, `2h` or `7d`. jiff parses all units but days, which have 24 hours here.
pub(super) fn span_from(text: &str) -> Result<Duration, String> {
    let days = text.strip_suffix('d').and_then(|days| days.parse::<u64>().ok());
    if let Some(days) = days {
        return days
            .checked_mul(86_400)
            .map(Duration::from_secs)
            .ok_or_else(|| "too long".to_owned());
    }
    let expected = || "expected a time span such as 90s, 30m or 2h".to_owned();
    let span: jiff::SignedDuration = text.parse().map_err(|_| expected())?;
    Duration::try_from(span).map_err(|_| "a span cannot be negative".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_span_without_a_unit_is_refused_with_examples() {
        assert_eq!(span_from("2h"), Ok(Duration::from_secs(7200)));
        assert_eq!(span_from("7d"), Ok(Duration::from_hours(7 * 24)));
        for wrong in ["2", "yesterday", ""] {
            let why = span_from(wrong).unwrap_err();
            assert_eq!(why, "expected a time span such as 90s, 30m or 2h", "{wrong:?}");
        }
    }

    fn range(from: &str, to: &str) -> Result<String, String> {
        let when = |text: &str| (!text.is_empty()).then(|| When::read(text).unwrap());
        let zone = Zone::from(jiff::tz::TimeZone::fixed(jiff::tz::offset(1)));
        let now = zone.moment("2026-12-31 09:00".parse().unwrap()).unwrap();
        let range = TimeRange::new(when(from), when(to), now, &zone)?;
        let local = |at| format!("{} {}", zone.date(at).unwrap().day(), zone.clock(at));
        let ends = [range.from, range.to].map(|end| end.map(local).unwrap_or_default());
        Ok(ends.join(".."))
    }

    #[test]
    fn a_time_of_the_day_is_the_latest_one_that_fits_the_other_end() {
        for (from, to, expected) in [
            ("3:00", "", "31 03:00.."),
            ("22:00", "", "30 22:00.."),
            ("", "03:00:00", "..31 03:00"),
            ("23:50", "00:10", "30 23:50..31 00:10"),
            ("08:00", "10:00", "31 08:00..31 10:00"),
            ("2026-12-24 02:50", "03:10", "24 02:50..24 03:10"),
            ("00:00", "2026-12-24", "24 00:00..25 00:00"),
            ("2026-12-24", "2026-12-24", "24 00:00..25 00:00"),
            ("2026-12-24T02:00:00Z", "2h", "24 03:00..31 07:00"),
        ] {
            assert_eq!(range(from, to).unwrap(), expected, "{from} to {to}");
        }
        assert!(range("1h", "2h").unwrap_err().contains("not before"));
        for wrong in ["25:00", "3", "2026-02-30", ""] {
            assert!(When::read(wrong).is_err(), "{wrong:?}");
        }
    }
}
