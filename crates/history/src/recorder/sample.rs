//! The readings of one decision, and their sums over a minute.

use crate::store::Guest;
use crate::usage::{Limits, Row, Usage, with_known};
use vm_autoscale_model::{Amount, GuestKind, Percent, Verdict, VmId, VmView};

/// The readings of one VM at one decision.
#[derive(Debug, Clone)]
pub struct Sample {
    pub(super) guest: Guest,
    /// Need and allocation in thousandths of a core.
    cpu: Option<[i64; 2]>,
    /// Need and allocation in MiB.
    memory: Option<[i64; 2]>,
    throttled: f64,
    limits: Limits,
}

/// The sums of one VM in the current minute. Times are in milliseconds, not in seconds.
#[derive(Debug, Default)]
pub(super) struct Sums {
    cpu: Usage,
    memory: Usage,
    throttled: f64,
    limits: Limits,
}

impl Sums {
    pub(super) fn add(&mut self, sample: &Sample, ms: i64) {
        self.cpu.count(sample.cpu, ms);
        self.memory.count(sample.memory, ms);
        self.throttled += sample.throttled * ms as f64;
        self.limits = with_known(sample.limits, self.limits);
    }

    /// The milliseconds for which a resource of `sample` is known.
    pub(super) fn known_ms(&self, sample: &Sample) -> i64 {
        let cpu = sample.cpu.map_or(0, |_| self.cpu.seconds);
        cpu.max(sample.memory.map_or(0, |_| self.memory.seconds))
    }

    pub(super) fn row(&self) -> Row {
        Row {
            cpu: self.cpu.in_seconds(),
            memory: self.memory.in_seconds(),
            throttled: (self.throttled / 1000.0).round() as i64,
            limits: self.limits,
        }
    }
}

impl Sample {
    /// A sample of `guest`. `cpu` and `memory` are need and allocation in cores and MiB.
    pub fn for_guest(guest: Guest, cpu: Option<[f64; 2]>, memory: Option<[f64; 2]>) -> Self {
        let amounts = Self::from_amounts(guest.vmid, cpu, memory, 0.0);
        Self { guest, ..amounts }
    }

    /// A sample of the VM `vmid`. `cpu` and `memory` are need and allocation in cores and MiB. `throttled` is the fraction
    /// of the time in which the CPU limit limited the VM.
    pub fn from_amounts(
        vmid: VmId,
        cpu: Option<[f64; 2]>,
        memory: Option<[f64; 2]>,
        throttled: f64,
    ) -> Self {
        let whole =
            |amounts: [f64; 2], unit: f64| amounts.map(|amount| (amount * unit).round() as i64);
        Self {
            guest: Guest {
                vmid,
                kind: GuestKind::Qemu,
                uuid: None,
                uid: None,
                name: String::new(),
            },
            cpu: cpu.map(|cores| whole(cores, 1000.0)),
            memory: memory.map(|mib| whole(mib, 1.0)),
            throttled,
            limits: Limits::default(),
        }
    }

    pub(super) fn new(vm: &VmView, cpu: &Verdict, memory: &Verdict) -> Self {
        let both = |verdict: &Verdict| {
            let known = verdict.need.get().zip(verdict.allocation.get());
            known.map(|(need, has)| [need.value(), has.value()])
        };
        // A need with page cache would give a wrong size.
        let has_cache = vm.memory.need.value().is_some_and(|need| need.includes_cache);
        let throttled = vm.cpu.usage.value().and_then(|usage| usage.throttled);
        let mut sample = Self::from_amounts(
            vm.id,
            both(cpu),
            if has_cache { None } else { both(memory) },
            throttled.map_or(0.0, Percent::fraction),
        );
        sample.guest = Guest::from(vm);
        let limit = |limit: Option<Amount>, unit: f64| {
            limit.map(|limit| (limit.value() * unit).round() as i64)
        };
        sample.limits = [
            limit(cpu.min, 1000.0),
            limit(cpu.max, 1000.0),
            limit(memory.min, 1.0),
            limit(memory.max, 1.0),
        ];
        sample
    }
}

impl Usage {
    /// Adds `ms` milliseconds with this need and allocation; `None` adds nothing.
    fn count(&mut self, known: Option<[i64; 2]>, ms: i64) {
        let Some([need, has]) = known else { return };
        self.seconds += ms;
        self.need += need * ms;
        self.has += has * ms;
        self.peak = self.peak.max(need);
    }

    /// Converts sums over milliseconds to sums over seconds. Less than half a second counts as unknown.
    fn in_seconds(self) -> Self {
        let ms = self.seconds;
        let seconds = (self.seconds + 500) / 1000;
        // The sums cover the rounded time, so that their means stay true.
        let round = |sum: i64| (sum * seconds + ms / 2) / ms;
        if seconds == 0 {
            return Self::default();
        }
        Self {
            seconds,
            need: round(self.need),
            busy: round(self.need) / seconds,
            peak: self.peak,
            has: round(self.has),
        }
    }
}
