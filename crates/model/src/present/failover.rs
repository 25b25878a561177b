//! The sentences of the answer about failover.

use std::collections::BTreeSet;
use std::fmt::{self, Display};

use super::counted;
use crate::failover::{
    AgentGap, Failover, FailoverAnswer, FailoverObstacle, MoreGuests, NodeLoss, Scheduler, Takeover,
};
use crate::report::NextCommand;
use crate::{Mib, VmId};

/// A sentence names at most this many nodes.
const NAMED_NODES: usize = 4;

impl FailoverAnswer {
    /// `yes`, `with the agent` or `no`.
    pub fn words(self) -> &'static str {
        match self {
            Self::Yes => "yes",
            Self::WithAgent => "with the agent",
            Self::No => "no",
        }
    }
}

impl Display for FailoverObstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let named = |vm: &Option<VmId>| vm.map_or("a guest".to_owned(), |vm| format!("guest {vm}"));
        match self {
            Self::Quorum => f.write_str("the other nodes would have no quorum"),
            Self::Disarmed => f.write_str("HA is disarmed"),
            Self::NoNode { vmid } => write!(f, "no other node may take {}", named(vmid)),
            Self::TooFewCpus { vmid } => write!(f, "too few CPUs for {}", named(vmid)),
            Self::NoStatus { node } => write!(f, "{node} reports no status"),
            Self::StaysReduced { node } => write!(f, "no agent on {node} returns lent memory"),
            Self::TooFast => f.write_str("guests boot faster than VMs give way"),
        }
    }
}

impl Display for MoreGuests {
    /// One sentence.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let each = self.each_mib;
        match self.count {
            0 => write!(f, "No more guest of {each} fits")?,
            1 => write!(f, "1 more guest of {each} fits")?,
            count => write!(f, "{count} more guests of {each} fit")?,
        }
        f.write_str(match self.keeps_failover_room {
            true => ", with room kept for the loss of a node.",
            false => ", at the sizes that would do.",
        })
    }
}

impl Takeover {
    /// The reason for `no`.
    pub fn reason(&self) -> Option<String> {
        let (lacks, nodes) = (rounded_up(self.lacks_mib), listed(&self.full_nodes, "and"));
        let lacks = (self.lacks_mib > Mib::ZERO).then(|| format!("{lacks} lacking on {nodes}"));
        let obstacle = self.obstacle.as_ref().map(ToString::to_string);
        lacks
            .into_iter()
            .chain(obstacle)
            .reduce(|a, b| format!("{a}; {b}"))
    }
}

impl Failover {
    /// Fills in all sentences and commands from the other fields.
    #[must_use]
    pub fn with_texts(mut self) -> Self {
        let losses = self.nodes.iter_mut();
        for takeover in losses.flat_map(|loss| [&mut loss.ha, &mut loss.all]) {
            let words = takeover.answer.words();
            takeover.text = match takeover.reason() {
                Some(reason) => format!("{words}: {reason}"),
                None => words.to_owned(),
            };
        }
        (self.summary, self.next, self.notes) = (self.headline(), self.commands(), self.remarks());
        self
    }

    /// The warning, if the answer for HA guests is `no`. It names no guest.
    pub fn warning(&self) -> Option<String> {
        (self.for_ha() == FailoverAnswer::No).then(|| {
            let summary = self.clone().restricted(|_| false).summary;
            let sentence = summary.trim_end_matches('.').replacen("The", "the", 1);
            format!("{sentence}; `vm-autoscale report --cluster` shows what helps")
        })
    }

    fn headline(&self) -> String {
        let guests = match self.ha_guests {
            0 => "guests",
            _ => "HA guests",
        };
        let urgency = |loss: &&NodeLoss| (self.main_of(loss).answer, self.main_of(loss).lacks_mib);
        // Of equal ones, `max_by_key` takes the last.
        let Some(worst) = self.nodes.iter().rev().max_by_key(urgency) else {
            return String::new();
        };
        let (node, takeover) = (&worst.node, self.main_of(worst));
        match takeover.answer {
            FailoverAnswer::Yes => format!(
                "The cluster can lose any node: the others hold its {guests} at their configured sizes."
            ),
            FailoverAnswer::WithAgent => format!(
                "The cluster can lose any node with the agent: its {guests} fit once managed VMs give way."
            ),
            FailoverAnswer::No => {
                let losses = self.nodes.iter();
                let fatal = losses.filter(|loss| self.main_of(loss).answer == FailoverAnswer::No);
                let nodes = listed(&Vec::from_iter(fatal.map(|loss| &loss.node)), "or");
                let reason = takeover.reason().unwrap_or_default();
                format!("The cluster cannot lose {nodes}. For the {guests} of {node}: {reason}.")
            }
        }
    }

    /// The answers that the commands are for: those for HA guests while one of them is `no`.
    fn advised(&self) -> impl Iterator<Item = &Takeover> {
        let for_ha = self.for_ha() == FailoverAnswer::No;
        (self.nodes.iter()).map(move |loss| if for_ha { &loss.ha } else { &loss.all })
    }

    fn commands(&self) -> Vec<NextCommand> {
        let opt_in = BTreeSet::from_iter(self.advised().flat_map(|it| &it.opt_in));
        let smaller = BTreeSet::from_iter(self.advised().flat_map(|it| &it.make_smaller));
        let remains = self.advised().map(|it| it.still_lacks_mib).max();
        let goal = match remains.unwrap_or_default() {
            Mib::ZERO => "To close the gap".to_owned(),
            remains => format!("To narrow the gap to {}", rounded_up(remains)),
        };
        let second = match opt_in.is_empty() {
            true => format!("{goal}, give these guests the sizes that would do"),
            false => "Also give these guests the sizes that would do".to_owned(),
        };
        let first = format!("{goal}, let these VMs give way");
        let steps = [("manage", opt_in, first), ("rightsize", smaller, second)];
        let steps = steps
            .into_iter()
            .filter(|(_, guests, _)| !guests.is_empty());
        let command = |(name, guests, effect): (&str, BTreeSet<&VmId>, String)| {
            let guests = Vec::from_iter(guests.into_iter().map(ToString::to_string));
            NextCommand {
                command: format!("vm-autoscale {name} {}", guests.join(" ")),
                effect,
            }
        };
        steps.map(command).collect()
    }

    fn remarks(&self) -> Vec<String> {
        let mut notes = Vec::new();
        let has_gap = self
            .nodes
            .iter()
            .any(|it| it.all.answer == FailoverAnswer::No);
        for (gap, why) in [
            (AgentGap::Absent, "no agent runs there"),
            (AgentGap::Stopped, "the agent is stopped or silent"),
            (AgentGap::Paused, "the agent is paused"),
            (AgentGap::NoOffer, "the agent is older, or has just started"),
        ] {
            let losses = (self.nodes.iter()).filter(|it| it.online && it.agent == Some(gap));
            let nodes = Vec::from_iter(losses.map(|loss| &loss.node));
            if has_gap && !nodes.is_empty() {
                let nodes = listed(&nodes, "and");
                notes.push(format!("Guests on {nodes} count in full: {why}."));
            }
        }
        if has_gap && self.unknown_needs > 0 {
            notes.push(format!(
                "Counted in full until the agent has a week of samples: {}.",
                counted(self.unknown_needs, "managed VM")
            ));
        }
        if (self.nodes.iter()).any(|it| it.ha.obstacle == Some(FailoverObstacle::TooFast)) {
            notes.push(
                "A guest with the hookscript make-room.sh starts only after VMs have given way."
                    .to_owned(),
            );
        }
        if self.scheduler == Scheduler::Dynamic && self.ha_guests > 0 {
            notes.push(
                "The scheduler `dynamic` places guests by the load of this moment.".to_owned(),
            );
        }
        notes.push(
            "Not checked: storage, networks, devices, CPU models, CPU load, locks.".to_owned(),
        );
        notes
    }
}

/// A lack in half gibibytes. The figures behind it are no more exact.
fn rounded_up(lack: Mib) -> Mib {
    Mib(lack.0.div_ceil(512).saturating_mul(512))
}

/// `pve1`, `pve1 and pve2`, `pve1, pve2, pve3 and 5 more nodes`.
fn listed(nodes: &[impl Display], conjunction: &str) -> String {
    let mut names = Vec::from_iter(nodes.iter().map(ToString::to_string));
    if names.len() > NAMED_NODES {
        names.truncate(NAMED_NODES - 1);
        names.push(format!("{} more nodes", nodes.len() - names.len()));
    }
    match names.split_last() {
        Some((last, first)) if !first.is_empty() => {
            format!("{} {conjunction} {last}", first.join(", "))
        }
        _ => names.concat(),
    }
}
