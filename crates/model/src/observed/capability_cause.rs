//! The reasons why a guest cannot use a method. `display` has their sentences.

use serde::{Deserialize, Serialize};

use crate::Mib;

/// The reason why a method of a guest does not move.
///
/// The JSON form is the sentence, which is read back as [`Self::Text`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(from = "String", into = "String")]
pub enum CapabilityCause {
    NotRunning,
    /// The agent has not read the container.
    NotRead,
    /// Containers do not have the method.
    OnlyForVms,
    VcpusNeedX86,
    /// `hotplug` lacks `cpu`.
    NoCpuHotplug,
    /// The ceiling is one vCPU.
    OneCore,
    /// The configuration has `balloon: 0`.
    BalloonOff,
    /// The running QEMU has no balloon.
    NoBalloonDevice,
    /// The balloon driver has never sent statistics.
    NoDriver,
    /// The statistics of the balloon driver lack the memory.
    NoMemoryStatistics,
    /// Windows sends no statistics. They come from a service, not from the driver (virtio-win: Balloon/sys/queue.c:
    /// BalloonIoWrite).
    NoBalloonService,
    HugePages,
    /// The VM has a device of the node.
    Passthrough,
    /// The option `args` pins the memory.
    PinnedByArgs,
    Encrypted,
    /// The VM has a shared directory.
    Virtiofs,
    /// The VM has its own NUMA topology.
    CustomNuma,
    /// The architecture has no memory hotplug.
    #[serde(rename = "ModulesNeedX86")]
    DimmsNeedX86,
    /// `hotplug` lacks `memory`.
    NoMemoryHotplug,
    /// `hotplug` got `memory` after the start of QEMU.
    StartedWithoutSlots,
    /// An option of the VM does not go with its virtio-mem device.
    VirtioMemConflict,
    DriverSilent {
        /// The age of the last statistics.
        seconds: u64,
    },
    /// The configuration and QEMU disagree about the vCPUs.
    VcpusDiffer {
        /// The number in the configuration.
        configured: u32,
        /// The number in QEMU.
        plugged: u32,
    },
    /// The configuration and QEMU disagree about the memory.
    MemoryDiffers {
        /// The size in the configuration.
        configured: Mib,
        /// The size in QEMU.
        plugged: Mib,
    },
    /// An `lxc.cgroup2` line competes with the option of Proxmox VE.
    RawLimit {
        /// The key of the line.
        line: String,
    },
    /// The error of a reading, or a sentence that was read from JSON.
    Text(String),
}

impl From<String> for CapabilityCause {
    fn from(text: String) -> Self {
        Self::Text(text)
    }
}

impl From<&str> for CapabilityCause {
    fn from(text: &str) -> Self {
        Self::Text(text.to_owned())
    }
}

impl From<CapabilityCause> for String {
    fn from(cause: CapabilityCause) -> Self {
        cause.to_string()
    }
}
