//! The size that a VM should have: the answer of its policy, and what applies to every policy.

use crate::model::{
    Hint, Limits, Missing, Moment, Outlook, PolicyKind, ProgramQuestion, Reason, Resource, Size,
    VmView,
};

use super::engine::Evaluation;
use super::gates::least_free;
use super::learned::Learned;
use super::levers::{Levers, UsableLever};
use super::policy::{Observation, Policy, Want, program};
use super::range::{Range, as_configured, is_moved_by_proxmox};
use super::usage::{self, Usage};

/// The size that a VM should have, by its policy and by what applies to every policy, and the measurements behind it.
pub(super) struct PolicyAnswer {
    /// The wanted size; the present size if nothing is to change.
    pub(super) wanted: Size,
    /// See [`Want::enough`].
    pub(super) enough: Size,
    /// The need, as the policy measures it.
    pub(super) need: Size,
    /// The reason for the wanted size.
    pub(super) reason: Reason,
    /// The next steps of the policy.
    pub(super) outlook: Option<Outlook>,
    /// The next question to the VM's policy program.
    pub(super) question: Option<ProgramQuestion>,
    /// Whether the guest shows a shortage: throttled CPU, swap-in, failed allocations.
    pub(super) short: bool,
    /// The size that would end the shortage, if the VM is short.
    pub(super) ends_shortage: Option<Size>,
    /// The time of the measurements.
    pub(super) read: Moment,
}

impl Evaluation<'_> {
    /// Asks the policy for the size of the VM, and raises it where the policy does not decide: to the measured memory need,
    /// after a kill or a start, for a hint, and for the page cache. An error says which reading is missing.
    pub(super) fn ask_policy(
        &self,
        vm: &VmView,
        levers: &Levers,
        learned: &mut Learned,
    ) -> Result<PolicyAnswer, Missing> {
        let lever = levers.first();
        let resource = lever.lever.resource();
        let widest = as_configured(self.widest, self.vm_settings(), vm, lever);
        let range = Range::within_limits(&widest, lever, levers.ceiling());
        let state = learned.resource(vm.id, resource);
        let mut usage = usage::measure(vm, resource, self.now, self.oldest, state.undone)?;
        // The policy takes a kill for a shortage. Only a measured shortage overrides cool-downs and budgets.
        let short = usage.short;
        if resource == Resource::Memory {
            let kills = state.kills.get_or_insert_default();
            usage.short |= kills.record(self.now, &usage, lever.allocation, range.top);
        }
        let after_kill = state.kills.and_then(|kills| kills.wanted_size());
        let (want, question) = self.run_policy(vm, levers, &range, &usage, learned);
        let mut answer = PolicyAnswer {
            wanted: want.amount,
            enough: want.enough,
            need: want.need,
            reason: want.reason,
            outlook: want.outlook,
            question,
            short,
            ends_shortage: usage::ends_shortage(vm, &usage, resource, lever.allocation),
            read: usage.read,
        };

        // No policy may leave a guest less memory than its need plus a free reserve.
        let least = Size::from(usage.least);
        if answer.wanted < least {
            (answer.wanted, answer.enough) = (size_with_reserve(vm, &usage, lever, &range), least);
            answer.reason = Reason::NeedsMore {
                need: lever.amount(answer.need),
            };
        }

        // The growth after a kill outlasts the shortage, which ends with the killed program.
        if let Some(size) = after_kill {
            answer.wanted = answer.wanted.max(size);
            let (need, counted) = (lever.amount(answer.need), usage.killed.is_some());
            answer.reason = Reason::ProgramKilled { need, counted };
        }

        // A report of the guest that the node cannot confirm does not enlarge the VM, but prevents a shrink.
        if let Some(claim) = usage.claim {
            let headroom = self.rule(resource).headroom.fraction();
            let keeps = (Size::from(claim) * (1.0 + headroom)).min(lever.allocation);
            (answer.wanted, answer.enough) = (answer.wanted.max(keeps), answer.enough.max(keeps));
        }

        // The first growth ends auto-ballooning. From then on the minimum applies, which would cause a second growth.
        let ends_ballooning = lever.lever.moves_balloon() && is_moved_by_proxmox(vm);
        if ends_ballooning && answer.wanted > lever.allocation {
            let limits = Limits::new(self.vm_settings(), &vm.owner_settings);
            answer.wanted = answer.wanted.max(range.top.min(limits.memory_min.into()));
        }

        let last_change = learned.resource(vm.id, resource).last_change;
        self.follow_start(vm, lever, (last_change, range.top), &mut answer);
        self.follow_hint(vm, lever, &mut answer);
        if resource == Resource::Memory {
            self.follow_cache(vm, lever, learned, &mut answer);
        }
        Ok(answer)
    }

    /// Gives the measurements to the policy of the VM. Returns its answer, and the next question to the policy program if
    /// the VM has one.
    fn run_policy(
        &self,
        vm: &VmView,
        levers: &Levers,
        range: &Range,
        usage: &Usage,
        learned: &mut Learned,
    ) -> (Want, Option<ProgramQuestion>) {
        let lever = levers.first();
        let resource = lever.lever.resource();
        let observation = Observation {
            kind: vm.kind(),
            now: self.now,
            second_of_week: self.second_of_week,
            longest_gap: self.longest_gap,
            resource,
            usage: &usage.samples,
            allocation: lever.allocation,
            short: usage.short,
            waiting: usage.waiting,
            more_can_wait: usage.more_can_wait,
            throttled: usage.throttled,
            min: range.bottom,
            max: range.top,
            grain: lever.finest_step(),
            overhead: lever.overhead(),
            settings: self.rule(resource),
        };

        // A built-in policy runs even for a VM with a policy program: its answer is the fallback.
        let policy = learned
            .resource(vm.id, resource)
            .policy(self.vm_settings().policy);
        let want = policy.want(&observation);
        if self.vm_settings().policy != PolicyKind::Command {
            return (want, None);
        }

        // The program decides within the limits of this moment, not within the widest ones.
        let range = Range::within_limits(&self.limits(vm, lever), lever, levers.ceiling());
        let limits = (range.bottom, range.top);
        let question = program::question(vm, self.vm_settings(), &observation, limits);
        let answer = vm.answers.get(&resource);
        let want = program::answered(answer, &observation, self.oldest, want);
        (want, Some(question))
    }

    /// Raises the size that the policy wants, and the size that is enough, to the strongest hint. Policies do not learn
    /// from hints.
    fn follow_hint(&self, vm: &VmView, lever: &UsableLever, answer: &mut PolicyAnswer) {
        let resource = lever.lever.resource();
        let Some(hint) = Hint::largest_valid(&self.snapshot.hints, vm.id, resource, self.now)
        else {
            return;
        };
        let at_least = Size::from(hint.at_least);
        answer.enough = answer.enough.max(at_least);
        // The VM can have part of a step more than the hint requires.
        let is_for_hint =
            answer.reason == Reason::Fits && answer.wanted <= lever.stop_for(at_least);
        if answer.wanted >= at_least && !is_for_hint {
            return;
        }
        answer.wanted = answer.wanted.max(at_least);
        answer.reason = Reason::Hinted {
            at_least: hint.at_least,
            until: hint.until,
            by: Some(hint.by.to_string()),
            why: hint.reason.clone(),
        };
        let outlook = answer.outlook.as_mut();
        if let Some(shrink) = outlook.and_then(|outlook| outlook.shrink.as_mut()) {
            shrink.not_before = shrink.not_before.max(hint.until);
        }
    }
}

/// The size for a guest whose policy wants less than its need plus the reserve. A change is at least as large as the
/// reserve; otherwise the VM would follow its need in the smallest steps of the lever.
fn size_with_reserve(vm: &VmView, usage: &Usage, lever: &UsableLever, range: &Range) -> Size {
    let (least, has) = (Size::from(usage.least), lever.allocation);
    let step = Size::from(least_free(vm.kind(), usage.least));
    let size = if has < least {
        has + step
    } else if has < least + step {
        has
    } else {
        least
    };
    size.min(range.top).max(least)
}
