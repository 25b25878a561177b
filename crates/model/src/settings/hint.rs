//! Hints: the least size that a VM needs for a limited time, as announced by a person or a program.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{Actor, Amount, Moment, Resource, VmId};

/// The time for which the agent recognises a copy of a request for a hint.
pub const KEY_LIFETIME: Duration = Duration::from_secs(24 * 3600);
/// The longest duration of a hint. Limits can last longer.
pub const LONGEST_HINT: Duration = Duration::from_secs(24 * 3600);

/// A temporary lower limit. It never exceeds the limits of the VM and never shrinks it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct Hint {
    #[serde(rename = "vmid", alias = "vm")]
    pub vm: VmId,
    /// The least size.
    pub at_least: Amount,
    /// The end of the hint.
    pub until: Moment,
    /// The user or program that gave the hint.
    pub by: Actor,
    /// The expected event; may be empty.
    pub reason: String,
    /// A name that distinguishes the hints of one user, for example of several alerts; may be empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub name: String,
}

/// Identifies a request for a hint. Both fields are digests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestKey {
    /// The sender, and its idempotency key or its signature.
    pub key: String,
    /// The content of the request.
    pub content: String,
}

impl Hint {
    /// Whether this hint replaces `other`: a user has one hint for each name, VM and resource.
    pub fn replaces(&self, other: &Self) -> bool {
        let resource = |hint: &Self| hint.at_least.resource();
        (self.vm, resource(self), &self.by, &self.name)
            == (other.vm, resource(other), &other.by, &other.name)
    }

    /// The hints for `resource` of `vm` that are valid at `now`, smallest first.
    pub fn valid_by_size(hints: &[Self], vm: VmId, resource: Resource, now: Moment) -> Vec<&Self> {
        let mut valid: Vec<_> = hints
            .iter()
            .filter(|hint| {
                hint.vm == vm && hint.at_least.resource() == resource && hint.until > now
            })
            .collect();
        valid.sort_by(|a, b| a.at_least.value().total_cmp(&b.at_least.value()));
        valid
    }
}
