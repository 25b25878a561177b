//! The rules of the policy `adaptive`, in three sentences each, and the rule for the page cache.
//! docs/policies.md has the details.

use std::time::Duration;

use vm_autoscale_model::{Reason, Resource, span};

/// The rule for `resource` of a VM that keeps its peaks for `window` and has the setting `patience`.
pub fn adaptive_rule(resource: Resource, window: Duration, patience: Duration) -> String {
    let (growth, (unit, units), conditions, extension) = match resource {
        Resource::Cpu => (
            "At full usage or when throttled, the guest grows to its need plus headroom if waiting threads show that need, and \
             otherwise to four times its size or its last higher need, whichever is more",
            ("core", "cores"),
            "",
            "30 minutes",
        ),
        Resource::Memory => (
            "With little free memory the guest grows at once",
            ("GiB", "GiB"),
            "; a shrink removes at least the margin, can take several changes, and waits for the whole history window after a scale-up",
            "an hour",
        ),
    };
    let wait = match patience {
        Duration::ZERO => String::new(),
        _ => format!(
            " when one {unit} above that was unused for {}, or two {units} for half of that time",
            span(patience)
        ),
    };
    format!(
        "{growth}. The guest shrinks to the peak of the last {} plus headroom{wait}{conditions}. If the guest soon needs \
         more again, this history window is {extension} longer for a day.",
        span(window)
    )
}

/// The rule for the page cache, if it is behind `reason`. The rule applies with every policy.
pub fn cache_rule(reason: &Reason) -> Option<&'static str> {
    match reason.cause() {
        Reason::NotAutomatic { why, .. } => cache_rule(why),
        Reason::CacheTooSmall { .. }
        | Reason::KeepsCache { .. }
        | Reason::NoMemoryForCache
        | Reason::UnusedCache { .. } => Some(
            "If the guest keeps reading from disk with a full page cache, it grows by half, up to its configured size. It keeps \
             this memory for three hours after the last such reads, or for a day if they came within an hour after a shrink. \
             On a full node, the agent takes this memory from the idle caches of VMs with the same or a lower priority. With \
             memory.grow_for_cache, it grows on to its maximum after a minute of such reads, but only with free memory, which \
             any guest in need gets first. That memory goes back an hour after the reads have ended.",
        ),
        _ => None,
    }
}

/// The rule of `shrink: when_needed`, if it is behind `reason`.
pub fn resting_rule(reason: &Reason) -> Option<&'static str> {
    match reason {
        Reason::KeepsSize { free: Some(_), .. }
        | Reason::Reclaimable { original: vm_autoscale_model::Amount::Memory(_) }
        | Reason::GetsBack { original: vm_autoscale_model::Amount::Memory(_) } => Some(
            "The agent reclaims memory from a VM only while the node is low on memory. The VM then keeps its peak of the last \
             three hours plus headroom, and more if memory is left, in order of priority. \
             With `shrink: always`, it shrinks whenever it needs less.",
        ),
        Reason::KeepsSize { .. } | Reason::Reclaimable { .. } | Reason::GetsBack { .. } => Some(
            "The guest grows when it needs more, and comes back to its configured size. With `shrink: always`, it also \
             goes below that size.",
        ),
        _ => None,
    }
}
