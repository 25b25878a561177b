//! The second stage: what the guest needs.
//!
//! A policy knows only the usage. The rules for all policies know the rest, such as an OOM kill, a boot or a hint. Each rule gives
//! a floor or a cap, and [`Evaluation::need`] lists them in the order in which they [apply](super::bounds). Limits, holds and the
//! capacity of the node come in later stages.

use vm_autoscale_model::{
    BoundCause, CEILING_PER_OVERHEAD, Hint, KnownPeak, Limits, Mib, Moment, Outlook,
    ProgramQuestion, Reason, Resource, Size, SizeBound, VmView,
};

use super::adjustment::GrowReason;
use super::bounds::{Bound, Wanted};
use super::lead::size_with_lead;
use super::learn::PolicyAnswer;
use super::methods::UsableMethod;
use super::page_cache::CacheWish;
use super::range::Range;
use super::{Evaluation, measure, outlook};
use crate::gates::least_free;
use crate::learned::ResourceLearned;
use crate::tuning::TUNING;
use crate::usage::Usage;

/// What a guest needs of one resource, whether it may have that or not.
pub(crate) struct Need {
    /// The need, as the policy measures it, and the time of that reading.
    pub(super) amount: Size,
    pub(super) read: Moment,
    pub(super) wanted: Wanted,
    /// See [`PolicyAnswer::peak_size`].
    pub(super) peak_size: Size,
    /// The size with which the guest stays ahead of its rising need; otherwise zero.
    pub(super) for_rise: Size,
    /// A larger size that the guest gets only from spare memory, and its purpose.
    pub(super) from_spare: Option<(Size, GrowReason)>,
    /// The sizes without each part of the [surplus](super::surplus); infinite if there is none.
    pub(super) without_lead: Size,
    pub(super) without_cache: Size,
    /// Whether the guest shows a shortage: throttled CPU, swap-in, failed allocations, a deflation.
    pub(super) under_pressure: bool,
    /// The size that would end the shortage, if the VM is under pressure.
    pub(super) ends_shortage: Option<Size>,
    /// Whether the VM uses its whole allocation, or the guest shows a shortage or has little free memory.
    pub(crate) is_starved: bool,
    /// See [`vm_autoscale_model::Verdict::has_inferred_kill`].
    pub(crate) has_inferred_kill: bool,
    /// The next steps of the policy, within the bounds.
    pub(super) outlook: Option<Outlook>,
    pub(crate) peaks: Vec<KnownPeak>,
    /// The next question to the VM's policy program.
    pub(crate) question: Option<ProgramQuestion>,
}

impl Need {
    /// Whether the guest still waits for its scale-up after an OOM kill.
    pub(super) fn follows_kill(&self) -> bool {
        self.wanted.has_bound(BoundCause::OomKill)
    }

    /// The size that a hint or the guest's own report keeps from being a surplus.
    pub(super) fn promised(&self) -> Size {
        let is_promise = |it: &&Bound| matches!(it.cause, BoundCause::Hint | BoundCause::Report);
        let promises = self.wanted.bounds().filter(is_promise);
        promises.map(|it| it.size).fold(Size::ZERO, Size::max)
    }

    pub(crate) fn bounds(&self, resource: Resource) -> Vec<SizeBound> {
        self.wanted.shown(resource)
    }
}

impl Evaluation<'_> {
    pub(super) fn need(
        &self,
        vm: &VmView,
        method: &UsableMethod,
        answer: PolicyAnswer,
        state: &ResourceLearned,
    ) -> Need {
        let resource = method.method.resource();
        let usage = &answer.usage;
        let rules = Rules {
            evaluation: self,
            vm,
            method,
            usage,
            state,
            need: answer.want.need,
            top: answer.range.top,
        };
        let mut wanted = Wanted::by_policy(&answer.want);
        let lead = self.unused_lead(vm, method, state, &wanted);
        let cache = self.unused_cache(vm, method, state, &wanted);
        let for_rise = size_with_lead(vm, usage, method, state).min(rules.top);
        let at_start = rules.size_at_start();

        // The caps and the floors. A later one wins.
        for unused in [&lead, &cache].into_iter().flatten() {
            wanted.apply(unused.cap(method, &wanted, self.now));
        }
        wanted.apply(self.grown_cache_floor(method, state));
        wanted.apply(rules.margin(&wanted));
        wanted.apply(rules.rise(for_rise, &wanted));
        wanted.apply(rules.oom_kill());
        wanted.apply(rules.deflation());
        wanted.apply(rules.next_boot());
        wanted.apply(rules.report(&wanted));
        wanted.apply(rules.minimum(&wanted));
        wanted.apply(rules.cores_at_start(at_start, &wanted));
        // Memory for a start is no floor, because a full node need not give it.
        let mut from_spare = match at_start {
            Some(size) if resource == Resource::Memory && size > wanted.size => {
                Some((size, GrowReason::Start))
            }
            _ => None,
        };
        wanted.apply(rules.hints(&wanted));
        wanted.apply(self.cache_floor(vm, method, state, &wanted));

        match self.cache_wish(vm, method, state, &wanted) {
            Some(CacheWish::Spare { size, reads }) => {
                from_spare.get_or_insert((size, GrowReason::Cache(reads)));
            }
            Some(CacheWish::NoCapacity) => wanted.reason = Reason::NoMemoryForCache,
            None => {}
        }

        let mut next = answer.want.outlook;
        if let Some(next) = &mut next {
            if measure::fills_all_vcpus(vm, usage, method.method) {
                next.upper = None;
            }
            for unused in [&lead, &cache].into_iter().flatten() {
                unused.announce(next, method, self.now);
            }
            outlook::keep_floors(next, method, &wanted);
        }
        let peaks = match &state.policy {
            Some(policy) if self.rule(resource).predict => policy.peaks(resource),
            _ => Vec::new(),
        };
        let ends_shortage = measure::ends_shortage(vm, usage, method.method, method.allocation);
        let lacks_margin = Size::from(usage.least) > method.allocation;
        Need {
            amount: answer.want.need,
            read: usage.read,
            peak_size: answer.peak_size,
            for_rise,
            from_spare,
            without_lead: lead.map_or(Size::INFINITE, |it| it.offered()),
            without_cache: cache.map_or(Size::INFINITE, |it| it.offered()),
            under_pressure: answer.under_pressure || wanted.has_bound(BoundCause::Deflation),
            ends_shortage,
            is_starved: ends_shortage.is_some()
                || lacks_margin
                || wanted.has_bound(BoundCause::OomKill),
            has_inferred_kill: answer.was_killed && usage.killed.is_none(),
            wanted,
            outlook: next,
            peaks,
            question: answer.question,
        }
    }
}

/// What the rules read. A rule that takes `wanted` depends on the bounds before it.
struct Rules<'a> {
    evaluation: &'a Evaluation<'a>,
    vm: &'a VmView,
    method: &'a UsableMethod,
    usage: &'a Usage,
    state: &'a ResourceLearned,
    /// The need, as the policy measures it.
    need: Size,
    /// The highest maximum of the schedule.
    top: Size,
}

impl Rules<'_> {
    fn resource(&self) -> Resource {
        self.method.method.resource()
    }

    /// The memory that stays free inside the guest.
    fn least_free(&self) -> Size {
        least_free(self.vm, self.usage.least).into()
    }

    /// No policy may leave a guest less memory than its need plus the margin.
    fn margin(&self, wanted: &Wanted) -> Option<Bound> {
        let least = Size::from(self.usage.least);
        let has = self.method.allocation;
        let margin = self.least_free();
        // With less, the next small rise of the need would undo a shrink.
        let after_shrink = least + margin * 0.5;
        // A policy program does not know the margin, so its shrink can end just above it.
        let is_close = self.resource() == Resource::Memory
            && matches!(wanted.reason, Reason::AskedByProgram { .. })
            && wanted.size < after_shrink.min(has);
        if wanted.size >= least && !is_close {
            return None;
        }

        // A change is at least as large as the margin. Otherwise the VM would follow its need in the smallest steps of the method.
        let size = if has < least && self.usage.under_pressure {
            // The need of a full guest is larger than the agent can measure.
            (has + margin).max(has * TUNING.shortage_growth)
        } else if has < least {
            has + margin
        } else if has < after_shrink + margin {
            has
        } else {
            after_shrink
        };
        let bound = Bound::exactly(BoundCause::Margin, size.min(self.top).max(least), wanted);
        let need = self.method.amount(self.need);
        Some(bound.with_enough(least).always_because(Reason::NeedsMore { need }))
    }

    /// A rising guest gets the `size` with its [lead](super::lead).
    fn rise(&self, size: Size, wanted: &Wanted) -> Option<Bound> {
        let method = self.method;
        if !method.at_target().grows_to(size) {
            return None;
        }
        let need = method.amount(self.need);
        let reason = if self.state.rise.lead() >= method.grain() {
            let per_second = method.amount(self.state.rise.speed());
            Reason::NeedRises { need, per_second }
        } else {
            Reason::NeedsMore { need }
        };
        // The policy sees a balloon that is still inflating after a boot, and would keep all of that size.
        if method.to_target < Size::ZERO && wanted.size <= method.allocation {
            Some(Bound::exactly(BoundCause::Boot, size, wanted).always_because(reason))
        } else {
            Some(Bound::floor(BoundCause::Rise, size).because(reason))
        }
    }

    /// An OOM kill ends the memory pressure, but the guest still needs the scale-up.
    fn oom_kill(&self) -> Option<Bound> {
        let size = self.state.kills?.wanted_size()?;
        let reason = Reason::ProgramKilled {
            need: self.method.amount(self.need),
            counted: self.usage.killed.is_some(),
        };
        Some(Bound::floor(BoundCause::OomKill, size).always_because(reason))
    }

    /// Raises the balloon's target above what the guest has taken. Otherwise its driver would inflate the balloon again.
    fn deflation(&self) -> Option<Bound> {
        let balloon = &self.state.balloon;
        let is_recent = balloon.rested(self.evaluation.now) < TUNING.growth_waits;
        if !balloon.has_deflated() || !is_recent || !self.method.grows_to(self.top) {
            return None;
        }
        let size = self.top.min(self.method.allocation + self.least_free());
        Some(Bound::floor(BoundCause::Deflation, size).always_because(Reason::Deflated))
    }

    /// The VM boots with the balloon in its file. A pending ceiling then takes its overhead from that size.
    fn next_boot(&self) -> Option<Bound> {
        let memory = &self.vm.memory;
        let added = memory.balloon.most?.saturating_sub(memory.configured);
        let boots_reduced =
            self.method.method.moves_balloon() && self.evaluation.shrinks_always(self.resource());
        if !boots_reduced || added == Mib::ZERO {
            return None;
        }
        let size = Size::from(self.usage.least + Mib(added.0 / CEILING_PER_OVERHEAD));
        Some(Bound::floor(BoundCause::NextBoot, size.min(self.top)))
    }

    /// A report of the guest that the node cannot confirm does not enlarge the VM, but prevents a shrink.
    fn report(&self, wanted: &Wanted) -> Option<Bound> {
        let reported = Size::from(self.usage.reported_need?);
        let headroom = self.evaluation.rule(self.resource()).headroom.fraction();
        let size = (reported * (1.0 + headroom)).min(self.method.allocation);
        Some(Bound::floor(BoundCause::Report, size).with_enough(wanted.enough.max(size)))
    }

    /// The first scale-up ends auto-ballooning. From then on the minimum applies, which would cause a second scale-up.
    fn minimum(&self, wanted: &Wanted) -> Option<Bound> {
        let is_auto_ballooned =
            self.method.method.moves_balloon() && self.vm.memory.auto_ballooning().can_lower();
        if !is_auto_ballooned || wanted.size <= self.method.allocation {
            return None;
        }
        let limits = Limits::new(self.evaluation.vm_settings(), &self.vm.configured_options);
        let size = self.top.min(limits.memory_min.into());
        Some(Bound::floor(BoundCause::Minimum, size))
    }

    /// The configured size within the limits, if the VM was started with less. Proxmox VE starts a VM with the sizes that the agent
    /// set last.
    fn size_at_start(&self) -> Option<Size> {
        let Self { vm, method, .. } = *self;
        let uptime = vm.uptime.get()?;
        let started = self.evaluation.now - uptime;
        let is_from_before = match self.state.last_change_here() {
            Some(at) if at < started => true,
            // If the agent has reclaimed memory from the VM since its start, the VM waits like any other.
            Some(_) if self.state.last_shrink > Some(started) => false,
            // The return can take several changes.
            Some(_) => self.is_set_by_agent() && uptime < self.evaluation.vm_settings().watch_first,
            // The VM comes from another node, or is a copy.
            None => self.is_set_by_agent(),
        };
        let has_just_started = !vm.resumed && uptime < TUNING.start_lasts && is_from_before;
        if !has_just_started && !self.boots_with_set_cores() {
            return None;
        }
        let top = Range::within_limits(&self.evaluation.limits(vm, method), method, self.top).top;
        let size = method.method.size_at_start(&vm.configured_options).min(top);
        method.grows_to(size).then_some(size)
    }

    fn is_set_by_agent(&self) -> bool {
        let mut methods = self.vm.set_by_agent.iter();
        methods.any(|method| method.resource() == self.resource())
    }

    /// That includes a reboot inside the guest.
    fn boots_with_set_cores(&self) -> bool {
        self.resource() == Resource::Cpu && self.vm.cpu.is_booting && self.is_set_by_agent()
    }

    /// A VM gets its [`Self::size_at_start`] of CPU at once.
    fn cores_at_start(&self, size: Option<Size>, wanted: &Wanted) -> Option<Bound> {
        let size = size?;
        // During a boot, the policy sees only the load of the boot, which is no reason for more.
        let replaces = size > wanted.size || self.boots_with_set_cores();
        if self.resource() != Resource::Cpu || !replaces {
            return None;
        }
        let bound = Bound::exactly(BoundCause::Start, size, wanted);
        Some(bound.with_enough(size).always_because(Reason::JustStarted))
    }

    /// One floor for each hint. The largest comes first, because it can delay a shrink until the smaller ones have ended. Policies do
    /// not learn from hints.
    fn hints(&self, wanted: &Wanted) -> Vec<Bound> {
        let Evaluation { snapshot, now, .. } = *self.evaluation;
        let hints = Hint::valid_by_size(&snapshot.hints, self.vm.id, self.resource(), now);
        let Some((largest, smaller)) = hints.split_last() else {
            return Vec::new();
        };
        let floor =
            |hint: &Hint| Bound::floor(BoundCause::Hint, hint.at_least.into()).until(hint.until);
        let size = Size::from(largest.at_least);
        let reason = Reason::Hinted {
            at_least: largest.at_least,
            until: largest.until,
            by: largest.by.to_string(),
            why: largest.reason.clone(),
        };
        let first = floor(largest).with_enough(wanted.enough.max(size));
        // The VM can have part of a step more than the hint requires.
        let has_size_of_hint =
            wanted.reason == Reason::Fits && wanted.size <= self.method.stop_for(size);
        let mut floors = if has_size_of_hint {
            vec![first.always_because(reason)]
        } else {
            vec![first.because(reason)]
        };
        floors.extend(smaller.iter().rev().map(|hint| floor(hint)));
        floors
    }
}
