//! The positions and steps of a guest's methods, as input of a decision.
//!
//! The functions have no side effects: they convert the readings of the guest to one [`MethodState`] for each method.

mod container;

use std::sync::Arc;

use vm_autoscale_model::{
    Amount, Capability, Cores, GuestKind, Method, MethodObstacle, MethodState, Mib, Missing,
    Moment, Reading, Reason, Resource, Size, Stops, VmView,
};

pub use container::SHRINK_FRACTION;

/// The step of the balloon. Smaller changes are not worth a call.
pub const BALLOON_GRAIN: Mib = Mib(64);
/// The step of `cpulimit`.
pub const CPULIMIT_GRAIN: Cores = Cores::milli(100);
/// The largest fraction of the guest's memory that the balloon takes in one change. The guest's statistics are up to 2 s
/// old, and a guest that must free much memory at once stalls.
const BALLOON_SHRINK_FRACTION: f64 = 0.25;
/// One change can always take this amount, so that small guests shrink in few changes.
const BALLOON_SHRINK_LEAST: Mib = Mib(512);
/// The fraction of a new DIMM that its page structures need: 64 bytes for each page of 4 KiB. The guest must have this
/// memory before it can use the DIMM.
const PAGE_STRUCTURES: f64 = 0.016;
/// The largest number of DIMMs that one call unplugs, because Proxmox VE holds the VM's lock during the call. It
/// unplugs the highest DIMM first, which takes 3 s, updates the configuration after each DIMM, and stops at the
/// first DIMM that the guest does not release (`Memory.pm: qemu_memory_hotplug`).
const DIMMS_AT_A_TIME: usize = 16;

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
        Method::Cpulimit => cpulimit(vm),
        Method::Balloon => balloon(vm),
        Method::Dimm => dimms(vm),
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

fn cpulimit(vm: &VmView) -> MethodState {
    let plugged = Cores::whole(vm.cpu.vcpus.get().unwrap_or(vm.cpu.configured));
    let both = vcpus_and_cpu_limit(vm);
    // Without a CPU limit, the number of vCPUs is the limit. Removing the limit is also a change.
    let cpu_limit = both.map(|(vcpus, limit)| limit.unwrap_or(Cores::whole(vcpus)));
    // Above the largest limit that Proxmox VE accepts, the next stop is no limit.
    let stops = if plugged > Method::CPULIMIT_MAX {
        Stops::Skipping {
            grain: CPULIMIT_GRAIN.into(),
            from: Method::CPULIMIT_MAX.into(),
            to: plugged.into(),
        }
    } else {
        Stops::Every(CPULIMIT_GRAIN.into())
    };
    MethodState {
        method: Method::Cpulimit,
        capability: vm.can.cpulimit.clone(),
        position: cpu_limit.clone().map(Amount::Cpu),
        allocation: cpu_limit.map(|cpu_limit| Amount::Cpu(cpu_limit.min(plugged))),
        reach: Amount::Cpu(plugged),
        stops,
        grow_at_most: None,
        shrink_at_most: None,
        no_grow: None,
        no_shrink: None,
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

/// The obstacle to a balloon of `size`, if a smaller `memory` waits for a power cycle.
fn pending_memory_below(vm: &VmView, size: Mib) -> Option<Reason> {
    let pending = vm.new_memory().filter(|most| *most < size)?;
    Some(MethodObstacle::PendingMemory(pending).into())
}

fn dimms(vm: &VmView) -> MethodState {
    // The stops are sizes that the guest can use, so the memory in the balloon is subtracted.
    let usable = usable(vm);
    let has = usable.get().unwrap_or_default();
    let total = vm.memory.total.get().unwrap_or_default();
    let in_balloon = total.saturating_sub(has);
    let last = vm.can.sizes.last();
    let last = last.map_or(has, |last| last.saturating_sub(in_balloon));
    let stops = Stops::At { totals: Arc::clone(&vm.can.sizes), unusable: in_balloon };

    // The page structures of a new DIMM may use at most half of the guest's available memory.
    let available = vm.memory.need.value().and_then(|need| need.available);
    let grow_at_most = available.map(|available| {
        let paid = Size(available.as_f64() / 2.0 / PAGE_STRUCTURES);
        let least = stops.step_up(has.into());
        let is_last = least == Size::INFINITE;
        Resource::Memory.amount(if is_last { paid } else { paid.max(least) })
    });
    let most_back = stops.steps_down(has.into(), DIMMS_AT_A_TIME);

    // DIMMs do not replace memory that stays in the balloon.
    let stuck_balloon = if in_balloon > Mib::ZERO { pending_memory_below(vm, total) } else { None };
    MethodState {
        method: Method::Dimm,
        capability: vm.can.dimm.clone(),
        position: vm.memory.total.clone().map(Amount::Memory),
        allocation: usable.map(Amount::Memory),
        reach: Amount::Memory(last.max(has)),
        stops,
        grow_at_most,
        shrink_at_most: Some(Resource::Memory.amount(most_back)),
        no_grow: offline(vm).or(stuck_balloon),
        no_shrink: no_unplug(vm),
    }
}

/// The reason why no further DIMM is plugged if the guest has not brought earlier ones online, or has not reported it.
fn offline(vm: &VmView) -> Option<Reason> {
    match vm.memory.offline {
        Some(Mib::ZERO) => None,
        Some(offline) => Some(Reason::from(MethodObstacle::Offline(offline))),
        None => Some(Reason::Unmeasured { why: Missing::OnlineDimms }),
    }
}

/// The reason why DIMMs cannot be unplugged, if there is one.
fn no_unplug(vm: &VmView) -> Option<Reason> {
    if !vm.can.dimm.shrinks() {
        return Some(Reason::from(MethodObstacle::KeepsDimms));
    }
    // With `shares: 0`, `balloon` is the size of the guest, and an unplug would leave the guest with less.
    let balloon = &vm.memory.balloon;
    let owned = balloon.device && balloon.shares == Some(0) && balloon.configured.is_some();
    if owned {
        return Some(MethodObstacle::OwnedBalloon.into());
    }
    // Proxmox VE refuses a `memory` below `balloon`, and deleting `balloon` would discard the admin's pending value.
    let is_pending = vm.pending.iter().any(|option| option == "balloon");
    (is_pending && balloon.configured == Some(vm.memory.configured))
        .then(|| MethodObstacle::PendingBalloon.into())
}
