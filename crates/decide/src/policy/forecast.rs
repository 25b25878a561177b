//! Daily peaks, which are added to the size that a rule wants.
//!
//! For each quarter of an hour, the peaks of the last three days are stored, for working days and weekends separately.
//! With `predict`, the VM grows two minutes before a quarter to the size that all three days needed, and does not
//! shrink below this need in the half hour before. One day without the peak ends this.
//! The peaks are also learned without `predict`.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use vm_autoscale_model::{Days, KnownPeak, Moment, NextShrink, Reason, Resource, Size};

use super::memory::growth_threshold;
use super::{FULL, Observation, Want, clamp_size, round_up_to_step, with_headroom};

const QUARTER: u32 = 15 * 60;
const QUARTERS: u32 = 96;
const DAY: u32 = QUARTER * QUARTERS;
/// The number of days that must agree.
const DAYS: usize = 3;
/// The time without measurements after which the peaks are forgotten. The history is read for the same two weeks.
const EXPIRES_AFTER: Duration = Duration::from_secs(14 * DAY as u64);
/// The time in seconds before a peak at which the VM grows. A change takes one to two seconds for each step, and a
/// cooldown can delay it by a minute.
const LEAD: u32 = 120;
/// The increase from one quarter to the next that begins a peak in [`Forecast::peaks`].
const RISE: f64 = 1.1;
/// The smallest shrink to an expected need, as a fraction of the allocation. It reverses a scale-up by the built-in CPU headroom.
const LEAST_SHRINK: f64 = 0.2;
/// The largest number of listed peaks.
const LISTED: usize = 20;

/// The peaks of the last days.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Forecast {
    /// The peaks of the last [`DAYS`] days by quarter of the day: working days first, then weekends. Shared, because
    /// `backtest` keeps many copies.
    quarters: Arc<BTreeMap<u32, VecDeque<Size>>>,
    /// The present quarter.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    present: Option<OpenQuarter>,
}

/// The quarter that is not over yet, and its peak so far.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
struct OpenQuarter {
    quarter: u32,
    since: Moment,
    peak: Size,
}

/// The number of the quarter that contains this second of the week. Quarters of weekends follow those of working days.
fn quarter(second_of_week: u32) -> u32 {
    let weekend = second_of_week / DAY % 7 >= 5;
    second_of_week % DAY / QUARTER + if weekend { QUARTERS } else { 0 }
}

impl Forecast {
    /// Stores the need, and raises `want` if more is expected now or within [`LEAD`].
    pub(super) fn adjust(&mut self, observation: &Observation<'_>, mut want: Want) -> Want {
        let needs = observation.usage.iter().map(|sample| sample.value);
        let waiting = Size::from(observation.waiting.unwrap_or_default());
        let need = clamp_size(needs.fold(want.need + waiting, Size::max), observation.max);
        self.learn(observation.now, quarter(observation.second_of_week), need);
        if !observation.settings.predict {
            return want;
        }
        self.limit_shrink(observation, &mut want);
        let ahead = [observation.second_of_week, observation.second_of_week + LEAD];
        let [present, next] = ahead.map(quarter);
        let expecting = if self.expected(next) > self.expected(present) { next } else { present };
        let Some(expected) = self.expected(expecting) else {
            return want;
        };
        let amount = clamp_size(size_for(observation, expected), observation.max);
        // Between the scale-up and the peak, the rule keeps the size only because its shrink is not due yet.
        let is_ready = want.reason == Reason::Fits
            && amount > want.enough
            && round_up_to_step(observation, amount) >= want.amount;
        if amount <= want.amount && !is_ready {
            want.enough = want.enough.max(amount);
            return want;
        }
        want.amount = without_small_shrink(observation, want.amount.max(amount));
        want.enough = amount;
        want.reason = peak_ahead(observation, expected, expecting);
        want
    }

    /// Limits a shrink that a peak of the next two quarters would reverse. The agent can still reclaim for another VM.
    fn limit_shrink(&self, observation: &Observation<'_>, want: &mut Want) {
        for coming in [1, 2].map(|n| quarter(observation.second_of_week + n * QUARTER)) {
            if let Some((size, expected)) = self.kept_size(observation, coming, want.amount) {
                want.amount = size;
                want.reason = peak_ahead(observation, expected, coming);
            }
        }
        if let Some(outlook) = &mut want.outlook {
            let next = outlook.shrink.take();
            outlook.shrink = next.and_then(|next| self.limit_next_shrink(observation, next));
        }
    }

    /// Limits the announced shrink by the peaks around its time. `None` if they prevent the shrink.
    fn limit_next_shrink(
        &self,
        observation: &Observation<'_>,
        mut next: NextShrink,
    ) -> Option<NextShrink> {
        let wait = next.not_before.since(observation.now).as_secs() % u64::from(7 * DAY);
        let then = observation.second_of_week + wait as u32;
        for coming in [0, 1, 2].map(|n| quarter(then + n * QUARTER)) {
            if let Some((size, _)) = self.kept_size(observation, coming, next.to.into()) {
                next.to = observation
                    .resource
                    .amount(round_up_to_step(observation, size) + observation.overhead);
            }
        }
        (Size::from(next.to) < observation.allocation).then_some(next)
    }

    /// The size that the VM keeps instead of `to` for the need of `quarter`, and that need. `None` if `to` is enough.
    fn kept_size(
        &self,
        observation: &Observation<'_>,
        quarter: u32,
        to: Size,
    ) -> Option<(Size, Size)> {
        let expected = self.expected(quarter)?;
        let most = observation.allocation.min(observation.max);
        let size = without_small_shrink(observation, with_headroom(observation, expected));
        (to < most && expected >= grows_at(observation, to)).then(|| (size.min(most), expected))
    }

    /// Adds the need to the present quarter, or starts the next quarter.
    fn learn(&mut self, now: Moment, quarter: u32, need: Size) {
        let length = Duration::from_secs(QUARTER.into());
        match &mut self.present {
            Some(present) if present.quarter == quarter && now.since(present.since) <= length => {
                present.peak = present.peak.max(need);
            }
            present => {
                let ended = present.replace(OpenQuarter { quarter, since: now, peak: need });
                match ended {
                    Some(ended) if now.since(ended.since) > EXPIRES_AFTER => {
                        self.quarters = Arc::default()
                    }
                    Some(ended) => self.store_peak(ended.quarter, ended.peak),
                    None => {}
                }
            }
        }
    }

    /// Keeps the peak of a quarter that is over.
    fn store_peak(&mut self, quarter: u32, peak: Size) {
        let peaks = Arc::make_mut(&mut self.quarters).entry(quarter).or_default();
        // Two decimals are enough and limit the stored size.
        peaks.push_back(Size((peak.0 * 100.0).round() / 100.0));
        while peaks.len() > DAYS {
            peaks.pop_front();
        }
    }

    /// Whether the peak of any quarter is stored.
    pub(super) fn knows_peaks(&self) -> bool {
        !self.quarters.is_empty()
    }

    /// Stores the peaks of earlier quarters, oldest first, each with the second of the week at its start.
    pub(super) fn learn_past(&mut self, peaks: impl Iterator<Item = (u32, Size)>) {
        for (second_of_week, peak) in peaks {
            self.store_peak(quarter(second_of_week), peak);
        }
    }

    /// The need of a quarter on which all of the last days agree; `None` if there are fewer than [`DAYS`].
    fn expected(&self, quarter: u32) -> Option<Size> {
        let peaks = self.quarters.get(&quarter)?;
        (peaks.len() == DAYS).then(|| peaks.iter().copied().fold(Size::INFINITE, Size::min))
    }

    /// The largest expected peaks, in the order of the day.
    pub(super) fn peaks(&self, resource: Resource) -> Vec<KnownPeak> {
        let rise = |quarter: &u32| Some((*quarter, self.expected_rise(*quarter)?));
        let mut rises: Vec<_> = self.quarters.keys().filter_map(rise).collect();
        rises.sort_by(|(_, one), (_, other)| other.0.total_cmp(&one.0));
        rises.truncate(LISTED);
        rises.sort_by_key(|(quarter, _)| *quarter);
        let describe = |(quarter, expected)| KnownPeak {
            at: clock(quarter),
            days: if quarter < QUARTERS {
                Days::WEEKDAYS.to_string()
            } else {
                Days::WEEKEND.to_string()
            },
            needs: resource.amount(expected),
            followed: true,
        };
        rises.into_iter().map(describe).collect()
    }

    /// The expected need of `quarter`, if a peak begins in it.
    fn expected_rise(&self, quarter: u32) -> Option<Size> {
        // Midnight follows the last quarter of the same kind of day.
        let previous = quarter - quarter % QUARTERS + (quarter + QUARTERS - 1) % QUARTERS;
        let before = if self.quarters.contains_key(&previous) {
            self.expected(previous)?
        } else {
            // The agent has never measured the VM at that time.
            Size::ZERO
        };
        self.expected(quarter).filter(|need| *need > before * RISE)
    }
}

/// The need at which a VM with `size` grows.
fn grows_at(observation: &Observation<'_>, size: Size) -> Size {
    match observation.resource {
        Resource::Cpu => size * FULL,
        Resource::Memory => growth_threshold(observation, size),
    }
}

/// The size for the `expected` need. The VM grows only if this need would make it grow anyway, and its memory by at least
/// the reserve. Otherwise a slow rise would cause a small scale-up in every quarter.
fn size_for(observation: &Observation<'_>, expected: Size) -> Size {
    let has = observation.allocation;
    let size = with_headroom(observation, expected);
    let grows_at = grows_at(observation, has);
    if expected < grows_at { size.min(has) } else { size.max(has + (has - grows_at)) }
}

/// `size`, or the present size if the shrink would be small. Otherwise an idle VM would follow a falling forecast in every
/// quarter.
fn without_small_shrink(observation: &Observation<'_>, size: Size) -> Size {
    let has = observation.allocation;
    let is_small = size + observation.overhead > has * (1.0 - LEAST_SHRINK);
    if is_small { size.max(has) } else { size }
}

/// The reason for a size that covers the `expected` need of `quarter`.
fn peak_ahead(observation: &Observation<'_>, expected: Size, quarter: u32) -> Reason {
    Reason::PeakAhead { expected: observation.resource.amount(expected), at: clock(quarter) }
}

/// The start of a quarter as text: `09:00`.
fn clock(quarter: u32) -> String {
    let quarter = quarter % QUARTERS;
    format!("{:02}:{:02}", quarter / 4, quarter % 4 * 15)
}
