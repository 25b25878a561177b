//! A guest gets its vCPUs, unless the memory that came with its present load would no longer fit.
//!
//! That memory is taken to grow like the vCPUs, and must fit into what the guest can count on. The configured size and the minimum are
//! never refused. A guest that reports no memory has no such limit.

use std::collections::BTreeMap;

use vm_autoscale_model::{
    Amount, GrowthLimit, MemoryLimit, Mib, Reason, Resource, Size, Snapshot, VmId, VmView,
};

use super::grant::Grant;
use crate::guest::allowance::Step;
use crate::learned::{Learned, NeedOfLoad};

/// Cuts the scale-ups in `of_cpu`. `by_node` has the memory that the node would grant to each guest.
pub(crate) fn apply(
    of_cpu: &mut [&mut Grant],
    of_memory: &[&mut Grant],
    by_node: &BTreeMap<VmId, Mib>,
    snapshot: &Snapshot,
    learned: &Learned,
) {
    for grant in of_cpu {
        let id = grant.standing().vm;
        if grant.allocation_delta() > Size::ZERO
            && let Some(need) = learned.state(id, Resource::Cpu).load_memory.need(snapshot.at)
            && let Some(vm) = snapshot.vms.get(&id)
        {
            let memory = of_memory.iter().find(|g| g.standing().vm == id);
            let max = memory.and_then(|g| g.allowed().max);
            let (counts_on, limit) = counts_on(vm, max, by_node.get(&id).copied());
            cut(grant, need, counts_on, limit);
        }
    }
}

/// The memory that `vm` can count on, if it can reach `max`, and the node would grant it the size `by_node`.
fn counts_on(vm: &VmView, max: Option<Amount>, by_node: Option<Mib>) -> (Mib, MemoryLimit) {
    let size = vm.configured_options.most_memory();
    let reachable = max.map_or(size, |max| Size::from(max).to_mib());
    match by_node {
        Some(most) if most < reachable => (most, MemoryLimit::Node),
        _ => (reachable, MemoryLimit::Guest),
    }
}

/// Cuts the scale-up of `grant` to the vCPUs with which this `need` stays within `counts_on`.
fn cut(grant: &mut Grant, need: NeedOfLoad, counts_on: Mib, limit: MemoryLimit) {
    let min = grant.allowed().min.map_or(Size::ZERO, Size::from);
    let owed = grant.allowed().scale_up.owed;
    let Some(Step { method, to }) = &mut grant.step else {
        return;
    };
    let spare = Size::from(counts_on) - need.before;
    let most_with = |for_each_vcpu: Size| {
        if for_each_vcpu == Size::ZERO {
            return Size::INFINITE;
        }
        let vcpus = Size((spare.0 / for_each_vcpu.0).floor());
        vcpus.max(min).max(method.allocation + owed)
    };
    let most = most_with(need.expected);
    let memory = Amount::Memory(counts_on);
    if *to <= most {
        return;
    }
    if method.grows_to(most) {
        let wanted = std::mem::replace(to, most);
        grant.cut_short(wanted, GrowthLimit::Memory(memory));
    } else if method.grows_to(most_with(need.taken).min(*to)) {
        grant.cancel(Reason::MemoryStillRises);
    } else {
        let wants = method.amount(*to);
        grant.cancel(Reason::VcpusFollowMemory { memory, limit, wants });
    }
}
