//! The warnings about a node or a guest in `status --cluster` and in the daily summary.

use serde::Serialize;

use crate::NodeName;

/// A condition of a node or a guest that needs the attention of an admin. The JSON form is the text.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, schemars::JsonSchema)]
#[serde(into = "String")]
#[schemars(with = "String")]
pub enum ClusterWarning {
    /// pmxcfs cannot reach the node.
    NodeOffline,
    NoQuorum,
    /// The reading node has no quorum and cannot reach the node, which can be well.
    NodeUnreachable,
    /// The node has no report of an agent.
    NoAgent,
    /// The report of the agent cannot be parsed.
    ReportUnreadable,
    /// The agent has reported its stop.
    AgentStopped,
    /// The last report of a running agent is too old.
    AgentSilent,
    /// The agent does not have this version, which the reading node has.
    VersionDiffers(String),
    /// The agent has another configuration than the reading node.
    ConfigDiffers,
    /// This user has paused the node.
    PausedBy(String),
    /// The agent has this number of problems.
    Problems(usize),
    /// No agent has taken up the request to release the guest.
    ReleaseRequested,
    /// The agent of the guest has begun its release, and waits for this condition.
    ReleaseWaits(String),
    /// The list of guests has a faulty entry for the guest.
    EntryUnreadable,
    /// The guest was removed, and its shared data still exist.
    GuestGone,
    /// The guest has left this node, which is still its owner.
    HandoverFrom(NodeName),
    /// An error, or a problem that another agent has reported.
    Text(String),
}

impl From<ClusterWarning> for String {
    fn from(warning: ClusterWarning) -> Self {
        warning.to_string()
    }
}
