//! The memory that the agent takes from a running guest and gives to it without `qm` or `pct`.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Amount, Change, Method, Mib, Reason, VirtioMemStep, VmId};

/// The balloons of the node's VMs and the memory limits of its containers at one tick.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct LiveSizes {
    /// The guests below their configured size, each with the position of its balloon or memory limit at that size.
    pub configured: BTreeMap<VmId, Mib>,
    /// The target of each running guest.
    pub targets: BTreeMap<VmId, MemoryTarget>,
    /// The present size of each balloon that is still on its way to the target from which a scale-up starts.
    pub moving: BTreeMap<VmId, Mib>,
}

/// The work of one tick beside its changes, which keeps files, balloons and devices in line with the sizes.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Upkeep {
    /// The values that the configuration files lack, and can get now.
    pub file_updates: Vec<(VmId, FileUpdate)>,
    /// The balloons that would take memory which the guest has come to need, each with the size that it keeps.
    pub outdated_shrinks: Vec<LiveSize>,
    /// The tests and repairs of virtio-mem devices.
    pub virtio_mem: Vec<(VmId, VirtioMemStep)>,
}

/// What protects the configured sizes while the agent cannot act.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Safeguards {
    /// For each running guest of a known size, whether the OOM killer of the node is to end it before the others.
    pub killed_first: BTreeMap<VmId, bool>,
    /// The changes that take back unused growth, and return as much reclaimed memory as the node has, if the agent stops now.
    pub at_stop: Vec<Change>,
    /// The VMs that get their `balloon` back at a stop or a pause, because their node depends on auto-ballooning without the agent.
    pub needs_auto_ballooning: Vec<VmId>,
}

/// A size that the agent sets through QEMU's monitor or in a control group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LiveSize {
    pub vm: VmId,
    /// The balloon of a VM, or the memory limit of a container.
    pub method: Method,
    /// The position of the method.
    pub size: Mib,
    /// Whether the size is meant to last, unlike that of reclaimed memory. The file gets such a size, but never plugged memory.
    pub is_lasting: bool,
    /// For a scale-up, the size of a balloon that had not reached its last target at the decision.
    pub moving_at: Option<Mib>,
}

/// The target of a VM's balloon, or the memory limit of a container.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct MemoryTarget {
    pub size: Mib,
    pub set_by: SetBy,
    /// The reason of the agent's last change that led away from the configured size.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<Reason>,
    /// Whether the guest's configuration file has yet to get the size.
    pub awaits_file: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum SetBy {
    /// Proxmox VE, from the configuration file: at a start, or for an edit.
    File,
    Agent,
    /// pvestatd.
    AutoBallooning,
    /// Another program, or an agent whose state is lost.
    Unknown,
}

/// A write to a configuration file that leaves the running guest its size.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileUpdate {
    /// The file gets the lasting size that the guest already has.
    Size(Method, Mib),
    /// `shares: 0` keeps pvestatd from raising a balloon that the agent has set.
    StopAutoBallooning,
    /// The same for a VM with a minimum, which loses its `balloon` instead. With `shares: 0`, a copy of the VM would boot with that
    /// minimum, and stay there on a node without the agent.
    DeleteMinimum,
    /// The configured `balloon` replaces one of the agent that is not meant to last.
    RestoreBalloon,
    /// A stopped VM gets its configured `vcpus` back, because programs count the CPUs once, at their start.
    RestoreVcpus,
    /// `vcpus` follows the slots that are occupied in QEMU, after a kill of the agent or an edit.
    FollowVcpus,
}

impl FileUpdate {
    /// Whether the update takes the balloon away from pvestatd, which cannot wait for a running change.
    pub fn ends_auto_ballooning(self) -> bool {
        matches!(self, Self::StopAutoBallooning | Self::DeleteMinimum)
    }
}

impl LiveSizes {
    /// The size that `change` sets without a command: each move of a balloon, and each scale-up of a container's memory.
    /// The shrink of a container is watched, and needs `pct`.
    pub fn live_size(&self, change: &Change) -> Option<LiveSize> {
        let (Method::Balloon | Method::VirtioMem | Method::Limit) = change.method else {
            return None;
        };
        let Amount::Memory(size) = change.to else { return None };
        let Change { vm, method, .. } = *change;
        let is_lasting = if change.grows() {
            self.configured.get(&vm).is_none_or(|configured| size > *configured)
        } else {
            !matches!(change.reason, Reason::ReclaimedForNode { .. })
        };
        (change.grows() || method.moves_balloon()).then_some(LiveSize {
            vm,
            method,
            size,
            is_lasting,
            moving_at: if change.grows() { self.moving.get(&vm).copied() } else { None },
        })
    }
}
