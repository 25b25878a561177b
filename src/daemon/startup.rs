//! Reads files at the start of the agent, with a time limit.
//!
//! If a file hangs, the agent ends with the reason, and systemd starts it again. An agent that went on without the file
//! would later replace it, and lose its content.

use std::path::Path;

use super::DaemonError;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_host::pools;
use vm_autoscale_model::NodeName;
use vm_autoscale_pve::node_name;

/// Runs `read`, which reads files in `place`.
pub(super) async fn from_disk<T: Send + 'static>(
    place: &Path,
    layout: &Layout,
    read: impl FnOnce(&Layout) -> T + Send + 'static,
) -> Result<T, DaemonError> {
    let layout = layout.clone();
    pools::STARTUP.run(move || read(&layout)).await.map_err(|why| {
        let place = place.display();
        DaemonError::Node(format!("cannot read {place}: {why}; `dmesg` shows faults of the disk"))
    })
}

/// The name of this node, from /etc/pve.
pub(super) async fn name_of_node(layout: &Layout) -> Result<NodeName, DaemonError> {
    let layout = layout.clone();
    match pools::NODE_NAME.run(move || node_name(&layout)).await {
        Ok(name) => name.map_err(|e| DaemonError::Node(e.to_string())),
        Err(why) => Err(DaemonError::Node(format!("cannot read /etc/pve: {why}"))),
    }
}
