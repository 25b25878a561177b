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
//! either. The same holds for the ceiling of a VM with `deflate-on-oom`, which no other guest gets for its growth.

use std::collections::BTreeMap;

use vm_autoscale_model::{
    AutoBallooned, HostLimits, MakeRoomRequest, MemoryAccount, MemoryDemand, Method, Mib, Missing,
    Moment, Reading, ReclaimCause, Resource, Size, Snapshot, VmId, VmView,
};

use crate::guest::NodePressure;
use crate::learned::{BalloonState, Learned};
use crate::readings::{
    is_starting, pending_growth, pending_release, remaining_changes, running, unselected,
};
use crate::tuning::{BUFFER, BUFFER_RANGE, CLEARLY_AVAILABLE, FREED_DURING_START, SLACK};

/// The memory of the node in this tick. Free amounts are above the reserve, and negative below it.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct NodeMemory {
    pub(crate) total: Size,
    /// The memory that the node has for its VMs, and the sum of their configured sizes.
    pub(crate) capacity: Size,
    pub(crate) configured: Size,
    /// The available memory, without the scale-ups that are running.
    pub(crate) available: Size,
    /// The memory that would be free if each guest occupied all that the table above counts for it.
    free: Size,
    /// The counted memory for which the agent reclaims nothing, because a reading is doubtful or `memory_overcommit` allows it.
    tolerated: Size,
    /// The amount by which the configured sizes exceed the node, if it is within [`Self::slack`]. They then count as fitting.
    rounding: Size,
    /// The memory that unmanaged VMs, and Windows at its next boot, can take without asking.
    of_others: Size,
    pub(crate) of_windows: Size,
    /// The memory that `max_memory` and `memory_overcommit` leave.
    under_limits: Size,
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
    just_stopped: Mib,
    peaks: BTreeMap<VmId, Mib>,
    stopped: BTreeMap<VmId, Mib>,
    /// The reason why `untouched` is incomplete.
    pub(crate) unknown: Option<Missing>,
    /// The memory that the running shrinks will free.
    pub(crate) being_freed: Size,
    /// The memory that is kept free, so that a VM gets reclaimed memory back without waiting for another VM to shrink. It
    /// grows with the overcommitment of the node.
    pub(crate) buffer: Size,
    usual_buffer: Size,
    /// The rest of the usual buffer, the last of the ARC, and pvestatd's target. No guest goes below its configured size for it.
    pub(crate) set_aside: Size,
    /// See [`NodePressure::pvestatd_share`].
    pvestatd_share: Option<Size>,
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
    being_freed: Size,
    /// The part of that memory which comes too late for a VM that starts now.
    freed_late: Size,
    /// The additional memory that would be counted if all guests had their configured sizes.
    below_configured: Size,
    /// The same for the `balloon` in their files, which VMs get at any power cycle.
    below_file: Size,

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

    fn add_vm(&mut self, vm: &VmView, balloon: &BalloonState, now: Moment) {
        let memory = &vm.memory;
        let sizes = balloon.size_and_target(vm, now);
        let (current, target) =
            sizes.unwrap_or((memory.configured.into(), memory.configured.into()));
        let target = target + remaining_changes(vm, Method::plugs_dimms).sum();
        let resident = if memory.pinned {
            Some(memory.configured)
        } else {
            memory.resident.get()
        };
        let occupied = Size::from(resident.unwrap_or_default());
        let untouched = (current.max(target) - occupied).max(Size::ZERO);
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
        self.freed_late += (occupied.min(current) - target - FREED_DURING_START).max(Size::ZERO);
        self.below_configured += configured - target;
        let in_file = memory.balloon.configured.unwrap_or_default();
        self.below_file += (Size::from(in_file) - occupied - untouched).max(Size::ZERO);

        if target < current {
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
                None => sum.add_vm(vm, &learned.state(vm.id, Resource::Memory).balloon, now),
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
        let (host, demand) = (&snapshot.host, &snapshot.host.demand);
        let (reported, read) = match &host.memory_available {
            Reading::Known { value, at, .. } => (Size::from(*value), *at),
            Reading::Unknown(why) => return Err(Missing::NodeMemory(why.clone())),
        };
        let (total, reserve) = (
            Size::from(host.memory_total),
            limits.reserve(host.memory_total).into(),
        );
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
        learned.node_usage.record(used, read);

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

        let full_buffer = usual_buffer + for_arc;
        let lacks = below_configured + managed.overshoot - free - tolerated - managed.being_freed;
        // One long shrink is too slow for starting VMs, so more balloons must move at once.
        let in_time = reported - reserve + managed.being_freed - managed.freed_late;
        let too_late = (starting - requested - in_time).clamp(Size::ZERO, managed.freed_late);
        let (buffer, rounding) = match lacks - usual_buffer * SLACK {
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
        let is_low = free < usual_buffer;
        let cause = if is_strained {
            ReclaimCause::Swapping
        } else if is_low && starting > Size::ZERO {
            ReclaimCause::Start
        } else if !is_low && for_pvestatd > for_arc {
            ReclaimCause::AutoBallooning
        } else if !is_low && for_arc > Size::ZERO {
            ReclaimCause::Arc
        } else {
            ReclaimCause::Buffer
        };

        let peaks = peaks(snapshot);
        let stopped = demand
            .starts
            .iter()
            .filter(|(vm, _)| !peaks.contains_key(vm));
        let stopped = stopped.map(|(vm, start)| (*vm, start.size)).collect();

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
            peaks,
            stopped,
            expected_rise: learned
                .node_usage
                .ahead()
                .max((starting - requested).min(FREED_DURING_START)),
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
    pub(crate) fn slack(&self) -> Size {
        self.usual_buffer * SLACK
    }

    /// The memory that the agent can return to guests now.
    pub(crate) fn spare(&self) -> Size {
        let spare = (self.free + self.rounding).min(self.available + self.rounding);
        self.unknown
            .as_ref()
            .map_or(spare, |_| spare.min(Size::ZERO))
    }

    /// The free memory that decides whether guests must shrink.
    pub(crate) fn free_after_shrinks(&self) -> Size {
        self.free + self.rounding + self.tolerated + self.being_freed
    }

    /// Whether so little is free that the next need can be refused.
    pub(crate) fn is_buffer_gone(&self) -> bool {
        self.cause == ReclaimCause::Swapping
            || self.free_after_shrinks() - self.being_freed < self.buffer * SLACK
    }

    /// What the evaluation of a guest needs to know.
    pub(crate) fn pressure(&self) -> NodePressure {
        NodePressure {
            is_buffer_gone: self.is_buffer_gone(),
            is_below_reserve: self.available < Size::ZERO,
            // Neither `make-room` nor swapping justifies the risk of an OOM kill.
            claims_used_memory: self.requested == Size::ZERO
                && self.cause != ReclaimCause::Swapping,
            is_running_out: self.available < self.expected_rise,
            pvestatd_share: self.pvestatd_share,
        }
    }

    /// The memory that no guest can take without asking.
    pub(crate) fn uncommitted(&self) -> Size {
        self.spare() - self.rounding - self.of_others - self.of_windows
    }

    /// The account for commands. An error names the reading that is missing for it.
    pub(crate) fn into_account(self) -> Result<MemoryAccount, Missing> {
        let free = self.uncommitted();
        let (vms, unoccupied) = (self.sizes, self.available - self.starting);
        self.unknown.map_or(
            Ok(MemoryAccount {
                free,
                unoccupied,
                vms,
                shrinking: self.shrinking,
                just_stopped: self.just_stopped,
                capacity: self.capacity,
                peaks: self.peaks,
                stopped: self.stopped,
            }),
            Err,
        )
    }

    /// The memory for scale-ups above the configured size, if `owed` must stay free for other guests.
    pub(crate) fn for_extra(&self, owed: Size) -> Size {
        let free = (self.free - self.of_others + self.overcommit).min(self.available);
        // A VM that has only just stopped may be in a power cycle.
        let kept = self.buffer + self.set_aside + owed + self.just_stopped.into();
        (free - kept).min(free).min(self.under_limits)
    }

    /// Subtracts a scale-up from all free amounts.
    pub(crate) fn hand_out(&mut self, amount: Size) {
        self.available -= amount;
        self.free -= amount;
        self.under_limits -= amount;
    }

    /// Why the node is low on memory, if it has `refused` this much to guests.
    pub(crate) fn cause(&self, refused: Size) -> ReclaimCause {
        if refused > Size::ZERO {
            ReclaimCause::Growth
        } else {
            self.cause
        }
    }
}

/// See [`MemoryAccount::peaks`].
fn peaks(snapshot: &Snapshot) -> BTreeMap<VmId, Mib> {
    let demand = &snapshot.host.demand;
    let managed = running(snapshot).filter(|vm| vm.container.is_none());
    let mut peaks = demand.sizes.clone();
    peaks.extend(managed.map(|vm| (vm.id, vm.configured_options.most_memory())));
    for (vm, start) in demand.starts.iter().filter(|(_, start)| start.is_expected) {
        let peak = peaks.entry(*vm).or_insert(start.size);
        *peak = start.unasked.max(*peak);
    }
    peaks
}

/// The memory that `make-room` holds for guests that are not running yet.
fn requested(snapshot: &Snapshot) -> Size {
    let demand = &snapshot.host.demand;
    let runs = |id| demand.running.contains(&id) || running(snapshot).any(|vm| vm.id == id);
    let is_open = |request: &&MakeRoomRequest| !request.vm.is_some_and(runs);
    let open = demand.requests.iter().filter(is_open);
    open.map(|request| Size::from(request.memory)).sum()
}

/// See [`NodePressure::pvestatd_share`]. The node uses `above_target` more than pvestatd aims at. All VMs count with equal
/// `shares` (AutoBalloon.pm: compute_alg1).
fn pvestatd_share(snapshot: &Snapshot, others: AutoBallooned, above_target: Size) -> Size {
    let (mut vms, mut shared) = (others.vms, Size::from(others.above_minimum) - above_target);
    for vm in running(snapshot) {
        if let Some((least, resident)) = vm
            .configured_options
            .auto_ballooning()
            .minimum()
            .zip(vm.memory.resident.get())
        {
            vms += 1;
            shared += Size::from(resident) - least.into();
        }
    }
    (shared / f64::from(vms.max(1))).max(Size::ZERO)
}
