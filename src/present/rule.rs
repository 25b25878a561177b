//! The rules of the policy `adaptive`, in three sentences each. docs/policies.md has the details.

use std::time::Duration;

use super::text::span;
use crate::model::Resource;

/// The rule for `resource` of a VM that keeps its peaks for `window`.
pub fn adaptive_rule(resource: Resource, window: Duration) -> String {
    let (growth, excess) = match resource {
        Resource::Cpu => (
            "At full usage the VM grows to its last higher need, or to four times its size",
            "one core-hour",
        ),
        Resource::Memory => (
            "With little free memory the VM grows at once",
            "half a GiB-hour, by at least the reserve and at least three hours after a growth",
        ),
    };
    format!(
        "{growth}. The VM shrinks to the peak of the last {} plus headroom when the excess adds up to {excess}. A \
         growth soon after a shrink makes this window an hour longer for a day.",
        span(window)
    )
}
