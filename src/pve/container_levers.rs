//! The capabilities, positions and steps of a container's levers. `pct set` changes all of them while the container
//! runs (pve-container: Config.pm: vmconfig_hotplug_pending).
//!
//! The functions have no side effects: they convert the readings of the container to one [`LeverState`] for each lever.

use std::collections::BTreeMap;
use std::time::Duration;

use super::config_file::{ContainerOptions, VmConfig};
use super::levers::CPULIMIT_GRAIN;
use crate::model::{
    Amount, Capability, CapabilityCause, Cores, Lever, LeverObstacle, LeverState, Mib, Moment,
    Reading, Reason, Stops, VmId, VmView,
};

/// The step of the memory limit. It is small, because containers are small.
const LIMIT_GRAIN: Mib = Mib(16);
/// The largest share of the limit that one shrink takes, because the kernel must free the memory at once.
pub const SHRINK_SHARE: f64 = 0.1;
/// The smallest `memory` that Proxmox VE accepts (Config.pm: $confdesc).
const LEAST_MEMORY: Mib = Mib(16);
/// The time without a shrink after the kernel had to reclaim memory that the container uses.
const HOLD_AFTER_RECLAIM: Duration = Duration::from_secs(600);

/// The capabilities of a running container's levers on a node with this number of CPUs and this memory. `cpus` is the
/// number of CPUs on which the container runs, if known.
pub fn container_capabilities(
    config: &VmConfig,
    cpus: Option<u32>,
    (host_cpus, host_memory): (u32, Mib),
) -> BTreeMap<Lever, Capability> {
    let moves = |least, most| Capability::Now {
        least,
        most,
        shrinks: true,
    };
    // A raw `lxc.cgroup2` line competes with the option of Proxmox VE, so it blocks the lever.
    let unless_raw = |names: &[&str], can: Capability| {
        let raw = config.container.as_ref().and_then(|c| c.raw_line(names));
        raw.map_or(can, |line| {
            Capability::blocked_by(CapabilityCause::RawLimit {
                line: line.to_string(),
            })
        })
    };
    // A quota above the CPUs of the container would have no effect.
    let quota = moves(
        Amount::Cpu(Cores::milli(100)),
        Amount::vcpus(cpus.unwrap_or(host_cpus)),
    );
    let cores = moves(Amount::vcpus(1), Amount::vcpus(host_cpus));
    let memory = moves(Amount::Memory(LEAST_MEMORY), Amount::Memory(host_memory));
    BTreeMap::from([
        (Lever::Quota, unless_raw(&["cpu.max"], quota)),
        (
            Lever::Limit,
            unless_raw(&["memory.max", "memory.high"], memory),
        ),
        (Lever::Cores, unless_raw(&["cpuset.cpus"], cores)),
    ])
}

/// The reason why the memory of the container `vm` must not shrink, if there is one. `host_swap` is the swap space of
/// the node.
pub fn keeps_memory(
    vm: VmId,
    options: &ContainerOptions,
    host_swap: Mib,
) -> Option<CapabilityCause> {
    (options.swap > host_swap).then_some(CapabilityCause::TooMuchSwap {
        vm,
        allowed: options.swap,
        of_node: host_swap,
    })
}

fn capability(vm: &VmView, lever: Lever) -> Capability {
    let can = vm.can.container.get(&lever).cloned();
    can.unwrap_or_else(|| Capability::blocked_by(CapabilityCause::NotRead))
}

/// The largest size of a lever.
fn lever_ceiling(can: &Capability) -> Option<Amount> {
    match can {
        Capability::Now { most, .. } => Some(*most),
        Capability::AfterPowerCycle { .. } | Capability::No { .. } => None,
    }
}

pub(super) fn quota(vm: &VmView) -> LeverState {
    let cpus = vm.cpu.vcpus.clone().named("CPUs");
    let limit = vm.cpu.limit.clone().named("CPU quota");
    // Without a CPU limit, the number of CPUs is the limit.
    let has = cpus.zip(limit);
    let has = has.map(|(cpus, limit)| {
        let cpus = Cores::whole(cpus);
        Amount::Cpu(limit.map_or(cpus, |limit| limit.min(cpus)))
    });
    LeverState {
        lever: Lever::Quota,
        capability: capability(vm, Lever::Quota),
        position: has.clone(),
        allocation: has,
        ceiling: Amount::vcpus(vm.cpu.vcpus.get().unwrap_or_default()),
        stops: Stops::Every(CPULIMIT_GRAIN.into()),
        grow_at_most: None,
        shrink_at_most: None,
        no_grow: None,
        no_shrink: None,
    }
}

pub(super) fn cores(vm: &VmView) -> LeverState {
    let capability = capability(vm, Lever::Cores);
    let cpus = vm.cpu.vcpus.clone().named("CPUs");
    let has = cpus.get().unwrap_or_default();
    let node = lever_ceiling(&capability).map_or(has, |most| Cores::from_f64(most.value()).ceil());
    LeverState {
        lever: Lever::Cores,
        position: cpus.clone().map(Amount::vcpus),
        allocation: cpus.map(Amount::vcpus),
        ceiling: Amount::vcpus(node.max(has)),
        capability,
        stops: Stops::Every(Cores::whole(1).into()),
        grow_at_most: None,
        shrink_at_most: None,
        no_grow: None,
        no_shrink: None,
    }
}

pub(super) fn limit(vm: &VmView, now: Moment) -> LeverState {
    let capability = capability(vm, Lever::Limit);
    let limit: Reading<Mib> = vm.memory.ceiling.clone().named("memory limit");
    let has = limit.get().unwrap_or_default();
    let step = Mib::from_f64(has.as_f64() * SHRINK_SHARE).max(LIMIT_GRAIN);
    LeverState {
        lever: Lever::Limit,
        position: limit.clone().map(Amount::Memory),
        allocation: limit.map(Amount::Memory),
        ceiling: lever_ceiling(&capability).unwrap_or(Amount::Memory(vm.memory.configured)),
        capability,
        stops: Stops::Every(LIMIT_GRAIN.into()),
        grow_at_most: None,
        shrink_at_most: Some(Amount::Memory(step)),
        no_grow: None,
        no_shrink: no_shrink(vm, now),
    }
}

/// The reason why the container's memory must not shrink now, if there is one.
fn no_shrink(vm: &VmView, now: Moment) -> Option<Reason> {
    let container = vm.container.as_ref()?;
    if let Some(why) = &container.keeps_memory {
        let why = LeverObstacle::Incapable(why.clone());
        return Some(Reason::NoLever { why });
    }
    let until = container.squeezed? + HOLD_AFTER_RECLAIM;
    (until > now).then_some(Reason::MemoryInUse { until })
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOST: (u32, Mib) = (16, Mib::gib(64));

    #[test]
    fn a_raw_line_holds_its_own_lever_only_and_is_named() {
        let config = VmConfig::parse("rootfs: x\nmemory: 1024\nlxc.cgroup2.memory.max: 1G\n");
        let can = container_capabilities(&config, Some(4), HOST);
        let why = can[&Lever::Limit].obstacle().unwrap().to_string();
        assert!(why.contains("lxc.cgroup2.memory.max"), "{why}");
        assert!(can[&Lever::Quota].obstacle().is_none());
    }

    #[test]
    fn a_raw_line_for_something_else_holds_no_lever() {
        for knob in ["memory.oom.group", "memory.swap.max", "cpu.max.burst"] {
            let config = VmConfig::parse(&format!("rootfs: x\nlxc.cgroup2.{knob}: 1\n"));
            let can = container_capabilities(&config, Some(4), HOST);
            assert!(can.values().all(|can| can.obstacle().is_none()), "{knob}");
        }
    }

    #[test]
    fn swap_that_the_node_does_not_have_keeps_the_memory() {
        let options = |text| {
            VmConfig::parse(&format!("rootfs: x\n{text}"))
                .container
                .unwrap()
        };
        let vm = "200".parse().unwrap();
        let why = keeps_memory(vm, &options("swap: 512\n"), Mib::ZERO)
            .unwrap()
            .to_string();
        assert!(why.contains("pct set 200 --swap 0"), "{why}");
        assert_eq!(keeps_memory(vm, &options("swap: 0\n"), Mib::ZERO), None);
        assert_eq!(keeps_memory(vm, &options(""), Mib::ZERO), None);
        assert_eq!(keeps_memory(vm, &options("swap: 512\n"), Mib(512)), None);
    }
}
