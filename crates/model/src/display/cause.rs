//! The texts of the details of a [`Reason`](crate::Reason): each is a part of its sentence.

use std::fmt;

use crate::{
    BudgetUnit, FixedBy, GrowthLimit, HandOverObstacle, MethodObstacle, Missing, NoAnswer, Per,
    ReclaimCause,
};

impl fmt::Display for GrowthLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Maximum(max) => write!(f, "the maximum of {max}"),
            Self::Ceiling(ceiling) => write!(f, "the ceiling of {ceiling}"),
            Self::Memory(memory) => write!(f, "the {memory} of memory that it can count on"),
            Self::Node => f.write_str("the node's free capacity"),
            Self::Text(text) => f.write_str(text),
        }
    }
}

impl fmt::Display for ReclaimCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Buffer => "the node is low on memory",
            Self::Start => "a guest is starting or has just started",
            Self::Growth => "another guest waits for memory",
            Self::Swapping => "the node is swapping or under memory pressure",
            Self::FairShare => "another VM has too little page cache or free memory",
            Self::Arc => "the ZFS ARC has little memory left",
            Self::AutoBallooning => "Proxmox VE would shrink an auto-ballooned VM otherwise",
            Self::MaxMemory => "the node is to stay below host.max_memory",
            Self::CpuOvercommit => "another VM waits for vCPUs at host.cpu_overcommit",
            Self::Pause => "the node is low on memory, and growth leaves also during a pause",
        })
    }
}

impl fmt::Display for NoAnswer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotYet => f.write_str("has not answered yet"),
            Self::Silent { seconds } => {
                write!(f, "has answered no question of the last {seconds} s about this resource")
            }
            Self::Text(text) => f.write_str(text),
        }
    }
}

impl fmt::Display for Per {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Hour => "hour",
            Self::Day => "day",
            Self::Month => "month",
        })
    }
}

impl fmt::Display for BudgetUnit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::CoreHour => "core-hour",
            Self::GibHour => "GiB-hour",
        })
    }
}

impl fmt::Display for Missing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Stale { seconds } => write!(f, "the last value is {seconds} s old"),
            Self::PageCache => {
                f.write_str("the guest does not report how much of its memory is page cache")
            }
            Self::OnlineDimms => {
                f.write_str("the guest has not reported yet whether it uses its DIMMs")
            }
            Self::Occupied(why) => write!(f, "the memory that the guest occupies: {why}"),
            Self::MemoryNodes(why) => write!(f, "the NUMA nodes to which the VM is bound: {why}"),
            Self::NodeCpu(why) => write!(f, "the node's CPU usage: {why}"),
            Self::NodeMemory(why) => write!(f, "the node's memory: {why}"),
            Self::Unselected(why) => {
                write!(f, "the allocation of the VMs that are not managed: {why}")
            }
            Self::OtherNodes(why) => write!(f, "the free resources of the other nodes: {why}"),
            Self::Quorum(why) => write!(f, "quorum: {why}"),
            Self::Text(text) => f.write_str(text),
        }
    }
}

impl fmt::Display for MethodObstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Absent(method) => write!(f, "the guest has no {}", method.label()),
            Self::MethodOfVms => f.write_str(
                "a container has neither balloon nor DIMMs; memory.method: auto changes its memory limit",
            ),
            Self::Cpulimit(limit) => write!(f, "the guest's cpulimit allows no more than {limit}"),
            Self::UnplugOff => {
                f.write_str("memory.unplug is off: DIMMs are plugged, not unplugged")
            }
            Self::OfflineVcpus => f.write_str("the guest leaves new vCPUs offline, so it keeps its configured ones"),
            Self::KeepsVcpus => f.write_str("the guest does not release vCPUs"),
            Self::KeepsDimms => f.write_str("the guest does not release DIMMs"),
            Self::Offline(offline) => {
                write!(f, "the guest has not brought {offline} of its plugged memory online")
            }
            Self::MemoryInBalloon => f.write_str(
                "another DIMM would exceed the maximum, together with the memory in the balloon; \
                 with memory.method: auto, the agent uses ballooning too",
            ),
            Self::BalloonMinimum(least) => write!(f, "the VM keeps its DIMMs, because its option `balloon` sets a minimum of {least}"),
            Self::PendingMemory(pending) => write!(f, "a `memory` of {pending} waits for a power cycle, and Proxmox VE refuses a larger balloon"),
            Self::PendingBalloon => f.write_str(
                "a new `balloon` waits for a power cycle; until then, the present `balloon` keeps all DIMMs plugged",
            ),
            Self::PreviousMethod => f.write_str(
                "a limit from the previous method still applies, and the agent can only raise it; release the guest and manage it again",
            ),
            Self::OwnedBalloon => f.write_str(
                "the VM shrinks by its balloon instead, which the agent or an admin controls (shares: 0)",
            ),
            Self::Incapable(cause) => cause.fmt(f),
        }
    }
}

impl fmt::Display for FixedBy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::CpuOff => "cpu.method is off",
            Self::MemoryOff => "memory.method is off",
            Self::AmbiguousLimit => "a limit looks like a percentage without its sign",
            Self::OneCore => "the VM has one core",
            Self::Text(text) => text,
        })
    }
}

impl fmt::Display for HandOverObstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NotRead => "the guest's shared data were not read yet",
            Self::BeingRead => "the guest's shared data are being read",
            Self::NotStored => "the guest's last change is not stored yet",
            Self::EarlierChange => {
                "a change that began before the agent started is still in progress"
            }
            Self::Text(text) => text,
        })
    }
}
