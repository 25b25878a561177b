//! The third stage: what the guest may have, by its limits, its mode and the obstacles of this moment.
//!
//! The [`Need`] becomes a stop of one method, and [`super::judge`] permits the [`Step`] there or names the reason against it. The
//! [`Reclaimable`] says what the guest can give to the node. This stage only reads the learned state, and knows no other guest.

use std::time::Duration;

use vm_autoscale_model::{
    Amount, Change, GuestKind, Method, Mib, Mode, Moment, Outlook, Reason, Resource, Size, VmId,
    VmName, VmView,
};

use super::adjustment::{Adjustment, is_held_below};
use super::cache_growth::CacheRequest;
use super::methods::{Methods, UsableMethod};
use super::need::Need;
use super::range::Range;
use super::surplus::Surplus;
use super::unplugging::Vcpus;
use super::{Evaluation, measure, watchdog};
use crate::gates::{self};
use crate::learned::Learned;
use crate::readings::is_starting;
use crate::tuning::TUNING;

/// A move of one method to a new allocation.
#[derive(Clone)]
pub(crate) struct Step {
    pub(crate) method: UsableMethod,
    pub(crate) to: Size,
}

impl Step {
    pub(crate) fn new(method: UsableMethod, to: Size) -> Self {
        Self { method, to }
    }

    /// The change of the allocation; negative for a shrink.
    pub(crate) fn delta(&self) -> Size {
        self.to - self.method.allocation
    }

    /// The step in positions of the method. A scale-up begins where the one before it ends.
    pub(crate) fn change(&self, vm: VmId, name: &VmName, reason: Reason) -> Change {
        let method = &self.method;
        let from = if self.to > method.target() && method.to_target > Size::ZERO {
            method.position + method.to_target
        } else {
            method.position
        };
        Change {
            vm,
            name: name.clone(),
            method: method.method,
            from: method.amount(from),
            to: method.amount(method.position_for(self.to)),
            reason,
        }
    }
}

/// What a guest may have of one resource, if the node has the capacity.
pub(crate) struct Allowance {
    pub(crate) method: Option<Method>,
    pub(crate) min: Option<Amount>,
    pub(crate) max: Option<Amount>,
    /// See [`vm_autoscale_model::Verdict::wanted`].
    pub(crate) wanted: Option<Amount>,
    pub(crate) step: Option<Step>,
    /// The new allocation and its change, if the mode leaves the step to an admin.
    pub(crate) recommended: Option<Box<(Amount, Change)>>,
    /// The reason for the step, or against one.
    pub(crate) reason: Reason,
    /// The next steps of the policy, as far as they are allowed.
    pub(crate) outlook: Option<Outlook>,
    /// See [`vm_autoscale_model::Verdict::misses_own_size`].
    pub(crate) misses_own_size: bool,
    pub(crate) scale_up: ScaleUp,
    pub(crate) cache: Option<CacheRequest>,
    pub(crate) reclaimable: Reclaimable,
    pub(crate) vcpus: Vcpus,
}

/// What the node must know to rank the parts of a scale-up. The sizes count from the allocation at which it starts.
#[derive(Default)]
pub(crate) struct ScaleUp {
    /// The first part, which needs no grant because the guest occupies it already, or the last scale-up is still bringing it.
    pub(crate) occupied: Size,
    /// The memory that the guest lacks of its present need plus two margins. Zero for CPU.
    pub(crate) needed: Size,
    /// What the guest lacks of its configured size.
    pub(crate) owed: Size,
    /// Whether the VM lacks the resource, or is below its minimum.
    pub(crate) is_urgent: bool,
    /// Whether the node had no capacity for the VM recently.
    pub(crate) was_refused: bool,
    /// Whether a need above the configured size may get the idle memory of other VMs. False for CPU.
    pub(crate) may_get_idle_memory: bool,
}

/// What a guest can give to the node.
#[derive(Default)]
pub(crate) struct Reclaimable {
    /// The guest shrinks below this size only if the node runs low. `None` if it follows its need, or is not measured.
    pub(crate) resting_size: Option<Size>,
    /// The [`least_size`] of a VM for its present need. `None` if it gives no memory.
    pub(crate) least_size: Option<Mib>,
    /// The memory that the guest occupies, and can give up for the growth of another.
    pub(crate) for_growth: Size,
    /// How far the agent may move the guest to balance the node.
    pub(crate) adjustment: Option<Adjustment>,
    /// The same if the node refuses the whole scale-up.
    pub(crate) adjustment_if_refused: Option<Box<Adjustment>>,
    /// The memory that the guest gives up first, if another one needs it.
    pub(crate) surplus: Option<Surplus>,
    /// The shrink that takes back its unused growth, and the time for which that has been unused.
    pub(crate) without_unused_growth: Option<Step>,
    pub(crate) growth_unused_for: Duration,
    /// The time of the reading, if this reading calls for a shrink.
    pub(crate) low_reading: Option<Moment>,
    /// The time of the reading, if this reading allows reclaiming from the VM.
    pub(crate) reclaimable_reading: Option<Moment>,
}

impl Allowance {
    /// The allowance of a resource that has no method now.
    pub(super) fn nothing(reason: Reason) -> Self {
        Self {
            method: None,
            min: None,
            max: None,
            wanted: None,
            step: None,
            recommended: None,
            reason,
            outlook: None,
            misses_own_size: false,
            scale_up: ScaleUp::default(),
            cache: None,
            reclaimable: Reclaimable::default(),
            vcpus: Vcpus::default(),
        }
    }
}

/// The stop that a need asks for, and the methods that it concerns.
#[derive(Clone, Copy)]
struct Goal<'a> {
    vm: &'a VmView,
    need: &'a Need,
    /// The method that moves first, the one that moves towards the goal, and that one as this tick's change finds it.
    first: &'a UsableMethod,
    present: &'a UsableMethod,
    method: &'a UsableMethod,
    range: &'a Range,
    to: Size,
    resting_size: Option<Size>,
}

impl Evaluation<'_> {
    /// The allowance with only the method and the limits, which a verdict has even if a reading is missing.
    pub(super) fn only_limits(&self, vm: &VmView, methods: &Methods, reason: Reason) -> Allowance {
        let first = methods.first();
        let range = Range::within_limits(&self.limits(vm, first), first, methods.reach());
        Allowance {
            method: Some(first.method),
            min: Some(first.amount(range.bottom)),
            max: Some(first.amount(range.top)),
            ..Allowance::nothing(reason)
        }
    }

    /// The allowance that follows from the `need` alone.
    pub(super) fn for_need(
        &self,
        vm: &VmView,
        methods: &Methods,
        need: &Need,
        learned: &Learned,
    ) -> Allowance {
        let first = methods.first();
        let resource = first.method.resource();
        let limits = self.only_limits(vm, methods, Reason::Fits);
        let min = limits.min.map_or(Size::ZERO, Size::from);
        let max = limits.max.map_or(Size::ZERO, Size::from);
        let resting_size = self.resting_size(vm, first, max);
        // The policy does not take the guest below its resting size.
        let least = resting_size.map(|size| size.min(first.allocation));
        let outlook = self.outlook(vm, methods, need, min..=max, least, learned);
        let least = least.unwrap_or_default();

        // The policy knows only the lowest minimum of the schedule, and the present one can need the second method.
        let from_spare = need.from_spare.map(|(size, _)| size);
        let highest = need.wanted.size.max(min).max(from_spare.unwrap_or_default());
        let present = methods.method_towards(highest);
        let (method, occupied) = self.start_of_change(vm, present, need);
        let range = Range::for_change(&self.limits(vm, &method), &method, methods.reach());
        let to = wanted_stop(vm, &method, &range, need).max(least.min(method.allocation));
        let state = learned.state(vm.id, resource);
        let goal =
            Goal { vm, need, first, present, method: &method, range: &range, to, resting_size };
        let judged = match self.evaluate_change(vm, &method, &range, to, need, learned) {
            Ok((to, reason)) if self.vm_settings().mode == Mode::Auto => {
                self.permitted(Goal { to, ..goal }, reason, learned)
            }
            Ok((to, why)) => self.left_to_admin(Goal { to, ..goal }, why),
            Err(reason) => self.at_rest(goal, reason, learned),
        };

        let mut unused_growth = self.without_unused_growth(vm, present, &range, need, learned);
        let (step, reason) =
            if self.pause_begins() && judged.step.is_none() && unused_growth.is_some() {
                (unused_growth.take(), Reason::UnusedGrowth)
            } else {
                (judged.step, judged.reason)
            };
        let can_shrink = judged.reclaimable.adjustment.as_ref().is_some_and(|it| it.can_shrink);
        let reclaimable_reading = can_shrink.then_some(need.read);
        let is_idle = self.is_idle_confirmed(vm, resource, reclaimable_reading, learned);
        let below = below_configured_size(vm, &method, need);
        // The rest of its margin must not cost another guest its job.
        let is_beside_growth = self.size_beside_growth(vm, &method, learned).is_some();
        Allowance {
            method: Some(method.method),
            wanted: judged.wanted.or(Some(method.amount(need.wanted.size.max(least)))),
            step,
            reason,
            recommended: judged.recommended,
            outlook,
            cache: judged.cache,
            scale_up: ScaleUp {
                occupied,
                needed: if is_beside_growth { Size::ZERO } else { below.needed },
                is_urgent: judged.scale_up.is_urgent,
                was_refused: state.was_refused(self.now),
                ..below
            },
            reclaimable: Reclaimable {
                resting_size,
                adjustment: judged.reclaimable.adjustment.map(|it| it.shrinking_if(is_idle)),
                without_unused_growth: unused_growth,
                growth_unused_for: state
                    .growth_unused_since
                    .map_or(Duration::ZERO, |at| self.now.since(at)),
                low_reading: method.shrinks_to(to).then_some(need.read),
                reclaimable_reading,
                ..judged.reclaimable
            },
            ..limits
        }
    }

    /// The parts of an allowance that follow from a step to the `goal`.
    fn permitted(&self, goal: Goal<'_>, reason: Reason, learned: &Learned) -> Allowance {
        let Goal { vm, need, first, present, method, range, to, resting_size } = goal;
        let mut reclaimable = Reclaimable::default();
        if method.grows_to(to) {
            let moves_balloon = method.method.moves_balloon();
            let is_grown = moves_balloon && present.shrinks_to(present.configured_size(vm));
            // A grown VM that wants still more must not keep its memory while the node runs out.
            if is_grown && self.node.is_running_out {
                reclaimable.adjustment_if_refused =
                    self.adjustment(vm, first, present, range, need, learned).map(Box::new);
            }
            // The change can also return all reclaimed memory, if the node has that to spare.
            let returns_to = if moves_balloon { resting_size } else { None };
            let size = returns_to.or(need.from_spare.map(|(size, _)| size));
            reclaimable.adjustment = size.and_then(|size| {
                self.adjustment_in_rise(vm, method, to, size.min(range.top), learned)
            });
        }
        let is_urgent =
            need.under_pressure || matches!(reason.cause(), Reason::OutsideLimits { .. });
        Allowance {
            step: Some(Step::new(method.clone(), to)),
            scale_up: ScaleUp { is_urgent, ..ScaleUp::default() },
            reclaimable,
            ..Allowance::nothing(reason)
        }
    }

    /// The same if the mode leaves that step to an admin.
    fn left_to_admin(&self, goal: Goal<'_>, why: Reason) -> Allowance {
        let to = goal.method.amount(goal.to);
        let reason = Reason::NotAutomatic { mode: self.vm_settings().mode, to, why: Box::new(why) };
        let change = Step::new(goal.method.clone(), goal.to).change(
            goal.vm.id,
            &goal.vm.name,
            reason.clone(),
        );
        Allowance { recommended: Some(Box::new((to, change))), ..Allowance::nothing(reason) }
    }

    /// The same if there is a `reason` against the step. It is replaced if another one says more.
    fn at_rest(&self, goal: Goal<'_>, reason: Reason, learned: &Learned) -> Allowance {
        let Goal { vm, need, first, present, method, range, to, resting_size } = goal;
        let resource = method.method.resource();
        let is_idle_after_kill =
            learned.state(vm.id, resource).kills.is_some_and(|kills| kills.is_idle());
        let (wanted, reason) = match (reason, need.ends_shortage) {
            // A policy never wants more than the maximum, so a shortage at the maximum is reported here.
            (reason, Some(size)) if wants_no_change(&reason) && method.allocation >= range.top => {
                let beyond = size.max(range.top + method.grain().min(range.top));
                (Some(size), range.reason_to_stay(method, beyond))
            }
            // A guest that has stayed idle after its kill is no reason for a higher maximum.
            (Reason::AtMax { .. } | Reason::AtCeiling { .. }, None) if is_idle_after_kill => {
                (Some(method.allocation), Reason::Fits)
            }
            (reason @ (Reason::Fits | Reason::AtMin { .. }), _) => {
                let kept = resting_size
                    .and_then(|size| self.reason_at_rest(vm, first, size, need, learned));
                (None, kept.unwrap_or(reason))
            }
            (reason, _) => (None, reason),
        };
        let may_want_cache = resource == Resource::Memory && !method.grows_to(to);
        Allowance {
            wanted: wanted.map(|size| method.amount(size)),
            cache: if may_want_cache {
                self.cache_request(vm, method, range, learned)
            } else {
                None
            },
            reclaimable: Reclaimable {
                adjustment: self.adjustment(vm, first, present, range, need, learned),
                surplus: self.surplus(vm, present, range, need, learned),
                ..Reclaimable::default()
            },
            ..Allowance::nothing(reason)
        }
    }

    /// The method as the change of this tick finds it, and [`ScaleUp::occupied`].
    fn start_of_change(
        &self,
        vm: &VmView,
        present: &UsableMethod,
        need: &Need,
    ) -> (UsableMethod, Size) {
        let at_target = present.at_target();
        if present.to_target >= Size::ZERO || !at_target.grows_to(need.for_rise) {
            // The account has the rest of the last scale-up already. A node that can run out checks it again.
            let is_backed = self.node.sizes_fit && !self.node.is_below_reserve;
            let arriving = if is_backed { present.to_target.max(Size::ZERO) } else { Size::ZERO };
            return (present.clone(), arriving);
        }
        // The balloon of a boot would take memory that the guest needs, so the scale-up starts from its target. The guest has that
        // memory already, and needs no grant for it while the node has its reserve.
        if self.node.is_below_reserve {
            return (at_target, Size::ZERO);
        }
        let margin = Size::from(gates::margin(vm, need.amount.to_mib()));
        let used = present.valid_sizes.stop_at_least(need.amount + margin);
        let occupied = used.min(present.allocation) - present.target();
        (at_target, occupied.max(Size::ZERO))
    }

    /// Whether consecutive readings, up to this `reading`, have shown that the guest is idle. The node reclaims nothing before.
    fn is_idle_confirmed(
        &self,
        vm: &VmView,
        resource: Resource,
        reading: Option<Moment>,
        learned: &Learned,
    ) -> bool {
        let state = learned.state(vm.id, resource);
        // If the node's buffer is used up, one reading is enough for a VM that is starting, or whose size the agent has already set.
        let is_one_enough =
            self.is_buffer_gone(resource) && (state.balloon.is_agents(vm) || is_starting(vm));
        is_one_enough || state.calm.after(reading).readings >= TUNING.low_readings
    }

    /// Explains why a guest keeps its size, if the agent has reclaimed it below `resting_size`, or if only that prevents a shrink.
    fn reason_at_rest(
        &self,
        vm: &VmView,
        method: &UsableMethod,
        resting_size: Size,
        need: &Need,
        learned: &Learned,
    ) -> Option<Reason> {
        if is_held_below(vm, method, resting_size, learned) {
            let original = method.amount(resting_size);
            return Some(Reason::Reclaimable { original });
        }
        let shrinks_later = need.outlook.as_ref().is_some_and(|it| it.shrink.is_some());
        let has_excess = method.shrinks_to(need.wanted.size) || shrinks_later;
        if !has_excess || method.shrinks_to(resting_size) {
            return None;
        }
        let free = match (method.method.resource(), vm.kind()) {
            (Resource::Memory, GuestKind::Qemu) => self.snapshot.host.memory_available.get(),
            _ => None,
        };
        Some(Reason::KeepsSize {
            size: method.amount(method.allocation),
            free: free.map(Amount::Memory),
        })
    }
}

/// The parts of a scale-up that lie below the configured size.
fn below_configured_size(vm: &VmView, method: &UsableMethod, need: &Need) -> ScaleUp {
    let mut parts = ScaleUp::default();
    let configured = method.configured_size(vm);
    if !method.grows_to(configured) {
        return parts;
    }
    parts.owed = configured - method.allocation;
    if method.method.resource() == Resource::Memory {
        let mib = need.amount.to_mib();
        let margin = gates::margin(vm, mib);
        let least = (mib + margin).max(watchdog::least_size(vm, mib));
        let calm = Size::from(least + margin).max(need.for_rise);
        parts.needed = (method.valid_sizes.stop_at_least(calm) - method.allocation).max(Size::ZERO);
    }
    parts
}

/// Whether the VM keeps its size because its policy or a hint asks for this size, and not because of an obstacle.
fn wants_no_change(reason: &Reason) -> bool {
    matches!(
        reason,
        Reason::Fits
            | Reason::GrowthDelayed { .. }
            | Reason::PeakAhead { .. }
            | Reason::AskedByProgram { .. }
            | Reason::InPlaceOfProgram { .. }
            | Reason::Hinted { .. }
    )
}

/// The stop of the method for the wanted size. A VM above its maximum shrinks only as far as its need allows.
fn wanted_stop(vm: &VmView, method: &UsableMethod, range: &Range, need: &Need) -> Size {
    let has = method.allocation;
    let to = match need.wanted.reason {
        // The sizes in the question to a program include the overhead of the method, and so does its answer.
        Reason::AskedByProgram { .. } => {
            method.valid_sizes.stop_at_least(need.wanted.size).clamp(range.bottom, range.top)
        }
        _ => range.stop_for(method, need.wanted.size),
    };
    if to >= has {
        return to;
    }
    let used = measure::current_usage(vm, method.method).max(need.amount);
    to.max(method.valid_sizes.stop_at_least(used).min(has))
}
