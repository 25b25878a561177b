//! Measures how fast a policy reacts when a calm VM becomes busy, at any time.

use std::time::Duration;

use vm_autoscale_backtest::trace::Demand;
use vm_autoscale_model::Resource;

use super::contest::{Contestant, Methods, Race};
use super::prices::Prices;

/// The number of rises. Each has another phase of the second, and follows another length of calm time.
pub const ROUNDS: usize = 50;
/// The VM's maximum, in cores.
const MAX: f64 = 8.0;
/// The usage of the VM in the calm time, between one and two cores, so that the VM has two cores.
const CALM: [f64; 4] = [1.2, 1.5, 1.3, 1.6];
/// The length of each level in the calm time.
const LEVEL_MS: i64 = 20_000;
/// The shortest calm time. Each round is a little longer, so that the rises have different phases of windows and
/// cooldowns.
const CALM_MS: i64 = 3 * 3_600_000;
const ROUND_MS: i64 = 73_020;
/// The length of the busy time. A policy that has not reacted by its end counts as without reaction.
const BUSY_MS: i64 = 30 * 60_000;

/// The results of all rounds, sorted. Times are in seconds; infinite without a reaction.
#[derive(Debug, Clone, PartialEq)]
pub struct Reaction {
    /// The time from the rise to the decision to grow, when `qm set` starts.
    pub decision: Vec<f64>,
    /// The time from the rise until the guest has all that it needs.
    pub all_live: Vec<f64>,
    /// The number of changes until then.
    pub changes: Vec<f64>,
}

/// The reaction of `contestant` to a rise from one or two cores to all eight.
pub fn reaction(contestant: Contestant, methods: Methods, prices: Prices) -> Reaction {
    let mut reaction = Reaction { decision: Vec::new(), all_live: Vec::new(), changes: Vec::new() };
    for round in 0..ROUNDS {
        let onset = CALM_MS + i64::try_from(round).unwrap_or(0) * ROUND_MS;
        let Some(demand) = demand(onset) else {
            continue;
        };
        let race = Race::new(Resource::Cpu, demand, MAX, methods);
        let allocations = race.run(contestant, prices);
        let until_live = match contestant {
            Contestant::Clairvoyant => Duration::ZERO,
            _ => race.until_live(),
        };
        let until_live = i64::try_from(until_live.as_millis()).unwrap_or(0);
        let split = allocations.partition_point(|(at, _)| *at < onset + until_live);
        let (before, after) = allocations.split_at(split);
        let held = before.last().map_or(0.0, |(_, size)| *size);
        let seconds = |at: Option<i64>| at.map_or(f64::INFINITY, |at| (at - onset) as f64 / 1000.0);
        let first = after.iter().find(|(_, size)| *size > held);
        let all = after.iter().position(|(_, size)| *size >= MAX);
        reaction.decision.push(seconds(first.map(|(at, _)| at - until_live)));
        reaction.all_live.push(seconds(all.map(|n| after[n].0)));
        let changes = all.map_or(f64::INFINITY, |n| (n + 1) as f64);
        reaction.changes.push(changes);
    }
    for rounds in [&mut reaction.decision, &mut reaction.all_live, &mut reaction.changes] {
        rounds.sort_by(f64::total_cmp);
    }
    reaction
}

/// A calm time until `onset`, then a demand for the maximum of the VM.
fn demand(onset: i64) -> Option<Demand> {
    let calm = (0..).map(|n| (n as i64 * LEVEL_MS, CALM[n % CALM.len()]));
    let mut points: Vec<_> = calm.take_while(|(at, _)| *at < onset).collect();
    points.push((onset, MAX));
    Demand::new(&points, Duration::from_millis(u64::try_from(BUSY_MS).ok()?))
}

/// The value that a fraction of `sorted` does not exceed; `None` for an empty list.
pub fn percentile(sorted: &[f64], fraction: f64) -> Option<f64> {
    let rank = (sorted.len() as f64 * fraction).ceil() as usize;
    sorted.get(rank.saturating_sub(1)).copied()
}
