//! When the agent asks QEMU about the memory of a VM.
//!
//! A program can use up the available memory of a guest in half a second, and QEMU polls the guest only every two seconds. Fetching
//! the statistics ten times a second from every VM would cost several cores on a large node. The node's own figures are no
//! substitute: a rise in a guest with a full page cache changes neither its resident memory nor its page faults.
//!
//! But a guest can touch memory only while a vCPU runs. So its readings age by its CPU time:
//!
//! ```text
//!  read the CPU time ──► can the guest have used ──► visit ──► has the need risen? ──► decide at once
//!          ▲             all but a reserve?            │
//!          └───────────────────────────────────────────┘
//! ```
//!
//! Only a VM that can get more memory gets such a visit. It gets one every second while its memory moves, as in a slow rise or after a
//! change, or while it has little left. A VM that has hardly run is [quiet](Visits::is_quiet), and needs not even the regular queries of
//! [`crate::ticks`].
//!
//! Each guest has its own limits. A budget for the node would let VMs that only compute take the visits of one that rises.
//!
//! The caller passes the time, as a span since any fixed moment, so the daemon and the twin test follow the same rule.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::ticks::SHORT_INTERVAL;
use vm_autoscale_model::{
    Amount, GrowthLimit, MemoryNeed, Mib, Plan, Power, Reason, Resource, Snapshot, VirtioMem, VmId,
    VmView,
};

/// The MiB that a guest is taken to touch in a second, which is about the speed of one vCPU on KVM. A faster rise is seen later.
pub const VCPU_TOUCHES: f64 = 2048.0;
/// A visit is due when the guest can have used all available memory but this. It must last for the answer, the decision and the plug.
const RESERVE: Mib = Mib::gib(1);
/// A guest that has hardly more, or whose memory moves, can use this fraction of it.
const VISIT_AFTER: f64 = 0.25;
/// A decision is due when the need has risen since the last one by this fraction of what the guest has left.
const DECIDE_AFTER: f64 = 0.25;
/// The memory of a guest at rest moves by less than this.
const NOISE: Mib = Mib(32);
/// The time for which a guest is visited every second after its memory has moved. The steps of a job can be a few seconds apart.
const SETTLES: Duration = Duration::from_secs(6);
/// The least CPU time between two visits. Answering a visit takes the guest some time, too.
const LEAST_CPU_TIME: Duration = Duration::from_millis(20);
/// The least pause between two visits to a VM. The CPU times are read at multiples of it, so that all VMs share one wake-up.
pub const BEAT: Duration = Duration::from_millis(50);
/// The least interval of the visits to a guest whose memory rests. Each costs QEMU 3 to 5 ms of CPU time.
const AT_REST_EVERY: Duration = Duration::from_millis(250);
/// A guest is idle below this fraction of a core.
pub const IDLE: f64 = 0.05;
/// The age that the statistics of QEMU's own poll can have.
const POLL_AGE: Duration = Duration::from_secs(3);
/// An idle guest stays quiet until it can have touched this fraction of its available memory, or its margin if that is more.
const QUIET_UNTIL: f64 = 0.5;
const MARGIN: Mib = Mib(512);
/// The longest time for which the agent relies on an answer of QEMU.
pub const ASK_ANYWAY: Duration = Duration::from_secs(60);

/// The running VMs of the node.
#[derive(Debug, Clone, Default)]
pub struct Visits {
    guests: BTreeMap<VmId, Guest>,
}

#[derive(Debug, Clone, Default)]
struct Guest {
    /// Whether the agent would give it more memory for a rise.
    can_grow: bool,
    /// Windows collects its statistics through WMI, which takes CPU time. It gets one visit a second at most.
    is_windows: bool,
    /// The available memory in the last statistics; `None` while the guest does not report it.
    available: Option<Mib>,
    /// Whether that is less than its margin.
    has_little: bool,
    /// The need that the last decision has seen.
    decided_need: Option<Mib>,
    /// The size to which the changes of that decision and of earlier ones lead; zero if its memory is not being changed.
    target: Mib,
    /// Whether the node had too little for it then. The next decision can take that from a grown guest.
    was_refused: bool,
    /// Whether a visit has seen a rise since then.
    has_risen: bool,
    /// The need and the sizes at their last move, and the time until which the guest counts as moving.
    last_need: Option<Mib>,
    last_sizes: (Option<Mib>, Option<VirtioMem>),
    moves_until: Duration,
    /// The resident memory at its last move, and the last time at which anything else could have changed QEMU's answers.
    last_resident: Option<Mib>,
    stirred_at: Duration,
    /// The CPU time at its last reading; `None` if it is unknown.
    cpu_time: Option<Duration>,
    read_at: Duration,
    /// The CPU time since the last statistics; `None` if a visit has brought none.
    unseen: Option<Duration>,
    visited_at: Duration,
    /// The end of the pause after the last visit; `None` during a visit.
    rests_until: Option<Duration>,
    /// The time of the last answer, and the CPU time since then.
    answered_at: Duration,
    since_answer: Duration,
}

impl Visits {
    /// Takes the running VMs from `snapshot`, and from its `plan` those that can get more memory.
    pub fn follow(&mut self, snapshot: &Snapshot, plan: &Plan, now: Duration) {
        let runs = |vm: &VmView| {
            vm.container.is_none() && vm.owner == snapshot.node && vm.power == Power::Running
        };
        self.guests.retain(|vm, _| snapshot.vms.get(vm).is_some_and(runs));
        for vm in snapshot.vms.values().filter(|vm| runs(vm)) {
            let guest = self.guests.entry(vm.id).or_insert_with(|| Guest {
                rests_until: Some(now),
                stirred_at: now,
                ..Guest::default()
            });
            guest.can_grow = plan.watched.contains(&vm.id);
            guest.was_refused = plan.verdict(vm.id, Resource::Memory).is_some_and(|it| {
                matches!(
                    it.reason,
                    Reason::HostFull { .. } | Reason::CutShort { by: GrowthLimit::Node, .. }
                )
            });
            guest.follow(vm, now);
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

    /// Whether `vm` gets visits.
    pub fn contains(&self, vm: VmId) -> bool {
        self.guests.get(&vm).is_some_and(|guest| guest.can_grow)
    }

    /// Whether the last answers of QEMU about `vm` still hold, because nothing has happened since.
    pub fn is_quiet(&self, vm: VmId, now: Duration) -> bool {
        self.guests.get(&vm).is_some_and(|guest| {
            guest.answered_at >= guest.moves_until.max(guest.stirred_at + POLL_AGE)
                && guest.since_answer < guest.quiet_cpu_time()
                && now < guest.answered_at + ASK_ANYWAY
        })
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

    /// The VMs that can have run long enough for a visit. The caller reads their time for [`Self::record_cpu_time`].
    pub fn to_read(&self, now: Duration) -> Vec<VmId> {
        let is_due = |guest: &Guest| guest.next_reading().is_some_and(|at| at <= now);
        let due = self.guests.iter().filter(|(_, guest)| is_due(guest));
        due.map(|(vm, _)| *vm).collect()
    }

    /// Stores the `time` for which `vm` has worked until `now`; `None` if it is unknown. A lower time corrects the last one.
    pub fn record_cpu_time(&mut self, vm: VmId, time: Option<Duration>, now: Duration) {
        let Some(guest) = self.guests.get_mut(&vm) else {
            return;
        };
        let Some(span) = now.checked_sub(guest.read_at) else {
            return;
        };
        guest.read_at = now;
        let Some((before, time)) = std::mem::replace(&mut guest.cpu_time, time).zip(time) else {
            guest.unseen = None;
            guest.stirred_at = now;
            return;
        };
        // Several busy vCPUs count as one, or a guest that only computes would be visited all the time.
        let has_run = time.saturating_sub(before).min(span);
        let add = |sum: Duration| (sum + has_run).saturating_sub(before.saturating_sub(time));
        guest.unseen = guest.unseen.map(add);
        guest.since_answer = add(guest.since_answer);
        if has_run > span.max(SHORT_INTERVAL).mul_f64(IDLE) {
            guest.stirred_at = now;
        }
    }

    /// Begins the visits that are due. `is_free` says whether a monitor can take one. The caller reports each of them to [`Self::end`].
    pub fn begin(&mut self, now: Duration, is_free: impl Fn(VmId) -> bool) -> Vec<VmId> {
        let mut begun = Vec::new();
        for (vm, guest) in &mut self.guests {
            if guest.is_due(now) && is_free(*vm) {
                guest.unseen = Some(Duration::ZERO);
                guest.visited_at = now;
                guest.rests_until = None;
                begun.push(*vm);
            }
        }
        begun
    }

    /// Ends the visit to `vm`, which has found this `need`. Without one, the visit is due again after its pause.
    pub fn end(&mut self, vm: VmId, need: Option<&MemoryNeed>, now: Duration) {
        let Some(guest) = self.guests.get_mut(&vm) else {
            return;
        };
        match need {
            Some(need) => {
                guest.record_need(Some(need), now);
                guest.has_risen |= guest.can_grow && guest.is_rise(need);
                guest.record_answer(now);
            }
            None => guest.unseen = None,
        }
        // The monitor then belongs to Proxmox VE for as long as the visit took. A guest that rises has no time for that.
        let took = now.saturating_sub(guest.visited_at);
        let pause = if guest.is_windows {
            SHORT_INTERVAL
        } else if guest.has_risen {
            BEAT
        } else if now < guest.moves_until || need.is_none() {
            took.max(BEAT)
        } else {
            // The next visit begins with the beat after the pause.
            took.max((AT_REST_EVERY - BEAT / 2).saturating_sub(took))
        };
        guest.rests_until.get_or_insert(now + pause);
    }

    /// Stores that a regular query to `vm` was answered. For an idle guest that `has_statistics`, it is nearly as good as a visit.
    pub fn record_query(&mut self, vm: VmId, has_statistics: bool, now: Duration) {
        let Some(guest) = self.guests.get_mut(&vm) else {
            return;
        };
        guest.record_answer(now);
        if has_statistics && now >= guest.stirred_at + POLL_AGE {
            guest.unseen = guest.unseen.min(Some(POLL_AGE.mul_f64(IDLE)));
        }
    }

    /// Ends the quiet of `vm`, because somebody else may have changed it.
    pub fn stir(&mut self, vm: VmId, now: Duration) {
        if let Some(guest) = self.guests.get_mut(&vm) {
            guest.stirred_at = now;
        }
    }

    /// Visits `vm` every second for a while, because the agent works on its memory.
    pub fn expect_move(&mut self, vm: VmId, now: Duration) {
        if let Some(guest) = self.guests.get_mut(&vm) {
            guest.moves_until = now + SETTLES;
        }
    }
}

/// Whether a size differs from the `last` one by more than its noise.
fn has_moved(last: Option<Mib>, now: Option<Mib>) -> bool {
    match (last, now) {
        (Some(last), Some(now)) => last.0.abs_diff(now.0) >= NOISE.0,
        _ => last != now,
    }
}

impl Guest {
    fn follow(&mut self, vm: &VmView, now: Duration) {
        let memory = &vm.memory;
        let need = memory.need.value().filter(|need| !need.includes_cache);
        self.is_windows = memory.balloon.is_filled_at_boot;
        self.decided_need = need.map(|need| need.need);
        self.has_risen = false;
        self.target = Mib::ZERO;
        for change in &vm.running_changes {
            self.record_target(change.to);
        }
        self.record_need(need, now);
        let sizes = (memory.allocated().get(), memory.virtio_mem);
        if sizes != self.last_sizes {
            self.last_sizes = sizes;
            self.moves_until = now + SETTLES;
        }

        if has_moved(self.last_resident, memory.resident.get()) {
            self.last_resident = memory.resident.get();
            self.stirred_at = now;
        }
        // The end of a job takes little CPU time, and its growth must go back soon.
        let has_growth = memory.allocated().get() > Some(vm.configured_options.most_memory());
        if has_growth
            || self.has_little
            || vm.lock.is_some()
            || !vm.running_changes.is_empty()
            || vm.uptime.get() < Some(VmView::LONGEST_BOOT) && need.is_none()
        {
            self.stirred_at = now;
        }
    }

    fn record_target(&mut self, target: Amount) {
        if let Amount::Memory(size) = target {
            self.target = self.target.max(size);
        }
    }

    fn record_answer(&mut self, now: Duration) {
        self.answered_at = now;
        self.since_answer = Duration::ZERO;
    }

    fn record_need(&mut self, need: Option<&MemoryNeed>, now: Duration) {
        self.available = need.and_then(|need| need.available);
        self.has_little = need.is_some_and(MemoryNeed::is_tight);
        let need = need.map(|need| need.need);
        if has_moved(self.last_need, need) {
            self.last_need = need;
            self.moves_until = now + SETTLES;
        }
    }

    fn is_rise(&self, need: &MemoryNeed) -> bool {
        let Some(decided) = self.decided_need else { return false };
        let Some(available) = need.available else { return false };
        let step = need.need.saturating_sub(decided);
        // Memory that is on its way counts, because a higher target makes no balloon faster.
        let left = available.max(self.target.saturating_sub(need.need));
        step >= NOISE && (self.was_refused || step.as_f64() >= left.as_f64() * DECIDE_AFTER)
    }

    /// The CPU time until the next visit; `None` for a guest that is visited every second instead.
    fn until_visit(&self) -> Option<Duration> {
        let (available, _) = self.available.zip(self.cpu_time)?;
        let mut may_use = available.as_f64() * VISIT_AFTER;
        if self.read_at >= self.moves_until {
            may_use = may_use.max(available.saturating_sub(RESERVE).as_f64());
        }
        let allowed = Duration::from_secs_f64(may_use / VCPU_TOUCHES).max(LEAST_CPU_TIME);
        Some(allowed.saturating_sub(self.unseen.unwrap_or(Duration::MAX)))
    }

    /// The CPU time for which the last answers about an idle guest hold.
    fn quiet_cpu_time(&self) -> Duration {
        let available = self.available.unwrap_or_default();
        let may_use = (available.as_f64() * QUIET_UNTIL).max(MARGIN.as_f64());
        Duration::from_secs_f64(may_use / VCPU_TOUCHES)
    }

    /// The time of the visit that is due whatever the vCPUs do.
    fn timed_visit(&self) -> Option<Duration> {
        let at = self.visited_at + SHORT_INTERVAL;
        (at <= self.moves_until || self.has_little || self.until_visit().is_none()).then_some(at)
    }

    /// The earliest time at which a visit can be due, if the guest runs from its last reading on; `None` during a visit.
    fn next_reading(&self) -> Option<Duration> {
        if !self.can_grow {
            return None;
        }
        let by_cpu_time = self.until_visit().map(|it| self.read_at + it);
        let earliest = by_cpu_time.into_iter().chain(self.timed_visit()).min()?;
        Some(earliest.max(self.rests_until?))
    }

    fn is_due(&self, now: Duration) -> bool {
        let has_rested = self.can_grow && self.rests_until.is_some_and(|until| until <= now);
        has_rested
            && (self.until_visit() == Some(Duration::ZERO)
                || self.timed_visit().is_some_and(|at| at <= now))
    }
}
