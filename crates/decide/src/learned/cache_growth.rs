//! The memory that a guest has got for its page cache: see [`crate::guest`]'s module `cache_growth` for the rule.

use serde::{Deserialize, Serialize};

use vm_autoscale_model::{ChangeResult, Mib, Moment, Reason, Size};

/// The scale-ups for one page cache.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) struct CacheGrowth {
    /// The size before the first of them, and after the last.
    pub(crate) from: Size,
    pub(crate) to: Size,
    /// The highest need since the first.
    pub(crate) peak: Size,
    /// The most that the guest has read in a second below its maximum.
    pub(crate) reads: Mib,
    /// Whether the reads were lower at the maximum.
    pub(crate) has_helped: bool,
    /// The time at which the memory goes back, unless the guest reads heavily again.
    pub(crate) until: Moment,
}

impl CacheGrowth {
    /// The state after the change `done`. A new cache is kept `until` that time.
    pub(crate) fn after(last: Option<Self>, done: &ChangeResult, until: Moment) -> Option<Self> {
        let change = &done.change;
        let Reason::CacheTooSmall { reads } = change.reason.cause() else {
            return last;
        };
        if !done.outcome.moved() {
            return last;
        }
        let first = last.unwrap_or(Self {
            from: change.from.into(),
            to: Size::ZERO,
            peak: Size::ZERO,
            reads: Size::from(*reads).to_mib(),
            has_helped: false,
            until,
        });
        Some(Self {
            to: change.to.into(),
            ..first
        })
    }
}
