//! The schedule: windows of the week with other limits, another mode or another policy.
//!
//! Windows use the node's time zone. A window opens and closes once on each of its days, also when daylight saving time
//! begins or ends: if a time occurs twice, the first one counts; a time in the skipped hour moves to after that hour.

use std::borrow::Cow;
use std::fmt;

use jiff::Timestamp;
use jiff::civil::{Date, Weekday};
use jiff::tz::TimeZone;
use serde::{Serialize, Serializer};

use crate::settings::{Mode, PolicyKind, VmSettings};
use crate::{Cores, Mib, Moment, Resource};

/// The minutes of a day.
const DAY: u16 = 24 * 60;

/// A time zone. The default is UTC.
#[derive(Debug, Clone, PartialEq, schemars::JsonSchema)]
#[schemars(with = "String")]
pub struct Zone(TimeZone);

impl Default for Zone {
    fn default() -> Self {
        Self(TimeZone::UTC)
    }
}

impl From<TimeZone> for Zone {
    fn from(zone: TimeZone) -> Self {
        Self(zone)
    }
}

impl Zone {
    /// The minute of the week in which `now` lies, from Monday 00:00 on.
    fn minute_of_week(&self, now: Moment) -> u16 {
        // A week has 10080 minutes, so the number fits.
        u16::try_from(self.second_of_week(now) / 60).unwrap_or(0)
    }

    /// The second of the week at `now`, from Monday 00:00, in local time. When the clocks change, an hour is skipped or
    /// repeated.
    pub fn second_of_week(&self, now: Moment) -> u32 {
        let Some(local) = self.local(now) else {
            return 0;
        };
        let day = local.weekday().to_monday_zero_offset();
        let [day, hour, minute, second] = [day, local.hour(), local.minute(), local.second()]
            .map(|part| u32::from(part.unsigned_abs()));
        ((day * 24 + hour) * 60 + minute) * 60 + second
    }

    /// The time of the day at `now`, such as `08:00`.
    pub fn clock(&self, now: Moment) -> TimeOfDay {
        TimeOfDay(self.minute_of_week(now) % DAY)
    }

    /// The local date at `now`.
    pub fn date(&self, now: Moment) -> Option<Date> {
        self.local(now).map(|local| local.date())
    }

    /// The begin of `date`: its first instant, also where daylight saving time begins at midnight.
    pub fn start_of(&self, date: Date) -> Option<Moment> {
        self.moment(date.at(0, 0, 0, 0))
    }

    /// The moment at which the node's clock shows the local time `time`.
    pub fn moment(&self, time: jiff::civil::DateTime) -> Option<Moment> {
        let at = self.0.to_timestamp(time).ok()?;
        Some(Moment::from_millis(at.as_millisecond()))
    }

    fn local(&self, now: Moment) -> Option<jiff::civil::DateTime> {
        let at = Timestamp::from_millisecond(now.as_millis()).ok()?;
        Some(self.0.to_datetime(at))
    }

    /// The moment of `time` on `date`.
    fn on(&self, date: Date, time: TimeOfDay) -> Option<Moment> {
        let (date, minutes) = match time.0 {
            DAY => (date.tomorrow().ok()?, 0),
            minutes => (date, minutes),
        };
        let hour = i8::try_from(minutes / 60).ok()?;
        self.moment(date.at(hour, i8::try_from(minutes % 60).ok()?, 0, 0))
    }
}

impl fmt::Display for Zone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.0.iana_name().unwrap_or("the node's time zone"))
    }
}

impl Serialize for Zone {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// A time of the day to the minute, up to `24:00`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, schemars::JsonSchema)]
#[schemars(with = "String")]
pub struct TimeOfDay(u16);

impl TimeOfDay {
    /// `None` if the time does not exist.
    pub fn new(hours: u16, minutes: u16) -> Option<Self> {
        let all = hours.checked_mul(60)?.checked_add(minutes)?;
        (minutes < 60 && all <= DAY).then_some(Self(all))
    }
}

impl fmt::Display for TimeOfDay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:02}:{:02}", self.0 / 60, self.0 % 60)
    }
}

impl Serialize for TimeOfDay {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// Some days of the week.
#[derive(Debug, Clone, Copy, PartialEq, Eq, schemars::JsonSchema)]
#[schemars(with = "String")]
pub struct Days(u8);

/// The names in the configuration, from Monday on.
const NAMES: [&str; 7] = ["mon", "tue", "wed", "thu", "fri", "sat", "sun"];

impl Days {
    pub const ALL: Self = Self(0b111_1111);
    pub const WEEKDAYS: Self = Self(0b001_1111);
    pub const WEEKEND: Self = Self(0b110_0000);
    pub const NONE: Self = Self(0);

    /// The days for a word of the configuration: `mon`, `weekdays`, `weekend`.
    pub fn named(word: &str) -> Option<Self> {
        match word {
            "weekdays" => Some(Self::WEEKDAYS),
            "weekend" => Some(Self::WEEKEND),
            _ => NAMES.iter().position(|name| *name == word).map(|day| Self(1 << day)),
        }
    }

    /// The union of both sets of days.
    pub fn and(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    fn has(self, day: Weekday) -> bool {
        self.0 & (1 << day.to_monday_zero_offset()) != 0
    }
}

impl fmt::Display for Days {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == Self::ALL {
            return f.pad("every day");
        }
        let named = NAMES.iter().enumerate();
        let named: Vec<&str> =
            named.filter(|(day, _)| self.0 & (1 << day) != 0).map(|(_, name)| *name).collect();
        f.pad(&named.join(" "))
    }
}

impl Serialize for Days {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// A part of the week with its own settings.
#[derive(Debug, Clone, PartialEq, Serialize, schemars::JsonSchema)]
pub struct Window {
    /// The name in the configuration.
    pub name: String,
    /// The days on which it opens.
    pub days: Days,
    /// The opening time.
    pub from: TimeOfDay,
    /// The closing time; on the next day if it is not after `from`.
    pub to: TimeOfDay,
    /// The settings in the window.
    pub sets: Overrides,
}

/// The settings of a window. `None` keeps the value of the profile.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize, schemars::JsonSchema)]
pub struct Overrides {
    /// The effect of decisions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mode: Option<Mode>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub policy: Option<PolicyKind>,
    #[serde(rename = "cpu.min", skip_serializing_if = "Option::is_none")]
    pub cpu_min: Option<Cores>,
    #[serde(rename = "cpu.max", skip_serializing_if = "Option::is_none")]
    pub cpu_max: Option<Cores>,
    #[serde(rename = "memory.min", skip_serializing_if = "Option::is_none")]
    pub memory_min: Option<Mib>,
    #[serde(rename = "memory.max", skip_serializing_if = "Option::is_none")]
    pub memory_max: Option<Mib>,
    /// The limits that are percentages of the guest's size.
    #[serde(skip_serializing_if = "crate::RelativeLimits::is_empty")]
    pub relative: crate::RelativeLimits,
}

impl Overrides {
    pub(super) fn apply(&self, own: &mut VmSettings) {
        own.mode = self.mode.unwrap_or(own.mode);
        own.policy = self.policy.unwrap_or(own.policy);
        own.cpu.min = self.cpu_min.or(own.cpu.min);
        own.cpu.max = self.cpu_max.or(own.cpu.max);
        own.memory.min = self.memory_min.or(own.memory.min);
        own.memory.max = self.memory_max.or(own.memory.max);
    }

    /// Whether the window sets the lower or the upper limit of `resource`.
    fn limits(&self, resource: Resource, lower: bool) -> bool {
        match (resource, lower) {
            (Resource::Cpu, true) => self.cpu_min.is_some(),
            (Resource::Cpu, false) => self.cpu_max.is_some(),
            (Resource::Memory, true) => self.memory_min.is_some(),
            (Resource::Memory, false) => self.memory_max.is_some(),
        }
    }
}

impl Window {
    /// The closing time, if the window is open at `now`.
    pub fn open_until(&self, now: Moment, zone: &Zone) -> Option<Moment> {
        let today = zone.local(now)?.date();
        let days = [today.yesterday().ok()?, today];
        days.into_iter()
            .filter_map(|date| self.on(date, zone))
            .find(|(opens, closes)| (*opens..*closes).contains(&now))
            .map(|(_, closes)| closes)
    }

    /// The next time after `now` at which the window opens or closes.
    fn next_edge(&self, now: Moment, zone: &Zone) -> Option<Moment> {
        let today = zone.local(now)?.date();
        let mut date = today.yesterday().ok()?;
        // The window of yesterday can still be open. The next window on the same weekday opens after seven days, or
        // after fourteen if the change of the clocks skips one.
        for _ in 0..17 {
            let edges = self.on(date, zone).map(|(opens, closes)| [opens, closes]);
            if let Some(edge) = edges.into_iter().flatten().find(|edge| *edge > now) {
                return Some(edge);
            }
            date = date.tomorrow().ok()?;
        }
        None
    }

    /// The opening and closing time of the window of `date`.
    fn on(&self, date: Date, zone: &Zone) -> Option<(Moment, Moment)> {
        if !self.days.has(date.weekday()) {
            return None;
        }
        let ends = if self.to > self.from { date } else { date.tomorrow().ok()? };
        let opens = zone.on(date, self.from)?;
        let closes = zone.on(ends, self.to)?;
        (opens < closes).then_some((opens, closes))
    }

    /// The open minutes of the week from Monday 00:00, as half-open ranges, for a week without a change of the clocks.
    pub fn in_week(&self) -> Vec<(u16, u16)> {
        const WEEK: u16 = 7 * DAY;
        let length = if self.to.0 > self.from.0 {
            self.to.0 - self.from.0
        } else {
            DAY - self.from.0 + self.to.0
        };
        let days = (0..7u16).filter(|day| self.days.0 & (1 << day) != 0);
        days.map(|day| day * DAY + self.from.0)
            .flat_map(|opens| match opens + length {
                closes if closes > WEEK => vec![(opens, WEEK), (0, closes - WEEK)],
                closes => vec![(opens, closes)],
            })
            .collect()
    }
}

impl fmt::Display for Window {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} to {}", self.days, self.from, self.to)
    }
}

/// The settings of a VM at one time.
#[derive(Debug, Clone, PartialEq)]
pub struct CurrentSettings<'a> {
    /// The settings, including those of open windows.
    pub settings: Cow<'a, VmSettings>,
    /// The open windows with their closing times. Of two windows that set the same value, the later one counts.
    pub windows: Vec<(&'a Window, Moment)>,
}

impl CurrentSettings<'_> {
    /// The open window that sets the lower or the upper limit of `resource`.
    pub fn window_that_limits(&self, resource: Resource, lower: bool) -> Option<&str> {
        let sets = |(window, _): &&(&Window, Moment)| window.sets.limits(resource, lower);
        let found = self.windows.iter().rfind(sets);
        found.map(|(window, _)| window.name.as_str())
    }
}

impl VmSettings {
    /// The settings at `now` in `zone`.
    pub fn scheduled_at(&self, now: Moment, zone: &Zone) -> CurrentSettings<'_> {
        let open = |window| Some((window, Window::open_until(window, now, zone)?));
        let windows: Vec<(&Window, Moment)> = self.schedule.iter().filter_map(open).collect();
        let mut settings = Cow::Borrowed(self);
        for (window, _) in &windows {
            window.sets.apply(settings.to_mut());
        }
        CurrentSettings { settings, windows }
    }

    /// The next time after `now` at which a window opens or closes.
    pub fn changes_at(&self, now: Moment, zone: &Zone) -> Option<Moment> {
        let edges = self.schedule.iter();
        edges.filter_map(|w| w.next_edge(now, zone)).min()
    }
}

#[cfg(test)]
mod tests;
