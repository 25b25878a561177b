//! The texts of a [`ClusterWarning`]. They follow the name of the node or the guest, and are short enough for a table.

use std::fmt;

use super::counted;
use crate::ClusterWarning;

impl fmt::Display for ClusterWarning {
    // One line for each warning keeps the table readable.
    #[rustfmt::skip]
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NodeOffline => f.write_str("node is offline"),
            Self::NoQuorum => f.write_str("no quorum"),
            Self::NodeUnreachable => f.write_str("cannot be reached from here"),
            Self::NoAgent => f.write_str("no agent"),
            Self::ReportUnreadable => f.write_str("report is not readable"),
            Self::AgentStopped => f.write_str("agent was stopped"),
            Self::AgentSilent => f.write_str("agent does not report"),
            Self::VersionDiffers(version) => write!(f, "version differs from {version}"),
            Self::ConfigDiffers => f.write_str("configuration differs"),
            Self::PausedBy(user) => write!(f, "paused by {user}"),
            Self::Problems(count) => f.write_str(&counted(count, "problem")),
            Self::ReleaseRequested => f.write_str("its release waits for the agent of its node"),
            Self::ReleaseWaits(why) => write!(f, "its release is not finished: {why}"),
            Self::EntryUnreadable => f.write_str("its entry in /etc/pve/.vmlist cannot be read"),
            Self::GuestGone => f.write_str("does not exist any more; the agents will remove its shared data"),
            Self::HandoverFrom(owner) => write!(f, "the handover from {owner} is not complete"),
            Self::Text(text) => f.write_str(text),
        }
    }
}
