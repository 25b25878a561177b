//! Follows the CPU time of a VM before a tick asks QEMU, because a busy VM raises two questions that the decision cannot wait for.
//!
//! 1. Does the guest work, or does [KVM poll](vm_autoscale_pve::HaltPolling)? Where the kernel hides that, QEMU is asked.
//! 2. How much memory came with a new load? The guest gets vCPUs within two seconds, and its regular statistics can be seven seconds old.

use std::time::Duration;

use crate::reader::PolledTime;
use vm_autoscale_model::Cores;
use vm_autoscale_pve::qmp::QueryResult;
use vm_autoscale_schedule::ticks::CPU_MEASURED_FOR;

/// Below this usage, polling changes no decision, and is worth no query.
const BUSY: Cores = Cores::milli(250);
/// A load begins when the usage rises by this much. The first tick of a load can see less than half of it.
const NEW_LOAD: Cores = Cores::milli(400);
/// The time after that in which each tick gets fresh statistics.
const LOAD_SETTLES: Duration = Duration::from_secs(4);

/// What a tick must ask at once.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Urgent {
    pub(super) halt_polling: bool,
    pub(super) statistics: bool,
}

#[derive(Debug, Default)]
pub(super) struct Work {
    /// The time of the last measurement, and the CPU time until then.
    last: Option<(Duration, Duration)>,
    /// The usage of that measurement without polling.
    working: Cores,
    load_began: Option<Duration>,
    counted: Option<PolledTime>,
    /// The fraction of the CPU time that was polling, between the last two counts.
    polled_fraction: f64,
    has_no_kvm: bool,
}

impl Work {
    /// Adds that the VM has `used` this CPU time until `at`. `polled` is the count of the kernel.
    pub(super) fn follow(
        &mut self,
        at: Duration,
        used: Duration,
        polled: Option<PolledTime>,
    ) -> Urgent {
        let (then, before) = *self.last.get_or_insert((at, used));
        let span = at.saturating_sub(then);
        if span < CPU_MEASURED_FOR {
            return Urgent::default();
        }
        self.last = Some((at, used));
        if let Some(polled) = polled {
            self.count(polled);
        }
        let usage = Cores::from_f64(used.saturating_sub(before).div_duration_f64(span));
        let working = usage.saturating_sub(self.polled(usage));
        if working >= std::mem::replace(&mut self.working, working) + NEW_LOAD {
            self.load_began = Some(at);
        }
        Urgent {
            halt_polling: polled.is_none()
                && !self.has_no_kvm
                && (usage >= BUSY || self.counted.is_none()),
            statistics: self.load_began.is_some_and(|began| at < began + LOAD_SETTLES),
        }
    }

    /// Adds QEMU's `answer` about the polling up to the last measurement.
    pub(super) fn answered(&mut self, answer: &QueryResult<Option<Duration>>) {
        match (answer, self.last) {
            (Ok(Some(polled)), Some((_, used))) => self.count(PolledTime { used, polled: *polled }),
            (Ok(None), _) => self.has_no_kvm = true,
            _ => {}
        }
    }

    /// The part of `usage` that is polling.
    pub(super) fn polled(&self, usage: Cores) -> Cores {
        Cores::from_f64(usage.as_f64() * self.polled_fraction)
    }

    fn count(&mut self, now: PolledTime) {
        // The sum of QEMU falls when a vCPU is unplugged.
        if let Some(before) = self.counted.replace(now)
            && before.used < now.used
            && let Some(polled) = now.polled.checked_sub(before.polled)
        {
            self.polled_fraction = polled.div_duration_f64(now.used - before.used).min(1.0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: Cores = Cores::whole(1);

    fn millis(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    #[test]
    fn only_the_first_seconds_of_a_real_load_need_fresh_statistics() {
        let mut work = Work::default();
        let mut time = PolledTime { used: Duration::ZERO, polled: Duration::ZERO };
        // The milliseconds that the VM has used and polled in each second.
        let seconds = [[(20, 0); 3], [(820, 750); 3], [(1000, 0); 3], [(1000, 0); 3]];
        let mut asked = Vec::new();
        for (second, (used, polled)) in (0..).zip(seconds.concat()) {
            time.used += millis(used);
            time.polled += millis(polled);
            let urgent = work.follow(Duration::from_secs(second), time.used, Some(time));
            assert!(!urgent.halt_polling);
            asked.extend(urgent.statistics.then_some(second));
        }
        assert_eq!(asked, [6, 7, 8, 9]);
    }

    #[test]
    fn without_the_kernels_count_qemu_is_asked_while_the_vm_is_busy() {
        let mut work = Work::default();
        work.follow(millis(0), millis(0), None);
        // The time, the CPU time, QEMU's answer if it is asked, and the polled part of one core afterwards.
        for (at, used, answer, polled) in [
            (1000, 10, Some(500), 0),
            (2000, 20, None, 0),
            (3000, 1010, Some(1400), 900),
            // A vCPU was unplugged.
            (4000, 2010, Some(300), 900),
            (5000, 3010, Some(300), 0),
        ] {
            let urgent = work.follow(millis(at), millis(used), None);
            assert_eq!(urgent.halt_polling, answer.is_some(), "at {at}");
            if let Some(answer) = answer {
                work.answered(&Ok(Some(millis(answer))));
            }
            assert_eq!(work.polled(ONE), Cores::milli(polled), "at {at}");
        }
        work.answered(&Ok(None));
        assert!(!work.follow(millis(6000), millis(4010), None).halt_polling);
    }
}
