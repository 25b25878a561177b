//! Whether the cluster can lose a node.
//!
//! The loss of each node is simulated in turn:
//!
//! 1. `placement` assigns its guests to the other nodes, as the HA `manager` would.
//! 2. `fit` checks each node that receives guests: first at their configured sizes, then with ballooning.
//!
//! `spare` counts the new guests that the cluster can
//! take before an answer becomes `no`.

mod fit;
mod manager;
mod placement;
mod spare;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use vm_autoscale_model::failover::{
    Arrivals, ClusterFacts, Counted, Failover, FailoverAnswer, FailoverObstacle, GuestFacts,
    HaState, NodeFacts, NodeLoss, Scheduler, Takeover,
};
use vm_autoscale_model::{GuestKind, Mib, VmId};

use fit::Footprint;
use placement::Placement;

/// The answers for all nodes of a cluster.
pub fn failover(facts: &ClusterFacts) -> Failover {
    let cluster = Cluster::new(facts, &[]);
    let at_best = with_present_use(facts);
    let at_best = at_best.as_ref().map(|facts| Cluster::new(facts, &[]));
    let if_resources_exist = |lost, scope| {
        let verdict = cluster.takeover(lost, scope, true);
        let at_best = if verdict.lacks_mib > Mib::ZERO { at_best.as_ref() } else { None };
        match at_best.map(|cluster| cluster.takeover(lost, scope, false)) {
            Some(best) if !best.fails() => {
                Takeover { unknown: true, opt_in: Vec::new(), make_smaller: Vec::new(), ..verdict }
            }
            Some(best) if best.lacks_mib == Mib::ZERO => best,
            _ => verdict,
        }
    };
    let takeover = |lost, scope| {
        let verdict = if_resources_exist(lost, scope);
        let homeless = cluster.homeless(lost, scope);
        let arrives_unchecked = |guest: &GuestFacts| {
            let mut targets = verdict.placement.iter();
            targets.any(|to| guest.unchecked_on.contains(&to.node) && to.guests.contains(&guest.id))
        };
        let unchecked = homeless.iter().find(|(guest, _)| arrives_unchecked(guest));
        match unchecked {
            Some((guest, _)) if verdict.answer != FailoverAnswer::No => Takeover {
                answer: FailoverAnswer::No,
                unknown: true,
                obstacle: Some(FailoverObstacle::Unchecked { vmid: Some(guest.id) }),
                ..verdict
            },
            _ => verdict,
        }
    };
    let loss = |(lost, node): (usize, &NodeFacts)| NodeLoss {
        node: node.name.clone(),
        online: node.online,
        agent: node.agent.as_ref().err().copied(),
        ha: takeover(lost, Scope::Ha),
        all: takeover(lost, Scope::All),
    };
    let nodes: Vec<_> = facts.nodes.iter().enumerate().map(loss).collect();
    let is_unknown = |guest: &&GuestFacts| {
        guest.managed && guest.kind == GuestKind::Qemu && guest.peak.is_none()
    };
    let with_agent = cluster.guests.iter().zip(&facts.nodes).filter(|(_, it)| it.agent.is_ok());
    let guests = with_agent.flat_map(|(guests, _)| guests.iter().copied());
    let failover = Failover {
        at: facts.at,
        scheduler: facts.scheduler,
        ha_guests: cluster.ha_guests,
        better_crs: better_crs(facts, &nodes),
        nodes,
        spare: spare::spare(&cluster),
        unknown_needs: guests.filter(is_unknown).count(),
        unknown_containers: facts.guests.iter().filter(|guest| counts_at_limit(guest)).count(),
        not_understood: facts.not_understood.clone(),
        rebalances: facts.rebalances_above.is_some() && facts.scheduler != Scheduler::Basic,
        ..Failover::default()
    };
    crate::with_texts(failover)
}

/// Whether `guest` is a running container whose peak is unknown.
fn counts_at_limit(guest: &GuestFacts) -> bool {
    guest.kind == GuestKind::Lxc && guest.state() == HaState::Started && guest.peak.is_none()
}

/// A copy of the facts in which containers without a known peak stay at their present need; `None` if there are none.
/// Their limits often exceed the node's memory. So if guests fit in this copy but not at the limits, the answer is
/// unknown, not `no`.
fn with_present_use(facts: &ClusterFacts) -> Option<ClusterFacts> {
    let mut facts = facts.guests.iter().any(counts_at_limit).then(|| facts.clone())?;
    for guest in facts.guests.iter_mut().filter(|guest| counts_at_limit(guest)) {
        guest.peak = guest.occupied;
    }
    Some(facts)
}

/// The `crs` value that selects the `static` scheduler, if all guests would fit with it and no answer would become `no`.
fn better_crs(facts: &ClusterFacts, losses: &[NodeLoss]) -> Option<String> {
    let lacks = |loss: &NodeLoss| loss.ha.fails() && loss.ha.lacks_mib > Mib::ZERO;
    if facts.scheduler != Scheduler::Basic || !losses.iter().any(lacks) {
        return None;
    }
    let facts = ClusterFacts { scheduler: Scheduler::Static, ..facts.clone() };
    let cluster = Cluster::new(&facts, &[]);
    let helps = losses.iter().enumerate().all(|(lost, before)| {
        let after = cluster.takeover(lost, Scope::Ha, false);
        !after.fails() || (after.lacks_mib == Mib::ZERO && after.obstacle == before.ha.obstacle)
    });
    helps.then(|| [&["ha=static".to_owned()], &facts.crs_options[..]].concat().join(","))
}

/// The guests of a lost node that need another one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Scope {
    Ha,
    All,
}

/// The facts, arranged by node. A node is its index in [`ClusterFacts::nodes`].
struct Cluster<'a> {
    facts: &'a ClusterFacts,
    /// The guests that run.
    guests: Vec<Vec<&'a GuestFacts>>,
    /// The memory that these guests take.
    footprints: Vec<Vec<Footprint<'a>>>,
    /// The HA guests that are stopped or have failed, with their nodes.
    idle: Vec<(&'a GuestFacts, usize)>,
    /// The node of each HA guest that is not stopped.
    ha_nodes: BTreeMap<VmId, usize>,
    /// The number of HA guests that run.
    ha_guests: usize,
}

impl<'a> Cluster<'a> {
    fn new(facts: &'a ClusterFacts, new_guests: &'a [GuestFacts]) -> Self {
        let index: BTreeMap<_, _> = facts.nodes.iter().map(|node| &node.name).zip(0..).collect();
        let all = facts.guests.iter().chain(new_guests);
        Self::with_guests(facts, all.filter_map(|guest| Some((guest, *index.get(&guest.node)?))))
    }

    fn with_guests(
        facts: &'a ClusterFacts,
        all: impl Iterator<Item = (&'a GuestFacts, usize)>,
    ) -> Self {
        let mut guests = vec![Vec::new(); facts.nodes.len()];
        let mut ha_nodes = BTreeMap::new();
        let mut idle = Vec::new();
        for (guest, node) in all {
            match guest.state() {
                HaState::Started => guests[node].push(guest),
                HaState::Stopped | HaState::Error => idle.push((guest, node)),
            }
            if guest.ha.is_some() && guest.state() != HaState::Stopped {
                ha_nodes.insert(guest.id, node);
            }
        }
        let footprints = guests.iter().zip(&facts.nodes).map(|(guests, node)| {
            let footprint = |guest: &&'a GuestFacts| Footprint::resident(guest, node.agent.is_ok());
            guests.iter().map(footprint).collect()
        });
        Self {
            facts,
            footprints: footprints.collect(),
            ha_guests: guests.iter().flatten().filter(|guest| guest.ha.is_some()).count(),
            guests,
            idle,
            ha_nodes,
        }
    }

    /// The cluster after the migration that `ha-auto-rebalance` makes while `lost` waits for its fence, if it makes one.
    fn rebalanced(&self, lost: usize) -> Option<Self> {
        let (moved, to) = manager::rebalancing(self, lost)?;
        let running = self
            .guests
            .iter()
            .zip(0..)
            .flat_map(|(all, node)| all.iter().map(move |guest| (*guest, node)));
        let running =
            running.map(|(it, node)| (it, if moved.contains(&it.id) { to } else { node }));
        Some(Self::with_guests(self.facts, running.chain(self.idle.iter().copied())))
    }

    /// The nodes that can get guests if `lost` fails.
    fn survivors(&self, lost: usize) -> impl Iterator<Item = usize> {
        let nodes = self.facts.nodes.iter().enumerate();
        let usable = nodes.filter(move |(at, it)| *at != lost && it.online && !it.in_maintenance);
        usable.map(|(at, _)| at)
    }

    /// The guests that need a new node if `lost` fails, each with its present node. Includes the guests of offline nodes.
    fn homeless(&self, lost: usize, scope: Scope) -> Vec<(&'a GuestFacts, usize)> {
        let nodes = self.facts.nodes.iter().enumerate();
        let gone = nodes.filter(|(at, node)| *at == lost || !node.online);
        let guests = gone.flat_map(|(at, _)| self.guests[at].iter().map(move |guest| (*guest, at)));
        let wanted = guests.filter(|(guest, _)| scope == Scope::All || guest.ha.is_some());
        wanted.collect()
    }

    /// The answer for the guests in `scope`. With `advises`, a `no` names the guests that would make it a `yes`.
    fn takeover(&self, lost: usize, scope: Scope, advises: bool) -> Takeover {
        let homeless = self.homeless(lost, scope);
        let verdict = match self.obstacle(lost, scope, &homeless) {
            _ if !self.facts.not_understood.is_empty() => {
                Takeover { answer: FailoverAnswer::No, unknown: true, ..Takeover::default() }
            }
            Some(obstacle) => Takeover {
                answer: FailoverAnswer::No,
                obstacle: Some(obstacle),
                ..Takeover::default()
            },
            None => {
                let judge = |cluster: &Self, counted: Counted| {
                    let placement = Placement::by_scheduler(cluster, lost, &homeless, counted);
                    cluster.judge_with_rest(placement, &homeless, advises)
                };
                let rebalanced =
                    self.rebalanced(lost).map(|cluster| judge(&cluster, Counted::AllGuests));
                let as_now = self.countings().iter().map(|counted| judge(self, *counted));
                let as_now = as_now.reduce(worse).unwrap_or_default();
                // The rebalancing migration can come before or after the recovery, so the worse answer counts. If both
                // are equal, show the order that was recorded on a real cluster: no manager runs, and so none migrates,
                // until the lock of a lost master expires.
                let is_master = self.facts.master.as_ref() == Some(&self.facts.nodes[lost].name);
                match rebalanced {
                    Some(rebalanced) if is_master => worse(as_now, rebalanced),
                    Some(rebalanced) => worse(rebalanced, as_now),
                    None => as_now,
                }
            }
        };
        Takeover {
            guests: homeless.len(),
            memory_mib: homeless.iter().map(|(guest, _)| guest.next_size).sum(),
            ..verdict
        }
    }

    /// The reason why no guest is started at all. Without quorum, the HA guests of the other nodes stop too.
    fn obstacle(
        &self,
        lost: usize,
        scope: Scope,
        homeless: &[(&GuestFacts, usize)],
    ) -> Option<FailoverObstacle> {
        let nodes = self.facts.nodes.iter().enumerate();
        let others = nodes.filter(|(at, node)| *at != lost && node.online);
        let votes = others.fold(0, |sum: u32, (_, node)| sum.saturating_add(node.votes));
        let matters = !homeless.is_empty() || self.ha_guests > 0;
        if matters && votes < self.facts.needed_votes {
            return Some(FailoverObstacle::Quorum);
        }
        let waits = scope == Scope::Ha && self.facts.is_disarmed && !homeless.is_empty();
        waits.then_some(FailoverObstacle::Disarmed)
    }

    /// Versions of the HA manager count guests in two ways. If the version is unknown, the answer must hold for both.
    fn countings(&self) -> &[Counted] {
        let has_others = self.guests.iter().map(Vec::len).sum::<usize>() > self.ha_guests;
        if self.facts.counted.is_some() {
            self.facts.counted.as_slice()
        } else if has_others && self.facts.scheduler != Scheduler::Dynamic {
            &[Counted::AllGuests, Counted::HaGuests]
        } else {
            &[Counted::AllGuests]
        }
    }

    /// Adds the guests that an admin must start by hand: first at their configured sizes, then with ballooning.
    fn judge_with_rest(
        &self,
        placement: Placement<'a>,
        homeless: &[(&'a GuestFacts, usize)],
        advises: bool,
    ) -> Takeover {
        if homeless.iter().all(|(guest, _)| guest.ha.is_some()) {
            return self.judge(&placement, advises);
        }
        let in_full = placement.clone().with_rest(self, homeless, |footprint| footprint.size);
        let verdict = self.judge(&in_full, false);
        match verdict.answer {
            FailoverAnswer::No => self
                .judge(&placement.with_rest(self, homeless, |footprint| footprint.least), advises),
            _ => verdict,
        }
    }

    /// The answer for a placement. A node that gets no guest does not count.
    fn judge(&self, placement: &Placement<'a>, advises: bool) -> Takeover {
        let mut verdict = Takeover {
            obstacle: placement.obstacle.clone(),
            stays_down: placement.stays_down.clone(),
            cannot_start: placement.cannot_start.clone(),
            ..Takeover::default()
        };
        for (at, arrivals) in placement.arrivals.iter().enumerate() {
            let node = &self.facts.nodes[at];
            if arrivals.is_empty() {
                continue;
            }
            let Some(size) = node.size else {
                continue;
            };
            verdict.placement.push(Arrivals {
                node: node.name.clone(),
                guests: arrivals.iter().map(|footprint| footprint.guest.id).collect(),
            });
            let fit = fit::fit(size.for_guests, &self.footprints[at], arrivals);
            verdict.answer = verdict.answer.max(fit.answer);
            if fit.answer != FailoverAnswer::No {
                continue;
            }
            verdict.lacks_mib = verdict.lacks_mib + fit.lacks;
            verdict.full_nodes.push(node.name.clone());
            if fit.is_too_fast {
                verdict.obstacle.get_or_insert(FailoverObstacle::TooFast);
            }
            if advises {
                fit::advise(size.for_guests, &self.footprints[at], arrivals, &mut verdict);
            }
        }
        if verdict.obstacle.is_some() {
            verdict.answer = FailoverAnswer::No;
        }
        verdict.opt_in.sort();
        verdict.make_smaller.sort();
        verdict
    }
}

/// The worse of two answers, or else the first, with the advice for both.
fn worse(one: Takeover, other: Takeover) -> Takeover {
    let (mut worse, better) = if (one.answer, one.lacks_mib) >= (other.answer, other.lacks_mib) {
        (one, other)
    } else {
        (other, one)
    };
    for (all, more) in
        [(&mut worse.opt_in, better.opt_in), (&mut worse.make_smaller, better.make_smaller)]
    {
        all.extend(more);
        all.sort();
        all.dedup();
    }
    worse.still_lacks_mib = worse.still_lacks_mib.max(better.still_lacks_mib);
    worse.obstacle = worse.obstacle.or(better.obstacle);
    worse
}
