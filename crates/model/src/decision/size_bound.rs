//! The floors and caps on the size that a policy wants.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Amount;

/// A floor or a cap on the size that the policy wants. In a list, a later one wins.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SizeBound {
    pub side: BoundSide,
    pub size: Amount,
    /// The rule that sets it.
    pub cause: BoundCause,
    /// Whether it has changed the size of the policy, or of the bounds before it.
    pub overrules: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum BoundSide {
    /// The guest should have at least this size.
    Floor,
    /// The guest should have at most this size.
    Cap,
}

/// The rule behind a [`SizeBound`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum BoundCause {
    /// The guest has not used the memory that it got ahead of a rise.
    UnusedLead,
    /// The guest no longer uses its page cache above the configured size.
    UnusedCache,
    /// The guest has recently used its page cache above the configured size.
    GrownCache,
    /// The guest needs free memory beside its need.
    Margin,
    /// The need is rising.
    Rise,
    /// The balloon is still inflating after a boot, and must stop above the need.
    Boot,
    /// The guest's OOM killer has ended a process.
    OomKill,
    /// The guest has taken memory from its balloon with `deflate-on-oom`.
    Deflation,
    /// A pending ceiling takes its overhead from this size at the next boot.
    NextBoot,
    /// The guest reports a need that the node cannot confirm.
    Report,
    /// The scale-up ends auto-ballooning, so the minimum applies.
    Minimum,
    /// The VM has just started with less than its configured size.
    Start,
    /// A hint asks for the size.
    Hint,
    /// The guest's page cache was too small recently.
    Cache,
}
