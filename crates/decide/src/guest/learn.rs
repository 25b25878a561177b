//! Before the stages of a decision: adds the measurements of a tick to the learned state, and runs the policy.

use std::time::Duration;

use vm_autoscale_model::{
    CpuMethod, HeldByHand, MemoryMethod, Method, MethodObstacle, Missing, Moment, PolicyKind,
    ProgramQuestion, Reason, Resource, Selection, Settings, Size, SizeOption, Snapshot, VmSettings,
    VmView,
};

use super::live::memory_method;
use super::methods::{self, Methods, UsableMethod, usable_method};
use super::page_cache::record_cache_misses;
use super::range::{Range, as_configured};
use super::{Evaluation, measure, watchdog};
use crate::gates;
use crate::learned::{Learned, ResourceLearned, has_ceiling};
use crate::policy::{Observation, Policy, Want, program};
use crate::usage::Usage;

/// The result of this step for a resource that has a method.
pub(super) struct Findings {
    pub(super) methods: Methods,
    /// An error says which reading is missing.
    pub(super) answer: Result<PolicyAnswer, Missing>,
}

/// The measurements of one resource, and the size that the policy wants for them.
pub(super) struct PolicyAnswer {
    /// The usage as the policy saw it: an OOM kill counts as a shortage.
    pub(super) usage: Usage,
    /// Whether a shortage was measured. Only such a shortage is urgent when the node has little capacity.
    pub(super) under_pressure: bool,
    /// Whether these measurements show an OOM kill.
    pub(super) was_killed: bool,
    /// The widest range of all schedule windows.
    pub(super) range: Range,
    pub(super) want: Want,
    /// The size that the guest keeps while other VMs have idle memory. After that, [`Want::enough`] applies.
    pub(super) peak_size: Size,
    /// The next question to the VM's policy program.
    pub(super) question: Option<ProgramQuestion>,
}

/// Holds the methods that an admin moved by hand. Returns each edit once, when its value has settled.
pub(crate) fn hold_methods_moved_by_hand(
    snapshot: &Snapshot,
    learned: &mut Learned,
    settings: &Settings,
    now: Moment,
) -> Vec<HeldByHand> {
    let mut settled = Vec::new();
    for change in &snapshot.cluster.by_hand {
        let Some(vm) = snapshot.vms.get(&change.vm) else {
            continue;
        };
        if let Selection::Managed(own) = settings.selection(&vm.candidate()) {
            let mut hold = own.scheduled_at(now, &settings.zone).settings.hand_hold;
            // The admin's `balloon` is only the minimum of auto-ballooning, but the agent's `shares: 0` makes Proxmox VE apply it at once.
            let is_minimum = change.option == SizeOption::Balloon
                && vm.memory.balloon.shares == Some(0)
                && vm.configured_options.shares != Some(0);
            // A hold would keep the guest below its configured size, although nobody chose the smaller value.
            let is_unmeant = (change.was_agents || is_minimum)
                && SizeOption::rank(change.to) < SizeOption::rank(change.from);
            // Auto-ballooning is no size, and a hold would keep the agent from using the device.
            let ends_plugs = change.option.method_of(vm.kind()) == Method::Balloon
                && vm.memory.virtio_mem.is_some()
                && !has_ceiling(vm);
            if is_unmeant || ends_plugs {
                hold = Duration::ZERO;
            } else {
                learned.hold(vm, change, hold, now);
            }
            let change = *change;
            settled.extend(change.settled.then_some(HeldByHand { change, hold }));
        }
    }
    settled
}

impl Evaluation<'_> {
    /// Adds the measurements of one resource to `learned`. An error says why the resource has no method.
    pub(super) fn learn(
        &self,
        vm: &VmView,
        resource: Resource,
        learned: &mut Learned,
    ) -> Result<Findings, Reason> {
        if let Some(reason) = gates::unmanageable(vm, resource, self.snapshot) {
            return Err(reason);
        }
        learned.track_identity(vm);
        // The balloon of a rebooting guest is no method until its driver runs, but its state must see that it is empty.
        let size = if vm.memory.balloon.device && vm.container.is_none() {
            vm.memory.allocated().get()
        } else {
            vm.memory.total.get()
        };
        let balloon = &mut learned.state_mut(vm.id, resource).balloon;
        let mut to_target = Size::ZERO;
        if let Resource::Memory = resource
            && let Some(size) = size
        {
            balloon.record_size(vm, size, self.now);
            to_target = balloon.distance_to_target(vm, self.now);
        }
        if resource == Resource::Memory {
            let state = learned.state_mut(vm.id, resource);
            state.boots.record_reading(vm, to_target != Size::ZERO, self.now);
            state.virtio_mem.record_reading(vm, self.now);
        }
        let methods = self.methods(vm, resource, learned)?;
        let methods = methods.with_moving_balloon(to_target);
        if let Some(uptime) = vm.uptime.get() {
            learned.forget_failures_before(vm.id, self.now - uptime);
        }
        if let Some(Reason::MemoryInUse { until }) = &methods.first().no_shrink {
            learned.keep_memory(vm.id, *until);
        }
        let state = learned.state_mut(vm.id, resource);
        if resource == Resource::Cpu {
            state.offline_vcpus.record_reading(vm, self.now);
        }
        let answer = self.record_usage(vm, &methods, state);
        Ok(Findings { methods, answer })
    }

    /// The methods that can be moved now. An error says why there are none.
    fn methods(
        &self,
        vm: &VmView,
        resource: Resource,
        learned: &Learned,
    ) -> Result<Methods, Reason> {
        let methods = methods::usable(resource, vm, self.vm_settings(), self.now, self.oldest);
        let is_only_limit = matches!(methods, Err(Reason::Unlimited));
        let methods = match self.previous_method(vm, resource, is_only_limit, learned) {
            Some(previous) => Methods::with_previous(previous, methods.ok()),
            None => methods?,
        };
        let methods = if self.has_opted_out { methods.without_shrinks() } else { methods };
        let has_failed = learned.state(vm.id, resource).virtio_mem.has_failed(self.now);
        let may_plug = !has_failed
            && !self.snapshot.host.demand.are_saves_unguarded
            && self.vm_settings().uses(Method::VirtioMem, &vm.configured_options);
        let methods = if may_plug { methods } else { methods.without_plugs(vm) };
        Ok(methods.within_total_memory(|method| self.limits(vm, method).memory_max))
    }

    /// Gives the usage to the policy, and to the rules for kills, for rises and for the page cache.
    fn record_usage(
        &self,
        vm: &VmView,
        methods: &Methods,
        state: &mut ResourceLearned,
    ) -> Result<PolicyAnswer, Missing> {
        let method = methods.first();
        let resource = method.method.resource();
        let widest = as_configured(self.widest, self.vm_settings(), vm, method);
        let range = Range::within_limits(&widest, method, methods.reach());
        let mut usage = measure::measure(vm, method.method, self.now, self.oldest, Some(state))?;
        // The usage of a VM also drops when the VM gets a new QEMU process. After an interruption, a drop need not be sudden.
        let started = vm.uptime.get().map(|uptime| self.now - uptime);
        let last_measured = state.last_measured();
        let is_interrupted =
            started.max(Some(self.now - self.longest_interruption)) > last_measured;
        if is_interrupted && let Some(kills) = &mut state.kills {
            kills.forget_usage();
        }
        state.watch(self.now, self.longest_interruption);
        let mut under_pressure = usage.under_pressure;
        let mut was_killed = false;
        if resource == Resource::Memory {
            usage.least = usage.least.max(watchdog::least_size(vm, usage.need().to_mib()));
            state.rise.record(usage.need(), usage.read);
            state.recent_need.record(vm, usage.need().to_mib(), self.now);
            let kills = state.kills.get_or_insert_default();
            kills.ignore_outdated_pressure_events(&mut usage, method.allocation);
            usage.under_pressure |= state.balloon.confirm_deflation(&usage, self.now);
            under_pressure = usage.under_pressure;
            was_killed = kills.record(self.now, &usage, &state.rise, method.allocation, range.top);
            // Otherwise the growth of another guest, or an unmanaged VM that pvestatd shrinks, would pay for this idle memory.
            let is_wanted = self.has_range && self.node.has_growth && self.node.has_waiting_need
                || self.displaces_unmanaged(vm, method);
            let configured = method.configured_size(vm);
            kills.follow_idle_guest(self.now, &usage, method.allocation, configured, is_wanted);
            usage.under_pressure |= was_killed;
            if was_killed {
                state.lead = None;
            }
            self.record_lead(vm, method, &usage, state);
            record_cache_misses(vm, state, self.now);
            self.record_cache_growth(vm, method, &usage, state);
        }
        let (want, peak_size, question) = self.run_policy(vm, methods, &range, &usage, state);
        if resource == Resource::Cpu {
            self.record_load_memory(vm, method, &want, state);
        }
        Ok(PolicyAnswer { usage, under_pressure, was_killed, range, want, peak_size, question })
    }

    /// Gives the measurements to the policy of the VM. Returns its answer, [`PolicyAnswer::peak_size`], and the next question
    /// to the policy program if the VM has one.
    fn run_policy(
        &self,
        vm: &VmView,
        methods: &Methods,
        range: &Range,
        usage: &Usage,
        state: &mut ResourceLearned,
    ) -> (Want, Size, Option<ProgramQuestion>) {
        let method = methods.first();
        let resource = method.method.resource();
        let observation = Observation {
            kind: vm.kind(),
            configured_memory: vm.configured_options.most_memory(),
            now: self.now,
            second_of_week: self.second_of_week,
            longest_interruption: self.longest_interruption,
            resource,
            usage: &usage.samples,
            allocation: method.allocation,
            under_pressure: usage.under_pressure,
            waiting: usage.waiting,
            more_can_wait: usage.more_can_wait,
            throttled: usage.throttled,
            min: range.bottom,
            max: range.top,
            grain: method.finest_step(),
            step_down: method.least_step_down(),
            overhead: method.overhead(),
            has_lead: methods.method_for_growth().method == memory_method(vm),
            settings: self.rule(resource),
        };

        // A built-in policy runs even for a VM with a policy program: its answer is the fallback.
        let policy = state.policy(self.vm_settings().policy);
        let mut want = policy.want(&observation);
        let mut peak_size = want.enough;
        // With `predict`, the policy's size includes the expected peak.
        let predicts = observation.settings.predict;
        if let Some(size) = policy.memory_for_peak(&observation) {
            if !self.shrinks_always(resource) {
                peak_size = size;
            }
            if !predicts && self.vm_settings().policy != PolicyKind::Command {
                want.enough = want.enough.min(size);
            }
        }
        if let Some(most) = self.size_by_pvestatd(vm, usage.least)
            && resource == Resource::Memory
        {
            peak_size = peak_size.min(most);
            want.enough = want.enough.min(most);
        }
        if self.vm_settings().policy != PolicyKind::Command {
            return (want, peak_size, None);
        }

        // The program decides within the limits of this moment, not within the widest ones.
        let range = Range::within_limits(&self.limits(vm, method), method, methods.reach());
        let limits = (range.bottom, range.top);
        let question = program::question(vm, self.vm_settings(), &observation, limits);
        let answer = vm.answers.get(&resource);
        let want = program::answered(answer, &observation, self.oldest, want);
        let peak_size = want.enough;
        (want, peak_size, Some(question))
    }

    /// A method that the settings no longer select, if it can grow now or `is_only_limit` of the guest. It never shrinks,
    /// and its reach is the configured limit. Otherwise a limit that the agent had lowered would keep the guest small
    /// after the admin selects another method.
    fn previous_method(
        &self,
        vm: &VmView,
        resource: Resource,
        is_only_limit: bool,
        learned: &Learned,
    ) -> Option<UsableMethod> {
        let can_grow = |method: &UsableMethod| {
            let range = Range::within_limits(&self.limits(vm, method), method, method.reach);
            method.no_grow.is_none()
                && method.grows_to(range.top)
                && learned.backs_off_until(vm.id, method.method, true, self.now).is_none()
        };
        let is_lowered = |method: &UsableMethod| {
            method.grows_to(method.method.configured_limit(&vm.configured_options))
        };
        let methods = vm.set_by_agent.iter().copied();
        methods
            .filter(|method| {
                method.resource() == resource && is_left_behind(*method, vm, self.vm_settings())
            })
            .filter_map(|method| usable_method(vm, method, self.now, self.oldest).ok())
            .map(|method| UsableMethod {
                reach: method.reach_within(method.method.configured_limit(&vm.configured_options)),
                no_shrink: Some(MethodObstacle::PreviousMethod.into()),
                ..method
            })
            .filter(|method| can_grow(method) || (is_only_limit && is_lowered(method)))
            .min_by_key(|method| !can_grow(method))
    }
}

/// Whether neither the method in `settings` nor Proxmox VE moves `method`. False for `off`, which forbids all changes.
fn is_left_behind(method: Method, vm: &VmView, settings: &VmSettings) -> bool {
    let cpu = settings.cpu.method;
    let memory = settings.memory.method;
    match method {
        Method::Vcpus => cpu == CpuMethod::Cpulimit,
        Method::Cores => matches!(cpu, CpuMethod::Cpulimit | CpuMethod::Auto),
        Method::Cpulimit | Method::ContainerCpuLimit => {
            cpu == CpuMethod::Vcpus
                || (cpu == CpuMethod::Auto && vm.configured_options.cpulimit.is_none())
        }
        Method::Balloon | Method::VirtioMem => {
            memory == MemoryMethod::Dimm && !vm.memory.auto_ballooning().can_lower()
        }
        Method::Dimm => matches!(memory, MemoryMethod::Balloon | MemoryMethod::VirtioMem),
        Method::Limit => false,
    }
}
