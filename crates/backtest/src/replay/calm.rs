//! Finds the next tick that matters for a VM whose size fits.
//!
//! The outlook of a verdict says at which usage the VM grows or shrinks, and when its next shrink is due. While the usage
//! stays between these limits, a policy only collects peaks. Only the last occurrence of the highest need affects the
//! peak window, so that tick is the next one that matters.

use std::ops::Range;

use crate::trace::{Demand, Piece};
use vm_autoscale_decide::SMALL_STEP;
use vm_autoscale_model::{Amount, Moment, Resource, Verdict, milliseconds};

use super::SETTLES;

/// The distance that the usage keeps from the limits of the outlook, as a fraction of the allocation: readings are rounded.
const ROUNDING: f64 = 0.005;
/// A policy may mistake a larger drop of memory usage, as a fraction of the allocation, for an OOM kill.
const LARGEST_DROP: f64 = 0.1;

/// The conditions under which a VM keeps its size. Times are in milliseconds since the start of the history.
#[derive(Debug)]
pub(super) struct SteadyConditions {
    resource: Resource,
    /// The usage at which the VM neither grows nor shrinks, in cores or mebibytes.
    usage: Range<f64>,
    /// The largest drop of the usage, in the same unit.
    largest_drop: f64,
    /// The time of the next shrink.
    until: i64,
}

impl SteadyConditions {
    /// The conditions in the outlook of `verdict`, for the allocation `held` in a history that starts at `begin`. `None` if
    /// the size does not fit.
    pub(super) fn from_verdict(verdict: &Verdict, held: f64, begin: Moment) -> Option<Self> {
        if !verdict.reason.fits() {
            return None;
        }
        let outlook = verdict.outlook.as_ref()?;
        let lowest = outlook.shrinks_below.map_or(f64::MIN, Amount::value);
        let highest = outlook.grows_at.map_or(held, Amount::value).min(held);
        let shrink = outlook.shrink.as_ref();
        Some(Self {
            resource: verdict.resource,
            usage: lowest + held * ROUNDING..highest - held * ROUNDING,
            largest_drop: match verdict.resource {
                Resource::Cpu => f64::INFINITY,
                Resource::Memory => held * LARGEST_DROP,
            },
            until: shrink.map_or(i64::MAX, |next| milliseconds(next.not_before.since(begin))),
        })
    }

    /// The next tick that matters after `last_tick`, at the latest at `latest`, with a tick every `tick`. `None` if the
    /// conditions end before the present need does.
    pub(super) fn next_tick(
        &self,
        demand: &Demand,
        last_tick: i64,
        latest: i64,
        tick: i64,
    ) -> Option<i64> {
        // A shrink needs two low readings, and both of them must run.
        let latest = latest.min(self.until - 2 * tick);
        // The means of a policy still contain the usage before the last tick.
        let mut known_until = last_tick - tick - milliseconds(SETTLES);
        let mut highest = 0.0_f64;
        let mut before: Option<(i64, f64)> = None;
        let mut peak: Option<(i64, f64)> = None;
        for Piece { start, end, value } in demand.pieces_after(known_until) {
            let last = match self.resource {
                Resource::Cpu => end,
                // The reading at the end belongs to the next piece.
                Resource::Memory => end - tick,
            };
            // Memory grows ahead of a large step, and of small steps in consecutive ticks.
            let is_rise = |(since, from): (i64, f64)| {
                value - from >= SMALL_STEP.as_f64() - 1.0
                    || value > from && start - since < 2 * tick
            };
            let rises = self.resource == Resource::Memory && before.is_some_and(is_rise);
            before = Some((start, value));
            let is_calm =
                self.usage.contains(&value) && highest - value <= self.largest_drop && !rises;
            // Ticks count from the last one, because the end of a change brings a tick forward.
            let ends_at_tick = (end - last_tick) % tick == 0;
            if !is_calm || start > known_until || !ends_at_tick || last > latest {
                break;
            }
            if last > last_tick && peak.is_none_or(|(_, peak)| value >= peak) {
                peak = Some((last, value));
            }
            known_until = end;
            highest = highest.max(value);
        }
        peak.map(|(at, _)| at)
    }
}
