//! The measurements of one resource of a guest since the previous tick.

use vm_autoscale_model::{Cores, Mib, Moment, Percent, Size};

use crate::policy::Sample;

/// The measurements of one resource since the previous tick.
pub(crate) struct Usage {
    pub(crate) samples: Vec<Sample>,
    /// The time of the last measurement.
    pub(crate) read: Moment,
    pub(crate) under_pressure: bool,
    /// See [`crate::policy::Observation::waiting`].
    pub(crate) waiting: Option<Cores>,
    /// See [`crate::policy::Observation::more_can_wait`].
    pub(crate) more_can_wait: bool,
    /// See [`crate::policy::Observation::throttled`].
    pub(crate) throttled: Option<Percent>,
    /// Memory that the guest has just used and freed again, too briefly for a sample. `None` for CPU.
    pub(crate) spike: Option<Mib>,
    /// Whether the guest has just reported an OOM kill. `None` if the guest does not count its kills, and for CPU.
    pub(crate) killed: Option<bool>,
    /// Whether the node confirms that the guest has used nearly all of its memory. False for CPU.
    pub(crate) was_full: bool,
    /// The least memory for the guest, whatever the policy wants. Zero for CPU.
    pub(crate) least: Mib,
    /// The memory that the guest reports to need, if the node cannot confirm it.
    pub(crate) reported_need: Option<Mib>,
}

impl Usage {
    /// The last sample, which for memory is the need.
    pub(crate) fn need(&self) -> Size {
        self.samples.last().map_or(Size::ZERO, |last| last.value)
    }
}
