//! The details of a [`Reason`](crate::Reason). `display::cause` contains their texts.
//!
//! The variant `Text` of an enum is a bare string in JSON. It also takes the sentences in files of earlier versions.

use serde::{Deserialize, Serialize};

use crate::{Amount, CapabilityCause, Method, Mib, Reason};

/// The limit that makes a scale-up smaller than wanted.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum GrowthLimit {
    /// The maximum of the admin.
    Maximum(Amount),
    /// The ceiling in QEMU.
    Ceiling(Amount),
    /// The memory that the guest can count on, which limits its vCPUs.
    Memory(Amount),
    /// The free capacity of the node.
    Node,
    /// The limit as an earlier version stored it.
    #[serde(untagged)]
    Text(String),
}

/// What limits the memory that a guest can count on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum MemoryLimit {
    /// Its maximum, or the size up to which it can grow while it runs.
    Guest,
    /// The memory that the node can spare.
    Node,
}

/// The reason why the agent reclaims memory or vCPUs from a VM.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ReclaimCause {
    /// The node has little available memory.
    Buffer,
    /// A VM starts or migrates in, or an admin has run `make-room`.
    Start,
    /// The node had no memory for the scale-up of another guest.
    Growth,
    /// The node swaps or stalls.
    Swapping,
    /// Another VM has far less memory than its priority entitles it to, or too little page cache.
    FairShare,
    /// The ZFS ARC is nearly at its minimum.
    Arc,
    /// pvestatd would shrink a VM that did not opt in.
    AutoBallooning,
    /// The node would use more than the `host.max_memory` that the admin has written.
    MaxMemory,
    /// `host.cpu_overcommit` has refused vCPUs to another VM.
    CpuOvercommit,
    /// The agent is paused, and the node needs memory that a guest has above its configured size.
    Pause,
}

/// The way in which a policy program fails to answer.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum NoAnswer {
    /// The program has never answered.
    NotYet,
    /// The last answer is too old.
    Silent {
        /// The age of the answer.
        seconds: u64,
    },
    /// The error of the program. The text continues a sentence that begins with the program.
    #[serde(untagged)]
    Text(String),
}

/// The period of a cap on changes, or of a budget.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Per {
    Hour,
    Day,
    Month,
}

/// The unit of a budget.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub enum BudgetUnit {
    /// The unit for CPU.
    #[serde(rename = "core-hour")]
    CoreHour,
    /// The unit for memory.
    #[serde(rename = "GiB-hour")]
    GibHour,
}

/// A value that a decision needs and does not have. Each `String` is the error of the reader.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Missing {
    /// The last reading is too old.
    Stale {
        /// The age of the reading.
        seconds: u64,
    },
    /// The guest does not report its page cache.
    PageCache,
    /// The guest has not reported whether its DIMMs are online.
    #[serde(rename = "online_modules")]
    OnlineDimms,
    /// The memory that the VM occupies on the node.
    Occupied(String),
    /// The free memory of the NUMA nodes to which the VM is bound.
    MemoryNodes(String),
    /// The CPU usage of the node.
    NodeCpu(String),
    /// The available memory of the node.
    NodeMemory(String),
    /// The allocation of the VMs that are not managed.
    Unselected(String),
    /// The free resources of the other nodes.
    OtherNodes(String),
    /// The quorum of the cluster.
    Quorum(String),
    /// A reading of the guest; the error names the value.
    #[serde(untagged)]
    Text(String),
}

/// The obstacle that keeps a method from moving.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "LeverObstacle")]
pub enum MethodObstacle {
    /// The guest does not have this method.
    Absent(Method),
    /// `memory.method` names a method of VMs, and the guest is a container.
    MethodOfVms,
    /// The guest cannot use more CPUs than this CPU limit.
    Cpulimit(Amount),
    /// `memory.unplug` is off.
    UnplugOff,
    /// The guest does not release vCPUs.
    KeepsVcpus,
    /// The guest would not bring an unplugged vCPU online again.
    OfflineVcpus,
    /// The guest does not release DIMMs.
    #[serde(rename = "keeps_modules")]
    KeepsDimms,
    /// The guest has not brought this much of its plugged memory online.
    Offline(Mib),
    /// The balloon has `shares: 0`, so it gives memory back in place of the DIMMs.
    OwnedBalloon,
    /// The method belongs to the method that the guest had before, so it only grows.
    PreviousMethod,
    /// Another DIMM would exceed the maximum, together with the memory in the balloon.
    MemoryInBalloon,
    /// Fewer DIMMs would be less than this `balloon`, the minimum of auto-ballooning.
    BalloonMinimum(Mib),
    /// This `memory` waits for a power cycle, and limits the balloon.
    PendingMemory(Mib),
    /// `balloon` equals `memory`, and the agent cannot delete it because another value waits for a power cycle.
    PendingBalloon,
    /// The obstacle that the reader of the guest found, as in its [`Capability`](crate::Capability).
    #[serde(untagged)]
    Incapable(CapabilityCause),
}

impl From<MethodObstacle> for Reason {
    fn from(why: MethodObstacle) -> Self {
        Self::NoMethod { why }
    }
}

/// The setting that allows only one size.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum FixedBy {
    /// `cpu.method` is off.
    CpuOff,
    /// `memory.method` is off.
    MemoryOff,
    /// A limit looks like a percentage without its sign.
    AmbiguousLimit,
    /// The VM has one core, and its maximum is one core.
    OneCore,
    /// The setting as an earlier version stored it.
    #[serde(untagged)]
    Text(String),
}

/// The missing part of the handover of a guest to this agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "HandOverGap")]
pub enum HandOverObstacle {
    /// The agent has not read the shared data of the guest.
    NotRead,
    /// The agent is reading the shared data of the guest.
    BeingRead,
    /// The agent has not stored the last change of the guest.
    NotStored,
    /// A change that began before the agent started still runs.
    EarlierChange,
    /// The error of an access to the shared data.
    #[serde(untagged)]
    Text(String),
}
