//! Gives a guest that has opted out back what the agent has taken from it.
//!
//! A guest opts out through its tags or `select`, through its mode, or by switching a method off. If the agent has left it below its
//! configured size, that resource stays in the decision with settings that allow nothing but the way back.

use std::time::Duration;

use vm_autoscale_model::{
    Cores, CpuMethod, GuestKind, Limits, MemoryMethod, Method, MethodState, Mode, Power, Resource,
    Shrink, Size, Snapshot, VmSettings, VmView,
};

use crate::learned::{BalloonState, Learned, size_at_start};

/// The time after a change in which a snapshot can still have the guest's earlier file, because /etc/pve was slow.
const FILES_FOLLOW: Duration = Duration::from_secs(4);

/// The settings with which `resource` of `vm` returns to its configured size, if it has opted out and is still below that. `own` are
/// the present settings of a selected guest.
pub(super) fn settings_for_return(
    vm: &VmView,
    resource: Resource,
    own: Option<&VmSettings>,
    snapshot: &Snapshot,
    learned: &mut Learned,
) -> Option<VmSettings> {
    if vm.owner != snapshot.node {
        return None;
    }
    let is_new = learned.vm_state(vm.id).is_none();
    if is_new && (own.is_none() || vm.power != Power::Running) {
        return None;
    }
    if is_new && !vm.resumed {
        for resource in Resource::ALL {
            learned.state_mut(vm.id, resource).was_automatic = Some(false);
        }
    }
    let state = learned.state_mut(vm.id, resource);
    let was_automatic = &mut state.was_automatic;
    if own.is_some_and(|own| is_automatic(own, resource)) {
        *was_automatic = Some(true);
        return None;
    }
    if *was_automatic == Some(false) {
        return None;
    }

    // An admin can have applied a lasting size to a selected guest, but only an agent reclaims memory.
    let is_agents = was_automatic.is_some()
        || own.is_none()
        || resource == Resource::Memory && state.balloon.has_reclaimed(vm);
    let settings = match resource {
        _ if !is_agents => None,
        Resource::Cpu => for_cpu(vm, own),
        Resource::Memory => for_memory(vm, own, &state.balloon),
    };
    let was_just_changed = state.last_change.is_some_and(|at| snapshot.at.since(at) < FILES_FOLLOW);
    if settings.is_none() && !was_just_changed && is_size_known(vm, snapshot) {
        *was_automatic = Some(false);
    }
    settings
}

fn is_automatic(own: &VmSettings, resource: Resource) -> bool {
    let is_off = match resource {
        Resource::Cpu => own.cpu.method == CpuMethod::Off,
        Resource::Memory => own.memory.method == MemoryMethod::Off,
    };
    own.mode == Mode::Auto && !is_off
}

/// Whether this tick would show it if the agent had left `vm` below its configured size. A stopped guest has the agent's values only in
/// its file, and is judged after its start.
fn is_size_known(vm: &VmView, snapshot: &Snapshot) -> bool {
    let is_read = match vm.power {
        Power::Stopped => vm.set_by_agent.is_empty(),
        Power::Running => {
            // The balloon of a rebooting guest is empty until its driver runs.
            let boots = vm.kind() == GuestKind::Qemu
                && vm.can.balloon.obstacle().is_some_and(|cause| !cause.is_ordinary());
            vm.memory.allocated().get().is_some() && vm.cpu.vcpus.get().is_some() && !boots
        }
        Power::Suspended(_) | Power::Unknown(_) => false,
    };
    // The agent's `balloon` would hold the VM below a larger `memory` from its next start on.
    let awaits_start = vm.new_memory().is_some() && vm.set_by_agent.contains(&Method::Balloon);
    is_read
        && !awaits_start
        && vm.hold.is_none()
        && vm.unreadable.is_none()
        && vm.running_changes.is_empty()
        && snapshot.cluster.quorate.get() == Some(true)
}

fn for_cpu(vm: &VmView, own: Option<&VmSettings>) -> Option<VmSettings> {
    let most =
        own.map_or(Size::INFINITE, |own| Limits::new(own, &vm.configured_options).cpu_max.into());
    let set = vm.set_by_agent.iter().filter(|method| method.resource() == Resource::Cpu);
    let reduced = set
        .filter_map(|method| vm.method(*method))
        .filter(|state| is_below(state, configured_position(vm, state).min(most)));
    // A CPU limit cannot exceed the CPUs, so these come first.
    let state = reduced.min_by_key(|state| state.method.limits_cpu_time())?;
    let mut settings = built_in(own);
    settings.cpu.max = Some(Cores::from_f64(configured_position(vm, state).min(most).0));
    settings.cpu.method = if matches!(state.method, Method::Vcpus | Method::Cores) {
        CpuMethod::Vcpus
    } else {
        CpuMethod::Cpulimit
    };
    Some(settings)
}

fn for_memory(vm: &VmView, own: Option<&VmSettings>, balloon: &BalloonState) -> Option<VmSettings> {
    let configured = vm.configured_options.most_memory();
    let size = own.map_or(configured, |own| {
        Limits::new(own, &vm.configured_options).memory_max.min(configured)
    });
    let set = vm.set_by_agent.iter().filter(|method| method.resource() == Resource::Memory);
    let mut states = set.filter_map(|method| vm.method(*method));
    let is_reduced = states.any(|state| {
        is_below(state, size.into())
            || Size::from(size_at_start(vm)) + state.stops.finest_step() <= size.into()
    });
    let has_lower_target = balloon.outgrown_target(vm).is_some_and(|target| target < size);
    (balloon.is_agents(vm) && is_reduced || has_lower_target).then(|| {
        let mut settings = built_in(own);
        settings.memory.max = Some(size);
        settings
    })
}

/// The built-in settings without their waiting times, and with the guest's priority.
fn built_in(own: Option<&VmSettings>) -> VmSettings {
    let mut settings = VmSettings {
        shrink: Shrink::WhenNeeded,
        watch_first: Duration::ZERO,
        ..VmSettings::default()
    };
    settings.cooldown.down = Duration::ZERO;
    settings.priority = own.map_or(settings.priority, |own| own.priority);
    settings
}

/// Whether a method is at least a step below `size`.
pub(super) fn is_below(state: &MethodState, size: Size) -> bool {
    let position = state.position.get();
    position.is_some_and(|position| Size::from(position) + state.stops.finest_step() <= size)
}

/// The position that a method of `vm` would have without the agent.
pub(super) fn configured_position(vm: &VmView, state: &MethodState) -> Size {
    let own = &vm.configured_options;
    match state.method.resource() {
        Resource::Cpu => {
            let limit = own.cpulimit.map_or(Size::INFINITE, Size::from);
            state.method.configured_limit(own).min(limit).min(state.reach.into())
        }
        Resource::Memory => own.most_memory().into(),
    }
}
