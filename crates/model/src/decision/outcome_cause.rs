//! The cause of an [`Outcome`](crate::Outcome). `display::outcome_cause` contains the sentences.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::{Amount, GuestKind, Mib, NodeName, SizeOption, VmId};

/// The reason why a change was not applied as requested. Each `String` quotes an error of a program or of another crate.
///
/// The JSON form is the sentence, which is read back as [`Self::Text`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(from = "String", into = "String")]
pub enum OutcomeCause {
    /// A person or another program set a size of the guest before the change had finished.
    Edited,
    /// The configuration changed after a command such as `manage` had read it.
    Outdated,
    /// An earlier `pct set` of the agent is still setting the container's memory.
    EarlierCommandRuns,
    /// The method has moved to this position since the decision.
    MovedMeanwhile(Amount),
    /// The guest has needed more memory than the change leaves it, and has got it.
    Overtaken,
    /// The guest has other tags, as after an opt-out, a release or the choice of another profile.
    Retagged,
    /// The agent has got other settings since the decision.
    SettingsChanged,
    /// The decision is too old.
    Expired {
        /// The age that the decision has exceeded.
        seconds: u64,
    },
    /// No slot was free in time.
    NoSlot {
        /// The time for which the agent waited.
        seconds: u64,
    },
    /// This user has paused the cluster.
    ClusterPaused(String),
    /// High availability works on the guest, which has this state.
    HaState(String),
    /// The configuration has this lock.
    Locked(String),
    /// The configuration has changed since the agent read it.
    ConfigChanged,
    /// The configuration has this fault.
    ConfigUnreadable(String),
    /// The shared data belong to an earlier guest with the same number.
    EarlierGuest,
    /// The agent of this other node manages the guest.
    OtherOwner(NodeName),
    /// The configured options were set, but this error kept them out of the baseline.
    NotInBaseline(Box<Self>),
    /// The node is paused.
    Paused,
    /// The agent cannot read this file, which says whether the node is paused.
    PauseUnknown(PathBuf, String),
    NoQuorum,
    /// The configuration of the guest is no longer on this node.
    LeftNode(NodeName),

    /// The value cannot be read back.
    NotReadBack(String),
    /// The value moved only a part of the way.
    Reached {
        /// The value that was read back.
        reached: Amount,
        /// The requested value.
        wanted: Amount,
    },
    /// The balloon is still on its way.
    StillMoving {
        /// The value that was read back.
        reached: Amount,
    },
    /// QEMU has the new target of the balloon, and the guest has not followed it.
    TargetIgnored,
    /// The same, but the guest has stopped sending statistics too, as during its reboot.
    GuestSilent,
    /// The guest cannot unplug this much memory now.
    StaysPlugged(Mib),
    /// The command for this kind of guest reported success, and the value did not move.
    NoEffect(GuestKind),
    /// The command did not finish, for this cause, and can still have an effect.
    Unfinished(Box<Self>),
    /// Proxmox VE keeps the value for the next power cycle.
    WaitsForPowerCycle,
    /// The option already has a value that waits for a power cycle.
    OtherValuePending,
    /// The agent reverted the pending value.
    Reverted,
    /// The agent wrote the vCPUs or MiB that only QEMU had into the configuration.
    Recorded(SizeOption, u64),
    /// This command stored the balloon size or the CPU limit that only the running VM had.
    RecordedBy(String),
    /// The agent could not write the size that only QEMU has; with the reason.
    NotRecorded(Box<Self>),
    /// A second reading of QEMU did not show the size of the first one.
    SizeUnconfirmed,
    /// The agent cannot lock this file, for this cause.
    NotLocked(PathBuf, Box<Self>),
    /// Another command holds the lock file of the guest.
    LockInUse,
    /// This command succeeded and left the configuration as it was.
    CommandWithoutEffect(String),
    /// An access to /etc/pve exceeded its time limit.
    EtcPveSilent {
        /// The time limit.
        seconds: u64,
    },
    /// An access to /etc/pve ended without a result.
    EtcPveFailed,
    /// A read of the guest's files in /proc or /sys/fs/cgroup exceeded its time limit.
    ProcessFilesSilent,
    /// With the change and its pending values, the VM would not start; with the reason.
    WouldNotStart(String),
    /// The command that reverts the pending value failed.
    RevertFailed(PendingOption, String),
    /// The command that reverts the pending value did not start, for this cause.
    RevertNotStarted(PendingOption, Box<Self>),

    ProcessEnded,
    /// The configuration and QEMU have different DIMMs.
    #[serde(rename = "ModulesDiffer")]
    DimmsDiffer {
        /// The memory in the configuration.
        configured: Mib,
        /// The memory in QEMU.
        plugged: Mib,
    },
    /// The guest does not use all vCPUs.
    VcpusOffline {
        /// The vCPUs in QEMU.
        plugged: u32,
        /// The vCPUs that the guest uses.
        running: u32,
    },
    /// The guest has not brought all new memory online.
    MemoryOffline {
        /// The new memory.
        plugged: Mib,
        /// The part that is online.
        online: Mib,
    },
    /// QEMU has the new value. The reaction of the guest is unknown, for this cause.
    UseUnknown(Box<Self>),
    NoVcpuThreads,
    /// The guest does not report its total memory.
    NoTotalMemory,
    /// The guest did not report its memory before the change.
    NoMemoryBefore,
    /// The balloon and the statistics of the guest did not settle.
    Unsettled,

    ContainerStopped,
    /// The kernel has the new value of the container, and the configuration does not.
    OnlyInKernel,
    /// `pct` reported success, and did not write the configuration.
    IgnoredByPct,
    /// `pct` reported success, and the container has kept its CPUs.
    CpusNotMoved,
    /// The kernel keeps this memory limit.
    LimitKept(Mib),
    /// The agent cannot write its note about a lowered soft limit to this directory.
    NoteNotWritten(PathBuf, String),
    /// The agent cannot set the soft memory limit.
    SoftLimitNotSet(String),
    /// The agent cannot set the hard memory limit.
    LimitNotSet(String),
    /// The agent cannot watch the container after a shrink, for this cause.
    NotWatched(Box<Self>),
    /// The container uses this much memory, which is too much for the new limit.
    MemoryInUse(Mib),
    /// The container needs this much memory, which is more than the new limit.
    MemoryNeeded(Mib),
    /// The kernel killed a process of the container.
    ProcessKilled,
    /// Processes of the container waited for memory.
    Stalled,
    /// Processes of the container read dropped file cache again.
    CacheReadAgain,
    /// The kernel rejected the previous memory limit.
    PreviousLimitRejected(String),
    /// The configuration of the container did not get its previous memory back.
    NotRestored {
        vm: VmId,
        /// The previous memory.
        memory: Mib,
        /// The failure of `pct`.
        why: Box<Self>,
    },

    /// An observation, and the error of the command.
    WithError(Box<Self>, Box<Self>),
    /// A cause, and the result of the agent's reaction to it.
    FollowedBy(Box<Self>, Box<Self>),
    /// An error from outside, or a sentence that was read from JSON.
    Text(String),
}

/// An option of a guest whose value waits for a power cycle.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PendingOption {
    pub kind: GuestKind,
    pub vm: VmId,
    pub option: &'static str,
}

impl OutcomeCause {
    /// The cause for an `error` from outside.
    pub fn from_error(error: impl std::error::Error) -> Self {
        Self::Text(error.to_string())
    }

    pub fn followed_by(self, next: Self) -> Self {
        Self::FollowedBy(Box::new(self), Box::new(next))
    }
}

impl From<String> for OutcomeCause {
    fn from(text: String) -> Self {
        Self::Text(text)
    }
}

impl From<OutcomeCause> for String {
    fn from(cause: OutcomeCause) -> Self {
        cause.to_string()
    }
}
