//! Limits the vCPUs of a guest with both maximums to [the factor that its memory can count on](vcpus_for_memory).

use std::collections::BTreeMap;

use vm_autoscale_model::{
    Amount, GrowthLimit, Mib, Reason, Size, Snapshot, VmId, vcpus_for_memory,
};

use crate::guest::proposal::Proposal;

/// Cuts the scale-ups in `of_cpu`. `short_ranges` has the growth of those guests whose maximum the node cannot back.
pub(crate) fn apply(
    of_cpu: &mut [&mut Proposal],
    of_memory: &[&mut Proposal],
    short_ranges: &BTreeMap<VmId, Mib>,
    snapshot: &Snapshot,
) {
    for proposal in of_cpu
        .iter_mut()
        .filter(|p| p.allocation_delta() > Size::ZERO)
    {
        let id = proposal.verdict.vm;
        let (Some(max), Some(vm)) = (proposal.follows_memory, snapshot.vms.get(&id)) else {
            continue;
        };
        let configured = &vm.configured_options;
        let size = configured.unprepared().most_memory();
        let memory = of_memory.iter().find(|p| p.verdict.vm == id);
        let reachable = memory
            .and_then(|p| p.verdict.max)
            .map_or(size, |it| Size::from(it).to_mib());
        let counts_on = short_ranges
            .get(&id)
            .map_or(reachable, |growth| reachable.min(size + *growth));
        if let Some(most) = vcpus_for_memory(configured, counts_on, max) {
            cut(proposal, most.into(), Amount::Memory(counts_on));
        }
    }
}

/// Cuts the scale-up of `proposal` to the `most` that this `memory` allows, but not below the guest's minimum.
fn cut(proposal: &mut Proposal, most: Size, memory: Amount) {
    let most = most.max(proposal.verdict.min.map_or(Size::ZERO, Size::from));
    let Some((method, to)) = &mut proposal.target else {
        return;
    };
    if *to <= most || method.method.limits_cpu_time() {
        return;
    }
    if method.grows_to(most) {
        let wanted = std::mem::replace(to, most);
        proposal
            .verdict
            .cut_short(wanted, GrowthLimit::Memory(memory));
    } else {
        proposal.target = None;
        proposal.verdict.reason = Reason::VcpusFollowMemory { memory };
    }
}
