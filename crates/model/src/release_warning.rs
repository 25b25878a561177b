//! The parts of a release that an admin must finish or check.

use std::path::PathBuf;

use super::{Mib, OutcomeCause, VmId};

/// A warning of a release that has finished. Each `command` is a command line that an admin can run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReleaseWarning {
    /// The guest needs more than the owner's balloon.
    BalloonNeeded {
        /// The VM.
        vm: VmId,
        /// The owner's balloon.
        owner: Mib,
        /// The need, including the margin.
        needs: Mib,
    },
    /// The owner's balloon is limited to this memory, which the VM has now.
    BalloonLimited(Mib),
    /// The owner's vCPUs are limited to the present topology.
    VcpusLimited {
        /// The owner's vCPUs.
        owner: u32,
        /// Sockets × cores.
        most: u32,
    },
    /// A container keeps more memory than its owner configured.
    LimitKept {
        /// The container.
        vm: VmId,
        /// The kernel's limit; `None` if it is unknown.
        has: Option<Mib>,
        /// The owner's memory.
        owner: Mib,
        /// The obstacle.
        why: OutcomeCause,
    },
    /// A running VM keeps the modules that the agent has plugged.
    ModulesKept {
        /// The present memory.
        has: Mib,
        /// The owner's memory.
        owner: Mib,
        /// The command that restores the memory of the stopped VM.
        command: String,
    },
    /// The owner's `balloon` was all memory. With the modules that the VM keeps, that size switches auto-ballooning on.
    AutoBallooning(VmId, Mib),
    /// A running VM has less memory in QEMU than in its configuration.
    ModulesLost {
        /// The memory in QEMU.
        has: Mib,
        /// The memory in the configuration.
        configured: Mib,
    },
    /// A running VM did not get back the modules that the agent has unplugged.
    ModulesMissing {
        /// The owner's memory.
        owner: Mib,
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
    /// The notes of the guest record larger sizes of the owner, which this command restores.
    LargerInNotes(String),
    /// The notes of the guest have a line of a later version, with the error of its reader.
    UnknownLine(String),
    /// This configuration file is faulty, so its opt-in tags are unknown.
    FaultyConfiguration(PathBuf),
}
