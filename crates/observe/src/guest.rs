//! Computes the memory need of a guest from its statistics.

use std::time::Duration;

use vm_autoscale_model::{
    CapabilityCause, MemoryActivity, MemoryNeed, Mib, Moment, PressureGauge, Reading, Source,
    VirtioMem, is_little_available,
};
use vm_autoscale_options::VmConfig;
use vm_autoscale_pve::qmp::{GuestStats, MemorySize};

/// The age at which statistics are too old. Proxmox VE polls guests every 2 s.
const STALE: Duration = Duration::from_secs(10);
/// The smallest DIMM in Proxmox VE (qemu-server: Memory.pm: foreach_dimm).
const LEAST_DIMM: Mib = Mib(512);
/// The most by which the plugged memory and the guest's total can disagree, although all of it is online.
const IMPRECISION: Mib = VirtioMem::REMAINDER;
/// The size of a page, in bytes.
const PAGE: u64 = 4096;
/// The time by which statistics of Windows can be older than their stamp: one poll, and the time to collect them. The
/// service collects the next statistics as soon as QEMU has taken the last ones (virtio-win: Balloon/app/device.cpp:
/// WriteLoop).
const WINDOWS_DELAY: Duration = Duration::from_secs(3);

/// The operating system of a guest, as far as it changes the meaning of the statistics.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum GuestSystem {
    /// Linux, or a system that reports like it.
    #[default]
    Linux,
    /// Linux with `deflate-on-oom`. Its total includes the balloon (drivers/virtio/virtio_balloon.c: fill_balloon).
    DeflatingLinux,
    /// Windows (virtio-win: Balloon/app/memstat.cpp). Its total includes the balloon, its free memory includes the file
    /// cache, and its swap-in and major faults include the reads of files.
    Windows,
}

impl GuestSystem {
    /// The system according to `ostype`. `deflates` is whether the running QEMU offers `deflate-on-oom`.
    pub fn of(config: &VmConfig, deflates: bool) -> Self {
        if config.is_windows() {
            Self::Windows
        } else if deflates && config.is_linux() && config.has_balloon() {
            Self::DeflatingLinux
        } else {
            Self::Linux
        }
    }

    /// The earliest time at which the guest can have collected statistics with the stamp `at`.
    fn collected(self, at: Moment) -> Moment {
        match self {
            Self::Linux | Self::DeflatingLinux => at,
            Self::Windows => at - WINDOWS_DELAY,
        }
    }

    /// The reason for missing statistics. `of_driver` is the reason where the driver itself sends them.
    fn silence(self, of_driver: impl Into<String>) -> Reading<MemoryNeed> {
        match self {
            Self::Linux | Self::DeflatingLinux => Reading::unknown(of_driver),
            Self::Windows => Reading::unknown(CapabilityCause::NoBalloonService),
        }
    }
}

/// The previous statistics of a guest, for comparison with the next ones.
#[derive(Debug, Clone, Default)]
pub struct StatsTracker {
    system: GuestSystem,
    last: Option<(Moment, GuestStats)>,
    pressure_events: VmPressure,
    /// The [`GuestStats::time`] of the statistics that have shown these events.
    events_at: Option<Moment>,
    gauge: PressureGauge,
    /// Whether an allocation stalled between the last two statistics.
    has_stalled: bool,
    /// See [`Self::kills`].
    kills: u64,
    /// The memory that QEMU gives the guest, and the time since when.
    given: Option<(GivenMemory, Moment)>,
    /// The memory that the guest's kernel reserves and does not count: the memory from QEMU without offline
    /// DIMMs, minus the total of the kernel at the same time.
    uncounted: Option<Mib>,
    /// An estimate from statistics of unknown age, used until `uncounted` is known. The least value counts, because a scale-up since
    /// the statistics adds to it.
    least_uncounted: Option<Mib>,
    /// Whether the guest has shrunk. Statistics from before a shrink would make `least_uncounted` too small.
    has_shrunk: bool,
    /// The memory in DIMMs, and the part of it that the guest has not brought online.
    offline: Option<(Mib, Mib)>,
    /// The memory that a guest with virtio-mem has set aside in this boot, as for a crash kernel. It is missing in every total, so the
    /// least that was missing counts.
    set_aside: Option<Mib>,
    /// Whether the total of the guest was seen to include the balloon, whatever `ostype` says.
    counts_balloon: bool,
    sizes: RecentSizes,
}

/// The recent sizes of a guest whose total includes the balloon. Its statistics do not show which of them it had.
#[derive(Debug, Clone, Default)]
struct RecentSizes {
    /// The size and the need at the last reading.
    last: Option<(Mib, Mib)>,
    /// The earlier sizes, each with the first time at which another one was seen.
    earlier: Vec<(Mib, Moment)>,
}

impl RecentSizes {
    /// The need of a guest that has `size` at `now`, and had `available` at some time since `collected`.
    ///
    /// Each size since then gives another need. The result is the need between them that is closest to the last one, so a
    /// move of the balloon alone does not change it.
    fn need(&mut self, size: Mib, now: Moment, available: Mib, collected: Moment) -> Mib {
        let (had, needed) = self.last.unwrap_or((size, Mib::ZERO));
        self.earlier.extend((had != size).then_some((had, now)));
        self.earlier.retain(|(_, until)| *until >= collected);
        let sizes = self.earlier.iter().map(|(size, _)| *size);
        let least = sizes.clone().fold(size, Ord::min);
        let most = sizes.fold(size, Ord::max);
        let need = needed.clamp(least.saturating_sub(available), most.saturating_sub(available));
        self.last = Some((size, need));
        need
    }
}

/// The memory that QEMU gives the guest: first the total minus the balloon, then the sizes of the boot memory and the
/// DIMMs, if known.
pub type GivenMemory = (Mib, Option<MemorySize>);

/// The pressure events between two statistics.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct VmPressure {
    pub(super) pressure: bool,
    /// Whether the kernel killed a program because the whole guest had no memory left.
    pub(super) out_of_memory: bool,
}

impl StatsTracker {
    pub fn new(system: GuestSystem) -> Self {
        Self { system, ..Self::default() }
    }

    pub(super) fn system(&self) -> GuestSystem {
        self.system
    }

    /// The need and the available memory of the guest. The need is the total of its kernel minus the available memory,
    /// plus the memory that the kernel does not count. The balloon and DIMMs that are not online are no need.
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
    ) -> Result<(Mib, Mib), &'static str> {
        let has = given.0 + given.1.map_or(Mib::ZERO, MemorySize::rest);
        let dimms = given.1.map(as_dimms);
        self.has_shrunk |= self.given.is_some_and(|((had, _), _)| given.0 < had);
        let since = match self.given {
            Some((known, since)) if known == given => since,
            _ => {
                self.given = Some((given, now));
                now
            }
        };
        let Some(total) = stats.total else {
            return Ok((has.saturating_sub(available), available));
        };
        // The times of statistics are rounded down to seconds, so these are newer than the memory's size.
        let is_newer = self.system.collected(at) > since;
        if is_newer {
            self.counts_balloon = total > has;
        }
        let counts_balloon = self.counts_balloon || self.system != GuestSystem::Linux;
        let deflates = self.system == GuestSystem::DeflatingLinux;
        let is_first = self.least_uncounted.is_none();

        let mut offline = Some(Mib::ZERO);
        if let Some(dimms) = dimms {
            // Either the statistics are older than a move of the balloon, or the total includes the balloon.
            if is_first && total > has && !counts_balloon {
                return Err("the guest has not reported its memory since the balloon changed");
            }
            // Of its boot memory, Linux reserves a 64th (`struct page`). Windows counts its own structures as used.
            let pages = Mib(dimms.base.0 / 64);
            let (expected, reserved) = if !counts_balloon {
                (has, pages)
            } else if deflates {
                (dimms.total(), pages)
            } else {
                (dimms.total(), Mib::ZERO)
            };
            let missing = expected.saturating_sub(total);
            let reserved = if given.1.is_some_and(|it| it.virtio_mem.is_some()) {
                let set_aside = self.set_aside(missing, dimms, is_newer);
                set_aside.saturating_sub(IMPRECISION)
            } else {
                reserved
            };
            self.compare_total(missing, reserved, dimms, is_newer);
            offline = self.offline(dimms);
        }
        if offline.is_none() && self.uncounted.is_none() && self.sizes.last.is_none() {
            return Err("the guest has not reported yet which DIMMs it uses");
        }

        if counts_balloon {
            let size = has.saturating_sub(offline.unwrap_or_default());
            if deflates {
                // The memory that the guest has taken out of its balloon since the statistics is in use.
                let need = self.sizes.need(size, now, available, at);
                return Ok((need, available.min(size.saturating_sub(need))));
            }
            let need = self.sizes.need(size, now, available, at - WINDOWS_DELAY);
            return Ok((need, size.saturating_sub(need)));
        }
        let uncounted = self.uncounted.or(self.least_uncounted);
        let needed = total + uncounted.unwrap_or(has.saturating_sub(total));
        Ok((needed.saturating_sub(available), available))
    }

    /// Updates and returns [`Self::set_aside`]. Memory that was plugged before the first statistics counts as online: taken for offline,
    /// it would be unplugged under the programs that use it.
    fn set_aside(&mut self, missing: Mib, dimms: MemorySize, is_newer: bool) -> Mib {
        let earlier = if dimms.plugged > Mib::ZERO { self.set_aside } else { None };
        if is_newer {
            self.set_aside = Some(earlier.map_or(missing, |least| least.min(missing)));
        }
        self.set_aside.unwrap_or(missing)
    }

    /// Divides the memory that is `missing` in the guest's total into offline DIMMs and the reserve of its kernel.
    /// The reserve is at least `reserved`. `is_newer` says whether the total is newer than the memory's size.
    fn compare_total(&mut self, missing: Mib, reserved: Mib, dimms: MemorySize, is_newer: bool) {
        let offline = missing_dimms(missing.saturating_sub(reserved), dimms);
        // A total that contains the DIMMs proves that they are online.
        if is_newer || (offline == Mib::ZERO && self.offline(dimms).is_none()) {
            self.offline = Some((dimms.plugged, offline));
        }
        let least = self.least_uncounted.get_or_insert(missing);
        if !self.has_shrunk {
            *least = missing.min(*least);
        }
        if is_newer {
            self.uncounted = Some(missing.saturating_sub(offline));
        }
    }

    /// The memory of plugged DIMMs that the guest has not brought online; `None` until the guest has reported its
    /// memory with these DIMMs. A standard kernel of Debian 12 does not bring DIMMs online by itself
    /// (CONFIG_MEMORY_HOTPLUG_DEFAULT_ONLINE is not set).
    pub fn offline(&self, memory: MemorySize) -> Option<Mib> {
        let memory = as_dimms(memory);
        if memory.plugged == Mib::ZERO {
            return Some(Mib::ZERO);
        }
        let (plugged, offline) = self.offline?;
        (plugged == memory.plugged).then_some(offline)
    }

    /// The number of programs that were killed since the boot because the whole guest had no memory left;
    /// `None` if the guest does not count its kills.
    pub fn kills(&self) -> Option<u64> {
        let (_, stats) = self.last.as_ref()?;
        stats.oom_kills.map(|_| self.kills)
    }

    /// The pressure events between the previous statistics and these, of a guest that `has` this much memory.
    ///
    /// If the statistics have not changed, the result stays the same. The counters are compared at most once a second, because rates over
    /// shorter intervals would be noise.
    pub(super) fn pressure_events(
        &mut self,
        at: Moment,
        stats: &GuestStats,
        has: Mib,
    ) -> VmPressure {
        let is_new = std::mem::replace(&mut self.events_at, stats.time()) != stats.time();
        if self.last.as_ref().is_some_and(|(then, _)| *then == at) {
            // A further fetch in the same second must not report a kill again, or pressure that a scale-up has ended.
            if is_new {
                let available = stats.available.unwrap_or(has);
                self.pressure_events.out_of_memory = false;
                self.pressure_events.pressure &=
                    is_little_available(has.saturating_sub(available), available);
            }
            return self.pressure_events;
        }
        let Some((then, before)) = self.last.replace((at, stats.clone())) else {
            // A guest without any stall has lost programs only at the limits of its own control groups.
            let kills = if stats.alloc_stalls != Some(0) { stats.oom_kills } else { None };
            self.kills = kills.unwrap_or(0);
            return self.pressure_events;
        };
        let rise = |now: Option<u64>, before: Option<u64>| match (now, before) {
            (Some(now), Some(before)) => now.saturating_sub(before),
            _ => 0,
        };

        // Linux also counts kills at the limit of a control group in the guest (mm/oom_kill.c: __oom_kill_process), where
        // more memory does not help. Only a shortage of the whole guest stalls allocations before the kill (mm/vmscan.c:
        // do_try_to_free_pages). The statistics can have been taken between the stall and the kill.
        let has_stalled = rise(stats.alloc_stalls, before.alloc_stalls) > 0;
        let had_stalled = std::mem::replace(&mut self.has_stalled, has_stalled);
        let kills = if has_stalled || had_stalled || stats.alloc_stalls.is_none() {
            rise(stats.oom_kills, before.oom_kills)
        } else {
            0
        };
        self.kills = self.kills.saturating_add(kills);
        let swapped = match self.system {
            GuestSystem::Linux | GuestSystem::DeflatingLinux => {
                (rise(stats.swap_in, before.swap_in) / PAGE)
                    .max(rise(stats.major_faults, before.major_faults))
            }
            GuestSystem::Windows => rise(stats.swap_out, before.swap_out) / PAGE,
        };
        let available = stats.available.unwrap_or(has);
        let pressure = self.gauge.add(MemoryActivity {
            span: at.since(then),
            pages: swapped.max(rise(stats.direct_reclaims, before.direct_reclaims) / PAGE),
            stalled: None,
            need: has.saturating_sub(available),
            available,
        });
        self.pressure_events = VmPressure { out_of_memory: kills > 0, pressure };
        self.pressure_events
    }
}

/// `memory` with the growth and the rest of virtio-mem among its DIMMs. The guest can leave both offline.
fn as_dimms(memory: MemorySize) -> MemorySize {
    MemorySize {
        plugged: memory.plugged + memory.growth() + memory.rest(),
        virtio_mem: None,
        ..memory
    }
}

/// The part of the plugged DIMMs that the guest's kernel does not count, in whole DIMMs.
///
/// Reserved memory that the caller does not know is assumed to be less than a DIMM, so the result is
/// rounded down.
fn missing_dimms(missing: Mib, memory: MemorySize) -> Mib {
    let dimms = missing.0 / LEAST_DIMM.0;
    Mib(dimms * LEAST_DIMM.0).min(memory.plugged)
}

/// The need of the guest according to its own statistics.
///
/// The need is the guest's memory minus the available memory. Page cache counts as available, shared memory does not.
pub fn need(
    given: GivenMemory,
    stats: &GuestStats,
    now: Moment,
    tracker: &mut StatsTracker,
) -> Reading<MemoryNeed> {
    let system = tracker.system;
    let Some(at) = stats.last_update else {
        // The guest boots, and can set another amount aside.
        tracker.set_aside = None;
        return system.silence("the guest's balloon driver does not answer");
    };
    let age = now.since(at);
    if age > STALE {
        return system.silence(format!(
            "the guest's balloon driver has not answered for {} s",
            age.as_secs()
        ));
    }
    let Some(available) = stats.available else {
        return system.silence("the guest does not report its available memory");
    };
    let pressure_events = tracker.pressure_events(at, stats, given.0);
    let (need, available) = match tracker.need(given, at, now, stats, available) {
        Ok(sizes) => sizes,
        Err(why) => return Reading::unknown(why),
    };
    let need = MemoryNeed {
        need,
        includes_cache: false,
        available: Some(available),
        pressure: pressure_events.pressure || pressure_events.out_of_memory,
        out_of_memory: pressure_events.out_of_memory,
    };
    // The times of statistics are rounded to seconds. A reading must not be in the future.
    Reading::known(need, stats.time().unwrap_or(at).min(now), Source::Guest)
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
