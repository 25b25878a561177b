//! The memory that a guest has got ahead of a rise: see [`crate::guest`]'s module `lead` for the rule.

use serde::{Deserialize, Serialize};

use crate::tuning::TUNING;
use vm_autoscale_model::{ChangeResult, Moment, Reason, Size};

/// The scale-ups of one rise, or of a job that recurs.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) struct Lead {
    /// The size before the first of them.
    pub(crate) from: Size,
    /// The highest need since then.
    pub(crate) peak: Size,
    /// The last time at which the guest asked for the lead.
    #[serde(rename = "at")]
    pub(crate) asked: Moment,
    /// Whether the guest has asked for it again after it was due to go back.
    #[serde(default)]
    recurs: bool,
}

impl Lead {
    /// The state after the change `done`.
    pub(crate) fn after(last: Option<Self>, done: &ChangeResult) -> Option<Self> {
        if !done.outcome.moved() || !done.change.grows() {
            return last;
        }
        match done.change.reason.cause() {
            Reason::NeedRises { need, .. } => {
                let from = Size::from(done.change.from);
                let mut lead = last.unwrap_or(Self {
                    from,
                    peak: Size::from(*need),
                    asked: done.at,
                    recurs: false,
                });
                lead.from = lead.from.min(from);
                lead.record_request(done.at);
                Some(lead)
            }
            // The need of a guest that was full is unknown.
            Reason::UnderMemoryPressure { .. }
            | Reason::ProgramKilled { .. }
            | Reason::Deflated => None,
            // What the guest gets for another reason after its rise is no lead.
            _ => last.filter(|last| done.at < last.ends()),
        }
    }

    /// Stores that the guest rises so far that it needs the lead.
    pub(crate) fn record_request(&mut self, now: Moment) {
        self.recurs |= now.since(self.asked) >= TUNING.lead_unused_after;
        self.asked = now;
    }

    /// The time at which the unused part goes back, unless the guest asks for it again.
    pub(crate) fn ends(self) -> Moment {
        if self.recurs {
            self.asked + TUNING.lead_recurs_within
        } else {
            self.asked + TUNING.lead_unused_after
        }
    }
}
