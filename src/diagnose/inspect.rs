//! Reads one guest, and inspects it.

use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{ConfiguredOptions, GuestKind, NodeName, VmId, VmSettings};
use vm_autoscale_observe::{ContainerReadings, VmReadings, read_config};
use vm_autoscale_options::StartNodes;
use vm_autoscale_plans::Inspection;

/// Inspects `vm` on `node`. `own` contains its limits, and `places` are the nodes on which it can start. The advice is for the `configured`
/// sizes, where the agent has replaced them.
pub(super) async fn inspect(
    layout: &Layout,
    node: &NodeName,
    vm: VmId,
    own: &VmSettings,
    configured: Option<ConfiguredOptions>,
    places: Result<StartNodes, String>,
) -> Result<Inspection, String> {
    let config = read_config(layout, node, vm).await?;
    if config.kind() == GuestKind::Lxc {
        let readings = ContainerReadings::read(layout, vm, &config).await?;
        return Ok(Inspection::of_read_container(readings, vm, config));
    }
    let places = places?;
    let readings = VmReadings::read(layout, vm, &config).await?;
    let configured = configured.unwrap_or(config.configured_options());
    Ok(Inspection::of_vm(&readings, vm, config, own, &configured, &places))
}
