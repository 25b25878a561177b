//! The CPU limit of a VM, `cpulimit`.

use vm_autoscale_model::{Amount, Cores, Method, MethodState, Stops, VmView};

use crate::vcpus_and_cpu_limit;

/// The step of `cpulimit`.
pub const CPULIMIT_GRAIN: Cores = Cores::milli(100);

pub(super) fn state(vm: &VmView) -> MethodState {
    let plugged = Cores::whole(vm.cpu.vcpus.get().unwrap_or(vm.cpu.configured));
    let both = vcpus_and_cpu_limit(vm);
    // Without a CPU limit, the number of vCPUs is the limit. Removing the limit is also a change.
    let cpu_limit = both.map(|(vcpus, limit)| limit.unwrap_or(Cores::whole(vcpus)));
    // Above the largest limit that Proxmox VE accepts, the next stop is no limit.
    let stops = if plugged > Method::CPULIMIT_MAX {
        Stops::Skipping {
            grain: CPULIMIT_GRAIN.into(),
            from: Method::CPULIMIT_MAX.into(),
            to: plugged.into(),
        }
    } else {
        Stops::Every(CPULIMIT_GRAIN.into())
    };
    MethodState {
        method: Method::Cpulimit,
        capability: vm.can.cpulimit.clone(),
        position: cpu_limit.clone().map(Amount::Cpu),
        allocation: cpu_limit.map(|cpu_limit| Amount::Cpu(cpu_limit.min(plugged))),
        reach: Amount::Cpu(plugged),
        stops,
        grow_at_most: None,
        shrink_at_most: None,
        no_grow: None,
        no_shrink: None,
    }
}
