//! Reads a VM's QEMU process: whether it runs, its uptime, and the CPU time of each vCPU thread.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use procfs::{FromRead, Uptime};

use vm_autoscale_host::file::{read_bytes, read_counters, unless_missing};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_host::{CounterFile, ReadError};
use vm_autoscale_model::{Mib, VmId};
use vm_autoscale_options::Launch;

/// The QEMU process of a VM, found by its pid file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QemuProcess {
    proc: PathBuf,
    pid: u32,
    started: u64,
    launch: Launch,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VcpuThread {
    /// The number of the vCPU in QEMU.
    pub index: u32,
    /// The thread ID on the node.
    pub thread_id: i32,
    /// The CPU time since the thread started.
    pub time: Duration,
    /// The time for which the thread was ready to run but had no CPU, since its start; `None` if the kernel does not
    /// report it.
    pub waited: Option<Duration>,
}

/// The vCPU threads of one listing, for repeated readings of their times.
#[derive(Debug)]
pub struct VcpuFiles(Vec<(VcpuThread, CounterFile)>);

impl VcpuFiles {
    /// Reads the current times of the threads. `None` if there is no thread, a thread has ended, or the kernel has no
    /// scheduler statistics; the caller must then list the threads again.
    pub fn read(&mut self) -> Option<Vec<VcpuThread>> {
        let now = |(thread, file): &mut (VcpuThread, CounterFile)| {
            let (time, waited) = file.read(parse_schedstat).ok()??;
            Some(VcpuThread { time, waited: Some(waited), ..*thread })
        };
        let threads: Vec<VcpuThread> = self.0.iter_mut().map(now).collect::<Option<_>>()?;
        (!threads.is_empty()).then_some(threads)
    }
}

impl VcpuThread {
    /// Whether the guest has used this vCPU. QEMU itself needs less than a clock tick to create the thread.
    pub fn has_run(&self) -> bool {
        self.time >= ticks(1)
    }
}

pub fn node_uptime(proc: &Path) -> Result<Duration, ReadError> {
    let path = proc.join("uptime");
    let uptime = Uptime::from_read(read_counters(&path)?.as_bytes())
        .map_err(|error| ReadError::content(&path, error.to_string()))?;
    Ok(uptime.uptime_duration())
}

impl QemuProcess {
    /// Finds the process of `vm`; `None` if the VM does not run on this node.
    ///
    /// The pid file alone proves nothing, because process IDs are reused. As in Proxmox VE, the process must be QEMU,
    /// must have been started with this pid file, and must not be a zombie (Helpers.pm: instance_running_locally).
    ///
    /// # Errors
    /// When a file exists but cannot be read or parsed. It is then unknown whether the VM runs.
    pub fn find(layout: &Layout, vm: VmId) -> Result<Option<Self>, ReadError> {
        let path = layout.pid_file(vm);
        let Some(text) = unless_missing(read_counters(&path))? else {
            return Ok(None);
        };
        let pid: u32 = text
            .trim()
            .parse()
            .map_err(|_| ReadError::content(&path, "expected a process number"))?;
        let proc = layout.proc();
        let directory = proc.join(pid.to_string());
        let Some(cmdline) = unless_missing(read_bytes(&directory.join("cmdline")))? else {
            return Ok(None);
        };
        if !is_qemu_of(&cmdline, layout, vm) {
            return Ok(None);
        }
        let Some(stat) = unless_missing(Stat::read(&directory.join("stat")))? else {
            return Ok(None);
        };
        Ok((!stat.is_dead()).then_some(Self {
            proc,
            pid,
            started: stat.started,
            launch: Launch::parse(&cmdline),
        }))
    }

    pub fn pid(&self) -> u32 {
        self.pid
    }

    /// See [`Launch::resumed`].
    pub fn is_resumed(&self) -> bool {
        self.launch.resumed
    }

    /// See [`Launch::deflates_on_oom`].
    pub fn deflates_on_oom(&self) -> bool {
        self.launch.deflates_on_oom
    }

    pub fn launch(&self) -> Result<Launch, ReadError> {
        let path = self.proc.join(self.pid.to_string()).join("cmdline");
        Ok(Launch::parse(&read_bytes(&path)?))
    }

    /// The CPU time of all threads, in one read; `None` if the process has ended.
    pub fn cpu_time(&self) -> Option<Duration> {
        let stat = Stat::read(&self.proc.join(self.pid.to_string()).join("stat")).ok()?;
        (stat.started == self.started && !stat.is_dead()).then(|| ticks(stat.used))
    }

    /// Reads the size of the process's address space, which contains all memory of the guest, including DIMMs plugged
    /// later.
    pub fn address_space(&self) -> Result<Mib, ReadError> {
        let path = self.proc.join(self.pid.to_string()).join("stat");
        Ok(Stat::read(&path)?.address_space)
    }

    /// The memory of the process that the kernel has merged with equal pages of other processes (KSM) and charges to
    /// only one of them; zero if the kernel does not count it (kernel: Documentation/filesystems/proc.rst:
    /// ksm_merging_pages).
    pub fn ksm_merged_memory(&self) -> Mib {
        let path = self.proc.join(self.pid.to_string()).join("ksm_merging_pages");
        let pages = read_counters(&path).ok().and_then(|text| text.trim().parse::<u64>().ok());
        Mib::from_bytes(pages.unwrap_or(0).saturating_mul(procfs::page_size()))
    }

    /// The uptime of the process. A live migration resets it.
    pub fn uptime(&self) -> Result<Duration, ReadError> {
        Ok(node_uptime(&self.proc)?.saturating_sub(ticks(self.started)))
    }

    /// The threads of the vCPUs, sorted by vCPU number.
    ///
    /// QEMU names the threads `CPU n/KVM`, or `CPU n/TCG` without hardware virtualisation, since Proxmox VE starts QEMU
    /// with `debug-threads=on`.
    ///
    /// # Errors
    /// When the threads cannot be listed, or the data of a thread cannot be parsed. A thread that ends in the meantime
    /// is omitted.
    pub fn vcpu_threads(&self) -> Result<Vec<VcpuThread>, ReadError> {
        let tasks = self.proc.join(self.pid.to_string()).join("task");
        let io_error = |error| ReadError::Io { path: tasks.clone(), error };
        let mut threads = Vec::new();
        for entry in std::fs::read_dir(&tasks).map_err(io_error)? {
            let directory = entry.map_err(io_error)?.path();
            threads.extend(unless_missing(vcpu_thread(&directory))?.flatten());
        }
        threads.sort_unstable_by_key(|thread| thread.index);
        Ok(threads)
    }

    /// The files from which the times of `threads` can be read again.
    pub fn vcpu_files(&self, threads: &[VcpuThread]) -> VcpuFiles {
        let with_file = |thread: &VcpuThread| {
            let file = format!("{}/task/{}/schedstat", self.pid, thread.thread_id);
            (*thread, CounterFile::new(self.proc.join(file)))
        };
        VcpuFiles(threads.iter().map(with_file).collect())
    }

    /// The number of all threads of the process, if it is known. The directory `task` has two links and one more for each
    /// thread (kernel: fs/proc/base.c: proc_task_getattr).
    pub fn thread_count(&self) -> Option<u64> {
        let tasks = self.proc.join(format!("{}/task", self.pid));
        let count = tasks.metadata().ok()?.nlink().checked_sub(2);
        count.filter(|count| *count > 0)
    }
}

/// The vCPU thread in `directory`; `None` if the thread is not a vCPU.
fn vcpu_thread(directory: &Path) -> Result<Option<VcpuThread>, ReadError> {
    let name = read_counters(&directory.join("comm"))?;
    let index = name
        .trim_end()
        .strip_prefix("CPU ")
        .and_then(|rest| rest.strip_suffix("/KVM").or(rest.strip_suffix("/TCG")))
        .and_then(|index| index.parse().ok());
    let thread_id = directory.file_name().and_then(|name| name.to_str());
    let Some(index) = index else { return Ok(None) };
    let Some(thread_id) = thread_id.and_then(|id| id.parse().ok()) else { return Ok(None) };
    let schedstat = read_counters(&directory.join("schedstat")).ok();
    let (time, waited) = match schedstat.as_deref().and_then(parse_schedstat) {
        Some((time, waited)) => (time, Some(waited)),
        None => (ticks(Stat::read(&directory.join("stat"))?.used), None),
    };
    Ok(Some(VcpuThread { index, thread_id, time, waited }))
}

/// The time for which a thread ran, and the time for which it was ready to run but had no CPU: the first two numbers of
/// `schedstat`, in nanoseconds (kernel: Documentation/scheduler/sched-stats.rst). Without scheduler statistics, the
/// file is missing or contains zeroes.
fn parse_schedstat(text: &str) -> Option<(Duration, Duration)> {
    let mut numbers = text.split_whitespace().map(str::parse::<u64>);
    let ran = numbers.next()?.ok()?;
    let waited = numbers.next()?.ok()?;
    (ran > 0).then(|| (Duration::from_nanos(ran), Duration::from_nanos(waited)))
}

/// Whether a command line belongs to the QEMU process of `vm`.
fn is_qemu_of(cmdline: &[u8], layout: &Layout, vm: VmId) -> bool {
    let mut words = cmdline.split(|byte| *byte == 0).map(String::from_utf8_lossy);
    let program = words.next().unwrap_or_default();
    let name = program.rsplit('/').next().unwrap_or_default();
    if !name.ends_with("kvm") && !name.starts_with("qemu-system-") {
        return false;
    }
    let mut after_option = words.skip_while(|word| word != "-pidfile" && word != "--pidfile");
    let Some(pid_file) = after_option.nth(1) else {
        return false;
    };
    // Proxmox VE writes the path in this form; /var/run is a link to /run.
    let expected = format!("var/run/qemu-server/{vm}.pid");
    let pid_file = Path::new(pid_file.as_ref());
    pid_file == Path::new("/").join(&expected)
        || pid_file == layout.root().join(&expected)
        || (!layout.is_system() && pid_file == layout.pid_file(vm))
}

/// The required fields of a `stat` file of a process or thread.
struct Stat {
    state: char,
    used: u64,
    started: u64,
    address_space: Mib,
}

impl Stat {
    /// Reads fields 3, 14, 15, 22 and 23 of proc(5). The name in field 2 can contain any characters, including brackets
    /// and spaces.
    fn read(path: &Path) -> Result<Self, ReadError> {
        Self::parse(&read_counters(path)?)
            .ok_or_else(|| ReadError::content(path, "expected the fields of proc(5)"))
    }

    fn parse(text: &str) -> Option<Self> {
        let (_, rest) = text.rsplit_once(") ")?;
        let fields: Vec<&str> = rest.split_whitespace().collect();
        let number = |position: usize| fields.get(position - 3)?.parse::<u64>().ok();
        Some(Self {
            state: fields.first()?.chars().next()?,
            used: number(14)?.saturating_add(number(15)?),
            started: number(22)?,
            address_space: Mib::from_bytes(number(23)?),
        })
    }

    fn is_dead(&self) -> bool {
        matches!(self.state, 'Z' | 'X' | 'x')
    }
}

/// Converts clock ticks to time; a tick is usually 10 ms.
fn ticks(count: u64) -> Duration {
    let per_second = procfs::ticks_per_second().max(1);
    Duration::from_millis(count.saturating_mul(1000) / per_second)
}

#[cfg(test)]
mod tests;
