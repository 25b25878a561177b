//! The one definition of memory pressure, for the decision and for the report.
//!
//! No counter proves pressure alone. Linux counts a major fault for each first read of a mapped file, a refault for a
//! reread of any age, and a swap-in for each page that comes back from zram. A program that streams files waits for
//! reclaim a quarter of the time. So a guest is under pressure only if two of these three things come together:
//!
//! - it has been paging for some seconds;
//! - little of its memory is available;
//! - its programs wait for memory.

use std::time::Duration;

use crate::{Mib, memory_margin};

/// The pages a second from which a guest is paging.
const PAGING: f64 = 200.0;
/// The time for which paging must last. The start of a program and a single reread are shorter.
const LASTS: Duration = Duration::from_secs(5);
/// The fraction of the time for which programs wait, if little memory is available.
const STALLS: f64 = 0.05;
/// The same with much available memory, which is then a page cache that is too small. On Linux 6.12, `tar` at full speed
/// waited for up to 25 % of the time, and programs that lacked memory for 35 to 88 %.
const THRASHES: f64 = 0.3;

/// What a guest did between two readings.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct MemoryActivity {
    /// The time between the readings.
    pub span: Duration,
    /// The pages that the guest read back, swapped, or had to reclaim for an allocation.
    pub pages: u64,
    /// The time for which a program waited for memory. A VM does not report it.
    pub stalled: Option<Duration>,
    /// The memory that the guest could not give up at the second reading.
    pub need: Mib,
    /// The rest of its memory.
    pub available: Mib,
}

/// Follows the readings of one guest.
#[derive(Debug, Clone, Copy, Default)]
pub struct PressureGauge {
    /// The number of the last intervals with paging, and their time.
    paging: (u32, Duration),
}

impl PressureGauge {
    /// Adds the next interval. Returns whether the guest is under memory pressure.
    pub fn add(&mut self, activity: MemoryActivity) -> bool {
        let seconds = activity.span.as_secs_f64();
        let (intervals, time) = self.paging;
        self.paging = if activity.pages as f64 > PAGING * seconds {
            (intervals.saturating_add(1), time.saturating_add(activity.span))
        } else {
            Default::default()
        };
        // One long interval does not tell a burst from a rate.
        let is_paging = self.paging.0 >= 2 && self.paging.1 >= LASTS;
        let waits = |fraction: f64| {
            activity.stalled.is_some_and(|time| time.as_secs_f64() > fraction * seconds)
        };
        if is_little_available(activity.need, activity.available) {
            is_paging || waits(STALLS)
        } else {
            is_paging && waits(THRASHES)
        }
    }
}

/// Whether `available` is little for a guest with this `need`: less than two margins, and less than a quarter of its memory.
pub fn is_little_available(need: Mib, available: Mib) -> bool {
    let all = Mib(need.0.saturating_add(available.0));
    available.0 < (memory_margin(need, all).0 * 2).min(all.0 / 4)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The results for a VM of 16 GiB that is read every `seconds`, with the `pages` of each interval.
    fn of_vm(available: u64, seconds: u64, pages: &[u64]) -> Vec<bool> {
        let mut gauge = PressureGauge::default();
        let add = |pages: &u64| {
            gauge.add(MemoryActivity {
                span: Duration::from_secs(seconds),
                pages: *pages,
                stalled: None,
                need: Mib(16_384 - available),
                available: Mib(available),
            })
        };
        pages.iter().map(add).collect()
    }

    #[test]
    fn paging_counts_once_it_lasts_and_only_with_little_available_memory() {
        assert_eq!(of_vm(700, 2, &[600, 600, 600, 0]), [false, false, true, false]);
        assert_eq!(of_vm(13_000, 2, &[60_000; 4]), [false; 4]);
    }

    #[test]
    fn the_time_between_two_readings_makes_no_rate_of_a_burst_or_a_trickle() {
        assert_eq!(of_vm(700, 60, &[1_000_000, 0]), [false; 2]);
        assert_eq!(of_vm(700, 60, &[6900; 3]), [false; 3]);
        assert_eq!(of_vm(700, 60, &[18_000; 2]), [false, true]);
    }

    #[test]
    fn a_small_guest_with_most_of_its_memory_available_has_enough() {
        let is_little = |need, available| is_little_available(Mib(need), Mib(available));
        assert!(!is_little(13, 499) && !is_little(30_000, 1024));
        assert!(is_little(400, 112) && is_little(30_000, 1023));
    }
}
