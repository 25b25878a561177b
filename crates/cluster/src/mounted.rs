//! The shared files on the real file system: /etc/pve.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use nix::errno::Errno;
use nix::fcntl::AT_FDCWD;
use nix::sys::stat::{UtimensatFlags, utimensat};
use nix::sys::time::TimeSpec;

use super::files::{FilesError, SharedFiles, VMS};
use super::ha::HaStatus;
use super::report::virtio_mem_support;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{NodeName, Select, VmId, lock};
use vm_autoscale_options::StartNodes;
use vm_autoscale_pve::{Datacenter, PmxcfsError, hardware, pmxcfs};

/// /etc/pve under a layout's root.
#[derive(Debug, Clone)]
pub struct Mounted {
    layout: Layout,
    /// See [`Mounted::for_one_pass`].
    pass: Option<Arc<Pass>>,
}

/// What a pass over many guests reads only once. Several of these files list all guests.
#[derive(Debug, Default)]
struct Pass {
    /// The guests that have a file in [`VMS`], if that can be listed.
    listed: OnceLock<Option<BTreeSet<VmId>>>,
    ha: OnceLock<Option<HaStatus>>,
    /// For guests that do not fail over, and for those that do.
    start_nodes: [OnceLock<Result<StartNodes, String>>; 2],
    datacenter: OnceLock<Result<Datacenter, String>>,
}

impl Mounted {
    pub fn new(layout: Layout) -> Self {
        Self { layout, pass: None }
    }

    pub fn layout(&self) -> &Layout {
        &self.layout
    }

    /// The same files, for one pass over many guests. The wait for a missing file takes 18 ms, and most guests have no
    /// shared data. So the directory is listed once, and only the files in that list are waited for. A file that is
    /// being replaced is in the list with its temporary name.
    pub fn for_one_pass(&self) -> Self {
        Self { layout: self.layout.clone(), pass: Some(Arc::default()) }
    }

    /// The nodes on which the guest `vm` of `node` can start, and what all nodes allow for virtio-mem. Blocks.
    pub fn start_nodes(&self, node: &NodeName, vm: VmId) -> Result<StartNodes, String> {
        let pass = self.pass.clone().unwrap_or_default();
        let ha = pass.ha.get_or_init(|| HaStatus::read(self).ok());
        let fails_over = ha.as_ref().is_none_or(|ha| ha.manages(vm));
        let read = || {
            let mut nodes = hardware::start_nodes(&self.layout, fails_over)?;
            let support = virtio_mem_support(self, node, nodes.here.limits.address_bits);
            nodes.virtio_mem = support.map_err(|why| why.to_string())?;
            Ok(nodes)
        };
        pass.start_nodes[usize::from(fails_over)].get_or_init(read).clone()
    }

    /// See [`Datacenter::read_for`]. Blocks.
    pub fn datacenter(&self, select: &Select) -> Result<Datacenter, String> {
        let read = || Datacenter::read_for(&self.layout, select).map_err(|why| why.to_string());
        self.pass.clone().unwrap_or_default().datacenter.get_or_init(read).clone()
    }

    /// Whether `path` is the shared data of a guest that had none in this pass.
    fn is_unlisted(&self, path: &str) -> bool {
        let guest = |name: &str| name.split('.').next()?.parse::<VmId>().ok();
        let name = path.strip_prefix(VMS).and_then(|rest| rest.strip_prefix('/'));
        let Some(pass) = &self.pass else { return false };
        let Some(vm) = name.and_then(guest) else { return false };
        let list = || Some(self.list(VMS).ok()?.iter().filter_map(|name| guest(name)).collect());
        pass.listed.get_or_init(list).as_ref().is_some_and(|listed| !listed.contains(&vm))
    }

    /// Locks the shared data while they are read, changed and written, because several threads of the agent do that.
    /// Agents of other nodes respect the owner in the data.
    pub fn lock_shared_data(&self) -> MutexGuard<'static, ()> {
        static TURN: Mutex<()> = Mutex::new(());
        // Files are replaced atomically, so a panic of another thread leaves no partial state.
        lock(&TURN)
    }

    fn full_path(&self, path: &str) -> PathBuf {
        self.layout.pve().join(path)
    }

    /// Converts the error of a failed change of `path`.
    fn refused(&self, path: &str, error: &io::Error) -> FilesError {
        kind(error).unwrap_or_else(|| {
            FilesError::Failed(format!("{}: {error}", self.full_path(path).display()))
        })
    }

    /// Sets both times, as Proxmox VE does (utime 0, at). libfuse 2 ignores a call that sets only one of them and
    /// reports success.
    fn utime(&self, path: &str, at: TimeSpec) -> Result<(), Errno> {
        utimensat(
            AT_FDCWD,
            &self.full_path(path),
            &TimeSpec::new(0, 0),
            &at,
            UtimensatFlags::FollowSymlink,
        )
    }
}

/// The error codes with a special meaning (pve-cluster: dcdb.c: dcdb_send_fuse_message; dfsm.c).
fn kind(error: &io::Error) -> Option<FilesError> {
    match Errno::from_raw(error.raw_os_error()?) {
        Errno::EACCES | Errno::EPERM | Errno::EROFS => Some(FilesError::NoQuorum),
        Errno::EBUSY => Some(FilesError::Busy),
        Errno::ENOTCONN => Some(FilesError::NotMounted("/etc/pve: pmxcfs has stopped".to_owned())),
        _ => None,
    }
}

impl From<PmxcfsError> for FilesError {
    fn from(error: PmxcfsError) -> Self {
        match &error {
            PmxcfsError::NotMounted { .. } => Self::NotMounted(error.to_string()),
            PmxcfsError::Write { error: io, .. } => {
                kind(io).unwrap_or_else(|| Self::Failed(error.to_string()))
            }
            _ => Self::Failed(error.to_string()),
        }
    }
}

impl SharedFiles for Mounted {
    fn read(&self, path: &str) -> Result<Option<String>, FilesError> {
        Ok(pmxcfs::read(&self.full_path(path))?)
    }

    fn read_settled(&self, path: &str) -> Result<Option<String>, FilesError> {
        if self.is_unlisted(path) {
            let text = self.read(path)?;
            pmxcfs::check_mounted(&self.layout)?;
            return Ok(text);
        }
        // Only agents write these files. An editor can replace another one in any way.
        let read = if path.starts_with(VMS) { pmxcfs::read_renamed } else { pmxcfs::read_settled };
        Ok(read(&self.layout, &self.full_path(path))?)
    }

    fn list(&self, directory: &str) -> Result<Vec<String>, FilesError> {
        let entries = match fs::read_dir(self.full_path(directory)) {
            Ok(entries) => entries,
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            Err(e) => return Err(self.refused(directory, &e)),
        };
        // Names that are not UTF-8 are not from the agents.
        let mut names: Vec<String> =
            entries.flatten().filter_map(|entry| entry.file_name().into_string().ok()).collect();
        names.sort();
        Ok(names)
    }

    fn replace(&self, path: &str, text: &str) -> Result<(), FilesError> {
        Ok(pmxcfs::replace(&self.layout, &self.full_path(path), text.as_bytes())?)
    }

    fn remove(&self, path: &str) -> Result<bool, FilesError> {
        pmxcfs::check_mounted(&self.layout)?;
        file_existed(fs::remove_file(self.full_path(path))).map_err(|e| self.refused(path, &e))
    }

    fn make_dir(&self, path: &str) -> Result<bool, FilesError> {
        pmxcfs::check_mounted(&self.layout)?;
        let full = self.full_path(path);
        let made = match fs::create_dir(&full) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => full
                .parent()
                .map_or(Ok(()), fs::create_dir_all)
                .and_then(|()| fs::create_dir(&full)),
            made => made,
        };
        match made {
            Ok(()) => Ok(true),
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists => Ok(false),
            Err(e) => Err(self.refused(path, &e)),
        }
    }

    fn remove_dir(&self, path: &str) -> Result<bool, FilesError> {
        pmxcfs::check_mounted(&self.layout)?;
        file_existed(fs::remove_dir(self.full_path(path))).map_err(|e| self.refused(path, &e))
    }

    fn ask_to_expire(&self, path: &str) {
        // In a cluster this call always fails with EACCES but takes effect (pve-cluster: cfs-plug-memdb.c: utimens).
        let _ = self.utime(path, TimeSpec::new(0, 0));
    }

    fn quorate(&self) -> Result<bool, FilesError> {
        Ok(pmxcfs::quorate(&self.layout)?)
    }
}

/// Whether the removed file existed.
pub(super) fn file_existed(removed: io::Result<()>) -> io::Result<bool> {
    match removed {
        Ok(()) => Ok(true),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(e) => Err(e),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pass_waits_only_for_shared_data_that_exist_or_are_being_replaced() {
        let root = tempfile::tempdir().unwrap();
        let files = Mounted::new(Layout::new(root.path()));
        fs::create_dir_all(files.full_path(VMS)).unwrap();
        for name in ["101.json", "102.json.tmp.7.0"] {
            fs::write(files.full_path(VMS).join(name), "").unwrap();
        }
        let waits = |files: &Mounted| {
            [101, 102, 103].map(|vm| !files.is_unlisted(&format!("{VMS}/{vm}.json")))
        };
        assert_eq!(waits(&files), [true; 3]);
        assert_eq!(waits(&files.for_one_pass()), [true, true, false]);
        assert!(!files.for_one_pass().is_unlisted("nodes/pve1/lxc/103.conf"));
    }
}
