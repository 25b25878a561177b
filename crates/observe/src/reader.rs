//! Reads the kernel's numbers of one VM: its process, its vCPU threads and its control group. Runs in a thread that may
//! block.
//!
//! CPU time is read in each call. Values that change slowly are read every few seconds, after a start of QEMU and after
//! a change.

mod polling;

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{Cores, Mib, VmId};
use vm_autoscale_pve::HaltPolling;
use vm_autoscale_pve::cgroup::{Cgroup, CpuStat, MemoryUse};
use vm_autoscale_pve::process::{QemuProcess, VcpuFiles, VcpuThread};

pub(super) use polling::PolledTime;
use polling::Polling;

/// The interval for the CPU limit, the memory and the number of threads: half of the largest age of a reading.
pub(super) const READ_EVERY: Duration = Duration::from_secs(5);
/// The longest time between two listings of the threads. The number of threads alone can hide a new vCPU: another thread
/// of QEMU can end at the same time.
const LIST_EVERY: Duration = Duration::from_secs(30);

/// The amount of data to read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Depth {
    /// Only the CPU time, between two decisions.
    CpuTime,
    /// The data for a decision.
    Usual,
    /// All data, after a change.
    All,
}

/// The state of a VM between readings.
#[derive(Debug, Default)]
pub(super) struct Reader {
    cgroup: Option<Cgroup>,
    /// `None` while the VM does not run.
    listing: Option<ThreadList>,
    slow: Option<SlowValues>,
    polling: Polling,
}

/// A QEMU process and the last listing of its threads.
#[derive(Debug)]
struct ThreadList {
    /// The time of the listing, since the observer started.
    at: Duration,
    /// QEMU creates a new pid file at each start.
    pid_file: Option<FileId>,
    process: QemuProcess,
    /// The uptime of QEMU at the time of the listing.
    uptime: Result<Duration, String>,
    /// The number of all threads before the listing.
    thread_count: Option<u64>,
    vcpus: VcpuFiles,
    halt_polling: Option<HaltPolling>,
}

/// Identifies a file that was replaced: the inode and the time of the last write.
pub(super) type FileId = (u64, i64, i64);

/// The values that are read every few seconds.
#[derive(Debug, Clone)]
pub(super) struct SlowValues {
    /// The time of the reading, since the observer started.
    pub(super) at: Duration,
    /// The CPU limit; `None` means no limit.
    pub(super) limit: Result<Option<Cores>, String>,
    pub(super) memory: Result<MemoryUse, String>,
    /// The VM's memory that the node has swapped out or merged with memory of other VMs.
    pub(super) swapped_or_merged: Mib,
    /// The most memory that the VM has used since its start.
    pub(super) memory_peak: Option<Mib>,
}

/// The CPU counters of a VM's control group, with the time since the observer started.
#[derive(Debug, Clone)]
pub(super) struct CpuTime {
    pub(super) at: Duration,
    pub(super) stat: Result<CpuStat, String>,
}

#[derive(Debug)]
pub(super) enum ReaderResult {
    /// The start of the reading, its depth and its numbers.
    Numbers(Duration, Depth, Box<Numbers>),
    /// See [`Reader::vcpu_time`].
    VcpuTime(Option<Duration>),
}

/// The result of one reading.
#[derive(Debug, Clone)]
pub(super) struct Numbers {
    pub(super) cpu: CpuTime,
    /// The data of the QEMU process; `None` if the VM does not run. Not read with [`Depth::CpuTime`].
    pub(super) process: Result<Option<ProcessNumbers>, String>,
}

/// The data of a QEMU process and its control group.
#[derive(Debug, Clone)]
pub(super) struct ProcessNumbers {
    pub(super) pid: u32,
    pub(super) resumed: bool,
    pub(super) deflates_on_oom: bool,
    pub(super) uptime: Result<Duration, String>,
    pub(super) threads: Vec<VcpuThread>,
    /// The total time in which any thread waited for a CPU. Read only if the threads do not report it themselves.
    pub(super) stalled: Option<Duration>,
    /// `None` if the kernel does not show it.
    pub(super) polled: Option<PolledTime>,
    pub(super) slow: SlowValues,
}

impl Reader {
    /// Reads the numbers of `vm`. `at` is the time since the observer started.
    pub(super) fn read_numbers(
        &mut self,
        layout: &Layout,
        vm: VmId,
        at: Duration,
        depth: Depth,
    ) -> Numbers {
        if depth == Depth::All {
            *self = Self {
                polling: std::mem::take(&mut self.polling),
                ..Self::default()
            };
        }
        let cgroup = self.cgroup.take();
        let cgroup = cgroup.unwrap_or_else(|| Cgroup::new(layout, vm));
        let stat = cgroup.cpu_stat().map_err(|e| e.to_string());
        let process = match depth {
            Depth::CpuTime => Ok(None),
            Depth::Usual | Depth::All => {
                let used = stat.as_ref().ok().map(|stat| stat.usage);
                self.process(layout, vm, &cgroup, used, at)
            }
        };
        // The files of a control group that no longer exists are closed.
        self.cgroup = stat.is_ok().then_some(cgroup);
        Numbers {
            cpu: CpuTime { at, stat },
            process,
        }
    }

    /// The time for which all vCPUs of the last listing have worked; `None` if the threads have changed or do not report it.
    pub(super) fn vcpu_time(&mut self) -> Option<Duration> {
        let listing = self.listing.as_mut()?;
        let used = listing.vcpus.read()?.iter().map(|thread| thread.time).sum();
        Some(
            self.polling
                .work_of_vcpus(listing.halt_polling.as_ref(), used),
        )
    }

    fn process(
        &mut self,
        layout: &Layout,
        vm: VmId,
        cgroup: &Cgroup,
        used: Option<Duration>,
        at: Duration,
    ) -> Result<Option<ProcessNumbers>, String> {
        let recent = self.slow.take();
        let mut recent = recent.filter(|slow| at.saturating_sub(slow.at) < READ_EVERY);

        // While all vCPU threads exist, the process is the same one.
        let mut known = self.listing.take();
        let same = (known.as_mut())
            .filter(|known| recent.is_some() || known.is_current(layout, vm, at))
            .and_then(|known| known.vcpus.read());
        let (listing, threads) = match (known, same) {
            (Some(listing), Some(threads)) => (listing, threads),
            (known, _) => {
                let known = known.filter(|known| known.has_same_pid_file(layout, vm));
                recent = recent.filter(|_| known.is_some());
                match ThreadList::find(layout, vm, at, known.map(|known| known.process))? {
                    Some(found) => found,
                    None => return Ok(None),
                }
            }
        };

        let slow = recent.unwrap_or_else(|| SlowValues::read(cgroup, &listing.process, at));
        let has_thread_waits =
            !threads.is_empty() && threads.iter().all(|thread| thread.waited.is_some());
        let stalled = || cgroup.waited_for_cpu().ok();
        let polling = listing.halt_polling.as_ref().zip(used);
        let numbers = ProcessNumbers {
            pid: listing.process.pid(),
            resumed: listing.process.is_resumed(),
            deflates_on_oom: listing.process.deflates_on_oom(),
            uptime: (listing.uptime.clone()).map(|then| then + at.saturating_sub(listing.at)),
            threads,
            stalled: if has_thread_waits { None } else { stalled() },
            polled: polling.and_then(|(counters, used)| self.polling.of_group(counters, used)),
            slow: slow.clone(),
        };
        (self.listing, self.slow) = (Some(listing), Some(slow));
        Ok(Some(numbers))
    }
}

impl SlowValues {
    fn read(cgroup: &Cgroup, process: &QemuProcess, at: Duration) -> Self {
        Self {
            at,
            limit: cgroup.cpu_limit().map_err(|e| e.to_string()),
            memory: cgroup.memory().map_err(|e| e.to_string()),
            swapped_or_merged: cgroup.swapped() + process.ksm_merged_memory(),
            memory_peak: cgroup.memory_peak(),
        }
    }
}

impl ThreadList {
    /// The process of `vm` and its vCPU threads; `None` if the VM does not run. `known` is the process of the last reading.
    fn find(
        layout: &Layout,
        vm: VmId,
        at: Duration,
        known: Option<QemuProcess>,
    ) -> Result<Option<(Self, Vec<VcpuThread>)>, String> {
        let pid_file = file_id(&layout.pid_file(vm));
        let list = |process: QemuProcess| {
            let thread_count = process.thread_count();
            let threads = process.vcpu_threads().unwrap_or_default();
            let listing = Self {
                at,
                pid_file,
                uptime: process.uptime().map_err(|e| e.to_string()),
                thread_count,
                vcpus: process.vcpu_files(&threads),
                halt_polling: HaltPolling::find(layout, process.pid()),
                process,
            };
            (listing, threads)
        };
        // A known process without vCPU threads may have ended, so the reader looks the process up again.
        match known.map(list) {
            Some((listing, threads)) if !threads.is_empty() => Ok(Some((listing, threads))),
            _ => {
                let found = QemuProcess::find(layout, vm).map_err(|e| e.to_string())?;
                Ok(found.map(list))
            }
        }
    }

    fn has_same_pid_file(&self, layout: &Layout, vm: VmId) -> bool {
        self.pid_file.is_some() && self.pid_file == file_id(&layout.pid_file(vm))
    }

    /// Whether the list is still valid at `at`.
    fn is_current(&self, layout: &Layout, vm: VmId, at: Duration) -> bool {
        at.saturating_sub(self.at) < LIST_EVERY
            && self.uptime.is_ok()
            && self.has_same_pid_file(layout, vm)
            && self.thread_count.is_some()
            && self.thread_count == self.process.thread_count()
    }
}

pub(super) fn file_id(path: &Path) -> Option<FileId> {
    let file = fs::metadata(path).ok()?;
    Some((file.ino(), file.mtime(), file.mtime_nsec()))
}
