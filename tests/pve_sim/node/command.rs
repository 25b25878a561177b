//! The commands with which a test controls a running node.
//!
//! These types are plain data. They must not depend on the model, because the tests also create them.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::scenario::{GuestSpec, Load, MonitorState, OtherSpec};

/// A command to a running node. Each is a file `<anything>.json` in `var/lib/pve-sim/control/`. The node removes the
/// file after it has carried out the command, or renames it to `<anything>.rejected` and writes the reason into it.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(tag = "do", rename_all = "snake_case", deny_unknown_fields)]
pub enum Command {
    /// Changes the load of a guest. The time of its curves starts again.
    Load {
        /// VMID.
        vm: u32,
        /// The new load.
        load: Load,
    },
    /// Changes the behaviour of a guest.
    Guest {
        /// VMID.
        vm: u32,
        /// The new behaviour.
        guest: GuestSpec,
    },
    /// Changes the behaviour of a QEMU monitor.
    Monitor {
        /// VMID.
        vm: u32,
        /// The new behaviour.
        state: MonitorState,
    },
    /// Starts QEMU with the active part of the VM's configuration file.
    Start {
        /// VMID.
        vm: u32,
    },
    /// Starts QEMU as the target of a live migration.
    Receive {
        /// VMID.
        vm: u32,
    },
    /// Ends QEMU, as after a shutdown or a crash, which look the same from outside.
    Stop {
        /// VMID.
        vm: u32,
    },
    /// Pauses the guest (`qm suspend`).
    Pause {
        /// VMID.
        vm: u32,
    },
    /// Resumes the guest.
    Resume {
        /// VMID.
        vm: u32,
    },
    /// Sets whether the cluster has quorum. Without quorum, /etc/pve is not writable.
    Quorum {
        /// Whether the cluster has quorum.
        quorate: bool,
    },
    /// Sets whether /etc/pve is writable, independently of the quorum.
    Writable {
        /// Whether /etc/pve is writable.
        writable: bool,
    },
    /// From now on, the node does not replace these files, so that a test can damage them. It replaces all others.
    LeaveAlone {
        /// Paths relative to the root directory.
        files: Vec<PathBuf>,
    },
    /// Changes the state of another node.
    Other {
        /// The name of the node.
        node: String,
        /// The new state.
        is: OtherSpec,
    },
    /// Sets the clock of the node, as QEMU reads it.
    Clock {
        /// The difference to the real time, in seconds.
        ahead_s: i64,
    },
    /// Changes the usage of the node without guests.
    Base {
        /// The CPU usage in cores.
        cpu: f64,
        /// The memory usage in MiB.
        memory_mib: u64,
    },
}
