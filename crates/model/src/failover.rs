//! The answer to "can I lose a node?", and the facts from which the crate `failover` computes it.

mod facts;
mod more_guests;
mod offer;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::report::NextCommand;
use crate::{Mib, Moment, NodeName, VmId};

pub use facts::{
    Boot, ClusterFacts, Counted, GuestFacts, HaRules, HaState, NodeFacts, NodeSize, Usage,
};
pub use more_guests::{MoreGuests, MoreOnNode, NodeMemory};
pub use offer::{GuestOffer, Hookscript, NodeOffer, OwnPeaks};

/// Whether the cluster can lose a node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Failover {
    /// The time of the facts.
    pub at: Moment,
    /// The scheduler of high availability.
    pub scheduler: Scheduler,
    /// The number of running guests that high availability manages.
    pub ha_guests: usize,
    /// The answers for each node, by name.
    pub nodes: Vec<NodeLoss>,
    /// The new guests with which no answer for HA guests turns to `no`; null without HA guests.
    pub spare: Option<MoreGuests>,
    /// The number of managed VMs that count in full, because their need has been known for less than a week.
    pub unknown_needs: usize,
    /// The number of containers that count with their limits, because no agent has a week of data about them.
    #[serde(default)]
    pub unknown_containers: usize,
    /// The settings of the cluster that this version does not understand, each with its file. They make all answers unknown.
    #[serde(default)]
    pub not_understood: Vec<String>,
    /// A value for `crs` in datacenter.cfg with which the HA guests no longer lack memory.
    #[serde(default)]
    pub better_crs: Option<String>,
    /// Whether high availability migrates guests by itself (`ha-auto-rebalance`).
    #[serde(default)]
    pub rebalances: bool,
    /// The worst answer as a sentence: for HA guests, or for all guests in a cluster without them.
    pub summary: String,
    /// Where the guests of each node would start, as sentences.
    #[serde(default)]
    pub moves: Vec<String>,
    /// The commands that free the lacking memory, or a part of it. They work on any node.
    pub next: Vec<NextCommand>,
    /// The guests that count in full, and what is not checked, as sentences. They name no guest.
    pub notes: Vec<String>,
}

/// The way in which high availability chooses a node (`crs` in datacenter.cfg).
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, strum::Display,
)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum Scheduler {
    /// By the number of guests.
    #[default]
    Basic,
    /// By the configured CPU and memory.
    Static,
    /// By the used CPU and memory.
    Dynamic,
}

/// The answers for the loss of one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeLoss {
    pub node: NodeName,
    /// Whether the node is online. Of an offline node, only the HA guests that wait for their recovery count.
    pub online: bool,
    /// The reason why no memory is reclaimed on this node; null if its agent works.
    pub agent: Option<AgentObstacle>,
    /// The answer for the guests that high availability restarts.
    pub ha: Takeover,
    /// The answer for all running guests.
    pub all: Takeover,
}

/// The reason why the agent of a node does not count.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "AgentGap")]
pub enum AgentObstacle {
    /// No agent has reported, or only a dry run exists.
    Absent,
    /// The agent was stopped, or no longer reports.
    Stopped,
    Paused,
    /// The agent does not report what its VMs can give: it has an earlier version, or has just started.
    NoOffer,
}

/// Whether the other nodes hold the guests of a lost node, the best first.
#[derive(
    Debug,
    Clone,
    Copy,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Serialize,
    Deserialize,
    JsonSchema,
    strum::Display,
    strum::IntoStaticStr,
    strum::VariantArray,
)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum FailoverAnswer {
    /// VMs at their configured sizes, and containers at their peaks.
    #[default]
    Yes,
    /// Once the agent has reclaimed memory from managed VMs, at the peaks of the last weeks.
    #[serde(rename = "with_agent")]
    #[strum(serialize = "with_agent")]
    WithBallooning,
    /// Not at all.
    No,
}

/// The answer for some guests of a lost node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Takeover {
    pub answer: FailoverAnswer,
    /// Whether the answer is unknown. `answer` is then `no`, to be safe.
    #[serde(default)]
    pub unknown: bool,
    /// The number of guests that need another node.
    pub guests: usize,
    /// Their configured memory.
    pub memory_mib: Mib,
    /// The memory that the other nodes lack, even with ballooning.
    pub lacks_mib: Mib,
    /// The nodes that lack it.
    pub full_nodes: Vec<NodeName>,
    /// The nodes on which guests would start.
    #[serde(default)]
    pub placement: Vec<Arrivals>,
    /// The guests that an HA rule allows on no other node. They do not change the answer.
    #[serde(default)]
    pub stays_down: Vec<VmId>,
    /// The guests that would not start for another reason. `obstacle` has the first reason.
    #[serde(default)]
    pub cannot_start: Vec<VmId>,
    /// A reason for `no` other than the amount of memory.
    pub obstacle: Option<FailoverObstacle>,
    /// The VMs to opt in, to free the lacking memory.
    pub opt_in: Vec<VmId>,
    /// The guests to give the recommended size, to close the rest of it.
    pub make_smaller: Vec<VmId>,
    /// The part of `lacks_mib` that remains after both.
    pub still_lacks_mib: Mib,
    /// The answer with its reason, as text: `no: 3.5 GiB lacking on pve1`.
    pub text: String,
}

/// The guests that one node takes over.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Arrivals {
    pub node: NodeName,
    /// The guests, in the order of their starts.
    pub guests: Vec<VmId>,
}

/// Something that a guest needs for its start, and that not every node has.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum LocalResource {
    /// A disk, a mount point or a CD image.
    Disk,
    /// A passed-through device or directory.
    Device,
    /// The file of its hookscript.
    Hookscript,
    /// A file that its `cicustom` names.
    CloudInitFile,
}

/// A reason against a takeover other than the amount of memory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "code", rename_all = "snake_case")]
pub enum FailoverObstacle {
    /// The other nodes would have no quorum.
    Quorum,
    /// High availability is disarmed, and recovers no guest.
    Disarmed,
    /// All nodes that may take a guest are offline or in maintenance.
    NoNode {
        /// The guest; null if the caller may not see it.
        vmid: Option<VmId>,
    },
    /// The nodes that a VM would get have fewer CPUs than it has.
    TooFewCpus {
        /// The VM; null if the caller may not see it.
        vmid: Option<VmId>,
    },
    /// A guest would get a node on which it cannot start.
    NotOnNode {
        /// The guest; null if the caller may not see it.
        vmid: Option<VmId>,
        /// What the node does not have.
        resource: LocalResource,
        node: NodeName,
    },
    /// A guest needs a path, a type of storage or a file that the agent cannot check on other nodes. The answer is then unknown.
    Unchecked {
        /// The guest; null if the caller may not see it.
        vmid: Option<VmId>,
    },
    /// A node that would get guests does not report its size.
    NoStatus { node: NodeName },
    /// A guest whose memory was reclaimed would start on a node on which no agent returns it.
    StaysReduced { node: NodeName },
    /// The guests would fit, but take their memory faster than the agent can reclaim it.
    TooFast,
}

/// The kinds of a `no`. Each is a problem of its own, so that a lasting one does not hide another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum FailoverRisk {
    /// The other nodes lack memory.
    Memory,
    /// The other nodes would have no quorum.
    Quorum,
    /// A guest would not start.
    Start,
}

impl FailoverRisk {
    pub const ALL: [Self; 3] = [Self::Memory, Self::Quorum, Self::Start];
}

impl Takeover {
    /// Whether the answer is certainly `no`.
    pub fn fails(&self) -> bool {
        self.answer == FailoverAnswer::No && !self.unknown
    }

    /// Whether `risk` is a reason for a `no`. `None` if that is unknown, or was not judged.
    pub fn has_risk(&self, risk: FailoverRisk) -> Option<bool> {
        use FailoverObstacle::{Disarmed, Quorum, TooFast};
        // An answer that has a lack is unknown only because of the containers in it.
        if self.unknown && (risk == FailoverRisk::Memory || self.lacks_mib == Mib::ZERO) {
            return None;
        }
        match (risk, &self.obstacle) {
            (FailoverRisk::Quorum, obstacle) => Some(*obstacle == Some(Quorum)),
            (_, Some(Quorum)) | (FailoverRisk::Memory, Some(Disarmed)) => None,
            (FailoverRisk::Memory, _) => Some(self.lacks_mib > Mib::ZERO),
            (FailoverRisk::Start, obstacle) => Some(!matches!(obstacle, None | Some(TooFast))),
        }
    }
}

impl Failover {
    /// The answer that matters for `loss`: for its HA guests, or for all its guests in a cluster without HA guests.
    pub fn main_of<'a>(&self, loss: &'a NodeLoss) -> &'a Takeover {
        match self.ha_guests {
            0 => &loss.all,
            _ => &loss.ha,
        }
    }

    /// The first node with the worst of the answers that matter. A certain `no` is worse than an unknown answer.
    pub fn worst(&self) -> Option<(&NodeName, &Takeover)> {
        let all = self.nodes.iter().map(|loss| (&loss.node, self.main_of(loss)));
        all.rev().max_by_key(|(_, it)| (it.answer, !it.unknown, it.lacks_mib))
    }

    /// The worst answer for the HA guests of any node.
    pub fn for_ha(&self) -> FailoverAnswer {
        let answers = self.nodes.iter().map(|loss| loss.ha.answer);
        answers.max().unwrap_or_default()
    }
}
