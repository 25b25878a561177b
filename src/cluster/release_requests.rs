//! Requests to release VMs on any node: `/etc/pve/vm-autoscale/releases/<vmid>.json`.
//!
//! The agent of the VM's node releases the VM and then removes the request. The request waits for an agent that does not
//! run, and follows a VM that moves.

use serde::{Deserialize, Serialize};

use crate::model::{Actor, Moment, NodeName, VmId};

use super::files::{FilesError, SHARED, SharedFiles, config_path, container_path};

/// A request to release a VM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseRequest {
    /// The user that made the request.
    pub by: Actor,
    /// The time of the request.
    pub since: Moment,
}

/// The directory of the requests.
pub(super) fn directory() -> String {
    format!("{SHARED}/releases")
}

fn path(vm: VmId) -> String {
    format!("{}/{vm}.json", directory())
}

/// Asks the agent of the VM's node to release `vm`.
///
/// # Errors
/// The request cannot be written.
pub fn request_release(
    files: &impl SharedFiles,
    vm: VmId,
    request: &ReleaseRequest,
) -> Result<(), FilesError> {
    let text = serde_json::to_string(request).map_err(|e| FilesError::Failed(e.to_string()))?;
    files.replace(&path(vm), &text)
}

/// Removes the request for `vm`. Returns whether there was one.
///
/// # Errors
/// The request cannot be removed and is still valid.
pub fn end_release(files: &impl SharedFiles, vm: VmId) -> Result<bool, FilesError> {
    match files.read(&path(vm)) {
        Ok(None) => Ok(false),
        // An unreadable file also counts as a request.
        Ok(Some(_)) | Err(_) => files.remove(&path(vm)),
    }
}

/// The requests for VMs on `node`.
pub(super) fn for_node(
    files: &impl SharedFiles,
    node: &NodeName,
) -> Result<Vec<(VmId, ReleaseRequest)>, FilesError> {
    let mut requests = Vec::new();
    for vm in files.guests(&directory())? {
        // The request waits while the configuration is unreadable. The observer reports that.
        let exists = |path: &String| matches!(files.read(path), Ok(Some(_)));
        if ![config_path(node, vm), container_path(node, vm)]
            .iter()
            .any(exists)
        {
            continue;
        }
        // The request can have ended since the listing. An unreadable file counts as a request.
        let Some(text) = files.read(&path(vm)).unwrap_or(Some(String::new())) else {
            continue;
        };
        let request = serde_json::from_str(&text).unwrap_or(ReleaseRequest {
            by: Actor::Root,
            since: Moment::default(),
        });
        requests.push((vm, request));
    }
    Ok(requests)
}
