//! What `prepare` gives a guest, and what its undo takes back.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Cores, GuestKind, GuestReach, Mib, Setting, Span, Start, VirtioMemChange, VmId};

/// The words in `args` that turn `deflate-on-oom` on.
pub const DEFLATION_ARGUMENT: &str = "-global virtio-balloon-pci.deflate-on-oom=on";

/// For this many MiB of its ceiling, Linux loses one MiB of available memory: it keeps 64 bytes and some tables for each
/// page, and reserves a 256th in its lower zones.
pub const CEILING_PER_OVERHEAD: u64 = 44;

/// The admin's values that `prepare` has replaced with a balloon or a CPU limit. The minimums follow from these.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct BeforePrepare {
    /// `memory`, `balloon` and `shares`; `None` if the balloon is the admin's.
    pub memory: Option<(Mib, Option<Mib>, Option<u32>)>,
    /// The number of vCPUs and the CPU limit; `None` unless `prepare` has put more vCPUs behind a CPU limit.
    pub cpu: Option<(u32, Option<Cores>)>,
    /// Whether `shares: 0` is that of `prepare`, also if the admin has edited `balloon` since.
    pub has_set_shares: bool,
    /// Whether `prepare` has added cores.
    pub has_added_cores: bool,
}

/// The settings with which a VM can get more resources.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Prepared {
    pub vmid: VmId,
    /// The settings.
    pub set: Vec<Setting>,
    /// The purpose of each setting, in the same order.
    #[serde(default)]
    pub reasons: Vec<String>,
    /// The reasons why further settings are not advised, one sentence each.
    #[serde(default)]
    pub not_advised: Vec<String>,
    /// The effects that are unknown until they are tried, one sentence each.
    #[serde(default)]
    pub not_known: Vec<String>,
    /// The disadvantages of the settings, one sentence each.
    #[serde(default)]
    pub costs: Vec<String>,
    /// How the guest comes to use added CPU, and what it needs for that, one sentence each.
    #[serde(default)]
    pub notes: Vec<String>,
    /// What is wrong with the next start of the VM, one sentence each.
    #[serde(default)]
    pub warnings: Vec<String>,
    /// Whether the VM starts without the settings.
    #[serde(default)]
    pub start: Start,
    /// The command line that makes the settings.
    pub command: Option<String>,
    /// Whether the agent made the settings.
    pub done: bool,
    /// The options that wait for a power cycle.
    pub pending: Vec<String>,
    #[serde(default)]
    pub kind: GuestKind,
    /// How far the prepared guest can grow.
    #[serde(default)]
    pub growth: GrowthRange,
    /// The same beside the maximums, and beside what the guest can reach now.
    #[serde(default)]
    pub reach: GuestReach,
    /// The state of `deflate-on-oom`. It is never part of `set` or `command`, since `args` can hold secrets.
    #[serde(default)]
    pub deflate_on_oom: DeflateOnOom,
    /// The change of the virtio-mem device in `args`, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub virtio_mem: Option<VirtioMemChange>,
    /// The number of slots for vCPUs that the VM gets in `args`, if they change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vcpu_slots: Option<u32>,
    /// The lines for Terraform.
    #[serde(default)]
    pub terraform: TerraformLines,
    /// The result of an undo.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undone: Option<Undone>,
}

impl Prepared {
    /// Whether the command has, or had, anything to set.
    pub fn has_changes(&self) -> bool {
        !self.set.is_empty() || self.changes_args()
    }

    pub fn changes_args(&self) -> bool {
        self.deflate_on_oom == DeflateOnOom::Added
            || self.virtio_mem.is_some()
            || self.vcpu_slots.is_some()
    }
}

/// The ranges from the configured size to the most that the running guest can get once it is prepared.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GrowthRange {
    /// In cores; `None` for a container with all CPUs of its node.
    pub cpu: Option<Span<Cores>>,
    /// In MiB.
    pub memory: Option<Span<Mib>>,
}

/// Whether a guest takes memory out of its balloon before it kills a program.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DeflateOnOom {
    /// The guest cannot have it.
    #[default]
    Unavailable,
    /// `prepare` would add it on request.
    Offered,
    /// This command adds it.
    Added,
    /// The guest has it, at the latest from its next start.
    Present,
}

/// The result of `prepare --undo`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Undone {
    /// The options that get their earlier value back.
    pub restored: Vec<String>,
    /// The options that stay because somebody has changed them since.
    pub kept: Vec<String>,
}

/// The lines with which Terraform leaves a prepared guest alone.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TerraformLines {
    /// Whether a tag or the notes of the guest name Terraform or OpenTofu.
    pub detected: bool,
    /// The lines for the guest's resource, by resource type.
    pub resources: BTreeMap<String, String>,
}
