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
    /// Whether an allocation stalled between the last two statistics.
    has_stalled: bool,
    /// See [`Self::kills`].
    kills: u64,
    /// The memory that QEMU gives the guest, and the time since when.
    given: Option<(GivenMemory, Moment)>,
    /// The memory that the guest's kernel reserves and does not count, in MiB: the memory from QEMU without offline
    /// modules, minus the total of the kernel at the same time. Negative if the balloon driver takes pages that the
    /// kernel still counts.
    uncounted: Option<i64>,
    /// An estimate from statistics of unknown age, used until `uncounted` is known. The least value counts, because a growth since
    /// the statistics adds to it.
    least_uncounted: Option<Mib>,
    /// The memory in modules, and the part of it that the guest has not brought online.
    offline: Option<(Mib, Mib)>,
}

/// The memory that QEMU gives the guest: first the total minus the balloon, then the sizes of the boot memory and the
/// modules, if known.
pub(super) type GivenMemory = (Mib, Option<MemorySize>);

/// The signs of shortage between two statistics.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct VmShortageSigns {
    /// Whether programs waited for memory, or pages were read back from disk.
    pub(super) pressure: bool,
    /// Whether the kernel killed a program because the whole guest had no memory left.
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
            let missing = has.saturating_sub(total);
            self.least_uncounted = Some(
                self.least_uncounted
                    .map_or(missing, |least| least.min(missing)),
            );
            if is_newer {
                self.uncounted = Some(uncounted - offline.0 as i64);
            }
        }
        let needed = match self.uncounted {
            Some(uncounted @ 0..) => total + Mib(uncounted as u64),
            Some(uncounted) => total.saturating_sub(Mib(uncounted.unsigned_abs())).max(has),
            None if modules.is_some_and(|modules| self.offline(modules).is_none()) => return None,
            None => total + self.least_uncounted.unwrap_or(has.saturating_sub(total)),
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

    /// The number of programs that were killed since the first statistics because the whole guest had no memory left;
    /// `None` if the guest does not count its kills.
    pub(super) fn kills(&self) -> Option<u64> {
        let (_, stats) = self.last.as_ref()?;
        stats.oom_kills.map(|_| self.kills)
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

        // Linux also counts kills at the limit of a control group in the guest (mm/oom_kill.c: __oom_kill_process), where
        // more memory does not help. Only a shortage of the whole guest stalls allocations before the kill (mm/vmscan.c:
        // do_try_to_free_pages). The statistics can have been taken between the stall and the kill.
        let has_stalled = rise(stats.alloc_stalls, before.alloc_stalls) > 0;
        let had_stalled = std::mem::replace(&mut self.has_stalled, has_stalled);
        let kills = match has_stalled || had_stalled || stats.alloc_stalls.is_none() {
            true => rise(stats.oom_kills, before.oom_kills),
            false => 0,
        };
        self.kills = self.kills.saturating_add(kills);
        self.signs = VmShortageSigns {
            out_of_memory: kills > 0,
            pressure: has_stalled
                || rise(stats.direct_reclaims, before.direct_reclaims) > DIRECT_RECLAIMS
                || rise(stats.swap_in, before.swap_in) > SWAP_IN_BYTES
                || (seconds > 0.0 && faults / seconds > MAJOR_FAULTS_PER_S),
        };
        self.signs
    }
}

/// The part of the plugged modules that the guest's kernel does not count, in whole modules.
///
/// Of its boot memory, the kernel reserves a 64th (`struct page`), which is subtracted. Further reserved memory, such
/// as that for a crash kernel, is assumed to be less than a module, so the result is rounded down.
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
mod tests;
