//! The state of this node's guests in the cluster, before it becomes part of a snapshot.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    BeforePrepare, ByHand, ConfiguredOptions, Hold, NodeName, Pause, SizeOption, SizeValue, VmId,
};

/// The location of a managed guest, and whether this node's agent can take it over.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VmPresence {
    /// The node whose directory holds the VM's configuration.
    pub owner: NodeName,
    /// Distinguishes the guest from an earlier one with its number.
    pub uuid: Option<String>,
    /// Whether the guest runs on this node without a lock.
    pub free: bool,
    /// The present values of the options that the agent can set. `None` while the agent sets them, and if the
    /// configuration is not readable.
    pub settings: Option<ConfiguredOptions>,
}

/// The result of one round of the cluster protocol for the guests of this node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClusterFindings {
    /// The reason why the round failed. The agent then changes nothing.
    pub silent: Option<String>,
    /// The pause of this node or of the cluster.
    pub pause: Option<Pause>,
    /// The guests that must not be changed, with the reason.
    pub holds: BTreeMap<VmId, Hold>,
    /// The configured options of guests that the agent has changed.
    pub configured: BTreeMap<VmId, ConfiguredOptions>,
    /// The options that `prepare` has replaced.
    pub before_prepare: BTreeMap<VmId, BeforePrepare>,
    /// The last values that an agent set, where they differ from the configured ones.
    pub agent_values: BTreeMap<(VmId, SizeOption), SizeValue>,
    /// The options that people changed by hand.
    pub by_hand: Vec<ByHand>,
    /// The guests that high availability restarts on another node if this node fails.
    pub fails_over: BTreeSet<VmId>,
}
