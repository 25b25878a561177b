//! The paths under the root directory, and the replacement of files. Files are replaced atomically, so a reader gets
//! either the old or the new text, as from the kernel. The counters of CPU time are written in place, because the agent
//! keeps their files open, and because there is one for each thread.

use std::collections::HashMap;
use std::ffi::OsString;
use std::fs::{self, File};
use std::os::unix::fs::{FileExt, OpenOptionsExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use anyhow::{Context, Result};
use nix::fcntl::OFlag;

use super::kept_open::is_kept_open;
use super::scenario::STATE_DIR;

/// The number of updated files beyond which no further one stays open. A process may have only 1,024 descriptors.
const MOST_OPEN: usize = 800;

/// A root directory.
#[derive(Debug, Clone)]
pub(crate) struct Layout {
    root: PathBuf,
    node: String,
    /// Files that are not replaced, because a test has damaged them.
    left_alone: Arc<Mutex<Vec<PathBuf>>>,
    /// The files of [`Layout::update_at`].
    updated: Arc<Mutex<HashMap<OsString, Updated>>>,
}

#[derive(Debug)]
struct Updated {
    text: String,
    /// The open file of a counter.
    file: Option<File>,
}

impl Layout {
    /// The layout of the node with the name `node`.
    pub(crate) fn new(root: &Path, node: &str) -> Self {
        Self {
            root: root.to_owned(),
            node: node.to_owned(),
            left_alone: Arc::default(),
            updated: Arc::default(),
        }
    }

    /// From now on, replaces all files except `files`, which are relative to the root directory.
    pub(crate) fn leave_alone(&self, files: &[PathBuf]) {
        let files = files.iter().map(|file| self.root.join(file)).collect();
        *self.left_alone.lock().unwrap_or_else(PoisonError::into_inner) = files;
        self.updated().clear();
    }

    fn updated(&self) -> MutexGuard<'_, HashMap<OsString, Updated>> {
        self.updated.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Forgets the texts of the files under `directory`, which is removed.
    pub(crate) fn forget(&self, directory: &Path) {
        let start = directory.join("").into_os_string();
        let start = start.as_encoded_bytes();
        (self.updated()).retain(|path, _| !path.as_encoded_bytes().starts_with(start));
    }

    /// The root directory.
    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    /// Creates the directories and links of a node, and the links from the commands to `binary`.
    pub(crate) fn create(&self, binary: &Path) -> Result<()> {
        for dir in [
            "etc/vm-autoscale",
            "proc/pressure",
            "run/qemu-server",
            "run/vm-autoscale",
            "sys/fs/cgroup/lxc",
            "sys/fs/cgroup/qemu.slice",
            "sys/kernel/mm/transparent_hugepage/khugepaged",
            "usr/bin",
            "usr/libexec",
            "usr/sbin",
            "var/lib/vm-autoscale",
            "var/lock/qemu-server",
            "run/lock/lxc",
        ] {
            make_dir(&self.root.join(dir))?;
        }
        for dir in ["control", "tmp"] {
            make_dir(&self.state(dir))?;
        }
        relink(&self.root.join("usr/sbin/qm"), binary)?;
        relink(&self.root.join("usr/sbin/pct"), binary)?;
        relink(&self.root.join("usr/bin/pvesh"), binary)?;
        relink(&self.root.join("usr/bin/perl"), binary)?;
        // The notification system keeps each mail in one file.
        let forwarder = self.path("usr/libexec/proxmox-mail-forward");
        let script = format!("#!/bin/sh\nexec /bin/cat >>\"${{0%/*}}/../../{STATE_DIR}/mail\"\n");
        self.replace_at(&forwarder, &script)?;
        std::fs::set_permissions(forwarder, PermissionsExt::from_mode(0o755))?;
        self.replace("sys/fs/cgroup/cgroup.controllers", "cpuset cpu io memory hugetlb pids\n")
    }

    /// Creates the directories and links that pmxcfs always has.
    pub(crate) fn create_etc_pve(&self) -> Result<()> {
        make_dir(&self.root.join("etc/pve/priv"))?;
        make_dir(&self.configs())?;
        make_dir(&self.container_configs())?;
        for (link, target) in [
            ("etc/pve/local", format!("nodes/{}", self.node)),
            ("etc/pve/qemu-server", format!("nodes/{}/qemu-server", self.node)),
            ("etc/pve/lxc", format!("nodes/{}/lxc", self.node)),
        ] {
            relink(&self.root.join(link), Path::new(&target))?;
        }
        Ok(())
    }

    /// The path of `relative` in the root directory.
    pub(crate) fn path(&self, relative: &str) -> PathBuf {
        self.root.join(relative)
    }

    /// The directory of this node's VM configurations.
    pub(crate) fn configs(&self) -> PathBuf {
        self.root.join("etc/pve/nodes").join(&self.node).join("qemu-server")
    }

    /// The directory of this node's container configurations.
    pub(crate) fn container_configs(&self) -> PathBuf {
        self.root.join("etc/pve/nodes").join(&self.node).join("lxc")
    }

    /// A path in the directory of the simulator.
    pub(crate) fn state(&self, relative: &str) -> PathBuf {
        self.root.join(STATE_DIR).join(relative)
    }

    /// The control group of a VM.
    pub(crate) fn scope(&self, vm: u32) -> PathBuf {
        self.root.join(format!("sys/fs/cgroup/qemu.slice/{vm}.scope"))
    }

    /// A file in `/run/qemu-server`.
    pub(crate) fn runtime(&self, vm: u32, suffix: &str) -> PathBuf {
        self.root.join(format!("run/qemu-server/{vm}.{suffix}"))
    }

    /// Replaces the file at `relative` atomically.
    pub(crate) fn replace(&self, relative: &str, text: &str) -> Result<()> {
        self.replace_at(&self.root.join(relative), text)
    }

    /// As [`Self::replace`], unless the last update had the same text.
    pub(crate) fn update(&self, relative: &str, text: String) -> Result<()> {
        self.update_at(self.root.join(relative), text)
    }

    /// As [`Self::replace_at`], unless the last update had the same text. That case needs no system call.
    pub(crate) fn update_at(&self, path: PathBuf, text: String) -> Result<()> {
        let mut updated = self.updated();
        match updated.get_mut(path.as_os_str()) {
            Some(last) if last.text == text => return Ok(()),
            Some(Updated { text: last, file: Some(file) }) if last.len() <= text.len() => {
                file.write_all_at(text.as_bytes(), 0)?;
                *last = text;
                return Ok(());
            }
            _ => self.replace_at(&path, &text)?,
        }
        let is_of_thread = path.ancestors().nth(2).is_some_and(|it| it.ends_with("task"));
        let is_counter = is_of_thread || is_kept_open(&path);
        let stays_open = is_counter && updated.len() < MOST_OPEN && !self.is_left_alone(&path);
        let file = stays_open.then(|| File::options().write(true).open(&path).ok());
        let file = file.flatten();
        updated.insert(path.into_os_string(), Updated { text, file });
        Ok(())
    }

    fn is_left_alone(&self, path: &Path) -> bool {
        let files = self.left_alone.lock();
        let files = files.unwrap_or_else(PoisonError::into_inner);
        files.iter().any(|file| file == path)
    }

    /// Replaces the file at `path`, which must be under the root directory, atomically.
    pub(crate) fn replace_at(&self, path: &Path, text: &str) -> Result<()> {
        if self.is_left_alone(path) {
            return Ok(());
        }
        let old = is_kept_open(path).then(|| File::options().write(true).open(path).ok());
        let old = old.flatten();
        let is_covered = |old: &&File| old.metadata().is_ok_and(|it| it.len() <= text.len() as u64);
        let written = match old.as_ref().filter(is_covered) {
            Some(old) => old.write_all_at(text.as_bytes(), 0),
            None => {
                let made = self.state("tmp").join("next");
                fs::write(&made, text)
                    .and_then(|()| fs::rename(&made, path))
                    .and_then(|()| old.map_or(Ok(()), |old| old.set_len(0)))
            }
        };
        written.with_context(|| format!("replacing {}", path.display()))
    }
}

/// Reads a limit of a control group, which the node does in each step. A test can have put a pipe in the place of the file.
pub(crate) fn read_limit(path: &Path) -> Option<String> {
    let mut options = File::options();
    let options = options.read(true).custom_flags(OFlag::O_NONBLOCK.bits());
    let mut text = [0; 256];
    let length = options.open(path).ok()?.read_at(&mut text, 0).ok()?;
    String::from_utf8(text[..length].to_vec()).ok()
}

/// Removes the directory of a process, a thread or a control group. Files that are still open give no more values, as in
/// the kernel.
pub(crate) fn remove_ended(directory: &Path) -> std::io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let (path, kind) = (entry.path(), entry.file_type()?);
        if kind.is_dir() {
            remove_ended(&path)?;
        } else if kind.is_file() && is_kept_open(&path) {
            let file = File::options().write(true).open(&path);
            fs::remove_file(&path)?;
            // The agent cannot have opened a file that a test has forbidden.
            file.map_or(Ok(()), |file| file.set_len(0))?;
        }
    }
    fs::remove_dir_all(directory)
}

fn make_dir(path: &Path) -> Result<()> {
    fs::create_dir_all(path).with_context(|| format!("making {}", path.display()))
}

fn relink(link: &Path, target: &Path) -> Result<()> {
    fs::remove_file(link).ok();
    symlink(target, link).with_context(|| format!("linking {}", link.display()))
}
