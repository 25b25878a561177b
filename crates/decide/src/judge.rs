//! The second stage of a decision: the proposal for one resource of one VM. This stage only reads the learned state.

use vm_autoscale_model::{
    Amount, Cores, CpuMethod, LeverState, Limits, Mode, Reason, Resource, Size, Verdict, VmView,
};

use super::answer::PolicyAnswer;
use super::engine::Evaluation;
use super::evaluate::wanted_stop;
use super::gates::LOW_READINGS;
use super::learn::Findings;
use super::learned::Learned;
use super::levers::Levers;
use super::proposal::Proposal;
use super::range::Range;
use super::usage::{self, WITHOUT_CPU_LEVER};

impl Evaluation<'_> {
    /// The proposal for the `findings` of [`Self::learn`].
    pub(super) fn judge(
        &self,
        vm: &VmView,
        resource: Resource,
        findings: Result<Findings, Reason>,
        learned: &Learned,
    ) -> Proposal {
        let Findings { levers, measured } = match findings {
            Ok(findings) => findings,
            Err(reason) => {
                let reason = self
                    .saturated_without_lever(vm, resource, &reason)
                    .unwrap_or(reason);
                return Proposal::without_change(vm, resource, reason);
            }
        };

        // Fill in the lever and the limits first, so that the verdict has them even if a reading is missing.
        let mut proposal = Proposal::for_lever(vm, levers.first().lever);
        proposal.priority = self.vm_settings().priority;
        if resource == Resource::Memory {
            proposal.own_room = vm.memory.huge_pages_free.into();
        }
        let limits = self.limits(vm, levers.first());
        let limits = Range::within_limits(&limits, levers.first(), levers.ceiling());
        proposal.verdict.min = Some(resource.amount(limits.bottom));
        proposal.verdict.max = Some(resource.amount(limits.top));

        let mut measured = match measured {
            Ok(measured) => measured,
            Err(why) => {
                proposal.verdict.reason = Reason::Unmeasured { why };
                return proposal;
            }
        };
        proposal.question = measured.question.take();
        let state = learned.state(vm.id, resource);
        if let Some(policy) = &state.policy
            && self.rule(resource).predict
        {
            proposal.verdict.peaks = policy.peaks(resource);
        }
        let answer = self.complete_answer(vm, levers.first(), measured, state);
        self.proposal_from_answer(proposal, vm, levers, answer, learned)
    }

    /// See [`Verdict::misses_own_size`].
    pub(super) fn misses_own_size(&self, vm: &VmView, verdict: &Verdict) -> bool {
        let is_short = |lever, has| {
            usage::measure(vm, lever, self.now, self.oldest, None).map_or(true, |usage| {
                Size::from(usage.least) > has
                    || usage::ends_shortage(vm, &usage, lever, has).is_some()
            })
        };
        let levers = vm.set_by_agent.iter().filter_map(|lever| vm.lever(*lever));
        let mut levers = levers.filter(|state| state.lever.resource() == verdict.resource);
        verdict.reason != Reason::Fits
            && levers
                .any(|state| reduced_size(vm, state).is_some_and(|has| is_short(state.lever, has)))
    }

    /// The reason for a VM without a lever for CPU that uses all the cores that it may have.
    fn saturated_without_lever(
        &self,
        vm: &VmView,
        resource: Resource,
        why: &Reason,
    ) -> Option<Reason> {
        let has_no_lever = matches!(why, Reason::Fixed { .. } | Reason::NoLever { .. });
        let is_scaled =
            resource == Resource::Cpu && self.vm_settings().cpu.method != CpuMethod::Off;
        if !has_no_lever || !is_scaled {
            return None;
        }
        let has = Cores::whole(vm.cpu.vcpus.get()?);
        let max = Limits::new(self.vm_settings(), &vm.owner_settings).cpu_max;
        let usage = usage::measure(vm, WITHOUT_CPU_LEVER, self.now, self.oldest, None).ok()?;
        let wants = usage::ends_shortage(vm, &usage, WITHOUT_CPU_LEVER, has.into())?;
        (has >= max).then(|| Reason::AtMax {
            max: Amount::Cpu(max),
            wants: Amount::vcpus(wants.0.ceil() as u32),
            is_ceiling: true,
        })
    }

    /// Turns the answer of the policy into a target, or into the reason for no change.
    fn proposal_from_answer(
        &self,
        mut proposal: Proposal,
        vm: &VmView,
        levers: Levers,
        mut answer: PolicyAnswer,
        learned: &Learned,
    ) -> Proposal {
        let resource = proposal.verdict.resource;
        let outlook = answer.outlook.take();
        proposal.verdict.outlook = self.outlook(vm, &proposal.verdict, outlook, &levers, learned);
        let state = learned.state(vm.id, resource);
        proposal.last_change = state.last_change;
        proposal.repeated_skip = state.repeated_skip(self.now);
        proposal.was_refused = state.was_refused(self.now);

        // A VM that wants to grow has nothing to spare for others.
        let enough = if answer.wanted > levers.first().allocation {
            Size::INFINITE
        } else {
            answer.enough
        };
        let (short, read, ends_shortage) = (answer.short, answer.read, answer.ends_shortage);
        proposal.starved = ends_shortage.is_some() || answer.is_tight || answer.follows_kill;

        // Choose the lever. A permitted change is a target in mode `auto`, and a recommendation otherwise.
        // The policy knows only the lowest minimum of the schedule, and the present one can need the second lever.
        let min = proposal.verdict.min.map_or(Size::ZERO, Size::from);
        let highest = levers.ceiling();
        let lever = levers.lever_towards(answer.wanted.max(min));
        proposal.verdict.lever = Some(lever.lever);
        proposal.verdict.wanted = Some(lever.amount(answer.wanted));
        let range = Range::for_change(&self.limits(vm, &lever), &lever, highest);
        let to = wanted_stop(vm, &lever, &range, &answer);
        proposal.low_reading = lever.shrinks_to(to).then_some(read);
        let mut reclaimable = None;
        match self.evaluate_change(vm, &lever, &range, to, answer, learned) {
            Ok((to, reason)) if self.vm_settings().mode == Mode::Auto => {
                proposal.urgent = short || matches!(reason.cause(), Reason::OutsideLimits { .. });
                proposal.target = Some((lever.clone(), to));
                proposal.verdict.reason = reason;
            }
            Ok((size, why)) => {
                let (mode, to) = (self.vm_settings().mode, lever.amount(size));
                let why = Box::new(why);
                proposal.verdict.recommended = Some(to);
                proposal.verdict.reason = Reason::NotAutomatic { mode, to, why };
                proposal.recommended = Some(Box::new(proposal.change_to(&lever, size)));
            }
            Err(reason) => {
                proposal.verdict.reason = match ends_shortage {
                    // A policy never wants more than the maximum, so a shortage at the maximum is reported here.
                    Some(size) if wants_no_change(&reason) && lever.allocation >= range.top => {
                        proposal.verdict.wanted = Some(lever.amount(size));
                        let beyond = size.max(range.top + lever.grain().min(range.top));
                        range.reason_to_stay(&lever, beyond)
                    }
                    _ => reason,
                };
                reclaimable = self.reclaimable(vm, &lever, &range, enough, learned);
            }
        }

        // Other VMs can reclaim the spare amount only after consecutive readings have shown it.
        proposal.reclaimable_reading = reclaimable.as_ref().map(|_| read);
        let calm = state.calm.after(proposal.reclaimable_reading);
        proposal.reclaimable = reclaimable.filter(|_| calm.readings >= LOW_READINGS);
        proposal
    }
}

/// The allocation of a lever, if its position is at least a step below the size that the VM would have without the agent.
fn reduced_size(vm: &VmView, state: &LeverState) -> Option<Size> {
    let own = &vm.owner_settings;
    let original = match state.lever.resource() {
        Resource::Cpu => {
            let limit = own.cpulimit.map_or(Size::INFINITE, Size::from);
            state
                .lever
                .owners_limit(own)
                .min(limit)
                .min(state.ceiling.into())
        }
        Resource::Memory => own.most_memory().into(),
    };
    let is_reduced = Size::from(state.position.get()?) + state.stops.finest_step() <= original;
    is_reduced.then_some(state.allocation.get()?.into())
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
