//! `pct exec`: the size of a container as its programs see it.
//!
//! lxcfs shows the CPUs of the control group, and the memory and swap up to its limits. It shows no `cpulimit`, because
//! Proxmox VE starts it without `--enable-cfs`. Source: `lxcfs: src/proc_fuse.c: proc_meminfo_read`;
//! `src/proc_cpuview.c: proc_cpuinfo_read`; `pve-container: src/PVE/CLI/pct.pm`.

use std::fs;
use std::path::Path;

use super::failure::{Done, Failure};
use super::options;
use super::session::Session;

/// Runs `pct exec VMID -- COMMAND` for the few commands that show the size of the container.
pub(super) fn exec(session: &Session, args: &[String]) -> Done<u8> {
    let words: Vec<&str> = args.iter().map(String::as_str).collect();
    let (vmid, command) = match words.as_slice() {
        [vmid, "--", command @ ..] | [vmid, command @ ..] => (*vmid, command),
        [] => {
            return Err(Failure::parameter("vmid", "property is missing and it is not optional"));
        }
    };
    let vmid = options::vmid(vmid).map_err(|why| Failure::parameter("vmid", why))?;
    let group = session.path(format!("sys/fs/cgroup/lxc/{vmid}"));
    if !group.is_dir() {
        return Err(Failure::died(format!("Error: container '{vmid}' not running!")));
    }
    let of_node = |file: &str| session.read(file).unwrap_or_default();
    session.print(&match command {
        ["nproc"] => format!("{}\n", cpus(&group).len()),
        ["cat", "/proc/cpuinfo"] => cpuinfo(&of_node("proc/cpuinfo"), &cpus(&group)),
        ["cat", "/proc/meminfo"] => meminfo(&of_node("proc/meminfo"), &group),
        _ => {
            let why =
                "the simulated container has only nproc, cat /proc/cpuinfo and cat /proc/meminfo";
            return Err(Failure::died(why));
        }
    });
    Ok(0)
}

/// The CPUs of the container, from a list such as `0-3`.
fn cpus(group: &Path) -> Vec<usize> {
    let list = fs::read_to_string(group.join("cpuset.cpus.effective")).unwrap_or_default();
    let (first, last) = list.trim().split_once('-').unwrap_or((list.trim(), list.trim()));
    match (first.parse(), last.parse()) {
        (Ok(first), Ok(last)) => (first..=last).collect(),
        _ => Vec::new(),
    }
}

/// The node's `/proc/cpuinfo` with the CPUs of the container, numbered from 0.
fn cpuinfo(of_node: &str, cpus: &[usize]) -> String {
    let all: Vec<&str> = of_node.split_inclusive("\n\n").collect();
    let own = cpus.iter().filter_map(|cpu| all.get(*cpu)?.split_once('\n'));
    own.enumerate().map(|(number, (_, rest))| format!("processor\t: {number}\n{rest}")).collect()
}

/// The lines of `/proc/meminfo` that `free` reads.
fn meminfo(of_node: &str, group: &Path) -> String {
    let read = |file: &str| fs::read_to_string(group.join(file)).unwrap_or_default();
    // Without a numeric limit (`max`), the size of the node applies.
    let kib = |file: &str| read(file).trim().parse().map_or(u64::MAX, |bytes: u64| bytes / 1024);
    let value = |text: &str, key: &str| {
        let mut lines = text.lines().filter_map(|line| line.split_once(' '));
        let (_, rest) = lines.find(|(name, _)| *name == key)?;
        rest.split_whitespace().next()?.parse::<u64>().ok()
    };
    let node = |key: &str| value(of_node, key).unwrap_or(0);
    let stat = read("memory.stat");
    let stat = |key: &str| value(&stat, key).unwrap_or(0) / 1024;
    let total = kib("memory.max").min(node("MemTotal:"));
    let free = total.saturating_sub(kib("memory.current"));
    let droppable = stat("active_file") + stat("inactive_file") + stat("slab_reclaimable");
    let swap = kib("memory.swap.max").min(node("SwapTotal:"));
    [
        ("MemTotal:", total),
        ("MemFree:", free),
        ("MemAvailable:", free + droppable),
        ("Buffers:", 0),
        ("Cached:", stat("file")),
        ("SwapTotal:", swap),
        ("SwapFree:", swap.saturating_sub(kib("memory.swap.current"))),
        ("Shmem:", stat("shmem")),
        ("SReclaimable:", stat("slab_reclaimable")),
    ]
    .iter()
    .map(|(name, kib)| format!("{name:<15} {kib:>8} kB\n"))
    .collect()
}
