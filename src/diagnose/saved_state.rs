//! Snapshots with RAM and hibernation of a VM with virtio-mem. Proxmox VE sizes their volume by `memory` (QemuConfig.pm:
//! __snapshot_save_vmstate), so the state of a grown VM may not fit.

use vm_autoscale_host::paths::Layout;
use vm_autoscale_observe::Inspection;
use vm_autoscale_pve::qmp;

/// The warnings about the VM that was `found`, and whose file has this `text`.
pub(super) async fn warnings(layout: &Layout, found: &Inspection, text: &str) -> Vec<String> {
    let (vm, config) = (found.vmid, &found.config);
    let mut warnings = Vec::new();
    let runs_with_device = found.running && config.virtio_mem.is_some();
    if runs_with_device && qmp::has_failed_save(&layout.qmp_socket(vm)).await == Ok(true) {
        let unlock = if config.lock.is_some() {
            format!("stop that task, run `qm unlock {vm}`, and then ")
        } else {
            String::new()
        };
        warnings.push(format!(
            "a snapshot with RAM or a hibernation has failed, and QEMU refuses all further snapshots; {unlock}migrate the VM or run \
             `qm reboot {vm}`. `memory.method: balloon` prevents this"
        ));
    } else if config.next().virtio_mem.is_some()
        && text.lines().any(|line| line.starts_with("vmstate:"))
    {
        warnings.push(
            "the VM has snapshots with RAM, and another one can fail while it is grown; if you take them regularly, set `memory.method: balloon`"
                .to_owned(),
        );
    }
    warnings
}
