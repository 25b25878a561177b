//! How many more guests fit into a cluster with HA guests, so that it can still lose any node.

use vm_autoscale_model::failover::{FailoverAnswer, GuestFacts, HaRules, MoreGuests, MoreOnNode};
use vm_autoscale_model::{Mib, VmId};

use super::fit::{Footprint, sufficient};
use super::{Cluster, Scope};

/// The largest count. It bounds the work for huge nodes with tiny guests.
const MOST: u32 = 5000;
/// The number of the first new guest.
const FIRST_ID: u32 = 999_990_000;

/// The new guests are unmanaged HA guests of the typical size. `None` without HA guests.
pub(super) fn spare(cluster: &Cluster<'_>) -> Option<MoreGuests> {
    let facts = cluster.facts;
    let size =
        |guest: &GuestFacts| sufficient(guest).map_or(guest.size, |size| size.min(guest.size));
    let each = MoreGuests::typical_size(
        cluster.guests.iter().flatten().map(|guest| (guest.kind, size(guest))),
    );
    if cluster.ha_guests == 0 {
        return None;
    }
    let each = each?;

    let new = new_guests(cluster, each);
    let survives = |count: &usize| {
        let cluster = Cluster::new(facts, &new[..*count]);
        let answer = |lost| cluster.takeover(lost, Scope::Ha, false).answer;
        (0..facts.nodes.len()).all(|lost| answer(lost) != FailoverAnswer::No)
    };
    let count = if survives(&0) {
        (1..=new.len()).collect::<Vec<_>>().partition_point(survives)
    } else {
        0
    };
    let nodes = facts.nodes.iter().map(|node| MoreOnNode {
        node: node.name.clone(),
        count: new[..count].iter().filter(|guest| guest.node == node.name).count(),
    });
    Some(MoreGuests::new(each, true, nodes.collect()))
}

/// The guests that fit while no node fails, each on the node that has the most capacity then.
fn new_guests(cluster: &Cluster<'_>, each: Mib) -> Vec<GuestFacts> {
    let capacity_of = |at: usize| {
        let node = &cluster.facts.nodes[at];
        let footprints = &cluster.footprints[at];
        let taken = footprints.iter().map(|footprint| footprint.least).sum();
        Some((&node.name, node.size?.for_guests.saturating_sub(taken)))
    };
    let mut capacities: Vec<_> = cluster.survivors(usize::MAX).filter_map(capacity_of).collect();
    let ids = (FIRST_ID..FIRST_ID + MOST).filter_map(|id| VmId::try_from(id).ok());
    let place = |id: VmId| {
        let (node, capacity) = capacities.iter_mut().rev().max_by_key(|(_, capacity)| *capacity)?;
        let guest = GuestFacts {
            ha: Some(HaRules::default()),
            ..GuestFacts::new(id, (*node).clone(), each)
        };
        *capacity = Mib(capacity.0.checked_sub(Footprint::resident(&guest, false).size.0)?);
        Some(guest)
    };
    ids.map_while(place).collect()
}
