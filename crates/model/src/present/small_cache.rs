//! The sentence about a page cache that is too small.

use super::span;
use crate::{CacheObstacle, Moment, SmallCache, VmId};

impl SmallCache {
    /// What the guest `vm` reads, why it does not grow, and what the admin can do.
    pub fn sentence(&self, vm: VmId, now: Moment) -> String {
        let why = match self.obstacle {
            CacheObstacle::Stream => {
                "these are large reads, as of a backup, for which a larger cache does not help"
                    .to_owned()
            }
            CacheObstacle::Billed => {
                "a billed guest gets no cache above its configured size; give it a larger size"
                    .to_owned()
            }
            CacheObstacle::NoMaximum => format!(
                "it grows for its cache only up to a maximum that you set, for example with `vm-autoscale manage {vm} \
                 --max-memory 200% --prepare`"
            ),
            CacheObstacle::AtMaximum => {
                "it has its maximum; raise memory.max to give it a larger cache".to_owned()
            }
            CacheObstacle::AtCeiling => format!(
                "its balloon has nothing more to give; `vm-autoscale prepare {vm}` shows how it can grow"
            ),
            CacheObstacle::NotAutomatic => "it grows for its cache only with mode: auto".to_owned(),
            CacheObstacle::NoIdleMemory => {
                "the node has no idle memory for a larger cache; move a guest to another node"
                    .to_owned()
            }
            CacheObstacle::DidNotHelp { until } => format!(
                "it read as much at its maximum, so the agent tries again only in {}; its data may need a higher memory.max",
                span(until.since(now))
            ),
        };
        format!(
            "the guest reads {} a second from its disks with a full page cache, and does not grow: {why}",
            self.reads
        )
    }
}
