//! The account of the node's memory, for [`super::memory_rule`] and for all commands.
//!
//! | guest | counts with |
//! |---|---|
//! | managed VM | all that its balloon lets it touch |
//! | other VM | what it occupies, and all its memory while it starts |
//! | container | what it occupies, and its whole limit once the agent has raised that above the configured size |
//!
//! Guests can take some uncounted memory at any time: an unmanaged VM the rest of its size, and Windows its whole balloon
//! at the next boot. The agent reclaims nothing to cover that memory, but does not offer it for starts or permanent sizes
//! either.

use std::collections::BTreeMap;

use vm_autoscale_model::{
    AutoBallooned, GuestKind, HostLimits, MakeRoomRequest, MemoryAccount, Method, Mib, Missing,
    Moment, Power, Reading, ReclaimCause, Resource, RunPhase, Size, Snapshot, VmId, VmView,
};

use super::failover::BALLOON_FREES;
use super::learned::Learned;
use super::memory_trace::MemoryTrace;
use super::node_capacity::{
    pending_growth, pending_release, remaining_changes, running, unselected,
};

/// The size of the buffer as a fraction of the node, and its range.
const BUFFER: f64 = 0.04;
const BUFFER_RANGE: (Mib, Mib) = (Mib::gib(1), Mib::gib(16));
/// With this fraction of the node available, swapping and stalls come from a container at its own limit.
const CLEARLY_AVAILABLE: f64 = 0.2;

/// The fraction of its untouched memory that a starting VM fills at 400 MiB a second, while its balloon takes 200.
const FILLS_BEFORE_BALLOON: f64 = 2.0 / 3.0;

/// The memory that one balloon frees in the 20 seconds in which a starting VM fills 8 GiB.
const FREED_DURING_START: Size = Size(BALLOON_FREES * 20.0);

/// The memory of the node in this tick. Free amounts are above the reserve, and negative below it.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct NodeMemory {
    pub(super) total: Size,
    /// The memory that the node has for its VMs, and the sum of their configured sizes.
    pub(super) capacity: Size,
    pub(super) configured: Size,
    /// The available memory, without the scale-ups that are running.
    pub(super) available: Size,
    /// The memory that would be free if each guest occupied all that the table above counts for it.
    free: Size,
    /// The counted memory for which the agent reclaims nothing, because a reading is doubtful or `memory_overcommit` allows it.
    tolerated: Size,
    /// The amount by which the configured sizes exceed the node, if it is within [`Self::slack`]. They then count as fitting.
    rounding: Size,
    /// The memory that unmanaged VMs, and Windows at its next boot, can take without asking.
    of_others: Size,
    pub(super) of_windows: Size,
    /// The memory that `max_memory` and `memory_overcommit` leave.
    under_limits: Size,
    /// The commitments beyond the node's memory that `memory_overcommit` allows.
    overcommit: Size,
    /// The memory that guests may use but do not occupy yet.
    pub(super) untouched: Size,
    /// The memory that `make-room` holds.
    pub(super) requested: Size,
    /// The same plus the memory that starting VMs have not touched yet.
    starting: Size,
    /// See [`MemoryAccount`].
    sizes: BTreeMap<VmId, Mib>,
    shrinking: BTreeMap<VmId, Mib>,
    just_stopped: Mib,
    /// The reason why `untouched` is incomplete.
    pub(super) unknown: Option<Missing>,
    /// The memory that the running shrinks will free.
    pub(super) being_freed: Size,
    /// The memory that is kept free, so that a VM gets reclaimed memory back without waiting for another VM to shrink. It
    /// grows with the overcommitment of the node.
    pub(super) buffer: Size,
    usual_buffer: Size,
    /// The rest of the usual buffer, the last of the ARC, and pvestatd's target. No guest goes below its configured size for it.
    pub(super) set_aside: Size,
    /// The memory above its `balloon` that pvestatd would give each auto-ballooned VM without the agent. `None` unless
    /// such a VM did not opt in.
    pub(super) pvestatd_share: Option<Size>,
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
    being_freed: Size,
    /// The part of that memory which comes too late for a VM that starts now.
    freed_late: Size,
    /// The additional memory that would be counted if all guests had their configured sizes.
    below_configured: Size,
    /// The same for the `balloon` in their files, which VMs get at any power cycle.
    below_file: Size,
    /// The largest balloon that its guest can deflate.
    deflatable: Size,
    /// The memory above their targets that starting VMs touch before their balloons arrive.
    overshoot: Size,
    /// The configured sizes of the VMs, and the memory with which each counts.
    configured: Size,
    sizes: BTreeMap<VmId, Mib>,
    shrinking: BTreeMap<VmId, Mib>,
}

impl Managed {
    fn add_container(&mut self, vm: &VmView, sudden_growth: Size) {
        let growth = pending_growth(vm, Resource::Memory);
        let limit = Size::from(vm.memory.ceiling.get().unwrap_or(vm.memory.configured)) + growth;
        let configured = Size::from(vm.configured_options.memory);
        self.growing += growth;
        self.untouched += sudden_growth;
        if let Some(occupied) = vm.memory.resident.get().filter(|_| limit > configured) {
            let used = Size::from(occupied) + sudden_growth;
            self.untouched += (limit - used).max(Size::ZERO);
            self.above_configured += (limit - used).max(Size::ZERO);
            self.below_configured -= limit - used.min(configured);
            self.being_freed += pending_release(vm, Resource::Memory);
        }
    }

    fn add_vm(&mut self, vm: &VmView, trace: &MemoryTrace, now: Moment) {
        let memory = &vm.memory;
        let sizes = trace.size_and_target(vm, now);
        let (has, target) = sizes.unwrap_or((memory.configured.into(), memory.configured.into()));
        let target = target + remaining_changes(vm, Method::plugs_dimms).sum();
        let resident = if memory.pinned {
            Some(memory.configured)
        } else {
            memory.resident.get()
        };
        let occupied = Size::from(resident.unwrap_or_default());
        let untouched = (has.max(target) - occupied).max(Size::ZERO);
        let configured = Size::from(vm.configured_options.most_memory());
        let reclaimed = (configured - target).max(Size::ZERO);

        self.occupied += occupied;
        self.above_configured += (target - configured).clamp(Size::ZERO, untouched);
        self.untouched += untouched;
        if resident.is_none() || sizes.is_none() {
            self.unmeasured += untouched;
        } else if is_starting(vm) {
            self.starting += untouched;
            self.overshoot += (occupied + untouched * FILLS_BEFORE_BALLOON - target)
                .min(has - target)
                .max(Size::ZERO);
        }
        self.growing += (target - has).max(Size::ZERO);
        self.being_freed += (has - target).max(Size::ZERO);
        self.freed_late += (occupied.min(has) - target - FREED_DURING_START).max(Size::ZERO);
        self.below_configured += configured - target;
        let in_file = memory.balloon.configured.unwrap_or_default();
        self.below_file += (Size::from(in_file) - occupied - untouched).max(Size::ZERO);
        if memory.balloon.deflates_on_oom {
            self.deflatable = self.deflatable.max(reclaimed);
        }
        if target < has {
            self.shrinking.insert(vm.id, target.to_mib());
        }
        self.configured += configured;
        self.sizes.insert(vm.id, (occupied + untouched).to_mib());
    }

    fn of(snapshot: &Snapshot, learned: &Learned, now: Moment) -> Self {
        let mut sum = Self::default();
        for vm in running(snapshot) {
            match &vm.container {
                Some(container) => sum.add_container(vm, container.growth_capacity.into()),
                // A VM with an unreadable configuration counts with those that are not managed.
                None if vm.unreadable.is_some() => {}
                None => sum.add_vm(vm, &learned.state(vm.id, Resource::Memory).trace, now),
            }
        }
        sum
    }
}

impl NodeMemory {
    /// An error says why the available memory is unknown.
    pub(super) fn new(
        snapshot: &Snapshot,
        limits: &HostLimits,
        learned: &mut Learned,
        now: Moment,
    ) -> Result<Self, Missing> {
        let (host, demand) = (&snapshot.host, &snapshot.host.demand);
        let reported = match &host.memory_available {
            Reading::Known { value, .. } => Size::from(*value),
            Reading::Unknown(why) => return Err(Missing::NodeMemory(why.clone())),
        };
        let (total, reserve) = (Size::from(host.memory_total), limits.reserve_memory.into());
        let (managed, others) = (Managed::of(snapshot, learned, now), unselected(host));
        let of_others = Size::from(others.as_ref().map_or(Mib::ZERO, |others| others.untouched));
        let mut sizes = managed.sizes;
        sizes.extend(&demand.sizes);
        let capacity = reported - reserve - managed.untouched - of_others
            + sizes.values().copied().sum::<Mib>().into();

        let requested = requested(snapshot);
        let mut counted = managed.untouched + requested + demand.starting.into();
        let mut below_configured = managed.below_configured;
        for (vm, committed) in &demand.committed {
            if let Some(size) = sizes.get_mut(vm).filter(|size| **size < *committed) {
                let more =
                    Size::from(committed.saturating_sub(std::mem::replace(size, *committed)));
                (counted, below_configured) = (counted + more, below_configured - more);
            }
        }
        // Commands see Windows at its configured size, so its own release needs no further memory.
        let mut windows = Size::ZERO;
        for vm in running(snapshot).filter(|vm| vm.memory.balloon.is_filled_at_boot) {
            if let Some(size) = sizes.get_mut(&vm.id) {
                let more = vm.configured_options.most_memory().saturating_sub(*size);
                (*size, windows) = (*size + more, windows + more.into());
            }
        }
        let of_others = (of_others - demand.starting.into()).max(Size::ZERO);
        let starting = managed.starting + requested + demand.starting.into();
        // A VM that was just released is about to touch the memory that it has got back, so nobody else gets that.
        let of_released = if learned.follows_command(!demand.committed.is_empty(), now) {
            of_others
        } else {
            Size::ZERO
        };
        let (counted, of_others) = (counted + of_released, of_others - of_released);

        let most = limits.max_memory.share_of(total).min(total - reserve);
        let most_committed = (limits.memory_overcommit).map_or(Size::INFINITE, |r| r.times(most));
        let overcommit = (most_committed - most).max(Size::ZERO);
        let used = total - reported;

        // The node and its guests are not read at the same instant, so memory that a VM is touching can count twice. A loss
        // of the memory for managed VMs therefore causes a shrink only when the next tick confirms it.
        let unconfirmed = learned.fall_of_memory(reported + managed.occupied, now);
        let tolerated = managed.unmeasured
            + of_released
            + unconfirmed
            + overcommit.min(managed.above_configured);
        let is_strained = demand.is_strained && reported < total * CLEARLY_AVAILABLE;
        let free = reported - reserve - counted;

        // pvestatd counts the ARC as used, and shrinks its VMs while the node is above its target.
        let usual_buffer = (total * BUFFER).clamp(BUFFER_RANGE.0.into(), BUFFER_RANGE.1.into());
        let arc = Size::from(demand.arc);
        let ballooned = demand.auto_ballooned.filter(|others| others.vms > 0);
        let above_target = |others: AutoBallooned| used + arc - others.target.share_of(total);
        let for_pvestatd = ballooned.map_or(Size::ZERO, |others| {
            reported - reserve + above_target(others)
        });
        let for_arc = arc.min(usual_buffer);

        let full_buffer = usual_buffer + usual_buffer.min(managed.deflatable) + for_arc;
        let lacks = below_configured - free - tolerated - managed.being_freed;
        // One long shrink is too slow for starting VMs, so more balloons must move at once.
        let in_time = reported - reserve + managed.being_freed - managed.freed_late;
        let too_late = (starting - requested - in_time).clamp(Size::ZERO, managed.freed_late);
        let (buffer, rounding) = match lacks - usual_buffer * 0.25 {
            // If the node is swapping, the memory that it reports as free cannot be relied on.
            _ if is_strained => (
                usual_buffer + (free + tolerated).max(Size::ZERO),
                Size::ZERO,
            ),
            more if more > Size::ZERO => (
                more.min(full_buffer.max(managed.overshoot)) + too_late,
                Size::ZERO,
            ),
            _ if requested > Size::ZERO => (Size::ZERO, Size::ZERO),
            _ => (Size::ZERO, lacks.max(Size::ZERO)),
        };
        let cause = match free < usual_buffer {
            _ if is_strained => ReclaimCause::Swapping,
            true if starting > Size::ZERO => ReclaimCause::Start,
            false if for_pvestatd > for_arc => ReclaimCause::AutoBallooning,
            false if for_arc > Size::ZERO => ReclaimCause::Arc,
            _ => ReclaimCause::Buffer,
        };

        Ok(Self {
            total,
            capacity,
            configured: managed.configured + demand.sizes.values().copied().sum::<Mib>().into(),
            available: reported - reserve - managed.growing,
            free,
            tolerated,
            rounding,
            of_others,
            of_windows: windows,
            under_limits: (most - used - managed.growing)
                .min(most_committed - used - counted - of_others - managed.below_file),
            overcommit: overcommit.min(counted + of_others - starting),
            untouched: counted + of_others,
            requested,
            starting,
            just_stopped: learned.stops.record(&sizes, now),
            sizes,
            shrinking: managed.shrinking,
            unknown: others.err(),
            being_freed: managed.being_freed,
            buffer,
            usual_buffer,
            set_aside: (usual_buffer + for_arc).max(for_pvestatd).max(buffer) - buffer,
            pvestatd_share: ballooned
                .map(|others| pvestatd_share(snapshot, others, above_target(others))),
            cause,
        })
    }

    /// The deficit that is tolerated without reclaiming memory.
    pub(super) fn slack(&self) -> Size {
        self.usual_buffer * 0.25
    }

    /// The memory that the agent can return to guests now.
    pub(super) fn spare(&self) -> Size {
        let spare = (self.free + self.rounding).min(self.available + self.rounding);
        self.unknown
            .as_ref()
            .map_or(spare, |_| spare.min(Size::ZERO))
    }

    /// The free memory that decides whether guests must shrink.
    pub(super) fn free_after_shrinks(&self) -> Size {
        self.free + self.rounding + self.tolerated + self.being_freed
    }

    /// Whether so little is free that the next need can be refused.
    pub(super) fn is_buffer_gone(&self) -> bool {
        self.cause == ReclaimCause::Swapping
            || self.free_after_shrinks() - self.being_freed < self.buffer * 0.25
    }

    /// Whether running guests need the memory that others use above their configured sizes. Reclaiming it risks an OOM
    /// kill, which neither `make-room` nor swapping justifies.
    pub(super) fn takes_used_memory(&self) -> bool {
        self.requested == Size::ZERO && self.cause != ReclaimCause::Swapping
    }

    /// The memory that no guest can take without asking.
    pub(super) fn uncommitted(&self) -> Size {
        self.spare() - self.rounding - self.of_others - self.of_windows
    }

    /// The account for commands. An error names the reading that is missing for it.
    pub(super) fn into_account(self) -> Result<MemoryAccount, Missing> {
        let free = self.uncommitted();
        let (vms, unoccupied) = (self.sizes, self.available - self.starting);
        self.unknown.map_or(
            Ok(MemoryAccount {
                free,
                unoccupied,
                vms,
                shrinking: self.shrinking,
                just_stopped: self.just_stopped,
            }),
            Err,
        )
    }

    /// The memory for scale-ups above the configured size, if `owed` must stay free for other guests.
    pub(super) fn for_extra(&self, owed: Size) -> Size {
        let free = (self.free - self.of_others + self.overcommit).min(self.available);
        let kept = self.buffer + self.set_aside + owed;
        (free - kept).min(free).min(self.under_limits)
    }

    /// Subtracts a scale-up from all free amounts.
    pub(super) fn hand_out(&mut self, amount: Size) {
        self.available -= amount;
        self.free -= amount;
        self.under_limits -= amount;
    }

    /// Why the node is low on memory, if it has `refused` this much to guests.
    pub(super) fn cause(&self, refused: Size) -> ReclaimCause {
        match refused > Size::ZERO {
            true => ReclaimCause::Growth,
            false => self.cause,
        }
    }
}

/// Whether a running VM has just started or migrated in.
pub(super) fn is_starting(vm: &VmView) -> bool {
    vm.uptime
        .get()
        .is_some_and(|uptime| RunPhase::of(None, uptime, || true) == RunPhase::Starting)
}

/// The memory that `make-room` holds for guests that are not running yet.
fn requested(snapshot: &Snapshot) -> Size {
    let demand = &snapshot.host.demand;
    let runs = |id| demand.running.contains(&id) || running(snapshot).any(|vm| vm.id == id);
    let is_open = |request: &&MakeRoomRequest| !request.vm.is_some_and(runs);
    let open = demand.requests.iter().filter(is_open);
    open.map(|request| Size::from(request.memory)).sum()
}

/// The configured `balloon`, if pvestatd would move the balloon of `vm` without the agent.
pub(super) fn auto_ballooning_minimum(vm: &VmView) -> Option<Mib> {
    let configured = &vm.configured_options;
    let has_range = |least: &Mib| Mib::ZERO < *least && *least < configured.most_memory();
    configured.balloon.filter(has_range)
}

/// See [`NodeMemory::pvestatd_share`]. The node uses `above_target` more than pvestatd aims at. All VMs count with equal
/// `shares` (AutoBalloon.pm: compute_alg1).
fn pvestatd_share(snapshot: &Snapshot, others: AutoBallooned, above_target: Size) -> Size {
    let (mut vms, mut shared) = (others.vms, Size::from(others.above_minimum) - above_target);
    for vm in running(snapshot) {
        if let Some((least, resident)) = auto_ballooning_minimum(vm).zip(vm.memory.resident.get()) {
            vms += 1;
            shared += Size::from(resident) - least.into();
        }
    }
    (shared / f64::from(vms.max(1))).max(Size::ZERO)
}

/// The memory below its configured size that the agent has reclaimed from a running VM, and can return within `max`.
pub(super) fn reclaimed(vm: &VmView, trace: &MemoryTrace, max: Mib, now: Moment) -> Size {
    let sizes = trace.size_and_target(vm, now);
    let sizes = sizes.filter(|_| {
        is_set_by_agent(vm) && vm.kind() == GuestKind::Qemu && vm.power != Power::Stopped
    });
    let configured = Size::from(vm.configured_options.most_memory().min(max));
    sizes.map_or(Size::ZERO, |(has, target)| {
        (configured - has.max(target)).max(Size::ZERO)
    })
}

/// Whether the agent, and not an admin or pvestatd, set the present memory size of the guest.
pub(super) fn is_set_by_agent(vm: &VmView) -> bool {
    (vm.set_by_agent.iter()).any(|method| method.resource() == Resource::Memory)
}
