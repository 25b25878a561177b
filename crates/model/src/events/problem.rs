//! The stable names of problems: `vm-101-cpu-max`, `host-memory`, `quorum`, `notify-chat`.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::failover::FailoverRisk;
use crate::{NodeName, Resource, VmId};

/// A problem with a beginning and an end, each reported by one event. The `Display` form is its name in the history and
/// in the JSON form of events.
#[derive(
    Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, schemars::JsonSchema,
)]
#[serde(from = "String", into = "String")]
pub enum Problem {
    /// The cluster has no quorum, or its file system cannot be read.
    Quorum,
    /// The node has no capacity for more of a resource.
    HostFull(Resource),
    /// A VM needs more than its maximum.
    AtMax(VmId, Resource),
    /// A VM needs more than its ceiling before a power cycle.
    AtCeiling(VmId, Resource),
    /// A VM needs more than another node could give it after a failover.
    NoFailoverFit(VmId, Resource),
    /// A VM needs the size back that the agent took, and does not get it.
    KeptSmall(VmId, Resource),
    /// A resource of a VM cannot be measured or changed.
    Unmeasured(VmId, Resource),
    /// A guest does not bring plugged vCPUs online.
    OfflineVcpus(VmId),
    /// A guest needs more vCPUs, and has too little memory for them.
    VcpusLackMemory(VmId),
    /// A guest reports that its memory is full, but does not grow, because the node does not see that memory in use.
    UnconfirmedNeed(VmId),
    /// A prepared VM is not managed on this node, but would be on another one.
    NotSelected(VmId),
    /// A VM cannot be read, or its settings are invalid.
    Unreadable(VmId),
    /// The policy program of a VM does not answer.
    Program(VmId),
    /// The other nodes cannot take the HA guests of a node.
    Failover(FailoverRisk),
    /// Another node has been offline for longer than a reboot takes.
    NodeOffline(NodeName),
    /// The database of samples cannot be written.
    History,
    /// Proxmox VE does not answer requests for the permissions of API users.
    PveApi,
    /// The agent cannot protect the snapshots of grown VMs.
    SaveGuard,
    /// The file of the pause is not readable, so the agent assumes a pause.
    Pause,
    /// The files that the agents share cannot be updated.
    SharedFiles,
    /// The shared data of a VM cannot be read or written.
    Facts(VmId),
    /// A decided change cannot be made.
    ChangeBlocked(VmId, Resource),
    /// The values of the agent or of `prepare` do not fit the other options of the VM's next start.
    NextStart(VmId),
    /// The node's OOM killer has lately ended this VM, a process in this container, or a process of an unknown VM.
    Killed(Option<VmId>),
    /// A managed guest has lacked memory or lost a program within the last day.
    Shortage(VmId),
    /// A guest, managed or not, is starved within a month after `rightsize` has reduced it.
    Rightsized(VmId),
    /// A notification channel does not work.
    Channel(String),
    /// A problem that another version of the agent has recorded under this name.
    Other(String),
}

/// The reason why a problem ended, if it was not solved as its name says. The JSON form is the sentence, which is read back as [`Self::Text`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(from = "String", into = "String")]
pub enum ProblemEnd {
    /// The VM was released or deleted.
    NotManaged,
    NotRunning,
    /// The VM has moved to another node.
    Moved,
    /// Another obstacle hides the problem.
    OtherObstacle,
    /// /etc/pve answers again. The agent has seen no loss of quorum.
    EtcPveAnswers,
    /// The previous process reported this problem, and the present one does not find it.
    NotFoundAgain(Problem),
    /// A sentence that was read from JSON.
    Text(String),
}

impl From<String> for ProblemEnd {
    fn from(text: String) -> Self {
        Self::Text(text)
    }
}

impl From<ProblemEnd> for String {
    fn from(end: ProblemEnd) -> Self {
        end.to_string()
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Quorum => f.write_str("quorum"),
            Self::HostFull(resource) => write!(f, "host-{}", resource.key()),
            Self::AtMax(vm, resource) => write!(f, "vm-{vm}-{}-max", resource.key()),
            Self::AtCeiling(vm, resource) => write!(f, "vm-{vm}-{}-ceiling", resource.key()),
            Self::NoFailoverFit(vm, resource) => {
                write!(f, "vm-{vm}-{}-failover", resource.key())
            }
            Self::Unmeasured(vm, resource) => write!(f, "vm-{vm}-{}-unmeasured", resource.key()),
            Self::KeptSmall(vm, resource) => write!(f, "vm-{vm}-{}-reduced", resource.key()),
            Self::OfflineVcpus(vm) => write!(f, "vm-{vm}-cpu-offline"),
            Self::VcpusLackMemory(vm) => write!(f, "vm-{vm}-cpu-memory"),
            Self::UnconfirmedNeed(vm) => write!(f, "vm-{vm}-memory-unconfirmed"),
            Self::NotSelected(vm) => write!(f, "vm-{vm}-selection"),
            Self::Unreadable(vm) => write!(f, "vm-{vm}-unreadable"),
            Self::Program(vm) => write!(f, "vm-{vm}-program"),
            Self::Failover(FailoverRisk::Memory) => f.write_str("failover"),
            Self::Failover(FailoverRisk::Quorum) => f.write_str("failover-quorum"),
            Self::Failover(FailoverRisk::Start) => f.write_str("failover-start"),
            Self::NodeOffline(node) => write!(f, "offline-{node}"),
            Self::History => f.write_str("history"),
            Self::PveApi => f.write_str("pve-api"),
            Self::SaveGuard => f.write_str("save-guard"),
            Self::Shortage(vm) => write!(f, "vm-{vm}-shortage"),
            Self::Pause => f.write_str("pause"),
            Self::SharedFiles => f.write_str("shared-files"),
            Self::Facts(vm) => write!(f, "vm-{vm}-facts"),
            Self::ChangeBlocked(vm, resource) => write!(f, "vm-{vm}-{}-blocked", resource.key()),
            Self::NextStart(vm) => write!(f, "vm-{vm}-start"),
            Self::Rightsized(vm) => write!(f, "vm-{vm}-rightsized"),
            Self::Killed(Some(vm)) => write!(f, "vm-{vm}-killed"),
            Self::Killed(None) => f.write_str("oom-kill"),
            Self::Channel(name) => write!(f, "notify-{name}"),
            Self::Other(name) => f.write_str(name),
        }
    }
}

impl Problem {
    pub fn resource(&self) -> Option<Resource> {
        match self {
            Self::HostFull(resource)
            | Self::AtMax(_, resource)
            | Self::AtCeiling(_, resource)
            | Self::NoFailoverFit(_, resource)
            | Self::KeptSmall(_, resource)
            | Self::Unmeasured(_, resource)
            | Self::ChangeBlocked(_, resource) => Some(*resource),
            Self::OfflineVcpus(_) | Self::VcpusLackMemory(_) => Some(Resource::Cpu),
            Self::UnconfirmedNeed(_) => Some(Resource::Memory),
            Self::Quorum
            | Self::NotSelected(_)
            | Self::Unreadable(_)
            | Self::Program(_)
            | Self::Failover(_)
            | Self::NodeOffline(_)
            | Self::History
            | Self::PveApi
            | Self::SaveGuard
            | Self::Shortage(_)
            | Self::Pause
            | Self::SharedFiles
            | Self::Facts(_)
            | Self::NextStart(_)
            | Self::Rightsized(_)
            | Self::Killed(_)
            | Self::Channel(_)
            | Self::Other(_) => None,
        }
    }

    fn from_name(word: &str) -> Option<Self> {
        if let Some(name) = word.strip_prefix("notify-") {
            return Some(Self::Channel(name.to_owned()));
        }
        if let Some(node) = word.strip_prefix("offline-") {
            return node.parse().ok().map(Self::NodeOffline);
        }
        let resource = |key: &str| match key {
            "cpu" => Some(Resource::Cpu),
            "memory" => Some(Resource::Memory),
            _ => None,
        };
        let vm = |id: &str| id.parse::<VmId>().ok();
        match word.split('-').collect::<Vec<_>>()[..] {
            ["quorum"] => Some(Self::Quorum),
            ["failover"] => Some(Self::Failover(FailoverRisk::Memory)),
            ["failover", "quorum"] => Some(Self::Failover(FailoverRisk::Quorum)),
            ["failover", "start"] => Some(Self::Failover(FailoverRisk::Start)),
            ["history"] => Some(Self::History),
            ["pve", "api"] => Some(Self::PveApi),
            ["host", key] => Some(Self::HostFull(resource(key)?)),
            ["vm", id, key, "max"] => Some(Self::AtMax(vm(id)?, resource(key)?)),
            ["vm", id, key, "ceiling"] => Some(Self::AtCeiling(vm(id)?, resource(key)?)),
            ["vm", id, key, "failover"] => Some(Self::NoFailoverFit(vm(id)?, resource(key)?)),
            ["vm", id, key, "unmeasured"] => Some(Self::Unmeasured(vm(id)?, resource(key)?)),
            ["vm", id, key, "reduced"] => Some(Self::KeptSmall(vm(id)?, resource(key)?)),
            ["vm", id, "cpu", "offline"] => Some(Self::OfflineVcpus(vm(id)?)),
            ["vm", id, "cpu", "memory"] => Some(Self::VcpusLackMemory(vm(id)?)),
            ["vm", id, "memory", "unconfirmed"] => Some(Self::UnconfirmedNeed(vm(id)?)),
            ["vm", id, "selection"] => Some(Self::NotSelected(vm(id)?)),
            ["vm", id, "unreadable"] => Some(Self::Unreadable(vm(id)?)),
            ["vm", id, "program"] => Some(Self::Program(vm(id)?)),
            ["vm", id, "killed"] => Some(Self::Killed(Some(vm(id)?))),
            ["vm", id, "start"] => Some(Self::NextStart(vm(id)?)),
            ["vm", id, "rightsized"] => Some(Self::Rightsized(vm(id)?)),
            ["oom", "kill"] => Some(Self::Killed(None)),
            ["save", "guard"] => Some(Self::SaveGuard),
            ["vm", id, "shortage"] => Some(Self::Shortage(vm(id)?)),
            ["pause"] => Some(Self::Pause),
            ["shared", "files"] => Some(Self::SharedFiles),
            ["vm", id, "facts"] => Some(Self::Facts(vm(id)?)),
            ["vm", id, key, "blocked"] => Some(Self::ChangeBlocked(vm(id)?, resource(key)?)),
            _ => None,
        }
    }
}

impl From<String> for Problem {
    fn from(name: String) -> Self {
        Self::from_name(&name).unwrap_or(Self::Other(name))
    }
}

impl From<Problem> for String {
    fn from(problem: Problem) -> Self {
        problem.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_problem_reads_back_from_its_word() {
        let vm: VmId = "101".parse().unwrap();
        let words = [
            (Problem::Quorum, "quorum"),
            (Problem::HostFull(Resource::Memory), "host-memory"),
            (Problem::AtMax(vm, Resource::Cpu), "vm-101-cpu-max"),
            (Problem::AtCeiling(vm, Resource::Cpu), "vm-101-cpu-ceiling"),
            (Problem::NoFailoverFit(vm, Resource::Cpu), "vm-101-cpu-failover"),
            (Problem::Unmeasured(vm, Resource::Memory), "vm-101-memory-unmeasured"),
            (Problem::KeptSmall(vm, Resource::Cpu), "vm-101-cpu-reduced"),
            (Problem::Unreadable(vm), "vm-101-unreadable"),
            (Problem::Program(vm), "vm-101-program"),
            (Problem::Killed(Some(vm)), "vm-101-killed"),
            (Problem::OfflineVcpus(vm), "vm-101-cpu-offline"),
            (Problem::VcpusLackMemory(vm), "vm-101-cpu-memory"),
            (Problem::UnconfirmedNeed(vm), "vm-101-memory-unconfirmed"),
            (Problem::NotSelected(vm), "vm-101-selection"),
            (Problem::NextStart(vm), "vm-101-start"),
            (Problem::Rightsized(vm), "vm-101-rightsized"),
            (Problem::Killed(None), "oom-kill"),
            (Problem::Failover(FailoverRisk::Memory), "failover"),
            (Problem::Failover(FailoverRisk::Quorum), "failover-quorum"),
            (Problem::Failover(FailoverRisk::Start), "failover-start"),
            (Problem::NodeOffline("pve-3".parse().unwrap()), "offline-pve-3"),
            (Problem::History, "history"),
            (Problem::PveApi, "pve-api"),
            (Problem::SaveGuard, "save-guard"),
            (Problem::Shortage(vm), "vm-101-shortage"),
            (Problem::Pause, "pause"),
            (Problem::SharedFiles, "shared-files"),
            (Problem::Facts(vm), "vm-101-facts"),
            (Problem::ChangeBlocked(vm, Resource::Memory), "vm-101-memory-blocked"),
            (Problem::Channel("ops-chat".to_owned()), "notify-ops-chat"),
        ];
        for (problem, word) in words {
            assert_eq!(problem.to_string(), word);
            assert_eq!(Problem::from(word.to_owned()), problem);
        }
        for word in ["", "vm-101", "vm-x-cpu-max", "vm-101-disk-max", "host-"] {
            assert_eq!(Problem::from(word.to_owned()), Problem::Other(word.to_owned()));
        }
    }
}
