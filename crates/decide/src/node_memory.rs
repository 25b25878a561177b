//! The figures of the node's memory on which [`super::memory_rule`] works.

use std::collections::BTreeMap;
use std::time::Duration;

use vm_autoscale_model::{
    AutoBallooned, GuestKind, HostLimits, Lever, MemoryAccount, MemoryDemand, Mib, Missing, Moment,
    Power, Reading, ReclaimCause, Resource, RoomRequest, Size, Snapshot, VmId, VmView,
};

use super::answer::STARTS;
use super::learned::{Learned, ResourceLearned};
use super::node_room::{pending_growth, pending_release, remaining_changes, running, unselected};
use super::range::is_moved_by_proxmox;

/// The size of the [`Buffer`] as a share of the node, and its range.
const BUFFER: f64 = 0.04;
const BUFFER_RANGE: (Mib, Mib) = (Mib::gib(1), Mib::gib(16));
/// With this share of the node available, swapping and stalls come from a container at its own limit.
const CLEARLY_AVAILABLE: f64 = 0.2;

/// The time after the end of a shrink in which its balloon is expected to reach the target.
const STILL_MOVES: Duration = Duration::from_secs(30);

/// The memory that the node keeps available above its reserve.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Buffer {
    pub(super) size: Size,
}

impl Buffer {
    /// A VM with `deflate-on-oom` takes the memory in its balloon without asking, so the buffer grows by the largest such
    /// balloon, up to twice its size.
    fn of(snapshot: &Snapshot) -> Self {
        let usual = Size::from(snapshot.host.memory_total) * BUFFER;
        let usual = usual.clamp(BUFFER_RANGE.0.into(), BUFFER_RANGE.1.into());
        let deflating = running(snapshot).filter(|vm| vm.memory.balloon.deflates_on_oom);
        let in_balloon = |vm: &VmView| {
            let actual = vm.memory.balloon.actual.get()?;
            Some(vm.memory.configured.saturating_sub(actual))
        };
        let largest = deflating.filter_map(in_balloon).max().unwrap_or_default();
        Self {
            size: usual + usual.min(largest.into()),
        }
    }

    /// The part that can be used before VMs give way.
    pub(super) fn slack(self) -> Size {
        self.size * 0.25
    }

    /// The level below which VMs give way.
    pub(super) fn low(self) -> Size {
        self.size - self.slack()
    }

    /// Whether so little is `free` that the next growth can be refused.
    pub(super) fn is_gone(self, free: Size) -> bool {
        free < self.size * 0.25
    }
}

/// The memory of the node in this tick. Free amounts are above the reserve, and negative below it.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct NodeMemory {
    pub(super) total: Size,
    pub(super) buffer: Buffer,
    /// The available memory, without the growths that are running.
    pub(super) available: Size,
    /// The same after the VMs that have just started or grown have touched their memory. At most zero on a node that swaps or stalls.
    pub(super) after_starts: Size,
    /// The same after all guests have touched their memory.
    after_all: Size,
    /// The memory that `max_memory` and `memory_overcommit` leave.
    under_limits: Size,
    /// The promises beyond the node's memory that `memory_overcommit` allows.
    overcommit: Size,
    /// The memory that guests may use but do not occupy yet.
    pub(super) untouched: Size,
    /// See [`MemoryAccount::vms`].
    sizes: BTreeMap<VmId, Mib>,
    /// The reason why `untouched` is incomplete.
    pub(super) unknown: Option<Missing>,
    /// The memory that the running shrinks will free.
    pub(super) being_freed: Size,
    /// The memory beyond the buffer for which only idle memory is reclaimed, and its purpose.
    pub(super) set_aside: Size,
    pub(super) set_aside_for: ReclaimCause,
    /// The usage above pvestatd's target, if pvestatd shrinks a VM that did not opt in for it.
    pub(super) above_target: Option<Size>,
    /// The memory beyond the buffer that does not go back to guests.
    held_back: Size,
    /// The memory beyond the buffer that keeps the usage at pvestatd's target, if it moves the balloon of a managed VM.
    below_target: Size,
    /// Whether the buffer was gone before the growths of this tick.
    pub(super) is_buffer_gone: bool,
    /// The memory above its `balloon` that pvestatd would give each auto-ballooned VM without the agent. `None` unless
    /// such a VM did not opt in.
    pub(super) pvestatd_share: Option<Size>,
    /// The cause of a low buffer, apart from refused growths.
    cause: ReclaimCause,
}

impl NodeMemory {
    /// An error says why the available memory is unknown.
    pub(super) fn new(
        snapshot: &Snapshot,
        limits: &HostLimits,
        learned: &Learned,
        now: Moment,
    ) -> Result<Self, Missing> {
        let (host, demand) = (&snapshot.host, &snapshot.host.demand);
        let reported = match &host.memory_available {
            Reading::Known { value, .. } => Size::from(*value),
            Reading::Unknown(why) => return Err(Missing::NodeMemory(why.clone())),
        };
        let (total, reserve) = (Size::from(host.memory_total), limits.reserve_memory.into());
        let buffer = Buffer::of(snapshot);

        let others = unselected(host);
        let requested = requested(snapshot);
        let mut untouched = requested + others.as_ref().map_or(Mib::ZERO, |o| o.untouched).into();
        let mut starting = requested + demand.starting.into();
        let (mut growing, mut grown, mut being_freed) = (Size::ZERO, Size::ZERO, Size::ZERO);
        let mut sizes = demand.sizes.clone();
        for vm in running(snapshot) {
            // A repayment ends before the balloon has arrived, and the file has its target only later.
            let state = learned.state(vm.id, Resource::Memory);
            let target = state.trace.rises_to(now);
            let rest = target.map_or(Size::ZERO, |to| {
                (Size::from(to) - may_use(vm)).max(Size::ZERO)
            });
            let promised = promised(vm) + rest;
            let growth = pending_growth(vm, Resource::Memory) + rest;
            let release = falling(vm, state, now);
            untouched += promised;
            if vm.kind() == GuestKind::Qemu && vm.unreadable.is_none() {
                sizes.insert(vm.id, (occupied(vm) + promised).to_mib());
            }
            growing += growth;
            if is_starting(vm) {
                let untouched = (promised - growth).max(Size::ZERO);
                let left_out = untouched.min(only_during_boot(vm));
                starting += untouched - left_out;
                // A shrink cannot free the memory that does not count as used.
                being_freed += (release - left_out).max(Size::ZERO);
            } else if is_filling(vm, state, now) {
                grown += (promised - growth).max(Size::ZERO);
                being_freed += release;
            } else if vm.kind() == GuestKind::Qemu {
                being_freed += (release - promised).max(Size::ZERO);
            }
        }
        for (vm, committed) in &demand.committed {
            if let Some(size) = sizes.get_mut(vm).filter(|size| **size < *committed) {
                untouched += committed.saturating_sub(*size).into();
                *size = *committed;
            }
        }

        let available = reported - reserve - growing;
        let is_strained = demand.is_strained && reported < total * CLEARLY_AVAILABLE;
        let (after_starts, cause) = if is_strained && available > Size::ZERO {
            (-grown - starting, ReclaimCause::Swapping)
        } else if starting > Size::ZERO && available - grown >= buffer.low() {
            (available - grown - starting, ReclaimCause::Start)
        } else {
            (available - grown - starting, ReclaimCause::Buffer)
        };

        let most = limits.max_memory.share_of(total).min(total - reserve);
        let most_promised = (limits.memory_overcommit).map_or(Size::INFINITE, |r| r.times(most));
        let used = total - reported;

        // pvestatd counts the ARC as used. It fills the node up to its target, so VMs must give way a little before it.
        let arc = Size::from(demand.arc);
        let others_ballooned = demand.auto_ballooned.unwrap_or_default();
        let above_target = used + arc - others_ballooned.target.share_of(total);
        let for_target = |applies: bool| match applies {
            true => reported - reserve + above_target - buffer.size * 0.5,
            false => Size::ZERO,
        };
        let has_others = others_ballooned.vms > 0;
        let has_own = running(snapshot).any(is_moved_by_proxmox);
        let for_pvestatd = for_target(has_others);
        let for_arc = arc.min(buffer.size);

        Ok(Self {
            total,
            buffer,
            available,
            after_starts,
            after_all: reported - reserve - untouched,
            under_limits: (most - used - growing).min(most_promised - used - untouched),
            overcommit: (most_promised - most).max(Size::ZERO),
            untouched,
            sizes,
            unknown: others.err(),
            being_freed,
            set_aside: for_arc.max(for_pvestatd),
            set_aside_for: match for_pvestatd > for_arc {
                true => ReclaimCause::AutoBallooning,
                false => ReclaimCause::Arc,
            },
            above_target: has_others.then_some(above_target),
            held_back: for_arc.max(for_pvestatd) + next_starts(snapshot),
            below_target: for_target(has_own),
            is_buffer_gone: buffer.is_gone(after_starts),
            pvestatd_share: has_others
                .then(|| pvestatd_share(snapshot, others_ballooned, above_target)),
            cause,
        })
    }

    /// The memory that is left after all that guests have and have not yet touched.
    pub(super) fn unpromised(&self) -> Size {
        match self.unknown {
            Some(_) => self.after_starts.min(self.after_all).min(Size::ZERO),
            None => self.after_starts.min(self.after_all),
        }
    }

    /// The account for commands. An error names the reading that is missing for it.
    pub(super) fn into_account(self) -> Result<MemoryAccount, Missing> {
        let free = self.unpromised();
        let (vms, unoccupied) = (self.sizes, self.after_starts);
        self.unknown.map_or(
            Ok(MemoryAccount {
                free,
                unoccupied,
                vms,
            }),
            Err,
        )
    }

    /// The memory that can go back to guests; negative if the node has none.
    pub(super) fn spare(&self) -> Size {
        let free = (self.unpromised() - self.held_back).min(self.after_starts - self.below_target);
        free - self.buffer.size
    }

    /// The memory for growths above the owner's size, if `owed` must stay free for other guests.
    pub(super) fn for_extra(&self, owed: Size) -> Size {
        let free = self.after_starts.min(self.after_all + self.overcommit);
        let without_loans = free - self.buffer.size - self.set_aside - owed;
        without_loans.min(free).min(self.under_limits)
    }

    /// Subtracts a growth from all free amounts.
    pub(super) fn hand_out(&mut self, amount: Size) {
        self.available -= amount;
        self.after_starts -= amount;
        self.after_all -= amount;
        self.under_limits -= amount;
        self.above_target = self.above_target.map(|above| above + amount);
    }

    /// The cause of a low buffer, if the node has `refused` this much to guests.
    pub(super) fn cause(&self, refused: Size) -> ReclaimCause {
        match refused > Size::ZERO {
            true => ReclaimCause::Growth,
            false => self.cause,
        }
    }
}

/// Whether `vm` has just started or migrated in, so that it is expected to touch its memory soon.
pub(super) fn is_starting(vm: &VmView) -> bool {
    vm.kind() == GuestKind::Qemu
        && vm.memory.resident.value().is_some()
        && vm.uptime.get().is_some_and(|uptime| uptime < STARTS)
}

/// Whether `vm` has just started or grown, so that all its memory counts as used.
pub(super) fn is_filling(vm: &VmView, state: &ResourceLearned, now: Moment) -> bool {
    let grown = (state.last_change_here()).filter(|at| Some(*at) != state.last_shrink);
    let is_measured = vm.kind() == GuestKind::Qemu && vm.memory.resident.value().is_some();
    is_starting(vm) || (is_measured && grown.is_some_and(|at| now.since(at) < STARTS))
}

/// The memory above its `balloon` that a VM has only until its balloon driver runs. Linux does not touch it; for Windows, it
/// is in [`MemoryDemand::starting`].
fn only_during_boot(vm: &VmView) -> Size {
    let boots = !vm.resumed && (vm.uptime.get()).is_some_and(|up| up < MemoryDemand::BOOT);
    let target = (vm.memory.balloon.configured).filter(|size| boots && *size > Mib::ZERO);
    target.map_or(Size::ZERO, |size| {
        (may_use(vm) - size.into()).max(Size::ZERO)
    })
}

/// The memory that a shrink still takes from `vm`. A slow balloon moves on after its change has ended.
pub(super) fn falling(vm: &VmView, state: &ResourceLearned, now: Moment) -> Size {
    let shrunk = (state.last_shrink).filter(|at| Some(*at) == state.last_change);
    let balloon = &vm.memory.balloon;
    let moves_on = shrunk.is_some_and(|at| now.since(at) < STILL_MOVES) && !balloon.is_automatic();
    let sizes = (balloon.actual.get().zip(balloon.configured))
        .filter(|(_, target)| moves_on && *target > Mib::ZERO);
    let rest = sizes.map_or(Mib::ZERO, |(has, target)| has.saturating_sub(target));
    pending_release(vm, Resource::Memory).max(rest.into())
}

/// The memory of the room requests whose guests do not run yet.
fn requested(snapshot: &Snapshot) -> Size {
    let demand = &snapshot.host.demand;
    let runs = |id| demand.running.contains(&id) || running(snapshot).any(|vm| vm.id == id);
    let is_open = |request: &&RoomRequest| !request.vm.is_some_and(runs);
    let open = demand.requests.iter().filter(is_open);
    open.map(|request| Size::from(request.memory)).sum()
}

/// While a VM starts, the memory of the stopped VMs that had given way. After a reboot, they start one after the other.
fn next_starts(snapshot: &Snapshot) -> Size {
    if !running(snapshot).any(is_starting) {
        return Size::ZERO;
    }
    let own = snapshot.vms.values().filter(|vm| vm.owner == snapshot.node);
    let stopped = own.filter(|vm| vm.power == Power::Stopped);
    let reduced = stopped.filter(|vm| vm.set_by_agent.iter().any(|lever| lever.moves_balloon()));
    let balloons = reduced.filter_map(|vm| vm.memory.balloon.configured);
    balloons.map(Size::from).sum()
}

/// The owner's `balloon`, if pvestatd would move the balloon of `vm` without the agent.
pub(super) fn auto_ballooning_minimum(vm: &VmView) -> Option<Mib> {
    let owner = &vm.owner_settings;
    let has_range = |least: &Mib| Mib::ZERO < *least && *least < owner.most_memory();
    owner.balloon.filter(has_range)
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

/// The memory that a guest may use but does not occupy yet. If a value is unknown, a VM counts with its configured
/// memory as unoccupied. A VM with an unreadable configuration counts with the VMs that are not selected.
fn promised(vm: &VmView) -> Size {
    if let Some(container) = &vm.container {
        return container.growth_room.into();
    }
    let modules = remaining_changes(vm, Lever::plugs_modules);
    let modules: Size = modules.map(|distance| distance.max(Size::ZERO)).sum();
    if vm.memory.pinned || vm.unreadable.is_some() {
        return modules;
    }
    (may_use(vm) + modules - occupied(vm)).max(Size::ZERO)
}

/// The memory that a VM is known to occupy.
fn occupied(vm: &VmView) -> Size {
    match vm.memory.pinned {
        true => vm.memory.configured.into(),
        false => vm.memory.resident.get().unwrap_or_default().into(),
    }
}

/// The largest size that the balloon of a VM has or is moving to.
fn may_use(vm: &VmView) -> Size {
    let memory = &vm.memory;
    let has = memory.balloon.actual.get().or(memory.ceiling.get());
    let has = has.unwrap_or(memory.configured);
    // The balloon can still move to its configured size, even after the agent stopped waiting for it.
    let configured = memory.balloon.configured.unwrap_or_default();
    let will_have = Size::from(has.max(configured.min(memory.configured)));
    let balloons = (vm.running_changes.iter()).filter(|change| change.lever.moves_balloon());
    let targets = balloons.map(|change| Size::from(change.to));
    targets.fold(will_have, Size::max)
}

/// The memory below its owner's size that the agent has taken from a running VM, and can return within `max`.
pub(super) fn lent(vm: &VmView, max: Mib) -> Size {
    let is_taken = (vm.set_by_agent.iter()).any(|lever| lever.resource() == Resource::Memory);
    match is_taken && vm.kind() == GuestKind::Qemu && vm.power != Power::Stopped {
        true => {
            (Size::from(vm.owner_settings.most_memory().min(max)) - may_use(vm)).max(Size::ZERO)
        }
        false => Size::ZERO,
    }
}
