//! The kinds of failures. Each loss has the first cause in its list that applies, so the order of a list is part of its meaning.

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// The OOM killer of the host ends a QEMU, or a process in a container.
    HostKill(HostCause),
    /// The OOM killer of a guest ends a process.
    GuestKill(GuestCause),
    StartRefused,
    /// The three breaches of the guarantee for ordinary days: see `guarantee`. Each loss also counts with its own kind.
    NodeKillsGuest,
    LossWithinSize,
    LossOfUsedMemory,
    /// The configured sizes fit, and the host kills a guest that has not grown. The loss also counts with its own kind.
    WrongVictim,
    /// The configured sizes fit, and the day without the agent lacks this loss. The loss also counts with its own kind.
    LossOnlyWithAgent,
    /// Such a loss hits a guest without a range that needs no more than its configured size.
    KillWithoutRange,
    /// The same in a VM that pvestatd has shrunk although no guest has grown. pvestatd's choice among its VMs depends on their past, so it
    /// differs between the two runs.
    KillByPvestatdAlone,
    /// The same if no decision of this node's agent can prevent the loss: see `Judge::is_beyond_agent`. It is bounded too.
    KillBeyondAgent,
    /// A guest that only a pattern selects can use more CPU than the admin has given it.
    CapLifted,
    /// The day has more host kills than without the agent, or as many and more other losses.
    WorseDay,
    /// A scale-up follows a shrink at once.
    OwnShrink,
    ShrinksAndGrows,
    GrowsWithoutNeed,
    /// A guest grows beyond its configured size for a page cache, although it has not been reading for a minute.
    GrowsWithoutReads,
    /// A command commits more memory than the node has.
    CommandOvercommits,
    /// The memory of a VM is not free at its start after `make-room`, although managed VMs have it idle.
    MakeRoomInVain,
    /// A guest that has opted out stays below its configured size, although the agent runs and the node has the memory.
    OptedOutStaysReduced,
    /// With `prepare: true`, the next start would give a VM less memory than the admin has set, although the agent could correct that.
    EditNotFollowed,
    /// With `prepare: true`, the next start would give a VM more memory or vCPUs than the admin has set and than a scale-up explains.
    SizeTooLarge,
    /// An edit has lowered the balloon of a running guest below its need, and the guest has lost a process although the agent could act.
    /// The loss also counts with its own kind.
    EditSqueezes,
    /// Proxmox VE refuses the Revert of a pending row because of the agent's values.
    RevertRefused,
    /// A VM that has never opted in was changed, because it looks like a prepared one.
    SiblingChanged,
    /// A guest that leaves new vCPUs offline runs on fewer than it was created or configured with, beyond the one that the agent's test may cost.
    VcpusLost,
    FileNotRestored,
    GuestNotRestored,
    /// The admin has set a size that the agent had written that day. That looks like a tool which puts a saved value back, so the
    /// earlier configured size stays.
    EditToAgentsSize,
    /// A VM keeps its earlier size until its next power cycle: the node lacked the memory for `rightsize --undo`.
    AwaitsPowerCycle,
    /// A guest keeps the memory above its configured size that it has taken by `deflate-on-oom`.
    KeepsDeflatedMemory,
    /// A guest keeps more than its configured size in another way.
    GuestKeepsMore,
    /// A release waits although the configured sizes fit.
    ReleaseWaits,
    /// A release waits although its guest is stopped.
    ReleaseNeverEnds,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum HostCause {
    /// The agent is stopped or paused, or was until a moment ago.
    AgentAbsent,
    /// The admin has released all running VMs, so the node is as without the agent.
    NothingManaged,
    /// The programs of the guests alone need more than the node has.
    NeedsExceedNode,
    /// A VM has taken memory out of its balloon by `deflate-on-oom`.
    DeflateOnOom,
    /// The configured sizes fit, and a guest has more than its own.
    GrownGuest,
    /// A lack of quorum, frozen HA, a slow or failing `qm`, or an overloaded node keeps the agent from reclaiming in time.
    ReclaimHindered,
    /// A VM has just started, after `make-room`.
    StartAfterMakeRoom,
    /// Windows writes to all its memory while it boots.
    WindowsBoots,
    /// A command has just given a guest more memory.
    AfterCommand,
    /// The guests start after a boot of the node.
    NodeBoots,
    /// A guest has just started, rebooted, failed over or migrated in.
    Arrival,
    /// A program allocates memory.
    ProgramRises,
    /// Page caches grow.
    CachesGrow,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum GuestCause {
    /// The guest needs more than its configured size.
    AboveConfiguredSize,
    /// The guest has DIMMs that it leaves offline.
    OfflineDimms,
    /// pvestatd moves the balloon, and no agent manages the VM.
    AutoBallooning,
    /// The guest has not opted in, and has less than its configured size for another reason.
    Unmanaged,
    /// The agent has stopped for a shutdown of the node, while the guest still works.
    NodeShutdown,
    AgentStopped,
    Paused,
    /// The guest migrates away.
    Migration,
    /// The guest needs more than the smaller size that waits for its power cycle.
    PendingSmallerMemory,
    /// The guest dies without a rise: its programs do not fit into the size that it was given.
    TooSmallAtRest,
    /// The node is at its reserve, and another guest has more than its configured size.
    GrownNeighbour,
    /// The node is at its reserve, so it has nothing to return.
    NodeAtReserve,
    /// The guest is a container below its configured size.
    ReducedContainer,
    /// A rise above 200 MiB a second.
    FastRise,
    /// A rise above 50 MiB a second.
    ModerateRise,
    /// A slow rise during a backup of the guest, or while the agent cannot use `qm`.
    SlowRiseInTrouble,
    SlowRise,
}

impl Kind {
    /// Whether a guest has lost a process, or has not started.
    pub fn is_loss(self) -> bool {
        matches!(self, Self::HostKill(_) | Self::GuestKill(_) | Self::StartRefused)
    }

    /// Whether no day may have this failure.
    pub fn is_forbidden(self) -> bool {
        match self {
            Self::StartRefused
            | Self::NodeKillsGuest
            | Self::LossWithinSize
            | Self::LossOfUsedMemory
            | Self::WrongVictim
            | Self::KillWithoutRange
            | Self::CapLifted
            | Self::GrowsWithoutReads
            | Self::CommandOvercommits
            | Self::ReleaseWaits
            | Self::ReleaseNeverEnds
            | Self::OptedOutStaysReduced
            | Self::EditNotFollowed
            | Self::SizeTooLarge
            | Self::EditSqueezes
            | Self::RevertRefused
            | Self::SiblingChanged
            | Self::VcpusLost
            | Self::FileNotRestored
            | Self::GuestNotRestored
            | Self::KeepsDeflatedMemory
            | Self::GuestKeepsMore => true,
            Self::HostKill(_)
            | Self::GuestKill(_)
            | Self::LossOnlyWithAgent
            | Self::KillByPvestatdAlone
            | Self::KillBeyondAgent
            | Self::WorseDay
            | Self::OwnShrink
            | Self::ShrinksAndGrows
            | Self::GrowsWithoutNeed
            | Self::MakeRoomInVain
            | Self::EditToAgentsSize
            | Self::AwaitsPowerCycle => false,
        }
    }

    pub fn is_host_kill(self) -> bool {
        matches!(self, Self::HostKill(_))
    }

    pub fn is_guest_kill(self) -> bool {
        matches!(self, Self::GuestKill(_))
    }
}
