//! The memory that a guest has got ahead of a rise. It goes back within minutes if the rise does not use it.
//!
//! A policy would keep it for hours, because it takes every scale-up for a need.

use serde::{Deserialize, Serialize};

use crate::tuning::{SMALL_STEP, UNUSED_AFTER, UNUSED_EXPIRES, UNUSED_IN_CONTAINER_AFTER};
use vm_autoscale_model::{ChangeResult, GuestKind, Moment, Reason, Size};

/// The scale-ups of one rise.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) struct Advance {
    /// The size before the first of them.
    pub(crate) from: Size,
    /// The highest need since then.
    pub(crate) peak: Size,
    /// The last scale-up, clear step of the peak, or rise that would have caused another scale-up.
    at: Moment,
}

impl Advance {
    /// The state after the change `done`.
    pub(crate) fn after(last: Option<Self>, done: &ChangeResult) -> Option<Self> {
        if !done.outcome.moved() || !done.change.grows() {
            return last;
        }
        match done.change.reason.cause() {
            Reason::NeedRises { need, .. } => {
                let from = Size::from(done.change.from);
                let peak = Size::from(*need);
                Some(Self {
                    from: last.map_or(from, |last| last.from.min(from)),
                    peak: last.map_or(peak, |last| last.peak.max(peak)),
                    at: done.at,
                })
            }
            // The need of a guest that was full is unknown.
            Reason::UnderMemoryPressure { .. }
            | Reason::ProgramKilled { .. }
            | Reason::Deflated => None,
            _ => last,
        }
    }

    /// The state after a reading of `need`; `None` if it has expired.
    pub(crate) fn with_need(self, need: Size, now: Moment) -> Option<Self> {
        let at = if need >= self.peak + SMALL_STEP.into() {
            now
        } else {
            self.at.min(now)
        };
        (now.since(at) < UNUSED_EXPIRES).then_some(Self {
            peak: self.peak.max(need),
            at,
            ..self
        })
    }

    /// Lets the rise go on at `now`, although it has no new peak.
    pub(crate) fn prolong(&mut self, now: Moment) {
        self.at = now;
    }

    /// The time at which the rise counts as ended, unless it goes on.
    pub(crate) fn ends(self, kind: GuestKind) -> Moment {
        match kind {
            GuestKind::Qemu => self.at + UNUSED_AFTER,
            GuestKind::Lxc => self.at + UNUSED_IN_CONTAINER_AFTER,
        }
    }
}
