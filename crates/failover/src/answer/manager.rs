//! The choices of the HA manager (pve-ha-manager: Manager.pm).
//!
//! It never asks whether a guest fits or can start. It gives each guest to the best of the nodes that its rules prefer
//! (select_service_node).

use std::collections::BTreeMap;

use vm_autoscale_model::VmId;
use vm_autoscale_model::failover::{Counted, GuestFacts, HaRules, HaState, Scheduler, Usage};

use super::Cluster;

/// The weights of the mean and the highest CPU load, and of the same for memory (proxmox-resource-scheduling:
/// PveTopsisAlternative).
const WEIGHTS: [f64; 4] = [1.0, 2.0, 5.0, 10.0];
/// Scores that differ by less are equal.
const ROUNDING: f64 = 1e-9;
/// The part of the imbalance that a migration must remove: the default of `ha-auto-rebalance-margin`.
const MARGIN: f64 = 0.1;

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
        self.used[0] += if usage.cores == 0.0 { self.whole[0] } else { usage.cores };
        self.used[1] += usage.memory.as_f64();
        self
    }

    fn loads(&self) -> [f64; 2] {
        [0, 1].map(|resource| self.used[resource] / self.whole[resource])
    }
}

/// The manager of high availability during one recovery.
pub(super) struct Manager<'c, 'a> {
    cluster: &'c Cluster<'a>,
    scheduler: Scheduler,
    /// The online nodes, by name.
    candidates: Vec<Candidate>,
    /// The same before the recovery.
    before: Vec<Candidate>,
    /// The guests that it has recovered so far, each with its place in `candidates`.
    recovered: BTreeMap<VmId, (usize, Usage, HaState)>,
}

impl<'c, 'a> Manager<'c, 'a> {
    pub(super) fn new(cluster: &'c Cluster<'a>, lost: usize, counted: Counted) -> Self {
        let facts = cluster.facts;
        let candidate = |node: usize| {
            let size = facts.nodes[node].size;
            let empty = Candidate {
                node,
                guests: 0,
                used: [0.0; 2],
                whole: size.map_or([1.0; 2], |size| [size.cpus.into(), size.memory.as_f64()]),
            };
            let failed =
                cluster.idle.iter().filter(|(it, at)| *at == node && it.state() == HaState::Error);
            let guests = cluster.guests[node].iter().chain(failed.map(|(it, _)| it));
            let guests = guests.filter(|guest| counted == Counted::AllGuests || guest.ha.is_some());
            let mut candidate = guests.fold(empty, |sum, guest| sum.with(guest.scheduled));
            if facts.scheduler == Scheduler::Dynamic
                && let Some(size) = size
            {
                candidate.used = [size.used.cores, size.used.memory.as_f64()];
            }
            candidate
        };
        // Without the size of each node, the manager falls back to `basic`.
        let knows_sizes = cluster.survivors(lost).all(|node| facts.nodes[node].size.is_some());
        let candidates: Vec<_> = cluster.survivors(lost).map(candidate).collect();
        Self {
            cluster,
            scheduler: if knows_sizes { facts.scheduler } else { Scheduler::Basic },
            before: candidates.clone(),
            candidates,
            recovered: BTreeMap::new(),
        }
    }

    /// Chooses a node for a guest of the node `from`, but none of those `tried`. The guest counts there from now on.
    pub(super) fn place(
        &mut self,
        guest: &GuestFacts,
        from: usize,
        rules: &HaRules,
        tried: &[usize],
    ) -> Option<usize> {
        let mut usage = guest.scheduled;
        let is_dynamic = self.scheduler == Scheduler::Dynamic;
        // `dynamic` reads the status of a container, which has the CPUs of its old node if it has no limit.
        if is_dynamic && usage.cores == 0.0 {
            usage.cores = self.cluster.facts.nodes[from].size.map_or(0.0, |size| size.cpus.into());
        }
        let mut allowed = self.allowed(rules);
        allowed.retain(|place| !tried.contains(&self.candidates[*place].node));
        let peers =
            |place: &usize| rules.together.iter().filter(|vm| self.is_on(vm, *place)).count();
        let with_peers =
            allowed.iter().copied().rev().max_by_key(peers).filter(|place| peers(place) > 0);
        let scores = self.scores(usage);
        let better = |a: usize, b: usize| {
            if scores[b] > scores[a] + ROUNDING { b } else { a }
        };
        let best = with_peers.or(allowed.into_iter().reduce(better))?;
        // For `dynamic`, a guest that is asked to stop is part of the measured load (Usage.pm: add_service_usage).
        if !is_dynamic || rules.state == HaState::Started {
            self.candidates[best] = self.candidates[best].with(usage);
        }
        self.recovered.insert(guest.id, (best, usage, rules.state));
        Some(self.candidates[best].node)
    }

    /// In the next round, a stopped guest counts nowhere, and one that has moved on counts only on its last node.
    pub(super) fn end_round(&mut self) {
        self.recovered.retain(|_, (.., state)| *state == HaState::Started);
        self.candidates.clone_from(&self.before);
        for &(place, usage, _) in self.recovered.values() {
            self.candidates[place] = self.candidates[place].with(usage);
        }
    }

    fn is_on(&self, vm: &VmId, place: usize) -> bool {
        match self.recovered.get(vm) {
            Some((at, ..)) => *at == place,
            None => self.cluster.ha_nodes.get(vm) == Some(&self.candidates[place].node),
        }
    }

    /// The places in `candidates` with the highest priority, without those of the guests to avoid.
    fn allowed(&self, rules: &HaRules) -> Vec<usize> {
        let node = |place: &usize| self.candidates[*place].node;
        let priority = |place: &usize| rules.nodes.get(&self.cluster.facts.nodes[node(place)].name);
        let mut allowed: Vec<_> = (0..self.candidates.len()).collect();
        let highest = allowed.iter().map(priority).max().flatten();
        allowed
            .retain(|place| priority(place) == highest && (highest.is_some() || !rules.is_strict));
        allowed.retain(|place| !rules.apart.iter().any(|vm| self.is_on(vm, *place)));
        allowed
    }

    /// The score of each candidate for a guest of this size; higher is better.
    fn scores(&self, guest: Usage) -> Vec<f64> {
        if self.scheduler == Scheduler::Basic {
            return self.candidates.iter().map(|node| -(node.guests as f64)).collect();
        }
        let count = self.candidates.len() as f64;
        let loads = || self.candidates.iter().map(Candidate::loads);
        let squares =
            [0, 1].map(|resource| loads().map(|load| load[resource].powi(2)).sum::<f64>());
        let highest = [0, 1].map(|resource| loads().map(|load| load[resource]).fold(0.0, f64::max));
        let criteria = |candidate: &Candidate| {
            let before = candidate.loads();
            let after = candidate.with(guest).loads();
            let [cpu, memory] = [0, 1].map(|resource| {
                let squares =
                    squares[resource] - before[resource].powi(2) + after[resource].powi(2);
                [(squares / count).sqrt(), highest[resource].max(after[resource])]
            });
            [cpu[0], cpu[1], memory[0], memory[1]].map(|load| 1.0 + load)
        };
        topsis(&self.candidates.iter().map(criteria).collect::<Vec<_>>())
    }
}

/// The guests that `ha-auto-rebalance` migrates first once `lost` is gone, and their new node (load_balance). Under `dynamic`
/// this depends on the load of that minute, and is not predicted.
pub(super) fn rebalancing(cluster: &Cluster<'_>, lost: usize) -> Option<(Vec<VmId>, usize)> {
    let threshold = cluster.facts.rebalances_above?;
    let manager = Manager::new(cluster, lost, Counted::AllGuests);
    let nodes = &manager.candidates;
    let loads: Vec<_> = nodes.iter().map(|node| node.loads().iter().sum::<f64>()).collect();
    let sum: f64 = loads.iter().sum();
    let squares: f64 = loads.iter().map(|load| load * load).sum();
    // The coefficient of variation, relative to its maximum (proxmox-resource-scheduling: calculate_node_imbalance).
    let count = nodes.len() as f64;
    let imbalance = |sum: f64, squares: f64| {
        ((count * squares / (sum * sum) - 1.0) / (count - 1.0)).max(0.0).sqrt()
    };
    if manager.scheduler != Scheduler::Static || imbalance(sum, squares) <= threshold {
        return None;
    }
    let mut lowest = imbalance(sum, squares) * (1.0 - MARGIN);
    let mut best = None;
    for (from, source) in nodes.iter().enumerate() {
        let guests = &cluster.guests[source.node];
        for (guest, rules) in guests.iter().filter_map(|guest| Some((guest, guest.ha.as_ref()?))) {
            let peers =
                rules.together.iter().filter_map(|vm| guests.iter().find(|guest| guest.id == *vm));
            let bundle: Vec<_> = peers.chain([guest]).collect();
            let load_on = |place: usize| -> f64 {
                let [cpus, memory] = nodes[place].whole;
                bundle
                    .iter()
                    .map(|guest| {
                        guest.scheduled.cores / cpus + guest.scheduled.memory.as_f64() / memory
                    })
                    .sum()
            };
            for to in manager.allowed(rules).into_iter().filter(|to| *to != from) {
                let less = load_on(from);
                let more = load_on(to);
                let change = less * (less - 2.0 * loads[from]) + more * (more + 2.0 * loads[to]);
                let after = imbalance(sum - less + more, squares + change);
                if after < lowest - ROUNDING {
                    lowest = after;
                    best = Some((bundle.iter().map(|guest| guest.id).collect(), nodes[to].node));
                }
            }
        }
    }
    best
}

/// Scores each row by its distance from the worst values of all columns, relative to that from the best (TOPSIS). Low
/// values are good.
fn topsis(rows: &[[f64; 4]]) -> Vec<f64> {
    let columns = [0, 1, 2, 3].map(|column| {
        let values = || rows.iter().map(|row| row[column]);
        let scale = WEIGHTS[column] / values().map(|value| value * value).sum::<f64>().sqrt();
        (scale, values().fold(f64::MAX, f64::min), values().fold(0.0, f64::max))
    });
    let score = |row: &[f64; 4]| {
        let mut to_best = 0.0;
        let mut to_worst = 0.0;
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
