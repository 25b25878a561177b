//! The size that a VM should have: the answer of its policy, and the rules for all policies.

use std::time::Duration;

use vm_autoscale_model::{
    CEILING_PER_OVERHEAD, Hint, Limits, Mib, Moment, Outlook, Reason, Resource, Size, VmView,
};

use super::Evaluation;
use super::adjustment::GrowReason;
use super::lead::size_with_lead;
use super::learn::Measurement;
use super::measure;
use super::methods::UsableMethod;
use super::range::Range;
use crate::gates::least_free;
use crate::learned::ResourceLearned;
use crate::policy::SHORTAGE_FACTOR;
use crate::tuning::FOLLOWS_DEFLATION;
use crate::usage::Usage;

/// For this long after its start, a VM gets its configured size. Databases, Java and kubelet size themselves by the
/// resources that they find when they start.
pub(super) const STARTS: Duration = Duration::from_secs(5 * 60);

/// The size that a VM should have, by its policy and by the rules for all policies, and the measurements behind it.
pub(super) struct PolicyAnswer {
    /// The wanted size; the present size if nothing is to change.
    pub(super) wanted: Size,
    /// See [`crate::policy::Want::enough`].
    pub(super) enough: Size,
    /// See [`Measurement::peak_size`].
    pub(super) peak_size: Size,
    /// A larger size that the guest gets only from spare memory, and its purpose.
    pub(super) from_spare: Option<(Size, GrowReason)>,
    /// The need, as the policy measures it.
    pub(super) need: Size,
    /// The reason for the wanted size.
    pub(super) reason: Reason,
    /// The next steps of the policy.
    pub(super) outlook: Option<Outlook>,
    /// Whether the guest shows a shortage: throttled CPU, swap-in, failed allocations.
    pub(super) under_pressure: bool,
    /// Whether the guest still waits for its scale-up after an OOM kill.
    pub(super) follows_kill: bool,
    /// Whether the guest has less free memory than the reserve.
    pub(super) is_tight: bool,
    /// The size with which the guest stays ahead of its rising need; otherwise zero.
    pub(super) for_rise: Size,
    /// The sizes without each part of the [surplus](super::surplus); infinite if there is none.
    pub(super) without_lead: Size,
    pub(super) without_cache: Size,
    /// The size that a hint or the guest's own report keeps from being a surplus.
    pub(super) promised: Size,
    /// The size that would end the shortage, if the VM is under pressure.
    pub(super) ends_shortage: Option<Size>,
    /// The time of the measurements.
    pub(super) read: Moment,
}

impl PolicyAnswer {
    /// Whether nothing has asked for the present size of the guest, or for more.
    pub(super) fn is_unasked(&self, method: &UsableMethod) -> bool {
        self.reason == Reason::Fits || self.wanted < method.allocation
    }
}

impl Evaluation<'_> {
    /// Raises the size that the policy wants where the policy does not decide: to the measured memory need, after a kill
    /// or a start, for a hint, and for the page cache.
    pub(super) fn complete_answer(
        &self,
        vm: &VmView,
        method: &UsableMethod,
        measured: Measurement,
        state: &ResourceLearned,
    ) -> PolicyAnswer {
        let resource = method.method.resource();
        let (usage, range, want) = (measured.usage, measured.range, measured.want);
        let mut answer = PolicyAnswer {
            wanted: want.amount,
            enough: want.enough,
            peak_size: measured.peak_size,
            from_spare: None,
            need: want.need,
            reason: want.reason,
            outlook: want.outlook,
            under_pressure: measured.under_pressure,
            follows_kill: false,
            for_rise: size_with_lead(vm, &usage, method, state).min(range.top),
            without_lead: Size::INFINITE,
            without_cache: Size::INFINITE,
            promised: Size::ZERO,
            is_tight: Size::from(usage.least) > method.allocation,
            ends_shortage: measure::ends_shortage(vm, &usage, method.method, method.allocation),
            read: usage.read,
        };

        if let Some(outlook) = &mut answer.outlook
            && measure::fills_all_vcpus(vm, &usage, method.method)
        {
            outlook.upper = None;
        }

        self.return_lead(vm, method, state, &mut answer);
        self.follow_cache_growth(vm, method, state, &mut answer);

        // No policy may leave a guest less memory than its need plus a free reserve.
        let least = Size::from(usage.least);
        // A policy program does not know the reserve, so its shrink can end just above it.
        let is_program = matches!(answer.reason, Reason::AskedByProgram { .. });
        let is_close =
            is_program && answer.wanted < least_after_shrink(vm, &usage).min(method.allocation);
        if answer.wanted < least || (is_close && resource == Resource::Memory) {
            (answer.wanted, answer.enough) = (size_with_reserve(vm, &usage, method, &range), least);
            answer.reason = Reason::NeedsMore {
                need: method.amount(answer.need),
            };
        }

        // The policy sees a balloon that is still inflating after a boot, and would keep all of that size.
        let is_kept_by_boot = method.to_target < Size::ZERO && answer.wanted <= method.allocation;
        if method.at_target().grows_to(answer.for_rise)
            && (answer.wanted < answer.for_rise || is_kept_by_boot)
        {
            let need = method.amount(answer.need);
            answer.wanted = answer.for_rise;
            answer.reason = if state.rise.lead() >= method.grain() {
                let per_second = method.amount(state.rise.speed());
                Reason::NeedRises { need, per_second }
            } else {
                Reason::NeedsMore { need }
            };
        }

        // An OOM kill ends the memory pressure, but the guest still needs the scale-up.
        if let Some(size) = state.kills.and_then(|kills| kills.wanted_size()) {
            answer.wanted = answer.wanted.max(size);
            answer.follows_kill = true;
            let (need, counted) = (method.amount(answer.need), usage.killed.is_some());
            answer.reason = Reason::ProgramKilled { need, counted };
        }

        // Raise the balloon's target to what the guest has taken. Otherwise its driver would inflate the balloon again.
        let is_recent = state.balloon.rested(self.now) < FOLLOWS_DEFLATION;
        if state.balloon.has_deflated() && is_recent && method.grows_to(range.top) {
            let reserve = Size::from(least_free(vm, usage.least));
            answer.wanted = answer
                .wanted
                .max(range.top.min(method.allocation + reserve));
            (answer.under_pressure, answer.reason) = (true, Reason::Deflated);
        }

        // The VM boots with the balloon in its file. A pending ceiling then takes its overhead from that size.
        let added =
            (vm.memory.balloon.most.unwrap_or_default()).saturating_sub(vm.memory.configured);
        if method.method.moves_balloon() && self.shrinks_always(resource) && added > Mib::ZERO {
            let at_boot =
                Size::from(usage.least + Mib(added.0 / CEILING_PER_OVERHEAD)).min(range.top);
            answer.wanted = answer.wanted.max(at_boot);
            answer.limit_next_shrink(method, method.stop_for(at_boot), None);
        }

        // A report of the guest that the node cannot confirm does not enlarge the VM, but prevents a shrink.
        if let Some(reported_need) = usage.reported_need {
            let headroom = self.rule(resource).headroom.fraction();
            let keeps = (Size::from(reported_need) * (1.0 + headroom)).min(method.allocation);
            (answer.wanted, answer.enough) = (answer.wanted.max(keeps), answer.enough.max(keeps));
            answer.promised = keeps;
            answer.limit_next_shrink(method, method.stop_for(keeps), None);
        }

        // The first scale-up ends auto-ballooning. From then on the minimum applies, which would cause a second scale-up.
        let ends_ballooning =
            method.method.moves_balloon() && vm.memory.auto_ballooning().can_lower();
        if ends_ballooning && answer.wanted > method.allocation {
            let limits = Limits::new(self.vm_settings(), &vm.configured_options);
            answer.wanted = answer.wanted.max(range.top.min(limits.memory_min.into()));
        }

        self.follow_start(vm, method, (state, range.top), &mut answer);
        self.follow_hint(vm, method, &mut answer);
        if let Some(until) = state.keep_cache_until {
            self.follow_cache(vm, method, until, &mut answer);
        }
        answer
    }

    /// Raises the size that the policy wants, and the size that is enough, to the strongest hint. Policies do not learn
    /// from hints.
    fn follow_hint(&self, vm: &VmView, method: &UsableMethod, answer: &mut PolicyAnswer) {
        let resource = method.method.resource();
        let hints = Hint::valid_by_size(&self.snapshot.hints, vm.id, resource, self.now);
        // The largest hint comes first, because it can delay the shrink until smaller hints have ended.
        for hint in hints.iter().rev() {
            answer.limit_next_shrink(
                method,
                method.stop_for(hint.at_least.into()),
                Some(hint.until),
            );
        }
        let Some(hint) = hints.last() else {
            return;
        };
        let at_least = Size::from(hint.at_least);
        answer.enough = answer.enough.max(at_least);
        answer.promised = answer.promised.max(at_least);
        // The VM can have part of a step more than the hint requires.
        let is_for_hint =
            answer.reason == Reason::Fits && answer.wanted <= method.stop_for(at_least);
        if answer.wanted >= at_least && !is_for_hint {
            return;
        }
        answer.wanted = answer.wanted.max(at_least);
        answer.reason = Reason::Hinted {
            at_least: hint.at_least,
            until: hint.until,
            by: hint.by.to_string(),
            why: hint.reason.clone(),
        };
    }

    /// If the VM was started with a smaller size from an earlier change, asks for the configured size, but not above
    /// `top`. Proxmox VE starts a VM with the sizes that the agent set last.
    fn follow_start(
        &self,
        vm: &VmView,
        method: &UsableMethod,
        (state, top): (&ResourceLearned, Size),
        answer: &mut PolicyAnswer,
    ) {
        let Some(uptime) = vm.uptime.get() else {
            return;
        };
        let started = self.now - uptime;
        let resource = method.method.resource();
        let is_set_by_agent = (vm.set_by_agent.iter()).any(|set| set.resource() == resource);
        let is_from_before = match state.last_change_here() {
            Some(at) if at < started => true,
            // If the agent has reclaimed memory from the VM since its start, the VM waits like any other.
            Some(_) if state.last_shrink > Some(started) => false,
            // The return can take several changes.
            Some(_) => is_set_by_agent && uptime < self.vm_settings().watch_first,
            // The VM comes from another node, or is a copy.
            None => is_set_by_agent,
        };
        // That includes a reboot inside the guest, for which the policy sees only the load of the boot.
        let boots = resource == Resource::Cpu && vm.cpu.is_booting && is_set_by_agent;
        if !boots && (vm.resumed || uptime >= STARTS || !is_from_before) {
            return;
        }
        // `top` is the highest maximum of the schedule.
        let top = Range::within_limits(&self.limits(vm, method), method, top).top;
        let own = method.method.size_at_start(&vm.configured_options).min(top);
        if !method.grows_to(own) || own <= answer.wanted && !boots {
            return;
        }
        match resource {
            Resource::Cpu => {
                (answer.wanted, answer.enough) = (own, own);
                answer.reason = Reason::JustStarted;
            }
            Resource::Memory => answer.from_spare = Some((own, GrowReason::Start)),
        }
    }
}

/// The need plus one and a half reserves. With less, the next small rise of the need would undo a shrink.
fn least_after_shrink(vm: &VmView, usage: &Usage) -> Size {
    Size::from(usage.least) + Size::from(least_free(vm, usage.least)) * 0.5
}

/// The size for a guest whose policy wants less than its need plus the reserve. A change is at least as large as the
/// reserve; otherwise the VM would follow its need in the smallest steps of the method.
fn size_with_reserve(vm: &VmView, usage: &Usage, method: &UsableMethod, range: &Range) -> Size {
    let (least, has) = (Size::from(usage.least), method.allocation);
    let step = Size::from(least_free(vm, usage.least));
    let shrunk = least_after_shrink(vm, usage);
    let size = if has < least && usage.under_pressure {
        // The need of a full guest is larger than the agent can measure.
        (has + step).max(has * SHORTAGE_FACTOR)
    } else if has < least {
        has + step
    } else if has < shrunk + step {
        has
    } else {
        shrunk
    };
    size.min(range.top).max(least)
}
