//! The node that each guest of a lost node gets.
//!
//! High availability never asks whether a guest fits. It recovers the guests in the order of their names, and gives each
//! to the best of the nodes that its rules prefer (pve-ha-manager: Manager.pm: select_service_node).

use std::cmp::Reverse;
use std::collections::BTreeMap;

use vm_autoscale_model::failover::{
    AgentGap, FailoverObstacle, GuestFacts, HaRules, Scheduler, Usage,
};
use vm_autoscale_model::{GuestKind, Mib, VmId};

use super::Cluster;
use super::fit::Share;

/// The weights of the mean and the highest CPU load, and of the same for memory (proxmox-resource-scheduling:
/// PveTopsisAlternative).
const WEIGHTS: [f64; 4] = [1.0, 2.0, 5.0, 10.0];
/// Scores that differ by less are equal.
const ROUNDING: f64 = 1e-9;

/// The guests that the schedulers `basic` and `static` count on a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Counted {
    /// Since pve-ha-manager 5.1.2.
    AllGuests,
    /// Before that.
    HaGuests,
}

/// The new nodes of the guests.
#[derive(Debug, Clone)]
pub(super) struct Placement<'a> {
    lost: usize,
    /// The guests that each node gets, in the order of their starts.
    pub(super) arrivals: Vec<Vec<Share<'a>>>,
    /// The reason why the first guest without a node has none.
    pub(super) obstacle: Option<FailoverObstacle>,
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
        };
        let mut manager = Manager::new(cluster, lost, counted);
        let mut guests = homeless.to_vec();
        // `ct:200` comes before `vm:1000`, and that before `vm:101`.
        guests.sort_by_cached_key(|(it, _)| (it.kind == GuestKind::Qemu, it.id.to_string()));
        for (guest, from) in guests {
            match guest.ha.as_ref().map(|rules| manager.recover(guest, rules)) {
                Some(Ok(to)) => placement.add(cluster, (guest, from), to),
                Some(Err(obstacle)) => _ = placement.obstacle.get_or_insert(obstacle),
                None => {}
            }
        }
        placement
    }

    /// Places the other guests among `homeless` as a careful admin would: the largest first, each on the fullest node that
    /// holds it, or else on the emptiest. `taken` is the memory with which a guest counts.
    pub(super) fn with_rest(
        mut self,
        cluster: &Cluster<'a>,
        homeless: &[(&'a GuestFacts, usize)],
        taken: fn(&Share<'a>) -> Mib,
    ) -> Self {
        let room_of = |node: usize| {
            let size = cluster.facts.nodes[node].size?;
            let all = cluster.shares[node].iter().chain(&self.arrivals[node]);
            let left = size.for_guests.as_f64() - all.map(taken).sum::<Mib>().as_f64();
            Some((node, size.cpus, left))
        };
        let mut rooms = Vec::from_iter(cluster.survivors(self.lost).filter_map(room_of));
        let has_nodes = !rooms.is_empty();
        let mut guests = Vec::from_iter(homeless.iter().filter(|(guest, _)| guest.ha.is_none()));
        guests.sort_by_key(|(guest, _)| Reverse(taken(&Share::arrival(guest, true))));
        for &(guest, from) in guests {
            let after = rooms
                .iter_mut()
                .filter(|(_, cpus, _)| *cpus >= guest.least_cpus);
            let after = after.map(|(node, _, left)| {
                let share = taken(&arrival(cluster, (guest, from), *node));
                (*node, *left - share.as_f64(), left)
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
                None if has_nodes => {
                    (self.obstacle).get_or_insert(FailoverObstacle::TooFewCpus { vmid });
                }
                None => _ = (self.obstacle).get_or_insert(FailoverObstacle::NoNode { vmid }),
            }
        }
        self
    }

    fn add(&mut self, cluster: &Cluster<'a>, guest: (&'a GuestFacts, usize), to: usize) {
        let node = &cluster.facts.nodes[to];
        // An agent without an offer still repays loans.
        let repays = matches!(node.agent, Ok(_) | Err(AgentGap::NoOffer));
        if guest.0.starts_reduced && guest.0.ha.is_some() && !repays {
            let node = node.name.clone();
            (self.obstacle).get_or_insert(FailoverObstacle::StaysReduced { node });
        }
        self.arrivals[to].push(arrival(cluster, guest, to));
    }
}

/// The share of a guest on the node `to`. An agent with other settings may not let it give way.
fn arrival<'a>(
    cluster: &Cluster<'a>,
    (guest, from): (&'a GuestFacts, usize),
    to: usize,
) -> Share<'a> {
    let [from, to] = [from, to].map(|node| &cluster.facts.nodes[node].agent);
    Share::arrival(guest, to.is_ok() && from == to)
}

/// A node as the scheduler sees it.
#[derive(Debug, Clone, Copy)]
struct Candidate {
    node: usize,
    guests: usize,
    /// The used and the whole CPU and memory.
    used: [f64; 2],
    whole: [f64; 2],
}

impl Candidate {
    fn with(mut self, usage: Usage) -> Self {
        self.guests += 1;
        self.used[0] += if usage.cores == 0.0 {
            self.whole[0]
        } else {
            usage.cores
        };
        self.used[1] += usage.memory.as_f64();
        self
    }

    fn loads(&self) -> [f64; 2] {
        [0, 1].map(|resource| self.used[resource] / self.whole[resource])
    }
}

/// The manager of high availability during one recovery.
struct Manager<'c, 'a> {
    cluster: &'c Cluster<'a>,
    scheduler: Scheduler,
    /// The online nodes, by name.
    candidates: Vec<Candidate>,
    /// The guests that it has recovered so far, with their nodes.
    recovered: BTreeMap<VmId, usize>,
}

impl<'c, 'a> Manager<'c, 'a> {
    fn new(cluster: &'c Cluster<'a>, lost: usize, counted: Counted) -> Self {
        let facts = cluster.facts;
        let candidate = |node: usize| {
            let size = facts.nodes[node].size;
            let empty = Candidate {
                node,
                guests: 0,
                used: [0.0; 2],
                whole: size.map_or([1.0; 2], |it| [it.cpus.into(), it.memory.as_f64()]),
            };
            let guests = cluster.guests[node].iter();
            let guests = guests.filter(|it| counted == Counted::AllGuests || it.ha.is_some());
            let mut candidate = guests.fold(empty, |sum, guest| sum.with(guest.scheduled));
            if let Some(size) = size.filter(|_| facts.scheduler == Scheduler::Dynamic) {
                candidate.used = [size.used.cores, size.used.memory.as_f64()];
            }
            candidate
        };
        // Without the size of each node, the manager falls back to `basic`.
        let knows_sizes = cluster
            .survivors(lost)
            .all(|node| facts.nodes[node].size.is_some());
        Self {
            cluster,
            scheduler: if knows_sizes {
                facts.scheduler
            } else {
                Scheduler::Basic
            },
            candidates: cluster.survivors(lost).map(candidate).collect(),
            recovered: BTreeMap::new(),
        }
    }

    /// Chooses the node of `guest`. If QEMU refuses to start there, the manager tries the next one.
    fn recover(&mut self, guest: &GuestFacts, rules: &HaRules) -> Result<usize, FailoverObstacle> {
        let (vmid, scores) = (Some(guest.id), self.scores(guest.scheduled));
        let mut allowed = self.allowed(rules);
        let mut obstacle = FailoverObstacle::NoNode { vmid };
        for _ in 0..=rules.relocations {
            let better = |a: usize, b: usize| {
                if scores[b] > scores[a] + ROUNDING {
                    b
                } else {
                    a
                }
            };
            let Some(best) = allowed.iter().copied().reduce(better) else {
                break;
            };
            let candidate = &mut self.candidates[best];
            let node = &self.cluster.facts.nodes[candidate.node];
            let Some(size) = node.size else {
                let node = node.name.clone();
                return Err(FailoverObstacle::NoStatus { node });
            };
            if size.cpus >= guest.least_cpus {
                *candidate = candidate.with(guest.scheduled);
                self.recovered.insert(guest.id, candidate.node);
                return Ok(candidate.node);
            }
            obstacle = FailoverObstacle::TooFewCpus { vmid };
            allowed.retain(|place| *place != best);
        }
        Err(obstacle)
    }

    /// The places in `candidates` among which the scores decide.
    fn allowed(&self, rules: &HaRules) -> Vec<usize> {
        let node = |place: &usize| self.candidates[*place].node;
        let priority = |place: &usize| rules.nodes.get(&self.cluster.facts.nodes[node(place)].name);
        let mut allowed = Vec::from_iter(0..self.candidates.len());
        let highest = allowed.iter().map(priority).max().flatten();
        allowed
            .retain(|place| priority(place) == highest && (highest.is_some() || !rules.is_strict));

        let node_of = |vm: &VmId| (self.recovered.get(vm)).or(self.cluster.ha_nodes.get(vm));
        let is_on = |vm: &VmId, place: &usize| node_of(vm) == Some(&node(place));
        allowed.retain(|place| !rules.apart.iter().any(|vm| is_on(vm, place)));
        let peers = |place: &usize| rules.together.iter().filter(|vm| is_on(vm, place)).count();
        let most = allowed.iter().map(peers).max().unwrap_or_default();
        allowed.retain(|place| peers(place) == most);
        allowed
    }

    /// The score of each candidate for a guest of this size; higher is better.
    fn scores(&self, guest: Usage) -> Vec<f64> {
        if self.scheduler == Scheduler::Basic {
            return Vec::from_iter(self.candidates.iter().map(|it| -(it.guests as f64)));
        }
        let count = self.candidates.len() as f64;
        let loads = || self.candidates.iter().map(Candidate::loads);
        let squares = [0, 1].map(|resource| loads().map(|it| it[resource].powi(2)).sum::<f64>());
        let highest = [0, 1].map(|resource| loads().map(|it| it[resource]).fold(0.0, f64::max));
        let criteria = |candidate: &Candidate| {
            let (before, after) = (candidate.loads(), candidate.with(guest).loads());
            let [cpu, memory] = [0, 1].map(|it| {
                let squares = squares[it] - before[it].powi(2) + after[it].powi(2);
                [(squares / count).sqrt(), highest[it].max(after[it])]
            });
            [cpu[0], cpu[1], memory[0], memory[1]].map(|load| 1.0 + load)
        };
        topsis(&Vec::from_iter(self.candidates.iter().map(criteria)))
    }
}

/// Scores each row by its distance from the worst values of all columns, relative to that from the best (TOPSIS). Low
/// values are good.
fn topsis(rows: &[[f64; 4]]) -> Vec<f64> {
    let columns = [0, 1, 2, 3].map(|column| {
        let values = || rows.iter().map(|row| row[column]);
        let scale = WEIGHTS[column] / values().map(|it| it * it).sum::<f64>().sqrt();
        (
            scale,
            values().fold(f64::MAX, f64::min),
            values().fold(0.0, f64::max),
        )
    });
    let score = |row: &[f64; 4]| {
        let (mut to_best, mut to_worst) = (0.0, 0.0);
        for (value, (scale, best, worst)) in row.iter().zip(columns) {
            to_best += ((value - best) * scale).powi(2);
            to_worst += ((value - worst) * scale).powi(2);
        }
        match f64::sqrt(to_best) + f64::sqrt(to_worst) {
            both if both > ROUNDING => f64::sqrt(to_worst) / both,
            _ => 0.0,
        }
    };
    rows.iter().map(score).collect()
}
