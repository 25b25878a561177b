//! The hard memory limit of a container.
//!
//! The size of a container is its soft limit (`memory.high`), above which the kernel slows its programs down. The kernel kills at
//! the hard limit (`memory.max`), which Proxmox VE sets so close to the soft one that a program reaches it within milliseconds.
//! So the agent keeps the hard limit higher while it can give the container more: at the configured size of a reduced container, and
//! [a gap](gap_above) above the size of one that may grow.

use crate::Mib;

/// The gap between the `size` of a container that may grow and its hard limit.
///
/// The kernel's delay depends on the fraction by which the soft limit is exceeded (mm/memcontrol.c: calculate_high_delay). A real
/// container of 512 MiB was held at 3 % above it.
pub fn gap_above(size: Mib) -> Mib {
    Mib(size.0 / 25).max(Mib(128))
}

/// The values from which the hard limit of a container with a soft limit follows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ContainerLimits {
    /// The present size.
    pub size: Mib,
    /// The present hard limit.
    pub hard: Mib,
    /// The `memory` in the container's file.
    pub in_file: Mib,
    /// The configured size.
    pub configured: Mib,
}

impl ContainerLimits {
    /// The hard limit for `size` if a gap may reach up to `maximum`; without one, the container has no gap.
    pub fn with_gap(size: Mib, maximum: Option<Mib>) -> Mib {
        maximum.map_or(size, |maximum| (size + gap_above(size)).min(maximum).max(size))
    }

    /// The hard limit that the container must get, if it has another one. `maximum` is as for [`Self::with_gap`]. A hard limit
    /// that is further away than a gap is not the agent's, and stays.
    pub fn next_hard_limit(self, maximum: Option<Mib>) -> Option<Mib> {
        let mut least = Self::with_gap(self.size, maximum);
        if self.in_file < self.configured {
            least = least.max(self.configured);
        }
        if self.hard < least {
            return Some(least);
        }
        let most = least.max(self.configured).max(self.in_file);
        (most < self.hard && self.hard <= self.size + gap_above(self.size)).then_some(most)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hard_limit_covers_the_gap_and_the_configured_size_within_the_maximum() {
        for (size, hard, configured, maximum, next, what) in [
            (512, 512, 512, Some(4096), Some(640), "may grow"),
            (512, 640, 512, Some(4096), None, "has its gap"),
            (512, 640, 512, Some(576), Some(576), "a lower maximum"),
            (512, 640, 512, Some(256), Some(512), "above its maximum"),
            (512, 640, 512, None, Some(512), "may no longer grow"),
            (512, 2048, 512, None, None, "another program's limit"),
            (512, 512, 2048, None, Some(2048), "reduced"),
            (2000, 2128, 2048, None, Some(2048), "reduced, with a gap"),
            (25_000, 25_000, 512, Some(64_000), Some(26_000), "large"),
        ] {
            let limits = ContainerLimits {
                size: Mib(size),
                hard: Mib(hard),
                in_file: Mib(size),
                configured: Mib(configured),
            };
            assert_eq!(limits.next_hard_limit(maximum.map(Mib)), next.map(Mib), "{what}");
        }
    }
}
