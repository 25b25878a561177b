//! Prepares the node for [a time in which the agent cannot act](crate::guest::absence). Every plan has this part, because a stop or a
//! kill can come at any tick.

use std::collections::BTreeMap;

use vm_autoscale_model::{
    Change, LiveSizes, Moment, Reason, Resource, Safeguards, Size, Snapshot, VmId, VmView,
};

use super::grant::Grant;
use super::live_sizes::LiveGuest;
use super::memory::NodeMemory;
use crate::guest::absence::is_killed_first;
use crate::guest::allowance::Step;
use crate::guest::methods::UsableMethod;
use crate::learned::Learned;

/// `node` is `None` if its memory is unknown.
pub(crate) fn safeguards(
    grants: &[Grant],
    guests: &[LiveGuest<'_>],
    live: &LiveSizes,
    node: Option<&NodeMemory>,
    snapshot: &Snapshot,
    learned: &Learned,
    now: Moment,
) -> Safeguards {
    let killed_first = guests.iter().filter_map(|LiveGuest { vm, grant, .. }| {
        let balloon = &learned.state(vm.id, Resource::Memory).balloon;
        let more = grant.allocation_delta().max(Size::ZERO);
        Some((vm.id, is_killed_first(vm, balloon, more, now)?))
    });
    let killed_first: BTreeMap<VmId, bool> = killed_first.collect();
    let spare = node.map_or(Size::ZERO, |node| node.spare_without_growth(grants));
    let mut at_stop = returns_at_stop(grants, spare);
    // A stop only returns what was reclaimed, and starts no command for that.
    at_stop.retain(|change| live.live_size(change).is_some_and(|it| !it.is_lasting));
    at_stop.extend(grants.iter().filter_map(shrink_at_stop));
    let depends = node.is_some_and(NodeMemory::depends_on_auto_ballooning);
    // Otherwise unmanaged VMs would bear all of pvestatd's pressure. A grown VM would lose its job to it.
    let squeezes = node.is_some_and(NodeMemory::is_squeezing_unmanaged);
    let goes_back = |vm: &VmView| depends || squeezes && killed_first.get(&vm.id) == Some(&false);
    let taken_over =
        snapshot.vms.values().filter(|vm| vm.owner == snapshot.node && lacks_its_minimum(vm));
    let needs_auto_ballooning = taken_over.filter(|vm| goes_back(vm)).map(|vm| vm.id).collect();
    Safeguards { killed_first, at_stop, needs_auto_ballooning }
}

/// Whether the agent has deleted the `balloon` of an auto-ballooned VM, and can write it back now.
fn lacks_its_minimum(vm: &VmView) -> bool {
    vm.configured_options.auto_ballooning().can_lower()
        && vm.memory.balloon.configured.is_none()
        && vm.lock.is_none()
        && !vm.pending.iter().any(|option| option == "balloon")
}

/// The change that takes back the unused growth of a guest before the agent stops.
fn shrink_at_stop(grant: &Grant) -> Option<Change> {
    let step = grant.reclaimable().without_unused_growth.as_ref()?;
    (grant.allocation_delta() <= Size::ZERO).then(|| grant.change(step, Reason::UnusedGrowth))
}

/// Divides all `spare` memory among the guests below their configured size. A free buffer is useless once the agent has
/// stopped. Growth counts as spare, because the node's OOM killer ends a grown guest first.
fn returns_at_stop(grants: &[Grant], spare: Size) -> Vec<Change> {
    let reduced = grants.iter().filter(|g| {
        g.standing().resource == Resource::Memory && g.allocation_delta() <= Size::ZERO
    });
    let reduced = reduced.filter_map(|g| {
        let adjustment = g.adjustment()?;
        Some((g, &adjustment.method, adjustment.grows_to? - adjustment.method.allocation))
    });
    let lacking: Size = reduced.clone().map(|(.., lacks)| lacks).sum();
    let change = |(grant, method, lacks): (&Grant, &UsableMethod, Size)| {
        let to = if spare < lacking {
            method.valid_sizes.stop_at_most(method.allocation + lacks * (spare / lacking).max(0.0))
        } else {
            method.allocation + lacks
        };
        let original = method.amount(method.allocation + lacks);
        let step = Step::new(method.clone(), to);
        method.grows_to(to).then(|| grant.change(&step, Reason::GetsBack { original }))
    };
    reduced.filter_map(change).collect()
}
