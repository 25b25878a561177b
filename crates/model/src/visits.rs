//! When the agent fetches fresh statistics from a VM that can get more memory.
//!
//! A program can use up the available memory of a guest in half a second, and QEMU polls the guest only every two seconds. Fetching
//! the statistics ten times a second from every VM would cost several cores on a large node. The node's own figures are no
//! substitute: a rise in a guest with a full page cache changes neither its resident memory nor its page faults.
//!
//! But a guest can touch memory only while a vCPU runs. So the time of its vCPUs is the clock of its visits:
//!
//! ```text
//!  read the vCPU time ──► enough to use a quarter ──► visit ──► has the need risen? ──► decide at once
//!          ▲              of the available memory?      │
//!          └────────────────────────────────────────────┘
//! ```
//!
//! An idle VM gets no such visit, and only the regular queries of [`crate::ticks`]. A VM whose memory moves without much vCPU time, as
//! in a slow rise or after a change, gets one every second.
//!
//! Two caps bound the cost. After a visit, the monitor belongs to Proxmox VE for as long as the visit took, or for a [`BEAT`] if the
//! guest rises. And the node has a budget of visits, which goes to the guests with the least time left.
//!
//! The caller passes the time, as a span since any fixed moment, so the daemon and the twin test follow the same rule.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::ticks::SHORT_INTERVAL;
use crate::{Amount, MemoryNeed, Mib, Plan, Snapshot, VirtioMem, VmId, VmView};

/// The MiB that one vCPU is taken to touch in a second, which is about the speed of KVM. A faster program is seen later in its rise.
pub const VCPU_TOUCHES: f64 = 2048.0;
/// A visit is due when the guest can have used this fraction of its available memory. The rest must last for a second visit, the
/// decision and the plug.
const VISIT_AFTER: f64 = 0.25;
/// A decision is due when the need has risen since the last one by this fraction of what the guest has left.
const DECIDE_AFTER: f64 = 0.25;
/// The need of a guest at rest moves by less than this.
const NOISE: Mib = Mib(32);
/// The time for which a guest is visited every second after its memory has moved. The steps of a job can be a few seconds apart.
const SETTLES: Duration = Duration::from_secs(6);
/// The least vCPU time between two visits. Answering a visit takes the guest some time, too.
const LEAST_VCPU_TIME: Duration = Duration::from_millis(20);
/// The least pause between two visits to a VM. The vCPU times are read at multiples of it, so that all VMs share one wake-up.
pub const BEAT: Duration = Duration::from_millis(50);
/// The visits a second on the whole node. Each costs QEMU and the agent 2 to 3 ms of CPU time.
const VISITS_A_SECOND: f64 = 30.0;
/// The visits that a calm node saves up: enough for 30 VMs that rise at once.
const SAVED_VISITS: f64 = 120.0;

/// The VMs that can get more memory, and the node's budget of visits.
#[derive(Debug, Clone, Default)]
pub struct Visits {
    guests: BTreeMap<VmId, Guest>,
    /// The part of [`SAVED_VISITS`] that is used up, and the time of that figure.
    spent: f64,
    spent_at: Duration,
}

#[derive(Debug, Clone, Default)]
struct Guest {
    vcpus: u32,
    /// Windows collects its statistics through WMI, which takes CPU time. It gets one visit a second at most.
    is_windows: bool,
    /// The available memory in the last statistics; `None` while the guest does not report it.
    available: Option<Mib>,
    /// The need that the last decision has seen.
    decided_need: Option<Mib>,
    /// The size to which the changes of that decision and of earlier ones lead; zero if its memory is not being changed.
    target: Mib,
    /// Whether a visit has seen a rise since then.
    has_risen: bool,
    /// The need and the sizes at their last move, and the time until which the guest counts as moving.
    last_need: Option<Mib>,
    last_sizes: (Option<Mib>, Option<VirtioMem>),
    moves_until: Duration,
    /// The vCPU time at its last reading; `None` if it is unknown.
    vcpu_time: Option<Duration>,
    read_at: Duration,
    /// The vCPU time at the start of the last visit; `None` if that visit does not count.
    visited_vcpu_time: Option<Duration>,
    visited_at: Duration,
    /// The end of the pause after the last visit; `None` during a visit.
    rests_until: Option<Duration>,
}

impl Visits {
    /// Takes the VMs that can get more memory from the `plan` for `snapshot`, and forgets all others.
    pub fn follow(&mut self, snapshot: &Snapshot, plan: &Plan, now: Duration) {
        let mut known = std::mem::take(&mut self.guests);
        let guests = plan.watched.iter().filter_map(|vm| snapshot.vms.get(vm));
        for vm in guests.filter(|vm| vm.container.is_none()) {
            let mut guest = known.remove(&vm.id).unwrap_or_else(|| Guest {
                rests_until: Some(now),
                ..Guest::default()
            });
            guest.follow(vm, now);
            self.guests.insert(vm.id, guest);
        }
        for change in &plan.changes {
            if let Some(guest) = self.guests.get_mut(&change.vm) {
                guest.record_target(change.to);
            }
        }
        for (vm, _) in &plan.upkeep.virtio_mem {
            self.expect_move(*vm, now);
        }
    }

    /// Whether `vm` can get more memory.
    pub fn contains(&self, vm: VmId) -> bool {
        self.guests.contains_key(&vm)
    }

    /// Whether a visit has seen a rise that no decision has got yet.
    pub fn has_rise(&self) -> bool {
        self.guests.values().any(|guest| guest.has_risen)
    }

    /// The same for one VM.
    pub fn has_risen(&self, vm: VmId) -> bool {
        self.guests.get(&vm).is_some_and(|guest| guest.has_risen)
    }

    /// The next time at which a visit can become due; `None` if there is no VM to visit.
    pub fn wakes_at(&self, now: Duration) -> Option<Duration> {
        let earliest = self.guests.values().filter_map(Guest::next_reading).min()?;
        let beats = earliest.max(now).div_duration_f64(BEAT) as u32;
        Some(BEAT * (beats + 1))
    }

    /// The VMs whose vCPUs can have run long enough for a visit. The caller reads their time for [`Self::record_vcpu_time`].
    pub fn to_read(&self, now: Duration) -> Vec<VmId> {
        let is_due = |guest: &Guest| guest.next_reading().is_some_and(|at| at <= now);
        let due = self.guests.iter().filter(|(_, guest)| is_due(guest));
        due.map(|(vm, _)| *vm).collect()
    }

    /// Stores the time for which all vCPUs of `vm` have run; `None` if it is unknown.
    pub fn record_vcpu_time(&mut self, vm: VmId, time: Option<Duration>, now: Duration) {
        let Some(guest) = self.guests.get_mut(&vm) else {
            return;
        };
        // The sum falls when a vCPU is unplugged, or QEMU is started again.
        if time < guest.vcpu_time {
            guest.visited_vcpu_time = None;
        }
        guest.vcpu_time = time;
        guest.read_at = now;
    }

    /// Begins the visits that are due and within the budget, the most urgent first. `is_free` says whether a monitor can take one.
    /// The caller reports each of them to [`Self::end`].
    pub fn begin(&mut self, now: Duration, is_free: impl Fn(VmId) -> bool) -> Vec<VmId> {
        let earned = now.saturating_sub(self.spent_at).as_secs_f64() * VISITS_A_SECOND;
        self.spent = (self.spent - earned).max(0.0);
        self.spent_at = now;

        let guests = self.guests.iter_mut();
        let mut due = Vec::from_iter(guests.filter(|(vm, it)| it.is_due(now) && is_free(**vm)));
        due.sort_by(|(_, a), (_, b)| a.seconds_left().total_cmp(&b.seconds_left()));
        due.truncate((SAVED_VISITS - self.spent) as usize);
        self.spent += due.len() as f64;
        for (_, guest) in &mut due {
            guest.visited_vcpu_time = guest.vcpu_time;
            guest.visited_at = now;
            guest.rests_until = None;
        }
        due.into_iter().map(|(vm, _)| *vm).collect()
    }

    /// Ends the visit to `vm`, which has found this `need`. Without one, the visit is due again after its pause.
    pub fn end(&mut self, vm: VmId, need: Option<&MemoryNeed>, now: Duration) {
        let Some(guest) = self.guests.get_mut(&vm) else {
            return;
        };
        match need {
            Some(need) => {
                guest.record_need(Some(need), now);
                guest.has_risen |= guest.is_rise(need);
            }
            None => guest.visited_vcpu_time = None,
        }
        // A guest that rises has no time for a long pause after a late answer.
        let took = now.saturating_sub(guest.visited_at);
        let pause = if guest.is_windows {
            SHORT_INTERVAL
        } else if guest.has_risen {
            BEAT
        } else {
            took.max(BEAT)
        };
        guest.rests_until.get_or_insert(now + pause);
    }

    /// Visits `vm` every second for a while, because the agent works on its memory.
    pub fn expect_move(&mut self, vm: VmId, now: Duration) {
        if let Some(guest) = self.guests.get_mut(&vm) {
            guest.moves_until = now + SETTLES;
        }
    }
}

impl Guest {
    fn follow(&mut self, vm: &VmView, now: Duration) {
        let need = vm.memory.need.value().filter(|need| !need.includes_cache);
        self.vcpus = vm.cpu.vcpus.get().unwrap_or(vm.cpu.configured).max(1);
        self.is_windows = vm.memory.balloon.is_filled_at_boot;
        self.decided_need = need.map(|need| need.need);
        self.has_risen = false;
        self.target = Mib::ZERO;
        for change in &vm.running_changes {
            self.record_target(change.to);
        }
        self.record_need(need, now);
        let sizes = (vm.memory.allocated().get(), vm.memory.virtio_mem);
        if sizes != self.last_sizes {
            self.last_sizes = sizes;
            self.moves_until = now + SETTLES;
        }
    }

    fn record_target(&mut self, target: Amount) {
        if let Amount::Memory(size) = target {
            self.target = self.target.max(size);
        }
    }

    fn record_need(&mut self, need: Option<&MemoryNeed>, now: Duration) {
        self.available = need.and_then(|need| need.available);
        let need = need.map(|need| need.need);
        let has_moved = match (self.last_need, need) {
            (Some(last), Some(need)) => last.0.abs_diff(need.0) >= NOISE.0,
            (None, None) => false,
            _ => true,
        };
        if has_moved {
            self.last_need = need;
            self.moves_until = now + SETTLES;
        }
    }

    fn is_rise(&self, need: &MemoryNeed) -> bool {
        let (Some(decided), Some(available)) = (self.decided_need, need.available) else {
            return false;
        };
        let step = need.need.saturating_sub(decided);
        // Memory that is on its way counts, because a higher target makes no balloon faster.
        let left = available.max(self.target.saturating_sub(need.need));
        step >= NOISE && step.as_f64() >= left.as_f64() * DECIDE_AFTER
    }

    /// The vCPU time since the last visit that counts.
    fn has_run(&self) -> Option<Duration> {
        Some(self.vcpu_time?.saturating_sub(self.visited_vcpu_time?))
    }

    /// The vCPU time in which the guest can use up what was available at its last statistics.
    fn lasts(&self) -> Duration {
        Duration::from_secs_f64(self.available.unwrap_or_default().as_f64() / VCPU_TOUCHES)
    }

    /// The vCPU time that is left at worst. It is negative for a guest that has waited for long, so every guest gets its turn.
    fn seconds_left(&self) -> f64 {
        self.lasts().as_secs_f64() - self.has_run().unwrap_or_default().as_secs_f64()
    }

    /// The vCPU time until the next visit; `None` for a guest that is visited every second instead.
    fn until_visit(&self) -> Option<Duration> {
        if self.available.is_none() || self.vcpu_time.is_none() {
            return None;
        }
        let allowed = self.lasts().mul_f64(VISIT_AFTER).max(LEAST_VCPU_TIME);
        let has_run = self.has_run().unwrap_or(Duration::MAX);
        Some(allowed.saturating_sub(has_run))
    }

    /// The time of the visit that is due whatever the vCPUs do.
    fn timed_visit(&self) -> Option<Duration> {
        let at = self.visited_at + SHORT_INTERVAL;
        (at <= self.moves_until || self.until_visit().is_none()).then_some(at)
    }

    /// The earliest time at which a visit can be due, if all vCPUs run from their last reading on; `None` during a visit.
    fn next_reading(&self) -> Option<Duration> {
        let by_vcpus = self.until_visit().map(|it| self.read_at + it / self.vcpus);
        let earliest = by_vcpus.into_iter().chain(self.timed_visit()).min()?;
        Some(earliest.max(self.rests_until?))
    }

    fn is_due(&self, now: Duration) -> bool {
        let has_rested = self.rests_until.is_some_and(|until| until <= now);
        let has_run_enough = self.until_visit() == Some(Duration::ZERO);
        has_rested && (has_run_enough || self.timed_visit().is_some_and(|at| at <= now))
    }
}
