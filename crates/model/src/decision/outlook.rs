//! The next steps of a policy, for `explain`.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{Amount, Moment};

/// The conditions of the next scale-up and the next shrink.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct Outlook {
    /// The usage at which the guest grows. `None` if the maximum, a hold, the budget or the method forbids a scale-up, and if a
    /// policy program decides.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grows_at: Option<Amount>,
    /// The time for which this usage must last; zero means at once.
    #[serde(with = "crate::seconds")]
    #[schemars(with = "crate::schema::Seconds")]
    pub grows_after: Duration,
    /// The usage below which the guest shrinks. `None` at its minimum, and if the policy has no such threshold.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shrinks_below: Option<Amount>,
    /// The time for which the policy `adaptive` keeps a peak, with the extensions after shrinks that were soon reversed. `None` for other
    /// policies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(with = "crate::seconds::optional")]
    #[schemars(with = "Option<crate::schema::Seconds>")]
    pub window: Option<Duration>,
    /// The setting `patience` of the policy `adaptive`. `None` for other policies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(with = "crate::seconds::optional")]
    #[schemars(with = "Option<crate::schema::Seconds>")]
    pub patience: Option<Duration>,
    /// The next shrink if the usage does not change; `None` if the size fits the usage.
    pub shrink: Option<NextShrink>,
    /// The size for the highest need of the last 10 minutes, with headroom. The guest can need more if it used its whole
    /// allocation. `None` before the first measurement.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lower: Option<Amount>,
    /// The size for the highest need of the last 24 hours, with headroom. `None` if this need is unknown, because the guest
    /// reached its allocation or its maximum.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upper: Option<Amount>,
}

/// An expected shrink.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct NextShrink {
    pub to: Amount,
    /// The earliest time.
    pub not_before: Moment,
    /// The peak that prevents an earlier shrink. `None` if no such peak is in the window.
    pub peak: Option<Amount>,
    /// Whether the agent only waits for the end of `watch_first`, because all other conditions are met earlier.
    #[serde(default)]
    pub watch_first: bool,
}
