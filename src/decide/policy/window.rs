//! The peak window of the policy `adaptive`, and the cost of unused allocation. CPU and memory shrink by the same rule
//! with different constants.

use std::collections::VecDeque;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::model::{Amount, Moment, NextShrink, Outlook, Reason, Size};

use super::{ENOUGH_WINDOW, Observation, Want, size, with_headroom, within};

/// The longest window. Older data is not stored.
const LONGEST: Duration = Duration::from_secs(24 * 3600);
/// The extension of the window for each regretted shrink of the last 24 hours.
const PER_REGRET: Duration = Duration::from_secs(3600);
/// A peak is merged into the one before if the difference is less than this factor. This limits the stored peaks to
/// about 140 for needs between 1 and 1000.
const MERGED: f64 = 1.05;

/// The constants of the rule for one resource.
#[derive(Debug, Clone, Copy)]
pub(super) struct Rule {
    /// The window of a VM without a regretted shrink in the last 24 hours.
    pub(super) window: Duration,
    /// The cost of unused allocation at which the VM shrinks, in core-seconds or MiB-seconds.
    pub(super) waste_limit: f64,
    /// The smallest excess that leads to a shrink; at least one step of the lever.
    pub(super) least: Size,
    /// The time after a growth in which the VM does not shrink.
    pub(super) after_growth: Duration,
}

/// The present need, as the rule of one resource judges it.
pub(super) struct Demand {
    /// The measured need.
    pub(super) need: Size,
    /// The size of an immediate growth and its reason.
    pub(super) grow: Option<(Size, Reason)>,
    /// Whether the VM uses its whole allocation.
    pub(super) is_full: bool,
    /// The need above the allocation, if waiting threads show it.
    pub(super) waited: Option<Size>,
    /// The usage at which the VM grows, and the time for which it must last.
    pub(super) grows: (Size, Duration),
}

/// The peaks and regretted shrinks of the last 24 hours, and the cost of the present excess.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct PeakWindow {
    /// Each need that no later need has exceeded, oldest and largest first.
    peaks: VecDeque<(Moment, Size)>,
    /// In the same form, the needs at which the VM used its whole allocation. They can have been larger.
    #[serde(default, skip_serializing_if = "VecDeque::is_empty")]
    full: VecDeque<(Moment, Size)>,
    /// The growths that followed a shrink within the window, oldest first.
    #[serde(default, skip_serializing_if = "VecDeque::is_empty")]
    regrets: VecDeque<Moment>,
    /// The last shrink of the allocation, until the next growth.
    shrunk: Option<Moment>,
    /// The start of the observation without a gap.
    observed_since: Option<Moment>,
    last: Option<Moment>,
    /// The last growth of the allocation.
    grown: Option<Moment>,
    allocation: Size,
    /// The cost of the allocation above the peak of the window, in core-seconds or MiB-seconds.
    waste: f64,
}

impl PeakWindow {
    /// Stores the need and the allocation. Returns the time since the previous call; zero after a gap.
    pub(super) fn take_in(&mut self, observation: &Observation<'_>, need: Size) -> Duration {
        let (now, allocation) = (observation.now, observation.allocation);
        let since = self
            .last
            .filter(|last| *last <= now)
            .map(|last| now.since(last));
        let since = since.filter(|since| *since <= observation.longest_gap);
        self.last = Some(now);
        if since.is_none() || self.observed_since.is_none() {
            self.observed_since = Some(now);
        }
        if allocation < self.allocation && since.is_some() {
            self.shrunk = Some(now);
        } else if allocation > self.allocation {
            (self.waste, self.grown) = (0.0, Some(now));
        }
        self.allocation = allocation;
        self.forget(now);
        add(&mut self.peaks, now, need);
        since.unwrap_or(Duration::ZERO)
    }

    /// Stores that the VM uses its whole allocation, so that its last need can be larger than measured.
    pub(super) fn note_full(&mut self) {
        if let Some((now, need)) = self.peaks.back() {
            add(&mut self.full, *now, need.max(self.allocation));
        }
    }

    /// The sizes for the highest needs of the last ten minutes and of the last 24 hours. The second one is unknown if
    /// the VM used its whole allocation at that need.
    pub(super) fn bounds(
        &self,
        observation: &Observation<'_>,
        waited: Option<Size>,
    ) -> (Option<Amount>, Option<Amount>) {
        let Some((now, _)) = self.peaks.back() else {
            return (None, None);
        };
        let size = |span| {
            let need = highest(&self.peaks, *now, span).max(waited.unwrap_or_default());
            observation.resource.amount(enough(observation, need))
        };
        let is_measured = waited.is_some()
            || highest(&self.full, *now, LONGEST) < highest(&self.peaks, *now, LONGEST);
        (
            Some(size(ENOUGH_WINDOW)),
            is_measured.then(|| size(LONGEST)),
        )
    }

    /// Removes data that is older than a day, or has a time in the future because the clock was set back.
    fn forget(&mut self, now: Moment) {
        forget(&mut self.peaks, now, |(at, _)| *at);
        forget(&mut self.full, now, |(at, _)| *at);
        forget(&mut self.regrets, now, |at| *at);
    }

    /// The present length of the window.
    pub(super) fn length(&self, rule: &Rule) -> Duration {
        let regrets = u32::try_from(self.regrets.len()).unwrap_or(u32::MAX);
        (rule.window + PER_REGRET.saturating_mul(regrets)).min(LONGEST)
    }

    /// Counts the last shrink as regretted if the VM has grown at `now`, within the window after it.
    fn note_regret(&mut self, now: Moment, rule: &Rule) {
        let undone = self.shrunk.take_if(|_| self.grown == Some(now));
        if undone.is_some_and(|shrunk| now.since(shrunk) <= self.length(rule)) {
            self.regrets.push_back(now);
        }
    }

    /// The highest need within `span` before `now`.
    pub(super) fn peak(&self, now: Moment, span: Duration) -> Size {
        highest(&self.peaks, now, span)
    }

    /// The last need above `value` within a day.
    pub(super) fn last_above(&self, value: Size) -> Option<Size> {
        let above = self.peaks.partition_point(|(_, peak)| *peak > value);
        let last = above.checked_sub(1)?;
        self.peaks.get(last).map(|(_, peak)| *peak)
    }

    /// Whether the allocation grew within `span` before `now`.
    pub(super) fn grew_within(&self, now: Moment, span: Duration) -> bool {
        (self.grown).is_some_and(|grown| grown <= now && now.since(grown) <= span)
    }

    /// Whether the VM has been observed without a gap for `span`.
    pub(super) fn observed_for(&self, now: Moment, span: Duration) -> bool {
        self.observed_since
            .is_some_and(|since| now.since(since) >= span)
    }

    /// The wanted size: an immediate growth, or the peak of the window if the excess has cost enough.
    pub(super) fn want(
        &mut self,
        observation: &Observation<'_>,
        rule: &Rule,
        since: Duration,
        now: Demand,
    ) -> Want {
        let resource = observation.resource;
        self.note_regret(observation.now, rule);
        if now.is_full {
            self.note_full();
        }
        let (lower, upper) = self.bounds(observation, now.waited);
        let (amount, reason) = now.grow.unwrap_or_else(|| {
            let within = self.length(rule);
            let peak = self.peak(observation.now, within);
            let amount = self.give_back(observation, rule, since, enough(observation, peak));
            let (need, peak) = (resource.amount(now.need), resource.amount(peak));
            (amount, Reason::CalmedDown { need, peak, within })
        });
        let amount = within(amount, observation.max).max(observation.min.min(observation.max));
        let enough_now = if now.is_full || !self.observed_for(observation.now, ENOUGH_WINDOW) {
            observation.allocation
        } else {
            with_headroom(observation, self.peak(observation.now, ENOUGH_WINDOW))
        };
        Want {
            amount,
            enough: enough_now.min(amount),
            need: now.need,
            reason: if amount == observation.allocation {
                Reason::Fits
            } else {
                reason
            },
            outlook: Some(Outlook {
                grows_at: Some(resource.amount(now.grows.0)),
                grows_after: now.grows.1,
                shrinks_below: None,
                window: Some(self.length(rule)),
                shrink: self.next_shrink(observation, rule),
                lower,
                upper,
            }),
        }
    }

    /// The size for a VM that has enough: `enough` if the excess has reached the cost limit and the VM was observed for
    /// a whole window; the present size otherwise.
    fn give_back(
        &mut self,
        observation: &Observation<'_>,
        rule: &Rule,
        since: Duration,
        enough: Size,
    ) -> Size {
        let excess = excess(observation, rule, enough);
        if excess == Size::ZERO {
            self.waste = 0.0;
            return self.allocation;
        }
        self.waste = (self.waste + excess.0 * since.as_secs_f64()).clamp(0.0, rule.waste_limit);
        let paid =
            self.waste >= rule.waste_limit * 0.9999 && observation.now >= self.may_shrink(rule);
        if paid && self.observed_for(observation.now, rule.window) {
            enough
        } else {
            self.allocation
        }
    }

    /// The earliest shrink after a growth. If the growth has a time in the future because the clock was set back, it
    /// counts as made now.
    fn may_shrink(&self, rule: &Rule) -> Moment {
        let grown = self.grown.zip(self.last);
        grown.map_or(Moment::default(), |(grown, last)| {
            grown.min(last) + rule.after_growth
        })
    }

    /// The next shrink if the need does not change.
    fn next_shrink(&self, observation: &Observation<'_>, rule: &Rule) -> Option<NextShrink> {
        let (now, length) = (observation.now, self.length(rule));
        let is_over = |at: Moment| now.since(at) > length;
        let excess = |peak| excess(observation, rule, enough(observation, peak));
        // The peaks fall: those that need the whole allocation come first.
        let holding = self
            .peaks
            .partition_point(|(at, peak)| is_over(*at) || excess(*peak) == Size::ZERO);
        let last = holding.checked_sub(1).and_then(|last| self.peaks.get(last));
        let holds = last.filter(|(at, _)| !is_over(*at));
        let (mut from, mut waste) = holds.map_or((now, self.waste), |(at, _)| (*at + length, 0.0));
        let observed = self.observed_since.unwrap_or(now) + rule.window;
        let earliest = observed.max(self.may_shrink(rule));

        // The excess grows whenever a peak leaves the window. The last peak is the present need, which stays.
        for (index, (at, peak)) in self.peaks.iter().enumerate().skip(holding) {
            let unpaid = (rule.waste_limit - waste).clamp(0.0, rule.waste_limit) / excess(*peak).0;
            let not_before = (from + Duration::try_from_secs_f64(unpaid).ok()?).max(earliest);
            let leaves = *at + length;
            if not_before <= leaves || index + 1 == self.peaks.len() {
                let to = enough(observation, *peak) + observation.overhead;
                return Some(NextShrink {
                    to: observation.resource.amount(to),
                    not_before,
                    peak: holds.map(|(_, peak)| observation.resource.amount(*peak)),
                    watch_first: false,
                });
            }
            waste += excess(*peak).0 * leaves.since(from).as_secs_f64();
            from = leaves;
        }
        None
    }
}

/// Adds a need to `entries`, of which each is larger than the later ones.
fn add(entries: &mut VecDeque<(Moment, Size)>, now: Moment, need: Size) {
    let mut peak = need;
    while let Some((_, last)) = entries.back().filter(|(_, last)| *last <= need * MERGED) {
        peak = peak.max(*last);
        entries.pop_back();
    }
    entries.push_back((now, peak));
}

/// The largest need in `entries` within `span` before `now`; zero if there is none.
fn highest(entries: &VecDeque<(Moment, Size)>, now: Moment, span: Duration) -> Size {
    let before = entries.partition_point(|(at, _)| now.since(*at) > span);
    entries.get(before).map_or(Size::ZERO, |(_, peak)| *peak)
}

/// Removes entries that are older than a day or in the future. The entries are sorted by time.
fn forget<T>(entries: &mut VecDeque<T>, now: Moment, at: impl Fn(&T) -> Moment) {
    while entries.back().is_some_and(|last| at(last) > now) {
        entries.pop_back();
    }
    while entries
        .front()
        .is_some_and(|first| now.since(at(first)) > LONGEST)
    {
        entries.pop_front();
    }
}

/// The size for a peak: with headroom, in whole steps of the lever.
fn enough(observation: &Observation<'_>, peak: Size) -> Size {
    size(observation, with_headroom(observation, peak))
}

/// The allocation that a shrink to `enough` would free; zero if this is too little for a shrink.
fn excess(observation: &Observation<'_>, rule: &Rule, enough: Size) -> Size {
    let excess = observation.allocation - observation.overhead - enough;
    // The factor tolerates rounding errors.
    if excess >= rule.least.max(observation.grain) * 0.999 {
        excess
    } else {
        Size::ZERO
    }
}
