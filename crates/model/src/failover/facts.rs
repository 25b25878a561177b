//! The nodes, the guests and the rules of a cluster at one moment.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{AgentObstacle, LocalResource, Scheduler};
use crate::{GuestKind, Mib, Moment, NodeName, VmId};

/// The only input of the answer about failover.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ClusterFacts {
    /// The time of the facts.
    pub at: Moment,
    /// The scheduler of high availability.
    pub scheduler: Scheduler,
    /// The other options of `crs`, as `key=value`.
    pub crs_options: Vec<String>,
    /// The imbalance of the nodes, from 0 to 1, above which high availability migrates a guest.
    pub rebalances_above: Option<f64>,
    /// The guests that the scheduler counts; `None` unless all nodes are known to agree.
    pub counted: Option<Counted>,
    /// See [`super::Failover::not_understood`].
    pub not_understood: Vec<String>,
    /// The node on which the HA manager runs.
    pub master: Option<NodeName>,
    pub is_disarmed: bool,
    /// The votes that the nodes must have together for a quorum, beside those of a quorum device.
    pub needed_votes: u32,
    /// The nodes, by name.
    pub nodes: Vec<NodeFacts>,
    /// The guests that run, and the others that high availability places or counts.
    pub guests: Vec<GuestFacts>,
}

/// The guests that the schedulers `basic` and `static` count on a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Counted {
    /// Since pve-ha-manager 5.1.2.
    AllGuests,
    /// Before that.
    HaGuests,
}

#[derive(Debug, Clone, PartialEq)]
pub struct NodeFacts {
    pub name: NodeName,
    /// Whether the node is in the cluster now.
    pub online: bool,
    /// Whether the node is in maintenance, and gets no guests.
    pub in_maintenance: bool,
    pub votes: u32,
    /// The size; `None` if the node does not report it.
    pub size: Option<NodeSize>,
    /// The digest of the settings of its agent, or the reason why no memory is reclaimed on the node.
    pub agent: Result<String, AgentObstacle>,
}

/// The CPUs and the memory of a node.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct NodeSize {
    /// The number of logical CPUs.
    pub cpus: u32,
    /// The memory that the kernel manages.
    pub memory: Mib,
    /// The part of it that guests can get.
    pub for_guests: Mib,
    /// The present usage, for the scheduler `dynamic`.
    pub used: Usage,
}

/// CPU and memory, as a scheduler counts them.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Usage {
    /// In cores. As the size of a guest, 0 means all CPUs of its node.
    pub cores: f64,
    pub memory: Mib,
}

#[derive(Debug, Clone, PartialEq)]
pub struct GuestFacts {
    pub id: VmId,
    pub kind: GuestKind,
    /// The node that has its configuration.
    pub node: NodeName,
    /// The configured size, or the present size if that is larger.
    pub size: Mib,
    /// The same after its next start.
    pub next_size: Mib,
    /// Whether it starts with less than its peak needs, because the agent has reclaimed memory.
    pub starts_reduced: bool,
    /// How it takes memory at that start.
    pub boot: Boot,
    /// The CPUs that a node needs for that start.
    pub least_cpus: u32,
    /// What else that start needs, each with the nodes that have it.
    pub resources: Vec<(LocalResource, BTreeSet<NodeName>)>,
    /// The nodes of which it is unknown whether they have all of that.
    pub unchecked_on: BTreeSet<NodeName>,
    /// The nodes on which its hookscript frees memory before that start.
    pub makes_room_on: BTreeSet<NodeName>,
    /// The memory that it occupies now, if its node has reported that.
    pub occupied: Option<Mib>,
    /// The size that the schedulers count.
    pub scheduled: Usage,
    /// Whether the guest has opted in.
    pub managed: bool,
    /// See [`super::GuestOffer::peak`].
    pub peak: Option<Mib>,
    /// See [`super::GuestOffer::least`].
    pub least: Option<Mib>,
    /// See [`super::GuestOffer::recommended`].
    pub recommended: Option<Mib>,
    /// The rules for its node; `None` if high availability leaves it alone.
    pub ha: Option<HaRules>,
}

impl GuestFacts {
    /// An unmanaged Linux VM with one core that can start anywhere, outside of high availability.
    pub fn new(id: VmId, node: NodeName, size: Mib) -> Self {
        Self {
            id,
            kind: GuestKind::Qemu,
            node,
            size,
            next_size: size,
            starts_reduced: false,
            boot: Boot::Gradual,
            least_cpus: 1,
            resources: Vec::new(),
            unchecked_on: BTreeSet::new(),
            makes_room_on: BTreeSet::new(),
            occupied: None,
            scheduled: Usage { cores: 1.0, memory: size },
            managed: false,
            peak: None,
            least: None,
            recommended: None,
            ha: None,
        }
    }

    /// The state in high availability; `Started` also for a running guest outside of it.
    pub fn state(&self) -> HaState {
        self.ha.as_ref().map_or(HaState::Started, |it| it.state)
    }
}

/// What high availability does with a guest whose node fails. Only a started guest takes memory.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum HaState {
    /// It starts on another node.
    #[default]
    Started,
    /// It moves to another node, and counts there while the next guests are placed.
    Stopped,
    /// It waits for an admin, and counts on its node.
    Error,
}

/// How a guest takes memory when it starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Boot {
    /// As its programs start.
    Gradual,
    /// It writes to this much within seconds, as Windows does, or the memory is pinned.
    Sudden(Mib),
    /// Its hookscript makes room first.
    MakesRoom,
}

/// The rules of high availability for one guest.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HaRules {
    pub state: HaState,
    /// The preferred nodes with their priorities.
    pub nodes: BTreeMap<NodeName, u32>,
    /// Whether no other node is allowed.
    pub is_strict: bool,
    /// The guests whose node it follows.
    pub together: BTreeSet<VmId>,
    /// The guests whose nodes it avoids.
    pub apart: BTreeSet<VmId>,
    /// The number of further nodes that are tried after a failed start.
    pub relocations: u32,
}
