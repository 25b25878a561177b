//! Notices that the node swaps or stalls on memory.

use std::path::Path;
use std::time::Duration;

use vm_autoscale_host::{NodeMemory, time_stalled};

use super::recent::RecentCounters;

/// The time over which both signs are averaged, so that one burst does not count.
const SPAN: Duration = Duration::from_secs(10);
/// The pages a second that count as swapping: 4 MiB. A node with capacity also moves a few idle pages.
const SWAPPING: f64 = 1024.0;
/// The fraction of the time with a stalled task that counts as stalling.
const STALLING: f64 = 0.1;

/// The counters at one time. A kernel without swap or pressure stall information lacks one of them.
#[derive(Debug, Clone, Copy)]
struct Counters {
    at: Duration,
    swapped_out: Option<u64>,
    /// The pages that kswapd has scanned. It works only for the node, and never for the limit of a control group.
    scanned: Option<u64>,
    stalled: Option<Duration>,
}

/// The counters of the last seconds.
#[derive(Debug)]
pub(super) struct Strain(RecentCounters<Counters>);

impl Default for Strain {
    fn default() -> Self {
        Self(RecentCounters::spanning(SPAN))
    }
}

impl Strain {
    /// Whether the node swaps or stalls. `at` is the time by a monotonic clock.
    pub(super) fn read(&mut self, proc: &Path, at: Duration) -> bool {
        let [swapped_out, scanned] = NodeMemory::counters(proc, ["pswpout", "pgscan_kswapd"]);
        let now = Counters {
            at,
            swapped_out,
            scanned,
            stalled: time_stalled(&proc.join("pressure/memory")).ok(),
        };
        self.0.push(at, now);
        let then = self.0.first().unwrap_or(now);
        // A container at its own limit also swaps and stalls in the node's counters. Memory from VMs would not help it.
        if scanned.is_some() && scanned == then.scanned {
            return false;
        }
        let seconds = at.saturating_sub(then.at).max(SPAN).as_secs_f64();
        let pages = now.swapped_out.zip(then.swapped_out).map(|(a, b)| a.saturating_sub(b));
        let stalled = now.stalled.zip(then.stalled).map(|(a, b)| a.saturating_sub(b));
        pages.is_some_and(|pages| pages as f64 >= SWAPPING * seconds)
            || stalled.is_some_and(|time| time.as_secs_f64() >= STALLING * seconds)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn only_steady_swapping_or_stalling_of_the_node_itself_is_a_strain() {
        for (pages, stalled_ms, scanned, expected) in [
            (100, 20, 500, false),
            (2000, 0, 500, true),
            (0, 200, 500, true),
            (2000, 800, 0, false),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let (proc, mut strain) = (dir.path(), Strain::default());
            assert!(!strain.read(proc, Duration::ZERO), "without the files");
            fs::create_dir(proc.join("pressure")).unwrap();
            let seen: Vec<bool> = (1..=30_u64)
                .map(|second| {
                    let busy = 1000 + second.min(15);
                    let vmstat = format!(
                        "pswpin 7\npswpout {}\npgscan_kswapd {}\n",
                        busy * pages,
                        busy * scanned
                    );
                    fs::write(proc.join("vmstat"), vmstat).unwrap();
                    let pressure = format!("some avg10=0.00 total={}\n", busy * stalled_ms * 1000);
                    fs::write(proc.join("pressure/memory"), pressure).unwrap();
                    strain.read(proc, Duration::from_secs(second))
                })
                .collect();
            assert_eq!([seen[1], seen[14], seen[29]], [false, expected, false]);
        }
    }
}
