//! Checks the size that a policy wants against limits, holds and cool-downs.

use std::time::Duration;

use vm_autoscale_model::{Amount, Mib, Missing, Reading, Reason, Resource, Size, VmView};

use super::answer::PolicyAnswer;
use super::engine::Evaluation;
use super::failover_fit::{self, LargestFit};
use super::gates::{self, LOW_READINGS};
use super::learned::{HandHold, Learned, ReachedCap};
use super::levers::UsableLever;
use super::range::Range;
use super::usage;

/// The stop of the lever for the wanted size. A VM above its maximum shrinks only as far as its need allows.
pub(super) fn wanted_stop(
    vm: &VmView,
    lever: &UsableLever,
    range: &Range,
    answer: &PolicyAnswer,
) -> Size {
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

impl Evaluation<'_> {
    /// Evaluates a change to the stop `to`. Returns the target and its reason, or the reason for no change.
    pub(super) fn evaluate_change(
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
        let to = self.shrink(vm, lever, to, self.vm_settings().cooldown.down, learned)?;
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
    fn grow(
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
        self.check_obstacles(vm, lever, true, learned)?;
        // The cool-down prevents flapping. It does not apply to a VM that is short.
        if !at_once {
            self.check_cooldown(vm, lever, true, self.vm_settings().cooldown.up, learned)?;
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

    /// Limits a growth to `to`, so that another node can still run the VM.
    pub(super) fn limit_to_failover_fit(
        &self,
        vm: &VmView,
        lever: &UsableLever,
        to: Size,
    ) -> Result<Size, Reason> {
        let resource = lever.lever.resource();
        let others = &self.snapshot.cluster.others;
        let Some(LargestFit { most, node }) =
            failover_fit::failover_limit(vm, resource, others, self.host)?
        else {
            return Ok(to);
        };
        let to = to.min(lever.stops.stop_at_most(most));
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
        learned: &Learned,
    ) -> Result<Size, Reason> {
        let resource = lever.lever.resource();

        // Holds and waiting times forbid the shrink entirely.
        let forbids = |hold: HandHold| hold.forbids(false);
        if let Some(hold) = learned.hand_hold(vm.id, resource, self.now, forbids) {
            return Err(hold.reason(resource));
        }
        if let (Resource::Memory, Some(until)) =
            (resource, learned.keep_memory_until(vm.id, self.now))
        {
            return Err(Reason::MemoryInUse { until });
        }
        if let Some(until) = self.watch_end(vm, resource, learned) {
            return Err(Reason::Watching { until });
        }
        self.check_cooldown(vm, lever, false, cooldown, learned)?;

        // The shrink is allowed: limit its size.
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

    /// The least memory that a shrink leaves to the guest. An error says why memory must not be taken.
    pub(super) fn memory_floor(&self, vm: &VmView) -> Result<Mib, Reason> {
        let need = gates::fresh_value(&vm.memory.need, self.now, self.oldest);
        gates::memory_floor(&need.map_err(|why| Reason::Unmeasured { why })?)
    }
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
