//! Finds memory that a guest used only between two readings.
//!
//! A program can fill the guest and be killed within a second. The guest's statistics miss that, but the node's kernel
//! records it in `memory.peak`, and the guest then returns the pages (free page reporting, from machine version
//! 6.2 on). The kernel's peak never falls, so a spike below an earlier peak stays unseen.

use std::time::Duration;

use super::VmTracker;
use crate::reader::SlowValues;
use vm_autoscale_model::{LONGEST_INTERRUPTION, MemoryView, Mib};
use vm_autoscale_options::VmConfig;

/// The time in which the guest must free a new peak. Linux returns free pages every 2 s (mm/page_reporting.c), and
/// readings of the control group are 5 s apart. The guest of 1 GiB in `tests/suites/real_guests` reaches [`FREED`] within 3 s.
const FREED_WITHIN: Duration = Duration::from_secs(20);
/// The time for which a spike is reported, so that a scale-up can wait for a change in progress or for a lock.
const REPORTED_FOR: Duration = Duration::from_secs(60);
/// The guest has freed a peak if it occupies at most this fraction of it.
const FREED: f64 = 0.85;
/// A peak of this fraction of the guest's memory has left no free page.
const NO_FREE_PAGE: f64 = 0.98;
/// This much of the guest's page cache counts as part of such a peak, up to a quarter of its memory. The kernel drops
/// its cache before a kill, and a guest with no more available memory than this must grow anyway.
const SMALL_CACHE: Mib = Mib(512);

/// Figures of the node and of the guest that have moved by less than this since the last reading describe the same state.
const AT_REST: Mib = Mib(16);

/// The memory of a VM on the node at one reading.
#[derive(Debug, Clone, Copy)]
struct HostMemorySample {
    /// The kernel's peak, with all file cache.
    peak: Mib,
    /// The present file cache of the node for this VM.
    node_cache: Mib,
    /// The present file cache of the guest.
    guest_cache: Mib,
    /// The present memory without the cache of the node.
    occupied: Mib,
    /// The memory that QEMU gives the guest.
    given: Mib,
    /// The part of it that is not free in the guest.
    used: Mib,
}

impl HostMemorySample {
    /// The part of `peak` that the file cache of this reading does not explain.
    fn without_cache(&self, peak: Mib) -> Mib {
        let peak = peak.saturating_sub(self.node_cache);
        let dropped = if peak.as_f64() >= self.given.as_f64() * NO_FREE_PAGE {
            SMALL_CACHE.min(Mib(self.given.0 / 4))
        } else {
            Mib::ZERO
        };
        peak.saturating_sub(self.guest_cache.saturating_sub(dropped))
    }
}

/// The last reading, and the last peaks.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Spikes {
    last: Option<(HostMemorySample, Duration)>,
    /// The peak without file cache, and the time of its first reading.
    new_peak: Option<(Mib, Duration)>,
    /// The last spike, and the time at which it was found.
    found: Option<(Mib, Duration)>,
    /// The memory of QEMU itself, which can be half of a small VM. Free pages that the guest has not reported only add to the estimate,
    /// so the least one counts.
    of_qemu: Option<Mib>,
}

impl Spikes {
    /// Adds a reading. Returns the last peak that the guest has freed, for [`REPORTED_FOR`] after it was found.
    fn add(&mut self, at: Duration, now: HostMemorySample) -> Option<Mib> {
        let (before, then) = self.last.replace((now, at))?;
        let moves = [(before.occupied, now.occupied), (before.used, now.used)];
        if moves.iter().all(|(from, to)| from.0.abs_diff(to.0) < AT_REST.0) {
            let estimate = now.occupied.saturating_sub(now.used);
            self.of_qemu = Some(self.of_qemu.map_or(estimate, |least| least.min(estimate)));
        }
        if before.given != now.given {
            // A balloon frees memory too, and a peak of another size says nothing about this one.
            self.new_peak = None;
            self.found = None;
        } else if now.peak > before.peak && at <= then + LONGEST_INTERRUPTION {
            // Only a peak between two close readings counts: after a long interruption, the length of the peak is unknown.
            self.new_peak = Some((before.without_cache(now.peak), at));
        }
        if let Some((peak, since)) = &mut self.new_peak {
            // The guest reports its cache seconds after the node has seen the peak.
            *peak = now.without_cache(now.peak).min(*peak);
            let is_freed = now.occupied.as_f64() <= peak.as_f64() * FREED;
            if is_freed && at < *since + FREED_WITHIN {
                self.found = self.new_peak.take().map(|(peak, _)| (peak, at));
            }
        }
        let (spike, since) = self.found?;
        (at < since + REPORTED_FOR).then(|| spike.saturating_sub(self.of_qemu.unwrap_or_default()))
    }
}

impl VmTracker {
    /// The spike of the VM's memory, as [`MemoryView::spike`] has it.
    pub(super) fn spike(
        &mut self,
        at: Duration,
        slow: &SlowValues,
        config: &VmConfig,
        view: &MemoryView,
    ) -> Option<Mib> {
        let memory = slow.memory.as_ref().ok()?;
        let (_, answers) = self.answers().ok()?;
        let stats = answers.guest_stats.as_ref().ok()?.as_ref()?;
        let given = view.allocated().get()?;
        let occupation = HostMemorySample {
            peak: slow.memory_peak?,
            node_cache: memory.cache(config),
            guest_cache: stats.disk_caches?,
            // Memory that the node has swapped out or merged is not free.
            occupied: view.touched.get()?,
            given,
            used: given.saturating_sub(stats.free.unwrap_or_default()),
        };
        self.spikes.add(at, occupation)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The spikes for readings of peak, cache, occupied and given memory, five seconds apart.
    fn spikes(readings: &[[u64; 4]]) -> Vec<Option<u64>> {
        spikes_every(5, readings)
    }

    #[test]
    fn the_memory_of_qemu_is_no_part_of_a_spike() {
        let mut spikes = Spikes::default();
        let found = [(0, 350), (5, 350), (10, 600)].map(|(second, peak)| {
            let now = HostMemorySample {
                peak: Mib(peak),
                node_cache: Mib::ZERO,
                guest_cache: Mib::ZERO,
                occupied: Mib(350),
                given: Mib(512),
                used: Mib(150),
            };
            spikes.add(Duration::from_secs(second), now)
        });
        assert_eq!(found, [None, None, Some(Mib(400))]);
    }

    fn spikes_every(seconds: usize, readings: &[[u64; 4]]) -> Vec<Option<u64>> {
        let mut spikes = Spikes::default();
        let add = |(second, reading): (u64, &[u64; 4])| {
            let [peak, cache, occupied, given] = reading.map(Mib);
            let now = HostMemorySample {
                peak,
                node_cache: Mib::ZERO,
                guest_cache: cache,
                occupied,
                given,
                used: occupied,
            };
            let spike = spikes.add(Duration::from_secs(second), now);
            spike.map(|spike| spike.0)
        };
        (0..).step_by(seconds).zip(readings).map(add).collect()
    }

    #[test]
    fn a_new_peak_is_a_spike_for_a_minute_after_the_guest_has_freed_it() {
        let (calm, full, freed) =
            ([900, 0, 900, 4096], [4000, 0, 4000, 4096], [4000, 0, 900, 4096]);
        let spike = Some(4000);
        let found = spikes(&[[calm, full].as_slice(), &[freed; 13]].concat());
        assert_eq!(found, [&[None; 2][..], &[spike; 12], &[None]].concat());
        let slowly = spikes(&[calm, full, full, full, full, freed]);
        assert_eq!(slowly, [None; 6], "a program that ran for 20 s has ended");
        assert_eq!(spikes(&[calm, freed]), [None, spike]);
        let after_interruption = spikes_every(1800, &[calm, freed]);
        assert_eq!(after_interruption, [None; 2], "the peak can have lasted for minutes");
    }

    #[test]
    fn a_small_cache_is_part_of_a_spike_only_if_no_page_was_free() {
        for (peak, spike) in [(4090, 4090), (3800, 3300)] {
            let found = spikes(&[[1400, 500, 1400, 4096], [peak, 500, 1400, 4096]]);
            assert_eq!(found, [None, Some(spike)]);
        }
    }

    #[test]
    fn old_peaks_file_cache_and_the_balloon_are_no_spike() {
        let old = [[4000, 0, 900, 4096]; 2];
        let cache = [[3900, 3000, 900, 4096], [4000, 0, 900, 4096]];
        let balloon = [[900, 0, 900, 4096], [4000, 0, 4000, 4096], [4000, 0, 3000, 3072]];
        let deleted_file = [
            [900, 0, 900, 4096],
            [4000, 0, 4000, 4096],
            [4000, 3100, 4000, 4096],
            [4000, 0, 900, 4096],
        ];
        for readings in [&old[..], &cache, &balloon, &deleted_file] {
            assert_eq!(spikes(readings).last(), Some(&None), "{readings:?}");
        }
    }
}
