//! The need of a VM, from the records of the agent and of Proxmox VE.

use std::time::Duration;

use vm_autoscale_decide::policy::FULL;
use vm_autoscale_model::{Cores, Mib, Moment};

use super::trace::{Demand, Trace};

/// A recorded point. Missing values are unknown, not zero.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Point {
    /// Seconds since 1970.
    pub(crate) time: i64,
    /// Cores used.
    pub(crate) cpu: Option<f64>,
    /// Available cores.
    pub(crate) max_cpu: Option<f64>,
    /// Mebibytes used.
    pub(crate) memory: Option<f64>,
}

/// The need of a guest that used all of its CPU, as a multiple of what it had. The real need can be far higher.
const STARVED_NEED: f64 = 1.01;

/// The age in seconds from which the last sample means that the agent has stopped sampling.
const UNSTORED_S: i64 = 3600;

impl Point {
    /// The available cores, if the guest used them all.
    fn full_at(&self) -> Option<f64> {
        self.max_cpu.filter(|max| self.cpu >= Some(max * FULL))
    }

    fn cpu_need(&self) -> Option<f64> {
        self.full_at().map(|max| max * STARVED_NEED).or(self.cpu)
    }
}

/// The trace of `points` with the given ceilings; `None` without data. Without a ceiling of memory, the trace has CPU
/// only.
///
/// Points without CPU or memory are left out, with the time until the next point.
pub(crate) fn trace(
    name: &str,
    points: &[Point],
    max_cores: Cores,
    max_memory: Option<Mib>,
) -> Option<Trace> {
    let step = step(points);
    // Both series get the same times, so a point needs every value that the trace uses.
    let known = points.iter().filter_map(|point| {
        let memory = if max_memory.is_some() { point.memory? } else { 0.0 };
        Some((point.time * 1000, point.cpu_need()?, memory))
    });
    let (cpu, memory): (Vec<_>, Vec<_>) =
        known.map(|(at, cpu, memory)| ((at, cpu), (at, memory))).unzip();
    // A value is valid for one step only, so an interruption in the record does not count as demand.
    let memory = match max_memory {
        Some(_) => Some(Demand::new(&memory, step)?.known_for(step)),
        None => None,
    };
    Some(Trace {
        name: name.to_owned(),
        begin: Moment::from_millis(cpu.first()?.0),
        max_cores,
        max_memory,
        cpu: Demand::new(&cpu, step)?.known_for(step),
        memory,
    })
}

/// The hours in which the VM used its whole CPU, so that its need may have been larger. A trace `with_memory`
/// leaves out the points without memory, so these do not count.
pub(crate) fn full_hours(points: &[Point], with_memory: bool) -> f64 {
    let is_full = |point: &&Point| {
        let is_in_trace = !with_memory || point.memory.is_some();
        is_in_trace && point.full_at().is_some()
    };
    points.iter().filter(is_full).count() as f64 * step(points).as_secs_f64() / 3600.0
}

/// The agent's samples (need without page cache), with the record of Proxmox VE before and after them. Interruptions between
/// samples are not filled, because page cache would look like a peak.
pub(crate) fn joined(own: Vec<Point>, record: &[Point]) -> Vec<Point> {
    let known = |point: &&Point| point.cpu.is_some();
    let Some(first) = own.iter().find(known) else { return record.to_vec() };
    let Some(last) = own.iter().rfind(known) else { return record.to_vec() };
    let first = first.time;
    let last = last.time;
    let seconds = |points: &[Point]| i64::try_from(step(points).as_secs()).unwrap_or(60);
    let own_step = seconds(&own);
    let parts = (seconds(record) / seconds(&own)).max(1);
    // A mean over half an hour is used as the mean of each of its parts.
    let finer = record.iter().flat_map(|point| {
        (0..parts).map(move |part| Point { time: point.time + part * own_step, ..*point })
    });
    // The newest samples are not stored yet, so the record always reaches a little further.
    let has_ended = record.iter().rfind(known).is_some_and(|point| point.time > last + UNSTORED_S);
    let outside = finer.filter(|point| point.time < first || (has_ended && point.time > last));
    let within = own.into_iter().filter(|point| (first..=last).contains(&point.time));
    let mut all: Vec<Point> = outside.chain(within).collect();
    all.sort_by_key(|point| point.time);
    all
}

/// The time between two points: the smallest distance, because points can be missing.
fn step(points: &[Point]) -> Duration {
    let steps = points.windows(2).map(|pair| pair[1].time - pair[0].time);
    let step = steps.filter_map(|step| u64::try_from(step).ok());
    Duration::from_secs(step.filter(|step| *step > 0).min().unwrap_or(60))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn point(time: i64, cpu: Option<f64>) -> Point {
        Point { time, cpu, max_cpu: Some(4.0), memory: Some(2048.0) }
    }

    #[test]
    fn an_interruption_in_the_record_is_left_out_and_not_taken_for_idleness() {
        let points = [
            point(1_000_000, Some(1.0)),
            point(1_000_060, None),
            point(1_000_120, None),
            point(1_000_180, Some(2.0)),
        ];
        let trace = trace("101", &points, Cores::whole(4), Some(Mib::gib(4))).unwrap();
        let pieces: Vec<_> = trace.cpu.pieces().map(|p| (p.start, p.end, p.value)).collect();
        assert_eq!(pieces, [(0, 60_000, 1.0), (180_000, 240_000, 2.0)]);
        assert_eq!(trace.cpu.unknown(), 120_000);
        assert_eq!(trace.memory.unwrap().unknown(), 120_000);
    }

    #[test]
    fn time_at_the_most_that_a_vm_could_use_is_counted() {
        let points = [(0, 3.95), (1800, 3.97), (3600, 4.0)].map(|(at, cpu)| point(at, Some(cpu)));
        assert_eq!(full_hours(&points, true), 1.0);
        let unknown = Point { max_cpu: None, ..point(0, Some(4.0)) };
        assert_eq!(full_hours(&[unknown], true), 0.0);
        let cpu_only = points.map(|point| Point { memory: None, ..point });
        assert_eq!(full_hours(&cpu_only, false), 1.0);
    }

    #[test]
    fn the_agents_samples_go_first_and_an_interruption_in_them_is_not_filled() {
        let own = [(1800, Some(1.0)), (2700, None), (3600, Some(2.0)), (4500, None)];
        let own = own.map(|(time, cpu)| point(time, cpu)).to_vec();
        let record = [0, 1800, 3600].map(|time| point(time, Some(9.0)));
        let joined = joined(own.clone(), &record);
        let seen: Vec<_> = joined.iter().map(|p| (p.time, p.cpu)).collect();
        let expected =
            [(0, Some(9.0)), (900, Some(9.0)), (1800, Some(1.0)), (2700, None), (3600, Some(2.0))];
        assert_eq!(seen, expected);
        let later = [0, 1800, 9000].map(|time| point(time, Some(9.0)));
        assert!(super::joined(own, &later).contains(&later[2]));
        assert_eq!(super::joined(Vec::new(), &record), record);
    }

    #[test]
    fn a_recording_without_values_gives_no_trace() {
        let points = [point(0, None), point(60, None)];
        assert_eq!(trace("101", &points, Cores::whole(4), Some(Mib::gib(4))), None);
    }
}
