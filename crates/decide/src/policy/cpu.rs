//! The rule of `adaptive` for CPU.
//!
//! A VM that uses all its cores for a second, or is throttled, grows to its need plus headroom if waiting threads show
//! that need, and otherwise to four times its size or its last higher need, whichever is more.
//! The VM shrinks to the peak of the last 30 minutes plus headroom when one core above that was unused for the time
//! `patience`, or two cores for half of it. If the VM needs more again within this window, the window is 30 minutes
//! longer for a day.
//!
//! `present/rule.rs` and docs/policies.md state the constants of this rule.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use vm_autoscale_model::{Amount, Cores, Moment, Reason, Size};

use super::window::{Demand, PeakWindow, Rule};
use super::{FULL, Observation, Sample, Want, clamp_size, length, mean, with_headroom};

/// The time of full usage before a scale-up. On the traces of `benches/policy_scores`, VMs with bursts lack
/// CPU for two thirds of the time that they would be with a value of 1.5 s.
const FULL_FOR: Duration = Duration::from_secs(1);
/// The factor of a scale-up if the need is unknown. With a factor of two, a scale-up from 2 to 8 cores would take two
/// changes.
const UNKNOWN_NEED_FACTOR: f64 = 4.0;
/// A VM that becomes full within this time after a change is still in the same rise.
const SAME_RISE: Duration = Duration::from_secs(10);
/// The need must exceed the allocation by this factor to determine the size: a CPU limit is accurate to about a tenth
/// of a core.
const CLEARLY_MORE: f64 = 1.1;
/// The window of the peak.
const WINDOW: Duration = Duration::from_secs(30 * 60);
/// The extension of the window for each reversed shrink.
const PER_REVERSAL: Duration = Duration::from_secs(30 * 60);
/// The smallest step of a CPU method.
const LEAST: Cores = Cores::milli(100);

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct CpuRule {
    window: PeakWindow,
    /// The time for which the VM has used its whole allocation.
    full_for: Duration,
    allocation: Size,
    /// The last change of the allocation.
    #[serde(default)]
    changed: Option<Moment>,
}

impl CpuRule {
    pub(super) fn want(&mut self, observation: &Observation<'_>) -> Want {
        let rule = Rule {
            window: WINDOW,
            per_reversal: PER_REVERSAL,
            unit: Cores::whole(1).into(),
            least: LEAST.into(),
            keeps_growth: false,
        };
        let (most, full) = self.measure(observation);
        let is_full = full.is_some();
        self.window.record(observation, most, is_full);
        let waited = full.and_then(|_| self.need_with_waiting(observation));
        let grow = |used| (self.when_full(observation, waited), full_use(observation, used));
        let demand = Demand {
            need: clamp_size(mean(observation.usage), observation.max),
            grow: if observation.allocation < observation.max { full.map(grow) } else { None },
            is_full,
            waited,
            grows: (observation.allocation * FULL, FULL_FOR),
        };
        self.window.want(observation, &rule, demand)
    }

    /// Adds the samples. Returns the highest need within the allocation and, if the VM used its whole allocation for long
    /// enough at any time in this tick, the mean usage of that time.
    fn measure(&mut self, observation: &Observation<'_>) -> (Size, Option<Size>) {
        // Usage above the allocation comes from clock errors or from QEMU's own threads. It is not a need of the guest.
        let most_possible = observation.allocation.max(self.allocation).min(observation.max);
        // After a change, the throttling and the bursts that have ended can belong to the old size.
        let is_changed = observation.allocation != self.allocation;
        let throttled = observation.under_pressure && !is_changed;
        if is_changed {
            self.full_for = Duration::ZERO;
            self.allocation = observation.allocation;
            self.changed = Some(observation.now);
        }
        let waiting = Size::from(observation.waiting.unwrap_or_default());
        // The waiting time is a mean of the tick. It must not be added to the higher usage after a scale-up.
        let mean_need = is_changed.then(|| mean(observation.usage) + waiting);
        let mut most = Size::ZERO;
        let mut full_from = 0;
        let mut full = None;
        for (index, sample) in observation.usage.iter().enumerate() {
            // Growth and shrinking use the same measure, so that no shrink ends at a size that is full.
            let need = mean_need.map_or(sample.value + waiting, |mean| mean.max(sample.value));
            let mut need = clamp_size(need, most_possible);
            if throttled {
                need = need.max(observation.allocation.min(most_possible));
            }
            most = most.max(need);
            if throttled || need >= observation.allocation * FULL {
                self.full_for = self.full_for.saturating_add(sample.span);
            } else {
                self.full_for = Duration::ZERO;
                full_from = index + 1;
            }
            // A sample can be some milliseconds shorter than a second.
            if self.full_for >= FULL_FOR.mul_f64(FULL) {
                full = observation.usage.get(full_from..=index);
            } else if is_changed {
                full = None;
            }
        }
        (most, full.map(|full| clamp_size(mean(full), observation.max)))
    }

    /// The size for a VM that uses its whole allocation. If the waiting time of its vCPUs does not show the need, the
    /// size is a guess. A guess that is too small costs the VM four more seconds.
    fn when_full(&self, observation: &Observation<'_>, waited: Option<Size>) -> Size {
        let allocation = observation.allocation;
        let size = match waited {
            Some(need) => with_headroom(observation, need),
            None => {
                // The last second of a burst shows only a part of its need.
                let last = self.window.last_above(allocation * CLEARLY_MORE, SAME_RISE);
                with_headroom(observation, last.unwrap_or_default())
                    .max(allocation * UNKNOWN_NEED_FACTOR)
            }
        };
        size.max(allocation + observation.grain.max(Size::ZERO))
    }

    /// Whether the VM became full soon after a change. A full VM can have waited for a cooldown since then.
    fn was_just_changed(&self, now: Moment) -> bool {
        let soon = SAME_RISE.saturating_add(self.full_for);
        self.changed.is_some_and(|at| at <= now && now.since(at) <= soon)
    }

    /// The need that follows from the waiting time of the vCPUs, if it is clearly more than the allocation, or if the vCPUs
    /// wait for a CPU limit.
    fn need_with_waiting(&self, observation: &Observation<'_>) -> Option<Size> {
        if observation.more_can_wait {
            return None;
        }
        let waiting = observation.waiting?;
        let allocation = observation.allocation;
        let samples = samples_with_waiting(observation);
        let waiting = Size::from(waiting)
            * length(observation.usage).div_duration_f64(length(&samples)).max(1.0);
        // A busy node reads the counters late, so the usage can seem larger than the allocation. This excess does not show
        // how much more the VM needs.
        let used = clamp_size(mean(&samples), allocation);
        // A need that is just at the CPU limit causes little or no waiting. That can also be noise, so it decides only the
        // first scale-up of a rise.
        let has_limit = observation.under_pressure || observation.throttled.is_some();
        let is_first = has_limit && !self.was_just_changed(observation.now);
        let waits_for_limit =
            is_first || (observation.under_pressure && waiting >= allocation * (1.0 - FULL));
        let is_measured = waits_for_limit || used + waiting > allocation * CLEARLY_MORE;
        is_measured.then(|| allocation.max(used + waiting))
    }
}

/// The samples in which the threads waited. Threads wait for a CPU limit only while the usage is at that limit.
fn samples_with_waiting(observation: &Observation<'_>) -> Vec<Sample> {
    let is_throttled = observation.throttled.is_some_and(|fraction| fraction.fraction() > 0.0);
    let at_limit = |sample: &Sample| sample.value * CLEARLY_MORE >= observation.allocation;
    let mut samples = observation.usage.to_vec();
    if is_throttled && samples.iter().any(at_limit) {
        samples.retain(at_limit);
    }
    samples
}

/// The reason for the scale-up of a VM that uses its whole allocation, with the mean usage of that time.
pub(super) fn full_use(observation: &Observation<'_>, used: Size) -> Reason {
    let usage = observation.resource.amount(used);
    let least = observation.allocation * (1.0 - FULL);
    let waiting = observation.waiting.filter(|waiting| Size::from(*waiting) >= least);
    match (observation.throttled, waiting) {
        (Some(held_back), _) if held_back.fraction() > 0.0 => {
            Reason::Throttled { usage, held_back }
        }
        (_, Some(waiting)) if used < observation.allocation * FULL => {
            Reason::WaitsForCpu { usage, waiting: Amount::Cpu(waiting) }
        }
        _ => Reason::Saturated { usage },
    }
}
