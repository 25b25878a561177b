//! How far a node is overcommitted, and how far that is safe.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::Mib;

/// The configured memory of a node's running VMs, compared with the memory that the node has for them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct Overcommit {
    /// The sum of the configured sizes.
    pub configured_mib: Mib,
    /// The node's memory without the reserve, and without what the node itself and its containers use.
    pub capacity_mib: Mib,
    /// All memory of the node.
    #[serde(default)]
    pub node_mib: Mib,
    /// The largest safe sum of the configured sizes.
    pub safe_mib: Mib,
    /// Whether khugepaged takes back what balloons have freed. No overcommit is safe then.
    #[serde(default)]
    pub refills_huge_pages: bool,
}

impl Overcommit {
    /// The configured memory that can be added within the safe limit.
    pub fn left(self) -> Mib {
        self.safe_mib.saturating_sub(self.configured_mib)
    }

    /// Whether the node is so full that its safe limit is of interest.
    pub fn is_near(self) -> bool {
        self.ratio(self.configured_mib) >= 0.75
    }

    /// Whether the node is beyond its safe limit, by at least the 0.01 that its sentence can show.
    pub fn is_unsafe(self) -> bool {
        self.ratio(self.configured_mib) - self.ratio(self.safe_mib) >= 0.01
    }

    /// `size` as a multiple of the capacity.
    pub fn ratio(self, size: Mib) -> f64 {
        size.as_f64() / self.capacity_mib.as_f64().max(1.0)
    }
}

impl fmt::Display for Overcommit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // A ratio to the small rest of a node of containers would look alarming, and say nothing.
        if self.capacity_mib.0 * 4 < self.node_mib.0 && self.configured_mib > self.capacity_mib {
            let Self { configured_mib, capacity_mib, .. } = self;
            return write!(
                f,
                "The VMs are configured with {configured_mib}; the containers, the reserve and the node's own use leave {capacity_mib} for them"
            );
        }
        let shown = |size| (self.ratio(size) * 100.0).round() / 100.0;
        let ratio = shown(self.configured_mib);
        let safe = shown(self.safe_mib);
        if ratio > 1.0 {
            write!(f, "Overcommitted {ratio:.2} times")?;
        } else {
            write!(f, "Not overcommitted ({ratio:.2} times)")?;
        }
        write!(f, "; safe up to {safe:.2} times")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_of_containers_gets_sizes_instead_of_a_ratio() {
        let text = |capacity| {
            let capacity_mib = Mib(capacity);
            let node_mib = Mib::gib(16);
            Overcommit {
                configured_mib: Mib::gib(15),
                capacity_mib,
                node_mib,
                safe_mib: capacity_mib,
                refills_huge_pages: false,
            }
            .to_string()
        };
        assert!(text(12_288).starts_with("Overcommitted 1.25 times"));
        assert!(text(205).ends_with("leave 205 MiB for them"), "{}", text(205));
    }
}
