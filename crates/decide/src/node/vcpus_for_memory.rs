//! Limits the vCPUs of a guest with both maximums to [the factor that its memory can count on](vcpus_for_memory).

use std::collections::BTreeMap;

use vm_autoscale_model::{
    Amount, GrowthLimit, Mib, Reason, Size, Snapshot, VmId, vcpus_for_memory,
};

use super::grant::Grant;
use crate::guest::allowance::Step;

/// Cuts the scale-ups in `of_cpu`. `short_ranges` has the growth of those guests whose maximum the node cannot back.
pub(crate) fn apply(
    of_cpu: &mut [&mut Grant],
    of_memory: &[&mut Grant],
    short_ranges: &BTreeMap<VmId, Mib>,
    snapshot: &Snapshot,
) {
    for grant in of_cpu
        .iter_mut()
        .filter(|g| g.allocation_delta() > Size::ZERO)
    {
        let id = grant.standing().vm;
        let (Some(max), Some(vm)) = (grant.standing().follows_memory, snapshot.vms.get(&id)) else {
            continue;
        };
        let configured = &vm.configured_options;
        let size = configured.unprepared().most_memory();
        let memory = of_memory.iter().find(|g| g.standing().vm == id);
        let reachable = memory
            .and_then(|g| g.allowed().max)
            .map_or(size, |it| Size::from(it).to_mib());
        let counts_on = short_ranges
            .get(&id)
            .map_or(reachable, |growth| reachable.min(size + *growth));
        if let Some(most) = vcpus_for_memory(configured, counts_on, max) {
            cut(grant, most.into(), Amount::Memory(counts_on));
        }
    }
}

/// Cuts the scale-up of `grant` to the `most` that this `memory` allows, but not below the guest's minimum.
fn cut(grant: &mut Grant, most: Size, memory: Amount) {
    let most = most.max(grant.allowed().min.map_or(Size::ZERO, Size::from));
    let Some(Step { method, to }) = &mut grant.step else {
        return;
    };
    if *to <= most || method.method.limits_cpu_time() {
        return;
    }
    if method.grows_to(most) {
        let wanted = std::mem::replace(to, most);
        grant.cut_short(wanted, GrowthLimit::Memory(memory));
    } else {
        grant.cancel(Reason::VcpusFollowMemory { memory });
    }
}
