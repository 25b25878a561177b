//! What the agent may ask of the QEMU guest agent.

use serde::Serialize;

/// The use of the QEMU guest agent of a Linux VM.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[derive(strum::IntoStaticStr, strum::VariantArray)]
#[strum(serialize_all = "snake_case")]
pub enum GuestAgentUse {
    /// Bring plugged vCPUs online, and nothing else.
    Auto,
    /// None.
    Off,
    /// Read the memory need of a VM without balloon statistics.
    Read,
    /// Also bring plugged vCPUs and DIMMs online.
    Online,
}

impl GuestAgentUse {
    /// The default is not serialised, so that the digest of the settings equals that of a node whose release lacks the key.
    pub(super) fn is_auto(&self) -> bool {
        *self == Self::Auto
    }

    /// Whether the agent may read the memory need.
    pub fn reads(self) -> bool {
        matches!(self, Self::Read | Self::Online)
    }

    /// Whether the agent may bring vCPUs online.
    pub fn onlines_vcpus(self) -> bool {
        matches!(self, Self::Auto | Self::Online)
    }
}
