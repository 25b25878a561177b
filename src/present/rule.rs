//! The rules of the policy `adaptive`, in three sentences each. docs/policies.md has the details.

use std::time::Duration;

use super::text::span;
use crate::model::Resource;

/// The rule for `resource` of a VM that keeps its peaks for `window` and has the setting `patience`.
pub fn adaptive_rule(resource: Resource, window: Duration, patience: Duration) -> String {
    let (growth, unit, conditions, extension) = match resource {
        Resource::Cpu => (
            "At full usage the VM grows to four times its size, or to its last higher need if that is more",
            "core",
            "",
            "30 minutes",
        ),
        Resource::Memory => (
            "With little free memory the VM grows at once",
            "GiB",
            "; a shrink removes at least the reserve, can take several changes, and waits three hours after a growth",
            "an hour",
        ),
    };
    let wait = match patience {
        Duration::ZERO => String::new(),
        _ => format!(
            " when one {unit} above that was unused for {}, or two for half as long",
            span(patience)
        ),
    };
    format!(
        "{growth}. The VM shrinks to the peak of the last {} plus headroom{wait}{conditions}. If the VM soon needs \
         more again, this window is {extension} longer for a day.",
        span(window)
    )
}
