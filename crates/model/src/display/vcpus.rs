//! The ways in which a guest comes to use added CPU.

use crate::{GuestKind, Remedy, VmId};

/// The line for a root shell in the guest that makes Linux bring plugged vCPUs online (pve-docs: qm.adoc: vCPU hot-plug).
pub const ADD_UDEV_RULE: &str = r#"echo 'SUBSYSTEM=="cpu",ACTION=="add",ATTR{online}=="0",ATTR{online}="1"' >/etc/udev/rules.d/80-cpu.rules"#;

/// The disadvantages of `cpu.method: cpulimit`.
pub const CPU_LIMIT_COSTS: &str =
    "the guest sees all cores and is throttled to its CPU limit, and licences can count all cores";

/// The problem of a guest that has ignored plugged vCPUs.
pub fn offline_vcpus(vm: VmId, is_windows: bool) -> String {
    let in_guest = if is_windows {
        String::new()
    } else {
        format!(
            "{}. If the guest lacks qemu-guest-agent, installing it also helps a prepared VM with \
             `agent: 1`. Alternatively, ",
            Remedy::AddUdevRule.sentence(GuestKind::Qemu, vm)
        )
    };
    format!(
        "the guest leaves new vCPUs offline, so it keeps its configured number; the agent tries again later. {in_guest}{}",
        Remedy::UseCpuLimit.step(GuestKind::Qemu, vm)
    )
}

/// The disadvantage of the slots for vCPUs in `args`.
pub const VCPU_SLOTS_COST: &str =
    "only root@pam can change the preparation, and the VM cannot migrate to another cluster";
