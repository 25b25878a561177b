//! The appointed time of the weekly summary.

use std::fmt;

use jiff::civil::{Time, Weekday};
use serde::{Serialize, Serializer};

use vm_autoscale_config::{Scalar, ValueForm};
use vm_autoscale_model::{Moment, Zone};

const DAYS: [&str; 7] =
    ["monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"];

/// The value of `notify.weekly`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Weekly {
    /// This node sends no summary.
    #[default]
    Off,
    /// At this time of this day, by the node's clock.
    At(Weekday, Time),
}

impl Weekly {
    /// The last appointed time up to `now`. If the clocks change, a time that occurs twice counts the first time, and a
    /// skipped one an hour later.
    pub fn last(self, now: Moment, zone: &Zone) -> Option<Moment> {
        let Self::At(day, time) = self else {
            return None;
        };
        let dates = std::iter::successors(zone.date(now), |date| date.yesterday().ok());
        let dates = dates.take(15).filter(|date| date.weekday() == day);
        let mut moments = dates.filter_map(|date| zone.moment(date.to_datetime(time)));
        moments.find(|moment| *moment <= now)
    }
}

impl Scalar for Weekly {
    fn expected() -> String {
        "a day of the week and a time, such as monday 08:00, or off".to_owned()
    }

    fn form() -> ValueForm {
        ValueForm::Pattern(r"^(off|[A-Za-z]+ +[0-9]{1,2}:[0-9]{2})$")
    }

    /// `monday 08:00`, `Mon 8:00`, `off`.
    fn read(text: &str) -> Result<Self, Option<String>> {
        if text == "off" {
            return Ok(Self::Off);
        }
        let read = || {
            let (day, time) = text.split_once(' ')?;
            let day = day.to_ascii_lowercase();
            let day = DAYS.iter().position(|name| *name == day || name[..3] == day)?;
            let day = Weekday::from_monday_zero_offset(i8::try_from(day).ok()?).ok()?;
            let (hour, minute) = time.trim_start().split_once(':')?;
            let number = |text: &str, least: usize| {
                let is_digits = text.bytes().all(|byte| byte.is_ascii_digit());
                (is_digits && (least..=2).contains(&text.len())).then(|| text.parse().ok())?
            };
            let time = Time::new(number(hour, 1)?, number(minute, 2)?, 0, 0).ok()?;
            Some(Self::At(day, time))
        };
        read().ok_or(None)
    }

    fn show(&self) -> String {
        self.to_string()
    }
}

impl fmt::Display for Weekly {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Off => f.write_str("off"),
            Self::At(day, time) => {
                let day = DAYS[usize::from(day.to_monday_zero_offset().unsigned_abs())];
                write!(f, "{day} {:02}:{:02}", time.hour(), time.minute())
            }
        }
    }
}

impl Serialize for Weekly {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use jiff::tz::TimeZone;

    use super::*;

    #[test]
    fn a_day_and_a_time_are_read_in_their_usual_spellings() {
        for (text, shown) in [
            ("monday 08:00", "monday 08:00"),
            ("Sun  7:30", "sunday 07:30"),
            ("FRIDAY 23:59", "friday 23:59"),
            ("off", "off"),
        ] {
            assert_eq!(Weekly::read(text).unwrap().show(), shown);
        }
        for text in
            ["", "monday", "08:00", "mo 08:00", "mon 24:00", "mon 8:0", "mon -1:00", "mon 8:00 pm"]
        {
            assert!(Weekly::read(text).is_err(), "{text}");
        }
    }

    /// The appointed times that the five minutes of `days` days from `from` on find, in UTC.
    fn appointed(setting: &str, from: &str, days: u32) -> Vec<String> {
        let berlin = Zone::from(TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap());
        let from = Moment::from_millis(from.parse::<jiff::Timestamp>().unwrap().as_millisecond());
        let weekly = Weekly::read(setting).unwrap();
        let last = |step: u32| {
            let now = from + Duration::from_secs(300) * step;
            weekly.last(now, &berlin).unwrap().rfc3339()[5..16].to_owned()
        };
        let mut found = Vec::from_iter((0..days * 288).map(last));
        found.dedup();
        found
    }

    #[test]
    fn each_week_has_one_time_also_when_the_clocks_change() {
        let (spring, autumn) = ("2027-03-23T00:00:00Z", "2027-10-26T00:00:00Z");
        assert_eq!(appointed("monday 08:00", spring, 7), ["03-22T07:00", "03-29T06:00"]);
        assert_eq!(appointed("sunday 02:30", spring, 7), ["03-21T01:30", "03-28T01:30"]);
        assert_eq!(appointed("sunday 02:30", autumn, 7), ["10-24T00:30", "10-31T00:30"]);
        assert_eq!(Weekly::Off.last(Moment::default(), &Zone::default()), None);
    }
}
