//! The problems that follow from the answers over time.
//!
//! While a node reboots, the answer is often a true "no" that nobody should act on. So no problem begins or ends while a
//! node has been away for a short time, or has just returned. A node that stays offline is one problem, which also stands
//! for the quorum that is at risk without it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::text::{offline_warning, warning};
use vm_autoscale_model::failover::{AgentObstacle, Failover, FailoverRisk, NodeFacts};
use vm_autoscale_model::{NodeName, Problem};

/// The time that a node gets for a reboot, and before that for moving its guests away.
const REBOOT: Duration = Duration::from_secs(900);
/// The time after its return in which its agent reports, and its guests move back.
const SETTLES: Duration = Duration::from_secs(300);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Presence {
    Here,
    /// In maintenance, or with a stopped agent.
    Leaving,
    Offline,
}

/// The state between two answers.
#[derive(Debug, Default)]
pub struct Warnings {
    /// Each node with the end of its quiet time.
    nodes: BTreeMap<NodeName, (Presence, Instant)>,
    /// The present problems with their reasons.
    pub open: BTreeMap<Problem, String>,
}

impl Warnings {
    /// Follows the `nodes` as the agent of `here` sees them. If it `has_warned` before its restart, it does not wait again.
    pub fn follow_nodes(
        &mut self,
        nodes: &[NodeFacts],
        here: &NodeName,
        has_warned: bool,
        now: Instant,
    ) {
        let follow = |node: &NodeFacts| {
            let has_stopped = node.agent == Err(AgentObstacle::Stopped) && node.name != *here;
            let (presence, quiet) = if !node.online {
                (Presence::Offline, REBOOT)
            } else if node.in_maintenance || has_stopped {
                (Presence::Leaving, REBOOT)
            } else {
                (Presence::Here, SETTLES)
            };
            let until = match self.nodes.get(&node.name) {
                Some(&(before, until)) if before == presence => until,
                None if has_warned || presence == Presence::Here => now,
                _ => now + quiet,
            };
            (node.name.clone(), (presence, until))
        };
        self.nodes = nodes.iter().map(follow).collect();
    }

    /// Renews [`Self::open`]. A problem that cannot be judged now stays if it `is_reported`.
    pub fn judge(
        &mut self,
        answer: &Failover,
        is_reported: impl Fn(&Problem) -> bool,
        now: Instant,
    ) {
        let mut before = std::mem::take(&mut self.open);
        for (node, (presence, until)) in &self.nodes {
            if *presence == Presence::Offline && *until <= now {
                self.open.insert(Problem::NodeOffline(node.clone()), offline_warning(answer, node));
            }
        }
        let is_quiet = self.nodes.values().any(|(_, until)| now < *until);
        let has_offline = !self.open.is_empty();
        for risk in FailoverRisk::ALL {
            let problem = Problem::Failover(risk);
            let kept = if is_reported(&problem) { before.remove(&problem) } else { None };
            let is_unknown = answer.nodes.iter().any(|it| it.ha.has_risk(risk).is_none());
            let warning = if is_quiet || (has_offline && risk == FailoverRisk::Quorum) {
                kept
            } else if is_unknown {
                warning(answer, risk).or(kept)
            } else {
                warning(answer, risk)
            };
            self.open.extend(warning.map(|why| (problem, why)));
        }
    }
}
