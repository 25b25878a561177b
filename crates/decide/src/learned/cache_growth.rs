//! The memory that a guest has got for its page cache: see [`crate::guest`]'s module `cache_growth` for the rule.

use serde::{Deserialize, Serialize};

use crate::tuning::TUNING;
use vm_autoscale_model::{ChangeResult, Mib, Moment, Reason, Size};

/// The scale-ups for one page cache.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) struct CacheGrowth {
    /// The size before the first of them, and after the last.
    pub(crate) from: Size,
    pub(crate) to: Size,
    /// The highest need since the first.
    pub(crate) peak: Size,
    /// The time at which the memory goes back, unless the guest reads heavily again.
    pub(crate) until: Moment,
}

impl CacheGrowth {
    /// The state after the change `done`.
    pub(crate) fn after(last: Option<Self>, done: &ChangeResult) -> Option<Self> {
        let change = &done.change;
        if !matches!(change.reason.cause(), Reason::CacheTooSmall { .. }) || !done.outcome.moved() {
            return last;
        }
        Some(Self {
            from: last.map_or(change.from.into(), |last| last.from),
            to: change.to.into(),
            peak: last.map_or(Size::ZERO, |last| last.peak),
            until: done.at + TUNING.grown_cache_kept,
        })
    }
}

/// The reads with a full page cache since the last change of the guest's memory, while they last without a break.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct CacheReads {
    since: Moment,
    last: Moment,
    amount: Size,
}

impl CacheReads {
    /// The state after a tick at which the guest reads this much `per_second`.
    pub(crate) fn after(before: Option<Self>, per_second: Mib, now: Moment) -> Self {
        // A time in the future comes from a clock that was set back.
        let before = before.filter(|before| before.last <= now);
        Self {
            since: before.map_or(now, |before| before.since),
            last: now,
            amount: before.map_or(Size::ZERO, |before| {
                before.amount + Size::from(per_second) * now.since(before.last).as_secs_f64()
            }),
        }
    }

    /// The amount that the guest has read, once the reads have lasted for a minute.
    pub(crate) fn lasting(self) -> Option<Size> {
        (self.last.since(self.since) >= TUNING.cache_reads_last).then_some(self.amount)
    }
}
