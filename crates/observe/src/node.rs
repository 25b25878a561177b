//! Reads the CPU and the memory of the node.

use std::time::Duration;

use vm_autoscale_host::paths::Layout;
use vm_autoscale_host::{CpuTimes, NodeMemory, in_fast_cpus, khugepaged};
use vm_autoscale_model::{Cores, HostView, MemoryDemand, Mib, Moment, Reading, Source, Unselected};
use vm_autoscale_schedule::ticks::CPU_MEASURED_FOR;

use super::recent::RecentCounters;
use super::strain::Strain;

/// The time over which CPU usage is averaged. One idle second on a busy node does not justify a scale-up.
const CPU_MEAN_SPAN: Duration = Duration::from_secs(10);

/// A smaller change of the available memory can wait for the next regular reading of the guests.
const NOTABLE: Mib = Mib(256);

/// The state between readings.
#[derive(Debug)]
pub(super) struct Node {
    last: Option<CpuTimes>,
    recent: RecentCounters<CpuTimes>,
    /// The number of logical CPUs, and their capacity in performance cores.
    capacity: Option<(Cores, Cores)>,
    /// The time and the result of the last measurement of the CPUs.
    used: Option<(Duration, f64)>,
    strain: Strain,
    /// The least and the most available memory since [`Self::has_memory_moved`] was last true.
    available: Option<(Mib, Mib)>,
}

impl Default for Node {
    fn default() -> Self {
        Self {
            last: None,
            recent: RecentCounters::spanning(CPU_MEAN_SPAN),
            capacity: None,
            used: None,
            strain: Strain::default(),
            available: None,
        }
    }
}

impl Node {
    /// Reads the node. `at` is the time by a monotonic clock.
    pub(super) fn read_host(
        &mut self,
        layout: &Layout,
        at: Duration,
        now: Moment,
        unselected: Reading<Unselected>,
        mut demand: MemoryDemand,
    ) -> HostView {
        // CPU and memory are read independently, so a failure of one leaves the other known.
        let times = CpuTimes::read(&layout.proc()).map_err(|e| e.to_string());
        let cpus = match &times {
            Ok(times) => self.capacity(layout, times.cpus()),
            Err(_) => Cores::ZERO,
        };
        // The kernel's counters give a fraction of the node; the decision needs cores.
        let cpu_used = match times.and_then(|times| self.used(at, times)) {
            Ok(fraction) => {
                let used = Cores::from_f64(fraction * cpus.as_f64());
                Reading::known(used, now, Source::Proc)
            }
            Err(why) => Reading::Unknown(why),
        };
        let (memory_total, memory_available) = match NodeMemory::read(&layout.proc()) {
            Ok(memory) => {
                demand.arc = memory.arc_reclaimable;
                demand.swapped = memory.swapped;
                (memory.total, Reading::known(memory.free(), now, Source::Proc))
            }
            Err(e) => (Mib::ZERO, Reading::unknown(e.to_string())),
        };
        demand.refills_huge_pages = khugepaged::keeps_refilling(layout);
        demand.is_strained = self.strain.read(&layout.proc(), at);
        HostView { cpus, cpu_used, memory_total, memory_available, unselected, demand }
    }

    /// Whether the available memory has changed notably, so that the memory of all guests must be read now. With their older
    /// readings, memory that a guest has freed would count as committed to nobody, and memory that it has touched twice.
    pub(super) fn has_memory_moved(&mut self, layout: &Layout) -> bool {
        let Ok(memory) = NodeMemory::read(&layout.proc()) else {
            return false;
        };
        let now = memory.free();
        let (least, most) = self.available.unwrap_or((now, now));
        let least = least.min(now);
        let most = most.max(now);
        let has_moved = most >= least + NOTABLE;
        self.available = Some(if has_moved { (now, now) } else { (least, most) });
        has_moved
    }

    /// The number of logical CPUs at the last reading.
    pub(super) fn logical_cpus(&self) -> u32 {
        self.capacity.map_or(0, |(logical, _)| logical.floor())
    }

    /// The capacity of `logical` CPUs in performance cores.
    fn capacity(&mut self, layout: &Layout, logical: Cores) -> Cores {
        let known = self.capacity.filter(|(of, _)| *of == logical);
        let (_, capacity) =
            known.unwrap_or_else(|| (logical, in_fast_cpus(&layout.sys(), logical)));
        self.capacity = Some((logical, capacity));
        capacity
    }

    /// The used fraction of all CPU time: the mean since the last reading or of the last seconds, whichever is larger.
    fn used(&mut self, at: Duration, times: CpuTimes) -> Result<f64, String> {
        if let Some((then, used)) = self.used
            && at < then + CPU_MEASURED_FOR
        {
            return Ok(used);
        }
        let last = self.last.replace(times);
        let Some(since_last) = last.and_then(|last| times.used_since(last)) else {
            self.recent.restart(at, times);
            return Err("the node was measured only once".to_owned());
        };
        self.recent.push(at, times);
        let recent = self.recent.first();
        let recent = recent.and_then(|first| times.used_since(first));
        let used = recent.map_or(since_last, |recent| recent.max(since_last));
        self.used = Some((at, used));
        Ok(used)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The reported usage at each second of one CPU that was busy for the given number of its hundred ticks.
    fn used(busy: &[u64]) -> Vec<Option<f64>> {
        let mut node = Node::default();
        let (mut at, mut ticks) = (0, 0);
        let one = |busy: &u64| {
            (at, ticks) = (at + 1, ticks + busy);
            let stat = format!("cpu {ticks} 0 0 {} 0 0 0 0 0 0\n", at * 100 - ticks);
            let rest = "ctxt 1\nbtime 1\nprocesses 1\nprocs_running 1\nprocs_blocked 0\n";
            let stat = format!("{stat}cpu0{}{rest}", &stat[3..]);
            let folder = tempfile::tempdir().unwrap();
            std::fs::write(folder.path().join("stat"), stat).unwrap();
            let times = CpuTimes::read(folder.path()).unwrap();
            let used = node.used(Duration::from_secs(at), times);
            used.ok()
        };
        busy.iter().map(one).collect()
    }

    #[test]
    fn a_calm_second_on_a_busy_node_frees_no_cpu_and_a_busy_one_shows_at_once() {
        let seen = used(&[0, 100, 0, 100, 0]);
        assert_eq!(seen, [None, Some(1.0), Some(0.5), Some(1.0), Some(0.5)]);
    }

    #[test]
    fn a_notable_change_of_the_available_memory_is_reported_once() {
        let root = tempfile::tempdir().unwrap();
        let (layout, mut node) = (Layout::new(root.path()), Node::default());
        std::fs::create_dir_all(layout.proc()).unwrap();
        let seen = [4000, 3000, 3200, 3300, 3400].map(|mib: u64| {
            let meminfo = format!("MemTotal: 8388608 kB\nMemAvailable: {} kB\n", mib * 1024);
            std::fs::write(layout.proc().join("meminfo"), meminfo).unwrap();
            node.has_memory_moved(&layout)
        });
        assert_eq!(seen, [false, true, false, true, false]);
    }

    #[test]
    fn old_cpu_usage_of_the_node_no_longer_counts() {
        let mut busy = vec![100; 12];
        busy.extend([0; 12]);
        assert_eq!(used(&busy).last(), Some(&Some(0.0)));
    }
}
