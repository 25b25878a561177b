//! Chooses the method that moves a resource of a VM now, by the settings and the VM's capabilities.

use std::time::Duration;

use vm_autoscale_model::{
    Amount, Cores, CpuMethod, FixedBy, GuestKind, MemoryMethod, Method, MethodObstacle,
    MethodState, Mib, Moment, QEMU_THREADS, Reading, Reason, Resource, Size, Stops, VmSettings,
    VmView,
};

use crate::gates::fresh_value;

/// The methods of one resource: `first` moves first; `beyond` continues at its end.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Methods {
    first: UsableMethod,
    beyond: Option<UsableMethod>,
}

/// A method that can be moved now. All sizes are known and recent.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct UsableMethod {
    pub(crate) method: Method,
    /// The size that the VM has now, as read back.
    pub(crate) allocation: Size,
    /// The position of the method for that size. DIMMs: all memory of the VM. Balloon: its size, including DIMMs
    /// that are not online. vCPUs: all plugged vCPUs.
    pub(crate) position: Size,
    /// See [`crate::learned::BalloonState::distance_to_target`]. Zero for other methods than the balloon.
    pub(crate) to_target: Size,
    /// The largest size that the running VM can have.
    pub(crate) reach: Size,
    /// The sizes at which the method can stop.
    pub(crate) valid_sizes: Stops,
    /// The largest single shrink.
    pub(crate) shrink_at_most: Size,
    /// The largest single scale-up.
    pub(crate) grow_at_most: Size,
    pub(crate) no_grow: Option<Reason>,
    pub(crate) no_shrink: Option<Reason>,
}

/// A change of this part of a step already counts as a whole step, because of rounding errors.
const NEARLY_A_STEP: f64 = 0.999;

impl UsableMethod {
    pub(crate) fn amount(&self, size: Size) -> Amount {
        self.method.resource().amount(size)
    }

    /// The allocation from which a scale-up starts.
    pub(crate) fn target(&self) -> Size {
        self.allocation + self.to_target
    }

    /// The method once its balloon has reached the target.
    pub(crate) fn at_target(&self) -> Self {
        Self {
            allocation: self.target(),
            position: self.position + self.to_target,
            to_target: Size::ZERO,
            ..self.clone()
        }
    }

    /// The method for a shrink of any size in one change, if it is a balloon. That is stopped on its way if the guest needs the memory.
    pub(crate) fn in_one_step(&self) -> Self {
        let mut method = self.clone();
        if self.method.moves_balloon() {
            method.shrink_at_most = Size::INFINITE;
        }
        method
    }

    /// Whether a change to `size` would be a scale-up by at least one step.
    pub(crate) fn grows_to(&self, size: Size) -> bool {
        size >= self.allocation + self.grain() * NEARLY_A_STEP
    }

    /// Whether a change to `size` would be a shrink by at least one step.
    pub(crate) fn shrinks_to(&self, size: Size) -> bool {
        size <= self.allocation - self.least_step_down() * NEARLY_A_STEP
    }

    /// The smallest stop of the method that gives the guest `size`. The present allocation is not rounded.
    pub(crate) fn stop_for(&self, size: Size) -> Size {
        let is_new = (size - self.allocation).0.abs() > 1e-6;
        self.valid_sizes.stop_at_least(if is_new { size + self.overhead() } else { size })
    }

    /// The part of the allocation that is not for the guest.
    pub(crate) fn overhead(&self) -> Size {
        match self.method {
            Method::Cpulimit => QEMU_THREADS.into(),
            _ => Size::ZERO,
        }
    }

    /// The size of the next step up.
    pub(crate) fn grain(&self) -> Size {
        self.valid_sizes.step_up(self.allocation)
    }

    /// The smallest step of the method at any size. Policies compare sizes by this step.
    pub(crate) fn finest_step(&self) -> Size {
        self.valid_sizes.finest_step()
    }

    /// The size of the next step down.
    pub(crate) fn least_step_down(&self) -> Size {
        self.valid_sizes.step_down(self.allocation)
    }

    /// The allocation after a scale-up of `extra`. Only DIMMs are rounded down to a stop.
    pub(crate) fn granted(&self, extra: Size) -> Size {
        match &self.valid_sizes {
            Stops::Every(_) | Stops::Around { .. } => self.allocation + extra,
            Stops::Skipping { .. } | Stops::At { .. } => {
                self.valid_sizes.stop_at_most(self.allocation + extra).max(self.allocation)
            }
        }
    }

    /// The reach, if the position of the method must not exceed `most`.
    pub(crate) fn reach_within(&self, most: Size) -> Size {
        let unusable = self.position_for(self.allocation) - self.allocation;
        self.reach.min(most - unusable)
    }

    /// The allocation that the guest can have without the agent, as a stop of the method.
    pub(crate) fn configured_size(&self, vm: &VmView) -> Size {
        let configured = &vm.configured_options;
        let mut size = self.reach_within(self.method.configured_limit(configured));
        if self.method.resource() == Resource::Memory {
            size = size.min(configured.most_memory().into());
        }
        self.valid_sizes.stop_at_least(size)
    }

    /// The position of the method that gives the VM `allocation`.
    pub(crate) fn position_for(&self, allocation: Size) -> Size {
        match self.method {
            Method::Balloon | Method::Dimm | Method::VirtioMem => {
                allocation + self.position - self.allocation
            }
            // Proxmox VE unplugs the last vCPUs first: those are the ones that the guest does not use.
            _ => allocation,
        }
    }
}

impl Methods {
    fn single_method(first: UsableMethod) -> Self {
        Self { first, beyond: None }
    }

    /// Combines a `previous` method with the `present` one. A CPU limit or a balloon moves first, as with `auto`.
    pub(crate) fn with_previous(previous: UsableMethod, present: Option<Self>) -> Self {
        let moves_first = previous.method.limits_cpu_time() || previous.method.moves_balloon();
        let (first, beyond) = match present.map(|present| present.first) {
            Some(present) if !moves_first => (present, Some(previous)),
            present => (previous, present),
        };
        Self { first, beyond }
    }

    /// The same methods, for a guest that may only grow.
    pub(crate) fn without_shrinks(mut self) -> Self {
        self.first.no_shrink = Some(MethodObstacle::PreviousMethod.into());
        self
    }

    /// The same methods, for a VM that must not get more from virtio-mem than it has.
    pub(crate) fn without_plugs(mut self, vm: &VmView) -> Self {
        if self.first.method == Method::VirtioMem {
            let most = self.first.allocation.max(vm.memory.configured.into());
            self.first.reach = self.first.reach.min(most);
        }
        self
    }

    /// The same methods with a balloon that has this `distance` to its target.
    pub(crate) fn with_moving_balloon(mut self, distance: Size) -> Self {
        if self.first.method.moves_balloon() {
            self.first.to_target = distance;
        }
        self
    }

    /// The method that moves first. Its allocation and steps apply to the resource.
    pub(crate) fn first(&self) -> &UsableMethod {
        &self.first
    }

    /// The largest size that all methods together reach.
    pub(crate) fn reach(&self) -> Size {
        let beyond = self.beyond.as_ref().map(|beyond| beyond.reach);
        beyond.map_or(self.first.reach, |beyond| beyond.max(self.first.reach))
    }

    /// Keeps all memory of a VM within `max` if the agent moves only the DIMMs. Proxmox VE or a release can give the
    /// guest the memory in the balloon at any time.
    pub(crate) fn within_total_memory(mut self, max: impl FnOnce(&UsableMethod) -> Mib) -> Self {
        let dimms = &mut self.first;
        if dimms.method.plugs_dimms() && dimms.position > dimms.allocation {
            let more = Size::from(max(dimms)) - dimms.position;
            dimms.grow_at_most = dimms.grow_at_most.min(more.max(Size::ZERO));
            if more < dimms.grain() {
                dimms.no_grow.get_or_insert(MethodObstacle::MemoryInBalloon.into());
            }
        }
        self
    }

    /// The method that moves the VM towards `size`.
    pub(crate) fn method_towards(&self, size: Size) -> &UsableMethod {
        if size > self.first.allocation { self.method_for_growth() } else { &self.first }
    }

    /// The method for the next scale-up.
    pub(crate) fn method_for_growth(&self) -> &UsableMethod {
        let at_its_end = self.first.allocation > self.first.reach - self.first.grain();
        match &self.beyond {
            Some(beyond) if at_its_end => beyond,
            _ => &self.first,
        }
    }
}

/// The methods for `resource`. An error says why there is none.
pub(crate) fn usable(
    resource: Resource,
    vm: &VmView,
    settings: &VmSettings,
    now: Moment,
    oldest: Duration,
) -> Result<Methods, Reason> {
    match (vm.kind(), resource) {
        (GuestKind::Qemu, Resource::Cpu) => cpu_methods(vm, settings, now, oldest),
        (GuestKind::Qemu, Resource::Memory) => memory_methods(vm, settings, now, oldest),
        (GuestKind::Lxc, resource) => {
            let method = container_method(resource, vm, settings)?;
            let usable = usable_method(vm, method, now, oldest)?;
            Ok(Methods::single_method(match method {
                Method::Cores => within_cpu_limit(usable, vm),
                _ => usable,
            }))
        }
    }
}

/// The method of a container for `resource`.
fn container_method(
    resource: Resource,
    vm: &VmView,
    settings: &VmSettings,
) -> Result<Method, Reason> {
    match resource {
        Resource::Cpu => match settings.cpu.method {
            CpuMethod::Off => Err(fixed(settings.why_off(Resource::Cpu))),
            CpuMethod::Vcpus => Ok(Method::Cores),
            CpuMethod::Cpulimit => Ok(Method::ContainerCpuLimit),
            CpuMethod::Auto if vm.configured_options.cpulimit.is_some() => {
                Ok(Method::ContainerCpuLimit)
            }
            // The agent sets no CPU limit where the admin set none.
            CpuMethod::Auto => Err(Reason::Unlimited),
        },
        Resource::Memory => match settings.memory.method {
            MemoryMethod::Off => Err(fixed(settings.why_off(Resource::Memory))),
            MemoryMethod::Auto => Ok(Method::Limit),
            MemoryMethod::Balloon | MemoryMethod::Dimm | MemoryMethod::VirtioMem => {
                Err(Reason::from(MethodObstacle::MethodOfVms))
            }
        },
    }
}

fn fixed(why: FixedBy) -> Reason {
    Reason::Fixed { why }
}

/// `method`, if the VM has it and it can move now. An unknown size is reported first, because it can be the cause of
/// the obstacle.
pub(crate) fn usable_method(
    vm: &VmView,
    method: Method,
    now: Moment,
    oldest: Duration,
) -> Result<UsableMethod, Reason> {
    let Some(state) = vm.method(method) else {
        return Err(Reason::from(MethodObstacle::Absent(method)));
    };
    let usable = measured_method(state, now, oldest)?;
    match state.capability.obstacle() {
        Some(why) => Err(Reason::from(MethodObstacle::Incapable(why.clone()))),
        None => Ok(usable),
    }
}

fn cpu_methods(
    vm: &VmView,
    settings: &VmSettings,
    now: Moment,
    oldest: Duration,
) -> Result<Methods, Reason> {
    let usable = |method| usable_method(vm, method, now, oldest);
    let vcpus = || usable(Method::Vcpus);
    let one_core = Cores::whole(1);
    let most = settings.cpu.max.unwrap_or(one_core);
    match settings.cpu.method {
        CpuMethod::Off => Err(fixed(settings.why_off(Resource::Cpu))),
        CpuMethod::Cpulimit => usable(Method::Cpulimit).map(Methods::single_method),
        CpuMethod::Auto if vm.configured_options.cpulimit.is_some() => {
            let cpu_limit = usable(Method::Cpulimit)?;
            match vcpus() {
                // The CPU limit does not restrict the VM, and the number of vCPUs can grow and shrink.
                Ok(vcpus) if vcpus.no_shrink.is_none() && cpu_limit.position >= vcpus.position => {
                    Ok(Methods::single_method(vcpus))
                }
                // The CPU limit moves up to the plugged vCPUs. Beyond them, the VM needs more vCPUs first.
                vcpus => Ok(Methods { first: cpu_limit, beyond: vcpus.ok() }),
            }
        }
        CpuMethod::Vcpus | CpuMethod::Auto
            if vm.configured_options.max_vcpus == 1 && most <= one_core =>
        {
            Err(fixed(FixedBy::OneCore))
        }
        CpuMethod::Vcpus | CpuMethod::Auto => {
            vcpus().map(|vcpus| Methods::single_method(within_cpu_limit(vcpus, vm)))
        }
    }
}

/// Limits the scale-up of `method`, which adds CPUs, to the CPU limit of the guest: the guest could not use more CPUs.
fn within_cpu_limit(mut method: UsableMethod, vm: &VmView) -> UsableMethod {
    let mut cpu_limit = vm.cpu.limit.get().flatten();
    // A limit that the agent set follows the CPUs, up to the configured limit: see `previous_method`.
    if vm.set_by_agent.iter().any(|method| method.limits_cpu_time()) {
        cpu_limit = cpu_limit
            .zip(vm.configured_options.cpulimit)
            .map(|(now, configured_size)| now.max(configured_size));
    }
    if let Some(cpu_limit) = cpu_limit {
        let more = Size::from(Cores::whole(cpu_limit.ceil())) - method.allocation;
        method.grow_at_most = method.grow_at_most.min(more);
        if more <= Size::ZERO && method.no_grow.is_none() {
            method.no_grow = Some(Reason::from(MethodObstacle::Cpulimit(Amount::Cpu(cpu_limit))));
        }
    }
    method
}

/// Keeps all memory of `vm` at or above its `balloon`, unless the admin had set `balloon` to all memory.
fn above_balloon_minimum(mut dimms: UsableMethod, vm: &VmView) -> UsableMethod {
    let all = vm.memory.configured.max(vm.configured_options.memory);
    // The agent can have deleted the minimum, which a release must be able to restore.
    let deleted = vm.configured_options.auto_ballooning().minimum();
    let configured = vm.memory.balloon.configured.or(deleted);
    if let Some(least) = configured.filter(|least| Mib::ZERO < *least && *least < all) {
        let in_balloon = dimms.position - dimms.allocation;
        let lowest = dimms.valid_sizes.stop_at_least(Size::from(least) - in_balloon);
        let spare = (dimms.allocation - lowest).max(Size::ZERO);
        dimms.shrink_at_most = dimms.shrink_at_most.min(spare);
        if spare == Size::ZERO && dimms.no_shrink.is_none() {
            dimms.no_shrink = Some(MethodObstacle::BalloonMinimum(least).into());
        }
    }
    dimms
}

fn memory_methods(
    vm: &VmView,
    settings: &VmSettings,
    now: Moment,
    oldest: Duration,
) -> Result<Methods, Reason> {
    let usable = |method| usable_method(vm, method, now, oldest);
    let balloon = || usable(Method::Balloon);
    let dimms = || {
        let mut dimms = above_balloon_minimum(usable(Method::Dimm)?, vm);
        if !settings.memory.unplug {
            dimms.no_shrink = Some(Reason::from(MethodObstacle::UnplugOff));
        }
        Ok(dimms)
    };
    match settings.memory.method {
        MemoryMethod::Off => Err(fixed(settings.why_off(Resource::Memory))),
        MemoryMethod::Balloon | MemoryMethod::VirtioMem => balloon().map(Methods::single_method),
        MemoryMethod::Dimm => dimms().map(Methods::single_method),
        MemoryMethod::Auto => match (balloon(), dimms()) {
            (Ok(first), beyond) => Ok(Methods { first, beyond: beyond.ok() }),
            (Err(_), Ok(dimms)) => Ok(Methods::single_method(dimms)),
            (Err(why), Err(_)) => Err(why),
        },
    }
}

/// The method with its measured sizes. An error names the reading that is unknown or too old.
pub(super) fn measured_method(
    state: &MethodState,
    now: Moment,
    oldest: Duration,
) -> Result<UsableMethod, Reason> {
    let size = |reading: &Reading<Amount>| match fresh_value(reading, now, oldest) {
        Ok(amount) => Ok(Size::from(amount)),
        Err(why) => Err(Reason::Unmeasured { why }),
    };
    let at_most = |bound: Option<Amount>| bound.map_or(Size::INFINITE, Size::from);
    Ok(UsableMethod {
        method: state.method,
        allocation: size(&state.allocation)?,
        position: size(&state.position)?,
        to_target: Size::ZERO,
        reach: state.reach.into(),
        valid_sizes: state.stops.clone(),
        shrink_at_most: at_most(state.shrink_at_most),
        grow_at_most: at_most(state.grow_at_most),
        no_grow: state.no_grow.clone(),
        no_shrink: state.no_shrink.clone(),
    })
}
