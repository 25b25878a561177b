//! Makes the OOM killer of the node end one guest before the others. The score belongs to the guest's processes, so it outlasts the agent.
//!
//! The kernel ends the process with the highest sum of its memory and `oom_score_adj` thousandths of the node's (mm/oom_kill.c:
//! oom_badness). Only a score of 0 is raised, and only the raised value goes back to 0, so a score that somebody else has set stays.

use std::fs;
use std::io::{self, ErrorKind, Write};
use std::path::Path;

use crate::QemuProcess;
use vm_autoscale_host::file::{read_counters, read_text};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{GuestKind, VmId};

/// The raised `oom_score_adj` of a QEMU. It is not the round 1000 that an admin would choose.
pub const OF_QEMU: &str = "990";
/// The same for the processes of a container, and the value of the older file `oom_adj` that gives it.
///
/// A write to `oom_score_adj` by root also becomes the lowest score that the process and its children may choose, which would make a
/// program fail that sets its own. `oom_adj` has no such effect (fs/proc/base.c: __set_oom_adj).
const OF_CONTAINER: (&str, &str) = ("823", "14");

/// Raises the score of the guest `vm`, or puts it back. A guest that does not run is no error. Blocks.
pub fn set(layout: &Layout, kind: GuestKind, vm: VmId, is_raised: bool) -> io::Result<()> {
    set_once(layout, kind, vm, is_raised)?;
    // A process that has started during the first pass can have inherited the raised score.
    if kind == GuestKind::Lxc && !is_raised {
        set_once(layout, kind, vm, is_raised)?;
    }
    Ok(())
}

fn set_once(layout: &Layout, kind: GuestKind, vm: VmId, is_raised: bool) -> io::Result<()> {
    let (pids, raised, file, value) = match kind {
        GuestKind::Qemu => {
            let process = QemuProcess::find(layout, vm).map_err(io::Error::other)?;
            let pids: Vec<_> = process.map(|process| process.pid()).into_iter().collect();
            (pids, OF_QEMU, "oom_score_adj", OF_QEMU)
        }
        GuestKind::Lxc => {
            let pids = processes(&layout.container_group(vm));
            (pids, OF_CONTAINER.0, "oom_adj", OF_CONTAINER.1)
        }
    };
    let (from, file, value) =
        if is_raised { ("0", file, value) } else { (raised, "oom_score_adj", "0") };
    for pid in pids {
        let process = layout.proc().join(pid.to_string());
        // A process can end at any time.
        if read_counters(&process.join("oom_score_adj")).is_ok_and(|score| score.trim() == from) {
            let opened = fs::OpenOptions::new().write(true).truncate(true).open(process.join(file));
            match opened.and_then(|mut file| file.write_all(value.as_bytes())) {
                Err(error) if error.kind() != ErrorKind::NotFound && process.exists() => {
                    return Err(error);
                }
                _ => {}
            }
        }
    }
    Ok(())
}

/// The processes in the control group `top` and in all groups below it.
fn processes(top: &Path) -> Vec<u32> {
    // The container can create groups of its own, without any limit.
    const MOST_GROUPS: usize = 4096;
    let mut groups = vec![top.to_owned()];
    let mut pids = Vec::new();
    for _ in 0..MOST_GROUPS {
        let Some(group) = groups.pop() else { break };
        let listed = read_text(&group.join("cgroup.procs")).unwrap_or_default();
        pids.extend(listed.lines().filter_map(|pid| pid.parse::<u32>().ok()));
        let entries = fs::read_dir(&group).into_iter().flatten().flatten();
        let below = entries.filter(|entry| entry.file_type().is_ok_and(|it| it.is_dir()));
        groups.extend(below.map(|entry| entry.path()));
    }
    pids
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_processes_of_a_container_are_raised_and_put_back_unless_they_have_their_own_score() {
        let root = tempfile::tempdir().unwrap();
        let (layout, vm) = (Layout::new(root.path()), 200.try_into().unwrap());
        let group = layout.container_group(vm).join("ns/system.slice");
        fs::create_dir_all(&group).unwrap();
        // The process 13 has ended.
        fs::write(group.join("cgroup.procs"), "11\n12\n13\n").unwrap();
        let file = |pid: &str, name| layout.proc().join(pid).join(name);
        let both = |name| ["11", "12"].map(|pid| fs::read_to_string(file(pid, name)).unwrap());
        for (pid, score) in [("11", "0\n"), ("12", "-900\n")] {
            fs::create_dir_all(layout.proc().join(pid)).unwrap();
            fs::write(file(pid, "oom_score_adj"), score).unwrap();
            fs::write(file(pid, "oom_adj"), "").unwrap();
        }

        set(&layout, GuestKind::Lxc, vm, true).unwrap();
        assert_eq!(both("oom_adj"), ["14", ""]);
        fs::write(file("11", "oom_score_adj"), "823\n").unwrap();
        set(&layout, GuestKind::Lxc, vm, false).unwrap();
        assert_eq!(both("oom_score_adj"), ["0", "-900\n"]);
    }
}
