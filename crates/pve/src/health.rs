//! Checks whether a node meets the agent's requirements.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use serde::Serialize;

use super::{Pvesh, pmxcfs};
use vm_autoscale_host::file::read_bytes;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_host::pools;
use vm_autoscale_model::{Subject, sanitize};

/// The oldest supported version. Since 8.0, the `memory` option has its present form, and control groups have version 2
/// by default.
const OLDEST: u32 = 8;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, schemars::JsonSchema)]
pub struct Check {
    pub ok: bool,
    /// What the message reveals.
    #[serde(skip)]
    pub about: Subject,
    /// The finding, with the remedy if there is a problem.
    pub message: String,
}

impl Check {
    fn from_result(result: Result<String, String>) -> Self {
        match result {
            Ok(message) => Self { ok: true, about: Subject::Node, message },
            Err(message) => Self { ok: false, about: Subject::Node, message },
        }
    }
}

pub async fn checks(layout: &Layout, pvesh: &Pvesh) -> Vec<Check> {
    let results = [
        Some(version(pvesh).await),
        Some(control_groups(layout)),
        Some(cluster_files(layout)),
        Some(journal(layout)),
        config_file(&layout.config_file()),
        Some(search_processes(layout).await),
    ];
    results.into_iter().flatten().map(Check::from_result).collect()
}

async fn version(pvesh: &Pvesh) -> Result<String, String> {
    let version = pvesh.version().await.map_err(|e| e.to_string())?;
    let major = version.split('.').next().and_then(|major| major.parse::<u32>().ok());
    match major {
        Some(major) if major >= OLDEST => Ok(format!("Proxmox VE {version}")),
        _ => Err(format!(
            "Proxmox VE {version} is older than {OLDEST}, the oldest that is supported"
        )),
    }
}

/// Checks for control groups of version 2. Only this version has the file `cgroup.controllers`.
fn control_groups(layout: &Layout) -> Result<String, String> {
    let path = layout.root().join("sys/fs/cgroup/cgroup.controllers");
    if path.exists() {
        Ok("control groups of version 2".to_owned())
    } else {
        Err(
            "control groups of version 1: CPU usage cannot be read; remove systemd.unified_cgroup_hierarchy=0 from the \
             kernel command line"
                .to_owned(),
        )
    }
}

fn cluster_files(layout: &Layout) -> Result<String, String> {
    match pmxcfs::quorate(layout) {
        Ok(true) => Ok("/etc/pve is mounted and accepts changes".to_owned()),
        Ok(false) => {
            Err("/etc/pve cannot be written: the cluster has no quorum (pvecm status)".to_owned())
        }
        Err(e) => Err(e.to_string()),
    }
}

/// Under another root there is no journal to check.
fn journal(layout: &Layout) -> Result<String, String> {
    let socket = layout.root().join("run/systemd/journal/socket");
    if socket.exists() || !layout.is_system() {
        return Ok("journald receives the agent's messages".to_owned());
    }
    Err("journald does not run: the agent's messages are lost".to_owned())
}

/// The file may contain secrets, and controls a process that runs as root. The check of the settings reports a missing file.
fn config_file(path: &Path) -> Option<Result<String, String>> {
    let name = path.display();
    let mode = match fs::metadata(path) {
        Ok(metadata) => metadata.permissions().mode() & 0o777,
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => return None,
        Err(e) => return Some(Err(format!("{name} cannot be read: {e}"))),
    };
    let what = if mode & 0o022 != 0 { "changed" } else { "read" };
    Some(match mode & 0o027 {
        0 => Ok(format!("{name} is readable by root only (mode {mode:04o})")),
        _ => Err(format!("{name} can be {what} by others (mode {mode:04o}): `chmod 0640 {name}`")),
    })
}

/// The scripts of the autoscalers for VMs and for containers that this agent replaces. Both run as `python3 …/SCRIPT`.
const OTHERS: [&str; 2] = ["autoscale.py", "lxc_autoscale.py"];

/// Searches for another autoscaler, with a time limit: the command line of a process that is stuck in the kernel hangs.
async fn search_processes(layout: &Layout) -> Result<String, String> {
    let layout = layout.clone();
    let found = pools::PROCESS_SEARCH.run(move || other_autoscaler(&layout)).await;
    found.map_err(|why| {
        format!(
            "it is unknown whether another autoscaler runs: cannot read the command line of a process ({why}); \
             `ps -eo pid,stat,comm` shows a stuck process with the state D"
        )
    })?
}

/// Fails if a process runs a script in [`OTHERS`]. Two autoscalers would undo each other's changes.
fn other_autoscaler(layout: &Layout) -> Result<String, String> {
    let processes =
        fs::read_dir(layout.proc()).map_err(|e| format!("cannot list processes: {e}"))?;
    for entry in processes.flatten() {
        let number =
            entry.file_name().to_str().is_some_and(|name| name.bytes().all(|b| b.is_ascii_digit()));
        let Ok(line) = read_bytes(&entry.path().join("cmdline")) else {
            continue;
        };
        let words = line.split(|byte| *byte == 0).map(String::from_utf8_lossy);
        let mut names = words.filter_map(|word| word.rsplit('/').next().map(str::to_owned));
        let is_python = names.next().is_some_and(|name| name.starts_with("python"));
        let script = names.find(|name| !name.starts_with('-'));
        if number
            && is_python
            && let Some(script) = script
            && OTHERS.contains(&script.as_str())
        {
            let pid = sanitize(&entry.file_name().to_string_lossy(), 20);
            return Err(format!(
                "another autoscaler runs ({script}, process {pid}): stop it, or the two work against each other"
            ));
        }
    }
    Ok("no other autoscaler runs".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_others_may_read_or_change_is_reported_with_the_remedy() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("config.yaml");
        assert_eq!(config_file(&path), None);
        fs::write(&path, "").unwrap();
        for (mode, expected) in
            [(0o640, None), (0o644, Some("can be read")), (0o660, Some("can be changed"))]
        {
            fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
            let result = config_file(&path).unwrap();
            assert_eq!(result.is_ok(), expected.is_none(), "{mode:o}: {result:?}");
            assert!(expected.is_none_or(|expected| result.unwrap_err().contains(expected)));
        }
    }

    #[test]
    fn the_autoscalers_that_the_agent_replaces_are_found_by_their_command_lines() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(dir.path());
        let runs = |pid: &str, line: &str| {
            fs::create_dir_all(layout.proc().join(pid)).unwrap();
            fs::write(layout.proc().join(pid).join("cmdline"), line).unwrap();
        };
        runs("10", "less\0/root/old/autoscale.py\0");
        runs("11", "python3\0backup.py\0autoscale.py\0");
        assert!(other_autoscaler(&layout).is_ok());
        for line in [
            "python3\0/usr/local/bin/vm_autoscale/autoscale.py\0",
            "/usr/bin/python3.11\0-u\0/usr/local/bin/lxc_autoscale.py\0",
        ] {
            runs("12", line);
            let why = other_autoscaler(&layout).unwrap_err();
            assert!(why.contains("process 12"), "{why}");
        }
    }
}
