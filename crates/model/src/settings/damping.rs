//! The settings that slow the policy `threshold` down.

use std::time::Duration;

use serde::Serialize;

use crate::Percent;

/// The damping of the policy `threshold`, in the terms of the Kubernetes autoscaler.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct Damping {
    /// The tolerance around each threshold, as a percentage of the threshold.
    pub tolerance: Percent,
    /// The stabilization window for scale-ups: a scale-up goes to the smallest wanted size in the window.
    pub up: Duration,
    /// The stabilization window for shrinks: a shrink goes to the largest wanted size in the window.
    pub down: Duration,
    /// The limit of the change within a period.
    pub rate: Rate,
}

/// The largest change within a period, as a percentage of the size at its start; `None` means no limit.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct Rate {
    /// The largest scale-up.
    pub up: Option<Percent>,
    /// The largest shrink.
    pub down: Option<Percent>,
    pub period: Duration,
}

impl Damping {
    /// The windows of Kubernetes. A tolerance is not needed, because there are two thresholds.
    pub(super) const BUILT_IN: Self = Self {
        tolerance: Percent::whole(0),
        up: Duration::ZERO,
        down: Duration::from_secs(300),
        rate: Rate { up: None, down: None, period: Duration::from_secs(60) },
    };
}
