//! The account of the node's memory, for [`super::memory_rule`] and for all commands.
//!
//! | guest | counts with |
//! |---|---|
//! | managed VM | all that its balloon lets it touch, and what virtio-mem has plugged or is asked to plug |
//! | other VM | what it occupies, and all its memory while it starts |
//! | container | what it occupies, and its whole limit once the agent has raised that above the configured size |
//!
//! Guests can take some uncounted memory at any time: an unmanaged VM the rest of its size, and Windows its whole balloon
//! at the next boot. The agent reclaims nothing to cover that memory, but does not offer it for starts or permanent sizes
//! either. The same holds for the ceiling of a VM with `deflate-on-oom`, which no other guest gets for its growth.
//!
//! [`terms`] computes each term of the account.

mod terms;

use std::collections::BTreeMap;

use vm_autoscale_model::{
    AutoBallooned, ContainerView, CountsOn, FailedPlug, GuestKind, HostLimits, LastBoot,
    MemoryAccount, MemoryDemand, Method, Mib, Missing, Moment, NextStart, NodeObstacle, Power,
    Reading, ReclaimCause, Resource, Size, Snapshot, VmId, VmView,
};

use super::grant::Grant;
use super::growth::Growth;
use crate::guest::{NodePressure, PvestatdShare};
use crate::learned::{BalloonState, Learned};
use crate::readings::{
    is_starting, pending_growth, pending_release, remaining_changes, running, unselected,
};
use crate::tuning::TUNING;
use terms::Terms;

/// The memory of the node in this tick. Free amounts are above the reserve, and negative below it.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct NodeMemory {
    pub(crate) total: Size,
    reserve: Size,
    /// The memory that the node has for its VMs, and the sum of their configured sizes.
    pub(crate) capacity: Size,
    pub(crate) configured: Size,
    /// The available memory, without the scale-ups that are running.
    pub(crate) available: Size,
    /// The same as it was read, without any scale-up.
    unoccupied: Size,
    /// The memory that would be free if each guest occupied all that the table above counts for it.
    free: Size,
    /// The counted memory for which the agent reclaims nothing, because a reading is doubtful, `memory_overcommit` allows it, or
    /// untouched memory covers it.
    tolerated: Size,
    /// The part of that memory which untouched memory covers.
    covered: Size,
    /// The memory that the node would lack beyond its slack, if no guest had more than its configured size.
    lack_without_growth: Size,
    /// The memory above the reserve that is available while the node is at pvestatd's target, or at a written `host.max_memory`.
    at_pvestatd_target: Size,
    pub(super) above_max_memory: Size,
    /// The amount by which the node would exceed pvestatd's target if no guest had grown.
    above_target_without_growth: Size,
    /// The auto-ballooned VMs without a range, managed or not.
    auto_ballooned: AutoBallooned,
    /// The memory that managed VMs without a range have not touched.
    untouched_without_range: Size,
    /// The memory that would be unclaimed if no guest had grown or been reduced.
    unclaimed_at_configured: Size,
    /// The most that one container which is not growing can take within its limit.
    largest_container: Size,
    /// See [`vm_autoscale_model::AutoBallooned::below_size`].
    missed_by_auto_ballooned: Size,
    displaces_auto_ballooned: bool,
    has_waiting_need: bool,
    /// Whether a guest waits for memory within its configured size, and is about to run out.
    has_refused_rise: bool,
    pub(super) is_paused: bool,
    /// The amount by which the configured sizes exceed the node, if it is within [`Self::slack`]. They then count as fitting.
    rounding: Size,
    /// The memory that unmanaged VMs, and Windows at its next boot, can take without asking.
    of_others: Size,
    pub(crate) of_windows: Size,
    /// The memory that `max_memory` and `memory_overcommit` leave.
    under_limits: Size,
    pub(crate) growth: Growth,
    /// The memory that page caches above the configured sizes may still take.
    for_caches: Size,
    /// The commitments beyond the node's memory that `memory_overcommit` allows.
    overcommit: Size,
    /// The memory that guests may use but do not occupy yet.
    pub(crate) untouched: Size,
    /// The memory that `make-room` holds.
    pub(crate) requested: Size,
    /// The same plus the memory that starting VMs have not touched yet.
    starting: Size,
    /// See [`MemoryAccount`].
    sizes: BTreeMap<VmId, Mib>,
    shrinking: BTreeMap<VmId, Mib>,
    pub(super) just_stopped: Mib,
    peaks: BTreeMap<VmId, Mib>,
    stopped: BTreeMap<VmId, Mib>,
    /// The largest stopped VM that takes all of its memory at its start.
    largest_pinned: Size,
    boots: BTreeMap<VmId, LastBoot>,
    has_vms_without_range: bool,
    failed_plugs: BTreeMap<VmId, FailedPlug>,
    /// The reason why `untouched` is incomplete.
    pub(crate) unknown: Option<Missing>,
    /// The memory that the running shrinks will free.
    pub(crate) being_freed: Size,
    /// The memory that is kept free, so that a VM gets reclaimed memory back without waiting for another VM to shrink. It
    /// grows with the overcommitment of the node.
    pub(crate) buffer: Size,
    pub(super) usual_buffer: Size,
    /// The rest of the usual buffer, the last of the ARC, and pvestatd's target. No guest goes below its configured size for it.
    pub(crate) set_aside: Size,
    /// See [`NodePressure::pvestatd_share`].
    pvestatd_share: Option<PvestatdShare>,
    /// The further memory that the node's usage is expected to take if it goes on rising, or that starting VMs can touch before a
    /// balloon has freed any.
    expected_rise: Size,
    /// Why the node is low on memory, apart from refused scale-ups.
    cause: ReclaimCause,
}

/// The sums of the running managed guests.
#[derive(Default)]
struct Managed {
    occupied: Size,
    /// The memory that is counted for the guests, but that they do not occupy.
    untouched: Size,
    /// The parts of that memory above the configured sizes, of starting guests, and of guests without a reading.
    above_configured: Size,
    starting: Size,
    unmeasured: Size,
    growing: Size,
    /// The memory that the VMs have above their configured sizes, and the part that all guests use of theirs.
    grown: Size,
    growth_in_use: Size,
    being_freed: Size,
    /// The part of that memory which comes too late for a VM that starts now.
    freed_late: Size,
    /// The additional memory that would be counted if all guests had their configured sizes.
    below_configured: Size,
    /// The same for the `balloon` in their files, which VMs get at any power cycle.
    below_file: Size,
    /// The memory that pvestatd would still give to auto-ballooned VMs on a node below its target.
    withheld: Size,

    /// The memory above their targets that starting VMs touch before their balloons arrive.
    overshoot: Size,
    /// The configured sizes of the VMs, and the memory with which each counts.
    configured: Size,
    sizes: BTreeMap<VmId, Mib>,
    shrinking: BTreeMap<VmId, Mib>,
}

impl Managed {
    fn add_container(&mut self, vm: &VmView, container: &ContainerView, in_use: Size) {
        let sudden_growth = Size::from(container.growth_capacity);
        let growth = pending_growth(vm, Resource::Memory);
        let limit = Size::from(vm.memory.total.get().unwrap_or(vm.memory.configured)) + growth;
        let configured = Size::from(vm.configured_options.memory);
        self.growing += growth;
        self.untouched += sudden_growth;
        if limit > configured
            && let Some(occupied) = vm.memory.resident.get()
        {
            let used = Size::from(occupied) + sudden_growth;
            let hard = limit.max(container.hard_limit.unwrap_or_default().into());
            self.untouched += (hard - used).max(Size::ZERO);
            self.above_configured += (limit - used).max(Size::ZERO);
            self.below_configured -= limit - used.min(configured);
            self.growth_in_use += (in_use.min(limit) - configured).max(Size::ZERO);
            self.being_freed += pending_release(vm, Resource::Memory);
        }
    }

    fn add_vm(&mut self, vm: &VmView, balloon: &BalloonState, in_use: Size, now: Moment) {
        let memory = &vm.memory;
        let sizes = balloon.size_and_target(vm, now);
        let (current, target) =
            sizes.unwrap_or((memory.configured.into(), memory.configured.into()));
        let target = target + remaining_changes(vm, Method::plugs_dimms).sum();
        let resident = if memory.pinned { Some(memory.configured) } else { memory.resident.get() };
        let occupied = Size::from(resident.unwrap_or_default());
        // The guest can fill a rest beyond its size.
        let rest = Size::from(memory.virtio_mem.unwrap_or_default().rest());
        let untouched = (current.max(target) + rest - occupied).max(Size::ZERO);
        let configured = Size::from(vm.configured_options.most_memory());

        self.occupied += occupied;
        self.above_configured += (target - configured).clamp(Size::ZERO, untouched);
        self.untouched += untouched;
        if resident.is_none() || sizes.is_none() {
            self.unmeasured += untouched;
        } else if is_starting(vm) {
            self.starting += untouched;
            self.overshoot += (occupied + untouched * MemoryDemand::FILLS_BEFORE_BALLOON - target)
                .min(current - target)
                .max(Size::ZERO);
        }
        self.growing += (target - current).max(Size::ZERO);
        self.being_freed += (current - target).max(Size::ZERO);
        self.freed_late +=
            (occupied.min(current) - target - TUNING.freed_during_start()).max(Size::ZERO);
        self.below_configured += configured - target;
        // The empty balloon of a boot is no growth.
        if balloon.is_agents(vm) || !vm.running_changes.is_empty() {
            self.grown += (target - configured).max(Size::ZERO);
            self.growth_in_use += (in_use.min(target) - configured).max(Size::ZERO);
        }
        let in_file = memory.balloon.configured.unwrap_or_default();
        self.below_file += (Size::from(in_file) - occupied - untouched).max(Size::ZERO);

        if memory.auto_ballooning().can_raise() {
            self.withheld += (configured - target).max(Size::ZERO);
        }

        if target < current {
            self.shrinking.insert(vm.id, target.to_mib());
        }
        self.configured += configured;
        self.sizes.insert(vm.id, (occupied + untouched).to_mib());
    }

    fn of(snapshot: &Snapshot, learned: &Learned, now: Moment) -> Self {
        let mut sum = Self::default();
        for vm in running(snapshot) {
            let state = learned.state(vm.id, Resource::Memory);
            let in_use = state.in_use.unwrap_or(Size::INFINITE);
            match &vm.container {
                Some(container) => sum.add_container(vm, container, in_use),
                // A VM with an unreadable configuration counts with those that are not managed.
                None if vm.unreadable.is_some() => {}
                None => sum.add_vm(vm, &state.balloon, in_use, now),
            }
        }
        sum
    }
}

impl NodeMemory {
    /// An error says why the available memory is unknown.
    pub(crate) fn new(
        snapshot: &Snapshot,
        limits: &HostLimits,
        learned: &mut Learned,
        now: Moment,
    ) -> Result<Self, Missing> {
        let (reported, read) = match &snapshot.host.memory_available {
            Reading::Known { value, at, .. } => (Size::from(*value), *at),
            Reading::Unknown(why) => return Err(Missing::NodeMemory(why.clone())),
        };
        let used = Size::from(snapshot.host.memory_total) - reported;
        learned.node_usage.record(used, read);
        // Ticks can be far apart.
        let lately = learned.node_usage.read_before(read).min(now - TUNING.still_waits);
        let terms = Terms::new(snapshot, limits, reported, learned, now);

        Ok(Self {
            total: terms.total,
            reserve: reported - terms.above_reserve,
            capacity: terms.capacity(),
            configured: terms.configured(),
            available: terms.above_reserve - terms.managed.growing,
            unoccupied: terms.above_reserve,
            free: terms.free(),
            tolerated: terms.tolerated(),
            covered: terms.covered(),
            lack_without_growth: terms.lack_without_growth(),
            at_pvestatd_target: terms.at_pvestatd_target(),
            above_max_memory: terms.above_max_memory(),
            above_target_without_growth: terms.above_target_without_growth(),
            auto_ballooned: terms.auto_ballooned().unwrap_or_default(),
            untouched_without_range: Size::ZERO,
            unclaimed_at_configured: Size::ZERO,
            largest_container: snapshot.host.demand.largest_container.into(),
            largest_pinned: largest_pinned(snapshot).into(),
            missed_by_auto_ballooned: terms.missed_by_auto_ballooned(),
            displaces_auto_ballooned: terms.displaces_auto_ballooned(),
            has_waiting_need: learned
                .has_waited(now - TUNING.still_waits..=now, |state| state.waited),
            has_refused_rise: learned.has_waited(lately..=now, |state| state.waited_within_size),
            is_paused: snapshot.cluster.pause.is_some(),
            rounding: terms.rounding(),
            of_others: terms.of_others(),
            of_windows: terms.of_windows,
            under_limits: terms.under_limits(),
            growth: terms.growth(),
            for_caches: terms.for_caches(),
            overcommit: terms.overcommit(),
            untouched: terms.untouched(),
            requested: terms.requested,
            starting: terms.starting(),
            peaks: peaks(snapshot, learned),
            stopped: stopped(snapshot, learned),
            boots: boots(snapshot, learned),
            has_vms_without_range: snapshot.host.demand.has_balloons,
            failed_plugs: failed_plugs(snapshot, learned, now),
            expected_rise: learned.node_usage.ahead().max(terms.rise_of_starts()),
            just_stopped: learned.just_stopped.record(&terms.sizes, now),
            unknown: unselected(&snapshot.host).err(),
            being_freed: terms.managed.being_freed,
            buffer: terms.buffer(),
            usual_buffer: terms.usual_buffer(),
            set_aside: terms.set_aside(),
            pvestatd_share: terms.pvestatd_share(),
            cause: terms.cause(),
            sizes: terms.sizes,
            shrinking: terms.managed.shrinking,
        })
    }

    /// The deficit that is tolerated without reclaiming memory.
    pub(crate) fn slack(&self) -> Size {
        self.usual_buffer * TUNING.slack
    }

    /// The memory that the agent can return to guests now. None of it comes from the reserve.
    pub(crate) fn spare(&self) -> Size {
        let spare = (self.free + self.rounding).min(self.available);
        self.unknown.as_ref().map_or(spare, |_| spare.min(Size::ZERO))
    }

    /// The free memory that decides whether guests must shrink.
    pub(crate) fn free_after_shrinks(&self) -> Size {
        self.free + self.rounding + self.tolerated + self.being_freed
    }

    /// Whether so little is free that the next need can be refused.
    pub(crate) fn is_buffer_gone(&self) -> bool {
        self.cause == ReclaimCause::Swapping
            || self.free_after_shrinks() - self.being_freed < self.buffer * TUNING.slack
    }

    /// What the evaluation of a guest needs to know.
    pub(crate) fn pressure(&self) -> NodePressure {
        // A balloon at rest can be a step above the configured size.
        let has_growth = self.growth.in_use >= TUNING.worthwhile.into();
        // Growth is granted against memory that other VMs can give only while a guest waits. Until they have given it, pvestatd takes it
        // from its own VMs, so those wait now.
        let squeezes_auto_ballooned = has_growth
            && self.protected_vm().is_some()
            && self.available < self.for_auto_ballooned() - self.slack();
        let is_shrinking_others = squeezes_auto_ballooned
            && self.unoccupied + self.being_freed < self.for_shrinkable() - self.slack();
        NodePressure {
            is_buffer_gone: self.is_buffer_gone(),
            is_below_reserve: self.available < Size::ZERO,
            // Neither `make-room` nor swapping justifies the risk of an OOM kill.
            claims_used_memory: self.requested == Size::ZERO
                && self.cause != ReclaimCause::Swapping,
            is_running_out: self.available < self.expected_rise
                || is_shrinking_others
                || self.has_refused_rise,
            has_waiting_need: self.has_waiting_need || squeezes_auto_ballooned,
            sizes_fit: self.sizes_fit(),
            displaces_auto_ballooned: self.displaces_auto_ballooned,
            has_growth,
            pvestatd_share: self.pvestatd_share,
        }
    }

    /// Whether the node has the configured sizes of all its running guests.
    pub(crate) fn sizes_fit(&self) -> bool {
        self.lack_without_growth <= Size::ZERO
    }

    /// Adds which of the managed VMs give no memory for growth.
    pub(super) fn note_ranges(&mut self, grants: &[&mut Grant]) {
        let net_growth: Size =
            grants.iter().map(|g| g.measured().growth - g.measured().reclaimed).sum();
        self.unclaimed_at_configured = self.growth.unclaimed + self.being_freed + net_growth;
        let containers =
            grants.iter().filter(|g| g.standing().kind == GuestKind::Lxc && !g.is_growing());
        self.largest_container =
            containers.map(|g| g.measured().untouched).fold(self.largest_container, Size::max);
        for grant in grants.iter().filter(|g| !g.standing().has_range) {
            let measured = grant.measured();
            self.has_vms_without_range |= grant.reclaimable().least_size.is_some();
            if grant.standing().kind == GuestKind::Qemu {
                self.untouched_without_range += measured.untouched;
            }
            if let Some(above_minimum) = measured.above_minimum {
                self.auto_ballooned.add(grant.standing().vm, above_minimum.to_mib(), Mib::ZERO);
            }
        }
    }

    /// The VM without a range that loses the most to pvestatd if growth fills the node beyond its target. `None` if the node would hold all
    /// such VMs at their minimum without any growth too.
    fn protected_vm(&self) -> Option<VmId> {
        let (_, vm) = self.auto_ballooned.largest?;
        (self.above_target_without_growth < self.auto_ballooned.above_minimum.into()).then_some(vm)
    }

    /// The memory above the reserve that growth leaves free, so that pvestatd shrinks no VM for it. It includes the slack, because
    /// pvestatd tolerates none.
    fn for_auto_ballooned(&self) -> Size {
        self.protected_vm()
            .map_or(Size::ZERO, |_| (self.at_pvestatd_target + self.slack()).max(Size::ZERO))
    }

    /// The same as long as pvestatd can still take memory from those VMs.
    pub(super) fn for_shrinkable(&self) -> Size {
        if self.auto_ballooned.above_minimum > Mib::ZERO {
            self.for_auto_ballooned()
        } else {
            Size::ZERO
        }
    }

    /// The part of that memory which can be missing although pvestatd shrinks nothing yet: the slack, and what guests have not touched.
    pub(super) fn unseen_by_pvestatd(&self) -> Size {
        self.slack()
            + (self.unoccupied - self.free - self.tolerated - self.rounding).max(Size::ZERO)
    }

    /// The memory that stays available beside new growth for that reason. pvestatd cannot tell growth from the memory that other VMs
    /// touch later, so theirs is included. Growth that only replaces reclaimed memory takes none of it.
    fn kept_for_pvestatd(&self) -> Size {
        self.protected_vm().map_or(Size::ZERO, |_| {
            let with_untouched =
                self.to_fill_auto_ballooned() + self.of_others + self.untouched_without_range;
            with_untouched.min(self.unclaimed_at_configured).max(self.for_auto_ballooned())
        })
    }

    /// The further memory that stays available for that reason beside the growth of a container, which the agent cannot take back.
    pub(super) fn kept_beside_container(&self) -> Size {
        let kept = self
            .protected_vm()
            .map_or(Size::ZERO, |_| self.kept_for_pvestatd() + self.largest_container);
        (kept - self.kept_for_pvestatd().max(self.kept_beside_growth())).max(Size::ZERO)
    }

    /// What keeps the node from granting more.
    pub(super) fn obstacle(&self) -> NodeObstacle {
        let is_tightest = self.kept_for_pvestatd() > self.kept_beside_growth();
        NodeObstacle {
            has_vms_without_range: self.has_vms_without_range,
            auto_ballooned: if is_tightest { self.protected_vm() } else { None },
        }
    }

    /// The memory that stays available beside growth for the node itself.
    fn kept_beside_growth(&self) -> Size {
        self.usual_buffer * TUNING.buffer_beside_growth + self.above_max_memory
    }

    /// The memory that the node would lack for the start of its largest stopped VM with pinned memory, which no balloon frees in time.
    pub(super) fn lacks_for_pinned(&self) -> Size {
        if self.largest_pinned > Size::ZERO {
            self.largest_pinned - self.uncommitted()
        } else {
            Size::ZERO
        }
    }

    /// Whether the VMs that run, or start with the node, fit it only with auto-ballooning.
    pub(super) fn depends_on_auto_ballooning(&self) -> bool {
        let peaks: Mib = self.peaks.values().copied().sum();
        !self.sizes_fit() || Size::from(peaks) > self.capacity + self.reserve
    }

    /// Whether pvestatd holds unmanaged VMs below their sizes.
    pub(super) fn is_squeezing_unmanaged(&self) -> bool {
        self.missed_by_auto_ballooned > self.slack()
    }

    /// [`Self::for_auto_ballooned`] plus the memory that pvestatd would give back to those VMs. pvestatd holds the node at its target, so the node's usage
    /// alone does not show what they have lost.
    pub(super) fn to_fill_auto_ballooned(&self) -> Size {
        self.protected_vm()
            .map_or(Size::ZERO, |_| self.for_auto_ballooned() + self.missed_by_auto_ballooned)
    }

    /// The memory that is free for the guests, and the buffer, if none of these `grants` had growth.
    pub(super) fn without_growth(&self, grants: &[&mut Grant]) -> (Size, Size) {
        let growth: Size = grants.iter().map(|g| g.planned_growth()).sum();
        let buffer = if self.cause == ReclaimCause::Swapping {
            self.buffer
        } else {
            self.buffer.min(self.lack_without_growth)
        };
        (self.free_after_shrinks() - self.covered + growth, buffer)
    }

    /// The memory that the agent could return if none of these `grants` had growth.
    pub(super) fn spare_without_growth(&self, grants: &[Grant]) -> Size {
        if self.sizes_fit() && self.unknown.is_none() {
            Size::INFINITE
        } else {
            self.spare() + grants.iter().map(Grant::planned_growth).sum()
        }
    }

    /// The memory that no guest can take without asking.
    pub(crate) fn uncommitted(&self) -> Size {
        self.spare().min(self.free) - self.of_others - self.of_windows
    }

    /// The account for commands. An error names the reading that is missing for it.
    pub(crate) fn into_account(self, counts_on: CountsOn) -> Result<MemoryAccount, Missing> {
        let free = self.uncommitted();
        let unoccupied = self.available - self.starting;
        self.unknown.map_or(
            Ok(MemoryAccount {
                free,
                unoccupied,
                vms: self.sizes,
                shrinking: self.shrinking,
                just_stopped: self.just_stopped,
                capacity: self.capacity,
                peaks: self.peaks,
                stopped: self.stopped,
                boots: self.boots,
                counts_on,
                failed_plugs: self.failed_plugs,
            }),
            Err,
        )
    }

    /// The memory for scale-ups above the configured size, if `owed` must stay free for other guests.
    pub(crate) fn for_extra(&self, owed: Size) -> Size {
        let free = (self.free - self.of_others + self.overcommit).min(self.available);
        // A VM that has only just stopped may be in a power cycle.
        let kept = self.buffer + self.set_aside + owed + self.just_stopped.into();
        let below_target = self.growth.unclaimed - self.kept_for_pvestatd();
        (free - kept).min(free).min(self.under_limits).min(below_target)
    }

    /// The free memory for page caches above the configured size.
    pub(crate) fn for_caches(&self) -> Size {
        (self.uncommitted() - self.buffer - self.set_aside - self.largest_pinned)
            .min(self.for_caches)
    }

    /// The memory that such caches must give up, because the node has filled since they grew.
    pub(crate) fn owed_by_caches(&self) -> Size {
        -self.for_caches - self.being_freed - self.slack()
    }

    /// The largest such cache that its balloon frees before an arriving VM has filled the node, if all caches together hold `held`. The
    /// balloons move at once, a second after the arrival has begun.
    pub(crate) fn largest_cache(&self, held: Size) -> Size {
        let seconds =
            (self.uncommitted() + self.reserve + held) / TUNING.arrival_fills.per_second();
        TUNING.kvm_balloon_frees.per_second() * (seconds - 1.0)
    }

    /// Subtracts a scale-up from all free amounts.
    pub(crate) fn hand_out(&mut self, amount: Size) {
        self.available -= amount;
        self.free -= amount;
        self.under_limits -= amount;
        self.for_caches -= amount;
        self.growth.unclaimed -= amount;
    }

    /// The memory for [`Demand::Growth`](super::request::Demand) once balloons have freed the `reclaimable` memory, if `owed` must stay
    /// free for other guests.
    pub(super) fn for_growth(&self, reclaimable: Size, owed: Size) -> Size {
        let kept = self.kept_beside_growth().max(self.kept_for_pvestatd())
            + owed
            + self.just_stopped.into();
        (self.growth.unclaimed + self.being_freed + reclaimable - kept).min(self.growth.allowed)
    }

    /// The part of that memory which is free now. It includes the buffer, which the balloons then free again.
    pub(super) fn for_growth_now(&self, owed: Size) -> Size {
        let kept = (self.kept_for_pvestatd() - self.usual_buffer).max(self.above_max_memory);
        self.growth.unclaimed - kept - owed - self.just_stopped.into()
    }

    /// Adds a scale-up that was handed out for such a demand.
    pub(crate) fn add_growth(&mut self, amount: Size) {
        let covered = self.growth.add(amount);
        self.covered += covered;
        self.tolerated += covered;
    }

    /// Why the node is low on memory, if it has `refused` this much to guests.
    pub(crate) fn cause(&self, refused: Size) -> ReclaimCause {
        if refused > Size::ZERO { ReclaimCause::Growth } else { self.cause }
    }
}

/// See [`MemoryAccount::peaks`].
fn peaks(snapshot: &Snapshot, learned: &Learned) -> BTreeMap<VmId, Mib> {
    let demand = &snapshot.host.demand;
    let managed = running(snapshot).filter(|vm| vm.container.is_none());
    let mut peaks = demand.sizes.clone();
    peaks.extend(managed.map(|vm| (vm.id, vm.configured_options.most_memory())));
    for (vm, start) in demand.starts.iter().filter(|(_, start)| start.is_expected) {
        let peak = peaks.entry(*vm).or_insert(start.size);
        let unasked =
            learned.last_boot(*vm).unasked(start.ceiling.unwrap_or_default(), start.deflates);
        *peak = unasked.max(*peak);
    }
    peaks
}

/// The size of the largest stopped VM that pins its memory.
fn largest_pinned(snapshot: &Snapshot) -> Mib {
    let demand = &snapshot.host.demand;
    let runs = |id: &VmId| {
        demand.running.contains(id)
            || snapshot.vms.get(id).is_some_and(|vm| vm.power != Power::Stopped)
    };
    let stopped = demand.starts.iter().filter(|(id, start)| start.pins_memory && !runs(id));
    stopped.map(|(_, start)| start.size).max().unwrap_or_default()
}

/// See [`MemoryAccount::boots`].
fn boots(snapshot: &Snapshot, learned: &Learned) -> BTreeMap<VmId, LastBoot> {
    let boot = |(vm, start): (&VmId, &NextStart)| {
        let boot = learned.last_boot(*vm);
        (start.ceiling > Some(start.size) || !boot.is_unknown()).then_some((*vm, boot))
    };
    snapshot.host.demand.starts.iter().filter_map(boot).collect()
}

/// See [`MemoryAccount::failed_plugs`].
fn failed_plugs(snapshot: &Snapshot, learned: &Learned, now: Moment) -> BTreeMap<VmId, FailedPlug> {
    let vms = running(snapshot).filter(|vm| vm.memory.virtio_mem.is_some());
    let failure =
        |vm: &VmView| Some((vm.id, learned.state(vm.id, Resource::Memory).virtio_mem.doubt(now)?));
    vms.filter_map(failure).collect()
}

/// See [`MemoryAccount::stopped`].
fn stopped(snapshot: &Snapshot, learned: &Learned) -> BTreeMap<VmId, Mib> {
    let peaks = peaks(snapshot, learned);
    let starts = snapshot.host.demand.starts.iter();
    starts.filter(|(vm, _)| !peaks.contains_key(vm)).map(|(vm, start)| (*vm, start.size)).collect()
}
