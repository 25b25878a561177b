//! The files of the kernel that the agent opens once and reads again and again.

use std::path::Path;

/// Whether the agent keeps the file at `path` open. The kernel ends the reads of such a file when its thread or control group
/// ends; the simulated node empties the file instead.
pub fn is_kept_open(path: &Path) -> bool {
    let names = [
        "schedstat",
        "cpu.stat",
        "cpu.max",
        "memory.current",
        "memory.stat",
        "memory.peak",
        "memory.swap.current",
        "memory.events",
        "memory.events.local",
        "memory.pressure",
        "cpu.pressure",
        "cpuset.cpus.effective",
    ];
    names.iter().any(|name| path.ends_with(name))
}
