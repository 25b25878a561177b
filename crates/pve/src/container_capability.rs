//! The capabilities of a container's levers. `pct set` changes all of them while the container runs (pve-container:
//! Config.pm: vmconfig_hotplug_pending).

use std::collections::BTreeMap;

use super::config_file::{ContainerOptions, VmConfig};
use vm_autoscale_model::{Amount, Capability, CapabilityCause, Cores, Lever, Mib, VmId};

/// The smallest `memory` that Proxmox VE accepts (Config.pm: $confdesc).
const LEAST_MEMORY: Mib = Mib(16);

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
