//! The load of a guest in a scenario file: its demand, as curves over time.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// The demand of a guest without any limits.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Load {
    /// The CPU demand in cores.
    pub cpu: Curve,
    /// The number of threads with CPU demand; `None` means the number of vCPUs.
    pub threads: Option<u32>,
    /// The CPU demand of QEMU's own threads while the guest runs, in cores.
    pub emulator_cpu: f64,
    /// The fraction of the idle time of its vCPUs in which KVM polls, because the guest wakes within `halt_poll_ns`. It was 0.77 in
    /// tests/data/recordings/halt-polling.txt.
    pub halt_polling: f64,
    /// The memory of the processes without page cache and shared memory, in MiB.
    pub memory_mib: Curve,
    /// The shared memory and tmpfs in MiB. The kernel counts them as page cache, but cannot reclaim them.
    pub shmem_mib: Curve,
    /// The size of the files that are read again and again, in MiB. The page cache grows to this size if memory is free.
    pub files_mib: f64,
    /// The rate at which the programs read these files, in MiB per second. The fraction that is not in the page cache
    /// comes from the disk.
    pub reads_mib_per_s: f64,
    /// The mean size of one read from the disk, in KiB. A database reads pages; the kernel reads a stream ahead in 128 KiB or more.
    pub read_kib: f64,
    /// The total of the other files that a container has read once, in MiB, as `tar` does. Each rise of the curve is a read.
    /// These files stay in the page cache until something else needs the memory.
    pub read_once_mib: Curve,
    /// The same for files that the kernel has dropped from the container's cache earlier. Each of their pages is a refault.
    pub reread_mib: Curve,
}

impl Default for Load {
    fn default() -> Self {
        Self {
            cpu: Curve::Constant(0.05),
            threads: None,
            emulator_cpu: 0.01,
            halt_polling: 0.0,
            memory_mib: Curve::Constant(256.0),
            shmem_mib: Curve::Constant(0.0),
            files_mib: 128.0,
            reads_mib_per_s: 0.0,
            read_kib: 64.0,
            read_once_mib: Curve::Constant(0.0),
            reread_mib: Curve::Constant(0.0),
        }
    }
}

/// A value over time. The time starts when the curve is set, or when the node starts.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Curve {
    /// A constant value.
    Constant(f64),
    /// A change from one value to another.
    Ramp(Ramp),
    /// A repeated change between a high and a low value.
    Square(Square),
    /// A recorded demand.
    Trace(TraceSpec),
}

impl From<f64> for Curve {
    fn from(value: f64) -> Self {
        Self::Constant(value)
    }
}

/// A change from one value to another.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Ramp {
    /// The value at the start.
    pub from: f64,
    /// The value at the end, which then stays.
    pub to: f64,
    /// The length of the change in seconds; 0 means a step.
    pub over_s: f64,
    /// The seconds before the change starts.
    #[serde(default)]
    pub after_s: f64,
}

/// A repeated change between two values. It starts with the high one.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Square {
    /// The low value.
    pub low: f64,
    /// The high value.
    pub high: f64,
    /// The length of one high and one low phase together, in seconds.
    pub period_s: f64,
    /// The fraction of the high phase.
    #[serde(default = "half")]
    pub duty: f64,
}

fn half() -> f64 {
    0.5
}

/// A recorded demand: a CSV file with the header `time_s,cpu_cores[,memory_mib]`. A value applies until the next line.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TraceSpec {
    /// The file.
    pub trace: PathBuf,
    /// The column.
    pub column: TraceColumn,
    /// The number of seconds of the trace in one second.
    #[serde(default = "one")]
    pub speed: f64,
    /// The position at which to start, in seconds of the trace.
    #[serde(default)]
    pub skip_s: f64,
    /// The factor for the values.
    #[serde(default = "one")]
    pub scale: f64,
}

fn one() -> f64 {
    1.0
}

/// A column of a trace.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TraceColumn {
    /// The CPU demand in cores.
    CpuCores,
    /// The memory demand in MiB.
    MemoryMib,
}
