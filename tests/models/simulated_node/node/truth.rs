//! The real state of the simulated node: the file `var/lib/pve-sim/truth.json`, with which tests check the agent.
//!
//! These types are plain data that the simulator and the tests share. The agent never reads the file.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The state of the whole node.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Truth {
    /// The start of the step that determined this state, in milliseconds since 1970.
    pub at_ms: u64,
    /// The number of control commands that were carried out.
    pub commands: u64,
    /// The running VMs by VMID.
    pub vms: BTreeMap<u32, VmTruth>,
    /// The running containers by VMID.
    #[serde(default)]
    pub containers: BTreeMap<u32, ContainerTruth>,
    /// The node itself.
    pub node: NodeTruth,
}

/// A running container.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct ContainerTruth {
    /// The number of CPUs.
    pub cpus: u32,
    /// The CPU limit in cores.
    pub cpu_limit: Option<f64>,
    /// The CPU demand of the processes, in cores.
    pub cpu_wanted: f64,
    /// The CPU usage, in cores.
    pub cpu_used: f64,
    /// The size that limits the container, in MiB: the `memory` to which its soft limit belongs, and at most its hard limit.
    pub memory_mib: f64,
    /// The hard memory limit, in MiB.
    pub hard_mib: f64,
    /// The soft memory limit in MiB; `None` means no limit.
    pub soft_mib: Option<f64>,
    /// The memory that the kernel cannot drop, in MiB.
    pub kept_mib: f64,
    /// The file cache, in MiB.
    pub cache_mib: f64,
    /// The swapped-out memory, in MiB.
    pub swapped_mib: f64,
    /// The number of processes that were killed because of missing memory.
    pub oom_kills: u64,
    /// The number of pages that were dropped and read again soon after.
    pub refaults: u64,
}

/// A running VM.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct VmTruth {
    /// The name.
    pub name: String,
    /// The process ID.
    pub pid: u32,
    /// Whether the guest runs.
    pub executing: bool,
    /// Whether the guest boots and has not loaded its balloon driver yet.
    pub booting: bool,
    /// Whether the balloon has taken so much that the guest hangs.
    pub hung: bool,
    /// The memory that an incoming migration has not transferred yet, in MiB; `None` after the switch-over.
    pub outstanding_mib: Option<u64>,
    /// The number of vCPUs in QEMU.
    pub vcpus: u32,
    /// The number of vCPUs that the guest uses.
    pub vcpus_online: u32,
    /// The maximum number of vCPUs.
    pub vcpus_max: u32,
    /// The quota of the control group in cores.
    pub cpu_limit: Option<f64>,
    /// The CPU demand of the guest, in cores.
    pub cpu_wanted: f64,
    /// The CPU usage, in cores.
    pub cpu_used: f64,
    /// The unmet CPU demand in core-seconds.
    pub cpu_short_core_s: f64,
    /// The number of seconds in which more than a twentieth of the CPU demand was unmet.
    pub cpu_short_s: f64,
    /// The memory in QEMU with all DIMMs, including the memory in the balloon.
    pub memory_mib: u64,
    /// The DIMMs: the size in MiB by id.
    #[serde(rename = "modules")]
    pub dimms: BTreeMap<String, u64>,
    /// The memory outside of the balloon.
    pub balloon_mib: u64,
    /// The target for the memory outside of the balloon.
    pub balloon_target_mib: u64,
    /// The memory of the DIMMs that the guest has brought online, in MiB.
    #[serde(rename = "modules_online_mib")]
    pub dimms_online_mib: u64,
    /// The memory that virtio-mem has plugged, in MiB.
    pub plugged_mib: u64,
    /// The memory that virtio-mem is asked to plug, in MiB.
    pub requested_mib: u64,
    /// The number of hot-plug requests that the guest has not answered yet.
    pub open_requests: usize,
    /// The memory that the guest's processes use, including shared memory, in MiB.
    pub memory_used_mib: f64,
    /// The guest's MemTotal in MiB.
    pub total_mib: f64,
    /// The guest's MemAvailable in MiB.
    pub available_mib: f64,
    /// The page cache without shared memory, in MiB.
    pub cache_mib: f64,
    /// The memory that the guest has swapped out, in MiB.
    pub swapped_mib: f64,
    /// The number of major faults in the guest.
    pub major_faults: u64,
    /// The number of OOM kills in the guest.
    pub oom_kills: u64,
    /// The number of seconds in which the guest was under memory pressure.
    pub memory_short_s: f64,
    /// The memory of the QEMU process on the node, in MiB.
    pub resident_mib: u64,
}

/// The node itself.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct NodeTruth {
    /// The number of logical CPUs.
    pub cpus: u32,
    /// The CPU usage in cores.
    pub cpu_used: f64,
    /// The whole memory in MiB.
    pub memory_mib: u64,
    /// The free memory in MiB. The ARC counts as used.
    pub memory_free_mib: u64,
    /// MemAvailable in MiB.
    pub memory_available_mib: u64,
    /// The memory of guests that fits neither in memory nor in swap, in MiB. With the OOM killer, there is none.
    pub overflow_mib: u64,
    /// The used swap space in MiB.
    pub swap_used_mib: u64,
    /// The size of the ARC in MiB.
    pub arc_mib: u64,
    /// The VMs that the node's OOM killer has ended, in their order, also before a reboot.
    pub killed: Vec<u32>,
    /// The reasons why starts after a reboot, by a failover or by a migration have failed, by VMID.
    pub failed_starts: BTreeMap<u32, String>,
    /// Whether /etc/pve is writable.
    pub writable: bool,
}
