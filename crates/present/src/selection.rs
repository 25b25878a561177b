//! The lines about guests that the configuration selects in vain.

use vm_autoscale_model::{AdminLimits, GuestKind, Remedy, VmId};

/// The line for a released guest that `select.vms` has, which continues its name.
pub fn stays_released(vm: VmId) -> String {
    format!(
        "keeps its size although `select.vms` has it, because it was released. {step} to scale it again.",
        step = Remedy::Manage.sentence(GuestKind::Qemu, vm)
    )
}

/// The same for several ascending guests, as a whole line.
pub fn stay_released(vms: &[VmId]) -> String {
    let vms = super::ranges(vms);
    format!("Selected, but released and not scaled: {vms}. `vm-autoscale manage {vms}` ends that.")
}

/// The line for a guest whose `limits` from `manage` replace the values `overridden` of the configuration, which continues its name.
pub fn overridden_by_manage(vm: VmId, limits: AdminLimits, overridden: AdminLimits) -> String {
    let flags = [
        overridden.cpu.map(|_| " --cpu .."),
        overridden.cpu_method.map(|_| " --cpu-method auto"),
        overridden.memory.map(|_| " --memory .."),
    ];
    format!(
        "has limits from `manage` ({limits}), which override {overridden} in the configuration. Run `vm-autoscale manage {vm}{}` \
         to let the configuration apply.",
        flags.into_iter().flatten().collect::<String>()
    )
}
