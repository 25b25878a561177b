//! The state that a failed snapshot with RAM or hibernation leaves in the QEMU of a VM with virtio-mem.

use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{GuestKind, Remedy};
use vm_autoscale_plans::Inspection;
use vm_autoscale_pve::qmp::{self, SaveStatus};

/// The warning about the VM that was `found`.
pub(super) async fn warning(layout: &Layout, found: &Inspection) -> Option<String> {
    let vm = found.vmid;
    let config = &found.config;
    let has_failed = found.running
        && config.virtio_mem.is_some()
        && qmp::save_status(&layout.qmp_socket(vm)).await == Ok(SaveStatus::Failed);
    let unlock = if config.lock.is_some() {
        format!("stop that task, run `qm unlock {vm}`, and then ")
    } else {
        String::new()
    };
    has_failed.then(|| {
        format!(
            "a snapshot with RAM or a hibernation has failed, and QEMU refuses all further snapshots; {unlock}migrate the VM or {step}", step = Remedy::PowerCycle.step(GuestKind::Qemu, vm))
    })
}
