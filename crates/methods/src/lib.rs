//! The positions and steps of a guest's methods, as input of a decision.
//!
//! The functions have no side effects: they convert the readings of the guest to one [`MethodState`] for each method.

mod container;
mod cpu_limit;
mod dimms;

use vm_autoscale_model::{
    Amount, Capability, Cores, GuestKind, Method, MethodObstacle, MethodState, Mib, Moment,
    Reading, Reason, Stops, VmView,
};

pub use container::SHRINK_FRACTION;
pub use cpu_limit::CPULIMIT_GRAIN;

/// The step of the balloon. Smaller changes are not worth a call.
pub const BALLOON_GRAIN: Mib = Mib(64);
/// The largest fraction of the guest's memory that the balloon takes in one change. The guest's statistics are up to 2 s
/// old, and a guest that must free much memory at once stalls.
const BALLOON_SHRINK_FRACTION: f64 = 0.25;
/// One change can always take this amount, so that small guests shrink in few changes.
const BALLOON_SHRINK_LEAST: Mib = Mib(512);

pub fn method_states(vm: &VmView, now: Moment) -> Vec<MethodState> {
    let methods: &[Method] = match vm.kind() {
        GuestKind::Qemu => &[
            Method::Vcpus,
            Method::Cpulimit,
            if vm.memory.virtio_mem.is_some() { Method::VirtioMem } else { Method::Balloon },
            Method::Dimm,
        ],
        GuestKind::Lxc => &[Method::ContainerCpuLimit, Method::Limit, Method::Cores],
    };
    let states = methods.iter().map(|method| method_state(vm, *method, now));
    states.collect()
}

pub fn method_state(vm: &VmView, method: Method, now: Moment) -> MethodState {
    match method {
        Method::Vcpus => vcpus(vm),
        Method::Cpulimit => cpu_limit::state(vm),
        Method::Balloon => balloon(vm),
        Method::Dimm => dimms::state(vm),
        Method::VirtioMem => virtio_mem(vm),
        Method::ContainerCpuLimit => container::cpu_limit(vm),
        Method::Limit => container::limit(vm, now),
        Method::Cores => container::cores(vm),
    }
}

/// The number of plugged vCPUs and the CPU limit. The reading has the age of the older one.
fn vcpus_and_cpu_limit(vm: &VmView) -> Reading<(u32, Option<Cores>)> {
    let vcpus = vm.cpu.vcpus.clone().named("vCPUs");
    vcpus.zip(vm.cpu.limit.clone().named("CPU limit"))
}

fn vcpus(vm: &VmView) -> MethodState {
    let cpu = &vm.cpu;
    let both = vcpus_and_cpu_limit(vm);
    let plugged = cpu.vcpus.get().unwrap_or(cpu.configured);
    let running = plugged.saturating_sub(cpu.idle).max(1);
    MethodState {
        method: Method::Vcpus,
        capability: vm.can.vcpus.clone(),
        position: cpu.vcpus.as_ref().map(|vcpus| Amount::vcpus(*vcpus)),
        allocation: both.map(|_| Amount::vcpus(running)),
        reach: Amount::vcpus(cpu.most_vcpus.max(plugged)),
        stops: Stops::Every(Cores::whole(1).into()),
        grow_at_most: None,
        shrink_at_most: None,
        no_grow: (running < plugged)
            .then_some(Reason::GuestIgnores { plugged, running })
            .or(cpu.is_booting.then_some(Reason::Booting)),
        no_shrink: (!vm.can.vcpus.shrinks()).then(|| Reason::from(MethodObstacle::KeepsVcpus)),
    }
}

/// The memory that the guest can use, without DIMMs that it has not brought online. It is unknown while the position of the balloon is.
fn usable(vm: &VmView) -> Reading<Mib> {
    let given = balloon_position(vm).zip(vm.memory.allocated());
    given.map(|(_, given)| vm.memory.usable(given))
}

/// The size of the balloon, or all memory if there is no balloon.
fn balloon_position(vm: &VmView) -> Reading<Mib> {
    let total = vm.memory.total.clone().named("memory reach");
    if !vm.memory.balloon.device {
        return total;
    }
    let actual = vm.memory.balloon.actual.clone().named("balloon");
    total.zip(actual).map(|(_, actual)| actual)
}

fn balloon(vm: &VmView) -> MethodState {
    let usable = usable(vm);
    let has = usable.get().unwrap_or_default();
    let total = vm.memory.total.get().unwrap_or_default();
    // Returning memory does not go through Proxmox VE, which refuses a balloon above a pending `memory`.
    let most = vm.new_memory().map(|most| most.max(vm.configured_options.most_memory()));
    let total = most.map_or(total, |most| most.min(total));
    let offline_dimms =
        vm.memory.offline.unwrap_or_default().saturating_sub(vm.memory.plugged_growth());
    let most_back = Mib::from_f64(has.as_f64() * BALLOON_SHRINK_FRACTION).max(BALLOON_SHRINK_LEAST);
    MethodState {
        method: Method::Balloon,
        capability: vm.can.balloon.clone(),
        position: balloon_position(vm).map(Amount::Memory),
        allocation: usable.map(Amount::Memory),
        reach: Amount::Memory(
            total.min(vm.memory.configured).saturating_sub(offline_dimms).max(has),
        ),
        stops: Stops::Every(BALLOON_GRAIN.into()),
        grow_at_most: None,
        shrink_at_most: Some(Amount::Memory(most_back)),
        no_grow: None,
        no_shrink: None,
    }
}

/// The balloon, continued by the device.
fn virtio_mem(vm: &VmView) -> MethodState {
    let memory = &vm.memory;
    let balloon = balloon(vm);
    let all = memory.total.get().unwrap_or(memory.configured);
    // pvestatd would squeeze a grown guest, and a smaller pending `memory` can keep the balloon from being emptied.
    let may_plug = matches!(vm.can.virtio_mem, Some(Capability::Now { .. }))
        && !memory.auto_ballooning().can_lower()
        && memory.offline.is_none_or(|offline| offline == Mib::ZERO)
        && balloon.reach.value() >= all.as_f64();
    let device = if may_plug { memory.virtio_mem } else { None };
    MethodState {
        method: Method::VirtioMem,
        position: balloon_position(vm).map(|size| Amount::Memory(size + memory.plugged_growth())),
        reach: device.map_or(balloon.reach, |device| Amount::Memory(all + device.most)),
        stops: Stops::Around { grain: BALLOON_GRAIN.into(), size: all.into() },
        ..balloon
    }
}
