//! Reads the kernel's numbers of one VM: its process, its vCPU threads and its control group. Runs in a thread that may
//! block.
//!
//! The CPU time of the control group is read in each call, and that of the threads unless the VM is idle. Values that change slowly are
//! read every few seconds, after a start of QEMU and after a change.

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
use vm_autoscale_schedule::visits::IDLE;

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
    /// The time of the last reading for a decision, and the CPU time of the control group until then.
    used: Option<(Duration, Duration)>,
    /// The part of that CPU time since the last reading of the threads.
    used_unread: Duration,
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
    /// Their last reading.
    threads: Vec<VcpuThread>,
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
    /// `None` if the kernel does not show it.
    pub(super) polled: Option<PolledTime>,
    /// The CPU time of QEMU without polling, which is the clock of the visits. It can fall, because the polling is not read each time.
    pub(super) worked: Option<Duration>,
}

/// A reading with its start and its depth.
#[derive(Debug)]
pub(super) struct ReaderResult {
    pub(super) began: Duration,
    pub(super) depth: Depth,
    pub(super) numbers: Box<Numbers>,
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
    /// The fraction of the threads' new time that belongs to the time since the last reading. The rest is from idle times before.
    pub(super) recent_part: f64,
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
            *self = Self { polling: std::mem::take(&mut self.polling), ..Self::default() };
        }
        let cgroup = self.cgroup.take();
        let cgroup = cgroup.unwrap_or_else(|| Cgroup::new(layout, vm));
        let stat = cgroup.cpu_stat().map_err(|e| e.to_string());
        let used = stat.as_ref().ok().map(|stat| stat.usage);
        let process = match depth {
            Depth::CpuTime => Ok(None),
            Depth::Usual | Depth::All => self.process(layout, vm, &cgroup, used, at),
        };
        let counters = self.listing.as_ref().and_then(|it| it.halt_polling.as_ref());
        let polled =
            counters.zip(used).and_then(|(counters, used)| self.polling.read(counters, used));
        let of_qemu = self.listing.as_ref().and_then(|it| it.process.cpu_time());
        let worked =
            of_qemu.map(|time| time.saturating_sub(polled.map_or(Duration::ZERO, |it| it.polled)));
        // The files of a control group that no longer exists are closed.
        self.cgroup = stat.is_ok().then_some(cgroup);
        Numbers { cpu: CpuTime { at, stat, polled, worked }, process }
    }

    /// Adds that the control group has `used` this CPU time until `at`. Returns the time since the last call, and the CPU time in it.
    fn interval(&mut self, used: Option<Duration>, at: Duration) -> Option<(Duration, Duration)> {
        let (then, before) = std::mem::replace(&mut self.used, used.map(|used| (at, used)))?;
        Some((at.saturating_sub(then), used?.checked_sub(before)?))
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

        let interval = self.interval(used, at);
        let used_lately = interval.map_or(Duration::ZERO, |(_, used)| used);
        let is_idle = interval.is_some_and(|(span, used)| used < span.mul_f64(IDLE));
        let used_before = std::mem::take(&mut self.used_unread);

        // While all vCPU threads exist, the process is the same one.
        let mut known = self.listing.take();
        let is_same = known.as_mut().is_some_and(|known| {
            if recent.is_none() && !known.is_current(layout, vm, at) {
                return false;
            }
            // Only the time of a new thread shows whether the guest has brought its vCPU online.
            if is_idle && !known.threads.is_empty() && known.threads.iter().all(VcpuThread::has_run)
            {
                self.used_unread = used_before + used_lately;
                return true;
            }
            known.vcpus.read().map(|threads| known.threads = threads).is_some()
        });
        let listing = match known {
            Some(listing) if is_same => listing,
            known => {
                let known = known.filter(|known| known.has_same_pid_file(layout, vm));
                recent = if known.is_some() { recent } else { None };
                match ThreadList::find(layout, vm, at, known.map(|known| known.process))? {
                    Some(found) => found,
                    None => return Ok(None),
                }
            }
        };

        let threads = listing.threads.clone();
        let slow = recent.unwrap_or_else(|| SlowValues::read(cgroup, &listing.process, at));
        let has_thread_waits =
            !threads.is_empty() && threads.iter().all(|thread| thread.waited.is_some());
        let stalled = || cgroup.waited_for_cpu().ok();
        let numbers = ProcessNumbers {
            pid: listing.process.pid(),
            resumed: listing.process.is_resumed(),
            deflates_on_oom: listing.process.deflates_on_oom(),
            uptime: listing.uptime.clone().map(|then| then + at.saturating_sub(listing.at)),
            threads,
            stalled: if has_thread_waits { None } else { stalled() },
            recent_part: if used_before.is_zero() {
                1.0
            } else {
                used_lately.div_duration_f64(used_before + used_lately)
            },
            slow: slow.clone(),
        };
        self.listing = Some(listing);
        self.slow = Some(slow);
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
    ) -> Result<Option<Self>, String> {
        let pid_file = file_id(&layout.pid_file(vm));
        let list = |process: QemuProcess| {
            let thread_count = process.thread_count();
            let threads = process.vcpu_threads().unwrap_or_default();
            Self {
                at,
                pid_file,
                uptime: process.uptime().map_err(|e| e.to_string()),
                thread_count,
                vcpus: process.vcpu_files(&threads),
                halt_polling: HaltPolling::find(layout, process.pid()),
                threads,
                process,
            }
        };
        // A known process without vCPU threads may have ended, so the reader looks the process up again.
        match known.map(list) {
            Some(listing) if !listing.threads.is_empty() => Ok(Some(listing)),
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
