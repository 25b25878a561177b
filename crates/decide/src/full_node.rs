//! The memory that a full node lacks, and the migration that would relieve it.

use vm_autoscale_model::{
    Cores, FullNode, GuestKind, HostLimits, Migration, Resource, Size, Snapshot, VmView,
};

use super::failover_fit;
use super::node_room::{NodeRoom, Supply, running};
use super::proposal::Proposal;

/// `None` unless the node has refused memory to a guest, or runs managed guests and has nearly used up its pool.
pub(super) fn full_node(
    proposals: &[Proposal],
    room: &NodeRoom,
    snapshot: &Snapshot,
    limits: &HostLimits,
) -> Option<FullNode> {
    running(snapshot).next()?;
    let refused = |supply| {
        let requests = proposals.iter().filter_map(|p| p.refused);
        let requests = requests.filter(|request| request.supply == supply);
        requests
            .map(|request| request.extra)
            .reduce(|sum, extra| sum + extra)
    };
    let pool = room.pool()?;
    let for_pool = refused(Supply::AvailableMemory)
        .or(pool.is_exhausted().then_some(Size::ZERO))
        .map(|refused| refused - pool.spare());
    let for_limits = refused(Supply::Memory)
        .zip(room.shortage(Supply::Memory))
        .map(|(refused, shortage)| refused + shortage.hysteresis - shortage.available);
    let lacks = for_pool
        .unwrap_or_default()
        .max(for_limits.unwrap_or_default());
    (lacks > Size::ZERO).then(|| FullNode {
        lacks: lacks.to_mib(),
        migration: migration(lacks, snapshot, limits),
    })
}

/// Of the VMs that fit on another node with their owner's size: the smallest that frees `lacks`, or else the largest.
fn migration(lacks: Size, snapshot: &Snapshot, limits: &HostLimits) -> Option<Migration> {
    let others = snapshot.cluster.others.value()?;
    let room = |node| failover_fit::room(node, Resource::Memory, limits).to_mib();
    // A container needs a restart, and pinned memory belongs to a device or to the huge pages of this node.
    let can_move =
        |vm: &&VmView| vm.kind() == GuestKind::Qemu && !vm.memory.pinned && vm.lock.is_none();
    let candidates = running(snapshot).filter(can_move).filter_map(|vm| {
        let frees = vm.memory.resident.get()?;
        let size = vm.owner_settings.most_memory().max(frees);
        let cpus = Cores::whole(vm.owner_settings.max_vcpus);
        let fitting = others
            .iter()
            .filter(|node| node.cpus >= cpus && room(*node) >= size);
        Some((vm, frees, fitting.max_by_key(|node| room(*node))?))
    });
    let lacks = lacks.to_mib();
    let (vm, frees, node) =
        candidates.min_by_key(|(_, frees, _)| (lacks.saturating_sub(*frees), *frees))?;
    Some(Migration {
        vm: vm.id,
        name: vm.name.clone(),
        frees,
        to: node.name.clone(),
    })
}
