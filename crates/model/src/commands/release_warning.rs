//! The result of a release, and its parts that an admin must finish or check.

use std::ops::Range;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::{GuestKind, Mib, OutcomeCause, Undone, VmId};

/// A finished release.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct Released {
    pub vmid: VmId,
    #[serde(default)]
    pub kind: GuestKind,
    /// The commands that restore the configured options, in order.
    pub commands: Vec<String>,
    /// The tags that were removed, because each of them opts the guest in.
    #[serde(default)]
    pub removed_tags: Vec<String>,
    /// Whether `select.vms` has the guest. It stays released all the same, until `manage`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub listed: bool,
    /// The options that keep the value of `prepare`; `prepare --undo` takes them back.
    #[serde(default)]
    pub prepared: Vec<String>,
    /// The risks of the preparation that stays, one sentence each.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
    /// The result of `--undo-prepare`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undone: Option<Undone>,
    /// The settings that are not restored, or that wait for a power cycle, one sentence each.
    pub attention: Vec<String>,
}

impl Released {
    pub fn unchanged(vmid: VmId, kind: GuestKind) -> Self {
        Self {
            vmid,
            kind,
            commands: Vec::new(),
            removed_tags: Vec::new(),
            listed: false,
            prepared: Vec::new(),
            notes: Vec::new(),
            undone: None,
            attention: Vec::new(),
        }
    }

    /// The line that names the removed tags, if there are any.
    pub fn tags_line(&self) -> Option<String> {
        let tags = self.removed_tags.join(", ");
        (!tags.is_empty()).then(|| format!("removed tags: {tags}"))
    }

    /// Adds the sentences of `warnings` to [`Self::attention`].
    pub fn warn(&mut self, warnings: impl IntoIterator<Item = ReleaseWarning>) {
        self.attention.extend(warnings.into_iter().map(|warning| warning.to_string()));
    }
}

/// A warning of a release that has finished. Each `command` is a command line that an admin can run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReleaseWarning {
    /// The guest needs more than the configured balloon.
    BalloonNeeded {
        vm: VmId,
        /// The configured balloon.
        configured: Mib,
        /// The need, including the free memory that prevents memory pressure.
        needs: Mib,
    },
    /// The configured balloon is limited to this memory, which the VM has now.
    BalloonLimited(Mib),
    /// The configured vCPUs are limited to the present topology.
    VcpusLimited {
        /// The configured vCPUs.
        configured: u32,
        /// Sockets × cores.
        most: u32,
    },
    /// The guest was not seen to use the vCPUs that it got back.
    VcpusOffline {
        /// The numbers of these vCPUs.
        plugged: Range<u32>,
        /// What was read back.
        why: OutcomeCause,
    },
    /// A container keeps more memory than its configured size.
    LimitKept {
        vm: VmId,
        /// The kernel's limit; `None` if it is unknown.
        has: Option<Mib>,
        /// The configured memory.
        configured: Mib,
        /// The obstacle.
        why: OutcomeCause,
    },
    /// A running VM keeps the DIMMs that the agent has plugged.
    DimmsKept {
        /// The present memory.
        has: Mib,
        /// The configured memory.
        configured: Mib,
        /// The present need, if it is above the configured memory.
        needs: Option<Mib>,
    },
    /// The configured `balloon` was all memory. With the DIMMs that the VM keeps, that size switches auto-ballooning on.
    AutoBallooning(VmId, Mib),
    /// A running VM has less memory in QEMU than in its configuration.
    DimmsLost {
        /// The memory in QEMU.
        has: Mib,
        /// The memory in the configuration.
        configured: Mib,
    },
    /// A running VM did not get back the DIMMs that the agent has unplugged.
    DimmsMissing {
        /// The configured memory.
        configured: Mib,
        /// The obstacle.
        why: OutcomeCause,
        /// The command for another attempt.
        command: String,
    },
    /// Proxmox VE does not accept a value.
    Refused {
        /// The refused command.
        command: String,
        /// The error text of Proxmox VE.
        why: String,
    },
    /// This option of this VM waits for a power cycle.
    Pending(VmId, String),
    /// The release would wait, for this reason.
    Waits(String),
    /// The preparation stays, for this reason.
    NotUndone(String),
    /// The notes of the guest record larger configured sizes, which this command restores.
    LargerInNotes(String),
    /// The notes of the guest have a line of a later version, with the error of its reader.
    UnknownLine(String),
    /// This configuration file is faulty, so its opt-in tags are unknown.
    FaultyConfiguration(PathBuf),
}
