//! Orders to release VMs on any node: `/etc/pve/vm-autoscale/releases/<vmid>.json`.
//!
//! The agent of the VM's node releases the VM and then removes the order. The order waits for an agent that does not
//! run, and follows a VM that moves.

use serde::{Deserialize, Serialize};

use crate::model::{Actor, Moment, NodeName, VmId};

use super::files::{FilesError, SHARED, SharedFiles, config_path, container_path};

/// An order to release a VM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseOrder {
    /// The user that gave the order.
    pub by: Actor,
    /// The time of the order.
    pub since: Moment,
}

/// The directory of the orders.
pub(super) fn directory() -> String {
    format!("{SHARED}/releases")
}

fn path(vm: VmId) -> String {
    format!("{}/{vm}.json", directory())
}

/// Orders the agent of the VM's node to release `vm`.
///
/// # Errors
/// The order cannot be written.
pub fn order_release(
    files: &impl SharedFiles,
    vm: VmId,
    order: &ReleaseOrder,
) -> Result<(), FilesError> {
    let text = serde_json::to_string(order).map_err(|e| FilesError::Failed(e.to_string()))?;
    files.replace(&path(vm), &text)
}

/// Removes the order for `vm`. Returns whether there was one.
///
/// # Errors
/// The order cannot be removed and is still valid.
pub fn end_release(files: &impl SharedFiles, vm: VmId) -> Result<bool, FilesError> {
    match files.read(&path(vm)) {
        Ok(None) => Ok(false),
        // An unreadable file also counts as an order.
        Ok(Some(_)) | Err(_) => files.remove(&path(vm)),
    }
}

/// The orders for VMs on `node`.
pub(super) fn for_node(
    files: &impl SharedFiles,
    node: &NodeName,
) -> Result<Vec<(VmId, ReleaseOrder)>, FilesError> {
    let mut orders = Vec::new();
    for vm in files.guests(&directory())? {
        // The order waits while the configuration is unreadable. The observer reports that.
        let exists = |path: &String| matches!(files.read(path), Ok(Some(_)));
        if ![config_path(node, vm), container_path(node, vm)]
            .iter()
            .any(exists)
        {
            continue;
        }
        // An unreadable file also counts as an order.
        let text = files.read(&path(vm)).ok().flatten().unwrap_or_default();
        let order = serde_json::from_str(&text).unwrap_or(ReleaseOrder {
            by: Actor::Root,
            since: Moment::default(),
        });
        orders.push((vm, order));
    }
    Ok(orders)
}
