//! Chooses the lever that moves a resource of a VM now, by the settings and the VM's capabilities.

use std::time::Duration;

use vm_autoscale_model::{
    Amount, Cores, CpuMethod, FixedBy, GuestKind, Lever, LeverObstacle, LeverState, MemoryMethod,
    Mib, Moment, QEMU_THREADS, Reading, Reason, Resource, Size, Stops, VmSettings, VmView,
};

use super::gates::fresh_value;

/// The levers of one resource: `first` moves first; `beyond` continues at its end.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Levers {
    first: UsableLever,
    beyond: Option<UsableLever>,
}

/// A lever that can be moved now. All sizes are known and recent.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct UsableLever {
    pub(super) lever: Lever,
    /// The size that the VM has now, as read back.
    pub(super) allocation: Size,
    /// The position of the lever for that size. Memory modules: all memory of the VM. Balloon: its size, including modules
    /// that are not online. vCPUs: all plugged vCPUs.
    pub(super) position: Size,
    /// The largest size that the running VM can have.
    pub(super) ceiling: Size,
    /// The sizes at which the lever can stop.
    pub(super) stops: Stops,
    /// The largest single shrink.
    pub(super) shrink_at_most: Size,
    /// The largest single growth.
    pub(super) grow_at_most: Size,
    /// The reason why the lever cannot grow, if any.
    pub(super) no_grow: Option<Reason>,
    /// The reason why the lever cannot shrink, if any.
    pub(super) no_shrink: Option<Reason>,
}

/// A change of this part of a step already counts as a whole step, because of rounding errors.
const NEARLY_A_STEP: f64 = 0.999;

impl UsableLever {
    /// Converts `size` to an amount of the resource that the lever moves.
    pub(super) fn amount(&self, size: Size) -> Amount {
        self.lever.resource().amount(size)
    }

    /// Whether a change to `size` would be a growth by at least one step.
    pub(super) fn grows_to(&self, size: Size) -> bool {
        size >= self.allocation + self.grain() * NEARLY_A_STEP
    }

    /// Whether a change to `size` would be a shrink by at least one step.
    pub(super) fn shrinks_to(&self, size: Size) -> bool {
        size <= self.allocation - self.least_step_down() * NEARLY_A_STEP
    }

    /// Whether the lever can shrink for the node. A pending `memory` only keeps `qm` from setting the balloon.
    pub(super) fn can_reclaim(&self) -> bool {
        matches!(
            self.no_shrink,
            None | Some(Reason::NoLever {
                why: LeverObstacle::PendingMemory(_)
            })
        )
    }

    /// The smallest stop of the lever that gives the guest `size`. The present allocation is not rounded.
    pub(super) fn stop_for(&self, size: Size) -> Size {
        let is_new = (size - self.allocation).0.abs() > 1e-6;
        self.stops
            .stop_at_least(if is_new { size + self.overhead() } else { size })
    }

    /// The part of the allocation that is not for the guest.
    pub(super) fn overhead(&self) -> Size {
        match self.lever {
            Lever::Cpulimit => QEMU_THREADS.into(),
            _ => Size::ZERO,
        }
    }

    /// The size of the next step up.
    pub(super) fn grain(&self) -> Size {
        self.stops.step_up(self.allocation)
    }

    /// The smallest step of the lever at any size. Policies compare sizes by this step.
    pub(super) fn finest_step(&self) -> Size {
        self.stops.finest_step()
    }

    /// The size of the next step down.
    pub(super) fn least_step_down(&self) -> Size {
        self.stops.step_down(self.allocation)
    }

    /// The allocation after a growth of `extra`. Only memory modules are rounded down to a stop.
    pub(super) fn granted(&self, extra: Size) -> Size {
        match &self.stops {
            Stops::Every(_) => self.allocation + extra,
            Stops::WithGap { .. } | Stops::At { .. } => self
                .stops
                .stop_at_most(self.allocation + extra)
                .max(self.allocation),
        }
    }

    /// The ceiling, if the position of the lever must not exceed `most`.
    pub(super) fn ceiling_within(&self, most: Size) -> Size {
        let unusable = self.position_for(self.allocation) - self.allocation;
        self.ceiling.min(most - unusable)
    }

    /// The allocation that the guest can have without the agent, as a stop of the lever.
    pub(super) fn owners_size(&self, vm: &VmView) -> Size {
        let owner = &vm.owner_settings;
        let mut size = self.ceiling_within(self.lever.owners_limit(owner));
        if self.lever.resource() == Resource::Memory {
            size = size.min(owner.most_memory().into());
        }
        self.stops.stop_at_least(size)
    }

    /// The position of the lever that gives the VM `allocation`.
    pub(super) fn position_for(&self, allocation: Size) -> Size {
        match self.lever {
            Lever::Balloon | Lever::Dimm => allocation + self.position - self.allocation,
            // Proxmox VE unplugs the last vCPUs first: those are the ones that the guest does not use.
            _ => allocation,
        }
    }
}

impl Levers {
    fn single_lever(first: UsableLever) -> Self {
        Self {
            first,
            beyond: None,
        }
    }

    /// The lever of a `previous` method, and that of the `present` one. A CPU limit or a balloon moves first, as with `auto`.
    pub(super) fn with_previous(previous: UsableLever, present: Option<Self>) -> Self {
        let moves_first = previous.lever.limits_cpu_time() || previous.lever.moves_balloon();
        let (first, beyond) = match present.map(|present| present.first) {
            Some(present) if !moves_first => (present, Some(previous)),
            present => (previous, present),
        };
        Self { first, beyond }
    }

    /// The lever that moves first. Its allocation and steps apply to the resource.
    pub(super) fn first(&self) -> &UsableLever {
        &self.first
    }

    /// The largest size that all levers together reach.
    pub(super) fn ceiling(&self) -> Size {
        let beyond = self.beyond.as_ref().map(|beyond| beyond.ceiling);
        beyond.map_or(self.first.ceiling, |beyond| beyond.max(self.first.ceiling))
    }

    /// Keeps all memory of a VM within `max` if the agent moves only the modules. Proxmox VE or a release can give the
    /// guest the memory in the balloon at any time.
    pub(super) fn within_total_memory(mut self, max: impl FnOnce(&UsableLever) -> Mib) -> Self {
        let modules = &mut self.first;
        if modules.lever == Lever::Dimm && modules.position > modules.allocation {
            let more = Size::from(max(modules)) - modules.position;
            modules.grow_at_most = modules.grow_at_most.min(more.max(Size::ZERO));
            if more < modules.grain() {
                modules
                    .no_grow
                    .get_or_insert(LeverObstacle::MemoryInBalloon.into());
            }
        }
        self
    }

    /// The lever that moves the VM towards `size`.
    pub(super) fn lever_towards(self, size: Size) -> UsableLever {
        match size > self.first.allocation {
            true => self.lever_for_growth().clone(),
            false => self.first,
        }
    }

    /// The lever for the next growth.
    pub(super) fn lever_for_growth(&self) -> &UsableLever {
        let at_its_end = self.first.allocation > self.first.ceiling - self.first.grain();
        self.beyond
            .as_ref()
            .filter(|_| at_its_end)
            .unwrap_or(&self.first)
    }
}

/// The levers for `resource`. An error says why there is none.
pub(super) fn usable(
    resource: Resource,
    vm: &VmView,
    settings: &VmSettings,
    now: Moment,
    oldest: Duration,
) -> Result<Levers, Reason> {
    match (vm.kind(), resource) {
        (GuestKind::Qemu, Resource::Cpu) => cpu_levers(vm, settings, now, oldest),
        (GuestKind::Qemu, Resource::Memory) => memory_levers(vm, settings, now, oldest),
        (GuestKind::Lxc, resource) => {
            let lever = container_lever(resource, vm, settings)?;
            let usable = usable_lever(vm, lever, now, oldest)?;
            Ok(Levers::single_lever(match lever {
                Lever::Cores => within_quota(usable, vm),
                _ => usable,
            }))
        }
    }
}

/// The lever of a container for `resource`.
fn container_lever(
    resource: Resource,
    vm: &VmView,
    settings: &VmSettings,
) -> Result<Lever, Reason> {
    match resource {
        Resource::Cpu => match settings.cpu.method {
            CpuMethod::Off => Err(fixed(FixedBy::CpuOff)),
            CpuMethod::Vcpus => Ok(Lever::Cores),
            CpuMethod::Cpulimit => Ok(Lever::Quota),
            CpuMethod::Auto if vm.owner_settings.cpulimit.is_some() => Ok(Lever::Quota),
            // The agent sets no CPU limit where the owner set none.
            CpuMethod::Auto => Err(Reason::Unlimited),
        },
        Resource::Memory => match settings.memory.method {
            MemoryMethod::Off => Err(fixed(FixedBy::MemoryOff)),
            MemoryMethod::Auto => Ok(Lever::Limit),
            MemoryMethod::Balloon | MemoryMethod::Dimm => {
                Err(Reason::from(LeverObstacle::MethodOfVms))
            }
        },
    }
}

fn fixed(why: FixedBy) -> Reason {
    Reason::Fixed { why }
}

/// `lever`, if the VM has it and it can move now. An unknown size is reported first, because it can be the cause of
/// the obstacle.
pub(super) fn usable_lever(
    vm: &VmView,
    lever: Lever,
    now: Moment,
    oldest: Duration,
) -> Result<UsableLever, Reason> {
    let Some(state) = vm.lever(lever) else {
        return Err(Reason::from(LeverObstacle::Absent(lever)));
    };
    let usable = measured_lever(state, now, oldest)?;
    match state.capability.obstacle() {
        Some(why) => Err(Reason::from(LeverObstacle::Incapable(why.clone()))),
        None => Ok(usable),
    }
}

fn cpu_levers(
    vm: &VmView,
    settings: &VmSettings,
    now: Moment,
    oldest: Duration,
) -> Result<Levers, Reason> {
    let usable = |lever| usable_lever(vm, lever, now, oldest);
    let vcpus = || usable(Lever::Vcpus);
    let one_core = Cores::whole(1);
    let most = settings.cpu.max.unwrap_or(one_core);
    match settings.cpu.method {
        CpuMethod::Off => Err(fixed(FixedBy::CpuOff)),
        CpuMethod::Cpulimit => usable(Lever::Cpulimit).map(Levers::single_lever),
        CpuMethod::Auto if vm.owner_settings.cpulimit.is_some() => {
            let quota = usable(Lever::Cpulimit)?;
            match vcpus() {
                // The CPU limit does not restrict the VM, and the number of vCPUs can grow and shrink.
                Ok(vcpus) if vcpus.no_shrink.is_none() && quota.position >= vcpus.position => {
                    Ok(Levers::single_lever(vcpus))
                }
                // The CPU limit moves up to the plugged vCPUs. Beyond them, the VM needs more vCPUs first.
                vcpus => Ok(Levers {
                    first: quota,
                    beyond: vcpus.ok(),
                }),
            }
        }
        CpuMethod::Vcpus | CpuMethod::Auto
            if vm.owner_settings.max_vcpus == 1 && most <= one_core =>
        {
            Err(fixed(FixedBy::OneCore))
        }
        CpuMethod::Vcpus | CpuMethod::Auto => {
            vcpus().map(|vcpus| Levers::single_lever(within_quota(vcpus, vm)))
        }
    }
}

/// Limits the growth of `lever`, which adds CPUs, to the CPU limit of the guest: the guest could not use more CPUs.
fn within_quota(mut lever: UsableLever, vm: &VmView) -> UsableLever {
    let mut quota = vm.cpu.limit.get().flatten();
    // A limit that the agent set follows the CPUs, up to the owner's limit: see `previous_lever`.
    if vm.set_by_agent.iter().any(|lever| lever.limits_cpu_time()) {
        quota = quota
            .zip(vm.owner_settings.cpulimit)
            .map(|(now, owners)| now.max(owners));
    }
    if let Some(quota) = quota {
        let more = Size::from(Cores::whole(quota.ceil())) - lever.allocation;
        lever.grow_at_most = lever.grow_at_most.min(more);
        if more <= Size::ZERO && lever.no_grow.is_none() {
            lever.no_grow = Some(Reason::from(LeverObstacle::Cpulimit(Amount::Cpu(quota))));
        }
    }
    lever
}

/// Keeps all memory of `vm` at or above its `balloon`, unless the owner had set `balloon` to all memory.
fn above_balloon_minimum(mut modules: UsableLever, vm: &VmView) -> UsableLever {
    let all = vm.memory.configured.max(vm.owner_settings.memory);
    let configured = vm.memory.balloon.configured;
    if let Some(least) = configured.filter(|least| Mib::ZERO < *least && *least < all) {
        let in_balloon = modules.position - modules.allocation;
        let lowest = modules.stops.stop_at_least(Size::from(least) - in_balloon);
        let spare = (modules.allocation - lowest).max(Size::ZERO);
        modules.shrink_at_most = modules.shrink_at_most.min(spare);
        if spare == Size::ZERO && modules.no_shrink.is_none() {
            modules.no_shrink = Some(LeverObstacle::BalloonMinimum(least).into());
        }
    }
    modules
}

fn memory_levers(
    vm: &VmView,
    settings: &VmSettings,
    now: Moment,
    oldest: Duration,
) -> Result<Levers, Reason> {
    let usable = |lever| usable_lever(vm, lever, now, oldest);
    let balloon = || usable(Lever::Balloon);
    let modules = || {
        let mut modules = above_balloon_minimum(usable(Lever::Dimm)?, vm);
        if !settings.memory.unplug {
            modules.no_shrink = Some(Reason::from(LeverObstacle::UnplugOff));
        }
        Ok(modules)
    };
    match settings.memory.method {
        MemoryMethod::Off => Err(fixed(FixedBy::MemoryOff)),
        MemoryMethod::Balloon => balloon().map(Levers::single_lever),
        MemoryMethod::Dimm => modules().map(Levers::single_lever),
        MemoryMethod::Auto => match (balloon(), modules()) {
            (Ok(first), beyond) => Ok(Levers {
                first,
                beyond: beyond.ok(),
            }),
            (Err(_), Ok(modules)) => Ok(Levers::single_lever(modules)),
            (Err(why), Err(_)) => Err(why),
        },
    }
}

/// The lever with its measured sizes. An error names the reading that is unknown or too old.
fn measured_lever(
    state: &LeverState,
    now: Moment,
    oldest: Duration,
) -> Result<UsableLever, Reason> {
    let size = |reading: &Reading<Amount>| match fresh_value(reading, now, oldest) {
        Ok(amount) => Ok(Size::from(amount)),
        Err(why) => Err(Reason::Unmeasured { why }),
    };
    let at_most = |bound: Option<Amount>| bound.map_or(Size::INFINITE, Size::from);
    Ok(UsableLever {
        lever: state.lever,
        allocation: size(&state.allocation)?,
        position: size(&state.position)?,
        ceiling: state.ceiling.into(),
        stops: state.stops.clone(),
        shrink_at_most: at_most(state.shrink_at_most),
        grow_at_most: at_most(state.grow_at_most),
        no_grow: state.no_grow.clone(),
        no_shrink: state.no_shrink.clone(),
    })
}
