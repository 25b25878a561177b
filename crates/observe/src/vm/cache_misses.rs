//! Measures how much a guest reads from its disks while its page cache cannot grow.
//!
//! The statistics of a guest do not show whether its cache is too small: `read()` causes no page fault. QEMU counts the
//! reads for every kind of storage. For a container, only the reads of files that the kernel has dropped from its cache count.
//!
//! Windows reports its cache as free memory. So its cache counts as full, except after a scale-up, until the guest has read
//! as much as it got.

use std::time::Duration;

use crate::guest::GuestSystem;
use vm_autoscale_model::{Mib, Moment};
use vm_autoscale_pve::qmp::{Answers, GuestStats};

/// The age of the last reading at which a query includes the counter again. pvestatd reads the counter every 10 s, too.
const DUE_AFTER: Duration = Duration::from_secs(10);
/// The same for a guest that is not managed. With a query every ten seconds, this gives intervals of a minute.
const SLOWLY_DUE_AFTER: Duration = Duration::from_secs(45);
/// With less free memory than this, or than a 32nd of the guest's memory, new data displaces the cache. Linux reclaims
/// until its high watermark is free: one and a half times `min_free_kbytes` (usually 66 MiB), or that value plus 0.2 %
/// of the memory (mm/page_alloc.c: __setup_per_zone_wmarks). `lowmem_reserve_ratio` adds at most a 256th for each lower
/// zone.
const LITTLE_FREE: Mib = Mib(256);

#[derive(Debug, Clone, Copy)]
pub(crate) struct Counters {
    /// The bytes that the guest has read from its disks.
    pub(crate) read: u64,
    /// The bytes that can have been in the cache before.
    pub(crate) reread: u64,
}

/// The readings of one guest since its cache is full.
#[derive(Debug, Default)]
pub(crate) struct CacheMisses {
    /// The memory of the guest at the last answer.
    size: Option<Mib>,
    /// The memory that Windows got and cannot have filled with its reads yet.
    unfilled: Mib,
    /// The time of the last reading of the counter, and its values.
    last: Option<(Moment, Counters)>,
    /// The reads per second in the last two intervals.
    rates: [Option<Mib>; 2],
    /// Whether the intervals are those of a guest that is not managed.
    is_slow: bool,
    /// Whether the next query must include the counter.
    pub(crate) is_due: bool,
}

impl CacheMisses {
    /// A measurement for a guest that is not managed, whose reads count only if they last for two minutes.
    pub(crate) fn slow() -> Self {
        Self { is_slow: true, ..Self::default() }
    }

    /// Leaves the counter out of most queries to a guest that is idle at `now`, unless it was reading.
    pub(crate) fn slow_down(&mut self, now: Moment) {
        if let Some((at, _)) = self.last
            && self.rates[1].is_none_or(|rate| rate == Mib::ZERO)
        {
            self.is_due = now.since(at) >= SLOWLY_DUE_AFTER;
        }
    }

    /// Adds the answers that QEMU gave at `now`.
    pub(crate) fn record(&mut self, now: Moment, answers: &Answers, system: GuestSystem) {
        let Ok(Some(size)) = answers.allocated() else { return };
        let Ok(Some(stats)) = &answers.guest_stats else { return };
        let is_windows = system == GuestSystem::Windows;
        let had = self.size.unwrap_or(size);
        let unfilled = (self.unfilled + size).saturating_sub(had);
        self.unfilled = if is_windows { unfilled } else { Mib::ZERO };
        let reads = answers.disk_reads.clone().and_then(Result::ok);
        let counters = reads.map(|read| Counters { read, reread: read });
        let is_full = is_windows || is_cache_full(stats);
        self.record_counters(now, size, is_full, counters);
    }

    /// Adds a reading of a guest with this `size`. `counters` is `None` unless they were due and could be read.
    pub(crate) fn record_counters(
        &mut self,
        now: Moment,
        size: Mib,
        is_full: bool,
        counters: Option<Counters>,
    ) {
        let has_grown = self.size.replace(size).is_some_and(|had| size > had);
        let has_failed = self.is_due && counters.is_none();
        if !is_full || has_failed || has_grown {
            (self.last, self.rates) = Default::default();
        }

        if let Some(counters) = counters
            && is_full
        {
            let last = self.last.replace((now, counters));
            let rate = last.and_then(|(then, before)| {
                // The counters fall if a disk is removed.
                let read = counters.read.checked_sub(before.read)?;
                let reread = counters.reread.checked_sub(before.reread)?;
                let was_full = self.unfilled == Mib::ZERO;
                self.unfilled = self.unfilled.saturating_sub(Mib::from_bytes(read));
                let per_second = read.min(reread).checked_div(now.since(then).as_secs())?;
                was_full.then(|| Mib::from_bytes(per_second))
            });
            self.rates = [self.rates[1], rate];
        }
        let due_after = if self.is_slow { SLOWLY_DUE_AFTER } else { DUE_AFTER };
        self.is_due = is_full && self.last.is_none_or(|(at, _)| now.since(at) >= due_after);
    }

    /// The amount that the guest has read each second in both of the last two intervals.
    pub(crate) fn per_second(&self) -> Option<Mib> {
        Some(self.rates[0]?.min(self.rates[1]?))
    }
}

/// Whether the page cache occupies all memory that programs do not use.
fn is_cache_full(stats: &GuestStats) -> bool {
    let sizes = stats.free.zip(stats.total);
    sizes.is_some_and(|(free, total)| free < LITTLE_FREE.max(Mib(total.0 / 32)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use vm_autoscale_pve::qmp::Balloon;

    /// The result for a guest that is queried every 5 s until the second `end`, and the number of readings of the counter.
    /// `guest` gives the size, the free memory and the counter at a second, in MiB.
    fn measured(end: u64, guest: impl Fn(u64) -> [u64; 3]) -> (Option<Mib>, u32) {
        measured_every(5, end, guest)
    }

    fn measured_every(
        seconds: usize,
        end: u64,
        guest: impl Fn(u64) -> [u64; 3],
    ) -> (Option<Mib>, u32) {
        measured_on(GuestSystem::Linux, seconds, end, guest)
    }

    fn measured_on(
        system: GuestSystem,
        seconds: usize,
        end: u64,
        guest: impl Fn(u64) -> [u64; 3],
    ) -> (Option<Mib>, u32) {
        let (mut misses, mut readings) = (CacheMisses::default(), 0);
        for second in (0..=end).step_by(seconds) {
            let [actual, free, read] = guest(second).map(Mib);
            let stats =
                GuestStats { total: Some(actual), free: Some(free), ..GuestStats::default() };
            let answers = Answers {
                balloon: Ok(Some(Balloon { actual, max_mem: None })),
                memory: Ok(vm_autoscale_pve::qmp::MemorySize {
                    base: actual,
                    plugged: Mib::ZERO,
                    virtio_mem: None,
                }),
                guest_stats: Ok(Some(stats)),
                disk_reads: misses.is_due.then_some(Ok(read.0 << 20)),
                ..Answers::timed_out()
            };
            readings += u32::from(misses.is_due);
            misses.record(Moment::default() + Duration::from_secs(second), &answers, system);
        }
        (misses.per_second(), readings)
    }

    #[test]
    fn reads_count_after_half_a_minute_with_a_full_cache() {
        for (size, free) in [(1024, 80), (65_536, 700)] {
            let guest = |second| [size, free, 40 * second];
            assert_eq!(measured(30, guest), (None, 2));
            assert_eq!(measured(35, guest), (Some(Mib(40)), 3));
            assert_eq!(measured_every(300, 1500, guest), (Some(Mib(40)), 3));
        }
    }

    #[test]
    fn a_container_counts_only_the_reads_of_files_that_were_cached() {
        let of_container = |reread_mib: u64| {
            let mut misses = CacheMisses::default();
            for second in (0..=30).step_by(10) {
                let counters =
                    Counters { read: (40 * second) << 20, reread: (reread_mib * second) << 20 };
                let now = Moment::default() + Duration::from_secs(second);
                misses.record_counters(now, Mib(1024), true, Some(counters));
            }
            misses.per_second()
        };
        assert_eq!(of_container(40), Some(Mib(40)));
        assert_eq!(of_container(0), Some(Mib::ZERO));
    }

    #[test]
    fn reads_that_have_ended_count_no_longer() {
        let guest = |second: u64| [1024, 80, 40 * second.min(20)];
        assert_eq!(measured(35, guest).0, Some(Mib::ZERO));
    }

    #[test]
    fn the_disks_of_a_guest_with_free_memory_are_not_queried() {
        assert_eq!(measured(300, |second| [4096, 400, 40 * second]), (None, 0));
    }

    #[test]
    fn the_cache_of_windows_is_full_until_a_scale_up_and_again_when_it_has_read_that_much() {
        let guest = |second| [if second < 60 { 4096 } else { 6144 }, 2000, 40 * second];
        let reads = |end| measured_on(GuestSystem::Windows, 5, end, guest).0;
        assert_eq!(reads(35), Some(Mib(40)));
        assert_eq!(reads(130), None, "2 GiB take 51 s");
        assert_eq!(reads(160), Some(Mib(40)));
    }

    #[test]
    fn one_burst_of_reads_does_not_count() {
        let guest = |second| [4096, 80, if second < 25 { 0 } else { 5000 }];
        assert_eq!(measured(35, guest).0, Some(Mib::ZERO));
    }

    #[test]
    fn a_scale_up_and_a_removed_disk_start_the_measurement_again_but_a_shrink_does_not() {
        let resized = |to| move |second| [if second < 60 { 4096 } else { to }, 80, 40 * second];
        assert_eq!(measured(80, resized(6144)).0, None);
        assert_eq!(measured(80, resized(3072)).0, Some(Mib(40)));
        assert_eq!(measured(80, |second| [4096, 80, 40 * (second % 60)]).0, None);
    }
}
