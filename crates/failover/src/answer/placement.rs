//! The node that each guest of a lost node gets.
//!
//! High availability recovers the guests in the order of their names, also the stopped ones. A VM that does not start for
//! lack of CPUs moves on in a later round, when all others have their nodes (pve-ha-manager: Manager.pm: manage,
//! next_state_started). That move is a migration, so nothing relies on it for a guest that lacks a disk or a device.

use std::cmp::Reverse;

use vm_autoscale_model::failover::{
    AgentObstacle, Counted, FailoverObstacle, GuestFacts, HaRules, HaState, NodeFacts,
};
use vm_autoscale_model::{GuestKind, Mib, VmId};

use super::Cluster;
use super::fit::Footprint;
use super::manager::Manager;

/// The new nodes of the guests.
#[derive(Debug, Clone)]
pub(super) struct Placement<'a> {
    lost: usize,
    /// The guests that each node gets, in the order of their starts.
    pub(super) arrivals: Vec<Vec<Footprint<'a>>>,
    /// Why the first guest that could not be placed has no node.
    pub(super) obstacle: Option<FailoverObstacle>,
    pub(super) cannot_start: Vec<VmId>,
    /// The guests that their rules allow on no other node.
    pub(super) stays_down: Vec<VmId>,
}

impl<'a> Placement<'a> {
    /// Places the HA guests among `homeless`.
    pub(super) fn by_scheduler(
        cluster: &Cluster<'a>,
        lost: usize,
        homeless: &[(&'a GuestFacts, usize)],
        counted: Counted,
    ) -> Self {
        let mut placement = Self {
            lost,
            arrivals: vec![Vec::new(); cluster.guests.len()],
            obstacle: None,
            cannot_start: Vec::new(),
            stays_down: Vec::new(),
        };
        let nodes = &cluster.facts.nodes;
        let stopped = cluster.idle.iter().filter(|(guest, node)| {
            guest.state() == HaState::Stopped && (*node == lost || !nodes[*node].online)
        });
        let guests = homeless.iter().chain(stopped);
        let mut waiting: Vec<_> = guests
            .filter_map(|&(it, from)| Some((it, from, it.ha.as_ref()?, Vec::new())))
            .collect();
        // `ct:200` comes before `vm:1000`, and that before `vm:101`.
        waiting.sort_by_cached_key(|(it, ..)| (it.kind == GuestKind::Qemu, it.id.to_string()));
        let mut manager = Manager::new(cluster, lost, counted);
        while !waiting.is_empty() {
            for (guest, from, rules, mut tried) in std::mem::take(&mut waiting) {
                let vmid = Some(guest.id);
                let choice = manager.place(guest, from, rules, &tried);
                match choice.map(|to| (to, refusal(guest, &nodes[to]))) {
                    _ if rules.state == HaState::Stopped => {}
                    Some((to, None)) => placement.add(cluster, (guest, from), to),
                    Some((to, Some(FailoverObstacle::TooFewCpus { .. })))
                        if tried.len() < rules.relocations as usize =>
                    {
                        tried.push(to);
                        waiting.push((guest, from, rules, tried));
                    }
                    Some((_, Some(obstacle))) => placement.refuse(guest, obstacle),
                    None if !tried.is_empty() => {
                        placement.refuse(guest, FailoverObstacle::TooFewCpus { vmid })
                    }
                    None if are_its_nodes_away(cluster, lost, from, rules) => {
                        placement.refuse(guest, FailoverObstacle::NoNode { vmid })
                    }
                    None => placement.stays_down.push(guest.id),
                }
            }
            manager.end_round();
        }
        placement
    }

    /// Places the other guests among `homeless` as a careful admin would: the largest first, each on the fullest node that
    /// holds it, or else on the emptiest. `taken` is the memory with which a guest counts.
    pub(super) fn with_rest(
        mut self,
        cluster: &Cluster<'a>,
        homeless: &[(&'a GuestFacts, usize)],
        taken: fn(&Footprint<'a>) -> Mib,
    ) -> Self {
        let capacity_of = |node: usize| {
            let size = cluster.facts.nodes[node].size?;
            let all = cluster.footprints[node].iter().chain(&self.arrivals[node]);
            let left = size.for_guests.as_f64() - all.map(taken).sum::<Mib>().as_f64();
            Some((node, left))
        };
        let mut capacities: Vec<_> = cluster.survivors(self.lost).filter_map(capacity_of).collect();
        let mut guests: Vec<_> = homeless.iter().filter(|(guest, _)| guest.ha.is_none()).collect();
        guests.sort_by_key(|(guest, _)| Reverse(taken(&Footprint::arrival(guest, true))));
        for &(guest, from) in guests {
            let refusal_of = |node: usize| refusal(guest, &cluster.facts.nodes[node]);
            let after = capacities.iter_mut().filter(|(node, _)| refusal_of(*node).is_none());
            let after = after.map(|(node, left)| {
                let footprint = taken(&arrival(cluster, (guest, from), *node));
                (*node, *left - footprint.as_f64(), left)
            });
            let best = after.min_by(|(_, a, _), (_, b, _)| {
                ((*a < 0.0).cmp(&(*b < 0.0))).then(a.abs().total_cmp(&b.abs()))
            });
            let vmid = Some(guest.id);
            match best {
                Some((node, after, left)) => {
                    *left = after;
                    self.add(cluster, (guest, from), node);
                }
                None => {
                    let why = cluster.survivors(self.lost).find_map(refusal_of);
                    self.refuse(guest, why.unwrap_or(FailoverObstacle::NoNode { vmid }));
                }
            }
        }
        self
    }

    fn refuse(&mut self, guest: &GuestFacts, why: FailoverObstacle) {
        self.obstacle.get_or_insert(why);
        self.cannot_start.push(guest.id);
    }

    fn add(&mut self, cluster: &Cluster<'a>, guest: (&'a GuestFacts, usize), to: usize) {
        let node = &cluster.facts.nodes[to];
        // An agent that may not reclaim memory still returns it.
        let returns_memory = matches!(node.agent, Ok(_) | Err(AgentObstacle::NoOffer));
        if guest.0.starts_reduced && guest.0.ha.is_some() && !returns_memory {
            let node = node.name.clone();
            self.obstacle.get_or_insert(FailoverObstacle::StaysReduced { node });
        }
        self.arrivals[to].push(arrival(cluster, guest, to));
    }
}

/// The footprint of a guest on the node `to`. Ballooning counts only if the agent there has the same settings.
fn arrival<'a>(
    cluster: &Cluster<'a>,
    (guest, from): (&'a GuestFacts, usize),
    to: usize,
) -> Footprint<'a> {
    let [from, to] = [from, to].map(|node| &cluster.facts.nodes[node]);
    let footprint = Footprint::arrival(guest, to.agent.is_ok() && from.agent == to.agent);
    if guest.makes_room_on.contains(&to.name) { footprint.after_making_room() } else { footprint }
}

/// Whether `rules` allow other nodes than `from`, but none of them can get guests now.
fn are_its_nodes_away(cluster: &Cluster<'_>, lost: usize, from: usize, rules: &HaRules) -> bool {
    let nodes = &cluster.facts.nodes;
    let is_allowed =
        |at: usize| at != from && (!rules.is_strict || rules.nodes.contains_key(&nodes[at].name));
    (0..nodes.len()).any(is_allowed) && !cluster.survivors(lost).any(is_allowed)
}

/// The reason why `guest` does not start on `node`.
fn refusal(guest: &GuestFacts, node: &NodeFacts) -> Option<FailoverObstacle> {
    let vmid = Some(guest.id);
    let name = &node.name;
    let missing = guest.resources.iter().find(|(_, nodes)| !nodes.contains(name));
    match (missing, node.size) {
        (Some(&(resource, _)), _) => {
            Some(FailoverObstacle::NotOnNode { vmid, resource, node: name.clone() })
        }
        (None, None) => Some(FailoverObstacle::NoStatus { node: name.clone() }),
        (None, Some(size)) => {
            (size.cpus < guest.least_cpus).then_some(FailoverObstacle::TooFewCpus { vmid })
        }
    }
}
