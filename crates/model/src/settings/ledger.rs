//! The resource use of VMs over time, its prices, and the budgets for a day and a month.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::AddAssign;

use jiff::civil::Date;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::{BudgetUnit, Moment, Per, Reason, Resource};

/// The resource use of a VM: allocation × time, as integers.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema,
)]
pub struct Consumption {
    /// Core-milliseconds.
    #[serde(
        rename = "core_seconds",
        serialize_with = "in_seconds",
        deserialize_with = "from_seconds"
    )]
    #[schemars(with = "f64", description = "Core-seconds.")]
    pub core_ms: i64,
    /// MiB-seconds.
    #[serde(rename = "mib_seconds")]
    pub mib_s: i64,
}

/// The JSON form is in seconds, like every duration for programs.
fn in_seconds<S: Serializer>(milliseconds: &i64, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_f64(*milliseconds as f64 / 1000.0)
}

fn from_seconds<'de, D: Deserializer<'de>>(deserializer: D) -> Result<i64, D::Error> {
    Ok((f64::deserialize(deserializer)? * 1000.0).round() as i64)
}

impl AddAssign for Consumption {
    fn add_assign(&mut self, other: Self) {
        self.core_ms += other.core_ms;
        self.mib_s += other.mib_s;
    }
}

/// The resource use of a VM since the start of a day or a month.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct PeriodConsumption {
    /// The end of the day or the month.
    pub until: Moment,
    pub used: Consumption,
}

/// The resource use of a VM in the current day and month.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct BudgetUse {
    pub day: PeriodConsumption,
    pub month: PeriodConsumption,
}

impl BudgetUse {
    /// Adds the resource use on another node, as far as its day and its month have not ended at `now`.
    pub fn add(&mut self, other: &Self, now: Moment) {
        let periods = [(&mut self.day, other.day), (&mut self.month, other.month)];
        for (own, other) in periods {
            if other.until > now {
                own.used += other.used;
            }
        }
    }
}

/// Core-hours or GiB-hours.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Hours(pub u32);

/// The budget of a VM for one resource. When it is used up, the VM does not grow; `None` means unlimited.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct Budget {
    pub per_day: Option<Hours>,
    pub per_month: Option<Hours>,
}

impl Budget {
    /// The reason why `resource` must not grow at `now`; `None` if the budget is not used up.
    pub fn used_up(&self, spent: &BudgetUse, resource: Resource, now: Moment) -> Option<Reason> {
        // If both budgets are used up, the reason names the month, because it ends later.
        let periods =
            [(self.per_month, spent.month, Per::Month), (self.per_day, spent.day, Per::Day)];
        periods.into_iter().find_map(|(budget, since, per)| {
            if since.until <= now {
                return None;
            }
            let budget = budget?;
            let (used, hour, unit) = match resource {
                Resource::Cpu => (since.used.core_ms, 3_600_000, BudgetUnit::CoreHour),
                Resource::Memory => (since.used.mib_s, 1024 * 3600, BudgetUnit::GibHour),
            };
            (used >= i64::from(budget.0) * hour).then_some(Reason::BudgetUsedUp {
                budget: budget.0,
                unit,
                per,
                until: since.until,
            })
        })
    }
}

/// A price, in millionths of the currency's unit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Price(pub u64);

impl fmt::Display for Price {
    /// Without trailing zeros: `0.012`, `3`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = format!("{}.{:06}", self.0 / 1_000_000, self.0 % 1_000_000);
        f.pad(text.trim_end_matches('0').trim_end_matches('.'))
    }
}

impl Serialize for Price {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// The prices of a plan.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct Prices {
    pub core_hour: Price,
    pub gib_hour: Price,
}

/// The currency and the prices of the ledger.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct LedgerSettings {
    pub currency: Option<String>,
    /// The prices by plan and by the first day on which they are valid. The plan of a VM is its profile.
    pub prices: BTreeMap<String, BTreeMap<Date, Prices>>,
}

impl LedgerSettings {
    /// The prices of `plan` by their first day. A plan without prices has those of the plan `default`.
    pub fn plan_prices(&self, plan: &str) -> Option<&BTreeMap<Date, Prices>> {
        self.prices.get(plan).or_else(|| self.prices.get("default"))
    }
}

/// The days of a ledger. Both ends belong to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Period {
    first: Date,
    last: Date,
}

impl Period {
    /// The days from `first` to `last`.
    pub fn new(first: Date, last: Date) -> Result<Self, &'static str> {
        let most = first.checked_add(jiff::Span::new().days(365));
        match most {
            _ if first > last => Err("the first day is after the last day"),
            Ok(most) if last > most => Err("a ledger has at most 366 days"),
            // The end of the last day is the start of the next one.
            _ if last.tomorrow().is_err() => Err("the date is out of range"),
            _ => Ok(Self { first, last }),
        }
    }

    /// All days of the month of `day`.
    pub fn month_of(day: Date) -> Result<Self, &'static str> {
        Self::new(day.first_of_month(), day.last_of_month())
    }

    /// All days of a month such as `2026-12`.
    pub fn month_from(text: &str) -> Result<Self, &'static str> {
        let first = (text.len() == 7).then(|| format!("{text}-01").parse().ok());
        let first = first.flatten().ok_or("expected a month such as 2026-12")?;
        Self::month_of(first)
    }

    pub fn first(&self) -> Date {
        self.first
    }

    pub fn last(&self) -> Date {
        self.last
    }

    /// The month, such as `2026-12`, if these are all its days.
    pub fn month(&self) -> Option<String> {
        let is_month = Self::month_of(self.first) == Ok(*self);
        is_month.then(|| self.first.strftime("%Y-%m").to_string())
    }

    pub fn has(&self, day: Date) -> bool {
        (self.first..=self.last).contains(&day)
    }

    pub fn days(&self) -> impl Iterator<Item = Date> {
        let last = self.last;
        let days = self.first.series(jiff::Span::new().days(1));
        days.take_while(move |day| *day <= last)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_month_is_a_year_and_a_month_only() {
        let month = Period::month_from("2026-12").unwrap();
        assert_eq!(month.first().to_string(), "2026-12-01");
        assert_eq!(month.last().to_string(), "2026-12-31");
        for bad in ["2026-13", "2026", "12-2026", "2026-12-01", "9999-12", ""] {
            assert!(Period::month_from(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_period_has_up_to_a_year_of_days_and_knows_whether_it_is_a_month() {
        let new =
            |first: &str, last: &str| Period::new(first.parse().unwrap(), last.parse().unwrap());
        assert!(new("2026-12-02", "2026-12-01").is_err());
        assert!(new("2026-01-01", "2027-01-02").is_err());
        assert_eq!(new("2028-01-01", "2028-12-31").unwrap().days().count(), 366);
        let month = |first, last| new(first, last).unwrap().month();
        assert_eq!(month("2026-02-01", "2026-02-28").as_deref(), Some("2026-02"));
        assert_eq!(month("2026-02-01", "2026-02-27"), None);
    }

    #[test]
    fn the_use_on_another_node_counts_until_its_day_or_month_ends() {
        let spent = |day: i64, month: i64| {
            let since = |until, mib_s| PeriodConsumption {
                until: Moment::from_millis(until),
                used: Consumption { core_ms: 0, mib_s },
            };
            BudgetUse { day: since(day, 1), month: since(month, 10) }
        };
        let mut sum = spent(200, 900);
        sum.add(&spent(100, 900), Moment::from_millis(100));
        assert_eq!((sum.day.used.mib_s, sum.month.used.mib_s), (1, 20));
    }
}
