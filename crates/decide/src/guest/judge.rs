//! Permits a change of one method, limits it, or names the reason against it: holds, cooldowns, budgets, back-offs and what a failover
//! can take. [`super::allowance`] asks this about the size that a guest needs, and [`super::adjustment`] about the moves of the node.

use std::time::Duration;

use vm_autoscale_model::{
    Amount, Cores, CpuMethod, Limits, Method, MethodState, Mib, Missing, Moment, Reading, Reason,
    Resource, Size, VmView,
};

use super::failover_fit::{self, LargestFit};
use super::measure::{self, WITHOUT_CPU_METHOD};
use super::methods::UsableMethod;
use super::need::Need;
use super::opted_out::{configured_position, is_below};
use super::range::Range;
use super::{Evaluation, live, watchdog};
use crate::gates::{self};
use crate::learned::{Learned, ManualEditHold, ReachedCap};
use crate::tuning::TUNING;

impl Evaluation<'_> {
    /// Whether the agent has left `resource` below its configured size, and the guest needs more or cannot be measured.
    pub(super) fn misses_own_size(&self, vm: &VmView, resource: Resource) -> bool {
        let is_under_pressure = |method, has| {
            measure::measure(vm, method, self.now, self.oldest, None).map_or(true, |usage| {
                Size::from(usage.least) > has
                    || measure::ends_shortage(vm, &usage, method, has).is_some()
            })
        };
        vm.set_by_agent
            .iter()
            .filter_map(|method| vm.method(*method))
            .filter(|state| state.method.resource() == resource)
            .any(|state| {
                reduced_size(vm, state).is_some_and(|has| is_under_pressure(state.method, has))
            })
    }

    /// The reason for a VM without a method for CPU that uses all the cores that it may have.
    pub(super) fn saturated_without_method(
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

    /// Evaluates a change to the stop `to`. Returns the target and its reason, or the reason for no change.
    pub(super) fn evaluate_change(
        &self,
        vm: &VmView,
        method: &UsableMethod,
        range: &Range,
        to: Size,
        need: &Need,
        learned: &Learned,
    ) -> Result<(Size, Reason), Reason> {
        let resource = method.method.resource();
        if method.grows_to(to) {
            return self.evaluate_growth(vm, method, range, to, need, learned);
        }
        if !method.shrinks_to(to) {
            // The need can keep a VM above its maximum.
            let wanted = if to > range.top { to } else { need.wanted.size };
            return Err(reason_to_keep(vm, method, range, wanted, &need.wanted.reason));
        }

        // The rest evaluates a shrink.
        if let Some(reason) = &method.no_shrink {
            return Err(match (reason, learned.keep_memory_until(vm.id, self.now)) {
                // After a shrink that was undone, the container keeps its memory for longer.
                (Reason::MemoryInUse { until }, Some(kept)) => {
                    Reason::MemoryInUse { until: kept.max(*until) }
                }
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
        if rises || low.after(Some(need.read)).readings < TUNING.low_readings {
            return Err(Reason::FirstLowReading);
        }
        let cooldown = self.vm_settings().cooldown.down;
        // The guest has done without a surplus until recently, so it is not watched first.
        let to = match need.wanted.reason {
            Reason::UnusedAfterRise => {
                let cooldown = cooldown.min(TUNING.between_steps);
                self.shrink(vm, &method.in_one_step(), to, cooldown, None, learned)?
            }
            // After each step, a database that still uses the cache has the time to show that.
            Reason::UnusedCache { .. } => {
                self.shrink(vm, method, to, cooldown.min(TUNING.cache_refill), None, learned)?
            }
            _ => {
                let watch_end = self.watch_end(vm, resource, learned);
                self.shrink(vm, method, to, cooldown, watch_end, learned)?
            }
        };
        let reason = range.out_of_range_reason(method, &self.current);
        Ok((to, reason.unwrap_or_else(|| need.wanted.reason.clone())))
    }

    /// Evaluates a scale-up to `to`: a value that an admin set by hand, the VM's budget, and the obstacles of this moment.
    fn evaluate_growth(
        &self,
        vm: &VmView,
        method: &UsableMethod,
        range: &Range,
        to: Size,
        need: &Need,
        learned: &Learned,
    ) -> Result<(Size, Reason), Reason> {
        let resource = method.method.resource();
        let is_under_pressure = need.under_pressure || need.follows_kill();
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
        let (to, wanted) = match used_up {
            Some(reason) if !is_critical => {
                if !method.grows_to(range.bottom) {
                    return Err(reason);
                }
                (range.bottom, range.bottom)
            }
            _ => (to, need.wanted.size),
        };
        // A VM that cannot grow again must not stay smaller than it was without the agent.
        let last = if has_budget && !need.under_pressure {
            let caps = &self.vm_settings().changes;
            learned.state(vm.id, resource).capped(caps, 2, self.now)
        } else {
            None
        };
        let least = if last.is_some() {
            let configured_size = method.method.size_at_start(&vm.configured_options);
            method.valid_sizes.stop_at_most(configured_size.min(range.top))
        } else {
            to
        };

        // A VM below its minimum does not wait for the cooldown.
        let enters = range.out_of_range_reason(method, &self.current);
        let at_once =
            is_under_pressure || enters.is_some() || need.wanted.reason == Reason::JustStarted;
        let grown = self.grow(vm, method, to.max(least), at_once, learned)?;
        let why = enters.unwrap_or_else(|| need.wanted.reason.clone());
        let reason = match last {
            Some(ReachedCap { per, .. }) if grown > to => {
                Reason::LastChange { why: Box::new(why), per }
            }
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
            let cooldown = if rises { Duration::ZERO } else { self.vm_settings().cooldown.up };
            self.check_cooldown(vm, method, true, cooldown, learned)
        };
        let configured = live::known_configured_size(vm, method, self.snapshot)
            .filter(|size| method.grows_to(*size));
        let to = match configured {
            Some(size) if to <= size => to,
            Some(size) => above_configured().map_or(size, |()| to),
            None => above_configured().map(|()| to)?,
        };
        // Also during a pause, a guest gets back what the agent has taken, and what it needs of the memory that pvestatd has taken.
        // `check_growth` forbids more than its configured size.
        let is_squeezed = vm.memory.auto_ballooning().can_lower()
            && (at_once || live::is_running_out(vm, method, state));
        if !state.balloon.is_agents(vm) && !is_squeezed {
            live::check_pause(self.snapshot)?;
        }
        live::check_raise(vm, method, (to, at_once), state, self.now)?;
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
            Some(until) => Err(Reason::BackingOff { method: method.method, until }),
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
        if let Resource::Memory = resource
            && let Some(until) = learned.keep_memory_until(vm.id, self.now)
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
    /// `watch_first` applies to a newly managed VM, and again after each start, then for at most [`start_lasts`](crate::tuning::Tuning::start_lasts).
    pub(super) fn watch_end(
        &self,
        vm: &VmView,
        resource: Resource,
        learned: &Learned,
    ) -> Option<Moment> {
        let first = self.vm_settings().watch_first;
        let after_start = vm
            .uptime
            .get()
            .map(|uptime| self.now - uptime + first.min(TUNING.start_lasts))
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

/// The reason for a VM that keeps its size although the policy wants a slightly different one, or the range allows no more.
fn reason_to_keep(
    vm: &VmView,
    method: &UsableMethod,
    range: &Range,
    wanted: Size,
    why: &Reason,
) -> Reason {
    match (range.reason_to_stay(method, wanted), why) {
        // These reasons explain the size, so they are kept.
        (
            Reason::Fits,
            Reason::PeakAhead { .. }
            | Reason::AskedByProgram { .. }
            | Reason::GrowthDelayed { .. }
            | Reason::Hinted { .. }
            | Reason::KeepsCache { .. }
            | Reason::NoMemoryForCache
            | Reason::InPlaceOfProgram { .. },
        ) => why.clone(),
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
    let to = to.min(method.valid_sizes.stop_at_most(method.allocation + Size::from(free)));
    if !method.grows_to(to) {
        return Err(Reason::MemoryNodesFull { free: Amount::Memory(free) });
    }
    Ok(to)
}
