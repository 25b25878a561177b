//! Computes the memory need of a guest from its statistics.

use std::time::Duration;

use crate::model::{MemoryNeed, Mib, Moment, Reading, Source};
use crate::pve::qmp::{GuestStats, MemorySize};

/// The age at which statistics are too old. Proxmox VE polls guests every 2 s.
const STALE: Duration = Duration::from_secs(10);
/// The smallest memory module in Proxmox VE (qemu-server: Memory.pm: foreach_dimm).
const LEAST_MODULE: Mib = Mib(512);
/// The amount of swap-in between two statistics that counts as shortage.
const SWAP_IN_BYTES: u64 = 4 << 20;
/// The number of major faults per second that counts as shortage. Starting a program causes fewer.
const MAJOR_FAULTS_PER_S: f64 = 200.0;

/// The number of pages reclaimed by programs that counts as shortage: 32 MiB. Reading many files causes fewer.
const DIRECT_RECLAIMS: u64 = 8192;

/// The previous statistics of a guest, for comparison with the next ones.
#[derive(Debug, Clone, Default)]
pub(super) struct StatsTracker {
    last: Option<(Moment, GuestStats)>,
    signs: VmShortageSigns,
    /// The memory that QEMU gives the guest, and the time since when.
    given: Option<(GivenMemory, Moment)>,
    /// The memory that the guest's kernel reserves and does not count, in MiB: the memory from QEMU without offline
    /// modules, minus the total of the kernel at the same time. Negative if the balloon driver takes pages that the
    /// kernel still counts.
    uncounted: Option<i64>,
    /// The memory in modules, and the part of it that the guest has not brought online.
    offline: Option<(Mib, Mib)>,
}

/// The memory that QEMU gives the guest: without the balloon, and with its modules, if known.
pub(super) type GivenMemory = (Mib, Option<MemorySize>);

/// The signs of shortage between two statistics.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct VmShortageSigns {
    /// Whether programs waited for memory, or pages were read back from disk.
    pub(super) pressure: bool,
    /// Whether the kernel killed a program.
    pub(super) out_of_memory: bool,
}

impl StatsTracker {
    /// The need of the guest: the total of its kernel minus the available memory, plus the memory that the kernel does
    /// not count. Modules that are not online are no need. `None` after the start of the agent, until it is known
    /// whether the missing memory is in such modules.
    ///
    /// Only values of the same time are compared. The statistics can be seconds old while the balloon has moved since;
    /// the difference would then hide the need.
    fn need(
        &mut self,
        given: GivenMemory,
        at: Moment,
        now: Moment,
        stats: &GuestStats,
        available: Mib,
    ) -> Option<Mib> {
        let (has, modules) = given;
        let since = match self.given {
            Some((known, since)) if known == given => since,
            _ => {
                self.given = Some((given, now));
                now
            }
        };
        let Some(total) = stats.total else {
            return Some(has.saturating_sub(available));
        };
        if let Some(modules) = modules {
            // The times of statistics are rounded down to seconds, so these are newer than the memory's size.
            let is_newer = at > since;
            let uncounted = has.0 as i64 - total.0 as i64;
            let offline = missing_modules(uncounted, modules);
            // A total that contains the modules proves that they are online.
            if is_newer || (offline == Mib::ZERO && self.offline(modules).is_none()) {
                self.offline = Some((modules.plugged, offline));
            }
            if is_newer {
                self.uncounted = Some(uncounted - offline.0 as i64);
            }
        }
        let needed = match self.uncounted {
            Some(uncounted @ 0..) => total + Mib(uncounted as u64),
            Some(uncounted) => total.saturating_sub(Mib(uncounted.unsigned_abs())).max(has),
            None if modules.is_some_and(|modules| self.offline(modules).is_none()) => return None,
            None => has.max(total),
        };
        Some(needed.saturating_sub(available))
    }

    /// The memory of plugged modules that the guest has not brought online; `None` until the guest has reported its
    /// memory with these modules. A standard kernel of Debian 12 does not bring modules online by itself
    /// (CONFIG_MEMORY_HOTPLUG_DEFAULT_ONLINE is not set).
    pub(super) fn offline(&self, memory: MemorySize) -> Option<Mib> {
        if memory.plugged == Mib::ZERO {
            return Some(Mib::ZERO);
        }
        let (plugged, offline) = self.offline?;
        (plugged == memory.plugged).then_some(offline)
    }

    /// The signs of shortage between the previous statistics and these.
    ///
    /// If the statistics have not changed, the result stays the same.
    pub(super) fn signs(&mut self, at: Moment, stats: &GuestStats) -> VmShortageSigns {
        if self.last.as_ref().is_some_and(|(then, _)| *then == at) {
            return self.signs;
        }
        let Some((then, before)) = self.last.replace((at, stats.clone())) else {
            return self.signs;
        };
        let seconds = at.since(then).as_secs_f64();
        let rise = |now: Option<u64>, before: Option<u64>| match (now, before) {
            (Some(now), Some(before)) => now.saturating_sub(before),
            _ => 0,
        };
        let faults = rise(stats.major_faults, before.major_faults) as f64;
        self.signs = VmShortageSigns {
            out_of_memory: rise(stats.oom_kills, before.oom_kills) > 0,
            pressure: rise(stats.alloc_stalls, before.alloc_stalls) > 0
                || rise(stats.direct_reclaims, before.direct_reclaims) > DIRECT_RECLAIMS
                || rise(stats.swap_in, before.swap_in) > SWAP_IN_BYTES
                || (seconds > 0.0 && faults / seconds > MAJOR_FAULTS_PER_S),
        };
        self.signs
    }
}

/// The part of the plugged modules that the guest's kernel does not count, in whole modules.
///
/// Of its boot memory, the kernel does not count at least a 64th (`struct page`), and the memory for a crash kernel. These
/// are less than a module, so the result is rounded down.
fn missing_modules(uncounted: i64, memory: MemorySize) -> Mib {
    let own = memory.base.0 / 64;
    let missing = (uncounted.max(0) as u64).saturating_sub(own);
    let modules = missing / LEAST_MODULE.0;
    Mib(modules * LEAST_MODULE.0).min(memory.plugged)
}

/// The need of the guest according to its own statistics.
///
/// The need is the guest's memory minus the available memory. Page cache counts as available, shared memory does not.
pub(super) fn need(
    given: GivenMemory,
    stats: &GuestStats,
    now: Moment,
    tracker: &mut StatsTracker,
) -> Reading<MemoryNeed> {
    let Some(at) = stats.last_update else {
        return Reading::unknown("the guest's balloon driver does not answer");
    };
    let age = now.since(at);
    if age > STALE {
        return Reading::unknown(format!(
            "the guest's balloon driver has not answered for {} s",
            age.as_secs()
        ));
    }
    let Some(available) = stats.available else {
        return Reading::unknown("the guest does not report its available memory");
    };
    let signs = tracker.signs(at, stats);
    let Some(need) = tracker.need(given, at, now, stats, available) else {
        return Reading::unknown("the guest has not reported yet which memory modules it uses");
    };
    let need = MemoryNeed {
        need,
        includes_cache: false,
        available: Some(available),
        pressure: signs.pressure || signs.out_of_memory,
        out_of_memory: signs.out_of_memory,
    };
    // The times of statistics are rounded to seconds. A reading must not be in the future.
    Reading::known(need, at.min(now), Source::Guest)
}

/// The need of a guest that does not report statistics: all memory that it occupies on the node, including page cache.
pub(super) fn need_with_cache(resident: &Reading<Mib>, why: String) -> Reading<MemoryNeed> {
    match resident {
        Reading::Known { value, at, source } => {
            let need = MemoryNeed {
                need: *value,
                includes_cache: true,
                available: None,
                pressure: false,
                out_of_memory: false,
            };
            Reading::known(need, *at, *source)
        }
        Reading::Unknown(_) => Reading::Unknown(why),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Moment = Moment::from_millis(1_800_000_000_000);

    fn stats(seconds: u64) -> GuestStats {
        GuestStats {
            last_update: Some(NOW + Duration::from_secs(seconds)),
            total: Some(Mib(4000)),
            free: Some(Mib(300)),
            available: Some(Mib(1000)),
            disk_caches: Some(Mib(900)),
            swap_in: Some(0),
            major_faults: Some(10),
            oom_kills: Some(0),
            alloc_stalls: Some(0),
            direct_reclaims: Some(0),
        }
    }

    /// The need according to statistics that `change` derived from calm ones two seconds before.
    fn after(change: impl FnOnce(&mut GuestStats)) -> MemoryNeed {
        let mut tracker = StatsTracker::default();
        let given = (Mib(4096), None);
        need(given, &stats(0), NOW, &mut tracker);
        let mut later = stats(2);
        change(&mut later);
        let now = NOW + Duration::from_secs(2);
        let seen = need(given, &later, now, &mut tracker);
        // The same statistics give the same result again.
        assert_eq!(need(given, &later, now, &mut tracker), seen);
        seen.value().unwrap().clone()
    }

    #[test]
    fn page_cache_is_not_need_and_a_calm_guest_has_no_shortage() {
        let calm = after(|_| {});
        assert_eq!(
            (calm.need, calm.pressure, calm.out_of_memory),
            (Mib(3096), false, false)
        );
    }

    /// The statistics at second `at` of a guest with 500 MiB in use, and with 100 MiB that its kernel does not count.
    fn reported(at: u64, given: u64) -> GuestStats {
        GuestStats {
            total: Some(Mib(given - 100)),
            available: Some(Mib(given - 600)),
            ..stats(at)
        }
    }

    fn need_at(tracker: &mut StatsTracker, second: u64, has: u64, reported: &GuestStats) -> Mib {
        let memory = MemorySize {
            base: Mib(2048),
            plugged: Mib::ZERO,
        };
        let now = NOW + Duration::from_secs(second);
        let seen = need((Mib(has), Some(memory)), reported, now, tracker);
        seen.value().unwrap().need
    }

    /// The need and the offline memory of a guest with 1 GiB and modules of `plugged` MiB.
    fn with_modules(
        tracker: &mut StatsTracker,
        second: u64,
        plugged: u64,
        reported: &GuestStats,
    ) -> (Option<Mib>, Option<Mib>) {
        let memory = MemorySize {
            base: Mib(1024),
            plugged: Mib(plugged),
        };
        let now = NOW + Duration::from_secs(second);
        let seen = need((memory.total(), Some(memory)), reported, now, tracker);
        (seen.value().map(|need| need.need), tracker.offline(memory))
    }

    #[test]
    fn a_module_that_stays_offline_is_found_and_one_that_came_is_not() {
        let mut tracker = StatsTracker::default();
        let mut seen = |second, plugged, reported: &GuestStats| {
            let (need, offline) = with_modules(&mut tracker, second, plugged, reported);
            assert_eq!(need, Some(Mib(600)), "at {second} s: a module is no need");
            offline
        };
        assert_eq!(seen(0, 0, &reported(0, 1024)), Some(Mib::ZERO));
        assert_eq!(seen(2, 0, &reported(2, 1024)), Some(Mib::ZERO));
        // The guest has sent no statistics since the module was plugged.
        assert_eq!(seen(3, 512, &reported(2, 1024)), None);
        assert_eq!(seen(6, 512, &reported(6, 1024)), Some(Mib(512)));
        assert_eq!(seen(8, 512, &reported(8, 1536)), Some(Mib::ZERO));
    }

    #[test]
    fn an_agent_that_was_restarted_finds_the_modules_that_are_offline() {
        let mut tracker = StatsTracker::default();
        let first = with_modules(&mut tracker, 1, 3072, &reported(0, 1024));
        assert_eq!(first, (None, None), "not known yet");
        let next = with_modules(&mut tracker, 3, 3072, &reported(2, 1024));
        assert_eq!(next, (Some(Mib(600)), Some(Mib(3072))));
        let online = with_modules(&mut StatsTracker::default(), 1, 3072, &reported(0, 4096));
        assert_eq!(online, (Some(Mib(600)), Some(Mib::ZERO)), "known at once");
    }

    #[test]
    fn of_a_guest_that_does_not_report_its_total_the_modules_stay_unknown() {
        let mut tracker = StatsTracker::default();
        for second in [0, 2, 4] {
            let silent = GuestStats {
                total: None,
                ..reported(second, 1536)
            };
            let (need, offline) = with_modules(&mut tracker, second, 512, &silent);
            assert_eq!((need, offline), (Some(Mib(600)), None));
        }
    }

    #[test]
    fn statistics_from_before_a_balloon_moved_are_not_held_against_its_new_size() {
        let mut tracker = StatsTracker::default();
        assert_eq!(need_at(&mut tracker, 0, 2048, &reported(0, 2048)), Mib(600));
        assert_eq!(need_at(&mut tracker, 3, 2048, &reported(2, 2048)), Mib(600));
        // The balloon has taken half. The guest still reports the available memory from before.
        assert_eq!(need_at(&mut tracker, 4, 1024, &reported(2, 2048)), Mib(600));
        assert_eq!(need_at(&mut tracker, 6, 1024, &reported(6, 1024)), Mib(600));
        // The balloon returns the memory.
        assert_eq!(need_at(&mut tracker, 7, 2048, &reported(6, 1024)), Mib(600));
        assert_eq!(need_at(&mut tracker, 9, 2048, &reported(9, 2048)), Mib(600));
    }

    #[test]
    fn a_guest_seen_for_the_first_time_after_its_balloon_moved_needs_no_less_than_its_kernel_counts()
     {
        let seen = need_at(&mut StatsTracker::default(), 1, 1024, &reported(0, 2048));
        assert_eq!(seen, Mib(500));
    }

    #[test]
    fn a_driver_that_takes_pages_without_telling_the_kernel_makes_no_need_look_small() {
        // As on Windows: the total stays the same, and only the available memory decreases.
        let windows = |at, available| GuestStats {
            total: Some(Mib(2048)),
            available: Some(Mib(available)),
            ..stats(at)
        };
        let mut tracker = StatsTracker::default();
        need_at(&mut tracker, 0, 1024, &windows(0, 424));
        assert_eq!(need_at(&mut tracker, 3, 1024, &windows(2, 424)), Mib(600));
        assert!(need_at(&mut tracker, 4, 768, &windows(2, 424)) >= Mib(600));
        assert!(need_at(&mut tracker, 6, 768, &windows(6, 168)) >= Mib(600));
        assert_eq!(need_at(&mut tracker, 9, 768, &windows(8, 168)), Mib(600));
        assert!(need_at(&mut tracker, 10, 1536, &windows(8, 168)) >= Mib(600));
        assert!(need_at(&mut tracker, 12, 1536, &windows(12, 936)) >= Mib(600));
    }

    #[test]
    fn every_sign_of_shortage_is_seen_and_an_oom_kill_is_the_worst() {
        type Change = fn(&mut GuestStats);
        let signs: [Change; 4] = [
            |s| s.swap_in = Some(5 << 20),
            |s| s.major_faults = Some(1000),
            |s| s.alloc_stalls = Some(1),
            |s| s.direct_reclaims = Some(20_000),
        ];
        for change in signs {
            let seen = after(change);
            assert!(seen.pressure && !seen.out_of_memory);
        }
        let killed = after(|s| s.oom_kills = Some(1));
        assert!(killed.pressure && killed.out_of_memory);
    }

    #[test]
    fn missing_guest_counters_mean_no_pressure_and_stale_statistics_mean_an_unknown_need() {
        let silent = after(|s| (s.oom_kills, s.alloc_stalls, s.swap_in) = (None, None, None));
        assert!(!silent.pressure);
        let mut stale = stats(0);
        stale.last_update = Some(NOW - Duration::from_secs(11));
        let given = (Mib(4096), None);
        let seen = need(given, &stale, NOW, &mut StatsTracker::default());
        assert!(matches!(seen, Reading::Unknown(why) if why.contains("not answered for 11 s")));
    }

    #[test]
    fn a_crash_kernel_is_no_offline_module() {
        let without_320_mib = reported(0, 2048 - 320);
        let (_, offline) = with_modules(&mut StatsTracker::default(), 1, 1024, &without_320_mib);
        assert_eq!(offline, Some(Mib::ZERO));
    }
}
