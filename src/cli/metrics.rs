//! `vm-autoscale metrics`: prints the metrics for Prometheus.

use super::{CommandResult, agent, block_on, print};
use vm_autoscale_host::paths::Layout;

pub(super) fn run(layout: &Layout) -> CommandResult {
    let client = agent::client(layout)?;
    Ok(print(&block_on(client.text("metrics"))??))
}
