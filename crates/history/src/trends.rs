//! Trends over months: the need by month, its growth, the date on which it reaches the maximum, and a sufficient fixed
//! size.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::reader::{HistoryError, Reader, seconds};
use super::series::in_units;
use super::store::{DAY, Guest, LEVELS};
use super::usage::{Row, Usage, percentile};
use vm_autoscale_model::report::GuestNeed;
use vm_autoscale_model::{Amount, GuestKind, Moment, Resource, VmId, sufficient_size};

/// The number of days for the growth.
const GROWTH_DAYS: i64 = 90;
/// The smallest number of days for the growth.
const LEAST_DAYS: usize = 14;
/// The largest number of days for which a forecast is useful.
const AHEAD_DAYS: f64 = 365.0;
/// The number of days for the fixed size. Quarters of an hour are not kept longer.
const SIZE_DAYS: i64 = 35;
const MONTH_DAYS: f64 = 365.25 / 12.0;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct Trends {
    pub vmid: VmId,
    pub kind: GuestKind,
    pub cpu: Trend,
    pub memory: Trend,
    /// The months in UTC, oldest first.
    pub months: Vec<Month>,
}

/// The trend of one resource. Amounts are in `unit`; `None` means that there are too few samples.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct Trend {
    /// The unit: `cores` or `MiB`.
    #[schemars(extend("enum" = ["cores", "MiB"]))]
    pub unit: String,
    /// The growth per month of the need of a busy day: the median slope between all pairs of the last 90 days.
    pub growth_per_month: Option<f64>,
    pub max: Option<f64>,
    /// The date on which a busy day needs the maximum if the growth continues; `None` if this is more than a year
    /// ahead.
    pub reaches_max: Option<Moment>,
    /// The fixed sizes that would be sufficient.
    pub fixed_size: Option<FixedSize>,
}

/// Recommended fixed sizes that can be set, from the peak of each quarter of an hour in the last 35 days.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct FixedSize {
    /// The number of measured days.
    pub days: f64,
    /// The size if the highest 5 % of the peaks are ignored.
    pub for_95_percent: f64,
    /// The size if the highest 1 % of the peaks are ignored.
    pub for_99_percent: f64,
    /// The recommended size, as in `vm-autoscale report`. For a guest that is in no report, it is the highest peak with
    /// headroom.
    pub for_all: f64,
    /// The time from which `for_all` holds, while it is provisional.
    #[serde(default)]
    pub holds_from: Option<Moment>,
    /// Whether the VM used its whole allocation at such times, so that it may have needed more.
    pub at_least: bool,
    /// The mean allocation, for comparison.
    pub had: f64,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct Month {
    /// The month, such as `2026-11`.
    pub month: String,
    /// The CPU, in cores.
    pub cpu: Option<ResourceMonth>,
    /// The memory, in MiB.
    pub memory: Option<ResourceMonth>,
}

/// One resource in one month.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct ResourceMonth {
    /// The mean need.
    pub need: f64,
    /// The need on a busy day: 95 % of the days needed no more.
    pub busy: f64,
    /// The mean allocation.
    pub has: f64,
}

/// The samples of one VM from which its trends are computed. After a migration, each node has a part of them.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct TrendSamples {
    kind: GuestKind,
    /// The need and the allocation by day, and in each quarter of an hour of the last [`SIZE_DAYS`], with the start in
    /// seconds since 1970. The current day comes in finer rows.
    days: Vec<(i64, Row)>,
    quarters: Vec<(i64, Row)>,
    /// The guest in the report of its node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    assessed: Option<GuestNeed>,
}

impl Trends {
    /// Takes the recommended sizes from the report about the guest, which also knows its configuration, its node and
    /// its pressure events.
    pub fn follow_report(&mut self, guest: &GuestNeed) {
        for (trend, need) in [(&mut self.cpu, &guest.cpu), (&mut self.memory, &guest.memory)] {
            if let Some((fixed, size)) = trend.fixed_size.as_mut().zip(need.size) {
                fixed.for_95_percent = fixed.for_95_percent.min(size);
                fixed.for_99_percent = fixed.for_99_percent.min(size);
                fixed.for_all = size;
                fixed.at_least = need.is_starved();
                fixed.holds_from = need.holds_from;
            }
        }
    }
}

impl Reader {
    /// The trends of `vm` at `now`, from the samples of this node. `most` has the known maximums of the VM.
    pub fn trends(&self, vm: VmId, most: &[Amount], now: Moment) -> Result<Trends, HistoryError> {
        Ok(self.trend_samples(vm, None, now)?.trends(vm, most, now))
    }

    /// The samples for the trends of `vm` at `now`. If the agent manages the VM, `managed` has its kind: without
    /// samples, its trends are then unknown.
    pub fn trend_samples(
        &self,
        vm: VmId,
        managed: Option<GuestKind>,
        now: Moment,
    ) -> Result<TrendSamples, HistoryError> {
        let now = seconds(now);
        let kind = match (self.guest(vm), managed) {
            (Err(HistoryError::NoSamples(_)), Some(kind)) => {
                let days = Vec::new();
                let quarters = Vec::new();
                return Ok(TrendSamples { kind, days, quarters, assessed: None });
            }
            (known, _) => known?.1.kind,
        };
        Ok(TrendSamples {
            kind,
            days: self.rows(vm, 3, 0, now)?,
            quarters: self.rows(vm, 1, now - SIZE_DAYS * DAY, now)?,
            assessed: None,
        })
    }
}

impl TrendSamples {
    /// These samples and those of another node.
    #[must_use]
    pub fn with(mut self, other: Self) -> Self {
        self.days.extend(other.days);
        self.quarters.extend(other.quarters);
        self.assessed = self.assessed.or(other.assessed);
        self
    }

    /// These samples with their `guest` in the report of this node, if it is there.
    #[must_use]
    pub fn assessed_as(mut self, guest: Option<&GuestNeed>) -> Self {
        self.assessed = guest.cloned();
        self
    }

    /// The trends of `vm` at `now`. `most` has the known maximums of the VM.
    pub fn trends(self, vm: VmId, most: &[Amount], now: Moment) -> Trends {
        let days = by_day(self.days);
        let trend = |resource: Resource| {
            let max = most.iter().find(|amount| amount.resource() == resource);
            let usage = |row: &Row| row.usage_and_limits(resource).0;
            let of_days: Vec<(i64, Usage)> =
                days.iter().map(|(day, row)| (*day, usage(row))).collect();
            let parts: Vec<Usage> = self.quarters.iter().map(|(_, row)| usage(row)).collect();
            let max = max.map(|max| max.value());
            trend(self.kind, resource, &of_days, &parts, max, seconds(now))
        };
        let mut months: BTreeMap<String, Vec<Row>> = BTreeMap::new();
        for (day, row) in &days {
            months.entry(month_of(*day)).or_default().push(*row);
        }
        let mut trends = Trends {
            vmid: vm,
            kind: self.kind,
            cpu: trend(Resource::Cpu),
            memory: trend(Resource::Memory),
            months: months.into_iter().map(month).collect(),
        };
        if let Some(guest) = &self.assessed {
            trends.follow_report(guest);
        }
        trends
    }
}

impl Reader {
    /// The largest need of `guest` in each quarter of an hour of the last two weeks, in cores or MiB, oldest first.
    pub fn peaks(
        &self,
        guest: &Guest,
        resource: Resource,
        now: Moment,
    ) -> Result<Vec<(Moment, f64)>, HistoryError> {
        let vm = guest.vmid;
        // Another VM can have had the number before.
        if !self.guest(vm)?.1.is(guest) {
            return Err(HistoryError::NoSamples(vm));
        }
        let to = LEVELS[1].start(seconds(now));
        let peak = |(t, row): (i64, Row)| {
            let usage = match resource {
                Resource::Cpu => row.cpu,
                Resource::Memory => row.memory,
            };
            let at = Moment::from_millis(t * 1000);
            (usage.seconds > 0).then(|| (at, in_units(resource, usage.peak as f64)))
        };
        let quarters = self.rows(vm, 1, to - 14 * DAY, to)?;
        Ok(quarters.into_iter().filter_map(peak).collect())
    }
}

/// Joins rows to days.
fn by_day(rows: Vec<(i64, Row)>) -> BTreeMap<i64, Row> {
    let mut days: BTreeMap<i64, Vec<Row>> = BTreeMap::new();
    for (t, row) in rows {
        days.entry(t.div_euclid(DAY)).or_default().push(row);
    }
    days.into_iter().map(|(day, parts)| (day, Row::join(&parts))).collect()
}

/// The month, such as `2026-11`, of a day since 1970.
fn month_of(day: i64) -> String {
    let date = Moment::from_millis(day * DAY * 1000).to_string();
    date.chars().take(7).collect()
}

fn month((month, days): (String, Vec<Row>)) -> Month {
    let all = Row::join(&days);
    let resource = |resource: Resource, usage: Usage| {
        Some(ResourceMonth {
            need: in_units(resource, usage.mean(usage.need)?),
            busy: in_units(resource, usage.busy as f64),
            has: in_units(resource, usage.mean(usage.has)?),
        })
    };
    Month {
        month,
        cpu: resource(Resource::Cpu, all.cpu),
        memory: resource(Resource::Memory, all.memory),
    }
}

fn trend(
    kind: GuestKind,
    resource: Resource,
    days: &[(i64, Usage)],
    quarters: &[Usage],
    max: Option<f64>,
    now: i64,
) -> Trend {
    let today = now.div_euclid(DAY);
    // The busy need of a day is unknown if less than half of the day was measured.
    let whole =
        |(day, usage): &&(i64, Usage)| *day >= today - GROWTH_DAYS && usage.seconds >= DAY / 2;
    let points: Vec<(f64, f64)> = days
        .iter()
        .filter(whole)
        .map(|(day, usage)| (*day as f64, in_units(resource, usage.busy as f64)))
        .collect();

    // Fit a line through the days, and extrapolate it to the maximum.
    let line = theil_sen_fit(&points);
    let reaches_max = line.zip(max).and_then(|((slope, at), max)| {
        let ahead = (max - at(today as f64)) / slope;
        let is_ahead = slope > 0.0 && ahead <= AHEAD_DAYS;
        is_ahead.then(|| Moment::from_millis((now + (ahead.max(0.0) * DAY as f64) as i64) * 1000))
    });
    Trend {
        unit: resource.unit().to_owned(),
        growth_per_month: line.map(|(slope, _)| (slope * MONTH_DAYS * 100.0).round() / 100.0),
        max,
        reaches_max,
        fixed_size: fixed_size(kind, resource, quarters),
    }
}

/// The line through `points` whose slope is the median of the slopes between all pairs (Theil–Sen estimator). A few
/// unusual days do not change it. `None` if there are too few points.
fn theil_sen_fit(points: &[(f64, f64)]) -> Option<(f64, impl Fn(f64) -> f64 + Copy)> {
    if points.len() < LEAST_DAYS {
        return None;
    }
    let pairs = points.iter().enumerate().flat_map(|(index, (x, y))| {
        points[index + 1..].iter().map(move |(later, then)| (then - y) / (later - x))
    });
    let slope = median(pairs.collect())?;
    let offset = median(points.iter().map(|(x, y)| y - slope * x).collect())?;
    Some((slope, move |x| offset + slope * x))
}

fn median(mut values: Vec<f64>) -> Option<f64> {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied()
}

fn fixed_size(kind: GuestKind, resource: Resource, quarters: &[Usage]) -> Option<FixedSize> {
    let known = quarters.iter().filter(|usage| usage.seconds > 0);
    // A lack of CPU for seconds only delays a program. A lack of memory kills it.
    let peak = |usage: &Usage| match resource {
        Resource::Cpu => usage.busy,
        Resource::Memory => usage.peak,
    };
    let mut peaks: Vec<i64> = known.clone().map(peak).collect();
    let seconds: i64 = known.clone().map(|usage| usage.seconds).sum();
    let has: i64 = known.clone().map(|usage| usage.has).sum();
    let full = known.filter(|usage| usage.is_full());
    let full = full.map(peak).max();
    let mut enough = |percentage| percentile(&mut peaks, percentage);
    let [for_95, for_99, for_all] = [enough(95)?, enough(99)?, enough(100)?];
    let size =
        |peak: i64| sufficient_size(kind, resource.amount(in_units(resource, peak as f64))).value();
    Some(FixedSize {
        days: (seconds as f64 / DAY as f64 * 10.0).round() / 10.0,
        for_95_percent: size(for_95),
        for_99_percent: size(for_99),
        for_all: size(for_all),
        holds_from: None,
        at_least: full >= Some(for_95),
        had: in_units(resource, has as f64 / seconds as f64),
    })
}

#[cfg(test)]
mod tests;
