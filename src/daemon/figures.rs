//! Measures the agent itself: the duration of ticks, the missed ticks, and the failures of its dependencies.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, LazyLock, Mutex};
use std::time::Duration;

use nix::sys::resource::{UsageWho, getrusage};
use tokio::time::Instant;

use vm_autoscale_host::{CounterFile, clock};
use vm_autoscale_model::{
    Ages, Boundary, Failures, Mib, Power, Snapshot, TICK_LIMITS, TickTimes, VmView, lock, sanitize,
};

/// The number of ticks for the mean and the longest duration: ten minutes at one tick per second.
const RECENT_TICKS: usize = 600;
/// The largest length of the reason of a failure, in characters.
const WHY_MAX: usize = 200;

/// The failures, counted by the modules that detected them.
#[derive(Debug, Clone, Default)]
pub(super) struct FailureLog(Arc<Mutex<BTreeMap<Boundary, Failures>>>);

impl FailureLog {
    pub(super) fn count(&self, boundary: Boundary, why: &str) {
        let now = clock::now();
        // The map is consistent even after a panic.
        let mut all = lock(&self.0);
        let failures =
            all.entry(boundary).or_insert(Failures { count: 0, last: now, why: String::new() });
        failures.count += 1;
        failures.last = now;
        failures.why = sanitize(why, WHY_MAX);
    }

    pub(super) fn all(&self) -> BTreeMap<Boundary, Failures> {
        let all = lock(&self.0);
        all.clone()
    }
}

/// The duration of ticks.
#[derive(Debug, Default)]
pub(super) struct TickMeter {
    count: u64,
    missed: u64,
    last: VecDeque<Duration>,
    total: Duration,
    within: [u64; TICK_LIMITS.len() + 1],
}

impl TickMeter {
    /// Records a tick that was due at `due` and began at `began`. One tick is due every `interval`.
    pub(super) fn record_tick(&mut self, due: Instant, began: Instant, interval: Duration) {
        let late = began.saturating_duration_since(due);
        let missed = late.as_millis() / interval.as_millis().max(1);
        self.missed += u64::try_from(missed).unwrap_or(u64::MAX);
        self.count += 1;
        let took = began.elapsed();
        self.last.truncate(RECENT_TICKS - 1);
        self.last.push_front(took);
        self.total += took;
        self.within[TICK_LIMITS.partition_point(|limit| *limit < took)] += 1;
    }

    pub(super) fn times(&self) -> TickTimes {
        let ticks = u32::try_from(self.last.len()).unwrap_or(u32::MAX).max(1);
        TickTimes {
            count: self.count,
            missed: self.missed,
            last: self.last.front().copied().unwrap_or_default(),
            mean: self.last.iter().sum::<Duration>() / ticks,
            longest: self.last.iter().max().copied().unwrap_or_default(),
            total: self.total,
            within: self.within,
        }
    }
}

/// The ages of the oldest readings of the VMs that run on this node.
pub(super) fn oldest_readings(snapshot: &Snapshot) -> Ages {
    let here = |vm: &&VmView| vm.owner == snapshot.node && vm.power == Power::Running;
    let vms = || snapshot.vms.values().filter(here);
    Ages {
        cpu: vms().filter_map(|vm| vm.cpu.usage.age(snapshot.at)).max(),
        memory: vms().filter_map(|vm| vm.memory.need.age(snapshot.at)).max(),
    }
}

/// The CPU time and the memory that this process uses; zero if the kernel does not report them.
pub(super) fn own_use() -> (Duration, Mib) {
    let usage = getrusage(UsageWho::RUSAGE_SELF);
    let cpu = usage.map_or(Duration::ZERO, |usage| {
        let time = usage.user_time() + usage.system_time();
        Duration::from_micros(
            u64::try_from(time.tv_sec() * 1_000_000 + time.tv_usec()).unwrap_or(0),
        )
    });
    // proc(5): the second number is the resident memory in pages.
    static STATM: LazyLock<Mutex<CounterFile>> =
        LazyLock::new(|| Mutex::new(CounterFile::new("/proc/self/statm".into())));
    let mut statm = lock(&STATM);
    let pages = statm.read(|text| text.split(' ').nth(1)?.parse::<u64>().ok());
    let bytes = pages.ok().flatten().unwrap_or(0) * procfs::page_size();
    (cpu, Mib::from_bytes(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_tick_that_comes_late_has_missed_those_before_it() {
        let mut meter = TickMeter::default();
        let (due, second) = (Instant::now(), Duration::from_secs(1));
        for (after, took) in [(0, 10), (40, 20), (3200, 600)] {
            let began = due + Duration::from_millis(after);
            tokio::time::sleep_until(began + Duration::from_millis(took)).await;
            meter.record_tick(due, began, second);
        }
        let times = meter.times();
        assert_eq!((times.count, times.missed), (3, 3));
        assert_eq!(times.mean, Duration::from_millis(210));
        assert_eq!(times.longest, Duration::from_millis(600));
        assert_eq!(times.total, Duration::from_millis(630));
        assert_eq!(times.within, [0, 0, 2, 0, 0, 1, 0], "10 and 20 ms, and 600");
    }

    #[test]
    fn this_process_reports_what_it_uses() {
        let (_, resident) = own_use();
        assert!(resident > Mib::ZERO);
    }
}
