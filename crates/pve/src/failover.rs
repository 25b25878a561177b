//! The files of Proxmox VE that decide a failover: the rules of high availability, the votes, the storages, and the
//! status of all nodes and guests.

mod broadcasts;
mod ha;
mod resources;
mod sections;
mod test_vm;
mod votes;

pub use broadcasts::{Broadcasts, GuestStatus, NodeLoad};
pub use ha::{HaSetup, counted_by_manager};
pub use resources::{Resources, snippets};
pub use test_vm::{enforced_vmids, storage_for_disks};
pub use votes::Votes;

use vm_autoscale_host::ReadError;
use vm_autoscale_host::file::{LIST_MAX, read_text_up_to, unless_missing};
use vm_autoscale_host::paths::Layout;

/// The text of a file below /etc/pve; empty if it does not exist. A file is missing for a moment while it is replaced, so
/// it is read twice.
fn read_optional(layout: &Layout, name: &str) -> Result<String, ReadError> {
    let read = || unless_missing(read_text_up_to(&layout.pve().join(name), LIST_MAX));
    match read()? {
        Some(text) => Ok(text),
        None => Ok(read()?.unwrap_or_default()),
    }
}

/// The name of a `setting` in `file` that this version does not understand.
fn not_understood(setting: &str, file: &str) -> String {
    format!("`{}` in {file}", vm_autoscale_model::sanitize(setting, 60))
}
