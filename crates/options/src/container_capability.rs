//! The capabilities of a container's methods. `pct set` changes all of them while the container runs (pve-container:
//! Config.pm: vmconfig_hotplug_pending).

use std::collections::BTreeMap;

use super::config_file::VmConfig;
use vm_autoscale_model::{Amount, Capability, CapabilityCause, Cores, Method, Mib};

/// The smallest `memory` that Proxmox VE accepts (Config.pm: $confdesc).
const LEAST_MEMORY: Mib = Mib(16);
/// The raw lines with which pvestatd ignores `cores`. That of version 1 counts also on a node with version 2
/// (pvestatd.pm: rebalance_lxc_containers).
const CPU_SETS: [&str; 2] = ["lxc.cgroup2.cpuset.cpus", "lxc.cgroup.cpuset.cpus"];

/// The capabilities of a running container's methods on a node with this number of CPUs and this memory. `cpus` is the
/// number of CPUs on which the container runs, if known.
pub fn container_capabilities(
    config: &VmConfig,
    cpus: Option<u32>,
    (host_cpus, host_memory): (u32, Mib),
) -> BTreeMap<Method, Capability> {
    let moves = |least, most| Capability::Now { least, most, shrinks: true };
    // A raw `lxc.cgroup2` line competes with the option of Proxmox VE, so it blocks the method.
    let unless_raw = |names: &[&str], can: Capability| {
        let raw = config.container.as_ref().and_then(|c| c.raw_line(names));
        raw.map_or(can, |line| {
            Capability::blocked_by(CapabilityCause::RawLimit { line: line.to_string() })
        })
    };
    // A CPU limit above the CPUs of the container would have no effect.
    let cpu_limit = moves(Amount::Cpu(Cores::milli(100)), Amount::vcpus(cpus.unwrap_or(host_cpus)));
    let cores = moves(Amount::vcpus(1), Amount::vcpus(host_cpus));
    let memory = moves(Amount::Memory(LEAST_MEMORY), Amount::Memory(host_memory));
    BTreeMap::from([
        (Method::ContainerCpuLimit, unless_raw(&["lxc.cgroup2.cpu.max"], cpu_limit)),
        (Method::Limit, unless_raw(&crate::config_file::ContainerOptions::MEMORY_LIMITS, memory)),
        (Method::Cores, unless_raw(&CPU_SETS, cores)),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOST: (u32, Mib) = (16, Mib::gib(64));

    #[test]
    fn a_raw_line_holds_its_own_method_only_and_is_named() {
        let config = VmConfig::parse("rootfs: x\nmemory: 1024\nlxc.cgroup2.memory.max: 1G\n");
        let can = container_capabilities(&config, Some(4), HOST);
        let why = can[&Method::Limit].obstacle().unwrap().to_string();
        assert!(why.contains("lxc.cgroup2.memory.max"), "{why}");
        assert!(can[&Method::ContainerCpuLimit].obstacle().is_none());
    }

    #[test]
    fn a_raw_line_for_something_else_holds_no_method() {
        for knob in ["memory.oom.group", "memory.swap.max", "cpu.max.burst"] {
            let config = VmConfig::parse(&format!("rootfs: x\nlxc.cgroup2.{knob}: 1\n"));
            let can = container_capabilities(&config, Some(4), HOST);
            assert!(can.values().all(|can| can.obstacle().is_none()), "{knob}");
        }
    }

    #[test]
    fn a_cpu_set_holds_the_cores_in_each_spelling_and_after_many_other_lines() {
        let others = "lxc.cgroup2.io.max: 8:0 rbps=1\n".repeat(30);
        for line in [
            "lxc.cgroup.cpuset.cpus: 0-1",
            "lxc.cgroup2.cpuset.cpus\t= 0",
            "lxc.cgroup.cpuset.cpus=0",
        ] {
            let config = VmConfig::parse(&format!("rootfs: x\n{others}{line}\n"));
            let can = container_capabilities(&config, Some(4), HOST);
            assert!(can[&Method::Cores].obstacle().is_some(), "{line}");
        }
    }
}
