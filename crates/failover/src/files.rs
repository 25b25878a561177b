//! The files of Proxmox VE that decide a failover: the rules of high availability, the votes, the storages, and the
//! status of all nodes and guests.

mod broadcasts;
mod ha;
mod resources;
mod votes;

pub(crate) use broadcasts::Broadcasts;
pub(crate) use ha::HaSetup;
pub use ha::counted_by_manager;
pub(crate) use resources::{Resources, snippets};
pub(crate) use votes::Votes;

/// The name of a `setting` in `file` that this version does not understand.
fn not_understood(setting: &str, file: &str) -> String {
    format!("`{}` in {file}", vm_autoscale_model::sanitize(setting, 60))
}
