//! The outcome of a change, as read back from QEMU and the kernel.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{Amount, Change, Moment, OutcomeCause, Reading};

/// The outcome of a change. It depends on the value that was read back, not on the exit code of `qm set`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "lowercase")]
#[derive(strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "lowercase")]
pub enum Outcome {
    /// The requested value was read back.
    Applied,
    /// The value changed, but did not reach the requested value.
    Partial(OutcomeCause),
    /// Proxmox VE keeps the value for the next power cycle.
    Pending(OutcomeCause),
    /// The guest or Proxmox VE refused the change; with the reason.
    Refused(OutcomeCause),
    /// The guest needed the memory that was taken from it, and got it back; with the event that showed it.
    Undone(OutcomeCause),
    /// The change was not tried, or Proxmox VE declined it at once, because the situation changed after the decision:
    /// migration, lock, pause, no quorum. This does not count as a failure of the method.
    #[serde(alias = "withheld")]
    Skipped(OutcomeCause),
    /// The value could not be read back, or the command did not finish; with the reason.
    Unknown(OutcomeCause),
}

impl Outcome {
    /// The outcome as one word, for tables and structured fields.
    pub fn word(&self) -> &'static str {
        self.into()
    }

    /// Whether the value has reached its target, or is on its way there.
    pub fn is_on_course(&self) -> bool {
        matches!(self, Self::Applied | Self::Partial(OutcomeCause::StillMoving { .. }))
    }

    /// Whether the real value changed.
    pub fn moved(&self) -> bool {
        matches!(self, Self::Applied | Self::Partial(_))
    }
}

/// A change that was tried, and its result.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct ChangeResult {
    /// The requested change.
    pub change: Change,
    pub outcome: Outcome,
    /// The allocation after the change, as read back.
    pub now: Reading<Amount>,
    /// The time of the read-back. The JSON form of an event contains it in addition to the event's own `at`.
    #[serde(rename = "read_back_at")]
    pub at: Moment,
    /// The time from the start of the command to the read-back.
    #[serde(with = "crate::seconds")]
    #[schemars(with = "crate::schema::Seconds")]
    pub took: Duration,
}
