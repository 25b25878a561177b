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

/// The last readings of one VM.
#[derive(Debug, Default)]
pub(super) struct Polling {
    of_group: Option<PolledTime>,
    /// The same for the vCPU threads.
    of_vcpus: Option<PolledTime>,
    /// The time of the vCPUs without polling, up to that reading.
    worked: Duration,
}

impl Polling {
    /// The times of a control group that has `used` so much.
    pub(super) fn of_group(
        &mut self,
        counters: &HaltPolling,
        used: Duration,
    ) -> Option<PolledTime> {
        let is_recent = |last: PolledTime| (last.used..last.used + READ_AFTER).contains(&used);
        if !self.of_group.is_some_and(is_recent) {
            self.of_group = counters.read().map(|polled| PolledTime { used, polled });
        }
        self.of_group
    }

    /// The time for which vCPUs that have `used` so much have worked. Like `used`, it falls when a vCPU is unplugged.
    pub(super) fn work_of_vcpus(
        &mut self,
        counters: Option<&HaltPolling>,
        used: Duration,
    ) -> Duration {
        let now = counters
            .and_then(HaltPolling::read)
            .map(|polled| PolledTime { used, polled });
        let before = std::mem::replace(&mut self.of_vcpus, now);
        self.worked = match before.zip(now) {
            // The kernel updates the two counters at different times, so their difference could fall.
            Some((before, now)) if before.used <= used => {
                let polled = now.polled.saturating_sub(before.polled);
                self.worked + (used - before.used).saturating_sub(polled)
            }
            Some(_) => Duration::ZERO,
            None => used,
        };
        self.worked
    }
}
