//! The peak window of the policy `adaptive`. CPU and memory shrink by the same rule with different constants.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use vm_autoscale_model::{Amount, Moment, NextShrink, Outlook, Reason, RecentNeed, Size};

use super::peaks::Peaks;
use super::{FULL, Observation, Want, clamp_size, round_up_to_step, with_headroom};
use crate::tuning::TUNING;

/// The longest window. Older data is not stored.
const LONGEST: Duration = Duration::from_secs(24 * 3600);
/// The resolution of a [`Moment`].
const INSTANT: Duration = Duration::from_millis(1);
/// A peak is merged into the one before if the difference is less than this factor. This limits the stored peaks to
/// about 140 for needs between 1 and 1000.
const MERGED: f64 = 1.05;

/// The constants of the rule for one resource.
#[derive(Debug, Clone, Copy)]
pub(super) struct Rule {
    /// The window of a VM without a reversed shrink in the last 24 hours.
    pub(super) window: Duration,
    /// The extension of the window for each reversed shrink of the last 24 hours.
    pub(super) per_reversal: Duration,
    /// The excess that a VM keeps for the time `patience` after the window.
    pub(super) unit: Size,
    /// The smallest excess that leads to a shrink; at least one step of the method.
    pub(super) least: Size,
    /// Whether the VM keeps a scale-up for the whole window, because the need behind it can exceed the measured peak.
    pub(super) keeps_growth: bool,
}

/// The present need, as the rule of one resource judges it.
pub(super) struct Demand {
    /// The measured need.
    pub(super) need: Size,
    /// The size of an immediate scale-up and its reason.
    pub(super) grow: Option<(Size, Reason)>,
    /// Whether the VM uses its whole allocation.
    pub(super) is_full: bool,
    /// The need above the allocation, if waiting threads show it.
    pub(super) waited: Option<Size>,
    /// The usage at which the VM grows, and the time for which it must last.
    pub(super) grows: (Size, Duration),
}

/// The peaks and reversed shrinks of the last 24 hours.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct PeakWindow {
    peaks: Peaks,
    /// The needs at which the VM used its whole allocation. They can have been larger.
    #[serde(default)]
    full: Peaks,
    /// The times at which the VM needed more within the window after a shrink, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "regrets")]
    reversals: Vec<Moment>,
    /// The last shrink of the allocation, until the next scale-up.
    shrunk: Option<Moment>,
    /// The start of the observation without an interruption.
    observed_since: Option<Moment>,
    last: Option<Moment>,
    /// The last scale-up of the allocation.
    grown: Option<Moment>,
    allocation: Size,
}

impl PeakWindow {
    /// Stores the allocation, the need, and whether the VM uses its whole allocation.
    pub(super) fn record(&mut self, observation: &Observation<'_>, need: Size, is_full: bool) {
        let now = observation.now;
        let allocation = observation.allocation;
        let recently = now - observation.longest_interruption..=now;
        let last = self.last.replace(now);
        if !last.is_some_and(|last| recently.contains(&last)) {
            self.observed_since = Some(now);
        } else if allocation < self.allocation {
            self.shrunk = Some(now);
        }
        // A time in the future comes from a clock that was set back.
        if allocation > self.allocation || self.grown > Some(now) {
            self.grown = Some(now);
        }
        self.allocation = allocation;
        let day_before = now - LONGEST;
        self.reversals.retain(|at| day_before < *at && *at <= now);
        self.peaks.remove_older_than(now, LONGEST);
        self.full.remove_older_than(now, LONGEST);
        self.peaks.add(now, need, MERGED);
        if is_full {
            let need = self.peaks.highest_since(now).max(allocation);
            self.full.add(now, need, MERGED);
        }
    }

    /// The sizes for the highest needs of the last ten minutes and of the last 24 hours. The second one is unknown if
    /// that need reached the allocation or the maximum.
    pub(super) fn bounds(
        &self,
        observation: &Observation<'_>,
        waited: Option<Size>,
    ) -> (Option<Amount>, Option<Amount>) {
        let Some(now) = self.last else {
            return (None, None);
        };
        let need = |span| self.peak(now, span).max(waited.unwrap_or_default());
        let size = |span| observation.resource.amount(size_for_peak(observation, need(span)));
        let is_measured =
            waited.is_some() || self.full.highest_since(now - LONGEST) < self.peak(now, LONGEST);
        (
            Some(size(TUNING.enough_window)),
            (is_measured && need(LONGEST) < observation.max * FULL).then(|| size(LONGEST)),
        )
    }

    /// The present length of the window.
    pub(super) fn length(&self, rule: &Rule) -> Duration {
        let reversals = u32::try_from(self.reversals.len()).unwrap_or(u32::MAX);
        (rule.window + rule.per_reversal.saturating_mul(reversals)).min(LONGEST)
    }

    /// Counts the last shrink as reversed if the VM `needs_more` within the window after it. A scale-up with another cause,
    /// such as a hint or a schedule, ends the shrink without a reversal.
    fn note_reversal(&mut self, now: Moment, rule: &Rule, needs_more: bool) {
        let undone = self.shrunk.take_if(|_| needs_more || self.grown == Some(now));
        if needs_more && undone.is_some_and(|shrunk| now.since(shrunk) <= self.length(rule)) {
            self.reversals.push(now);
        }
    }

    /// The highest need within `span` before `now`.
    pub(super) fn peak(&self, now: Moment, span: Duration) -> Size {
        self.peaks.highest_since(now - span)
    }

    /// The last need above `value` within a day: the peak of the `span` that ends with the last such sample.
    pub(super) fn last_above(&self, value: Size, span: Duration) -> Option<Size> {
        let (at, _) = self.peaks.iter().rfind(|(_, peak)| *peak > value)?;
        Some(self.peak(at, span))
    }

    /// Whether the VM has been observed without an interruption for `span`.
    pub(super) fn observed_for(&self, now: Moment, span: Duration) -> bool {
        self.observed_since.is_some_and(|since| now.since(since) >= span)
    }

    /// The wanted size: an immediate scale-up, or the peak of the window if its shrink is due.
    pub(super) fn want(
        &mut self,
        observation: &Observation<'_>,
        rule: &Rule,
        demand: Demand,
    ) -> Want {
        let resource = observation.resource;
        self.note_reversal(observation.now, rule, demand.grow.is_some());
        let shrink = self.next_shrink(observation, rule);
        let (lower, upper) = self.bounds(observation, demand.waited);
        // A scale-up has priority. Otherwise the VM keeps its size until a shrink is due.
        let (amount, reason) = demand.grow.unwrap_or_else(|| {
            let within = self.length(rule);
            let peak = self.peak(observation.now, within);
            let amount = match &shrink {
                Some(next) if next.not_before <= observation.now => {
                    size_for_peak(observation, peak)
                }
                _ => observation.allocation,
            };
            let need = resource.amount(demand.need);
            let peak = resource.amount(peak);
            let enough = Some(resource.amount(amount));
            let recent = Some(RecentNeed { need, peak, within });
            (amount, Reason::CalmedDown { enough, recent })
        });
        let amount = clamp_size(amount, observation.max).max(observation.min.min(observation.max));
        // The size to which a full node may reduce the VM.
        let enough_now =
            if demand.is_full || !self.observed_for(observation.now, TUNING.enough_window) {
                observation.allocation
            } else {
                with_headroom(observation, self.peak(observation.now, TUNING.enough_window))
            };
        Want {
            amount,
            enough: enough_now.min(amount),
            need: demand.need,
            reason: if amount == observation.allocation { Reason::Fits } else { reason },
            outlook: Some(Outlook {
                grows_at: Some(resource.amount(demand.grows.0)),
                grows_after: demand.grows.1,
                shrinks_below: None,
                window: Some(self.length(rule)),
                patience: Some(observation.settings.patience),
                shrink,
                lower,
                upper,
            }),
        }
    }

    /// The first time at which `at` is outside of the window. The window is shorter by then if reversals expire.
    fn leaves_window(&self, at: Moment, rule: &Rule) -> Moment {
        // From the last reversal back: each one extends the window until the reversal is a day old.
        let mut length = rule.window + INSTANT;
        let mut end = at + length;
        for reversal in self.reversals.iter().rev() {
            length += rule.per_reversal;
            end = end.max((at + length).min(*reversal + LONGEST));
        }
        end
    }

    /// The next shrink if the need does not rise. The decision and `explain` both use this time.
    fn next_shrink(&self, observation: &Observation<'_>, rule: &Rule) -> Option<NextShrink> {
        let grown = self.grown.unwrap_or_default();
        // A peak can have ended just before the observation began.
        let start = self.observed_since?;
        let start = if rule.keeps_growth { start.max(grown) } else { start };
        let earliest = self.leaves_window(start - INSTANT, rule);
        // The excess above each peak begins when the next higher peak leaves the window. The first due excess decides.
        let higher = [None].into_iter().chain(self.peaks.iter().map(Some));
        let due = |((_, peak), higher): ((Moment, Size), Option<(Moment, Size)>)| {
            let wait = wait_for_shrink(observation, rule, peak)?;
            let forgotten = |at| at + LONGEST + INSTANT;
            let after = |(at, _)| self.leaves_window(at + wait, rule).min(forgotten(at));
            let at = higher.map_or(earliest, after).max(earliest);
            Some((at.max(grown + wait), higher))
        };
        let shrinks = self.peaks.iter().zip(higher).filter_map(due);
        let (not_before, higher) = shrinks.min_by_key(|(at, _)| *at)?;

        // The VM shrinks to the highest peak that is left by then. The last peak is the present need, which stays.
        let now = observation.now;
        let not_before = not_before.max(observation.now);
        let stays = |at, until| at == now || self.leaves_window(at, rule) > until;
        let (_, peak) = self.peaks.iter().find(|(at, _)| stays(*at, not_before))?;
        let amount = |size| observation.resource.amount(size);
        Some(NextShrink {
            to: amount(allocation_for_peak(observation, peak)),
            not_before,
            peak: higher.and_then(|(at, peak)| stays(at, now).then(|| amount(peak))),
            watch_first: false,
        })
    }
}

/// The size for a peak: with headroom, in whole steps of the method.
fn size_for_peak(observation: &Observation<'_>, peak: Size) -> Size {
    round_up_to_step(observation, with_headroom(observation, peak))
}

/// The allocation for a peak: its size plus the overhead of the method, which the minimum already includes.
fn allocation_for_peak(observation: &Observation<'_>, peak: Size) -> Size {
    match size_for_peak(observation, peak) {
        size if size > observation.min => size + observation.overhead,
        minimum => minimum,
    }
}

/// The time for which the VM keeps its excess above the size for `peak`; `None` if the excess is too small for a shrink.
fn wait_for_shrink(observation: &Observation<'_>, rule: &Rule, peak: Size) -> Option<Duration> {
    let excess = observation.allocation - allocation_for_peak(observation, peak);
    // The factor tolerates rounding errors.
    let is_enough = excess >= rule.least.max(observation.grain).max(observation.step_down) * 0.999;
    is_enough.then(|| observation.settings.patience.mul_f64(rule.unit / excess))
}
