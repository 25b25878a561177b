//! The policies: each algorithm has its own file and implements the trait [`Policy`].
//!
//! A policy works with the [`Size`]s of one resource. It knows the limits and the step, but not holds, the capacity
//! of the node or methods; these are applied later.

mod cpu;
mod forecast;
mod memory;
mod peaks;
pub(crate) mod program;
mod threshold;
mod window;

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::gates::memory_margin;
use vm_autoscale_model::{
    Cores, GuestKind, KnownPeak, Mib, Moment, Outlook, Percent, PolicyKind, Reason, Resource,
    ResourceSettings, Size, VmSettings,
};

/// Usage of this fraction of the allocation counts as full: samples of one second are accurate to about one percent.
pub const FULL: f64 = 0.99;
/// The least factor between a need of CPU and its size. With less, the VM would be full again after each shrink.
const LEAST_FREE: f64 = 1.02;

/// Usage over a span of time.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Sample {
    /// The end of the span.
    pub at: Moment,
    /// The length of the span: a second for CPU in the daemon, a step of the trace in `backtest`, zero for memory.
    pub span: Duration,
    /// The mean of the span. Clock errors and QEMU's own threads can raise it above the allocation.
    pub value: Size,
}

/// The measurements of one resource of one VM at one tick.
#[derive(Debug, Clone, PartialEq)]
pub struct Observation<'a> {
    /// The kind of guest: the node's kernel drops file cache of a container before the container is under memory pressure.
    pub kind: GuestKind,
    /// The configured memory of the guest, which bounds its margin.
    pub configured_memory: Mib,
    /// The time of the tick.
    pub now: Moment,
    /// The second of the week at `now`, from Monday 00:00 in the node's time zone. For a history without dates, the
    /// start is arbitrary but fixed.
    pub second_of_week: u32,
    /// A longer time between two ticks interrupts the observation.
    pub longest_interruption: Duration,
    pub resource: Resource,
    /// The measurements since the previous tick, oldest first; at least one.
    pub usage: &'a [Sample],
    /// The present size of the VM.
    pub allocation: Size,
    /// Whether the guest shows a shortage: throttled CPU, swap-in, failed allocations, an OOM kill.
    pub under_pressure: bool,
    /// The mean number of threads that waited for a CPU of the node or for the next quota period: need beyond the
    /// usage. `None` if this is not measured, and for memory.
    pub waiting: Option<Cores>,
    /// Whether more threads can have waited than `waiting` says.
    pub more_can_wait: bool,
    /// The fraction of quota periods in which the VM was throttled. `None` without a CPU limit, and for memory.
    pub throttled: Option<Percent>,
    /// The lower limit for the wanted size.
    pub min: Size,
    /// The upper limit for the wanted size.
    pub max: Size,
    /// The smallest step of the method.
    pub grain: Size,
    /// The next step down of the method. A large VM has large DIMMs.
    pub step_down: Size,
    /// The amount that the method adds to a wanted size. It is a part of the allocation, but no excess.
    pub overhead: Size,
    /// Whether the guest gets memory ahead of a rise by the rule for all policies. DIMMs do not, because they rarely go back.
    pub has_lead: bool,
    pub settings: &'a ResourceSettings,
}

/// The answer of a policy.
#[derive(Debug, Clone, PartialEq)]
pub struct Want {
    /// The wanted size; the present size if nothing is to change.
    pub amount: Size,
    /// The size that is enough for now, at most `amount`. The VM gives up the rest first if another VM needs it and the
    /// node has no capacity.
    pub enough: Size,
    /// The need, as the policy measures it.
    pub need: Size,
    pub reason: Reason,
    /// The next steps of the policy. `None` if the policy does not predict them.
    pub outlook: Option<Outlook>,
}

/// An algorithm, with its learned state for one resource of one VM.
pub trait Policy {
    fn want(&mut self, observation: &Observation<'_>) -> Want;
}

/// The state of the policy `adaptive`: one rule for each resource, and the daily peaks.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Adaptive {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    cpu: Option<cpu::CpuRule>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    memory: Option<memory::MemoryRule>,
    #[serde(default)]
    forecast: forecast::Forecast,
}

impl Policy for Adaptive {
    fn want(&mut self, observation: &Observation<'_>) -> Want {
        let want = match observation.resource {
            Resource::Cpu => self.cpu.get_or_insert_default().want(observation),
            Resource::Memory => self.memory.get_or_insert_default().want(observation),
        };
        self.forecast.adjust(observation, want)
    }
}

/// The policy and its learned state, as stored.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum State {
    /// The policy `adaptive`. The stored name differs from that of the earlier policy, whose state has another form.
    #[serde(rename = "window")]
    Adaptive(Box<Adaptive>),
    Threshold(Box<threshold::Threshold>),
}

impl State {
    /// A policy without learned state.
    pub fn new(kind: PolicyKind) -> Self {
        match kind {
            PolicyKind::Adaptive | PolicyKind::Command => Self::Adaptive(Box::default()),
            PolicyKind::Threshold => Self::Threshold(Box::default()),
        }
    }

    /// The daily peaks that the policy expects for `resource`.
    pub fn peaks(&self, resource: Resource) -> Vec<KnownPeak> {
        match self {
            Self::Adaptive(policy) => policy.forecast.peaks(resource),
            Self::Threshold(_) => Vec::new(),
        }
    }

    /// The memory for the peak of the whole window, with headroom. `None` for CPU, and if the policy has no such window.
    pub(super) fn memory_for_peak(&self, observation: &Observation<'_>) -> Option<Size> {
        match self {
            Self::Adaptive(policy) => Some(policy.memory.as_ref()?.size_for_peak(observation)),
            Self::Threshold(_) => None,
        }
    }

    /// Whether peaks of earlier days are known. A policy without peaks needs none.
    pub fn knows_peaks(&self) -> bool {
        match self {
            Self::Adaptive(policy) => policy.forecast.knows_peaks(),
            Self::Threshold(_) => true,
        }
    }

    /// Learns the needs of earlier quarters of an hour, unless peaks are known.
    pub fn learn_peaks(&mut self, peaks: impl Iterator<Item = (u32, Size)>) {
        match self {
            Self::Adaptive(policy) if !policy.forecast.knows_peaks() => {
                policy.forecast.learn_past(peaks);
            }
            Self::Adaptive(_) | Self::Threshold(_) => {}
        }
    }

    pub fn belongs_to_policy(&self, kind: PolicyKind) -> bool {
        match kind {
            PolicyKind::Adaptive | PolicyKind::Command => matches!(self, Self::Adaptive(_)),
            PolicyKind::Threshold => matches!(self, Self::Threshold(_)),
        }
    }

    /// Reads a stored state. `None` if this version cannot read it; the policy then starts without learned state.
    pub(super) fn read<'de, D>(deserializer: D) -> Result<Option<Self>, D::Error>
    where
        D: serde::Deserializer<'de>,
    {
        let stored = Option::<serde_json::Value>::deserialize(deserializer)?;
        Ok(stored.and_then(|stored| serde_json::from_value(stored).ok()))
    }
}

impl Policy for State {
    fn want(&mut self, observation: &Observation<'_>) -> Want {
        match self {
            Self::Adaptive(policy) => policy.want(observation),
            Self::Threshold(policy) => policy.want(observation),
        }
    }
}

/// The memory at which a guest with the settings `own` does not grow for a need of `peak`, apart from its margin. `None` for a policy
/// program, whose answer cannot be predicted.
pub(crate) fn memory_for_peak(own: &VmSettings, peak: Mib) -> Option<Mib> {
    let rule = &own.memory.rule;
    let with_headroom = Size::from(peak) * (1.0 + rule.headroom.fraction());
    match own.policy {
        PolicyKind::Adaptive => Some(with_headroom.to_mib()),
        PolicyKind::Threshold => {
            Some(with_headroom.max(Size::from(peak) / rule.high.fraction().max(0.01)).to_mib())
        }
        PolicyKind::Command => None,
    }
}

/// `need` plus the configured headroom; for memory at least the margin.
fn with_headroom(observation: &Observation<'_>, need: Size) -> Size {
    let amount = need * (1.0 + observation.settings.headroom.fraction());
    match observation.resource {
        Resource::Cpu => amount.max(need * LEAST_FREE),
        Resource::Memory => amount.max(with_margin(observation, need)),
    }
}

/// The memory `need` plus the margin that every guest keeps.
fn with_margin(observation: &Observation<'_>, need: Size) -> Size {
    need + memory_margin(need.to_mib(), observation.configured_memory).into()
}

/// The smallest size of the method that is at least `amount`, within the limits.
fn round_up_to_step(observation: &Observation<'_>, amount: Size) -> Size {
    let Observation { min, max, grain, .. } = *observation;
    let grain = if grain.0.is_finite() && grain > Size::ZERO { grain } else { Size(1.0) };
    // A rounding error must not add a step.
    let steps = ((amount - min) / grain - 1e-9).ceil();
    clamp_size(min + grain * steps, max).max(min.min(max))
}

/// `value`, limited to 0 … `most`. NaN becomes 0.
fn clamp_size(value: Size, most: Size) -> Size {
    if value.0.is_nan() { Size::ZERO } else { value.clamp(Size::ZERO, most.max(Size::ZERO)) }
}

/// The time that the samples cover.
fn length(samples: &[Sample]) -> Duration {
    samples.iter().map(|sample| sample.span).sum()
}

/// The mean of the samples, weighted by their length. Samples without length have equal weight.
pub(crate) fn mean(samples: &[Sample]) -> Size {
    let total = length(samples).as_secs_f64();
    let fraction = |sample: &Sample| {
        if total > 0.0 { sample.span.as_secs_f64() / total } else { 1.0 / samples.len() as f64 }
    };
    samples.iter().map(|s| s.value * fraction(s)).sum()
}

#[cfg(test)]
mod tests;
