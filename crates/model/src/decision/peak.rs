//! Daily peaks, as an admin sees them.

use serde::{Deserialize, Serialize};

use crate::Amount;

/// A time of the day at which a guest usually starts to need more.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct KnownPeak {
    /// The time of the day in the node's time zone, rounded to a quarter of an hour: `09:00`.
    pub at: String,
    /// The days of the week on which the peak was observed: `mon tue wed thu fri`.
    pub days: String,
    /// The usual need.
    pub needs: Amount,
    /// Whether the agent grows the guest before the peak. It does so for each peak that it lists.
    #[serde(default)]
    pub followed: bool,
}
