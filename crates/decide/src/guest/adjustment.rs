//! How much the agent can reclaim from one guest, and how much spare capacity the guest can receive.
//!
//! A policy sizes a guest without regard to its node. An [`Adjustment`] is the range in which the node may then
//! move the guest, when the node is low on a resource or has some to spare.

use std::time::Duration;

use vm_autoscale_model::{Cores, GuestKind, Mib, Mode, Reason, Resource, Size, VmView};

use super::measure::current_usage;
use super::methods::UsableMethod;
use super::need::Need;
use super::range::Range;
use super::{Evaluation, live};
use crate::gates;
use crate::learned::{Learned, ManualEditHold};
use crate::readings::{is_starting, pending_growth, pending_release};
use crate::tuning::TUNING;

/// The sizes between which the agent may move a guest to balance the node.
#[derive(Clone)]
pub(crate) struct Adjustment {
    pub(crate) method: UsableMethod,
    /// The allocation after the running changes, or after the scale-up that the guest has asked for.
    pub(crate) current: Size,
    /// The agent never reclaims below this size.
    pub(crate) least: Size,
    /// The size for the peak of the last minutes.
    pub(crate) in_use: Size,
    /// The part of that size which the guest keeps while another one waits for memory.
    pub(crate) keeps: Size,
    /// The part of that size for its need and its margin.
    pub(crate) with_margin: Size,
    /// The part of that size without which the guest is under memory pressure, or loses a program.
    pub(crate) used: Size,
    /// The size for the peak of the last hours. The rest is idle.
    pub(crate) peak_size: Size,
    pub(crate) configured: Size,
    /// See [`Evaluation::size_by_pvestatd`].
    pub(crate) pvestatd_size: Option<Size>,
    /// The size of the guest on a node with enough capacity.
    pub(crate) resting_size: Size,
    /// The present need.
    pub(crate) need: Size,
    /// Whether the guest can shrink: now, or after its running change, its cooldown or its watch time.
    pub(crate) can_shrink: bool,
    /// The smallest size that one change can reach, if the guest can shrink now.
    pub(crate) shrinks_to: Option<Size>,
    /// The largest size that one change can reach, if the guest can grow now.
    pub(crate) grows_to: Option<Size>,
    pub(crate) grow_reason: GrowReason,
    /// Whether the page cache of the guest was too small recently.
    pub(crate) uses_cache: bool,
    /// See [`vm_autoscale_model::Balloon`].
    pub(crate) is_filled_at_boot: bool,
}

/// The sizes of an [`Adjustment`] that follow from the guest's need. `floor` is its need plus its margin.
struct Kept {
    floor: Size,
    least: Size,
    in_use: Size,
    keeps: Size,
    with_margin: Size,
    used: Size,
    peak_size: Size,
    configured: Size,
}

/// The purpose for which a guest takes spare capacity.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum GrowReason {
    /// The agent returns what it has reclaimed. If it has just reclaimed memory from any VM, the guest `waits`.
    Return { waits: bool },
    /// The guest is growing anyway, and a further scale-up could come too late if its need rises fast.
    Rise,
    /// The guest has just started with less than its configured size.
    Start,
    /// The guest reads this much from disk each second because its page cache is too small.
    Cache(Mib),
}

impl Evaluation<'_> {
    /// The sizes that the guest keeps, depending on how much the node needs its memory.
    fn sizes_kept(
        &self,
        vm: &VmView,
        first: &UsableMethod,
        method: &UsableMethod,
        range: &Range,
        need: &Need,
        learned: &Learned,
    ) -> Kept {
        let resource = method.method.resource();
        let state = learned.state(vm.id, resource);
        // A VM that wants to grow has nothing to spare for others.
        let (enough, for_present) = if need.wanted.size > first.allocation {
            (Size::INFINITE, Size::INFINITE)
        } else {
            let for_need = self.size_for_need(vm, need.amount + state.rise.lead());
            (need.wanted.enough, for_need.max(need.promised()))
        };
        let floor = match resource {
            Resource::Memory => self.memory_floor(vm).map_or(method.allocation, Size::from),
            Resource::Cpu => Size::ZERO,
        };
        let ahead = floor + state.rise.lead();
        let stop = |size| range.stop_for(method, size).max(method.valid_sizes.stop_at_least(ahead));
        let is_calm = floor > Size::ZERO && enough < Size::INFINITE;
        let only_need = stop(enough.min(floor + Size::from(TUNING.above_margin) * 0.5));
        let used = match self.size_beside_growth(vm, method, learned) {
            Some(size) => range.stop_for(method, size).min(only_need),
            None => only_need,
        };
        // Below the reserve, the node's OOM killer is about to end a VM. A guest that does not grow then keeps only its need.
        let in_use = if self.node.is_below_reserve && is_calm { only_need } else { stop(enough) };
        let keeps = if resource == Resource::Memory && self.node.has_waiting_need {
            in_use.min(stop(for_present))
        } else {
            in_use
        };
        let configured = method.configured_size(vm).max(range.bottom);
        // A guest with `deflate-on-oom` would take used memory back at once.
        let yields_used = method.method.moves_balloon()
            && !vm.memory.balloon.deflates_on_oom
            && self.node.claims_used_memory;
        let least = match (vm.kind(), resource) {
            // Up to its configured size, a container counts with its usage, so a lower limit frees nothing.
            (GuestKind::Lxc, Resource::Memory) => keeps.max(configured),
            (GuestKind::Lxc, Resource::Cpu) => Size::INFINITE,
            // The headroom, the recent peak and half of the margin of a VM with a range go before the growth that another guest uses.
            _ if yields_used && is_calm && self.has_range && self.node.has_growth => {
                keeps.min(configured).min(used.max(need.promised()))
            }
            _ if yields_used => keeps.min(configured),
            _ => keeps,
        };
        let least = least.max(self.protected_size(vm, method, configured, learned));
        Kept {
            floor,
            least,
            in_use,
            keeps,
            with_margin: only_need.min(keeps),
            used: used.min(keeps),
            peak_size: stop(need.peak_size.max(enough)),
            configured,
        }
    }

    /// The adjustment by `method` of a guest that has no change of its own planned. `None` if it can neither shrink nor grow. The
    /// `need` refers to the method that moves `first`.
    pub(super) fn adjustment(
        &self,
        vm: &VmView,
        first: &UsableMethod,
        method: &UsableMethod,
        range: &Range,
        need: &Need,
        learned: &Learned,
    ) -> Option<Adjustment> {
        let settings = self.vm_settings();
        let resource = method.method.resource();
        // A VM above its maximum shrinks anyway.
        if settings.mode != Mode::Auto || method.shrinks_to(range.top) {
            return None;
        }
        let state = learned.state(vm.id, resource);
        let kept = self.sizes_kept(vm, first, method, range, need, learned);
        let Kept { floor, least, keeps, configured, .. } = kept;
        let (can_shrink, shrinks_to) = self.next_step_down(vm, method, least, learned);
        // Taking used memory causes an OOM kill, so it waits until the node runs out. No other guest shrinks in its place meanwhile.
        let shrinks_to = shrinks_to
            .map(|size| if self.node.is_running_out { size } else { size.max(keeps) })
            .filter(|size| method.shrinks_to(*size));

        let resting = self.resting_size(vm, method, range.top);
        // Memory that was taken for growth goes back soon. Only an overcommitted node is likely to need it again.
        let calm = if self.node.sizes_fit && state.balloon.was_reclaimed_for_growth() {
            TUNING.between_steps
        } else {
            settings.cooldown.down.max(TUNING.least_calm)
        };
        let waits = learned.was_reduced(resource, calm, self.now);
        let is_displaced = self.node.displaces_auto_ballooned
            && method.method.moves_balloon()
            && vm.memory.auto_ballooning().can_lower();
        let owed = resting.filter(|size| {
            is_held_below(vm, method, *size, learned) || is_displaced && method.grows_to(*size)
        });
        let from_spare = need.from_spare.or(owed.map(|size| (size, GrowReason::Return { waits })));
        // pvestatd keeps its own balance among the VMs that it still moves.
        let pvestatd_size =
            if resource == Resource::Memory && !vm.memory.auto_ballooning().can_lower() {
                self.size_by_pvestatd(vm, floor.to_mib())
            } else {
                None
            };
        let pvestatd_size = pvestatd_size.map(|size| method.valid_sizes.stop_at_most(size));
        // pvestatd's size follows the node's usage, and a small rise of it is not worth a change.
        let size = from_spare.and_then(|(size, _)| {
            match pvestatd_size.filter(|pvestatd_size| *pvestatd_size < size) {
                Some(pvestatd_size) => (pvestatd_size >= method.allocation + worthwhile(resource))
                    .then_some(pvestatd_size),
                None => Some(size),
            }
        });
        let grows_to = size.and_then(|size| self.next_step_up(vm, method, size, learned));
        if !can_shrink && grows_to.is_none() {
            return None;
        }

        let moves_by = match state.balloon.size_and_target(vm, self.now) {
            Some((current, target)) if method.method.moves_balloon() => target - current,
            _ => pending_growth(vm, resource) - pending_release(vm, resource),
        };
        let current = method.allocation + moves_by;
        let resting_size = match size {
            Some(size) if grows_to.is_some() || moves_by != Size::ZERO => size,
            _ => method.allocation.min(configured),
        };
        Some(Adjustment {
            least: if can_shrink { least } else { current },
            in_use: kept.in_use,
            keeps,
            with_margin: kept.with_margin,
            used: kept.used,
            peak_size: kept.peak_size,
            configured,
            pvestatd_size,
            resting_size: resting_size.max(current),
            can_shrink,
            shrinks_to,
            grows_to,
            grow_reason: from_spare
                .map_or(GrowReason::Return { waits }, |(_, from_spare)| from_spare),
            uses_cache: state.keep_cache_until.is_some(),
            ..Adjustment::fixed(vm, method, current)
        })
    }

    /// The size that a resting VM keeps rather than that any guest loses growth in use: just enough to be free of memory pressure.
    /// `None` if the VM keeps its whole margin.
    pub(super) fn size_beside_growth(
        &self,
        vm: &VmView,
        method: &UsableMethod,
        learned: &Learned,
    ) -> Option<Size> {
        let need = vm.memory.need.value()?;
        let yields = self.has_range
            && self.node.has_growth
            && method.method.moves_balloon()
            && !vm.memory.balloon.deflates_on_oom
            && !need.includes_cache
            && !gates::is_under_pressure(vm, need)
            && !self.rises(vm, learned);
        let free = Size::from(gates::margin(vm, need.need)) * TUNING.margin_beside_growth;
        yields.then(|| method.valid_sizes.stop_at_least(free + need.need.into()))
    }

    /// The size that a pause or a rise of the guest keeps from the node. Growth is not protected on a node that is running out of memory.
    fn protected_size(
        &self,
        vm: &VmView,
        method: &UsableMethod,
        configured: Size,
        learned: &Learned,
    ) -> Size {
        // A boot is a rise too, but the node has not granted the size with which the VM has started.
        let is_new =
            is_starting(vm) && !learned.state(vm.id, Resource::Memory).balloon.is_agents(vm);
        // Even below the reserve, the growth of another guest goes first.
        let is_last_resort = self.node.is_below_reserve && !self.node.has_growth;
        let rises = method.method.resource() == Resource::Memory
            && self.rises(vm, learned)
            && !is_last_resort
            && !is_new;
        let mut protected = match (rises, self.node.is_running_out) {
            (true, false) => method.allocation,
            (true, true) => configured,
            (false, _) => Size::ZERO,
        };
        // A slow rise does not protect a large page cache from the growth of another guest.
        let is_needed = self.has_range && (self.node.has_growth || self.node.has_waiting_need);
        if is_needed
            && protected <= configured
            && let Ok(floor) = self.memory_floor(vm)
        {
            let rise = learned.state(vm.id, Resource::Memory).rise.within(TUNING.rise_keeps);
            protected = protected
                .min(method.valid_sizes.stop_at_least(rise + (floor + TUNING.above_margin).into()));
        }
        if self.snapshot.cluster.pause.is_some() { protected.max(configured) } else { protected }
    }

    /// The adjustment of a VM that is already growing to `to`. The same change can go on to `size`.
    pub(super) fn adjustment_in_rise(
        &self,
        vm: &VmView,
        method: &UsableMethod,
        to: Size,
        size: Size,
        learned: &Learned,
    ) -> Option<Adjustment> {
        let size = match self.size_by_pvestatd(vm, Mib::ZERO) {
            Some(cap) => method.valid_sizes.stop_at_most(cap).min(size),
            None => size,
        };
        let is_memory = method.method.resource() == Resource::Memory;
        if !is_memory || size <= to || self.used_up_budget(vm, Resource::Memory).is_some() {
            return None;
        }
        Some(Adjustment {
            resting_size: size,
            grows_to: Some(self.grow(vm, method, size, true, learned).ok()?),
            ..Adjustment::fixed(vm, method, to)
        })
    }

    /// The size that pvestatd would give this auto-ballooned VM, if the node also runs an unmanaged auto-ballooned VM.
    /// This size caps the peaks that the VM keeps and the spare memory that it gets, because pvestatd would take anything
    /// more from the unmanaged VM. `least` is the need plus the margin. A VM that has opted out has no such cap, because
    /// nothing would lift it later.
    pub(super) fn size_by_pvestatd(&self, vm: &VmView, least: Mib) -> Option<Size> {
        if self.has_opted_out {
            return None;
        }
        let share = self.node.pvestatd_share?;
        let equal = share.equal + vm.configured_options.auto_ballooning().minimum()?.into();
        let size = equal.max((least + TUNING.above_margin).into());
        if !self.node.sizes_fit || self.has_range {
            return Some(size);
        }
        // A VM without a range goes below its configured size only if pvestatd would really take that memory from another VM.
        let mut harmless = share.spare + vm.memory.resident.get().unwrap_or_default().into();
        if share.spare >= Size::ZERO {
            harmless = harmless.max(vm.memory.balloon.actual.get().unwrap_or_default().into());
        }
        Some(size.max(harmless.min(vm.configured_options.most_memory().into())))
    }

    /// Whether unmanaged VMs lack memory, because the agent holds this VM above the size that pvestatd would give it.
    pub(super) fn displaces_unmanaged(&self, vm: &VmView, method: &UsableMethod) -> bool {
        let is_above = |size| method.allocation >= size + worthwhile(Resource::Memory);
        method.method.resource() == Resource::Memory
            && !vm.memory.auto_ballooning().can_lower()
            && self.node.pvestatd_share.is_some_and(|share| share.spare < Size::ZERO)
            && self.size_by_pvestatd(vm, Mib::ZERO).is_some_and(is_above)
    }

    /// Whether `resource` is memory, and the node has hardly any left.
    pub(super) fn is_buffer_gone(&self, resource: Resource) -> bool {
        resource == Resource::Memory && self.node.is_buffer_gone
    }

    /// Whether the guest can shrink towards `least`, and its next size on that way if it can do so now.
    fn next_step_down(
        &self,
        vm: &VmView,
        method: &UsableMethod,
        least: Size,
        learned: &Learned,
    ) -> (bool, Option<Size>) {
        if !method.shrinks_to(least) || method.no_shrink.is_some() {
            return (false, None);
        }
        let resource = method.method.resource();
        let is_needed = self.has_range && (self.node.has_growth || self.node.has_waiting_need);
        let is_urgent = self.is_buffer_gone(resource)
            || resource == Resource::Memory && is_needed
            || self.displaces_unmanaged(vm, method);

        // The cooldown prevents flapping, which a second shrink cannot cause. No page cache grows into the freed memory.
        let state = learned.state(vm.id, resource);
        let usual = self.vm_settings().cooldown.down;
        let cooldown = if is_urgent {
            Duration::ZERO
        } else if state.last_shrink == state.last_change || state.keep_cache_until.is_some() {
            usual.min(TUNING.between_steps)
        } else {
            usual
        };
        let watch = if is_urgent { None } else { self.watch_end(vm, resource, learned) };

        // A balloon gets its whole target at once. It is stopped on its way if the guest comes to need the memory.
        let step = if method.method.moves_balloon() {
            self.check_backoff(vm, method, false, learned)
                .and_then(|()| live::check_reclaim(vm))
                .and_then(|()| self.check_holds(vm, method, cooldown, watch, learned))
                .map(|()| least)
        } else {
            self.check_obstacles(vm, method, false, learned)
                .and_then(|()| self.shrink(vm, method, least, cooldown, watch, learned))
        };
        match step {
            Ok(to) => (true, Some(to)),
            Err(Reason::InProgress | Reason::CoolingDown { .. } | Reason::Watching { .. }) => {
                (true, None)
            }
            Err(_) => (false, None),
        }
    }

    /// The next size on the way up to `size`; `None` if the guest cannot grow now.
    pub(super) fn next_step_up(
        &self,
        vm: &VmView,
        method: &UsableMethod,
        size: Size,
        learned: &Learned,
    ) -> Option<Size> {
        let resource = method.method.resource();
        let is_cut = |hold: ManualEditHold| hold.forbids(true);
        if !method.grows_to(size)
            || learned.manual_edit_hold(vm.id, resource, self.now, is_cut).is_some()
            || self.used_up_budget(vm, resource).is_some()
        {
            return None;
        }
        self.grow(vm, method, size, false, learned).ok()
    }
}

impl Adjustment {
    /// This adjustment, but without a shrink at this tick unless that `is_allowed`.
    pub(super) fn shrinking_if(self, is_allowed: bool) -> Self {
        if is_allowed { self } else { Self { shrinks_to: None, ..self } }
    }

    /// The adjustment of a guest that keeps the size `current`.
    fn fixed(vm: &VmView, method: &UsableMethod, current: Size) -> Self {
        Self {
            method: method.clone(),
            current,
            in_use: current,
            keeps: current,
            with_margin: current,
            used: current,
            configured: method.configured_size(vm),
            peak_size: current,
            least: current,
            pvestatd_size: None,
            resting_size: current,
            need: current_usage(vm, method.method),
            can_shrink: false,
            shrinks_to: None,
            grows_to: None,
            grow_reason: GrowReason::Rise,
            uses_cache: false,
            is_filled_at_boot: vm.memory.balloon.is_filled_at_boot,
        }
    }

    /// The part of its `occupied` memory that the guest gives up for the growth of another.
    pub(crate) fn for_growth(&self, occupied: Size) -> Size {
        if !self.can_shrink || self.is_filled_at_boot {
            return Size::ZERO;
        }
        let keeps = (self.configured * TUNING.kept_from_growth).max(self.keeps).max(self.least);
        (occupied.min(self.current) - keeps).max(Size::ZERO)
    }

    /// The configured size, or what auto-ballooning would give if that is less.
    pub(crate) fn configured_share(&self) -> Size {
        self.pvestatd_size.map_or(self.configured, |size| size.min(self.configured))
    }

    /// The amount that the agent can reclaim without going below the guest's recent peak.
    pub(crate) fn idle(&self) -> Size {
        (self.current - self.peak_size.max(self.least)).max(Size::ZERO)
    }
}

/// Whether the agent, and not an admin or Proxmox VE, holds the guest below `size`.
pub(super) fn is_held_below(
    vm: &VmView,
    method: &UsableMethod,
    size: Size,
    learned: &Learned,
) -> bool {
    let is_agents = if method.method.moves_balloon() {
        let balloon = &learned.state(vm.id, Resource::Memory).balloon;
        balloon.is_agents(vm) && !vm.memory.auto_ballooning().can_lower()
    } else {
        vm.set_by_agent.contains(&method.method)
    };
    is_agents && method.grows_to(size)
}

/// The smallest amount that is worth a change.
pub(crate) fn worthwhile(resource: Resource) -> Size {
    match resource {
        Resource::Cpu => Cores::whole(1).into(),
        Resource::Memory => TUNING.worthwhile.into(),
    }
}
