//! The description of a simulated node and of the behaviour of its guests: the format of scenario files.
//!
//! These types are plain data. The node reads them from `var/lib/pve-sim/scenario.yaml` at its start. They
//! must not depend on the model, because the tests also create them.

mod load;

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

// Each test crate uses other types, so a list of names would have unused imports.
pub use self::load::*;

/// The description of a node.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Scenario {
    /// The node itself.
    pub node: NodeSpec,
    /// The VMs by VMID. A VM with a configuration file but without an entry here is stopped.
    pub vms: BTreeMap<u32, VmSpec>,
    /// The containers by VMID.
    pub containers: BTreeMap<u32, ContainerSpec>,
    /// The configuration files of VMs on other nodes: node, VMID and text.
    pub elsewhere: BTreeMap<String, BTreeMap<u32, String>>,
    /// The other nodes of the cluster by name. A node that only has VMs in `elsewhere` is online, but reports no
    /// resources.
    pub others: BTreeMap<String, OtherSpec>,
    /// The settings of pvestatd's auto-ballooning.
    pub ballooning: Ballooning,
}

/// The hardware of the node, and the usage without guests.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct NodeSpec {
    /// The name: one DNS label.
    pub name: String,
    /// The number of logical CPUs.
    pub cpus: u32,
    /// The memory that the kernel manages.
    pub memory_mib: u64,
    /// The swap space of the node.
    pub swap_mib: u64,
    /// Whether the kernel ends the largest QEMU when memory and swap are used up. If not, the VMs can occupy more memory
    /// than the node has.
    pub oom_killer: bool,
    /// The setting of khugepaged at the start. With any but 0, it takes back what balloons have freed.
    pub max_ptes_none: u32,
    /// The CPU usage without guests, in cores.
    pub base_cpu: f64,
    /// The memory usage without guests and without the ARC.
    pub base_memory_mib: u64,
    /// The ZFS ARC; `None` means a node without ZFS.
    pub arc: Option<Arc>,
    /// The name of the cluster; `None` means a standalone node.
    pub cluster: Option<String>,
    /// The first three numbers of the addresses of the cluster's nodes. An agent with TLS connects to these, so the default stays on
    /// this machine.
    pub subnet: String,
    /// A directory through which the running nodes of a cluster exchange their lines of `.rrd`.
    pub broadcasts: Option<PathBuf>,
    /// The interval at which files are updated, in milliseconds.
    pub update_ms: u64,
    /// Whether etc/pve is already mounted and shared with other nodes. The node then generates no files in it, and its
    /// pvestatd, which would hang with etc/pve, does not run.
    pub shares_etc_pve: bool,
}

/// The state of another node, as this node gets it.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct OtherSpec {
    /// Whether its pmxcfs is reachable.
    pub online: bool,
    /// The number of logical CPUs.
    pub cpus: u32,
    /// The memory that the kernel manages.
    pub memory_mib: u64,
    /// The free memory for guests.
    pub memory_free_mib: u64,
}

impl Default for OtherSpec {
    fn default() -> Self {
        Self { online: true, cpus: 16, memory_mib: 64 * 1024, memory_free_mib: 48 * 1024 }
    }
}

/// The ZFS read cache.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Arc {
    /// The size while the node has memory to spare.
    pub size_mib: u64,
    /// The minimum to which ZFS shrinks it.
    pub min_mib: u64,
}

impl Default for NodeSpec {
    fn default() -> Self {
        Self {
            name: "pve1".to_owned(),
            cpus: 16,
            memory_mib: 64 * 1024,
            swap_mib: 0,
            oom_killer: false,
            max_ptes_none: 511,
            base_cpu: 0.2,
            base_memory_mib: 2048,
            arc: None,
            cluster: None,
            subnet: "127.0.0".to_owned(),
            broadcasts: None,
            update_ms: 100,
            shares_etc_pve: false,
        }
    }
}

/// pvestatd's auto-ballooning.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Ballooning {
    /// The interval in seconds. pvestatd uses 10.
    pub every_s: f64,
    /// The target of the memory usage in percent: `ballooning-target` in the node's configuration, 80 if not set.
    pub target_percent: u64,
}

impl Default for Ballooning {
    fn default() -> Self {
        Self { every_s: 10.0, target_percent: 80 }
    }
}

/// One VM of this node.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct VmSpec {
    /// The text of the configuration file, which is written if the file does not exist.
    pub config: Option<String>,
    /// Whether the VM runs at the start of the node.
    pub running: bool,
    /// Whether the VM is paused at the start.
    pub paused: bool,
    /// The uptime at the start of the node, in seconds.
    pub uptime_s: f64,
    /// The load of the guest.
    pub load: Load,
    /// The behaviour of the guest.
    pub guest: GuestSpec,
    /// The behaviour of the QEMU monitor.
    pub monitor: MonitorState,
    /// A real QEMU with a real Linux guest instead of the model. `load`, `guest` and `monitor` then have no effect.
    pub real: Option<RealSpec>,
}

/// One container of this node.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ContainerSpec {
    /// The text of the configuration file, which is written if the file does not exist.
    pub config: String,
    /// Whether the container runs at the start of the node.
    pub running: bool,
    /// The load of the processes.
    pub load: Load,
    /// Whether Proxmox VE sets `memory.high`, as versions 8 and 9 do.
    pub soft_limit: bool,
}

impl Default for ContainerSpec {
    fn default() -> Self {
        Self { config: String::new(), running: true, load: Load::default(), soft_limit: true }
    }
}

/// The files of a real guest.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RealSpec {
    /// The kernel.
    pub kernel: PathBuf,
    /// The initial file system.
    pub initrd: PathBuf,
    /// A disk that the guest can read.
    pub disk: PathBuf,
    /// Whether the disk has an installed system with systemd. The guest boots from it, and its writes are discarded.
    #[serde(default)]
    pub is_installed: bool,
    /// Further options of the kernel.
    #[serde(default)]
    pub kernel_options: String,
}

impl Default for VmSpec {
    fn default() -> Self {
        Self {
            config: None,
            running: true,
            paused: false,
            uptime_s: 600.0,
            load: Load::default(),
            guest: GuestSpec::default(),
            monitor: MonitorState::Answers,
            real: None,
        }
    }
}

/// The behaviour of the guest's kernel: its reactions to requests, and its statistics.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct GuestSpec {
    /// Whether the guest brings plugged vCPUs online, through a udev rule or the kernel. If not, their threads never
    /// run. Debian, Ubuntu, Fedora and Alpine do not.
    pub onlines_vcpus: bool,
    /// Whether qemu-guest-agent is installed. The VM also needs `agent: 1`.
    pub guest_agent: bool,
    /// Whether the guest releases vCPUs.
    pub releases_vcpus: bool,
    /// The seconds until the guest reacts to the plug or unplug of a vCPU.
    pub vcpu_delay_s: f64,
    /// Whether the guest brings DIMMs online: plugged ones, and those that it finds at its boot.
    pub onlines_memory: bool,
    /// Whether the guest releases DIMMs.
    pub releases_memory: bool,
    /// The seconds until the guest reacts to the plug or unplug of a DIMM.
    pub memory_delay_s: f64,
    /// Whether the guest has the driver for virtio-mem.
    pub virtio_mem_driver: bool,
    /// Whether the guest brings the memory of virtio-mem online by itself. Debian 12 does not, and Debian 13 does.
    pub onlines_virtio_mem: bool,
    /// The plugged memory in MiB that the kernel's slab keeps from being unplugged. It counts as available. With
    /// `auto-movable`, the slab lies elsewhere.
    pub slab_mib: u64,
    /// The memory in MiB that `crashkernel=` sets aside. It is missing in the total, and nothing touches it.
    pub crash_kernel_mib: u64,
    /// Whether the guest has a balloon driver. Without one, the balloon never moves, and there are no statistics.
    pub balloon_driver: bool,
    /// Whether the balloon service runs in a guest with a Windows `ostype`. Without it, the balloon moves, but the
    /// statistics have no values.
    pub balloon_service: bool,
    /// The speed of the balloon in MiB per second.
    pub balloon_mib_per_s: f64,
    /// The seconds from a start or a reboot until the balloon driver loads and the programs start.
    pub boot_s: f64,
    /// The speed at which a booting guest touches memory, in MiB per second: Windows all of it, then the programs theirs.
    pub touches_mib_per_s: f64,
    /// Whether the guest sends new statistics. If not, the last ones stay.
    pub fresh_statistics: bool,
    /// The contents of the statistics.
    pub statistics: Statistics,
    /// A false memory usage that the kernel reports, in MiB.
    #[serde(rename = "claims_mib")]
    pub reports_mib: Option<f64>,
    /// The swap space of the guest in MiB.
    pub swap_mib: u64,
    /// The number of seconds until a service runs again after the OOM killer ended it.
    pub recovers_from_oom_s: f64,
}

impl GuestSpec {
    /// A guest that brings new vCPUs online by itself, as those of the RHEL family do.
    pub fn with_udev_rule() -> Self {
        Self { onlines_vcpus: true, ..Self::default() }
    }
}

impl Default for GuestSpec {
    /// A stock Debian 13 without faults. Its speeds are estimates for KVM, of which there is no recording.
    fn default() -> Self {
        Self {
            onlines_vcpus: false,
            guest_agent: true,
            releases_vcpus: true,
            vcpu_delay_s: 0.2,
            onlines_memory: true,
            releases_memory: true,
            memory_delay_s: 0.5,
            virtio_mem_driver: true,
            onlines_virtio_mem: false,
            slab_mib: 0,
            crash_kernel_mib: 0,
            balloon_driver: true,
            balloon_service: true,
            balloon_mib_per_s: 1024.0,
            boot_s: 5.0,
            touches_mib_per_s: 1024.0,
            fresh_statistics: true,
            statistics: Statistics::NewQemu,
            reports_mib: None,
            swap_mib: 0,
            recovers_from_oom_s: 10.0,
        }
    }
}

impl GuestSpec {
    /// The recorded guest: Linux 6.12 in software emulation on a busy node.
    pub fn emulated() -> Self {
        Self {
            balloon_mib_per_s: 200.0,
            boot_s: 13.0,
            statistics: Statistics::NewQemuNewKernel,
            ..Self::default()
        }
    }
}

/// The available balloon statistics.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Statistics {
    /// QEMU 10 with a guest kernel that does not report the newer counters. They have the largest number (as recorded).
    NewQemu,
    /// QEMU 10 with a guest kernel that also reports OOM kills, allocation stalls and reclaim.
    NewQemuNewKernel,
    /// QEMU 9 and earlier, without the newer counters.
    OldQemu,
}

/// The behaviour of a VM's QEMU on its QMP socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MonitorState {
    /// QEMU answers normally.
    Answers,
    /// QEMU needs a tenth of a second for the greeting and for each answer, as on an overloaded node.
    Slow,
    /// The socket accepts connections, but QEMU never answers.
    Hangs,
    /// The socket refuses connections, although the process runs.
    Refuses,
    /// Each answer is text that is not JSON.
    Garbage,
    /// Each answer is an error.
    Fails,
    /// The connection closes in the middle of each answer.
    CutOff,
    /// An answer never ends.
    Endless,
}

/// The directory for scenario and control files, relative to the root directory.
pub const STATE_DIR: &str = "var/lib/pve-sim";
