//! A page cache that is too small, and the reason why the guest gets no memory for it.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Amount;

/// A guest keeps reading from its disks with a full page cache, and does not grow for it.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SmallCache {
    /// The reads per second.
    pub reads: Amount,
    /// The reason why the guest does not grow.
    pub obstacle: CacheObstacle,
}

/// The reason why a guest gets no memory for its page cache.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "code", rename_all = "snake_case")]
pub enum CacheObstacle {
    /// `memory.grow_for_cache` is off.
    Off,
    /// The guest has a price or a budget.
    Billed,
    /// The admin has set no maximum.
    NoMaximum,
    /// The guest has its maximum.
    AtMaximum,
    /// The balloon has nothing more to give.
    AtCeiling,
    /// The mode leaves changes to an admin.
    NotAutomatic,
    /// The node has no memory that nobody else wants.
    NoIdleMemory,
}
