//! What an agent tells the other nodes about its memory and its guests.

use serde::{Deserialize, Serialize};

use crate::{Mib, VmId};

/// The part of an agent's report that the answer about failover needs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeOffer {
    /// The memory that guests cannot get: the node's own use and `host.reserve_memory`.
    pub kept: Mib,
    /// Whether this agent has reported that the cluster cannot lose a node. No other agent does so then.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_warned: bool,
    /// The running guests that are managed, or whose peak is known.
    pub guests: Vec<GuestOffer>,
}

/// The sizes of one guest that its configuration file does not tell.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct GuestOffer {
    /// The number of the guest.
    pub vmid: VmId,
    /// The owner's size, if the guest is managed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owners: Option<Mib>,
    /// The highest need of the last weeks, if it is known for long enough.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peak: Option<Mib>,
    /// The size down to which the VM gives way at that peak. For an unmanaged VM, the size after an opt-in.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub least: Option<Mib>,
}
