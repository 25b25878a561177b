//! Chooses the containers that keep [a gap](vm_autoscale_model::gap_above) between their size and their hard limit.
//!
//! The gap is memory above the configured size that nobody needs yet. So a container gets it after all scale-ups, and loses it
//! first. The account counts an open gap in `ContainerView::growth_capacity`.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use vm_autoscale_model::{ContainerLimits, Mib, Reason, Size, Snapshot, VmId, VmView};

use super::grant::Grant;
use super::memory::NodeMemory;
use crate::guest::live::check_growth;

/// See [`vm_autoscale_model::Plan::gaps`]. If the `node` is unknown, no gap opens and none closes for its sake.
pub(crate) fn gaps(
    grants: &[&mut Grant],
    mut node: Option<&mut NodeMemory>,
    snapshot: &Snapshot,
) -> BTreeMap<VmId, Mib> {
    let refused = grants.iter().filter_map(|g| Some(g.refused?.extra));
    let owed = grants.iter().map(|g| g.measured().reclaimed + g.measured().deflatable);
    let owed: Size = owed.chain(refused).sum();
    let mut spare = node.as_ref().map_or(Size::ZERO, |node| node.for_extra(owed));

    let mut containers: Vec<_> = grants
        .iter()
        .filter_map(|grant| {
            let vm = snapshot.vms.get(&grant.standing().vm)?;
            let hard = vm.container.as_ref()?.hard_limit?;
            let maximum = maximum(grant, vm, snapshot, hard)?;
            let size = vm.memory.total.get()?;
            let next = grant.step.as_ref().map_or(size, |step| step.to.to_mib());
            let wanted = Size::from(ContainerLimits::with_gap(next, Some(maximum))) - next.into();
            let open = (Size::from(hard) - size.into()).min(wanted);
            Some((grant.standing().priority, vm.id, maximum, open, wanted - open))
        })
        .collect();
    // The lowest priority loses its gap first, and the highest gets one first.
    containers.sort_by_key(|&(priority, ..)| Reverse(priority));
    while spare < Size::ZERO
        && let Some((.., open, _)) = containers.pop()
    {
        spare += open;
    }

    let mut gaps = BTreeMap::new();
    for (_, vm, maximum, _, lacks) in containers {
        // As much again must stay free, or the node's usual fluctuation would close the gap at once.
        if lacks * 2.0 <= spare {
            spare -= lacks;
            gaps.insert(vm, maximum);
            if let Some(node) = &mut node {
                node.hand_out(lacks);
            }
        }
    }
    gaps
}

/// The size up to which the agent would grow `vm` now, if it may grow. While that is unknown, the `hard` limit stays as it is.
fn maximum(grant: &Grant, vm: &VmView, snapshot: &Snapshot, hard: Mib) -> Option<Mib> {
    if grant.standing().has_opted_out {
        return None;
    }
    // The maximum can follow a configured size that an admin is lowering.
    let mut edits = snapshot.cluster.by_hand.iter();
    let is_lowered = vm.memory.configured < vm.configured_options.memory
        && edits.any(|edit| edit.vm == vm.id && !edit.settled);
    match (check_growth(vm, snapshot), &grant.reason) {
        (Err(Reason::Unmeasured { .. }), _) | (Ok(()), Reason::Unmeasured { .. }) => Some(hard),
        (Ok(()), _) if is_lowered => Some(hard),
        (Ok(()), _) if grant.standing().is_automatic => {
            Some(Size::from(grant.allowed().max?).to_mib())
        }
        _ => None,
    }
}
