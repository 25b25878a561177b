//! The figures about the node's memory for admins: what can start, what is lacking, and the migration that would help.

use vm_autoscale_model::{
    Cores, FullNode, GuestKind, HostLimits, MemoryCapacity, Migration, Resource, Size, Snapshot,
    VmView,
};

use super::capacity::Capacity;
use super::grant::Grant;
use super::memory::NodeMemory;
use super::memory_rule::{capacity_for, refused_below_configured_size};
use super::overcommit::overcommit;
use super::request::Demand;
use crate::guest::failover_fit;
use crate::readings::running;

/// The memory that is free for starting guests after the `grants` were granted. Memory reclaimed from Windows does not
/// count.
pub(crate) fn memory_capacity(
    grants: &[&mut Grant],
    memory: &NodeMemory,
    snapshot: &Snapshot,
) -> MemoryCapacity {
    let adjustments = grants.iter().filter_map(|g| g.adjustment());
    let adjustments =
        adjustments.filter(|adjustment| adjustment.can_shrink && !adjustment.is_filled_at_boot);
    let idle = adjustments.map(|adjustment| {
        (adjustment.current - adjustment.in_use.max(adjustment.least)).max(Size::ZERO)
    });
    let reclaimable = memory.being_freed + idle.sum();
    let lacks = shortage(grants, memory, snapshot);
    let mib = |size: Size| size.max(Size::ZERO).to_mib();
    let overcommit = overcommit(grants, memory, snapshot);
    MemoryCapacity {
        can_start: mib(memory.uncommitted()),
        can_start_after_reclaiming: mib(memory.uncommitted() + reclaimable)
            .min(overcommit.left())
            .max(mib(memory.uncommitted())),
        lacks: mib(lacks),
        lacks_after_reclaiming: mib(lacks - reclaimable),
        overcommit: Some(overcommit),
    }
}

/// The memory that the node lacks for its reserve, for the configured sizes that guests need, and for `make-room`. Negative if some is
/// left.
fn shortage(grants: &[&mut Grant], memory: &NodeMemory, snapshot: &Snapshot) -> Size {
    let lacks =
        refused_below_configured_size(grants) - memory.free_after_shrinks() + memory.being_freed;
    if memory.requested > Size::ZERO {
        lacks.max(-memory.spare()) + memory.of_windows
    } else if lacks > Size::ZERO {
        // The available memory ends at zero. The rest of the shortage is in swap.
        lacks + snapshot.host.demand.swapped.into()
    } else {
        lacks
    }
}

/// `None` unless the node has refused memory to a guest, or runs managed guests and its buffer is gone.
pub(crate) fn full_node(
    grants: &[&mut Grant],
    memory: &NodeMemory,
    snapshot: &Snapshot,
    limits: &HostLimits,
) -> Option<FullNode> {
    running(snapshot).next()?;
    let refused = refused_below_configured_size(grants);
    // The memory that would end the problem.
    let mut wanted = Size::ZERO;
    if refused > Size::ZERO || memory.is_buffer_gone() {
        wanted = refused + (memory.buffer - memory.free_after_shrinks()).max(Size::ZERO);
    }
    for demand in [Demand::Growth, Demand::Extra] {
        let extras = grants.iter().filter_map(|g| Some((g.standing().priority, g.refused?)));
        let extras = extras.filter(|(_, request)| request.demand == demand);
        let extras = extras.map(|(priority, request)| (priority, request.extra));
        if let Some((priority, extra)) = extras.reduce(|a, b| (a.0.min(b.0), a.1 + b.1)) {
            let (left, _) = capacity_for(demand, priority, grants, memory);
            wanted =
                wanted.max(extra + Capacity::new(Resource::Memory, memory.total).hysteresis - left);
        }
    }
    let lacks = shortage(grants, memory, snapshot);
    (wanted > Size::ZERO).then(|| FullNode {
        lacks: if lacks > Size::ZERO { lacks } else { wanted }.to_mib(),
        migration: migration(wanted.max(lacks), snapshot, limits),
    })
}

/// Of the VMs that fit on another node with their configured size: the smallest that frees `lacks`, or else the largest.
fn migration(lacks: Size, snapshot: &Snapshot, limits: &HostLimits) -> Option<Migration> {
    let others = snapshot.cluster.others.value()?;
    let capacity = |node| failover_fit::capacity(node, Resource::Memory, limits).to_mib();
    // A container needs a restart, and pinned memory belongs to a device or to the huge pages of this node.
    let can_move =
        |vm: &&VmView| vm.kind() == GuestKind::Qemu && !vm.memory.pinned && vm.lock.is_none();
    let candidates = running(snapshot).filter(can_move).filter_map(|vm| {
        let frees = vm.memory.resident.get()?;
        let size = vm.configured_options.most_memory().max(frees);
        let cpus = Cores::whole(vm.configured_options.max_vcpus);
        let fitting = others.iter().filter(|node| node.cpus >= cpus && capacity(*node) >= size);
        Some((vm, frees, fitting.max_by_key(|node| capacity(*node))?))
    });
    let lacks = lacks.to_mib();
    let (vm, frees, node) =
        candidates.min_by_key(|(_, frees, _)| (lacks.saturating_sub(*frees), *frees))?;
    Some(Migration { vm: vm.id, name: vm.name.clone(), frees, to: node.name.clone() })
}
