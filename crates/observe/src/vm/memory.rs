//! The memory readings of a VM: its size, its need, and the free memory of the node that it can use.

use std::path::Path;
use std::time::Duration;

use super::VmTracker;
use crate::clock::TimePoint;
use crate::guest;
use crate::reader::{ProcessNumbers, SlowValues};
use vm_autoscale_host::nodes;
use vm_autoscale_model::{CapabilityCause, MemoryNeed, MemoryView, Mib, Reading, Source};
use vm_autoscale_options::{Hugepages, VmConfig};
use vm_autoscale_pve::qmp::MemorySize;

/// The time for which a peak confirms that the guest is under memory pressure. A guest that used much memory long ago can
/// report a shortage that it does not have.
const RECENT: Duration = Duration::from_secs(600);

/// The peak of the VM's memory since its start, and the end of the time in which it is recent.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Peak {
    highest: Option<Mib>,
    until: Duration,
    /// The largest recent reading of the agent, and its time.
    read: (Mib, Duration),
}

impl Peak {
    /// The largest recent reading, including `touched` at `at`. The kernel's peak never falls, so it shows nothing of a VM
    /// that was larger before.
    pub(super) fn largest_reading(&mut self, at: Duration, touched: Mib) -> Mib {
        if touched >= self.read.0 || at >= self.read.1 + RECENT {
            self.read = (touched, at);
        }
        self.read.0
    }

    /// `peak`, as read at `at`, if the VM reached it recently. `uptime` is the time since the start of the VM.
    fn recent(&mut self, at: Duration, uptime: Duration, peak: Mib) -> Option<Mib> {
        match self.highest.replace(peak) {
            Some(before) if peak > before => self.until = at + RECENT,
            Some(_) => {}
            None => self.until = at + RECENT.saturating_sub(uptime),
        }
        (at < self.until).then_some(peak)
    }
}

impl VmTracker {
    /// The recent peak of the VM's memory, without the file cache of the node.
    pub(super) fn recent_peak(
        &mut self,
        at: Duration,
        process: &ProcessNumbers,
        config: &VmConfig,
    ) -> Option<Mib> {
        let uptime = process.uptime.as_ref().map_or(RECENT, |uptime| *uptime);
        let peak = self.peak.recent(at, uptime, process.slow.memory_peak?)?;
        let memory = process.slow.memory.as_ref().ok()?;
        Some(peak.saturating_sub(memory.cache(config)))
    }

    pub(super) fn fill_memory(
        &mut self,
        point: TimePoint,
        slow: &SlowValues,
        config: &VmConfig,
        memory: &mut MemoryView,
    ) {
        // The control group shows the occupied memory even if QEMU's monitor does not answer.
        memory.resident = match &slow.memory {
            Ok(memory) => {
                Reading::known(memory.occupied(config), point.own_time(slow.at), Source::Cgroup)
            }
            Err(why) => Reading::unknown(why),
        };
        let (at, answers) = match self.answers() {
            Ok((at, answers)) => (at, answers.clone()),
            Err(why) => {
                memory.total = Reading::unknown(why.clone());
                memory.balloon.actual = Reading::unknown(why.clone());
                memory.need = self.reported_memory(&memory.resident, why);
                return;
            }
        };
        // Each answer of the monitor can fail alone.
        let known = |answer: Result<Mib, String>| match answer {
            Ok(size) => Reading::known(size, at, Source::Qemu),
            Err(why) => Reading::Unknown(why),
        };
        let no_device = || CapabilityCause::NoBalloonDevice.to_string();
        let allocated = answers.allocated().and_then(|it| it.ok_or_else(no_device));
        let balloon = answers.balloon.and_then(|it| it.ok_or_else(no_device));
        let stats = answers.guest_stats.and_then(|it| it.ok_or_else(no_device));
        let dimms = answers.memory.as_ref().ok().copied();
        memory.total = known(answers.memory.map(MemorySize::total));
        // The balloon alone would understate a VM whose plugged memory is unknown.
        let is_whole = config.virtio_mem.is_none() || dimms.is_some();
        let actual = if is_whole { balloon.map(|it| it.actual) } else { allocated.clone() };
        memory.balloon.actual = known(actual);
        memory.virtio_mem = dimms.and_then(|memory| memory.virtio_mem);
        memory.guest_total = stats.as_ref().ok().and_then(|stats| stats.total);
        // The guest's own statistics are the best source of the need; `reported_memory` is the fallback.
        memory.need = match (allocated, stats) {
            (Ok(allocated), Ok(stats)) => {
                let given = (allocated, dimms);
                let need =
                    guest::need(given, &stats, point.own - self.renewed_by, &mut self.tracker);
                memory.killed = self.tracker.kills();
                memory.offline = dimms.and_then(|dimms| self.tracker.offline(dimms));
                match need {
                    Reading::Unknown(why) => self.reported_memory(&memory.resident, why),
                    Reading::Known { value, at, source } => {
                        Reading::known(value, at + self.renewed_by, source)
                    }
                }
            }
            (_, Err(why)) | (Err(why), _) => self.reported_memory(&memory.resident, why),
        };
    }

    fn reported_memory(&self, resident: &Reading<Mib>, why: String) -> Reading<MemoryNeed> {
        let reported =
            self.reported.as_ref().and_then(|(at, guest)| Some((*at, guest.memory_used()?)));
        match reported {
            Some((at, bytes)) => guest::need_with_cache(
                &Reading::known(Mib::from_bytes(bytes), at, Source::Pvesh),
                why,
            ),
            None => guest::need_with_cache(resident, why),
        }
    }
}

/// The memory that the guest has written to. The control group does not contain huge pages.
pub(super) fn touched(
    config: &VmConfig,
    slow: &SlowValues,
    resident: &Reading<Mib>,
) -> Reading<Mib> {
    if config.hugepages.is_some() {
        return Reading::unknown("the VM's memory is in huge pages");
    }
    resident.clone().map(|resident| resident + slow.swapped_or_merged)
}

/// The free huge pages that DIMMs of the VM use before Proxmox VE allocates more (Memory.pm: hugepages_allocate).
pub(super) fn huge_pages_free(sys: &Path, config: &VmConfig) -> Mib {
    let free = |size| nodes::huge_pages_free(sys, size);
    match config.hugepages {
        None => Mib::ZERO,
        Some(Hugepages::Gib1) => free(Mib::gib(1)),
        Some(Hugepages::Mib2 | Hugepages::Any) => free(Mib(2)),
    }
}

/// The free memory of the NUMA nodes to which the VM is bound.
pub(super) fn bound_free(point: TimePoint, sys: &Path, config: &VmConfig) -> Option<Reading<Mib>> {
    let nodes = config.bound_to.iter();
    let free = nodes.map(|node| nodes::memory_node_free(sys, *node));
    let free: Result<Vec<Mib>, _> = free.collect();
    (!config.bound_to.is_empty()).then(|| match free {
        Ok(free) => {
            Reading::known(free.into_iter().fold(Mib::ZERO, |a, b| a + b), point.now, Source::Proc)
        }
        Err(e) => Reading::unknown(e.to_string()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peak_of_long_ago_confirms_no_shortage() {
        let minutes = |n: u64| Duration::from_secs(60 * n);
        let (mut peak, day) = (Peak::default(), minutes(1440));
        assert_eq!(peak.recent(minutes(0), day, Mib(4000)), None);
        assert_eq!(peak.recent(minutes(1), day, Mib(4001)), Some(Mib(4001)));
        assert_eq!(peak.recent(minutes(10), day, Mib(4001)), Some(Mib(4001)));
        assert_eq!(peak.recent(minutes(11), day, Mib(4001)), None);
        let mut started = Peak::default();
        let seen = started.recent(minutes(0), minutes(1), Mib(900));
        assert_eq!(seen, Some(Mib(900)), "the VM was started a minute ago");
        assert_eq!(started.recent(minutes(9), minutes(10), Mib(900)), None);
    }

    #[test]
    fn memory_that_a_guest_has_just_freed_counts_for_ten_minutes() {
        let mut peak = Peak::default();
        let readings = [(0, 900), (1, 2000), (2, 300), (600, 300), (601, 300)];
        let largest =
            readings.map(|(at, mib)| peak.largest_reading(Duration::from_secs(at), Mib(mib)).0);
        assert_eq!(largest, [900, 2000, 2000, 2000, 300]);
    }
}
