//! The sentence about a page cache that is too small.

use crate::{CacheObstacle, SmallCache};

impl SmallCache {
    /// What the guest reads, why it does not grow, and what the admin can do.
    pub fn sentence(&self) -> String {
        let why = match self.obstacle {
            CacheObstacle::Off => {
                "if it needs a larger cache, as a database can, set memory.grow_for_cache: true"
                    .to_owned()
            }
            CacheObstacle::Billed => {
                "a billed guest gets no cache above its configured size; give it a larger size"
                    .to_owned()
            }
            CacheObstacle::NoMaximum => "it grows for its cache only up to a maximum that you set; set memory.max, for example to 200%".to_owned(),
            CacheObstacle::AtMaximum => {
                "it has its maximum; raise memory.max to give it a larger cache".to_owned()
            }
            CacheObstacle::AtCeiling => {
                "its balloon is at its ceiling, and a cache gets no DIMMs; give it a higher ceiling or a larger size"
                    .to_owned()
            }
            CacheObstacle::NotAutomatic => "it grows for its cache only with mode: auto".to_owned(),
            CacheObstacle::NoIdleMemory => {
                "the node has no free memory for a larger cache; move a guest to another node"
                    .to_owned()
            }
        };
        format!(
            "the guest reads {} a second from its disks with a full page cache, and does not grow: {why}",
            self.reads
        )
    }
}
