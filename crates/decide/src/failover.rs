//! Whether the cluster can lose a node.
//!
//! For each node, `placement` gives its guests to the others as high availability would, and `fit` judges each node
//! that gets some. `offer` says how far a VM gives way, and `spare` how many new guests change no answer to `no`.

mod fit;
mod offer;
mod placement;
mod spare;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use vm_autoscale_model::failover::{
    ClusterFacts, Failover, FailoverAnswer, FailoverObstacle, GuestFacts, NodeFacts, NodeLoss,
    Scheduler, Takeover,
};
use vm_autoscale_model::{GuestKind, VmId};

use fit::Share;
use placement::{Counted, Placement};

pub use offer::{least_size, offer_of_managed};

/// The answers for all nodes of a cluster.
pub fn failover(facts: &ClusterFacts) -> Failover {
    let cluster = Cluster::new(facts, &[]);
    let loss = |(lost, node): (usize, &NodeFacts)| NodeLoss {
        node: node.name.clone(),
        online: node.online,
        agent: node.agent.as_ref().err().copied(),
        ha: cluster.takeover(lost, Scope::Ha, true),
        all: cluster.takeover(lost, Scope::All, true),
    };
    let nodes = Vec::from_iter(facts.nodes.iter().enumerate().map(loss));
    let is_unknown = |guest: &&GuestFacts| {
        guest.managed && guest.kind == GuestKind::Qemu && guest.peak.is_none()
    };
    let with_agent = (cluster.guests.iter().zip(&facts.nodes)).filter(|(_, it)| it.agent.is_ok());
    let guests = with_agent.flat_map(|(guests, _)| guests.iter().copied());
    let failover = Failover {
        at: facts.at,
        scheduler: facts.scheduler,
        ha_guests: cluster.ha_nodes.len(),
        nodes,
        spare: spare::spare(&cluster),
        unknown_needs: guests.filter(is_unknown).count(),
        summary: String::new(),
        next: Vec::new(),
        notes: Vec::new(),
    };
    failover.with_texts()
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
    guests: Vec<Vec<&'a GuestFacts>>,
    /// The memory that these guests take.
    shares: Vec<Vec<Share<'a>>>,
    /// The node of each HA guest.
    ha_nodes: BTreeMap<VmId, usize>,
}

impl<'a> Cluster<'a> {
    fn new(facts: &'a ClusterFacts, new_guests: &'a [GuestFacts]) -> Self {
        let index = BTreeMap::from_iter(facts.nodes.iter().map(|node| &node.name).zip(0..));
        let (mut guests, mut ha_nodes) = (vec![Vec::new(); facts.nodes.len()], BTreeMap::new());
        for guest in facts.guests.iter().chain(new_guests) {
            if let Some(&node) = index.get(&guest.node) {
                guests[node].push(guest);
                ha_nodes.extend(guest.ha.as_ref().map(|_| (guest.id, node)));
            }
        }
        let shares = guests.iter().zip(&facts.nodes).map(|(guests, node)| {
            let share = |guest: &&'a GuestFacts| Share::resident(guest, node.agent.is_ok());
            guests.iter().map(share).collect()
        });
        Self {
            facts,
            shares: shares.collect(),
            guests,
            ha_nodes,
        }
    }

    /// The nodes that can get guests if `lost` fails.
    fn survivors(&self, lost: usize) -> impl Iterator<Item = usize> {
        let nodes = self.facts.nodes.iter().enumerate();
        let usable = nodes.filter(move |(at, it)| *at != lost && it.online && !it.in_maintenance);
        usable.map(|(at, _)| at)
    }

    /// The guests that need a node if `lost` fails, each with its present one. Those of offline nodes still wait for theirs.
    fn homeless(&self, lost: usize, scope: Scope) -> Vec<(&'a GuestFacts, usize)> {
        let nodes = self.facts.nodes.iter().enumerate();
        let gone = nodes.filter(|(at, node)| *at == lost || !node.online);
        let guests = gone.flat_map(|(at, _)| self.guests[at].iter().map(move |guest| (*guest, at)));
        let wanted = guests.filter(|(guest, _)| scope == Scope::All || guest.ha.is_some());
        wanted.collect()
    }

    /// The answer for the guests in `scope`. With `advises`, a `no` names the guests that would close the gap.
    fn takeover(&self, lost: usize, scope: Scope, advises: bool) -> Takeover {
        let homeless = self.homeless(lost, scope);
        let verdict = match self.obstacle(lost, scope, &homeless) {
            Some(obstacle) => Takeover {
                answer: FailoverAnswer::No,
                obstacle: Some(obstacle),
                ..Takeover::default()
            },
            None => {
                let judge = |counted: &Counted| {
                    let placement = Placement::by_scheduler(self, lost, &homeless, *counted);
                    self.judge_with_rest(placement, &homeless, advises)
                };
                let verdicts = self.countings().iter().map(judge);
                verdicts.reduce(worse).unwrap_or_default()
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
        let matters = !homeless.is_empty() || !self.ha_nodes.is_empty();
        if matters && votes < self.facts.needed_votes {
            return Some(FailoverObstacle::Quorum);
        }
        let waits = scope == Scope::Ha && self.facts.is_disarmed && !homeless.is_empty();
        waits.then_some(FailoverObstacle::Disarmed)
    }

    /// The version of the HA manager is unknown, so the answer must hold for both ways to count.
    fn countings(&self) -> &'static [Counted] {
        let has_others = self.guests.iter().map(Vec::len).sum::<usize>() > self.ha_nodes.len();
        match has_others && self.facts.scheduler != Scheduler::Dynamic {
            true => &[Counted::AllGuests, Counted::HaGuests],
            false => &[Counted::AllGuests],
        }
    }

    /// Adds the guests that an admin starts, first by their configured sizes, and then with the agent.
    fn judge_with_rest(
        &self,
        placement: Placement<'a>,
        homeless: &[(&'a GuestFacts, usize)],
        advises: bool,
    ) -> Takeover {
        if homeless.iter().all(|(guest, _)| guest.ha.is_some()) {
            return self.judge(&placement, advises);
        }
        let in_full = placement.clone().with_rest(self, homeless, |it| it.size);
        let verdict = self.judge(&in_full, false);
        match verdict.answer {
            FailoverAnswer::No => {
                self.judge(&placement.with_rest(self, homeless, |it| it.least), advises)
            }
            _ => verdict,
        }
    }

    /// The answer for a placement. A node that gets no guest does not count.
    fn judge(&self, placement: &Placement<'a>, advises: bool) -> Takeover {
        let mut verdict = Takeover {
            obstacle: placement.obstacle.clone(),
            ..Takeover::default()
        };
        for (at, arrivals) in placement.arrivals.iter().enumerate() {
            let node = &self.facts.nodes[at];
            let Some(size) = node.size.filter(|_| !arrivals.is_empty()) else {
                continue;
            };
            let fit = fit::fit(size.for_guests, &self.shares[at], arrivals);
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
                fit::advise(size.for_guests, &self.shares[at], arrivals, &mut verdict);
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

/// The worse of two answers, with the advice for both.
fn worse(one: Takeover, other: Takeover) -> Takeover {
    let (mut worse, better) = match (one.answer, one.lacks_mib) >= (other.answer, other.lacks_mib) {
        true => (one, other),
        false => (other, one),
    };
    for (all, more) in [
        (&mut worse.opt_in, better.opt_in),
        (&mut worse.make_smaller, better.make_smaller),
    ] {
        all.extend(more);
        all.sort();
        all.dedup();
    }
    worse.still_lacks_mib = worse.still_lacks_mib.max(better.still_lacks_mib);
    worse.obstacle = worse.obstacle.or(better.obstacle);
    worse
}
