//! The second stage of a decision: the proposal for one resource of one VM. This stage only reads the learned state.

use std::time::Duration;

use vm_autoscale_model::{
    Amount, Cores, CpuMethod, GuestKind, LeverState, Limits, Mib, Missing, Mode, Moment, Reading,
    Reason, Resource, Size, Verdict, VmView,
};

use super::answer::{PolicyAnswer, STARTS};
use super::engine::Evaluation;
use super::failover_fit::{self, LargestFit};
use super::gates::{self, LOW_READINGS};
use super::learn::Findings;
use super::learned::{HandHold, Learned, ReachedCap};
use super::levers::{Levers, UsableLever};
use super::node_memory::{is_set_by_agent, is_starting};
use super::proposal::Proposal;
use super::range::Range;
use super::reclaimed;
use super::stake::{StakeSizes, is_held_below};
use super::usage::{self, WITHOUT_CPU_LEVER};
use super::watchdog;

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
        !verdict.reason.fits()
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
        let first = levers.first();
        let rests_at =
            (proposal.verdict.max).and_then(|max| self.resting_size(vm, first, max.into()));
        proposal.rests_at = rests_at;
        let at_rest = rests_at.and_then(|size| self.reason_at_rest(vm, first, size, &answer));
        // The policy does not take the guest below its resting size.
        let least = rests_at.map_or(Size::ZERO, |size| size.min(first.allocation));
        if rests_at.is_some() {
            answer.limit_next_shrink(first, least, None);
        }
        let outlook = answer.outlook.take();
        proposal.verdict.outlook = self.outlook(vm, &proposal.verdict, outlook, &levers, learned);
        let state = learned.state(vm.id, resource);
        proposal.last_change = state.last_change;
        proposal.repeated_skip = state.repeated_skip(self.now);
        proposal.was_refused = state.was_refused(self.now);

        let sizes = StakeSizes::of(&answer, levers.first().allocation);
        let (short, read, ends_shortage) = (answer.short, answer.read, answer.ends_shortage);
        proposal.starved = ends_shortage.is_some() || answer.is_tight || answer.follows_kill;

        // Choose the lever. A permitted change is a target in mode `auto`, and a recommendation otherwise.
        // The policy knows only the lowest minimum of the schedule, and the present one can need the second lever.
        let min = proposal.verdict.min.map_or(Size::ZERO, Size::from);
        let highest = levers.ceiling();
        let wish = answer.wish.map(|(size, _)| size);
        let lever = levers.lever_towards(answer.wanted.max(min).max(wish.unwrap_or_default()));
        proposal.verdict.lever = Some(lever.lever);
        proposal.verdict.wanted = Some(lever.amount(answer.wanted.max(least)));
        if resource == Resource::Memory && lever.grows_to(lever.owners_size(vm)) {
            proposal.owed = lever.owners_size(vm) - lever.allocation;
            let need = answer.need.to_mib();
            let least = (need + gates::memory_margin(need)).max(watchdog::least_size(vm, need));
            let calm = Size::from(least + gates::memory_margin(need)).max(answer.for_rise);
            proposal.needed = (lever.stops.stop_at_least(calm) - lever.allocation).max(Size::ZERO);
        }
        let range = Range::for_change(&self.limits(vm, &lever), &lever, highest);
        let to = wanted_stop(vm, &lever, &range, &answer).max(least);
        proposal.low_reading = lever.shrinks_to(to).then_some(read);
        match self.evaluate_change(vm, &lever, &range, to, answer, learned) {
            Ok((to, reason)) if self.vm_settings().mode == Mode::Auto => {
                proposal.urgent = short || matches!(reason.cause(), Reason::OutsideLimits { .. });
                proposal.target = Some((lever.clone(), to));
                if lever.grows_to(to) {
                    let size = rests_at.filter(|_| lever.lever.moves_balloon()).or(wish);
                    let sizes = (to, size.map(|size| size.min(range.top)));
                    proposal.stake = self.stake_in_rise(vm, &lever, sizes, learned);
                }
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
                    _ if matches!(reason, Reason::Fits | Reason::AtMin { .. }) => {
                        at_rest.unwrap_or(reason)
                    }
                    _ => reason,
                };
                proposal.stake = self.stake(vm, &lever, &range, &sizes, learned);
            }
        }

        // Idle memory is reclaimed only after consecutive readings have shown it. Without a buffer, one is enough for a VM
        // that starts, or whose size the agent has already set.
        if let Some(stake) = &mut proposal.stake {
            proposal.reclaimable_reading = stake.gives.then_some(read);
            let calm = state.calm.after(proposal.reclaimable_reading);
            let continues =
                self.is_buffer_gone(resource) && (is_set_by_agent(vm) || is_starting(vm));
            stake
                .shrinks_to
                .take_if(|_| calm.readings < LOW_READINGS && !continues);
        }
        proposal
    }

    /// The reason for no change of a guest that is below `rests_at` for the node, or that only this size keeps from a shrink.
    fn reason_at_rest(
        &self,
        vm: &VmView,
        lever: &UsableLever,
        rests_at: Size,
        answer: &PolicyAnswer,
    ) -> Option<Reason> {
        if is_held_below(vm, lever, rests_at) {
            let original = lever.amount(rests_at);
            return Some(Reason::Lends { original });
        }
        let has_excess = lever.shrinks_to(answer.wanted)
            || answer
                .outlook
                .as_ref()
                .is_some_and(|next| next.shrink.is_some());
        let frees_memory =
            (lever.lever.resource(), vm.kind()) == (Resource::Memory, GuestKind::Qemu);
        (has_excess && !lever.shrinks_to(rests_at)).then(|| Reason::KeepsSize {
            size: lever.amount(lever.allocation),
            free: (self.snapshot.host.memory_available.get())
                .filter(|_| frees_memory)
                .map(Amount::Memory),
        })
    }

    /// Evaluates a change to the stop `to`. Returns the target and its reason, or the reason for no change.
    fn evaluate_change(
        &self,
        vm: &VmView,
        lever: &UsableLever,
        range: &Range,
        to: Size,
        mut answer: PolicyAnswer,
        learned: &Learned,
    ) -> Result<(Size, Reason), Reason> {
        let resource = lever.lever.resource();
        if lever.grows_to(to) {
            return self.evaluate_growth(vm, lever, range, to, answer, learned);
        }
        if !lever.shrinks_to(to) {
            // The need can keep a VM above its maximum.
            if to > range.top {
                answer.wanted = to;
            }
            return Err(reason_to_keep(vm, lever, range, answer));
        }

        // The rest evaluates a shrink.
        if let Some(reason) = &lever.no_shrink {
            return Err(match (reason, learned.keep_memory_until(vm.id, self.now)) {
                // After a shrink that was undone, the container keeps its memory for longer.
                (Reason::MemoryInUse { until }, Some(kept)) => Reason::MemoryInUse {
                    until: kept.max(*until),
                },
                _ => reason.clone(),
            });
        }
        self.check_obstacles(vm, lever, false, learned)?;
        let low = learned.state(vm.id, resource).low;
        if low.after(Some(answer.read)).readings < LOW_READINGS {
            return Err(Reason::FirstLowReading);
        }
        let (cooldown, watch) = (
            self.vm_settings().cooldown.down,
            self.watch_end(vm, resource, learned),
        );
        let to = self.shrink(vm, lever, to, cooldown, watch, learned)?;
        let reason = range.out_of_range_reason(lever, &self.current);
        Ok((to, reason.unwrap_or(answer.reason)))
    }

    /// Evaluates a growth to `to`: a value that an admin set by hand, the VM's budget, and the obstacles of this moment.
    fn evaluate_growth(
        &self,
        vm: &VmView,
        lever: &UsableLever,
        range: &Range,
        to: Size,
        answer: PolicyAnswer,
        learned: &Learned,
    ) -> Result<(Size, Reason), Reason> {
        let resource = lever.lever.resource();
        let is_short = answer.short || answer.follows_kill;
        // Only a shortage overrides a cut that an admin made by hand recently; the minimum does not.
        let forbids = |hold: HandHold| !is_short && hold.forbids(true);
        if let Some(hold) = learned.hand_hold(vm.id, resource, self.now, forbids) {
            return Err(hold.reason(resource));
        }
        // After its budget is used up, a VM grows only to its minimum. The memory of a guest with a shortage still grows,
        // because the guest would otherwise kill programs.
        let is_critical = resource == Resource::Memory && is_short;
        let used_up = self.used_up_budget(vm, resource);
        let has_budget = used_up.is_none();
        let (to, wanted) = match used_up.filter(|_| !is_critical) {
            None => (to, answer.wanted),
            Some(reason) if !lever.grows_to(range.bottom) => return Err(reason),
            Some(_) => (range.bottom, range.bottom),
        };
        // A VM that cannot grow again must not stay smaller than it was without the agent.
        let caps = &self.vm_settings().changes;
        let last = learned.state(vm.id, resource).capped(caps, 2, self.now);
        let last = last.filter(|_| has_budget && !answer.short);
        let owners = lever.lever.size_at_start(&vm.owner_settings).min(range.top);
        let least = last
            .as_ref()
            .map_or(to, |_| lever.stops.stop_at_most(owners));

        // A VM below its minimum does not wait for the cool-down.
        let enters = range.out_of_range_reason(lever, &self.current);
        let at_once = is_short || enters.is_some();
        let grown = self.grow(vm, lever, to.max(least), at_once, learned)?;
        let why = enters.unwrap_or(answer.reason);
        let reason = match last {
            Some(ReachedCap { per, .. }) if grown > to => Reason::LastChange {
                why: Box::new(why),
                per,
            },
            _ => range.with_growth_limit(lever, wanted, why),
        };
        Ok((grown, reason))
    }

    /// The reason why the VM's budget forbids a growth; `None` if it is not used up, or if the sums are unknown.
    pub(super) fn used_up_budget(&self, vm: &VmView, resource: Resource) -> Option<Reason> {
        let budgets = &self.vm_settings().budget;
        let budget = match resource {
            Resource::Cpu => budgets.cpu,
            Resource::Memory => budgets.memory,
        };
        budget.used_up(self.snapshot.spent.get(&vm.id)?, resource, self.now)
    }

    /// Limits a growth to `to` by the obstacles of this moment.
    pub(super) fn grow(
        &self,
        vm: &VmView,
        lever: &UsableLever,
        to: Size,
        at_once: bool,
        learned: &Learned,
    ) -> Result<Size, Reason> {
        if let Some(reason) = &lever.no_grow {
            return Err(reason.clone());
        }
        // A guest gets its reclaimed memory back first, in a change of its own.
        let returned_at = reclaimed::returned_at(vm, lever, self.snapshot);
        let to = to.min(returned_at.unwrap_or(to));
        if returned_at.is_some() {
            reclaimed::check_return((vm, lever), (to, at_once), self.snapshot, learned, self.now)?;
        } else {
            self.check_obstacles(vm, lever, true, learned)?;
            // The cool-down prevents flapping. It does not apply to a VM that is short.
            if !at_once {
                self.check_cooldown(vm, lever, true, self.vm_settings().cooldown.up, learned)?;
            }
        }
        let has = lever.allocation;
        let to = self.limit_to_failover_fit(vm, lever, to)?;
        let to = limit_to_numa_nodes(vm, lever, to)?;
        let most = lever.stops.stop_at_most(has + lever.grow_at_most);
        Ok(to.min(most.max(lever.stops.stop_at_least(has + lever.grain()))))
    }

    /// Checks the cool-down and the caps on changes.
    fn check_cooldown(
        &self,
        vm: &VmView,
        lever: &UsableLever,
        grows: bool,
        cooldown: Duration,
        learned: &Learned,
    ) -> Result<(), Reason> {
        let state = learned.state(vm.id, lever.lever.resource());
        if let Some(until) = state.cooldown_end(cooldown, self.now) {
            return Err(Reason::CoolingDown { until });
        }
        // The room on the node or a second lever can have kept the last allowed growth below the original size.
        if grows && lever.grows_to(lever.lever.size_at_start(&vm.owner_settings)) {
            return Ok(());
        }
        // A shrink must leave one change for a growth, so that a cap never keeps a VM small.
        let wanted = if grows { 1 } else { 2 };
        match state.capped(&self.vm_settings().changes, wanted, self.now) {
            Some(ReachedCap { most, per, until }) => {
                Err(Reason::ChangeCapReached { most, per, until })
            }
            None => Ok(()),
        }
    }

    /// Limits a growth to `to` beyond the owner's size, so that another node can still run the VM.
    fn limit_to_failover_fit(
        &self,
        vm: &VmView,
        lever: &UsableLever,
        to: Size,
    ) -> Result<Size, Reason> {
        let resource = lever.lever.resource();
        let others = &self.snapshot.cluster.others;
        let owed = to.min(lever.owners_size(vm));
        let LargestFit { most, node } =
            match failover_fit::failover_limit(vm, resource, others, self.host) {
                Ok(Some(fit)) => fit,
                Ok(None) => return Ok(to),
                Err(_) if lever.grows_to(owed) => return Ok(owed),
                Err(unknown) => return Err(unknown),
            };
        let to = to.min(lever.stops.stop_at_most(most)).max(owed);
        if !lever.grows_to(to) {
            return Err(Reason::NoFailoverFit {
                most: lever.amount(most),
                node: node.name.clone(),
            });
        }
        Ok(to)
    }

    /// Checks for a running change, a blocked VM, and a back-off of the lever for a growth (`grows`) or a shrink.
    pub(super) fn check_obstacles(
        &self,
        vm: &VmView,
        lever: &UsableLever,
        grows: bool,
        learned: &Learned,
    ) -> Result<(), Reason> {
        if !vm.running_changes.is_empty() {
            return Err(Reason::InProgress);
        }
        if let Some(reason) = gates::blocked(vm, self.snapshot) {
            return Err(reason);
        }
        self.check_backoff(vm, lever, grows, learned)
    }

    /// Checks for a back-off of the lever for a growth (`grows`) or a shrink.
    pub(super) fn check_backoff(
        &self,
        vm: &VmView,
        lever: &UsableLever,
        grows: bool,
        learned: &Learned,
    ) -> Result<(), Reason> {
        match learned.backs_off_until(vm.id, lever.lever, grows, self.now) {
            Some(until) => Err(Reason::BackingOff {
                lever: lever.lever,
                until,
            }),
            None => Ok(()),
        }
    }

    /// Limits a shrink to `to` by the step size and, for memory, by the current need of the guest.
    pub(super) fn shrink(
        &self,
        vm: &VmView,
        lever: &UsableLever,
        to: Size,
        cooldown: Duration,
        watch_end: Option<Moment>,
        learned: &Learned,
    ) -> Result<Size, Reason> {
        let resource = lever.lever.resource();

        self.check_holds(vm, lever, cooldown, watch_end, learned)?;

        let least = lever.allocation - lever.shrink_at_most;
        let mut to = to.max(lever.stops.stop_at_least(least));
        if resource == Resource::Memory {
            let floor = self.memory_floor(vm)?;
            to = to.max(lever.stops.stop_at_least(floor.into()));
            if !lever.shrinks_to(to) {
                return Err(Reason::KeepsMargin { floor });
            }
        }
        Ok(to)
    }

    /// Checks the holds and the waiting times that forbid a shrink entirely.
    pub(super) fn check_holds(
        &self,
        vm: &VmView,
        lever: &UsableLever,
        cooldown: Duration,
        watch_end: Option<Moment>,
        learned: &Learned,
    ) -> Result<(), Reason> {
        let resource = lever.lever.resource();
        let forbids = |hold: HandHold| hold.forbids(false);
        if let Some(hold) = learned.hand_hold(vm.id, resource, self.now, forbids) {
            return Err(hold.reason(resource));
        }
        if let (Resource::Memory, Some(until)) =
            (resource, learned.keep_memory_until(vm.id, self.now))
        {
            return Err(Reason::MemoryInUse { until });
        }
        if let Some(until) = watch_end {
            return Err(Reason::Watching { until });
        }
        self.check_cooldown(vm, lever, false, cooldown, learned)
    }

    /// The least memory that a shrink leaves to the guest. An error says why memory must not be taken.
    pub(super) fn memory_floor(&self, vm: &VmView) -> Result<Mib, Reason> {
        let need = gates::fresh_value(&vm.memory.need, self.now, self.oldest);
        let need = need.map_err(|why| Reason::Unmeasured { why })?;
        Ok(gates::memory_floor(&need)?.max(watchdog::least_size(vm, need.need)))
    }

    /// The end of the time in which the VM is only observed and does not shrink; `None` if it has ended. The time
    /// `watch_first` applies to a newly managed VM, and again after each start, then for at most [`STARTS`].
    pub(super) fn watch_end(
        &self,
        vm: &VmView,
        resource: Resource,
        learned: &Learned,
    ) -> Option<Moment> {
        let first = self.vm_settings().watch_first;
        let after_start = (vm.uptime.get())
            .map(|uptime| self.now - uptime + first.min(STARTS))
            .filter(|end| *end > self.now);
        let state = learned.state(vm.id, resource);
        state.watch_end(first, self.now).max(after_start)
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

/// The stop of the lever for the wanted size. A VM above its maximum shrinks only as far as its need allows.
fn wanted_stop(vm: &VmView, lever: &UsableLever, range: &Range, answer: &PolicyAnswer) -> Size {
    let has = lever.allocation;
    let to = match answer.reason {
        // The sizes in the question to a program include the overhead of the lever, and so does its answer.
        Reason::AskedByProgram { .. } => lever
            .stops
            .stop_at_least(answer.wanted)
            .clamp(range.bottom, range.top),
        _ => range.stop_for(lever, answer.wanted),
    };
    if to >= has {
        return to;
    }
    let need = usage::current_usage(vm, lever.lever).max(answer.need);
    to.max(lever.stops.stop_at_least(need).min(has))
}

/// The reason for a VM that keeps its size although the policy wants a slightly different one, or the range allows no more.
fn reason_to_keep(vm: &VmView, lever: &UsableLever, range: &Range, answer: PolicyAnswer) -> Reason {
    match (range.reason_to_stay(lever, answer.wanted), answer.reason) {
        // These reasons explain the size, so they are kept.
        (
            Reason::Fits,
            reason @ (Reason::PeakAhead { .. }
            | Reason::AskedByProgram { .. }
            | Reason::GrowthDelayed { .. }
            | Reason::Hinted { .. }
            | Reason::KeepsCache { .. }
            | Reason::NoRoomForCache
            | Reason::InPlaceOfProgram { .. }),
        ) => reason,
        (Reason::Fits, _) => usage::one_busy_thread(vm, lever)
            .or_else(|| usage::unconfirmed_need(vm, lever))
            .unwrap_or(Reason::Fits),
        (reason, _) => reason,
    }
}

/// Limits a growth to `to` by the free memory of the NUMA nodes to which the VM is bound.
fn limit_to_numa_nodes(vm: &VmView, lever: &UsableLever, to: Size) -> Result<Size, Reason> {
    let free = match &vm.memory.bound_free {
        Some(free) if lever.lever.resource() == Resource::Memory => free,
        _ => return Ok(to),
    };
    let free = match free {
        Reading::Known { value, .. } => *value,
        Reading::Unknown(why) => {
            let why = Missing::MemoryNodes(why.clone());
            return Err(Reason::Unmeasured { why });
        }
    };
    let to = to.min(
        lever
            .stops
            .stop_at_most(lever.allocation + Size::from(free)),
    );
    if !lever.grows_to(to) {
        return Err(Reason::MemoryNodesFull {
            free: Amount::Memory(free),
        });
    }
    Ok(to)
}
