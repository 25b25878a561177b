//! The node: its readings from /proc (CPU, memory with the reclaimable ARC, pressure), atomic replacement of files,
//! threads for work that can hang, the clock, and systemd.
//!
//! This module does not depend on Proxmox VE. The caller passes all paths, so that any tree like /proc can be read.

pub mod clock;
mod counter_file;
mod cpu;
pub mod file;
mod job;
pub mod khugepaged;
mod memory;
pub mod nodes;
mod open_reads;
mod parallel;
pub mod paths;
pub mod pools;
mod pressure;
mod replace;
mod systemd;
mod threads;
mod writer;

pub use counter_file::CounterFile;
pub use cpu::{CpuTimes, in_fast_cpus};
pub use file::ReadError;
pub use job::Job;
pub use memory::NodeMemory;
pub use open_reads::{hanging_read, watch_reads};
pub use parallel::{map_in_parallel, map_in_threads};
pub use pressure::{parse_stalled, time_stalled};
pub use replace::{
    LoadResult, OnDamage, WriteOptions, check_format, load, remove_stored, replace_file, save,
    set_aside, write_atomic, write_atomic_via,
};
pub use systemd::notify_systemd;
pub use threads::{NoAnswer, Threads};
pub use writer::Writer;
