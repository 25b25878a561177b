//! The need and the allocation of a VM in a time span.
//!
//! All values are integers, so that the sum of an hour is exactly the sum of its minutes.

use std::array;

use serde::{Deserialize, Serialize};

use vm_autoscale_model::Resource;

/// The minimum and the maximum of the CPU, in thousandths of a core, and those of the memory, in MiB.
pub(super) type Limits = [Option<i64>; 4];

/// One resource of one VM in a time span. Amounts are in thousandths of a core or in MiB. Sums are amounts × seconds.
///
/// The agents of other nodes get weeks of these rows, so the JSON form has no names.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "[i64; 5]", into = "[i64; 5]")]
pub(super) struct Usage {
    /// Seconds in which both the need and the allocation were known. The other values are for these seconds.
    pub(super) seconds: i64,
    /// The sum of the need.
    pub(super) need: i64,
    /// The need of the busiest minute. For a day: 95 % of its quarters of an hour needed no more.
    pub(super) busy: i64,
    /// The largest need at any decision.
    pub(super) peak: i64,
    /// The sum of the allocation.
    pub(super) has: i64,
}

impl From<[i64; 5]> for Usage {
    fn from([seconds, need, busy, peak, has]: [i64; 5]) -> Self {
        Self { seconds, need, busy, peak, has }
    }
}

impl From<Usage> for [i64; 5] {
    fn from(of: Usage) -> Self {
        [of.seconds, of.need, of.busy, of.peak, of.has]
    }
}

/// Both resources of one VM in a time span.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Row {
    pub(super) cpu: Usage,
    pub(super) memory: Usage,
    /// Seconds in which the CPU limit limited the VM.
    pub(super) throttled: i64,
    /// The limits at the end of the span. The database has them in a table of their own.
    #[serde(skip)]
    pub(super) limits: Limits,
}

impl Usage {
    /// The mean of a sum over the known seconds; `None` if there were none.
    pub(super) fn mean(&self, sum: i64) -> Option<f64> {
        (self.seconds > 0).then(|| sum as f64 / self.seconds as f64)
    }

    /// Whether the busiest minute used the whole allocation. The function compares `busy` with the mean allocation,
    /// within 2 %, so the result is usually false if the allocation changed in the time span.
    pub(super) fn is_full(&self) -> bool {
        self.has > 0 && (self.busy * self.seconds - self.has).abs() * 50 <= self.has
    }

    fn join(parts: impl Iterator<Item = Self>) -> Self {
        let mut whole = Self::default();
        let mut busy = Vec::new();
        for part in parts.filter(|part| part.seconds > 0) {
            whole.seconds += part.seconds;
            whole.need += part.need;
            whole.has += part.has;
            whole.peak = whole.peak.max(part.peak);
            busy.push(part.busy);
        }
        whole.busy = percentile(&mut busy, 95).unwrap_or(0);
        whole
    }
}

impl Row {
    /// Joins parts to one time span. 95 % of the parts needed no more than `busy`. With less than 20 parts, it is the
    /// largest `busy` of the parts.
    pub(super) fn join(parts: &[Self]) -> Self {
        Self {
            cpu: Usage::join(parts.iter().map(|part| part.cpu)),
            memory: Usage::join(parts.iter().map(|part| part.memory)),
            throttled: parts.iter().map(|part| part.throttled).sum(),
            limits: parts.last().map(|part| part.limits).unwrap_or_default(),
        }
    }

    /// The usage of `resource`, and its minimum and maximum.
    pub(super) fn usage_and_limits(&self, resource: Resource) -> (Usage, [Option<i64>; 2]) {
        let [cpu_min, cpu_max, memory_min, memory_max] = self.limits;
        match resource {
            Resource::Cpu => (self.cpu, [cpu_min, cpu_max]),
            Resource::Memory => (self.memory, [memory_min, memory_max]),
        }
    }
}

/// `limits` with the values of `before` in place of unknown ones.
pub(super) fn with_known(limits: Limits, before: Limits) -> Limits {
    array::from_fn(|index| limits[index].or(before[index]))
}

/// The smallest of `values` that is not exceeded by `percentage` percent of them (nearest rank); `None` if there are no
/// values.
pub(super) fn percentile(values: &mut [i64], percentage: usize) -> Option<i64> {
    values.sort_unstable();
    let rank = (values.len() * percentage).div_ceil(100);
    values.get(rank.checked_sub(1)?).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_percentile_is_one_of_the_values() {
        let mut hundred: Vec<i64> = (1..=100).rev().collect();
        assert_eq!(percentile(&mut hundred, 95), Some(95));
        assert_eq!(percentile(&mut hundred, 100), Some(100));
        assert_eq!(percentile(&mut [7, 3], 95), Some(7));
        assert_eq!(percentile(&mut [], 95), None);
    }

    #[test]
    fn an_unknown_part_does_not_change_the_mean() {
        let known = Usage { seconds: 60, need: 60_000, busy: 1000, peak: 1500, has: 120_000 };
        let rows = [known, Usage::default()].map(|cpu| Row { cpu, ..Row::default() });
        let joined = Row::join(&rows);
        assert_eq!(joined.cpu, known);
        assert_eq!(joined.memory.mean(joined.memory.need), None);
    }
}
