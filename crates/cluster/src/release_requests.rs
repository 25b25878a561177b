//! Requests to release VMs on any node: `/etc/pve/vm-autoscale/releases/<vmid>.json`.
//!
//! The agent of the VM's node releases the VM and then removes the request. The request waits for an agent that does not
//! run, and follows a VM that moves. It is dropped if `manage` has opted the VM in since, which
//! `/etc/pve/vm-autoscale/managed/<vmid>.json` tells: a request can also wait on the disk of a node that has failed.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use vm_autoscale_model::{Actor, DecodeError, Format, Moment, NodeName, Stored, VmId};

use super::files::{FilesError, SHARED, SharedFiles, check_format, config_path, container_path};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseRequest {
    pub by: Actor,
    pub since: Moment,
    /// Whether the VM also gets memory back that its node does not have.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
}

impl Stored for ReleaseRequest {
    const FORMAT: Format = Format::ReleaseRequest;
}

/// The directory with the time of the last `manage` of each guest.
pub(super) const MANAGED: &str = "vm-autoscale/managed";

#[derive(Debug, Serialize, Deserialize)]
struct LastManage {
    at: Moment,
}

pub(super) fn managed_path(vm: VmId) -> String {
    format!("{MANAGED}/{vm}.json")
}

pub fn note_managed(files: &impl SharedFiles, vm: VmId, at: Moment) -> Result<(), FilesError> {
    let text = serde_json::to_string(&LastManage { at })? + "\n";
    files.replace(&managed_path(vm), &text)
}

/// The time of the last `manage` of `vm`. An unreadable file stops no release.
fn last_manage(files: &impl SharedFiles, vm: VmId) -> Option<Moment> {
    let text = files.read(&managed_path(vm)).ok()??;
    Some(serde_json::from_str::<LastManage>(&text).ok()?.at)
}

/// Whether `manage` has opted `vm` in after a release was requested at the time `since`.
pub fn is_outdated(files: &impl SharedFiles, vm: VmId, since: Moment) -> bool {
    last_manage(files, vm).is_some_and(|at| since < at)
}

/// The guests whose release no agent has taken up.
pub fn requested_releases(files: &impl SharedFiles) -> Result<Vec<VmId>, FilesError> {
    files.guests(&directory())
}

/// The directory of the requests.
pub(super) fn directory() -> String {
    format!("{SHARED}/releases")
}

fn path(vm: VmId) -> String {
    format!("{}/{vm}.json", directory())
}

/// Asks the agent of the VM's node to release `vm`. The request counts as newer than the last `manage`, also if the clock
/// of that node is ahead.
pub fn request_release(
    files: &impl SharedFiles,
    vm: VmId,
    request: &ReleaseRequest,
) -> Result<(), FilesError> {
    check_format(files, &path(vm), Format::ReleaseRequest)?;
    let earliest = last_manage(files, vm).map(|at| at + Duration::from_millis(1));
    let request = ReleaseRequest {
        since: request.since.max(earliest.unwrap_or(request.since)),
        ..request.clone()
    };
    files.replace(&path(vm), &request.encode()?)
}

/// Removes the request for `vm`. Returns whether there was one. A file of an unknown format is no request, and stays.
///
/// # Errors
/// The request cannot be removed and is still valid.
pub fn end_release(files: &impl SharedFiles, vm: VmId) -> Result<bool, FilesError> {
    match files.read(&path(vm)) {
        Ok(None) => Ok(false),
        Ok(Some(text)) if Format::ReleaseRequest.check(&text).is_err() => Ok(false),
        // An unreadable file also counts as a request.
        Ok(Some(_)) | Err(_) => files.remove(&path(vm)),
    }
}

/// The requests for VMs on `node`. Removes those that are outdated.
pub(super) fn for_node(
    files: &impl SharedFiles,
    node: &NodeName,
) -> Result<Vec<(VmId, ReleaseRequest)>, FilesError> {
    let mut requests = Vec::new();
    for vm in files.guests(&directory())? {
        // The request waits while the configuration is unreadable. The observer reports that.
        let exists = |path: &String| matches!(files.read(path), Ok(Some(_)));
        if ![config_path(node, vm), container_path(node, vm)].iter().any(exists) {
            continue;
        }
        // The request can have ended since the listing. An unreadable file counts as a request.
        let Some(text) = files.read(&path(vm)).unwrap_or(Some(String::new())) else {
            continue;
        };
        let request = match ReleaseRequest::decode(text) {
            Ok(request) if is_outdated(files, vm, request.since) => {
                // The next round repeats a removal that fails.
                if files.remove(&path(vm)) == Ok(true) {
                    tracing::info!(
                        "guest {vm}: a waiting release was cancelled, because `manage` was run after it"
                    );
                }
                continue;
            }
            Ok(request) => request,
            Err(DecodeError::Unknown(_)) => continue,
            Err(DecodeError::Damaged(_)) => {
                ReleaseRequest { by: Actor::Root, since: Moment::default(), force: false }
            }
        };
        requests.push((vm, request));
    }
    Ok(requests)
}
