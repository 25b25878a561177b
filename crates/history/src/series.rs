//! The need and the allocation of one VM over time, in equal steps.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::reader::{HistoryError, Reader, seconds};
use super::store::limits::LimitsSince;
use super::store::{DAY, LEVELS, Level};
use super::usage::{Limits, Row};
use vm_autoscale_model::{Moment, Resource, VmId};

/// The steps in seconds for a query without a step.
const STEPS: [i64; 5] = [60, 900, 3600, 6 * 3600, DAY];
/// The largest number of steps for a query without a step: enough for a chart.
const ENOUGH: i64 = 400;
/// The largest number of steps of a query, which bounds the memory: the minutes of 14 days.
const MOST: i64 = 20_000;

/// The samples of one VM. The value at index `i` is for the span that starts `i × step` seconds after `from`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct Series {
    pub vmid: VmId,
    /// The start of the first span.
    pub from: Moment,
    /// The length of a span in seconds.
    pub step: i64,
    /// The CPU, in cores.
    pub cpu: Columns,
    /// The memory, in MiB.
    pub memory: Columns,
    /// Seconds in which the CPU limit (`cpulimit`) limited the VM.
    pub throttled: Vec<i64>,
    /// The end of the last span, in seconds since 1970.
    #[serde(skip)]
    end: i64,
}

/// One resource, with a value for each span; `None` means unknown.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct Columns {
    /// The unit: `cores` or `MiB`.
    #[schemars(extend("enum" = ["cores", "MiB"]))]
    pub unit: String,
    /// The mean need.
    pub need: Vec<Option<f64>>,
    /// The largest need at any decision.
    pub peak: Vec<Option<f64>>,
    /// The mean allocation.
    pub has: Vec<Option<f64>>,
    /// The minimum at the end of the span.
    pub min: Vec<Option<f64>>,
    /// The maximum at the end of the span.
    pub max: Vec<Option<f64>>,
    /// Seconds in which the need or the allocation was unknown, or the VM did not run.
    pub unknown: Vec<i64>,
}

impl Reader {
    /// The samples of `vm` from `from` to `to`. Without a `step`, the length of the time determines it. A span starts
    /// at a multiple of the step, in UTC.
    pub fn series(
        &self,
        vm: VmId,
        from: Moment,
        to: Moment,
        step: Option<Duration>,
    ) -> Result<Series, HistoryError> {
        let (series, is_known) = self.part(vm, from, to, step)?;
        if is_known { Ok(series) } else { Err(HistoryError::NoSamples(vm)) }
    }

    /// The same as [`Self::series`], and whether the VM has samples. If it has none, all values are unknown here, and
    /// another node can have them.
    ///
    /// # Errors
    /// As [`Self::series`], except that a VM without samples is no error.
    pub fn part(
        &self,
        vm: VmId,
        from: Moment,
        to: Moment,
        step: Option<Duration>,
    ) -> Result<(Series, bool), HistoryError> {
        let from = seconds(from);
        let to = seconds(to);
        let age = self.newest()?.unwrap_or(to) - from;
        let step = match step {
            Some(step) => checked_step(step, age)?,
            None => default_step(to - from, age),
        };
        if (to - from) / step > MOST {
            let why = format!("more than {MOST} steps; use a longer step or a shorter time");
            return Err(HistoryError::Query(why));
        }

        // Group the rows into steps that start at multiples of `step`.
        let first = from - from.rem_euclid(step);
        let (rows, limits, is_known) = match self.rows(vm, level(step), first, to) {
            Err(HistoryError::NoSamples(_)) => (Vec::new(), Vec::new(), false),
            rows => (rows?, self.limits(vm, to)?, true),
        };
        let mut spans: BTreeMap<i64, Vec<Row>> = BTreeMap::new();
        for (t, row) in rows {
            spans.entry((t - first) / step).or_default().push(row);
        }

        // Every step gets a value, even without rows. The last step can be shorter.
        let count = (to - first).max(0).unsigned_abs().div_ceil(step.unsigned_abs());
        let spans: Vec<(i64, Row)> = (0..count as i64)
            .map(|index| {
                let parts = spans.get(&index).map_or(&[][..], Vec::as_slice);
                let begin = first + index * step;
                let mut row = Row::join(parts);
                let end = to.min(begin + step);
                // While the VM was on another node, that node knew its limits.
                if !parts.is_empty() {
                    row.limits = limits_at(&limits, end);
                }
                (end - begin, row)
            })
            .collect();

        let series = Series {
            vmid: vm,
            from: Moment::from_millis(first * 1000),
            step,
            cpu: Columns::new(Resource::Cpu, &spans),
            memory: Columns::new(Resource::Memory, &spans),
            throttled: spans.iter().map(|(_, row)| row.throttled).collect(),
            end: to,
        };
        Ok((series, is_known))
    }
}

impl Series {
    /// Adds the samples of another node for the same spans.
    pub fn add(&mut self, other: &Self) {
        let first = seconds(self.from);
        for (index, throttled) in self.throttled.iter_mut().enumerate() {
            let length = self.step.min(self.end - first - index as i64 * self.step);
            *throttled += other.throttled.get(index).unwrap_or(&0);
            self.cpu.add(&other.cpu, index, length);
            self.memory.add(&other.memory, index, length);
        }
    }

    /// The start of each span.
    pub fn times(&self) -> impl Iterator<Item = Moment> {
        let from = self.from.as_millis();
        let step = self.step * 1000;
        (0..self.throttled.len() as i64).map(move |index| Moment::from_millis(from + index * step))
    }
}

impl Columns {
    /// Adds the values of `other` for the span `index`, which has `length` seconds.
    fn add(&mut self, other: &Self, index: usize, length: i64) {
        let get = |values: &[Option<f64>]| values.get(index).copied().flatten();
        let Some(unknown) = other.unknown.get(index) else {
            return;
        };
        let [own, others] = [self.unknown[index], *unknown].map(|unknown| length - unknown);
        let mean = |one: Option<f64>, other: Option<f64>| match (one, other) {
            (Some(one), Some(other)) => {
                let sum = one * own as f64 + other * others as f64;
                Some((sum / (own + others).max(1) as f64 * 1000.0).round() / 1000.0)
            }
            _ => one.or(other),
        };
        self.need[index] = mean(self.need[index], get(&other.need));
        self.has[index] = mean(self.has[index], get(&other.has));
        self.min[index] = self.min[index].or(get(&other.min));
        self.max[index] = self.max[index].or(get(&other.max));
        let peaks = self.peak[index].into_iter().chain(get(&other.peak));
        self.peak[index] = peaks.reduce(f64::max);
        self.unknown[index] = (length - own - others).max(0);
    }

    fn new(resource: Resource, spans: &[(i64, Row)]) -> Self {
        let mut columns = Self {
            unit: resource.unit().to_owned(),
            need: Vec::new(),
            peak: Vec::new(),
            has: Vec::new(),
            min: Vec::new(),
            max: Vec::new(),
            unknown: Vec::new(),
        };
        for (length, row) in spans {
            let (usage, [min, max]) = row.usage_and_limits(resource);
            let shown = |base: Option<f64>| base.map(|base| in_units(resource, base));
            columns.need.push(shown(usage.mean(usage.need)));
            columns.peak.push(shown((usage.seconds > 0).then_some(usage.peak as f64)));
            columns.has.push(shown(usage.mean(usage.has)));
            columns.min.push(shown(min.map(|min| min as f64)));
            columns.max.push(shown(max.map(|max| max as f64)));
            columns.unknown.push((length - usage.seconds).max(0));
        }
        columns
    }
}

/// The active limits just before `end`. `changes` are sorted by time.
fn limits_at(changes: &[LimitsSince], end: i64) -> Limits {
    let next = changes.partition_point(|(t, _)| *t < end);
    let last = changes[..next].last();
    last.map(|(_, limits)| *limits).unwrap_or_default()
}

/// Converts thousandths of a core to cores, and rounds MiB.
pub(super) fn in_units(resource: Resource, base: f64) -> f64 {
    match resource {
        Resource::Cpu => base.round() / 1000.0,
        Resource::Memory => base.round(),
    }
}

/// The coarsest level whose rows add up to steps of `step` seconds.
fn level(step: i64) -> usize {
    let fits = |level: &Level| step % level.step == 0;
    LEVELS.iter().rposition(fits).unwrap_or(0)
}

/// Whether the database still has rows for this step that are `age` seconds older than the newest row.
fn is_kept(step: i64, age: i64) -> bool {
    // The agent deletes old rows at the end of an hour or a day.
    LEVELS[level(step)].keep.is_none_or(|keep| age <= keep + 3600)
}

/// The step for a query without a step.
fn default_step(length: i64, age: i64) -> i64 {
    let fits = |step: &&i64| length / **step <= ENOUGH && is_kept(**step, age);
    STEPS.iter().find(fits).copied().unwrap_or(DAY)
}

/// Checks the step of a query.
fn checked_step(step: Duration, age: i64) -> Result<i64, HistoryError> {
    const LONGEST_STEP: i64 = 400 * DAY;
    let refused = |why: String| Err(HistoryError::Query(why));
    let step = i64::try_from(step.as_secs()).unwrap_or(i64::MAX);
    if step == 0 || step % 60 != 0 {
        return refused("the step must be a whole number of minutes".to_owned());
    }
    if step > LONGEST_STEP {
        return refused("the step must not be longer than 400 days".to_owned());
    }
    if !is_kept(step, age) {
        let kept = "1-minute values are kept for 2 days, 15-minute values for 35 days, and hourly values for 400 days";
        return refused(format!("{kept}; use a longer step or a shorter time"));
    }
    Ok(step)
}
