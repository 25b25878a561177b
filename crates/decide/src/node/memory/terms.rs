//! One function for each term of the node's account. The fields of [`super::NodeMemory`] describe the terms of the same name.

use std::collections::BTreeMap;

use vm_autoscale_model::{
    AutoBallooned, HostLimits, MakeRoomRequest, MemoryDemand, MemoryOvercommit, Mib, Moment,
    ReclaimCause, Size, Snapshot, VmId, VmView,
};

use super::{Growth, Managed};
use crate::guest::PvestatdShare;
use crate::learned::{BALLOON_STEP, Learned};
use crate::readings::{running, unselected};
use crate::tuning::TUNING;

/// The readings of one tick, from which the terms follow.
pub(super) struct Terms<'a> {
    snapshot: &'a Snapshot,
    demand: &'a MemoryDemand,
    limits: &'a HostLimits,
    pub(super) managed: Managed,
    pub(super) total: Size,
    /// The available memory that the node reports, and the same without the reserve.
    reported: Size,
    pub(super) above_reserve: Size,
    pub(super) requested: Size,
    pub(super) sizes: BTreeMap<VmId, Mib>,
    /// The memory that running commands add to the sizes of VMs.
    committed: Size,
    pub(super) of_windows: Size,
    /// Whether a command has committed memory in the last minutes.
    follows_command: bool,
    /// The node and its guests are not read at the same instant, so memory that a VM is touching can count twice. A loss
    /// of the memory for managed VMs therefore causes a shrink only when the next tick confirms it.
    unconfirmed: Size,
    /// The memory that the rise of the node's usage takes before a balloon can react.
    lead: Size,
}

impl<'a> Terms<'a> {
    pub(super) fn new(
        snapshot: &'a Snapshot,
        limits: &'a HostLimits,
        reported: Size,
        learned: &mut Learned,
        now: Moment,
    ) -> Self {
        let host = &snapshot.host;
        let demand = &host.demand;
        let managed = Managed::of(snapshot, learned, now);
        let mut sizes = managed.sizes.clone();
        sizes.extend(&demand.sizes);
        let committed = raise(&mut sizes, demand.committed.clone());
        // Commands see Windows at its configured size, so its own release needs no further memory.
        let windows = running(snapshot)
            .filter(|vm| vm.memory.balloon.is_filled_at_boot)
            .map(|vm| (vm.id, vm.configured_options.most_memory()));
        let of_windows = raise(&mut sizes, windows);
        Self {
            snapshot,
            demand,
            limits,
            total: host.memory_total.into(),
            reported,
            above_reserve: reported - limits.reserve(host.memory_total).into(),
            requested: requested(snapshot),
            sizes,
            committed,
            of_windows,
            follows_command: learned.follows_command(!demand.committed.is_empty(), now),
            unconfirmed: learned.fall_of_memory(reported + managed.occupied, now),
            lead: learned.node_usage.lead(),
            managed,
        }
    }

    fn used(&self) -> Size {
        self.total - self.reported
    }

    pub(super) fn capacity(&self) -> Size {
        let sizes = Size::from(self.sizes.values().copied().sum::<Mib>());
        let of_vms = sizes - self.committed - self.of_windows;
        self.above_reserve - self.managed.untouched - self.untouched_of_unmanaged() + of_vms
    }

    pub(super) fn configured(&self) -> Size {
        self.managed.configured + self.demand.sizes.values().copied().sum::<Mib>().into()
    }

    fn untouched_of_unmanaged(&self) -> Size {
        unselected(&self.snapshot.host).map_or(Size::ZERO, |others| others.untouched.into())
    }

    /// The memory that unmanaged VMs have not touched, without that of starting ones.
    fn untouched_after_start(&self) -> Size {
        (self.untouched_of_unmanaged() - self.demand.starting.into()).max(Size::ZERO)
    }

    /// A VM that was just released is about to touch the memory that it has got back, so nobody else gets that.
    fn of_released(&self) -> Size {
        if self.follows_command { self.untouched_after_start() } else { Size::ZERO }
    }

    pub(super) fn of_others(&self) -> Size {
        self.untouched_after_start() - self.of_released()
    }

    /// The memory that is counted for guests, but that they do not occupy yet.
    fn counted(&self) -> Size {
        let of_starts = self.requested + self.demand.starting.into();
        self.managed.untouched + of_starts + self.committed + self.of_released()
    }

    pub(super) fn untouched(&self) -> Size {
        self.counted() + self.of_others()
    }

    pub(super) fn free(&self) -> Size {
        self.above_reserve - self.counted()
    }

    /// The memory that starting VMs have not touched yet.
    fn of_starting_vms(&self) -> Size {
        self.managed.starting + self.demand.starting.into()
    }

    pub(super) fn starting(&self) -> Size {
        self.of_starting_vms() + self.requested
    }

    /// The memory that starting VMs can touch before a balloon has freed any.
    pub(super) fn rise_of_starts(&self) -> Size {
        self.of_starting_vms().min(TUNING.freed_during_start()).max(self.demand.pinning.into())
    }

    /// The most memory that the node may use by `max_memory` and the reserve.
    fn most_used(&self) -> Size {
        let without_reserve = self.used() + self.above_reserve;
        self.limits.max_memory.share_of(self.total).min(without_reserve)
    }

    pub(super) fn above_max_memory(&self) -> Size {
        if self.limits.is_max_memory_written {
            self.used() + self.above_reserve - self.most_used()
        } else {
            Size::ZERO
        }
    }

    /// The most memory that may be committed by `memory_overcommit`.
    fn most_committed(&self) -> Size {
        let ratio = self.limits.memory_overcommit.ratio();
        ratio.map_or(Size::INFINITE, |ratio| ratio.times(self.most_used()))
    }

    fn allowed_overcommit(&self) -> Size {
        (self.most_committed() - self.most_used()).max(Size::ZERO)
    }

    pub(super) fn overcommit(&self) -> Size {
        self.allowed_overcommit().min(self.untouched() - self.starting())
    }

    pub(super) fn under_limits(&self) -> Size {
        let by_usage = self.most_used() - self.used() - self.managed.growing;
        let uncommitted = self.most_committed() - self.used() - self.counted() - self.of_others();
        by_usage.min(uncommitted - self.managed.below_file)
    }

    /// The ARC counts as used here, because it is the cache of all other guests.
    pub(super) fn for_caches(&self) -> Size {
        let used = self.used() + self.demand.arc.into() + self.managed.above_configured;
        self.total * TUNING.caches_fill_node - used - self.managed.withheld
    }

    /// The growth that the bound allows to all VMs together.
    fn most_growth(&self) -> Size {
        match self.limits.memory_overcommit {
            MemoryOvercommit::Auto => {
                (self.capacity() * TUNING.most_with_growth - self.configured() - self.of_arrivals())
                    .max(Size::ZERO)
            }
            MemoryOvercommit::UpTo(_) => Size::ZERO,
        }
    }

    /// The memory for guests that are about to run.
    fn of_arrivals(&self) -> Size {
        self.requested + self.committed
    }

    fn within_bound(&self) -> f64 {
        (self.most_growth() / self.managed.grown.max(Size(1.0))).min(1.0)
    }

    /// The growth that goes before idle memory.
    fn growth_in_use(&self) -> Size {
        self.managed.growth_in_use * self.within_bound()
    }

    /// The untouched memory of managed guests that they are not about to touch.
    fn cover(&self) -> Size {
        self.managed.untouched - self.managed.starting - self.managed.unmeasured - self.lead
    }

    /// The part of the growth, and of the buffer for it, for which nothing is reclaimed yet.
    pub(super) fn covered(&self) -> Size {
        let growth = self.growth_in_use();
        (growth + self.buffer().min(growth)).min(self.cover().max(Size::ZERO))
    }

    pub(super) fn growth(&self) -> Growth {
        let claimed = self.of_starting_vms() + self.of_arrivals() + self.of_released();
        Growth {
            allowed: self.most_growth() - self.managed.grown,
            within_bound: self.within_bound(),
            in_use: self.growth_in_use(),
            unclaimed: self.above_reserve - claimed - self.managed.above_configured,
            cover: self.cover() - self.covered(),
        }
    }

    pub(super) fn tolerated(&self) -> Size {
        self.tolerated_by_settings() + self.covered()
    }

    fn tolerated_by_settings(&self) -> Size {
        let doubtful = self.managed.unmeasured + self.of_released() + self.unconfirmed;
        doubtful + self.allowed_overcommit().min(self.managed.above_configured)
    }

    /// The memory that the node would lack if all managed guests had their configured sizes, and the growth that they use.
    fn lack(&self) -> Size {
        let wanted = self.managed.below_configured - self.committed + self.managed.overshoot;
        wanted + self.growth_in_use()
            - self.free()
            - self.tolerated_by_settings()
            - self.managed.being_freed
    }

    /// The part of that lack which is too large to tolerate; zero or less if the configured sizes count as fitting.
    fn lack_beyond_slack(&self) -> Size {
        self.lack() - self.usual_buffer() * TUNING.slack
    }

    pub(super) fn lack_without_growth(&self) -> Size {
        self.lack_beyond_slack() - self.growth_in_use()
    }

    pub(super) fn rounding(&self) -> Size {
        let fits = self.lack_beyond_slack() <= Size::ZERO;
        if fits && !self.is_swapping() && self.requested <= Size::ZERO {
            self.lack().max(Size::ZERO)
        } else {
            Size::ZERO
        }
    }

    fn is_swapping(&self) -> bool {
        self.demand.is_strained && self.reported < self.total * TUNING.clearly_available
    }

    pub(super) fn usual_buffer(&self) -> Size {
        (self.total * TUNING.buffer)
            .clamp(TUNING.buffer_range.0.into(), TUNING.buffer_range.1.into())
    }

    /// The last of the ARC, which stays with ZFS.
    fn for_arc(&self) -> Size {
        Size::from(self.demand.arc).min(self.usual_buffer())
    }

    fn full_buffer(&self) -> Size {
        self.usual_buffer() + self.for_arc()
    }

    /// The memory that the running shrinks free too late for starting VMs. More balloons must then move at once.
    fn too_late(&self) -> Size {
        let in_time = self.above_reserve + self.managed.being_freed - self.managed.freed_late;
        (self.of_starting_vms() - in_time).clamp(Size::ZERO, self.managed.freed_late)
    }

    pub(super) fn buffer(&self) -> Size {
        let lack = self.lack_beyond_slack();
        if self.is_swapping() {
            // The memory that a swapping node reports as free cannot be relied on.
            self.usual_buffer() + (self.free() + self.tolerated_by_settings()).max(Size::ZERO)
        } else if lack > Size::ZERO {
            lack.min(self.full_buffer().max(self.managed.overshoot)) + self.too_late()
        } else {
            Size::ZERO
        }
    }

    pub(super) fn set_aside(&self) -> Size {
        let buffer = self.buffer();
        self.full_buffer().max(self.for_pvestatd()).max(buffer) - buffer
    }

    /// The unmanaged VMs whose balloons pvestatd moves, if there are any.
    pub(super) fn auto_ballooned(&self) -> Option<AutoBallooned> {
        self.demand.auto_ballooned.filter(|others| others.vms > 0)
    }

    /// pvestatd counts the ARC as used, and shrinks its VMs while the node is above its target.
    fn above_target(&self, others: AutoBallooned) -> Size {
        self.used() + self.demand.arc.into() - others.target.share_of(self.total)
    }

    pub(super) fn at_pvestatd_target(&self) -> Size {
        self.above_reserve + self.above_target(self.demand.auto_ballooned.unwrap_or_default())
    }

    pub(super) fn above_target_without_growth(&self) -> Size {
        let growth =
            self.managed.grown.max(self.managed.growth_in_use) - self.managed.above_configured;
        self.above_target(self.demand.auto_ballooned.unwrap_or_default()) - growth.max(Size::ZERO)
    }

    pub(super) fn missed_by_auto_ballooned(&self) -> Size {
        self.demand.auto_ballooned.unwrap_or_default().below_size.into()
    }

    /// The memory above the reserve with which pvestatd gives the unmanaged auto-ballooned VMs their sizes, if there are any.
    fn for_pvestatd(&self) -> Size {
        self.auto_ballooned()
            .map_or(Size::ZERO, |_| self.at_pvestatd_target() + self.missed_by_auto_ballooned())
    }

    /// A VM that pvestatd no longer moves keeps its memory above the target, so the remaining ones lose more. If all of them are managed
    /// and the sizes fit, they get their configured sizes too.
    pub(super) fn displaces_auto_ballooned(&self) -> bool {
        let is_at_target = self.above_reserve < self.at_pvestatd_target() + self.usual_buffer();
        is_at_target
            && self.auto_ballooned().is_none()
            && self.lack_without_growth() <= Size::ZERO
            && (self.managed.grown > Size::ZERO || running(self.snapshot).any(is_taken_over))
    }

    /// All VMs count with equal `shares` (AutoBalloon.pm: compute_alg1).
    pub(super) fn pvestatd_share(&self) -> Option<PvestatdShare> {
        let others = self.auto_ballooned()?;
        let mut vms = others.vms;
        let mut shared = Size::from(others.above_minimum) - self.above_target(others);
        for vm in running(self.snapshot) {
            let least = vm.configured_options.auto_ballooning().minimum();
            if let Some((least, resident)) = least.zip(vm.memory.resident.get()) {
                vms += 1;
                shared += Size::from(resident) - least.into();
            }
        }
        // If each VM counted on all of the spare memory, they would fill the node beyond the target, and shrink again.
        let spare = self.above_reserve - self.for_pvestatd();
        let takes_part = |vm: &&VmView| {
            let size = vm.configured_options.most_memory();
            let is_reduced =
                vm.memory.balloon.actual.get().is_some_and(|has| has + BALLOON_STEP <= size);
            is_taken_over(vm) && (is_reduced || spare < Size::ZERO)
        };
        let parts = running(self.snapshot).filter(takes_part).count().max(1);
        Some(PvestatdShare {
            equal: (shared / f64::from(vms)).max(Size::ZERO),
            spare: spare / parts as f64,
        })
    }

    pub(super) fn cause(&self) -> ReclaimCause {
        let is_low = self.free() < self.usual_buffer();
        if self.is_swapping() {
            ReclaimCause::Swapping
        } else if is_low && self.starting() > Size::ZERO {
            ReclaimCause::Start
        } else if self.free() < self.above_max_memory()
            && self.above_max_memory() > self.usual_buffer()
        {
            ReclaimCause::MaxMemory
        } else if !is_low && self.for_pvestatd() > self.for_arc() {
            ReclaimCause::AutoBallooning
        } else if !is_low && self.for_arc() > Size::ZERO {
            ReclaimCause::Arc
        } else {
            ReclaimCause::Buffer
        }
    }
}

/// Raises each VM in `sizes` to its size in `minimums`. Returns the memory that this adds.
fn raise(sizes: &mut BTreeMap<VmId, Mib>, minimums: impl IntoIterator<Item = (VmId, Mib)>) -> Size {
    let mut added = Size::ZERO;
    for (vm, minimum) in minimums {
        if let Some(size) = sizes.get_mut(&vm) {
            added += minimum.saturating_sub(*size).into();
            *size = minimum.max(*size);
        }
    }
    added
}

/// The memory that `make-room` holds for guests that are not running yet.
fn requested(snapshot: &Snapshot) -> Size {
    let demand = &snapshot.host.demand;
    let runs = |id| demand.running.contains(&id) || running(snapshot).any(|vm| vm.id == id);
    let is_open = |request: &&MakeRoomRequest| !request.vm.is_some_and(runs);
    let open = demand.requests.iter().filter(is_open);
    open.map(|request| Size::from(request.memory)).sum()
}

/// Whether the agent has taken the balloon of `vm` away from pvestatd.
fn is_taken_over(vm: &VmView) -> bool {
    vm.configured_options.auto_ballooning().can_lower() && !vm.memory.auto_ballooning().can_lower()
}
