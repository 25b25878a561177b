//! Takes [KVM's halt polling](HaltPolling) out of the CPU times of a VM.

use std::time::Duration;

use vm_autoscale_pve::HaltPolling;

/// The CPU time of a VM after which the counters are read again. An idle VM hardly polls.
const READ_AFTER: Duration = Duration::from_millis(100);

/// The CPU time of a VM's control group, and the part of it that was polling.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PolledTime {
    pub(crate) used: Duration,
    pub(crate) polled: Duration,
}

/// The last reading of one VM.
#[derive(Debug, Default)]
pub(super) struct Polling(Option<PolledTime>);

impl Polling {
    /// The times of a control group that has `used` so much.
    pub(super) fn read(&mut self, counters: &HaltPolling, used: Duration) -> Option<PolledTime> {
        let is_recent = |last: PolledTime| (last.used..last.used + READ_AFTER).contains(&used);
        if !self.0.is_some_and(is_recent) {
            self.0 = counters.read().map(|polled| PolledTime { used, polled });
        }
        self.0
    }
}
