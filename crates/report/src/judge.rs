//! The verdict about one resource, from its present reading and its past.

use std::time::Duration;

use super::past::Past;
use vm_autoscale_history::NeedSpan;
use vm_autoscale_model::report::{Evidence, ResourceNeed, SizeVerdict};
use vm_autoscale_model::{Mib, Moment, Resource, memory_margin};

const HOUR: Duration = Duration::from_secs(3600);
/// A shorter past can lack the daily peak.
const DAY: Duration = Duration::from_secs(86_400);
/// A shorter past says no more than the present reading.
const LEAST_PAST: Duration = Duration::from_secs(600);
/// A guest is starved if it is full for this share of the time, half an hour a day. A boot or an upgrade is shorter.
const STARVED_SHARE: f64 = 0.02;
/// A guest is also starved if it is full now, and was for this time.
const STARVED_LATELY: Duration = Duration::from_secs(1800);
/// A guest is idle if its busiest minutes stay below this number of cores for [`IDLE_SHARE`] of the time.
pub(crate) const IDLE_CORES: f64 = 0.1;
const IDLE_SHARE: f64 = 0.95;
/// A peak above this share of the memory leaves too little headroom for a fixed size.
pub(crate) const TIGHT: f64 = 0.9;
/// The most values of a chart.
const CHART_POINTS: usize = 48;

/// The evidence about one resource, in cores or MiB.
pub(crate) struct Observed {
    pub(crate) resource: Resource,
    pub(crate) has: Option<f64>,
    pub(crate) now: Option<f64>,
    pub(crate) past: Past,
}

impl Observed {
    /// The verdict at the time `at`. `sufficient` gives the size that would do for a peak.
    pub(crate) fn judge(mut self, at: Moment, sufficient: impl Fn(f64) -> f64) -> ResourceNeed {
        if self.past.length() < LEAST_PAST {
            self.past.spans.clear();
        }
        let length = self.past.length();
        let mut need = ResourceNeed {
            has: self.has,
            now: self.now,
            missing: self.past.missing.take().into_iter().collect(),
            ..ResourceNeed::default()
        };
        let Some((has, peak)) = self.has.zip(self.peak()) else {
            return need;
        };

        let (size, full) = (
            sufficient(peak),
            self.past.time_with(|span| self.was_full(span, has)),
        );
        need.provisional = length < DAY;
        // The CPU usage of some hours says nothing about a day. That of memory changes much less.
        let can_shrink = !need.provisional || self.resource == Resource::Memory;
        let was_often_full = full >= length.max(DAY).mul_f64(STARVED_SHARE);
        let (verdict, size) = if was_often_full
            || self.is_full_lately(has)
            || self.ran_out_of_memory(peak, has)
        {
            (SizeVerdict::Starved, size.max(has))
        } else if can_shrink && self.is_idle() {
            (SizeVerdict::Idle, size.min(has))
        } else if can_shrink && self.is_much_smaller(size, has) {
            (SizeVerdict::Oversized, size)
        } else if peak * TIGHT > has || (self.resource == Resource::Memory && peak > has * TIGHT) {
            // The guest was nearly full at its peak, or larger than now, for example by the agent.
            (SizeVerdict::Fits, size.max(has))
        } else {
            (SizeVerdict::Fits, has)
        };
        ResourceNeed {
            verdict,
            peak: Some(rounded(peak)),
            size: Some(size),
            evidence: Some(if length.is_zero() {
                Evidence::Now
            } else {
                self.past.source
            }),
            days: rounded(length.div_duration_f64(DAY)),
            full_hours: rounded(full.div_duration_f64(HOUR)),
            from: self.past.spans.first().map(|span| span.from),
            chart: chart(&self.past.spans, at),
            ..need
        }
    }

    fn peak(&self) -> Option<f64> {
        let past = self
            .past
            .spans
            .iter()
            .map(|span| span.peak)
            .reduce(f64::max);
        match self.resource {
            // The present reading covers seconds, not a minute.
            Resource::Cpu => past.or(self.now),
            Resource::Memory => past.into_iter().chain(self.now).reduce(f64::max),
        }
    }

    fn is_full(&self, need: f64, size: f64) -> bool {
        let least_free = match self.resource {
            Resource::Cpu => size * 0.1,
            Resource::Memory => {
                (size * 0.05).min(2.0 * memory_margin(Mib::from_f64(need)).as_f64())
            }
        };
        size - need <= least_free
    }

    /// A shortage at a size below the present one is remedied already.
    fn was_full(&self, span: &NeedSpan, has: f64) -> bool {
        self.is_full(span.mean, span.has.max(has))
    }

    /// Full memory kills programs, so once is enough. A peak above all known sizes shows that the guest grew in time.
    fn ran_out_of_memory(&self, peak: f64, has: f64) -> bool {
        let largest = self
            .past
            .spans
            .iter()
            .map(|span| span.has)
            .fold(has, f64::max);
        self.resource == Resource::Memory && peak <= largest && self.is_full(peak, largest)
    }

    fn is_full_lately(&self, has: f64) -> bool {
        let last = self
            .past
            .spans
            .iter()
            .rev()
            .take_while(|span| self.was_full(span, has));
        self.now.is_some_and(|now| self.is_full(now, has))
            && last.map(|span| span.length).sum::<Duration>()
                >= STARVED_LATELY.min(self.past.length())
    }

    fn is_idle(&self) -> bool {
        let quiet = self.past.time_with(|span| span.peak < IDLE_CORES);
        self.resource == Resource::Cpu && quiet >= self.past.length().mul_f64(IDLE_SHARE)
    }

    /// Whether the difference is worth a change.
    fn is_much_smaller(&self, size: f64, has: f64) -> bool {
        let (share, least) = match self.resource {
            Resource::Cpu => (0.5, 2.0),
            Resource::Memory => (0.25, 1024.0),
        };
        has - size >= (has * share).max(least)
    }
}

/// The peaks of equal parts of the time from the first span to `end`.
fn chart(spans: &[NeedSpan], end: Moment) -> Vec<Option<f64>> {
    let Some(first) = spans.first() else {
        return Vec::new();
    };
    let points = CHART_POINTS.min(spans.len());
    let whole = end.since(first.from).max(LEAST_PAST);
    let index = |at: Moment| {
        let share = at.since(first.from).div_duration_f64(whole);
        ((share * points as f64) as usize).min(points - 1)
    };
    let mut peaks = vec![None::<f64>; points];
    for span in spans {
        let last = span.from + span.length.saturating_sub(Duration::from_secs(1));
        for peak in &mut peaks[index(span.from)..=index(last)] {
            *peak = Some(rounded(span.peak).max(peak.unwrap_or(0.0)));
        }
    }
    peaks
}

fn rounded(value: f64) -> f64 {
    (value * 1000.0).round() / 1000.0
}
