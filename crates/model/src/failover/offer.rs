//! What an agent tells the other nodes about its memory and its guests.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Counted;
use crate::{Mib, Moment, VmId};

/// The part of an agent's report that the answer about failover needs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeOffer {
    /// The memory that guests cannot get: the peak of the node's own use, and `host.reserve_memory`.
    pub kept: Mib,
    /// The memory with which guests can start by the account of this node, at the peak of its own use.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub for_starts: Option<Mib>,
    /// Whether this agent has reported that the cluster cannot lose a node. No other agent does so then.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_warned: bool,
    /// The running guests that are managed, or whose peak is known.
    pub guests: Vec<GuestOffer>,
    /// The peaks behind `kept`. The agent reads them back when it starts.
    #[serde(default)]
    pub own_peaks: OwnPeaks,
    /// The guests that the installed HA manager counts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub counted: Option<Counted>,
    /// The hookscripts and `cicustom` files of the cluster's guests that are on a local storage, by volume, as this node has them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub hookscripts: BTreeMap<String, Hookscript>,
}

/// The file of a hookscript or of `cicustom` on one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Hookscript {
    /// It does not exist or is not executable, so the guest does not start.
    Missing,
    /// It runs `vm-autoscale make-room`.
    MakesRoom,
    /// It does something else.
    Other,
}

/// The peaks of a node's own memory use in the last 30 days, the oldest and highest first. It has at most one entry for
/// each day, so that a steady use causes no writes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnPeaks(Vec<(Moment, Mib)>);

impl OwnPeaks {
    /// Adds a reading.
    pub fn note(&mut self, now: Moment, used: Mib) {
        const DAY: Duration = Duration::from_secs(86_400);
        self.0.retain(|(at, _)| now.since(*at).max(at.since(now)) < DAY * 30);
        let covers = |(at, peak): &(Moment, Mib)| *peak >= used && now.since(*at) < DAY;
        if !self.0.last().is_some_and(covers) {
            self.0.retain(|(_, peak)| *peak > used);
            self.0.push((now, used));
        }
    }

    pub fn highest(&self) -> Option<Mib> {
        Some(self.0.first()?.1)
    }
}

/// The sizes of one guest that its configuration file does not tell.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct GuestOffer {
    pub vmid: VmId,
    /// The configured size, if the guest is managed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "owners")]
    pub configured_size: Option<Mib>,
    /// The highest need of the last weeks, if it is known for long enough.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peak: Option<Mib>,
    /// The size down to which the agent can balloon the VM at that peak. For an unmanaged VM, the size after an opt-in.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub least: Option<Mib>,
    /// The smaller memory that `rightsize` would set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recommended: Option<Mib>,
}
