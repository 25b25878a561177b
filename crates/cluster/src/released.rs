//! The marks that keep guests of `select.vms` released: `/etc/pve/vm-autoscale/released/<vmid>.json`.
//!
//! Only the name of a file counts. A tag would not do: a user of the guest could set it and so escape the limits of the
//! configuration, a clone would inherit it, and Terraform would remove it.

use vm_autoscale_model::VmId;

use super::files::{FilesError, SharedFiles};

/// The directory of the marks.
pub(super) const RELEASED: &str = "vm-autoscale/released";

/// The mark of `vm`, relative to /etc/pve.
pub fn released_path(vm: VmId) -> String {
    format!("{RELEASED}/{vm}.json")
}

pub fn mark_released(
    files: &impl SharedFiles,
    vm: VmId,
    is_released: bool,
) -> Result<(), FilesError> {
    let path = released_path(vm);
    if is_released { files.replace(&path, "{}\n") } else { files.remove(&path).map(drop) }
}
