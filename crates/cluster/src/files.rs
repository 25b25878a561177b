//! The operations that the agents need from their shared file system, and its errors.
//!
//! Paths are relative to /etc/pve. Every call can block while the cluster synchronises (pve-cluster: dfsm.c:
//! dfsm_send_message_sync), so the caller must run it in a thread that may wait.

use serde::de::DeserializeOwned;

use vm_autoscale_model::{Format, NodeName, VmId};

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FilesError {
    /// The cluster has no quorum or lost it during the call (EACCES, EPERM; pve-cluster: dcdb.c:
    /// dcdb_send_fuse_message).
    #[error("the cluster has no quorum")]
    NoQuorum,
    /// The cluster did not accept the message (EBUSY after ten seconds).
    #[error("the cluster file system is busy")]
    Busy,
    #[error("{0}")]
    NotMounted(String),
    /// Any other error, as a sentence.
    #[error("{0}")]
    Failed(String),
}

/// A file system that all nodes of a cluster share, with the semantics of pmxcfs:
///
/// - All nodes see changes in the same order. A node sees its own changes at once and those of others a little later.
///
/// - `replace` and `make_dir` are atomic.
///
/// - Changes need quorum; reading does not.
pub trait SharedFiles {
    /// The text of a file, or `None` if it does not exist at this moment.
    fn read(&self, path: &str) -> Result<Option<String>, FilesError>;

    /// Like `read`, but waits before it reports a missing file, because a file is missing for a moment while it is
    /// replaced.
    fn read_settled(&self, path: &str) -> Result<Option<String>, FilesError>;

    /// The sorted names in a directory; empty if it does not exist.
    fn list(&self, directory: &str) -> Result<Vec<String>, FilesError>;

    /// The guests that have a file `<vmid>.json` in a directory.
    fn guests(&self, directory: &str) -> Result<Vec<VmId>, FilesError> {
        let names = self.list(directory)?;
        let ids = names.iter().filter_map(|name| name.strip_suffix(".json"));
        Ok(ids.filter_map(|id| id.parse().ok()).collect())
    }

    /// Replaces a file and creates missing directories.
    ///
    /// # Errors
    /// As far as is known, nothing was changed.
    fn replace(&self, path: &str, text: &str) -> Result<(), FilesError>;

    /// Removes a file. Returns whether it existed.
    ///
    /// # Errors
    /// As far as is known, the file still exists.
    fn remove(&self, path: &str) -> Result<bool, FilesError>;

    /// Creates a directory. Of several callers exactly one gets `true`.
    fn make_dir(&self, path: &str) -> Result<bool, FilesError>;

    /// Removes an empty directory. Returns whether it existed.
    ///
    /// # Errors
    /// As far as is known, the directory still exists.
    fn remove_dir(&self, path: &str) -> Result<bool, FilesError>;

    /// Requests that pmxcfs removes a lock directory that was not refreshed for 120 s. The result has no meaning.
    fn ask_to_expire(&self, path: &str);

    /// Whether the cluster accepts changes now.
    fn quorate(&self) -> Result<bool, FilesError>;
}

impl From<serde_json::Error> for FilesError {
    fn from(error: serde_json::Error) -> Self {
        Self::Failed(error.to_string())
    }
}

/// Reads a list that pmxcfs maintains, such as `.vmlist`.
pub(super) fn read_list<T: DeserializeOwned>(
    files: &impl SharedFiles,
    name: &str,
) -> Result<T, FilesError> {
    let missing = || FilesError::NotMounted(format!("/etc/pve/{name} is missing"));
    let text = files.read(name)?.ok_or_else(missing)?;
    serde_json::from_str(&text).map_err(|e| FilesError::Failed(format!("/etc/pve/{name}: {e}")))
}

/// Checks that the file `path` may be replaced or removed. A missing or unreadable file may.
pub(super) fn check_format(
    files: &impl SharedFiles,
    path: &str,
    format: Format,
) -> Result<(), FilesError> {
    let text = files.read(path).ok().flatten().unwrap_or_default();
    let checked = format.check(text);
    checked.map_err(|e| FilesError::Failed(format!("/etc/pve/{path} cannot be used: {e}")))
}

/// The directory of the agents.
pub(super) const SHARED: &str = "vm-autoscale";
/// The directory with the shared data of VMs.
pub(super) const VMS: &str = "vm-autoscale/vms";
/// The directory with the reports of nodes.
pub(super) const NODES: &str = "vm-autoscale/nodes";
/// The directory with the settings of users.
pub(super) const USERS: &str = "vm-autoscale/users";
/// The file that pauses the cluster.
pub(super) const PAUSE: &str = "vm-autoscale/pause";
/// The configuration of the cluster.
pub const CONFIG: &str = "vm-autoscale/config.yaml";

pub fn facts_path(vm: VmId) -> String {
    format!("{VMS}/{vm}.json")
}

pub fn report_path(node: &NodeName) -> String {
    format!("{NODES}/{node}.json")
}

/// The path of the configuration of the VM `vm` on `node`.
pub fn config_path(node: &NodeName, vm: VmId) -> String {
    format!("nodes/{node}/qemu-server/{vm}.conf")
}

/// The path of the configuration of the container `vm` on `node`.
pub(super) fn container_path(node: &NodeName, vm: VmId) -> String {
    format!("nodes/{node}/lxc/{vm}.conf")
}
