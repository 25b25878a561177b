//! The positions and steps of a container's methods.

use std::time::Duration;

use super::CPULIMIT_GRAIN;
use vm_autoscale_model::{
    Amount, Capability, CapabilityCause, Cores, Method, MethodState, Mib, Moment, Reading, Reason,
    Stops, VmView,
};

/// The step of the memory limit. It is small, because containers are small.
const LIMIT_GRAIN: Mib = Mib(16);
/// The largest fraction of the limit that one shrink takes, because the kernel must free the memory at once.
pub const SHRINK_FRACTION: f64 = 0.1;
/// The time without a shrink after the kernel had to reclaim memory that the container uses.
const HOLD_AFTER_RECLAIM: Duration = Duration::from_secs(600);

fn capability(vm: &VmView, method: Method) -> Capability {
    let can = vm.can.container.get(&method).cloned();
    can.unwrap_or_else(|| Capability::blocked_by(CapabilityCause::NotRead))
}

/// The largest size of a method.
fn method_reach(can: &Capability) -> Option<Amount> {
    match can {
        Capability::Now { most, .. } => Some(*most),
        Capability::AfterPowerCycle { .. } | Capability::No { .. } => None,
    }
}

pub(super) fn cpu_limit(vm: &VmView) -> MethodState {
    let cpus = vm.cpu.vcpus.clone().named("CPUs");
    let limit = vm.cpu.limit.clone().named("CPU limit");
    // Without a CPU limit, the number of CPUs is the limit.
    let has = cpus.zip(limit);
    let has = has.map(|(cpus, limit)| {
        let cpus = Cores::whole(cpus);
        Amount::Cpu(limit.map_or(cpus, |limit| limit.min(cpus)))
    });
    MethodState {
        method: Method::ContainerCpuLimit,
        capability: capability(vm, Method::ContainerCpuLimit),
        position: has.clone(),
        allocation: has,
        reach: Amount::vcpus(vm.cpu.vcpus.get().unwrap_or_default()),
        stops: Stops::Every(CPULIMIT_GRAIN.into()),
        grow_at_most: None,
        shrink_at_most: None,
        no_grow: None,
        no_shrink: None,
    }
}

pub(super) fn cores(vm: &VmView) -> MethodState {
    let capability = capability(vm, Method::Cores);
    let cpus = vm.cpu.vcpus.clone().named("CPUs");
    let has = cpus.get().unwrap_or_default();
    let node = method_reach(&capability).map_or(has, |most| Cores::from_f64(most.value()).ceil());
    MethodState {
        method: Method::Cores,
        position: cpus.clone().map(Amount::vcpus),
        allocation: cpus.map(Amount::vcpus),
        reach: Amount::vcpus(node.max(has)),
        capability,
        stops: Stops::Every(Cores::whole(1).into()),
        grow_at_most: None,
        shrink_at_most: None,
        no_grow: None,
        no_shrink: None,
    }
}

pub(super) fn limit(vm: &VmView, now: Moment) -> MethodState {
    let capability = capability(vm, Method::Limit);
    let limit: Reading<Mib> = vm.memory.total.clone().named("memory limit");
    let has = limit.get().unwrap_or_default();
    let step = Mib::from_f64(has.as_f64() * SHRINK_FRACTION).max(LIMIT_GRAIN);
    MethodState {
        method: Method::Limit,
        position: limit.clone().map(Amount::Memory),
        allocation: limit.map(Amount::Memory),
        reach: method_reach(&capability).unwrap_or(Amount::Memory(vm.memory.configured)),
        capability,
        stops: Stops::Every(LIMIT_GRAIN.into()),
        grow_at_most: None,
        shrink_at_most: Some(Amount::Memory(step)),
        no_grow: None,
        no_shrink: no_shrink(vm, now),
    }
}

/// The reason why the container's memory must not shrink now, if there is one.
///
/// Each write into a full page cache makes the kernel reclaim, so that alone does not keep a container above its configured size.
/// A cache that is in use shows while the shrink is watched.
fn no_shrink(vm: &VmView, now: Moment) -> Option<Reason> {
    let container = vm.container.as_ref()?;
    let has_grown = vm.memory.total.get() > Some(vm.configured_options.memory);
    let since = if has_grown { container.under_pressure } else { container.squeezed };
    let until = since? + HOLD_AFTER_RECLAIM;
    (until > now).then_some(Reason::MemoryInUse { until })
}
