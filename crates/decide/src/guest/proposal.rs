//! The proposal for one resource of one VM, and the way from all proposals to the changes of the plan.

use std::collections::BTreeSet;
use std::time::Duration;

use vm_autoscale_model::{
    Allow, Amount, Change, Cores, GrowthLimit, GuestKind, Method, Mib, Moment, ProgramQuestion,
    Reading, Reason, Resource, Size, Verdict, VmId, VmView,
};

use super::adjustment::Adjustment;
use super::measure::{WITHOUT_CPU_METHOD, cpu_need};
use super::methods::UsableMethod;
use super::request::{Demand, Grant, Request};
use super::surplus::Surplus;
use super::unplugging::Unplugging;
use crate::learned::{Failures, Learned};

/// The proposal for one resource of one VM, made without regard to the other VMs.
pub(crate) struct Proposal {
    pub(crate) verdict: Verdict,
    /// The method to move and the new size, if the VM is to change.
    pub(crate) target: Option<(UsableMethod, Size)>,
    /// The change that the mode leaves to an admin.
    pub(crate) recommended: Option<Box<Change>>,
    pub(crate) kind: GuestKind,
    pub(crate) priority: u32,
    /// Whether the mode lets the agent change the guest.
    pub(crate) is_automatic: bool,
    /// Whether the settings and the options of a VM let it grow through virtio-mem.
    pub(crate) may_plug: bool,
    /// Whether the guest only gets back what the agent has taken.
    pub(crate) has_opted_out: bool,
    /// Whether the guest is managed. The plan has no verdict for any other.
    pub(crate) is_selected: bool,
    /// The [`super::least_size`] of a VM for its present need. `None` if it gives no memory.
    pub(crate) least_size: Option<Mib>,
    /// Whether the VM lacks the resource, or is below its minimum.
    pub(crate) urgent: bool,
    /// Whether the VM uses its whole allocation, or the guest shows a shortage or has little free memory.
    pub(crate) starved: bool,
    /// The time of the last change of the resource.
    pub(crate) last_change: Option<Moment>,
    /// The time of the last attempt, if the changes of the resource are skipped again and again.
    pub(crate) repeated_skip: Option<Moment>,
    /// Whether the node had no capacity for the VM recently.
    pub(crate) was_refused: bool,
    /// The part of the request for which the node has no capacity now.
    pub(crate) refused: Option<Request>,
    /// The scale-up that needs no capacity of the node: free huge pages, which other processes cannot use.
    pub(crate) own_capacity: Size,
    /// The first part of a scale-up, which needs no grant because the guest occupies it already.
    pub(crate) occupied: Size,
    /// What the guest lacks of its configured size.
    pub(crate) owed: Size,
    /// The memory that the guest lacks of its present need plus two margins. Zero for CPU.
    pub(crate) needed: Size,
    /// The part of its configured size that the agent has taken from the VM, even if it is not measured now. Zero for CPU.
    pub(crate) reclaimed: Size,
    /// See [`super::live::deflatable`]. Zero for CPU.
    pub(crate) deflatable: Size,
    /// Whether a need above the configured size may get the idle memory of other VMs. False for CPU.
    pub(crate) may_borrow: bool,
    /// See [`vm_autoscale_model::VmSettings::has_memory_range`]. False for CPU.
    pub(crate) has_range: bool,
    /// Whether pvestatd shrinks the VM on a node above its target. False for CPU.
    pub(crate) is_auto_ballooned: bool,
    /// Whether the need for memory is rising. False for CPU.
    pub(crate) rises: bool,
    /// See [`super::live::growth`]. Zero for CPU.
    pub(crate) growth: Size,
    /// The memory within its configured size that the guest has, and does not occupy. Zero for CPU.
    pub(crate) untouched: Size,
    /// See [`vm_autoscale_model::VmSettings::memory_that_vcpus_follow`]. `None` for memory.
    pub(crate) follows_memory: Option<Mib>,
    /// The memory that the guest occupies, and can give up for the growth of another.
    pub(crate) lendable: Size,
    /// The guest shrinks below this size only if the node runs low. `None` if it follows its need, or is not measured.
    pub(crate) resting_size: Option<Size>,
    /// How far the agent may move the guest to balance the node.
    pub(crate) adjustment: Option<Adjustment>,
    /// The adjustment if the node refuses the whole scale-up.
    pub(crate) adjustment_if_refused: Option<Box<Adjustment>>,
    /// The memory that the guest gives up first, if another one needs it.
    pub(crate) surplus: Option<Surplus>,
    /// The shrink that takes back its unused growth, and the time for which that has been unused.
    pub(crate) without_unused_growth: Option<(UsableMethod, Size)>,
    pub(crate) growth_unused_for: Duration,
    /// The memory that the guest holds for its page cache above its configured size.
    pub(crate) grown_cache: Size,
    /// The scale-up that the guest gets from idle memory of the node.
    pub(crate) cache_request: Option<CacheRequest>,
    /// The limit of a shrink, if the guest may leave vCPUs offline.
    pub(super) unplugging: Option<Box<Unplugging>>,
    /// Whether the file of the stopped VM is to get its configured vCPUs back.
    pub(crate) restores_vcpus: bool,
    /// The time of the reading, if this reading calls for a shrink.
    pub(crate) low_reading: Option<Moment>,
    /// The time of the reading, if this reading allows reclaiming from the VM.
    pub(crate) reclaimable_reading: Option<Moment>,
    /// The next question to the VM's policy program.
    pub(crate) question: Option<ProgramQuestion>,
}

/// The next scale-up of a guest whose page cache is too small at its configured size.
pub(crate) struct CacheRequest {
    pub(crate) method: UsableMethod,
    pub(crate) to: Size,
    /// The amount that the guest reads each second.
    pub(crate) reads: Mib,
}

/// The kinds of changes, in the order in which they start. A lack of memory kills programs, while a lack of CPU only
/// slows them down. A shrink frees capacity for other scale-ups.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Urgency {
    LacksMemory,
    LacksCpu,
    Shrink,
    OtherGrowth,
}

impl Proposal {
    /// A proposal for a resource that has no method now.
    pub(crate) fn without_change(vm: &VmView, resource: Resource, reason: Reason) -> Self {
        Self::new(vm, resource, None, reason)
    }

    /// The failures of earlier changes with the method and the direction of this one.
    fn failures<'a>(&self, learned: &'a Learned) -> Option<&'a Failures> {
        let (method, to) = self.target.as_ref()?;
        learned.failures(self.verdict.vm, method.method, method.grows_to(*to))
    }

    /// A proposal for the resource of `method`, without a change so far.
    pub(crate) fn for_method(vm: &VmView, method: Method) -> Self {
        Self::new(vm, method.resource(), Some(method), Reason::Fits)
    }

    fn new(vm: &VmView, resource: Resource, method: Option<Method>, reason: Reason) -> Self {
        let verdict = Verdict {
            vm: vm.id,
            name: vm.name.clone(),
            resource,
            need: need(vm, resource, method),
            allocation: allocation(vm, resource),
            method,
            min: None,
            max: None,
            wanted: None,
            target: None,
            recommended: None,
            reason,
            misses_own_size: false,
            leaves_vcpus_offline: false,
            keeps_vcpus: false,
            small_cache: None,
            outlook: None,
            peaks: Vec::new(),
            windows: Vec::new(),
            allow: Allow::default(),
        };
        Self {
            verdict,
            target: None,
            recommended: None,
            kind: vm.kind(),
            priority: 0,
            is_automatic: false,
            may_plug: false,
            has_opted_out: false,
            is_selected: true,
            least_size: None,
            urgent: false,
            starved: false,
            last_change: None,
            repeated_skip: None,
            was_refused: false,
            refused: None,
            own_capacity: Size::ZERO,
            occupied: Size::ZERO,
            owed: Size::ZERO,
            needed: Size::ZERO,
            reclaimed: Size::ZERO,
            deflatable: Size::ZERO,
            may_borrow: false,
            has_range: false,
            is_auto_ballooned: false,
            rises: false,
            growth: Size::ZERO,
            untouched: Size::ZERO,
            follows_memory: None,
            lendable: Size::ZERO,
            resting_size: None,
            adjustment: None,
            adjustment_if_refused: None,
            surplus: None,
            without_unused_growth: None,
            growth_unused_for: Duration::ZERO,
            grown_cache: Size::ZERO,
            cache_request: None,
            unplugging: None,
            restores_vcpus: false,
            low_reading: None,
            reclaimable_reading: None,
            question: None,
        }
    }

    /// Whether the VM grows by less than it requested, because the node has no capacity for the rest.
    pub(crate) fn is_cut(&self) -> bool {
        self.refused.is_some() && self.allocation_delta() > Size::ZERO
    }

    /// Whether the node has refused memory that the guest needs now, and not only its headroom or a reserve for later.
    pub(crate) fn waits_for_memory(&self) -> bool {
        self.refused.is_some_and(|request| match request.demand {
            Demand::Need => true,
            Demand::Growth => self.starved || self.rises,
            Demand::Headroom | Demand::Announced | Demand::Extra => false,
        })
    }

    /// Whether the guest has growth, gets some now, or waits for it.
    pub(crate) fn is_growing(&self) -> bool {
        self.planned_growth() > Size::ZERO
            || self.refused.is_some_and(|it| it.demand == Demand::Growth)
    }

    /// The memory above its configured size that the guest has after the planned change.
    pub(crate) fn planned_growth(&self) -> Size {
        (self.growth + self.allocation_delta() - self.owed).max(Size::ZERO)
    }

    /// Counts the reading behind this proposal, and stores whether the node refused the scale-up or a part of it. A proposal without a
    /// reading resets the counts.
    pub(crate) fn record_in(&self, learned: &mut Learned, now: Moment) {
        let verdict = &self.verdict;
        if matches!(verdict.reason, Reason::ReclaimedForNode { .. }) {
            learned.record_reclaiming(verdict.resource, now);
        }
        if learned.vm_state(verdict.vm).is_none() {
            return;
        }
        let state = learned.state_mut(verdict.vm, verdict.resource);
        let grows = self.allocation_delta() > Size::ZERO;
        state.in_use = (self.adjustment.as_ref())
            .filter(|_| !grows)
            .map(|it| it.in_use);
        state.growth_unused_since =
            (self.without_unused_growth.as_ref()).map(|_| now - self.growth_unused_for);
        let lacks_growth = self
            .refused
            .is_some_and(|it| it.demand.is_above_configured());
        if let Some(kills) = state.kills.as_mut().filter(|_| lacks_growth) {
            kills.record_refusal(now);
        }
        if self.waits_for_memory() {
            state.waited = Some(now);
        }
        state.low = state.low.after(self.low_reading);
        state.calm = state.calm.after(self.reclaimable_reading);
        match verdict.reason {
            Reason::HostFull { .. } => state.refused = Some(now),
            _ if self.is_cut() => state.refused = Some(now),
            Reason::WaitsForCapacity { .. } => {}
            _ => state.refused = None,
        }
    }

    /// Plans a change of the allocation to `to`.
    pub(crate) fn set_target(&mut self, method: UsableMethod, to: Size, reason: Reason) {
        (self.verdict.target, self.verdict.reason) = (Some(method.amount(to)), reason);
        self.target = Some((method, to));
    }

    fn urgency(&self) -> Urgency {
        match self.verdict.resource {
            _ if self.allocation_delta() <= Size::ZERO => Urgency::Shrink,
            _ if !self.urgent && !self.starved => Urgency::OtherGrowth,
            Resource::Memory => Urgency::LacksMemory,
            Resource::Cpu => Urgency::LacksCpu,
        }
    }

    /// The change of `method` that gives the VM the allocation `to`. A scale-up begins where the one before it ends.
    pub(crate) fn change_to(&self, method: &UsableMethod, to: Size) -> Change {
        let from = if to > method.target() && method.to_target > Size::ZERO {
            method.position + method.to_target
        } else {
            method.position
        };
        Change {
            vm: self.verdict.vm,
            name: self.verdict.name.clone(),
            method: method.method,
            from: method.amount(from),
            to: method.amount(method.position_for(to)),
            reason: self.verdict.reason.clone(),
        }
    }

    /// The start and the end of the part of a scale-up that is of the kind `demand`.
    fn part(&self, demand: Demand) -> (Size, Size) {
        let is_announced = matches!(
            self.verdict.reason.cause(),
            Reason::Hinted { .. }
                | Reason::PeakAhead { .. }
                | Reason::NeededBeforeBoot { .. }
                | Reason::OutsideLimits { .. }
        );
        // After a kill, the guest needs nothing until its program starts again.
        let is_precaution =
            matches!(self.verdict.reason.cause(), Reason::ProgramKilled { .. }) && !self.rises;
        let may_borrow = self.may_borrow && !is_precaution;
        let needed = self.needed.min(self.owed);
        let (from, to) = match (demand, is_announced && !self.starved) {
            (Demand::Need, false) => (Size::ZERO, needed),
            (Demand::Headroom, false) => (needed, self.owed),
            (Demand::Announced, true) => (Size::ZERO, self.owed),
            (Demand::Growth, false) if may_borrow => (self.owed, Size::INFINITE),
            (Demand::Extra, is_announced) if is_announced || !may_borrow => {
                (self.owed, Size::INFINITE)
            }
            _ => (Size::ZERO, Size::ZERO),
        };
        (from.max(self.occupied), to)
    }

    /// The part of the scale-up that is of the kind `demand`, if any.
    fn request(&self, demand: Demand) -> Option<Request> {
        let (method, _) = self.target.as_ref()?;
        let growth = self.allocation_delta();
        let (from, to) = self.part(demand);
        let extra = growth.min(to) - from;
        // A scale-up that fits into the VM's own capacity (free huge pages) needs nothing from the node.
        (growth > self.own_capacity && extra > Size::ZERO).then(|| Request {
            demand,
            extra,
            grain: method.grain(),
            kind: self.kind,
            urgent: self.urgent,
            // A guest in need takes any memory that the node has.
            was_refused: self.was_refused
                && demand != Demand::Need
                && !(demand == Demand::Growth && self.rises),
        })
    }

    /// Cuts the target to the grant for `request`, and records the part that was refused.
    fn accept(&mut self, request: Request, grant: Grant) {
        let earlier = self.part(request.demand).0;
        let granted = match grant {
            Err(reason) if earlier == Size::ZERO => {
                self.refused = Some(request);
                self.target = None;
                self.adjustment = self
                    .adjustment_if_refused
                    .take()
                    .map(|adjustment| *adjustment);
                self.verdict.reason = reason;
                return;
            }
            grant => grant.unwrap_or_default(),
        };
        let extra = request.extra - granted;
        if let Some((method, to)) = self.target.as_mut().filter(|_| extra > Size::ZERO) {
            let wanted = std::mem::replace(to, method.granted(earlier + granted));
            if extra >= request.grain {
                self.refused = Some(Request { extra, ..request });
                self.verdict.cut_short(wanted, GrowthLimit::Node);
            }
        }
    }

    /// The change of the allocation; negative for a shrink.
    pub(crate) fn allocation_delta(&self) -> Size {
        self.target
            .as_ref()
            .map_or(Size::ZERO, |(method, to)| *to - method.allocation)
    }
}

/// The priorities of the proposals that grow, the highest first.
pub(crate) fn growing_priorities(proposals: &[&mut Proposal]) -> Vec<u32> {
    let growing = (proposals.iter()).filter(|p| p.allocation_delta() > Size::ZERO);
    let priorities: BTreeSet<u32> = growing.map(|p| p.priority).collect();
    priorities.into_iter().rev().collect()
}

/// Cuts the scale-ups of the kind `demand` and of one `priority` to the amounts that `share` grants them.
pub(crate) fn serve(
    proposals: &mut [&mut Proposal],
    demand: Demand,
    priority: u32,
    share: impl FnOnce(&[Request]) -> Vec<Grant>,
) {
    let (requests, served): (Vec<_>, Vec<_>) = proposals
        .iter_mut()
        .filter(|p| p.priority == priority)
        .filter_map(|p| Some((p.request(demand)?, p)))
        .unzip();
    let grants = share(&requests);
    for ((proposal, request), grant) in served.into_iter().zip(requests).zip(grants) {
        proposal.accept(request, grant);
    }
}

/// Refuses all scale-ups that need capacity of the node.
pub(crate) fn refuse_all(proposals: &mut [&mut Proposal], why: &Reason) {
    for proposal in proposals {
        if proposal.allocation_delta() > proposal.own_capacity {
            (proposal.target, proposal.verdict.reason) = (None, why.clone());
        }
    }
}

/// The changes of the plan in the order in which they start: by urgency, then by priority, then the VM whose last
/// change is the oldest. A change that is skipped again and again comes last, because it would block all behind it.
pub(crate) fn changes(proposals: &[Proposal], learned: &Learned, now: Moment) -> Vec<Change> {
    let mut moving: Vec<&Proposal> = proposals.iter().filter(|p| p.target.is_some()).collect();
    moving.sort_by_key(|p| {
        let failed = p.failures(learned).and_then(|failures| failures.last(now));
        (
            // A change that was skipped or has failed comes last; the one that was tried longest ago leads these.
            p.repeated_skip.max(failed),
            p.urgency(),
            std::cmp::Reverse(p.priority),
            p.last_change,
        )
    });
    let change = |p: &Proposal| {
        let (method, to) = p.target.as_ref()?;
        Some(p.change_to(method, *to))
    };
    moving.into_iter().filter_map(change).collect()
}

/// The scale-ups of VMs that lack the resource or are below their minimum. A scale-up that keeps failing is not among
/// them, so that it does not occupy the slot for urgent changes.
pub(crate) fn urgent(
    proposals: &[Proposal],
    learned: &Learned,
    now: Moment,
) -> BTreeSet<(VmId, Resource)> {
    let keeps_failing = |p: &Proposal| p.failures(learned).is_some_and(|f| f.are_repeated(now));
    let urgent = proposals
        .iter()
        .filter(|p| p.urgency() <= Urgency::LacksCpu && !keeps_failing(p));
    urgent.map(|p| (p.verdict.vm, p.verdict.resource)).collect()
}

/// The present need, for the verdict.
fn need(vm: &VmView, resource: Resource, method: Option<Method>) -> Reading<Amount> {
    match resource {
        Resource::Cpu => {
            let need = |usage| Amount::Cpu(cpu_need(usage, method.unwrap_or(WITHOUT_CPU_METHOD)));
            vm.cpu.usage.as_ref().map(need)
        }
        Resource::Memory => vm
            .memory
            .need
            .as_ref()
            .map(|need| Amount::Memory(need.need)),
    }
}

/// The present allocation, for the verdict.
fn allocation(vm: &VmView, resource: Resource) -> Reading<Amount> {
    match resource {
        Resource::Cpu => {
            let limit = vm.cpu.limit.get().flatten();
            let cores =
                |vcpus| limit.map_or(Cores::whole(vcpus), |limit| limit.min(Cores::whole(vcpus)));
            vm.cpu
                .vcpus
                .as_ref()
                .map(|vcpus| Amount::Cpu(cores(*vcpus)))
        }
        Resource::Memory if vm.memory.balloon.device => {
            let given = vm.memory.allocated();
            given.map(|given| Amount::Memory(vm.memory.usable(given)))
        }
        Resource::Memory => vm.memory.allocated().map(Amount::Memory),
    }
}
