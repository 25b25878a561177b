//! The rule of `adaptive` for memory.
//!
//! A guest always gets its need plus a reserve at once. If DIMMs follow each other within a minute, each scale-up doubles
//! this reserve, up to 16 times its size. The guest shrinks to the peak of the last three hours plus headroom when one
//! GiB above that was unused for the time `patience`, but not within this window after a scale-up. If the guest needs
//! more again within this window, the window is an hour longer for a day.
//!
//! A shortage of memory stalls or kills programs. So a guest under memory pressure grows by half; its allocation before
//! the scale-up counts as a peak.
//!
//! `present/rule.rs` and docs/policies.md state the constants of this rule.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::gates::{least_free_of, memory_margin};
use crate::tuning::TUNING;
use vm_autoscale_model::{Mib, Moment, Reason, Size};

use super::window::{Demand, PeakWindow, Rule};
use super::{FULL, Observation, Want, clamp_size, with_headroom};

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct MemoryRule {
    window: PeakWindow,
    rise: Option<Rise>,
}

/// The last scale-up that the rule wanted.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
struct Rise {
    at: Moment,
    /// The allocation before the scale-up.
    allocation: Size,
    /// The number of doublings of the reserve.
    doublings: u32,
}

impl MemoryRule {
    pub(super) fn want(&mut self, observation: &Observation<'_>) -> Want {
        let allocation = observation.allocation;
        let last = observation.usage.last().map(|sample| sample.value);
        let need = clamp_size(last.unwrap_or_default(), observation.max);
        let free = |need: Size| {
            Size::from(least_free_of(
                observation.kind,
                observation.configured_memory,
                need.to_mib(),
            ))
        };
        let rule = Rule {
            window: TUNING.peak_window,
            per_reversal: TUNING.window_per_reversal,
            unit: Mib::gib(1).into(),
            // After a smaller shrink, a slow rise would undo it in many small steps.
            least: free(need),
            keeps_growth: true,
        };

        // The real need is unknown in these cases: it was more than the allocation.
        let is_full = observation.under_pressure || need >= allocation * FULL;
        let known = if is_full { need.max(allocation) } else { need };
        let known = clamp_size(known, observation.max);
        self.window.record(observation, known, is_full);
        let least = if is_full {
            (need + free(need)).max(known * TUNING.shortage_growth)
        } else {
            need + free(need)
        };
        let grow = (least > allocation).then(|| {
            let peak = self.window.peak(observation.now, self.window.length(&rule));
            let ahead = if observation.has_lead {
                Size::ZERO
            } else {
                self.extra_for_rise(observation, need, free(need))
            };
            // After a scale-up by less than the reserve, a slow rise would cause many more.
            let least = (least + ahead).max(allocation + free(need));
            let amount = with_headroom(observation, need.max(peak)).max(least);
            let need = observation.resource.amount(need);
            let reason = if observation.under_pressure {
                Reason::UnderMemoryPressure { need }
            } else {
                Reason::NeedsMore { need }
            };
            (amount, reason)
        });
        let demand = Demand {
            need,
            grow,
            is_full,
            waited: None,
            grows: (growth_threshold(observation, allocation), Duration::ZERO),
        };
        self.window.want(observation, &rule, demand)
    }

    /// The peak of the last three hours, with headroom.
    pub(super) fn size_for_peak(&self, observation: &Observation<'_>) -> Size {
        with_headroom(observation, self.window.peak(observation.now, TUNING.peak_window))
    }

    /// The memory beyond the least size. For consecutive scale-ups it is 0, 1, 3, 7 … times the reserve. An increase
    /// counts as a scale-up if it is at least three quarters of `free`, the least free memory.
    fn extra_for_rise(&mut self, observation: &Observation<'_>, value: Size, free: Size) -> Size {
        let now = observation.now;
        let has = observation.allocation;
        let rise = self
            .rise
            .filter(|rise| rise.at <= now && now.since(rise.at) <= TUNING.dimms_of_one_rise);
        let (allocation, doublings) = match rise {
            // A balloon that is still moving, or its last small step, is no further scale-up.
            Some(rise) if has < rise.allocation + free * 0.75 => (rise.allocation, rise.doublings),
            Some(rise) => (has, (rise.doublings + 1).min(TUNING.most_doublings)),
            None => (has, 0),
        };
        self.rise = Some(Rise { at: now, allocation, doublings });
        let margin = Size::from(memory_margin(value.to_mib(), observation.configured_memory));
        margin * f64::from(2_u32.pow(doublings) - 1)
    }
}

/// The need above which a guest with `size` has too little free memory, and grows with every policy.
pub(super) fn growth_threshold(observation: &Observation<'_>, size: Size) -> Size {
    // The reserve depends on the need. Each round leaves at most a quarter of the error.
    let has = size.to_mib();
    let closer = |need, _round| {
        has.saturating_sub(least_free_of(observation.kind, observation.configured_memory, need))
    };
    (0..3).fold(has, closer).into()
}
