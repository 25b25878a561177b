//! The CPU readings of a VM: its vCPUs, its usage and the waiting time of its threads.

use std::time::Duration;

use super::VmTracker;
use crate::clock::TimePoint;
use crate::reader::{CpuTime, ProcessNumbers};
use vm_autoscale_model::{Cores, CpuSample, CpuUsage, CpuView, Percent, Reading, Source};
use vm_autoscale_pve::process::VcpuThread;

/// The activity of the vCPU threads between two readings.
#[derive(Debug, Clone, Copy, Default)]
struct ThreadShares {
    /// The usage of the busiest thread as a fraction of a core.
    busiest: Option<Percent>,
    /// The mean number of waiting threads; `None` if the kernel does not report it for each thread.
    waiting: Option<Cores>,
    /// Whether vCPUs came online between the readings. `waiting` then lacks their time.
    has_new_vcpus: bool,
    /// The CPU time of the vCPUs that still exist; `None` if the threads are unknown.
    used: Option<Duration>,
}

impl VmTracker {
    pub(super) fn fill_cpu(
        &mut self,
        point: TimePoint,
        process: &ProcessNumbers,
        time: &CpuTime,
        cpu: &mut CpuView,
    ) {
        let threads = &process.threads;
        cpu.idle = self.online.count_offline(time.at, threads);
        cpu.vcpus = match (threads.len() as u32, self.answers()) {
            // Counting the vCPU threads needs no query to the monitor.
            (n @ 1.., _) => Reading::known(n, point.own_time(process.slow.at), Source::Proc),
            (0, Ok((at, answers))) => match &answers.vcpus {
                Ok(vcpus) => Reading::known(vcpus.len() as u32, at, Source::Qemu),
                Err(why) => Reading::unknown(why),
            },
            (0, Err(why)) => Reading::unknown(why),
        };
        cpu.limit = match &process.slow.limit {
            Ok(limit) => Reading::known(*limit, point.own_time(process.slow.at), Source::Cgroup),
            Err(why) => Reading::unknown(why),
        };
        if let Some(usage) = self.last_usage.repeated(time.at) {
            cpu.usage = usage;
            return;
        }
        self.sample(time);
        let last = self.threads.as_ref().map_or(time.at, |(then, _)| *then);
        let since = time.at.saturating_sub(last);
        let share = self.thread_shares(time.at, threads, process.recent_part);
        let qemu_threads = self.qemu_threads(time, share.used);
        // If the threads do not report their waiting time, the time in which at least one of them waited is used.
        let stalled = process.stalled;
        let waiting = share.waiting.or_else(|| self.stalled_fraction(time.at, stalled?));
        if let Some(limit) = cpu.limit.get() {
            self.meter.under_limit(limit);
        }
        // Without a CPU limit, the programs of a busy guest wait inside it, where the node cannot see them.
        let has_no_limit = cpu.limit.get() == Some(None);
        let without_polling = |usage: Percent| {
            let polled = self.work.polled(Cores::from_f64(usage.fraction()));
            Percent::from_fraction(usage.fraction() - polled.as_f64())
        };
        cpu.usage = match self.meter.read_out() {
            Some(usage) => Reading::known(
                CpuUsage {
                    waiting,
                    more_can_wait: share.waiting.is_none() || share.has_new_vcpus || has_no_limit,
                    busiest_vcpu: share.busiest.map(without_polling),
                    qemu_threads,
                    polled: self.work.polled(usage.mean),
                    ..usage
                },
                point.own_time(time.at),
                Source::Cgroup,
            ),
            None => {
                let why = time.stat.as_ref().err().cloned();
                let once = || "the CPU usage was measured only once".to_owned();
                self.reported_cpu(since, why.unwrap_or_else(once))
            }
        };
        self.last_usage.record(time.at, &cpu.usage);
    }

    /// The activity of the vCPU threads since the last reading, to which the `recent_part` of their new time belongs.
    fn thread_shares(
        &mut self,
        at: Duration,
        threads: &[VcpuThread],
        recent_part: f64,
    ) -> ThreadShares {
        let Some((then, before)) = self.threads.replace((at, threads.to_vec())) else {
            return ThreadShares::default();
        };
        let span = at.saturating_sub(then).as_secs_f64();
        // A new thread has no earlier values.
        let pairs = threads.iter().filter_map(|now| {
            let found = before.binary_search_by_key(&now.index, |thread| thread.index);
            let before = before.get(found.ok()?)?;
            (before.thread_id == now.thread_id).then_some((before, now))
        });
        let online = |threads: &[VcpuThread]| threads.iter().filter(|t| t.has_run()).count();
        let mut shares = ThreadShares {
            has_new_vcpus: online(threads) > online(&before),
            ..ThreadShares::default()
        };
        if span <= 0.0 {
            return shares;
        }
        let mut waited: Option<Duration> = Some(Duration::ZERO);
        let mut total: Duration = threads.iter().map(|thread| thread.time).sum();
        for (before, now) in pairs {
            total = total.saturating_sub(before.time);
            let used = now.time.saturating_sub(before.time).as_secs_f64() * recent_part / span;
            let busiest = shares.busiest.map_or(0.0, Percent::fraction);
            shares.busiest = Some(Percent::from_fraction(busiest.max(used)));
            waited = waited.and_then(|sum| {
                let waited = now.waited?.saturating_sub(before.waited?);
                Some(sum + waited)
            });
        }
        shares.used = shares.busiest.map(|_| total.mul_f64(recent_part));
        shares.waiting = if shares.busiest.is_some() {
            waited.map(|waited| Cores::from_f64(waited.as_secs_f64() * recent_part / span))
        } else {
            None
        };
        shares
    }

    /// The usage of the control group since the last reading, without the time `of_vcpus`.
    fn qemu_threads(&mut self, time: &CpuTime, of_vcpus: Option<Duration>) -> Option<Cores> {
        let now = time.stat.as_ref().ok().map(|stat| (time.at, stat.usage));
        let ((then, before), (at, total)) = std::mem::replace(&mut self.cpu_time, now).zip(now)?;
        let used = total.saturating_sub(before).saturating_sub(of_vcpus?);
        (at > then).then(|| Cores::from_f64(used.div_duration_f64(at.saturating_sub(then))))
    }

    /// The fraction of the time since the last reading in which any thread waited for a CPU, as cores. `total` is the
    /// waiting time since the start.
    fn stalled_fraction(&mut self, at: Duration, total: Duration) -> Option<Cores> {
        let (then, before) = self.stalled.replace((at, total))?;
        let span = at.saturating_sub(then).as_secs_f64();
        let waited = total.saturating_sub(before).as_secs_f64();
        (span > 0.0).then(|| Cores::from_f64(waited / span))
    }

    /// The CPU usage according to `pvesh`, for the time `since` the last reading.
    fn reported_cpu(&self, since: Duration, why: String) -> Reading<CpuUsage> {
        let reported =
            self.reported.as_ref().and_then(|(at, guest)| Some((*at, guest.cpu_used()?)));
        match reported {
            Some((at, cores)) => {
                let mean = Cores::from_f64(cores);
                let usage = CpuUsage {
                    mean,
                    samples: vec![CpuSample { span: since, mean }],
                    throttled: None,
                    waiting: None,
                    more_can_wait: false,
                    busiest_vcpu: None,
                    qemu_threads: None,
                    polled: Cores::ZERO,
                };
                Reading::known(usage, at, Source::Pvesh)
            }
            None => Reading::Unknown(why),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::OwnClock;
    use crate::reader::SlowValues;
    use vm_autoscale_fixture::vm;
    use vm_autoscale_model::Mib;
    use vm_autoscale_pve::cgroup::CpuStat;

    /// The usage after a second in which the only vCPU ran for half of the time, and waited for the other half.
    fn half_waiting(limit: Option<Cores>, has_schedstat: bool) -> CpuUsage {
        let (mut tracker, mut cpu) = (VmTracker::default(), vm(101).cpu);
        let mut point = OwnClock::start().now();
        for at in [10, 11].map(Duration::from_secs) {
            let thread = VcpuThread {
                index: 0,
                thread_id: 2,
                time: at / 2,
                waited: has_schedstat.then_some(at / 2),
            };
            let process = ProcessNumbers {
                pid: 1,
                resumed: false,
                deflates_on_oom: false,
                uptime: Ok(at),
                threads: vec![thread],
                stalled: (!has_schedstat).then_some(at / 2),
                recent_part: 1.0,
                slow: SlowValues {
                    at,
                    limit: Ok(limit),
                    memory: Err("not read".into()),
                    swapped_or_merged: Mib::ZERO,
                    memory_peak: None,
                },
            };
            let counters = CpuStat { usage: at / 2, ..CpuStat::default() };
            tracker.meter.sample(at, counters);
            point.at = at;
            let stat = Err("not read".into());
            tracker.fill_cpu(
                point,
                &process,
                &CpuTime { at, stat, polled: None, worked: None },
                &mut cpu,
            );
        }
        cpu.usage.value().unwrap().clone()
    }

    #[test]
    fn the_waiting_time_is_complete_only_under_a_cpu_limit_and_with_schedstat() {
        let half = Some(Cores::milli(500));
        for (limit, has_schedstat, more) in
            [(half, true, false), (None, true, true), (half, false, true)]
        {
            let usage = half_waiting(limit, has_schedstat);
            assert_eq!((usage.waiting, usage.more_can_wait), (half, more));
        }
    }

    #[test]
    fn the_time_of_qemus_own_threads_is_known_across_plugs_and_unplugs() {
        let mut tracker = VmTracker::default();
        // The second of the reading, the milliseconds of each vCPU and of the control group, and QEMU's millicores.
        for (second, vcpus, group, expected) in [
            (10, vec![5000], 9000, None),
            (11, vec![5500], 11_500, Some(2000)),
            (12, vec![6000, 300], 14_300, Some(2000)),
            (14, vec![7000], 19_300, Some(2000)),
            (15, vec![], 21_800, None),
            (16, vec![8000], 24_300, None),
        ] {
            let thread = |(index, time): (u8, u64)| VcpuThread {
                index: index.into(),
                thread_id: index.into(),
                time: Duration::from_millis(time),
                waited: None,
            };
            let threads: Vec<_> = (0..).zip(vcpus).map(thread).collect();
            let at = Duration::from_secs(second);
            let stat = Ok(CpuStat {
                usage: Duration::from_millis(group),
                periods: 0,
                throttled_periods: 0,
                throttled: Duration::ZERO,
            });
            let of_vcpus = tracker.thread_shares(at, &threads, 1.0).used;
            let own =
                tracker.qemu_threads(&CpuTime { at, stat, polled: None, worked: None }, of_vcpus);
            assert_eq!(own, expected.map(Cores::milli), "at {second} s");
        }
    }
}
