//! A directory in memory that leaves nothing behind.

use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Instant;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::{PATIENCE, POLL_INTERVAL, pause};

/// A directory for the root of a node, in memory because a node replaces hundreds of files a second. When it is dropped,
/// all processes end that have its path in their command line, and then it is removed. Otherwise a late write of an
/// agent, of a command or of a helper of Chromium would create the directory again.
#[derive(Debug)]
pub struct Scratch(tempfile::TempDir);

impl Scratch {
    #[allow(clippy::new_without_default, reason = "the call creates a directory")]
    pub fn new() -> Self {
        super::turn::take();
        // .ci/run uses the name to find files that a test leaves behind.
        let mut dir = tempfile::Builder::new();
        dir.prefix("vm-autoscale-");
        let made = dir.tempdir_in("/dev/shm").or_else(|_| dir.tempdir());
        Self(made.unwrap())
    }

    pub fn path(&self) -> &Path {
        self.0.path()
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let until = Instant::now() + PATIENCE;
        while end_processes_that_name(self.path()) && Instant::now() < until {
            pause(POLL_INTERVAL);
        }
        // Files cannot be deleted from read-only directories.
        make_deletable(&self.path().join("etc/pve"));
    }
}

/// Kills each process that has `dir` in its command line. Returns whether there was one.
fn end_processes_that_name(dir: &Path) -> bool {
    let processes = processes_that_name(dir);
    for process in &processes {
        kill(*process, Signal::SIGKILL).ok();
    }
    !processes.is_empty()
}

/// The processes that have `path` in their command line.
pub(super) fn processes_that_name(path: &Path) -> Vec<Pid> {
    let path = path.as_os_str().as_bytes();
    let names_path = |process: &fs::DirEntry| {
        // A process that has ended has no command line, even if its parent has not waited for it.
        let command = fs::read(process.path().join("cmdline")).unwrap_or_default();
        command.windows(path.len()).any(|part| part == path)
    };
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    processes
        .filter(names_path)
        .filter_map(|process| process.file_name().to_str()?.parse().ok())
        .map(Pid::from_raw)
        .collect()
}

/// Makes all directories under `dir` writable.
fn make_deletable(dir: &Path) {
    fs::set_permissions(dir, fs::Permissions::from_mode(0o755)).ok();
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            make_deletable(&entry.path());
        }
    }
}
