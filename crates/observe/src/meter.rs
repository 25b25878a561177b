//! Computes the CPU usage from counters: one sample per second, one result per tick.
//!
//! Longer intervals would hide bursts, and reading a counter takes only microseconds.

use std::time::Duration;

use vm_autoscale_model::{Cores, CpuSample, CpuUsage, Percent, Reading};
use vm_autoscale_pve::cgroup::CpuStat;
use vm_autoscale_schedule::ticks::CPU_MEASURED_FOR;

use super::recent::RecentCounters;

/// The shortest interval between two samples. In shorter ones, clock jitter would look like load.
const SHORTEST: Duration = Duration::from_millis(50);
/// The shortest time over which throttling is counted. A second has only ten quota periods, too few for a percentage.
const THROTTLED_IN: Duration = Duration::from_millis(2900);
/// The number of quota periods in [`THROTTLED_IN`], rounded up. The kernel does not count periods in which the VM was
/// idle, so at least this number is assumed.
const PERIODS: u64 = 30;

/// The usage of the last tick that has measured it, with the time of that tick.
#[derive(Debug, Clone, Default)]
pub(super) struct LastUsage(Option<(Duration, Reading<CpuUsage>)>);

impl LastUsage {
    /// The usage for a tick at `at` that comes too soon for a measurement.
    pub(super) fn repeated(&self, at: Duration) -> Option<Reading<CpuUsage>> {
        let (then, usage) = self.0.as_ref()?;
        (at < *then + CPU_MEASURED_FOR).then(|| usage.as_ref().map(CpuUsage::repeated))
    }

    pub(super) fn record(&mut self, at: Duration, usage: &Reading<CpuUsage>) {
        self.0 = usage.value().map(|_| (at, usage.clone()));
    }
}

/// The usage since the last result.
#[derive(Debug, Clone)]
pub(super) struct CpuMeter {
    /// The last sample and its time by a monotonic clock.
    last: Option<(Duration, CpuStat)>,
    /// The sample at the last result.
    start: Option<(Duration, CpuStat)>,
    /// The usage between the samples since the last result.
    samples: Vec<CpuSample>,
    /// The samples of the time over which throttling is counted.
    recent: RecentCounters<CpuStat>,
    /// The CPU limit under which the guest was throttled, once it is known.
    limit: Option<Option<Cores>>,
}

impl Default for CpuMeter {
    fn default() -> Self {
        Self {
            last: None,
            start: None,
            samples: Vec::new(),
            recent: RecentCounters::spanning(THROTTLED_IN),
            limit: None,
        }
    }
}

impl CpuMeter {
    pub(super) fn sample(&mut self, at: Duration, now: CpuStat) {
        let Some((then, before)) = self.last else {
            self.restart(at, now);
            return;
        };
        // A reading that was late is older than the samples since.
        if at < then {
            return;
        }
        // Counters that decrease belong to a new QEMU process, so the interval is unknown.
        if now.usage < before.usage || now.periods < before.periods {
            self.restart(at, now);
            return;
        }
        let span = at.saturating_sub(then);
        if span < SHORTEST {
            return;
        }
        let used = now.usage.saturating_sub(before.usage);
        self.samples.push(CpuSample {
            span,
            mean: Cores::from_f64(used.as_secs_f64() / span.as_secs_f64()),
        });
        self.last = Some((at, now));
        self.recent.push(at, now);
    }

    /// Restarts the count of throttled periods if `limit` differs from the limit of the last call: throttling under the
    /// old limit does not show whether the new one is too low.
    pub(super) fn under_limit(&mut self, limit: Option<Cores>) {
        let is_same = self.limit.is_none_or(|before| before == limit);
        self.limit = Some(limit);
        if !is_same
            && let Some((_, start)) = &mut self.start
            && let Some((at, now)) = self.last
        {
            start.periods = now.periods;
            start.throttled_periods = now.throttled_periods;
            self.recent.restart(at, now);
        }
    }

    /// The usage since the last call; `None` if there is no new sample. `waiting` is the mean number of CPUs on which
    /// the guest was throttled.
    pub(super) fn read_out(&mut self) -> Option<CpuUsage> {
        let (from, before) = self.start?;
        let (to, now) = self.last?;
        if self.samples.is_empty() {
            return None;
        }
        let cores =
            |time: Duration| Cores::from_f64(time.div_duration_f64(to.saturating_sub(from)));
        let throttled = self.throttled(before, now);
        self.start = self.last;
        Some(CpuUsage {
            mean: cores(now.usage.saturating_sub(before.usage)),
            samples: std::mem::take(&mut self.samples),
            throttled,
            waiting: Some(cores(now.throttled.saturating_sub(before.throttled))),
            more_can_wait: false,
            busiest_vcpu: None,
            qemu_threads: None,
            polled: Cores::ZERO,
        })
    }

    /// The fraction of quota periods with throttling, between `start` or an earlier sample and `now`.
    fn throttled(&self, start: CpuStat, now: CpuStat) -> Option<Percent> {
        let recent = self.recent.first().unwrap_or(start);
        let before = if recent.periods < start.periods { recent } else { start };
        let periods = now.periods - before.periods;
        let held_back = now.throttled_periods.saturating_sub(before.throttled_periods);
        let fraction = || held_back as f64 / periods.max(PERIODS) as f64;
        (periods > 0).then(|| Percent::from_fraction(fraction()))
    }

    fn restart(&mut self, at: Duration, now: CpuStat) {
        self.last = Some((at, now));
        self.start = self.last;
        self.samples.clear();
        self.recent.restart(at, now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counters(used_usec: u64) -> CpuStat {
        CpuStat { usage: Duration::from_micros(used_usec), ..CpuStat::default() }
    }

    fn second(n: u64) -> Duration {
        Duration::from_secs(n)
    }

    #[test]
    fn a_burst_of_a_second_shows_beside_the_mean() {
        let mut meter = CpuMeter::default();
        for (at, usage) in [(0, 0), (1, 100_000), (2, 4_100_000), (3, 4_200_000)] {
            meter.sample(second(at), counters(usage));
        }
        let usage = meter.read_out().unwrap();
        assert_eq!(usage.mean, Cores::from_f64(1.4));
        let means: Vec<Cores> = usage.samples.iter().map(|sample| sample.mean).collect();
        assert_eq!(means, [Cores::milli(100), Cores::whole(4), Cores::milli(100)]);
        assert_eq!(usage.throttled, None, "without periods there is no CPU limit");
    }

    #[test]
    fn a_sample_is_as_long_as_it_took() {
        let mut meter = CpuMeter::default();
        for (at, usage) in [(0, 0), (1000, 100_000), (1200, 300_000), (2000, 380_000)] {
            meter.sample(Duration::from_millis(at), counters(usage));
        }
        let sample = |span, milli| CpuSample {
            span: Duration::from_millis(span),
            mean: Cores::milli(milli),
        };
        assert_eq!(
            meter.read_out().unwrap().samples,
            [sample(1000, 100), sample(200, 1000), sample(800, 100)]
        );
    }

    #[test]
    fn usage_without_a_measurement_is_unknown_and_not_zero() {
        let mut meter = CpuMeter::default();
        assert_eq!(meter.read_out(), None);
        meter.sample(second(1), counters(5_000_000));
        assert_eq!(meter.read_out(), None, "one sample is no interval");
        meter.sample(second(2), counters(5_500_000));
        assert!(meter.read_out().is_some());
        assert_eq!(meter.read_out(), None, "read out already");
    }

    #[test]
    fn a_tick_between_two_seconds_repeats_the_usage_without_its_time() {
        let mut meter = CpuMeter::default();
        meter.sample(second(1), counters(0));
        meter.sample(second(2), counters(500_000));
        let source = vm_autoscale_model::Source::Cgroup;
        let usage = Reading::known(meter.read_out().unwrap(), Default::default(), source);
        let mut last = LastUsage::default();
        last.record(second(2), &usage);
        let repeated = last.repeated(Duration::from_millis(2100)).unwrap();
        let sample = CpuSample { span: Duration::ZERO, mean: Cores::milli(500) };
        assert_eq!(repeated.value().unwrap().samples, [sample]);
        assert_eq!(last.repeated(second(3)), None);
    }

    #[test]
    fn a_late_sample_is_no_new_process() {
        let mut meter = CpuMeter::default();
        for at in [1, 3, 2] {
            meter.sample(second(at), counters(at * 1_000_000));
        }
        assert_eq!(meter.read_out().unwrap().mean, Cores::whole(1));
    }

    #[test]
    fn counters_of_a_new_process_start_a_new_measurement() {
        let mut meter = CpuMeter::default();
        meter.sample(second(1), counters(9_000_000));
        meter.sample(second(2), counters(1_000));
        assert_eq!(meter.read_out(), None);
        meter.sample(second(3), counters(2_001_000));
        assert_eq!(meter.read_out().unwrap().mean, Cores::whole(2));
    }

    /// The throttled fraction at each read-out. Between two of them are `seconds` seconds, and in each second the given
    /// number of ten periods was throttled.
    fn throttled(seconds: u64, read_outs: &[u64]) -> Vec<f64> {
        let mut meter = CpuMeter::default();
        meter.sample(second(0), CpuStat::default());
        let (mut at, mut throttled) = (0, 0);
        let mut one = |of_ten: &u64| {
            for _ in 0..seconds {
                (at, throttled) = (at + 1, throttled + of_ten);
                let now = CpuStat {
                    usage: second(at) / 2,
                    periods: at * 10,
                    throttled_periods: throttled,
                    ..CpuStat::default()
                };
                meter.sample(second(at), now);
            }
            let fraction = meter.read_out().unwrap().throttled.unwrap();
            (fraction.fraction() * 1000.0).round() / 1000.0
        };
        read_outs.iter().map(&mut one).collect()
    }

    #[test]
    fn throttling_is_a_fraction_of_the_periods() {
        assert_eq!(throttled(5, &[0, 4]), [0.0, 0.4]);
    }

    #[test]
    fn throttling_under_the_old_limit_does_not_count_under_the_new_limit() {
        let mut meter = CpuMeter::default();
        let mut throttled = Vec::new();
        for (at, limit) in [(0, 1), (1, 1), (2, 1), (3, 1), (4, 3), (5, 3), (6, 3)] {
            // All periods are throttled up to the fourth second, in which the limit rises.
            let now = CpuStat {
                usage: second(at),
                periods: at * 10,
                throttled_periods: at.min(4) * 10,
                ..CpuStat::default()
            };
            meter.sample(second(at), now);
            meter.under_limit(Some(Cores::whole(limit)));
            throttled.extend(meter.read_out().map(|usage| usage.throttled));
        }
        let percent = |fraction: Option<Percent>| Some((fraction?.fraction() * 100.0).round());
        let throttled: Vec<Option<f64>> = throttled.into_iter().map(percent).collect();
        let (old, new) = ([33.0, 67.0, 100.0].map(Some), [None, Some(0.0), Some(0.0)]);
        assert_eq!(throttled, [old, new].concat());
    }

    #[test]
    fn one_period_of_a_second_is_hardly_any_throttling() {
        assert_eq!(throttled(1, &[1]), [0.033]);
        let seen = throttled(1, &[0, 0, 1, 0, 0, 0, 3, 3, 3]);
        assert_eq!(seen, [0.0, 0.0, 0.033, 0.033, 0.033, 0.0, 0.1, 0.2, 0.3]);
    }

    #[test]
    fn a_vm_that_is_held_back_whenever_it_runs_shows_it() {
        let mut meter = CpuMeter::default();
        for at in 0..4 {
            let now = CpuStat {
                usage: second(at) / 10,
                periods: at,
                throttled_periods: at,
                ..CpuStat::default()
            };
            meter.sample(second(at), now);
        }
        let fraction = meter.read_out().unwrap().throttled;
        assert_eq!(fraction, Some(Percent::whole(10)));
    }
}
