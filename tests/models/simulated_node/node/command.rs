//! The commands with which a test controls a running node.
//!
//! These types are plain data. They must not depend on the model, because the tests also create them.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::scenario::{GuestSpec, Load, MonitorState, OtherSpec};
pub use crate::ha::HaState;

/// A command to a running node. Each is a file `<anything>.json` in `var/lib/pve-sim/control/`. The node removes the
/// file after it has carried out the command, or renames it to `<anything>.rejected` and writes the reason into it.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(tag = "do", rename_all = "snake_case", deny_unknown_fields)]
#[allow(clippy::large_enum_variant, reason = "one command exists at a time")]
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
    /// Starts QEMU with the active part of the VM's configuration file. The guest boots.
    Start {
        /// VMID.
        vm: u32,
    },
    /// Starts QEMU with the option `-S`. It stays in the state `prelaunch` until [`Command::Resume`] lets the guest boot.
    Prelaunch {
        /// VMID.
        vm: u32,
    },
    /// Locks a VM for a backup. For a stopped VM, also runs the hookscript and starts a QEMU in `prelaunch`, as `vzdump` does.
    BeginBackup {
        /// VMID.
        vm: u32,
    },
    /// Ends the QEMU of a backup if it is still in `prelaunch`, and removes the lock.
    EndBackup {
        /// VMID.
        vm: u32,
    },
    /// Starts QEMU as it is at the end of a live migration. The configuration file must be on this node.
    Receive {
        /// VMID.
        vm: u32,
    },
    /// Reboots a guest from inside. QEMU keeps running.
    Reboot {
        /// VMID.
        vm: u32,
    },
    /// Takes a vCPU offline from inside, as `chcpu -d` does.
    TakeOffline {
        /// VMID.
        vm: u32,
        /// The number of the vCPU.
        vcpu: u32,
    },
    /// Begins the live migration of a VM from the node that has its configuration file: locks the file, runs the hookscript,
    /// and starts the QEMU that receives the memory. The file stays on the other node.
    Incoming {
        /// VMID.
        vm: u32,
        /// The speed of the transfer. A real QEMU waits on the socket `VMID.migrate` instead.
        mib_per_s: f64,
        /// The balloon's target on the other node, if it is not the one in the file.
        #[serde(default)]
        balloon_mib: Option<u64>,
        /// The highest occupied vCPU slot on the other node, counted from one. The VM is lost if its file has fewer vCPUs.
        #[serde(default)]
        last_vcpu: u32,
    },
    /// Ends the transfer, which must be complete: the file moves to this node, and the guest runs here. The lock stays until
    /// `qm unlock`.
    SwitchOver {
        /// VMID.
        vm: u32,
    },
    /// Moves the configuration file of a VM from another node to this one and starts the VM, as high availability does.
    Recover {
        /// VMID.
        vm: u32,
    },
    /// Puts a guest under high availability, or changes its state there. Its node is the one with its configuration file.
    Ha {
        /// VMID.
        vm: u32,
        /// The state.
        state: HaState,
        /// The node to which the guest moves, in the states `migrate` and `relocate`.
        #[serde(default)]
        target: Option<String>,
    },
    /// Ends all guests and commands of the node at once. The agent is not a process of the node, and must be ended before.
    PowerOff,
    /// Boots the node, without guests.
    PowerOn,
    /// Starts the guests that ran before [`Command::PowerOff`] in the order of their VMIDs, as `qm start` does.
    StartAll {
        /// The seconds between the end of a start and the next one. Proxmox VE waits 3.
        apart_s: f64,
    },
    /// Makes each later `qm`, `pct` and `pvesh` slower, as on an overloaded node.
    Overload {
        /// The additional time in real seconds, which the speed factor does not change.
        seconds: f64,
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
