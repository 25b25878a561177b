//! The second step of a decision: the proposal for one resource of one VM. This step only reads the learned state.

use std::time::Duration;

use vm_autoscale_model::{
    Amount, Cores, CpuMethod, GuestKind, Limits, Method, MethodState, Mib, Missing, Mode, Moment,
    Reading, Reason, Resource, Size, Verdict, VmView,
};

use super::adjustment::{AdjustmentSizes, is_held_below};
use super::answer::{PolicyAnswer, STARTS};
use super::failover_fit::{self, LargestFit};
use super::learn::Findings;
use super::measure::{self, WITHOUT_CPU_METHOD};
use super::methods::{Methods, UsableMethod};
use super::opted_out::{configured_position, is_below};
use super::proposal::Proposal;
use super::range::Range;
use super::{Evaluation, live, watchdog};
use crate::gates::{self, LOW_READINGS};
use crate::learned::{Learned, ManualEditHold, ReachedCap};
use crate::readings::is_starting;
use crate::tuning::{BETWEEN_STEPS, CACHE_REFILL};

impl Evaluation<'_> {
    /// The proposal for the `findings` of [`Self::learn`].
    pub(super) fn judge(
        &self,
        vm: &VmView,
        resource: Resource,
        findings: Result<Findings, Reason>,
        learned: &Learned,
    ) -> Proposal {
        let Findings { methods, measured } = match findings {
            Ok(findings) => findings,
            Err(reason) => {
                let reason = self
                    .saturated_without_method(vm, resource, &reason)
                    .unwrap_or(reason);
                return Proposal::without_change(vm, resource, reason);
            }
        };

        // Fill in the method and the limits first, so that the verdict has them even if a reading is missing.
        let mut proposal = Proposal::for_method(vm, methods.first().method);
        if resource == Resource::Memory {
            proposal.own_capacity = vm.memory.huge_pages_free.into();
        }
        let limits = self.limits(vm, methods.first());
        let limits = Range::within_limits(&limits, methods.first(), methods.ceiling());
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
        let answer = self.complete_answer(vm, methods.first(), measured, state);
        self.proposal_from_answer(proposal, vm, methods, answer, learned)
    }

    /// See [`Verdict::misses_own_size`].
    pub(super) fn misses_own_size(&self, vm: &VmView, verdict: &Verdict) -> bool {
        let is_under_pressure = |method, has| {
            measure::measure(vm, method, self.now, self.oldest, None).map_or(true, |usage| {
                Size::from(usage.least) > has
                    || measure::ends_shortage(vm, &usage, method, has).is_some()
            })
        };
        let methods = vm
            .set_by_agent
            .iter()
            .filter_map(|method| vm.method(*method));
        let mut methods = methods.filter(|state| state.method.resource() == verdict.resource);
        !verdict.reason.fits()
            && methods.any(|state| {
                reduced_size(vm, state).is_some_and(|has| is_under_pressure(state.method, has))
            })
    }

    /// The reason for a VM without a method for CPU that uses all the cores that it may have.
    fn saturated_without_method(
        &self,
        vm: &VmView,
        resource: Resource,
        why: &Reason,
    ) -> Option<Reason> {
        let has_no_method = matches!(why, Reason::Fixed { .. } | Reason::NoMethod { .. });
        let is_scaled =
            resource == Resource::Cpu && self.vm_settings().cpu.method != CpuMethod::Off;
        if !has_no_method || !is_scaled {
            return None;
        }
        let has = Cores::whole(vm.cpu.vcpus.get()?);
        let max = Limits::new(self.vm_settings(), &vm.configured_options).cpu_max;
        let usage = measure::measure(vm, WITHOUT_CPU_METHOD, self.now, self.oldest, None).ok()?;
        let wants = measure::ends_shortage(vm, &usage, WITHOUT_CPU_METHOD, has.into())?;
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
        methods: Methods,
        mut answer: PolicyAnswer,
        learned: &Learned,
    ) -> Proposal {
        let resource = proposal.verdict.resource;
        let first = methods.first();
        let resting_size =
            (proposal.verdict.max).and_then(|max| self.resting_size(vm, first, max.into()));
        proposal.resting_size = resting_size;
        let at_rest =
            resting_size.and_then(|size| self.reason_at_rest(vm, first, size, &answer, learned));
        // The policy does not take the guest below its resting size.
        let least = resting_size.map_or(Size::ZERO, |size| size.min(first.allocation));
        if resting_size.is_some() {
            answer.limit_next_shrink(first, least, None);
        }
        let outlook = answer.outlook.take();
        proposal.verdict.outlook = self.outlook(vm, &proposal.verdict, outlook, &methods, learned);
        let state = learned.state(vm.id, resource);
        proposal.last_change = state.last_change;
        proposal.repeated_skip = state.repeated_skip(self.now);
        proposal.was_refused = state.was_refused(self.now);

        let for_need = self.size_for_need(vm, answer.need + state.rise.lead());
        let sizes = AdjustmentSizes::of(&answer, methods.first().allocation, for_need);
        let (under_pressure, read, ends_shortage) =
            (answer.under_pressure, answer.read, answer.ends_shortage);
        proposal.starved = ends_shortage.is_some() || answer.is_tight || answer.follows_kill;

        // Choose the method. A permitted change is a target in mode `auto`, and a recommendation otherwise.
        // The policy knows only the lowest minimum of the schedule, and the present one can need the second method.
        let min = proposal.verdict.min.map_or(Size::ZERO, Size::from);
        let highest = methods.ceiling();
        let from_spare = answer.from_spare.map(|(size, _)| size);
        let present =
            methods.method_towards(answer.wanted.max(min).max(from_spare.unwrap_or_default()));
        let method = self.start_of_change(vm, &present, &answer, &mut proposal);
        proposal.verdict.method = Some(method.method);
        proposal.verdict.wanted = Some(method.amount(answer.wanted.max(least)));
        if method.grows_to(method.configured_size(vm)) {
            proposal.owed = method.configured_size(vm) - method.allocation;
        }
        if resource == Resource::Memory && proposal.owed > Size::ZERO {
            let need = answer.need.to_mib();
            let least = (need + gates::margin(vm, need)).max(watchdog::least_size(vm, need));
            let calm = Size::from(least + gates::margin(vm, need)).max(answer.for_rise);
            proposal.needed =
                (method.valid_sizes.stop_at_least(calm) - method.allocation).max(Size::ZERO);
        }
        let range = Range::for_change(&self.limits(vm, &method), &method, highest);
        let to = wanted_stop(vm, &method, &range, &answer).max(least.min(method.allocation));
        let surplus = self.surplus(vm, &present, &range, &answer, learned);
        proposal.without_unused_growth =
            self.without_unused_growth(vm, &present, &range, &answer, learned);
        proposal.growth_unused_for =
            (state.growth_unused_since).map_or(Duration::ZERO, |at| self.now.since(at));
        proposal.low_reading = method.shrinks_to(to).then_some(read);
        match self.evaluate_change(vm, &method, &range, to, answer, learned) {
            Ok((to, reason)) if self.vm_settings().mode == Mode::Auto => {
                proposal.urgent =
                    under_pressure || matches!(reason.cause(), Reason::OutsideLimits { .. });
                proposal.target = Some((method.clone(), to));
                if method.grows_to(to) {
                    // A grown VM that wants still more must not keep its memory while the node runs out.
                    if self.node.is_running_out
                        && method.method.moves_balloon()
                        && present.shrinks_to(present.configured_size(vm))
                    {
                        proposal.adjustment_if_refused = self
                            .adjustment(vm, &present, &range, &sizes, learned)
                            .map(Box::new);
                    }
                    let size = resting_size
                        .filter(|_| method.method.moves_balloon())
                        .or(from_spare);
                    let sizes = (to, size.map(|size| size.min(range.top)));
                    proposal.adjustment = self.adjustment_in_rise(vm, &method, sizes, learned);
                }
                proposal.verdict.reason = reason;
            }
            Ok((size, why)) => {
                let (mode, to) = (self.vm_settings().mode, method.amount(size));
                let why = Box::new(why);
                proposal.verdict.recommended = Some(to);
                proposal.verdict.reason = Reason::NotAutomatic { mode, to, why };
                proposal.recommended = Some(Box::new(proposal.change_to(&method, size)));
            }
            Err(reason) => {
                proposal.verdict.reason = match ends_shortage {
                    // A policy never wants more than the maximum, so a shortage at the maximum is reported here.
                    Some(size) if wants_no_change(&reason) && method.allocation >= range.top => {
                        proposal.verdict.wanted = Some(method.amount(size));
                        let beyond = size.max(range.top + method.grain().min(range.top));
                        range.reason_to_stay(&method, beyond)
                    }
                    None if matches!(reason, Reason::AtMax { .. } | Reason::AtCeiling { .. })
                        && state.kills.is_some_and(|kills| kills.is_idle()) =>
                    {
                        proposal.verdict.wanted = Some(method.amount(method.allocation));
                        Reason::Fits
                    }
                    _ if matches!(reason, Reason::Fits | Reason::AtMin { .. }) => {
                        at_rest.unwrap_or(reason)
                    }
                    _ => reason,
                };
                proposal.adjustment = self.adjustment(vm, &present, &range, &sizes, learned);
                proposal.surplus = surplus;
                if resource == Resource::Memory && !method.grows_to(to) {
                    self.ask_for_cache(vm, &method, &range, &mut proposal, learned);
                }
            }
        }

        if self.pause_begins()
            && proposal.target.is_none()
            && let Some((method, to)) = proposal.without_unused_growth.take()
        {
            proposal.set_target(method, to, Reason::UnusedGrowth);
        }

        // Idle memory is reclaimed only after consecutive readings have shown it. If the node's buffer is used up, one
        // reading is enough for a VM that is starting, or whose size the agent has already set.
        if let Some(adjustment) = &mut proposal.adjustment {
            proposal.reclaimable_reading = adjustment.can_shrink.then_some(read);
            let calm = state.calm.after(proposal.reclaimable_reading);
            let continues =
                self.is_buffer_gone(resource) && (state.balloon.is_agents(vm) || is_starting(vm));
            adjustment
                .shrinks_to
                .take_if(|_| calm.readings < LOW_READINGS && !continues);
        }
        proposal
    }

    /// The method as the change of this tick finds it. If the balloon of a boot would take memory that the guest needs, the scale-up starts
    /// from its target. The guest has that memory already, so it needs no grant for it while the node has its reserve.
    fn start_of_change(
        &self,
        vm: &VmView,
        present: &UsableMethod,
        answer: &PolicyAnswer,
        proposal: &mut Proposal,
    ) -> UsableMethod {
        let at_target = present.at_target();
        if present.to_target >= Size::ZERO || !at_target.grows_to(answer.for_rise) {
            return present.clone();
        }
        if !self.node.is_below_reserve {
            let margin = Size::from(gates::margin(vm, answer.need.to_mib()));
            let used = present.valid_sizes.stop_at_least(answer.need + margin);
            proposal.occupied = (used.min(present.allocation) - present.target()).max(Size::ZERO);
        }
        at_target
    }

    /// Explains why a guest keeps its size, if the agent has reclaimed it below `rests_at`, or if only `rests_at`
    /// prevents a shrink.
    fn reason_at_rest(
        &self,
        vm: &VmView,
        method: &UsableMethod,
        resting_size: Size,
        answer: &PolicyAnswer,
        learned: &Learned,
    ) -> Option<Reason> {
        if is_held_below(vm, method, resting_size, learned) {
            let original = method.amount(resting_size);
            return Some(Reason::Reclaimable { original });
        }
        let has_excess = method.shrinks_to(answer.wanted)
            || answer
                .outlook
                .as_ref()
                .is_some_and(|next| next.shrink.is_some());
        let frees_memory =
            (method.method.resource(), vm.kind()) == (Resource::Memory, GuestKind::Qemu);
        (has_excess && !method.shrinks_to(resting_size)).then(|| Reason::KeepsSize {
            size: method.amount(method.allocation),
            free: (self.snapshot.host.memory_available.get())
                .filter(|_| frees_memory)
                .map(Amount::Memory),
        })
    }

    /// Evaluates a change to the stop `to`. Returns the target and its reason, or the reason for no change.
    fn evaluate_change(
        &self,
        vm: &VmView,
        method: &UsableMethod,
        range: &Range,
        to: Size,
        mut answer: PolicyAnswer,
        learned: &Learned,
    ) -> Result<(Size, Reason), Reason> {
        let resource = method.method.resource();
        if method.grows_to(to) {
            return self.evaluate_growth(vm, method, range, to, answer, learned);
        }
        if !method.shrinks_to(to) {
            // The need can keep a VM above its maximum.
            if to > range.top {
                answer.wanted = to;
            }
            return Err(reason_to_keep(vm, method, range, answer));
        }

        // The rest evaluates a shrink.
        if let Some(reason) = &method.no_shrink {
            return Err(match (reason, learned.keep_memory_until(vm.id, self.now)) {
                // After a shrink that was undone, the container keeps its memory for longer.
                (Reason::MemoryInUse { until }, Some(kept)) => Reason::MemoryInUse {
                    until: kept.max(*until),
                },
                _ => reason.clone(),
            });
        }
        self.check_obstacles(vm, method, false, learned)?;
        let state = learned.state(vm.id, resource);
        // A step from the size of a balloon that is still inflating would raise its target.
        if method.method.moves_balloon() && state.balloon.is_inflating(vm, self.now) {
            return Err(Reason::InProgress);
        }
        let low = state.low;
        let rises = resource == Resource::Memory && self.rises(vm, learned);
        if rises || low.after(Some(answer.read)).readings < LOW_READINGS {
            return Err(Reason::FirstLowReading);
        }
        let cooldown = self.vm_settings().cooldown.down;
        // The guest has done without a surplus until recently, so it is not watched first.
        let to = match answer.reason {
            Reason::UnusedAfterRise => {
                let cooldown = cooldown.min(BETWEEN_STEPS);
                self.shrink(vm, &method.in_one_step(), to, cooldown, None, learned)?
            }
            // After each step, a database that still uses the cache has the time to show that.
            Reason::UnusedCache { .. } => {
                self.shrink(vm, method, to, cooldown.min(CACHE_REFILL), None, learned)?
            }
            _ => {
                let watch_end = self.watch_end(vm, resource, learned);
                self.shrink(vm, method, to, cooldown, watch_end, learned)?
            }
        };
        let reason = range.out_of_range_reason(method, &self.current);
        Ok((to, reason.unwrap_or(answer.reason)))
    }

    /// Evaluates a scale-up to `to`: a value that an admin set by hand, the VM's budget, and the obstacles of this moment.
    fn evaluate_growth(
        &self,
        vm: &VmView,
        method: &UsableMethod,
        range: &Range,
        to: Size,
        answer: PolicyAnswer,
        learned: &Learned,
    ) -> Result<(Size, Reason), Reason> {
        let resource = method.method.resource();
        let is_under_pressure = answer.under_pressure || answer.follows_kill;
        // Only a shortage overrides a cut that an admin made by hand recently; the minimum does not.
        let forbids = |hold: ManualEditHold| !is_under_pressure && hold.forbids(true);
        if let Some(hold) = learned.manual_edit_hold(vm.id, resource, self.now, forbids) {
            return Err(hold.reason(resource));
        }
        // After its budget is used up, a VM grows only to its minimum. The memory of a guest with a shortage still grows,
        // because the guest would otherwise kill programs.
        let is_critical = resource == Resource::Memory && is_under_pressure;
        let used_up = self.used_up_budget(vm, resource);
        let has_budget = used_up.is_none();
        let (to, wanted) = match used_up.filter(|_| !is_critical) {
            None => (to, answer.wanted),
            Some(reason) if !method.grows_to(range.bottom) => return Err(reason),
            Some(_) => (range.bottom, range.bottom),
        };
        // A VM that cannot grow again must not stay smaller than it was without the agent.
        let caps = &self.vm_settings().changes;
        let last = learned.state(vm.id, resource).capped(caps, 2, self.now);
        let last = last.filter(|_| has_budget && !answer.under_pressure);
        let configured_size = method
            .method
            .size_at_start(&vm.configured_options)
            .min(range.top);
        let least = last
            .as_ref()
            .map_or(to, |_| method.valid_sizes.stop_at_most(configured_size));

        // A VM below its minimum does not wait for the cooldown.
        let enters = range.out_of_range_reason(method, &self.current);
        let at_once = is_under_pressure || enters.is_some() || answer.reason == Reason::JustStarted;
        let grown = self.grow(vm, method, to.max(least), at_once, learned)?;
        let why = enters.unwrap_or(answer.reason);
        let reason = match last {
            Some(ReachedCap { per, .. }) if grown > to => Reason::LastChange {
                why: Box::new(why),
                per,
            },
            _ => range.with_growth_limit(method, wanted, why),
        };
        Ok((grown, reason))
    }

    /// The reason why the VM's budget forbids a scale-up; `None` if it is not used up, or if the sums are unknown.
    pub(super) fn used_up_budget(&self, vm: &VmView, resource: Resource) -> Option<Reason> {
        let budgets = &self.vm_settings().budget;
        let budget = match resource {
            Resource::Cpu => budgets.cpu,
            Resource::Memory => budgets.memory,
        };
        budget.used_up(self.snapshot.spent.get(&vm.id)?, resource, self.now)
    }

    /// Limits a scale-up to `to` by the obstacles of this moment.
    pub(super) fn grow(
        &self,
        vm: &VmView,
        method: &UsableMethod,
        to: Size,
        at_once: bool,
        learned: &Learned,
    ) -> Result<Size, Reason> {
        let to = match &method.no_grow {
            None => to,
            Some(Reason::Booting) if method.grows_to(method.configured_size(vm)) => {
                to.min(method.configured_size(vm))
            }
            Some(reason) => return Err(reason.clone()),
        };
        let to = if method.method == live::memory_method(vm) {
            self.limit_live_growth(vm, method, to, at_once, learned)?
        } else {
            self.check_obstacles(vm, method, true, learned)?;
            // The cooldown prevents flapping. It does not apply to a VM that is under pressure.
            if !at_once {
                self.check_cooldown(vm, method, true, self.vm_settings().cooldown.up, learned)?;
            }
            to
        };
        let has = method.allocation;
        let to = self.limit_to_failover_fit(vm, method, to)?;
        let to = limit_to_numa_nodes(vm, method, to)?;
        let most = method.valid_sizes.stop_at_most(has + method.grow_at_most);
        Ok(to.min(most.max(method.valid_sizes.stop_at_least(has + method.grain()))))
    }

    /// Limits a scale-up to `to` that needs no command. If something forbids a size above the configured one, the guest still gets its
    /// reclaimed memory back.
    fn limit_live_growth(
        &self,
        vm: &VmView,
        method: &UsableMethod,
        to: Size,
        at_once: bool,
        learned: &Learned,
    ) -> Result<Size, Reason> {
        let state = learned.state(vm.id, Resource::Memory);
        let above_configured = || {
            live::check_growth(vm, self.snapshot)?;
            self.check_backoff(vm, method, true, learned)?;
            if at_once {
                return Ok(());
            }
            // The cooldown prevents flapping, but the scale-ups of one rise follow each other at once.
            let rises = state.rise.lead() >= method.grain();
            let cooldown = if rises {
                Duration::ZERO
            } else {
                self.vm_settings().cooldown.up
            };
            self.check_cooldown(vm, method, true, cooldown, learned)
        };
        let configured = live::known_configured_size(vm, method, self.snapshot)
            .filter(|size| method.grows_to(*size));
        let to = match configured {
            Some(size) if to <= size => to,
            Some(size) => above_configured().map_or(size, |()| to),
            None => above_configured().map(|()| to)?,
        };
        live::check_raise(vm, method, (to, at_once), state, self.snapshot, self.now)?;
        Ok(to)
    }

    /// Checks the cooldown and the caps on changes.
    fn check_cooldown(
        &self,
        vm: &VmView,
        method: &UsableMethod,
        grows: bool,
        cooldown: Duration,
        learned: &Learned,
    ) -> Result<(), Reason> {
        let state = learned.state(vm.id, method.method.resource());
        if let Some(until) = state.cooldown_end(cooldown, self.now) {
            return Err(Reason::CoolingDown { until });
        }
        // The capacity on the node or a second method can have kept the last allowed scale-up below the original size.
        if grows && method.grows_to(method.method.size_at_start(&vm.configured_options)) {
            return Ok(());
        }
        // A shrink must leave one change for a scale-up, so that a cap never keeps a VM small.
        let wanted = if grows { 1 } else { 2 };
        match state.capped(&self.vm_settings().changes, wanted, self.now) {
            Some(ReachedCap { most, per, until }) => {
                Err(Reason::ChangeCapReached { most, per, until })
            }
            None => Ok(()),
        }
    }

    /// Limits a scale-up to `to` beyond the configured size, so that another node can still run the VM.
    fn limit_to_failover_fit(
        &self,
        vm: &VmView,
        method: &UsableMethod,
        to: Size,
    ) -> Result<Size, Reason> {
        let resource = method.method.resource();
        let others = &self.snapshot.cluster.others;
        let owed = to.min(method.configured_size(vm));
        let LargestFit { most, node } =
            match failover_fit::failover_limit(vm, resource, others, self.host) {
                Ok(Some(fit)) => fit,
                Ok(None) => return Ok(to),
                Err(_) if method.grows_to(owed) => return Ok(owed),
                Err(unknown) => return Err(unknown),
            };
        let to = to.min(method.valid_sizes.stop_at_most(most)).max(owed);
        if !method.grows_to(to) {
            return Err(Reason::NoFailoverFit {
                most: method.amount(most),
                node: node.name.clone(),
            });
        }
        Ok(to)
    }

    /// Checks for a running change, a blocked VM, and a back-off of the method for a scale-up (`grows`) or a shrink.
    pub(super) fn check_obstacles(
        &self,
        vm: &VmView,
        method: &UsableMethod,
        grows: bool,
        learned: &Learned,
    ) -> Result<(), Reason> {
        if !vm.running_changes.is_empty() {
            return Err(Reason::InProgress);
        }
        if let Some(reason) = gates::blocked(vm, self.snapshot) {
            return Err(reason);
        }
        self.check_backoff(vm, method, grows, learned)
    }

    /// Checks for a back-off of the method for a scale-up (`grows`) or a shrink.
    pub(super) fn check_backoff(
        &self,
        vm: &VmView,
        method: &UsableMethod,
        grows: bool,
        learned: &Learned,
    ) -> Result<(), Reason> {
        match learned.backs_off_until(vm.id, method.method, grows, self.now) {
            Some(until) => Err(Reason::BackingOff {
                method: method.method,
                until,
            }),
            None => Ok(()),
        }
    }

    /// Limits a shrink to `to` by the step size and, for memory, by the current need of the guest.
    pub(super) fn shrink(
        &self,
        vm: &VmView,
        method: &UsableMethod,
        to: Size,
        cooldown: Duration,
        watch_end: Option<Moment>,
        learned: &Learned,
    ) -> Result<Size, Reason> {
        let resource = method.method.resource();

        self.check_holds(vm, method, cooldown, watch_end, learned)?;

        let least = method.allocation - method.shrink_at_most;
        let mut to = to.max(method.valid_sizes.stop_at_least(least));
        if resource == Resource::Memory {
            let floor = self.memory_floor(vm)?;
            to = to.max(method.valid_sizes.stop_at_least(floor.into()));
            if !method.shrinks_to(to) {
                return Err(Reason::KeepsMargin { floor });
            }
        }
        Ok(to)
    }

    /// Checks the holds and the waiting times that forbid a shrink entirely.
    pub(super) fn check_holds(
        &self,
        vm: &VmView,
        method: &UsableMethod,
        cooldown: Duration,
        watch_end: Option<Moment>,
        learned: &Learned,
    ) -> Result<(), Reason> {
        let resource = method.method.resource();
        let forbids = |hold: ManualEditHold| hold.forbids(false);
        if let Some(hold) = learned.manual_edit_hold(vm.id, resource, self.now, forbids) {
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
        // Programs count the vCPUs once, when they start.
        if method.method == Method::Vcpus && vm.cpu.is_booting {
            return Err(Reason::Booting);
        }
        self.check_cooldown(vm, method, false, cooldown, learned)
    }

    /// The least memory that a shrink leaves to the guest. An error says why memory must not be taken.
    pub(super) fn memory_floor(&self, vm: &VmView) -> Result<Mib, Reason> {
        let need = gates::fresh_value(&vm.memory.need, self.now, self.oldest);
        let need = need.map_err(|why| Reason::Unmeasured { why })?;
        Ok(gates::memory_floor(vm, &need)?.max(watchdog::least_size(vm, need.need)))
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

/// The allocation of a method, if its position is at least a step below the size that the VM would have without the agent.
fn reduced_size(vm: &VmView, state: &MethodState) -> Option<Size> {
    let is_reduced = is_below(state, configured_position(vm, state));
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

/// The stop of the method for the wanted size. A VM above its maximum shrinks only as far as its need allows.
fn wanted_stop(vm: &VmView, method: &UsableMethod, range: &Range, answer: &PolicyAnswer) -> Size {
    let has = method.allocation;
    let to = match answer.reason {
        // The sizes in the question to a program include the overhead of the method, and so does its answer.
        Reason::AskedByProgram { .. } => method
            .valid_sizes
            .stop_at_least(answer.wanted)
            .clamp(range.bottom, range.top),
        _ => range.stop_for(method, answer.wanted),
    };
    if to >= has {
        return to;
    }
    let need = measure::current_usage(vm, method.method).max(answer.need);
    to.max(method.valid_sizes.stop_at_least(need).min(has))
}

/// The reason for a VM that keeps its size although the policy wants a slightly different one, or the range allows no more.
fn reason_to_keep(
    vm: &VmView,
    method: &UsableMethod,
    range: &Range,
    answer: PolicyAnswer,
) -> Reason {
    match (range.reason_to_stay(method, answer.wanted), answer.reason) {
        // These reasons explain the size, so they are kept.
        (
            Reason::Fits,
            reason @ (Reason::PeakAhead { .. }
            | Reason::AskedByProgram { .. }
            | Reason::GrowthDelayed { .. }
            | Reason::Hinted { .. }
            | Reason::KeepsCache { .. }
            | Reason::NoMemoryForCache
            | Reason::InPlaceOfProgram { .. }),
        ) => reason,
        (Reason::Fits, _) => measure::one_busy_thread(vm, method)
            .or_else(|| measure::unconfirmed_need(vm, method))
            .unwrap_or(Reason::Fits),
        (reason, _) => reason,
    }
}

/// Limits a scale-up to `to` by the free memory of the NUMA nodes to which the VM is bound.
fn limit_to_numa_nodes(vm: &VmView, method: &UsableMethod, to: Size) -> Result<Size, Reason> {
    let free = match &vm.memory.bound_free {
        Some(free) if method.method.resource() == Resource::Memory => free,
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
        method
            .valid_sizes
            .stop_at_most(method.allocation + Size::from(free)),
    );
    if !method.grows_to(to) {
        return Err(Reason::MemoryNodesFull {
            free: Amount::Memory(free),
        });
    }
    Ok(to)
}
