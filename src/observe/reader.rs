//! Reads the kernel's numbers of one VM: its process, its vCPU threads and its control group. Runs in a thread that may
//! block.
//!
//! CPU time is read in each call. Values that change slowly are read every few seconds, after a start of QEMU and after
//! a change.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use crate::model::{Cores, Mib, VmId};
use crate::paths::Layout;
use crate::pve::cgroup::{Cgroup, CpuStat, MemoryUse};
use crate::pve::process::{QemuProcess, VcpuThread};

/// The interval for the quota, the memory and the list of threads: half of the largest age of a reading.
pub(super) const READ_EVERY: Duration = Duration::from_secs(5);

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
    /// The pid file at the last reading. QEMU creates a new one at each start.
    pid_file: Option<FileId>,
    process: Option<QemuProcess>,
    threads: Vec<VcpuThread>,
    slow: Option<SlowValues>,
}

/// Identifies a file that was replaced: the inode and the time of the last write.
pub(super) type FileId = (u64, i64, i64);

/// The values that are read every few seconds.
#[derive(Debug, Clone)]
pub(super) struct SlowValues {
    /// The time of the reading, since the observer started.
    pub(super) at: Duration,
    /// The CPU quota; `None` means no limit.
    pub(super) limit: Result<Option<Cores>, String>,
    pub(super) memory: Result<MemoryUse, String>,
    /// The VM's memory that the node has swapped out or merged with memory of other VMs.
    pub(super) swapped_or_merged: Mib,
    /// The most memory that the VM has used since its start.
    pub(super) memory_peak: Option<Mib>,
    /// The uptime of QEMU at that time.
    uptime: Result<Duration, String>,
}

/// The CPU counters of a VM's control group, with the time since the observer started.
#[derive(Debug, Clone)]
pub(super) struct CpuTime {
    pub(super) at: Duration,
    pub(super) stat: Result<CpuStat, String>,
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
    pub(super) uptime: Result<Duration, String>,
    pub(super) threads: Vec<VcpuThread>,
    /// The total time in which any thread waited for a CPU. Read only if the threads do not report it themselves.
    pub(super) stalled: Option<Duration>,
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
        let cgroup = Cgroup::new(layout, vm);
        let stat = cgroup.cpu_stat().map_err(|e| e.to_string());
        let process = match depth {
            Depth::CpuTime => Ok(None),
            Depth::Usual | Depth::All => self.process(layout, vm, &cgroup, at, depth),
        };
        Numbers {
            cpu: CpuTime { at, stat },
            process,
        }
    }

    fn process(
        &mut self,
        layout: &Layout,
        vm: VmId,
        cgroup: &Cgroup,
        at: Duration,
        depth: Depth,
    ) -> Result<Option<ProcessNumbers>, String> {
        if depth == Depth::All {
            *self = Self::default();
        }
        // While all vCPU threads exist, the process is the same one.
        let recent = self.slow.take();
        let recent = recent.filter(|slow| at.saturating_sub(slow.at) < READ_EVERY);
        let known = self.process.take();
        let same = (known.as_ref())
            .filter(|_| recent.is_some() && !self.threads.is_empty())
            .and_then(|process| process.same_threads(&self.threads));
        let (process, threads, slow) = match (known, same) {
            (Some(process), Some(threads)) => (process, threads, recent),
            (known, _) => {
                let pid_file = file_id(&layout.pid_file(vm));
                let is_same = pid_file.is_some() && pid_file == self.pid_file;
                self.pid_file = pid_file;
                let Some((process, threads)) = find(layout, vm, known.filter(|_| is_same))? else {
                    return Ok(None);
                };
                (process, threads, recent.filter(|_| is_same))
            }
        };

        let slow = slow.unwrap_or_else(|| SlowValues {
            at,
            limit: cgroup.cpu_limit().map_err(|e| e.to_string()),
            memory: cgroup.memory().map_err(|e| e.to_string()),
            swapped_or_merged: cgroup.swapped() + process.merged(),
            memory_peak: cgroup.memory_peak(),
            uptime: process.uptime().map_err(|e| e.to_string()),
        });
        let tell = !threads.is_empty() && threads.iter().all(|thread| thread.waited.is_some());
        let stalled = || cgroup.waited_for_cpu().ok();
        let numbers = ProcessNumbers {
            pid: process.pid(),
            uptime: (slow.uptime.clone()).map(|then| then + at.saturating_sub(slow.at)),
            threads: threads.clone(),
            stalled: if tell { None } else { stalled() },
            slow: slow.clone(),
        };
        (self.process, self.threads, self.slow) = (Some(process), threads, Some(slow));
        Ok(Some(numbers))
    }
}

/// The process of `vm` and its vCPU threads; `None` if the VM does not run. `known` is the process of the last reading.
fn find(
    layout: &Layout,
    vm: VmId,
    known: Option<QemuProcess>,
) -> Result<Option<(QemuProcess, Vec<VcpuThread>)>, String> {
    let with_threads = |process: QemuProcess| {
        let threads = process.vcpu_threads().unwrap_or_default();
        (process, threads)
    };
    match known.map(with_threads) {
        Some((process, threads)) if !threads.is_empty() => Ok(Some((process, threads))),
        _ => {
            let found = QemuProcess::find(layout, vm).map_err(|e| e.to_string())?;
            Ok(found.map(with_threads))
        }
    }
}

/// The identity of the file at `path`, if it exists.
pub(super) fn file_id(path: &Path) -> Option<FileId> {
    let file = fs::metadata(path).ok()?;
    Some((file.ino(), file.mtime(), file.mtime_nsec()))
}
