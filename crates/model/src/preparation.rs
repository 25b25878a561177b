//! What `prepare` gives a guest, and what its undo takes back.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Cores, Mib, Span};

/// The ranges from the owner's size to the most that the running guest can get once it is prepared.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GrowthRange {
    /// In cores; `None` for a container with all CPUs of its node.
    pub cpu: Option<Span<Cores>>,
    /// In MiB.
    pub memory: Option<Span<Mib>>,
}

/// Whether a guest takes memory out of its balloon before it kills a program.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DeflateOnOom {
    /// The guest cannot have it.
    #[default]
    Unavailable,
    /// `prepare` would add it on request.
    Offered,
    /// This command adds it.
    Added,
    /// The guest has it, at the latest from its next start.
    Present,
}

/// The result of `prepare --undo`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Undone {
    /// The options that get their earlier value back.
    pub restored: Vec<String>,
    /// The options that stay because somebody has changed them since.
    pub kept: Vec<String>,
}

/// The lines with which Terraform leaves a prepared guest alone.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TerraformLines {
    /// Whether a tag or the notes of the guest name Terraform or OpenTofu.
    pub detected: bool,
    /// The lines for the guest's resource, by resource type.
    pub resources: BTreeMap<String, String>,
}
