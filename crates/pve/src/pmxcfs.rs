//! Access to the cluster file system at /etc/pve: checks whether it is mounted and writable, reads files that are being
//! replaced, and replaces files.
//!
//! The module keeps no file open and uses no locks.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use nix::sys::statfs::{FUSE_SUPER_MAGIC, statfs};

use super::vmlist::Members;
use vm_autoscale_host::file::{FILE_MAX, read_bytes, read_text, unless_missing};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_host::{ReadError, WriteOptions, write_atomic_via};
use vm_autoscale_model::{NodeName, VmId};

/// The number of attempts to read a configuration file before a missing file counts as deleted.
///
/// Proxmox VE replaces a file by rename. While another process has the file open, libfuse renames twice, and the file
/// is missing in between (libfuse 2: lib/fuse.c: hide_node). Recorded: with a busy writer, five immediate retries were
/// not enough.
const CONFIG_TRIES: u32 = 10;

/// The pause between these attempts. All pauses together take 18 ms, many times the longest time between two renames.
const CONFIG_PAUSE: Duration = Duration::from_millis(2);

#[derive(Debug, thiserror::Error)]
pub enum PmxcfsError {
    /// The cluster file system is not mounted. The path is on the root disk, or does not exist.
    #[error("{} is not the cluster file system ({why}); is the service pve-cluster running?", path.display())]
    NotMounted { path: PathBuf, why: String },
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error("{} would have {size} bytes; the cluster file system takes {FILE_MAX} at most", path.display())]
    TooLarge { path: PathBuf, size: usize },
    #[error("{} is not a path in the cluster file system", path.display())]
    Outside { path: PathBuf },
    #[error("cannot write {}: {error}{}", path.display(), likely_write_failure(error))]
    Write { path: PathBuf, error: io::Error },
}

/// The most likely cause of a refused write (pmxcfs: dcdb.c, memdb.c).
fn likely_write_failure(error: &io::Error) -> &'static str {
    use nix::errno::Errno;
    match error.raw_os_error().map(Errno::from_raw) {
        Some(Errno::EACCES | Errno::EPERM) => "; the cluster has no quorum",
        Some(Errno::EBUSY) => "; the cluster is busy, try again later",
        Some(Errno::EIO) => "; pmxcfs cannot write its database, see the journal of pve-cluster",
        _ => "",
    }
}

/// Checks that /etc/pve is mounted. On the running system it must be a FUSE mount: a write to the empty mount point
/// would go to the root disk and prevent the start of pmxcfs. Under another root, a readable `.version` is enough.
pub fn check_mounted(layout: &Layout) -> Result<(), PmxcfsError> {
    let path = layout.pve();
    let why = if layout.is_system() {
        match statfs(&path) {
            Ok(stat) if stat.filesystem_type() == FUSE_SUPER_MAGIC => None,
            Ok(_) => Some("no FUSE mount".to_owned()),
            Err(errno) => Some(errno.desc().to_owned()),
        }
    } else {
        let version = read_bytes(&layout.version());
        version.err().map(|error| error.to_string())
    };
    why.map_or(Ok(()), |why| Err(PmxcfsError::NotMounted { path, why }))
}

/// Whether the cluster file system accepts changes.
///
/// Proxmox VE checks the owner's write permission of the link `local`, which pmxcfs removes without quorum (Cluster.pm:
/// check_cfs_quorum; recorded in 60-noquorum-fs.txt). `access(2)` is no alternative, since it ignores permissions for
/// root. In a cluster, `.members` also has this information; both must show quorum.
///
/// # Errors
/// When the file system is not mounted or does not respond. The quorum is then unknown.
pub fn quorate(layout: &Layout) -> Result<bool, PmxcfsError> {
    check_mounted(layout)?;
    let path = layout.pve_local();
    let local = match fs::symlink_metadata(&path) {
        Ok(local) => local,
        Err(error) => return Err(ReadError::Io { path, error }.into()),
    };
    let members = Members::read(layout)?;
    let denied = members.cluster.is_some_and(|cluster| cluster.quorate == 0);
    Ok(local.mode() & 0o200 != 0 && !denied)
}

/// Reads the configuration of the VM or container `vm` under `node`; `None` if it does not exist.
///
/// A file that is being replaced can be missing for an instant. So the function returns `None` only if the file is
/// missing for about 20 ms while the file system is mounted. The function blocks for that time, so async workers must
/// not call it.
pub fn read_vm_config(
    layout: &Layout,
    node: &NodeName,
    vm: VmId,
) -> Result<Option<String>, PmxcfsError> {
    let read = || match read_text(&layout.vm_config(node, vm)) {
        Err(error) if error.is_missing() => read_text(&layout.container_config(node, vm)),
        text => text,
    };
    read_if_exists(layout, read)
}

/// As [`read_settled`], for a file that is only ever replaced by a rename. It waits only if the directory shows such a rename: the file
/// under a temporary name, or the earlier one hidden.
pub fn read_renamed(layout: &Layout, path: &Path) -> Result<Option<String>, PmxcfsError> {
    if let Some(text) = read(path)? {
        return Ok(Some(text));
    }
    let name = path.file_name().unwrap_or_default().as_encoded_bytes();
    let is_trace = |entry: std::fs::DirEntry| {
        let other = entry.file_name().into_encoded_bytes();
        other.starts_with(name) || other.starts_with(b".fuse_hidden")
    };
    let entries = path.parent().and_then(|directory| directory.read_dir().ok());
    if entries.into_iter().flatten().flatten().any(is_trace) {
        return read_settled(layout, path);
    }
    check_mounted(layout).map(|()| None)
}

/// Reads a file that other processes may replace; `None` if it stays missing. The function blocks for up to 20 ms, so
/// async workers must not call it.
pub fn read_settled(layout: &Layout, path: &Path) -> Result<Option<String>, PmxcfsError> {
    read_if_exists(layout, || read_text(path))
}

/// Reads until the file exists. A missing file counts only while the file system is mounted.
fn read_if_exists(
    layout: &Layout,
    read: impl FnMut() -> Result<String, ReadError>,
) -> Result<Option<String>, PmxcfsError> {
    let text = read_with_retries(read, sleep_before_retry)?;
    if text.is_none() {
        check_mounted(layout)?;
    }
    Ok(text)
}

/// Reads a file that only the agents write; `None` if it does not exist. The function blocks, so async workers must not
/// call it.
pub fn read(path: &Path) -> Result<Option<String>, PmxcfsError> {
    Ok(unless_missing(read_text(path))?)
}

/// The change counters of pmxcfs (`.version`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Deserialize)]
pub struct Counters {
    /// The start time of this pmxcfs, in seconds since 1970. All other counters restart with it (pve-cluster: status.c:
    /// cfs_create_version_msg).
    #[serde(rename = "starttime")]
    pub started: u64,
    /// A counter that increases with each change or move of a VM's configuration file (pmxcfs: status.c:
    /// vmlist_register_vm).
    #[serde(default)]
    pub vmlist: Option<u64>,
}

pub fn counters(layout: &Layout) -> Result<Counters, PmxcfsError> {
    let path = layout.version();
    let text = read_text(&path)?;
    let counters = serde_json::from_str(&text);
    Ok(counters.map_err(|error| ReadError::content(&path, error.to_string()))?)
}

/// Reads until the file exists, at most [`CONFIG_TRIES`] times.
fn read_with_retries<T>(
    mut read: impl FnMut() -> Result<T, ReadError>,
    mut pause: impl FnMut(),
) -> Result<Option<T>, ReadError> {
    for _ in 1..CONFIG_TRIES {
        match read() {
            Err(error) if error.is_missing() => pause(),
            result => return result.map(Some),
        }
    }
    unless_missing(read())
}

#[allow(
    clippy::disallowed_methods,
    reason = "file reading runs on a thread for blocking work; the pause is 2 ms"
)]
fn sleep_before_retry() {
    std::thread::sleep(CONFIG_PAUSE);
}

/// Replaces the file at `path` with `bytes` atomically: writes a temporary file in the same directory and renames it.
/// Creates missing parent directories. Each call sends at least three messages to every node, so the agent calls it for
/// events, not in each tick.
///
/// # Errors
/// When /etc/pve is not mounted, the path is outside it, the file is larger than 1 MiB, or the write is refused (no
/// quorum). The temporary file is then removed if the file system permits it.
pub fn replace(layout: &Layout, path: &Path, bytes: &[u8]) -> Result<(), PmxcfsError> {
    let inside = path.strip_prefix(layout.pve()).is_ok_and(|rest| {
        rest.file_name().is_some() && rest.components().all(|c| matches!(c, Component::Normal(_)))
    });
    let (Some(directory), true) = (path.parent(), inside) else {
        return Err(PmxcfsError::Outside { path: path.to_owned() });
    };
    if bytes.len() as u64 > FILE_MAX {
        return Err(PmxcfsError::TooLarge { path: path.to_owned(), size: bytes.len() });
    }
    check_mounted(layout)?;
    // pmxcfs sets the permissions by the path and refuses `chmod`. It stores each write itself.
    let how = WriteOptions { mode: None, to_disk: false, replace: true };
    fs::create_dir_all(directory)
        .and_then(|()| write_atomic_via(&temporary_name(path), path, bytes, how))
        .map_err(|error| PmxcfsError::Write { path: path.to_owned(), error })
}

/// A name that no other writer uses: the form of Proxmox VE (File.pm: file_set_contents), and a number for parallel
/// writers in this process.
fn temporary_name(path: &Path) -> PathBuf {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    let number = NEXT.fetch_add(1, Ordering::Relaxed);
    let mut name = path.as_os_str().to_owned();
    name.push(format!(".tmp.{}.{number}", std::process::id()));
    name.into()
}

#[cfg(test)]
mod tests;
