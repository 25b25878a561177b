//! Tells from the CPU time of its thread whether the guest runs a vCPU.
//!
//! The thread of an offline vCPU wakes only when QEMU interrupts all vCPUs, as it does for a plug: six recorded ones had
//! less than 0.5 ms each after seven minutes. A busy vCPU passes any such mark at once. An idle one on KVM may not, but
//! it serves the timers of its kernel, so its time keeps rising.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::process::VcpuThread;

/// The number of rises from which an idle vCPU counts as online.
const RISES: u32 = 3;
/// Rises that are closer together count as one.
const APART: Duration = Duration::from_secs(1);
/// After this time without a rise, the count starts again. The lockup detector of Linux wakes each CPU every 4 s.
const STILL: Duration = Duration::from_secs(30);

/// The vCPU threads of one QEMU that have hardly run, by thread ID.
#[derive(Debug, Default)]
pub struct OnlineVcpus {
    doubtful: BTreeMap<i32, Rises>,
    plugged: usize,
}

#[derive(Debug, Clone, Copy)]
struct Rises {
    time: Duration,
    count: u32,
    last: Duration,
}

impl OnlineVcpus {
    /// Adds a reading of all `threads` at the monotonic time `at`. Returns the number of offline vCPUs.
    pub fn count_offline(&mut self, at: Duration, threads: &[VcpuThread]) -> u32 {
        let earlier = std::mem::take(&mut self.doubtful);
        let follows_plug = std::mem::replace(&mut self.plugged, threads.len()) != threads.len();
        for thread in threads.iter().filter(|thread| !thread.has_run()) {
            let first = Rises { time: thread.time, count: 0, last: at };
            let mut rises = earlier.get(&thread.thread_id).copied().unwrap_or(first);
            let has_risen = std::mem::replace(&mut rises.time, thread.time) < thread.time;
            let since = at.saturating_sub(rises.last);
            if has_risen && !follows_plug && since >= APART {
                rises.count = rises.count.saturating_add(1);
                rises.last = at;
            } else if !has_risen && since > STILL {
                rises.count = 0;
            }
            self.doubtful.insert(thread.thread_id, rises);
        }
        self.doubtful.values().filter(|rises| rises.count < RISES).count() as u32
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether a vCPU is offline in each second of five minutes, if its thread has run for `micros` until that second.
    fn offline(micros: fn(u64) -> u64) -> Vec<bool> {
        let mut vcpus = OnlineVcpus::default();
        let read = |second| {
            let time = Duration::from_micros(micros(second));
            let thread = VcpuThread { index: 1, thread_id: 7, time, waited: None };
            vcpus.count_offline(Duration::from_secs(second), &[thread]) == 1
        };
        (0..300).map(read).collect()
    }

    #[test]
    fn a_vcpu_is_online_if_it_has_worked_or_its_time_keeps_rising() {
        assert!(!offline(|_| 20_000).contains(&true));
        assert!(!offline(|second| 400 + second / 2 * 20)[6..].contains(&true));
        assert!(!offline(|_| 406).contains(&false));
        // QEMU interrupts the thread once a minute.
        assert!(!offline(|second| 400 + second / 60 * 50).contains(&false));
    }
}
