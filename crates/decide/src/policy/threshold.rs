//! The policy `threshold`: a VM grows if its usage is above `high` and shrinks if it is below `low`, in steps of one
//! core or 512 MiB.
//!
//! The number of steps depends on the distance from the threshold. `tolerance`, `stabilization` and `rate` work as in
//! the autoscaler of Kubernetes: a shrink goes to the largest size of its window, a scale-up to the smallest, and within
//! a period the size changes by a limited percentage. After each change the headroom is free.

use std::collections::VecDeque;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use vm_autoscale_model::{
    Amount, Cores, GuestKind, Mib, Moment, Outlook, Percent, Reason, Resource, Size,
};

use super::cpu::full_use;
use super::memory::growth_threshold;
use super::peaks::Peaks;
use super::window::PeakWindow;
use super::{FULL, Observation, Policy, Sample, Want, length, mean, with_headroom, with_margin};
use crate::tuning::TUNING;

/// The memory step, as in the predecessor. The CPU step is one core.
const MEMORY_STEP: Mib = Mib(512);
/// The number of steps up, by the position between the threshold and full usage. At full usage the need is unknown:
/// four steps take a VM from 1 to 9 cores in two changes.
const TIERS_UP: [(f64, f64); 3] = [(0.9, 4.0), (0.5, 2.0), (0.0, 1.0)];
/// The number of steps down, by the position between the threshold and no usage.
const TIERS_DOWN: [(f64, f64); 2] = [(0.75, 2.0), (0.0, 1.0)];
/// The largest number of stored sizes of a period. Older sizes count as unknown.
const HELD_MOST: usize = 32;

/// CPU usage is averaged over at least this time, so that a short burst causes no change at any check interval.
const CPU_MEAN: Duration = Duration::from_secs(3);
/// The part of the first measurement after a change that can belong to the old size: `qm` takes 1 to 1.5 s.
const MIXED: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Threshold {
    /// The recent CPU samples at the present allocation, and that allocation.
    recent: (Vec<Sample>, Size),
    /// The waiting vCPUs of the same time.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    waited: Vec<Sample>,
    /// The wanted sizes of the window for shrinking.
    largest: Peaks,
    /// The wanted sizes of the window for scale-up, negated, so that the peak is the smallest size.
    smallest: Peaks,
    /// The recent sizes of the VM, oldest first, each with the last time at which the VM had it.
    #[serde(default, skip_serializing_if = "VecDeque::is_empty")]
    held: VecDeque<PastSize>,
    /// The highest usages of the last 24 hours.
    usages: PeakWindow,
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
struct PastSize {
    until: Moment,
    size: Size,
}

impl Policy for Threshold {
    fn want(&mut self, observation: &Observation<'_>) -> Want {
        // After a change of CPU, the VM was throttled by its old limit.
        let is_new = ![Size::ZERO, observation.allocation].contains(&self.recent.1);
        let observation = &Observation {
            under_pressure: observation.under_pressure && !is_new,
            waiting: self.mean_waiting(observation, is_new),
            ..*observation
        };
        let Some(usage) = self.usage(observation) else {
            return Want {
                amount: observation.allocation,
                enough: observation.allocation,
                need: mean(observation.usage),
                reason: Reason::Fits,
                outlook: Some(self.outlook(observation)),
            };
        };
        let fraction = usage / observation.allocation.max(Size(f64::EPSILON));
        let need = with_waiting(observation, usage);
        let is_full = observation.under_pressure || need >= observation.allocation * FULL;
        self.usages.record(observation, need, is_full);
        let (wanted, reason) = by_thresholds(observation, usage, fraction);
        let wanted = wanted.clamp(observation.min.min(observation.max), observation.max);
        let (least, most) = self.stabilize(observation, wanted);
        let before = self.at_start_of_period(observation);
        // A VM that is under pressure does not wait for the window. For memory, the rate does not apply either.
        let amount = if wanted <= observation.allocation {
            at_most_down(observation, before, most).min(observation.allocation)
        } else if !observation.under_pressure {
            at_most_up(observation, before, least).max(observation.allocation)
        } else if observation.resource == Resource::Memory {
            wanted
        } else {
            at_most_up(observation, before, wanted)
        };
        Want {
            amount,
            enough: self.enough_now(observation).min(amount),
            need: usage,
            reason: match reason {
                reason if amount != observation.allocation => reason,
                _ if wanted >= amount + observation.grain => {
                    Reason::GrowthDelayed { wants: observation.resource.amount(wanted) }
                }
                _ => Reason::Fits,
            },
            outlook: Some(self.outlook(observation)),
        }
    }
}

impl Threshold {
    /// The usage at which the VM grows, the usage below which it shrinks, and the sizes for its highest usages.
    fn outlook(&self, observation: &Observation<'_>) -> Outlook {
        let settings = observation.settings;
        let resource = observation.resource;
        let tolerance = settings.damping.tolerance.fraction();
        let high = observation.allocation * (settings.high.fraction() * (1.0 + tolerance));
        let low = observation.allocation * (settings.low.fraction() * (1.0 - tolerance));
        let up = settings.damping.up;
        let (high, grows_after) = match resource {
            Resource::Cpu => (
                high.min(observation.allocation * FULL),
                up.max(CPU_MEAN).max(length(observation.usage)),
            ),
            // The reserve applies at once.
            Resource::Memory => match growth_threshold(observation, observation.allocation) {
                tight if tight <= high => (tight, Duration::ZERO),
                _ => (high, up),
            },
        };
        // The next smaller size must still leave the margin free.
        let smaller = (observation.allocation - step(resource)).max(observation.min);
        let low = match resource {
            Resource::Cpu => low,
            Resource::Memory => low.min(smaller - with_margin(observation, Size::ZERO)),
        };
        let (lower, upper) = self.usages.bounds(observation, None);
        Outlook {
            grows_at: Some(resource.amount(high)),
            grows_after,
            shrinks_below: (low > Size::ZERO).then(|| resource.amount(low)),
            window: None,
            patience: None,
            shrink: None,
            lower,
            upper,
        }
    }

    /// The usage: memory now, CPU as a mean. `None` if the VM was measured for too short a time at its present size and
    /// is not under pressure.
    fn usage(&mut self, observation: &Observation<'_>) -> Option<Size> {
        if observation.resource == Resource::Memory {
            return Some(mean(observation.usage));
        }
        let (samples, allocation) = &mut self.recent;
        samples.retain(|sample| sample.at <= observation.now);
        keep_last(samples, observation.now, CPU_MEAN);
        samples.extend_from_slice(observation.usage);
        if *allocation != observation.allocation {
            *allocation = observation.allocation;
            *samples = without_first(observation.usage, MIXED);
        }
        // Samples are rarely exactly one second long.
        let used = if length(samples) >= CPU_MEAN.mul_f64(0.9) {
            Some(mean(samples))
        } else {
            observation.under_pressure.then(|| mean(observation.usage))
        };
        keep_last(samples, observation.now, CPU_MEAN);
        used
    }

    /// The vCPUs that waited for a busy node, as a mean over the same time as the usage. The waiting time at a size that
    /// `is_new` can belong to the old size.
    fn mean_waiting(&mut self, observation: &Observation<'_>, is_new: bool) -> Option<Cores> {
        let at = observation.now;
        let span = length(observation.usage);
        // A throttled VM also waits for its own limit, and the processes of a container wait for each other.
        let is_throttled = observation.throttled.is_some_and(|fraction| fraction.fraction() > 0.0);
        let counts = observation.kind == GuestKind::Qemu && !is_throttled && !is_new;
        let value =
            observation.waiting.map(|waiting| if counts { waiting.into() } else { Size::ZERO })?;
        self.waited.retain(|sample| sample.at <= at && !is_new);
        keep_last(&mut self.waited, at, CPU_MEAN);
        self.waited.push(Sample { at, span, value });
        Some(Cores::from_f64(mean(&self.waited).0))
    }

    /// Stores the wanted size. Returns the smallest size of the window for scale-up and the largest size of the window
    /// for shrinking.
    fn stabilize(&mut self, observation: &Observation<'_>, wanted: Size) -> (Size, Size) {
        let now = observation.now;
        let damping = &observation.settings.damping;
        let highest = |peaks: &mut Peaks, size, window| {
            peaks.remove_older_than(now, window);
            peaks.add(now, size, 1.0);
            peaks.highest_since(now - window)
        };
        let least = -highest(&mut self.smallest, -wanted, damping.up);
        let most = highest(&mut self.largest, wanted, damping.down);
        // After a start or an interruption, the windows are not filled yet.
        let if_filled = |window, size| self.usages.observed_for(now, window).then_some(size);
        (
            if_filled(damping.up, least).unwrap_or(observation.min),
            if_filled(damping.down, most).unwrap_or(observation.max),
        )
    }

    /// The smallest size for the highest usage of the last ten minutes. The present size if the VM is under pressure or
    /// was measured for less time.
    fn enough_now(&self, observation: &Observation<'_>) -> Size {
        let now = observation.now;
        let usages = &self.usages;
        if observation.under_pressure || !usages.observed_for(now, TUNING.enough_window) {
            return observation.allocation;
        }
        let most = usages.peak(now, TUNING.enough_window);
        least_size(observation, most).max(observation.min.min(observation.max))
    }

    /// The size of the VM at the start of the `rate` period, or the oldest known size.
    fn at_start_of_period(&mut self, observation: &Observation<'_>) -> Size {
        let rate = observation.settings.damping.rate;
        let now = observation.now;
        let size = observation.allocation;
        if rate.up.is_none() && rate.down.is_none() {
            self.held.clear();
            return size;
        }
        self.held.retain(|held| held.until <= now && now.since(held.until) <= rate.period);
        match self.held.back_mut() {
            Some(last) if last.size == size => last.until = now,
            _ => self.held.push_back(PastSize { until: now, size }),
        }
        if self.held.len() > HELD_MOST {
            self.held.pop_front();
        }
        self.held.front().map_or(size, |first| first.size)
    }
}

/// The size that the thresholds ask for at this `usage`, which is `fraction` of the allocation, and the reason.
fn by_thresholds(observation: &Observation<'_>, usage: Size, fraction: f64) -> (Size, Reason) {
    let high = observation.settings.high;
    let low = observation.settings.low;
    let shown = Percent::from_fraction(fraction);
    let tolerance = observation.settings.damping.tolerance.fraction();
    let size = observation.allocation - observation.overhead;
    let need = with_waiting(observation, usage);
    let needed = least_size(observation, need);
    let above = fraction > high.fraction() * (1.0 + tolerance);
    // With its tolerance, the threshold can be above 100 %.
    let is_saturated =
        observation.resource == Resource::Cpu && need >= observation.allocation * FULL;
    if above || is_saturated || observation.under_pressure {
        let reason = match observation.resource.amount(usage) {
            _ if above => Reason::AboveThreshold { usage: shown, high },
            need @ Amount::Memory(_) => Reason::UnderMemoryPressure { need },
            Amount::Cpu(_) if is_saturated => full_use(observation, usage),
            usage @ Amount::Cpu(_) => {
                Reason::Throttled { usage, held_back: observation.throttled.unwrap_or_default() }
            }
        };
        let position = (fraction - high.fraction()) / (1.0 - high.fraction()).max(f64::EPSILON);
        let more = size + step(observation.resource) * steps(&TIERS_UP, position);
        (raised_to(observation.resource, more, needed), reason)
    } else if fraction < low.fraction() * (1.0 - tolerance) {
        let reason = Reason::BelowThreshold { usage: shown, low };
        let position = 1.0 - fraction / low.fraction();
        let down = step(observation.resource) * steps(&TIERS_DOWN, position);
        let less = size - down.max(observation.step_down);
        // The minimum can be less than a whole step away.
        if less.max(needed) <= observation.min {
            return (observation.min, reason);
        }
        let less = raised_to(observation.resource, less, needed);
        let shrinks = less < size - step(observation.resource) * 0.5;
        if shrinks {
            (less, reason)
        } else if needed <= size * 0.5 {
            // A CPU limit of about one core has no whole step left.
            (needed, reason)
        } else {
            (observation.allocation, reason)
        }
    } else {
        (observation.allocation, Reason::Fits)
    }
}

/// `usage` plus the time for which the vCPUs waited, up to the allocation.
fn with_waiting(observation: &Observation<'_>, usage: Size) -> Size {
    let waiting = Size::from(observation.waiting.unwrap_or_default());
    (usage + waiting).min(observation.allocation).max(usage)
}

/// The smallest size at which `usage` leaves the headroom free and is not above `high`.
fn least_size(observation: &Observation<'_>, usage: Size) -> Size {
    with_headroom(observation, usage).max(usage / observation.settings.high.fraction())
}

/// Keeps only the part of `samples` within `time` before `now`.
fn keep_last(samples: &mut Vec<Sample>, now: Moment, time: Duration) {
    samples.retain_mut(|sample| {
        sample.span = sample.span.min(time.saturating_sub(now.since(sample.at)));
        !sample.span.is_zero()
    });
}

/// `samples` without the first `time`.
fn without_first(samples: &[Sample], mut time: Duration) -> Vec<Sample> {
    let left = samples.iter().map(|sample| {
        let cut = time.min(sample.span);
        time -= cut;
        Sample { span: sample.span - cut, ..*sample }
    });
    left.filter(|sample| !sample.span.is_zero()).collect()
}

/// Limits a scale-up to `wanted` by the rate. `before` is the size at the start of the period. One step is always allowed.
fn at_most_up(observation: &Observation<'_>, before: Size, wanted: Size) -> Size {
    let Some(fraction) = observation.settings.damping.rate.up else {
        return wanted;
    };
    let largest_step = largest_step(observation.resource, before, fraction);
    wanted.min((before - observation.overhead + largest_step).max(observation.allocation))
}

/// Limits a shrink to `wanted` by the rate. `before` is the size at the start of the period. One step is always allowed.
fn at_most_down(observation: &Observation<'_>, before: Size, wanted: Size) -> Size {
    let Some(fraction) = observation.settings.damping.rate.down else {
        return wanted;
    };
    let largest_step =
        largest_step(observation.resource, before, fraction).max(observation.step_down);
    wanted.max((before - observation.overhead - largest_step).min(observation.allocation))
}

/// The largest change from `before` that a rate of `fraction` allows, in whole steps.
fn largest_step(resource: Resource, before: Size, fraction: Percent) -> Size {
    let step = step(resource);
    step * (before * fraction.fraction() / step).ceil().max(1.0)
}

/// `size`, plus the whole steps that it lacks of `needed`.
fn raised_to(resource: Resource, size: Size, needed: Size) -> Size {
    let step = step(resource);
    let missing = needed - size;
    // A rounding error must not add a step.
    size + step * (missing / step - 1e-9).ceil().max(0.0)
}

fn step(resource: Resource) -> Size {
    match resource {
        Resource::Cpu => Cores::whole(1).into(),
        Resource::Memory => MEMORY_STEP.into(),
    }
}

/// The number of steps for this position between the threshold and the end.
fn steps(tiers: &[(f64, f64)], position: f64) -> f64 {
    tiers.iter().find(|(from, _)| position >= *from).map_or(1.0, |(_, steps)| *steps)
}

#[cfg(test)]
mod tests;
