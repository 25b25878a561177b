//! The schedule of the agent: when a tick is due, and which changes of its plan start.
//!
//! The agent takes a sample every second. A tick follows the sample if the check interval has passed, a change has ended,
//! a slot is free for a postponed change, or the sample shows a guest that is under memory pressure. A plan has no queue: a change
//! that cannot start is decided again. A [visit](crate::visits) that sees a rise starts a further tick at once.
//!
//! The caller passes the time, as a span since any fixed moment. So the daemon, `backtest` and the tests in virtual time
//! follow the same schedule.

use std::time::Duration;

use vm_autoscale_model::{Change, ChangeResult, LiveSize, Mib, Outcome, Plan, Reason, VmId};

/// The interval of the samples, and so the shortest time between two ticks.
pub const SAMPLE_EVERY: Duration = Duration::from_secs(1);

/// The shortest time over which the CPU usage of a tick is measured. A tick that follows another one sooner repeats that usage, because a
/// short burst would look like a peak.
pub const CPU_MEASURED_FOR: Duration = Duration::from_millis(750);

/// The interval of the queries to QEMU while a guest has enough memory: five ticks, which is half of the largest age of a
/// reading.
pub const NORMAL_INTERVAL: Duration = Duration::from_millis(4500);
/// The interval while a guest has little memory. Proxmox VE polls guests every 2 s (QemuServer.pm: vm_start_nolock), so
/// after new statistics the next ones come 2 s later.
pub const LOW_MEMORY_INTERVAL: Duration = Duration::from_millis(1900);
/// The interval while a guest is paused, boots, or has little memory and its last statistics were not new.
pub const SHORT_INTERVAL: Duration = Duration::from_millis(900);

/// Whether a program could use up the `available` memory of a guest between two ticks. The samples then include the guest.
pub fn has_little_memory(available: Mib) -> bool {
    /// The memory that a program with 100 MB a second allocates in ten seconds.
    const LITTLE: Mib = Mib::gib(1);
    available < LITTLE
}

/// The part of an agent that carries changes out.
pub trait Runner {
    /// Whether a command such as `release` works on `vm`.
    fn is_reserved(&self, vm: VmId) -> bool;
    fn is_changing(&self, vm: VmId) -> bool;
    /// Starts `change` if a slot is free for it. Returns whether it has started.
    fn try_begin(&mut self, change: &Change, is_urgent: bool) -> bool;
    /// Starts `change`, which sets the size `live`. It needs no slot.
    fn set_live(&mut self, change: &Change, live: LiveSize);
}

/// The reasons for the next tick.
#[derive(Debug, Clone, Default)]
pub struct Schedule {
    /// The time of the next regular tick.
    regular: Duration,
    /// Whether an urgent change of the last plan was postponed. `None` if no change was postponed.
    postponed: Option<bool>,
    /// Whether a change has ended since the last plan. The agent then does not know whether the guest is low on
    /// memory; after a failed scale-up, the guest waits for the next attempt.
    has_news: bool,
}

impl Schedule {
    /// A schedule whose first regular tick is at `first`.
    pub fn new(first: Duration) -> Self {
        Self { regular: first, ..Self::default() }
    }

    /// The time of the next regular tick.
    pub fn regular_tick(&self) -> Duration {
        self.regular
    }

    /// Whether a tick follows the sample at `at`, whatever the sample shows. `has_slot` tells whether a slot is free for a
    /// change that is urgent, or is not.
    pub fn is_due(&self, at: Duration, has_slot: impl Fn(bool) -> bool) -> bool {
        at >= self.regular || self.has_news || self.postponed.is_some_and(has_slot)
    }

    /// Stores that a tick has followed the sample at `at`.
    pub fn record_tick(&mut self, at: Duration, check_interval: Duration) {
        self.regular = at + check_interval;
    }

    /// Starts the changes of `plan` in their order: at most one for each guest, and none for a guest on which a command is
    /// working. A change that needs no command always starts, unless it is a lasting shrink. The verdict of a postponed change gets the reason.
    pub fn begin_changes(&mut self, plan: &mut Plan, runner: &mut impl Runner) {
        self.postponed = None;
        self.has_news = false;
        for change in plan.changes.clone() {
            let is_busy = runner.is_reserved(change.vm) || runner.is_changing(change.vm);
            let may_wait = |live: &LiveSize| live.is_lasting && !change.grows();
            if let Some(live) =
                plan.live.live_size(&change).filter(|live| !(is_busy && may_wait(live)))
            {
                runner.set_live(&change, live);
                continue;
            }
            if runner.is_reserved(change.vm) {
                continue;
            }
            let is_urgent = plan.is_urgent(&change);
            let why = if runner.is_changing(change.vm) {
                Reason::InProgress
            } else if runner.try_begin(&change, is_urgent) {
                continue;
            } else {
                Reason::WaitsForSlot
            };
            plan.postpone(&change, why);
            self.postponed = self.postponed.max(Some(is_urgent));
        }
    }

    /// Stores the end of a change.
    pub fn record_end(&mut self, done: &ChangeResult) {
        let was_tried = !matches!(done.outcome, Outcome::Skipped(_));
        self.has_news |= done.outcome.moved() || (was_tried && done.change.grows());
    }

    /// Whether the last plan has changes that were not started.
    pub fn has_postponed(&self) -> bool {
        self.postponed.is_some()
    }
}

/// The kinds of slots. They limit how many `qm` processes run at the same time, each of which needs about 135 MiB and a
/// second of CPU time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SlotKind {
    /// For all purposes.
    Ordinary,
    /// For an urgent change, if no ordinary slot is free.
    Urgent,
    /// For a process that has held another slot for [`Self::WAITS_AFTER`]. `MemoryHigh` of the unit is enough for all
    /// processes.
    Waiting,
}

impl SlotKind {
    /// The time after which a `qm` process counts as waiting, for a lock, for QEMU or for the guest. It uses no CPU then,
    /// so its slot is free again. An undisturbed change takes 1 to 1.5 s.
    pub const WAITS_AFTER: Duration = Duration::from_secs(10);

    pub const fn count(self) -> usize {
        match self {
            Self::Ordinary => 3,
            Self::Urgent => 1,
            Self::Waiting => 4,
        }
    }

    /// The kinds in which a change can start, in the order of preference.
    pub const fn for_change(is_urgent: bool) -> &'static [Self] {
        if is_urgent { &[Self::Ordinary, Self::Urgent] } else { &[Self::Ordinary] }
    }
}

/// The slots of an agent that runs in virtual time.
#[derive(Debug, Clone, Default)]
pub struct VirtualSlots {
    /// The guests whose `qm` runs, each with its slot and its start.
    held: Vec<(VmId, SlotKind, Duration)>,
}

impl VirtualSlots {
    fn is_free(&self, kind: SlotKind) -> bool {
        self.held.iter().filter(|(_, it, _)| *it == kind).count() < kind.count()
    }

    fn free_kind(&self, is_urgent: bool) -> Option<SlotKind> {
        let mut kinds = SlotKind::for_change(is_urgent).iter().copied();
        kinds.find(|kind| self.is_free(*kind))
    }

    pub fn has_slot(&self, is_urgent: bool) -> bool {
        self.free_kind(is_urgent).is_some()
    }

    /// Takes a slot for a change of `vm` that starts at `at`. Returns false if none is free.
    pub fn take(&mut self, vm: VmId, is_urgent: bool, at: Duration) -> bool {
        let kind = self.free_kind(is_urgent);
        self.held.extend(kind.map(|kind| (vm, kind, at)));
        kind.is_some()
    }

    pub fn free(&mut self, vm: VmId) {
        self.held.retain(|(holder, ..)| *holder != vm);
    }

    /// Frees the slots of the processes that count as waiting at `at`.
    pub fn advance(&mut self, at: Duration) {
        for index in 0..self.held.len() {
            if at >= self.held[index].2 + SlotKind::WAITS_AFTER && self.is_free(SlotKind::Waiting) {
                self.held[index].1 = SlotKind::Waiting;
            }
        }
    }
}

/// The changes of an agent in virtual time, from their start until the caller takes them out.
#[derive(Debug, Clone, Default)]
pub struct VirtualRunner {
    /// The present time.
    pub now: Duration,
    slots: VirtualSlots,
    running: Vec<(Change, Duration)>,
}

impl VirtualRunner {
    pub fn has_slot(&self, is_urgent: bool) -> bool {
        self.slots.has_slot(is_urgent)
    }

    /// The changes in progress with their starts, oldest first.
    pub fn running(&self) -> &[(Change, Duration)] {
        &self.running
    }

    /// Ends the oldest change if it has started at `at` or before.
    pub fn end_if_begun_by(&mut self, at: Duration) -> Option<Change> {
        self.running.first().filter(|(_, begun)| *begun <= at)?;
        let (change, _) = self.running.remove(0);
        self.slots.free(change.vm);
        Some(change)
    }
}

impl Runner for VirtualRunner {
    fn is_reserved(&self, _: VmId) -> bool {
        false
    }

    fn is_changing(&self, vm: VmId) -> bool {
        self.running.iter().any(|(change, _)| change.vm == vm)
    }

    fn try_begin(&mut self, change: &Change, is_urgent: bool) -> bool {
        let begins = self.slots.take(change.vm, is_urgent, self.now);
        if begins {
            self.running.push((change.clone(), self.now));
        }
        begins
    }

    fn set_live(&mut self, change: &Change, _: LiveSize) {
        self.running.push((change.clone(), self.now));
    }
}
