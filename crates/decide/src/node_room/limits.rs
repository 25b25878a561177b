//! Computes the room that the limits under `host` leave.

use crate::learned::position;
use vm_autoscale_model::{
    Cores, HostLimits, HostView, Lever, Missing, Power, Reading, Resource, Size, Snapshot,
    Unselected, VmView,
};

use super::{HYSTERESIS, HYSTERESIS_CPU, HYSTERESIS_MEMORY, Room};

/// Computes the CPU room from the usage of the node and, if `cpu_overcommit` is set, from the allocated vCPUs.
pub(super) fn cpu_room(snapshot: &Snapshot, limits: &HostLimits) -> Result<Room, Missing> {
    let host = &snapshot.host;
    let whole = Size::from(host.cpus);
    // Containers share the CPUs of the node: no CPU is allocated to them.
    let vms = || running(snapshot).filter(|vm| vm.container.is_none());
    let growth = |vm| pending_growth(vm, Resource::Cpu);
    let used = match &host.cpu_used {
        Reading::Known { value, .. } => Size::from(*value),
        Reading::Unknown(why) => return Err(Missing::NodeCpu(why.clone())),
    };
    let usage_room = limits.max_cpu.share_of(whole) - used - running(snapshot).map(growth).sum();
    let (overcommit_room, allocated) = match limits.cpu_overcommit {
        Some(ratio) => {
            let allocated: Cores = vms().map(allocated_cores).sum();
            let allocated =
                Size::from(allocated + unselected(host)?.cores) + vms().map(growth).sum();
            (ratio.times(whole) - allocated, allocated)
        }
        None => (Size::INFINITE, Size::ZERO),
    };

    // The tighter of the two limits applies.
    Ok(Room {
        promised: if overcommit_room < usage_room {
            allocated
        } else {
            Size::ZERO
        },
        left: usage_room.min(overcommit_room),
        pending_release: vms().map(|vm| pending_release(vm, Resource::Cpu)).sum(),
        most: (overcommit_room < usage_room).then_some(usage_room),
        hysteresis: (whole * HYSTERESIS).min(HYSTERESIS_CPU.into()),
        by_usage: false,
        reserved: Size::ZERO,
    })
}

/// Computes the memory room from the available memory and, if `memory_overcommit` is set, from the promised memory.
pub(super) fn memory_room(snapshot: &Snapshot, limits: &HostLimits) -> Result<Room, Missing> {
    let host = &snapshot.host;
    let available = match &host.memory_available {
        Reading::Known { value, .. } => Size::from(*value),
        Reading::Unknown(why) => return Err(Missing::NodeMemory(why.clone())),
    };
    let total = Size::from(host.memory_total);
    let under_reserve = total - Size::from(limits.reserve_memory);
    let most = limits.max_memory.share_of(total).min(under_reserve);
    let used = total - available;
    let vms = || running(snapshot);
    let pending_growth: Size = vms().map(|vm| pending_growth(vm, Resource::Memory)).sum();
    let promised: Size = vms().map(promised).sum();
    let promised = promised + Size::from(unselected(host)?.untouched);
    let usage_room = most - used - pending_growth;
    let overcommit_room = match limits.memory_overcommit {
        Some(ratio) => ratio.times(most) - used - promised,
        None => Size::INFINITE,
    };
    Ok(Room {
        left: usage_room.min(overcommit_room),
        promised,
        pending_release: vms().map(|vm| pending_release(vm, Resource::Memory)).sum(),
        most: Some(Size::INFINITE),
        hysteresis: (total * HYSTERESIS).min(HYSTERESIS_MEMORY.into()),
        by_usage: usage_room < overcommit_room,
        reserved: Size::ZERO,
    })
}

fn unselected(host: &HostView) -> Result<Unselected, Missing> {
    match &host.unselected {
        Reading::Known { value, .. } => Ok(*value),
        Reading::Unknown(why) => Err(Missing::Unselected(why.clone())),
    }
}

/// The VMs that run on this node. A VM with an unknown state counts as running.
fn running(snapshot: &Snapshot) -> impl Iterator<Item = &VmView> {
    let runs = |vm: &&VmView| vm.owner == snapshot.node && vm.power != Power::Stopped;
    snapshot.vms.values().filter(runs)
}

/// The cores that are allocated to a VM, from its configuration if QEMU does not report them. A VM with an unreadable
/// configuration counts with the VMs that are not selected.
fn allocated_cores(vm: &VmView) -> Cores {
    if vm.unreadable.is_some() {
        return Cores::ZERO;
    }
    let vcpus = Cores::whole(vm.cpu.vcpus.get().unwrap_or(vm.cpu.configured));
    let limit = vm.cpu.limit.get().flatten();
    limit.map_or(vcpus, |limit| limit.min(vcpus))
}

/// The memory that a VM may use but does not occupy yet. If a value is unknown, the VM counts with its configured
/// memory as unoccupied. A VM with an unreadable configuration counts with the VMs that are not selected.
fn promised(vm: &VmView) -> Size {
    if let Some(container) = &vm.container {
        return container.growth_room.into();
    }
    let memory = &vm.memory;
    let modules = remaining_changes(vm, Lever::plugs_modules);
    let modules: Size = modules.map(|distance| distance.max(Size::ZERO)).sum();
    if memory.pinned || vm.unreadable.is_some() {
        return modules;
    }
    let has = memory.balloon.actual.get().or(memory.ceiling.get());
    let has = has.unwrap_or(memory.configured);
    // The balloon can still move to its configured size, even after the agent stopped waiting for it.
    let configured = memory.balloon.configured.unwrap_or_default();
    let will_have = Size::from(has.max(configured.min(memory.configured)));
    let balloons = vm
        .running_changes
        .iter()
        .filter(|c| c.lever.moves_balloon());
    let to = balloons.map(|change| Size::from(change.to));
    let may_use = to.fold(will_have, Size::max);
    let occupies = Size::from(memory.resident.get().unwrap_or_default());
    (may_use + modules - occupies).max(Size::ZERO)
}

/// The amount that the running changes of `resource` still add to `vm`.
fn pending_growth(vm: &VmView, resource: Resource) -> Size {
    remaining_changes(vm, |lever| lever.resource() == resource)
        .map(|distance| distance.max(Size::ZERO))
        .sum()
}

/// The amount that the running changes of `resource` still take from `vm`.
fn pending_release(vm: &VmView, resource: Resource) -> Size {
    remaining_changes(vm, |lever| lever.resource() == resource)
        .map(|distance| (-distance).max(Size::ZERO))
        .sum()
}

/// The remaining distance of each running change whose lever `counts` accepts; negative for a shrink.
fn remaining_changes(vm: &VmView, counts: impl Fn(Lever) -> bool) -> impl Iterator<Item = Size> {
    let changes = vm.running_changes.iter();
    let changes = changes.filter(move |change| counts(change.lever));
    changes.map(|change| {
        let has = position(vm, change.lever).unwrap_or(change.from);
        Size::from(change.to) - Size::from(has)
    })
}
