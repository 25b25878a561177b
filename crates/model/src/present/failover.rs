//! The sentences of the answer about failover.

use std::collections::BTreeSet;
use std::fmt::{self, Display};

use super::counted;
use crate::failover::{
    AgentObstacle, Arrivals, Failover, FailoverAnswer, FailoverObstacle, FailoverRisk,
    LocalResource, MoreGuests, NodeLoss, Scheduler, Takeover,
};
use crate::report::NextCommand;
use crate::{Mib, NodeName, VmId};

/// A sentence names at most this many nodes.
const NAMED_NODES: usize = 4;
/// A list in a sentence names at most this many guests.
const NAMED_GUESTS: usize = 12;

impl FailoverAnswer {
    /// `yes`, `yes, with ballooning` or `no`.
    pub fn words(self) -> &'static str {
        match self {
            Self::Yes => "yes",
            Self::WithBallooning => "yes, with ballooning",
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
            Self::NotOnNode { vmid, resource, node } => {
                let resource = match resource {
                    LocalResource::Disk => "a disk",
                    LocalResource::Device => "a device",
                    LocalResource::Hookscript => "the hookscript",
                    LocalResource::CloudInitFile => "a cloud-init file",
                };
                write!(f, "{resource} of {} is not on {node}", named(vmid))
            }
            Self::Unchecked { vmid } => {
                write!(f, "{} needs files that cannot be checked", named(vmid))
            }
            Self::NoStatus { node } => write!(f, "{node} reports no status"),
            Self::StaysReduced { node } => write!(f, "no agent on {node} returns reclaimed memory"),
            Self::TooFast => f.write_str("guests boot faster than ballooning works"),
        }
    }
}

impl FailoverObstacle {
    /// What the admin can do. It names no guest.
    fn remedy(&self) -> Option<&'static str> {
        Some(match self {
            Self::Quorum => {
                "To keep the quorum, start the nodes that are off, or add a QDevice with `pvecm qdevice setup`."
            }
            Self::TooFewCpus { .. } => {
                "Give the VM fewer cores, or limit it to the larger nodes with an HA rule."
            }
            Self::NotOnNode { resource: LocalResource::Disk, .. } => {
                "A guest starts only where its disks are. Move them to shared storage, or replicate them to every node that \
                 may take the guest. Eject local CD images, and set shared=1 on a mount point that all nodes have."
            }
            Self::NotOnNode { resource: LocalResource::Device, .. } => {
                "Pass a device through with a resource mapping, and limit the guest to the nodes of that mapping with an HA rule."
            }
            Self::NotOnNode { resource: LocalResource::Hookscript, .. } => {
                "Copy the hookscript to every node, and make it executable."
            }
            Self::NotOnNode { resource: LocalResource::CloudInitFile, .. } => {
                "Put the files of `cicustom` on shared storage, or copy them to every node."
            }
            Self::Unchecked { .. } => {
                "Set shared=1 on a mount point, a disk or a storage that all nodes have. A hookscript or a file of `cicustom` on local \
                 storage can be checked only on nodes with an agent."
            }
            Self::TooFast => {
                "A guest waits for free memory if its hookscript runs `vm-autoscale make-room`. Add that call to the script that \
                 the guest has. For a guest without one, install make-room.sh on every node."
            }
            Self::Disarmed
            | Self::NoNode { .. }
            | Self::NoStatus { .. }
            | Self::StaysReduced { .. } => return None,
        })
    }
}

impl FailoverRisk {
    /// The sentence for the end of the problem.
    pub(super) fn end(self) -> &'static str {
        match self {
            Self::Memory => "the cluster has the memory to lose a node again",
            Self::Quorum => "the cluster would keep its quorum without any one node",
            Self::Start => "the HA guests can start on another node again",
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
        f.write_str(if self.at_safe_limit {
            " within the safe limit of overcommit."
        } else if self.keeps_failover_capacity {
            ", with memory kept free for a failover."
        } else {
            " if all guests have their recommended sizes."
        })
    }
}

impl Takeover {
    /// The answer in words, or `unknown`.
    pub fn words(&self) -> &'static str {
        if self.unknown { "unknown" } else { self.answer.words() }
    }

    /// `101, 102 to pve2 (full); 103 to pve3; 104 cannot start`. Empty without guests.
    fn moves(&self) -> String {
        let is_full = |target: &Arrivals| self.fails() && self.full_nodes.contains(&target.node);
        let mut targets: Vec<_> = self.placement.iter().collect();
        targets.sort_by_key(|target| !is_full(target));
        let mut parts: Vec<_> = targets
            .iter()
            .take(NAMED_NODES)
            .map(|target| {
                let mark = if is_full(target) { " (full)" } else { "" };
                format!("{} to {}{mark}", vmids(&target.guests), target.node)
            })
            .collect();
        if targets.len() > NAMED_NODES {
            parts.push(format!(
                "the rest to {}",
                counted(targets.len() - NAMED_NODES, "other node")
            ));
        }
        for (guests, fate) in [
            (&self.cannot_start, "cannot start"),
            (&self.stays_down, "would stay down because of an HA rule"),
        ] {
            parts.extend((!guests.is_empty()).then(|| format!("{} {fate}", vmids(guests))));
        }
        parts.join("; ")
    }

    /// The reason for `no`.
    pub fn reason(&self) -> Option<String> {
        let lacks = rounded_up(self.lacks_mib);
        let nodes = listed(&self.full_nodes, "and");
        if self.unknown {
            let of_containers =
                (lacks > Mib::ZERO).then(|| "containers need a week of data".to_owned());
            return of_containers.or_else(|| self.obstacle.as_ref().map(ToString::to_string));
        }
        let lacks = (self.lacks_mib > Mib::ZERO).then(|| format!("{lacks} lacking on {nodes}"));
        let obstacle = self.obstacle.as_ref().map(ToString::to_string);
        lacks.into_iter().chain(obstacle).reduce(|a, b| format!("{a}; {b}"))
    }
}

impl Failover {
    /// Fills in all sentences and commands from the other fields.
    #[must_use]
    pub fn with_texts(mut self) -> Self {
        let losses = self.nodes.iter_mut();
        for takeover in losses.flat_map(|loss| [&mut loss.ha, &mut loss.all]) {
            let words = takeover.words();
            takeover.text = match takeover.reason() {
                Some(reason) => format!("{words}: {reason}"),
                None => words.to_owned(),
            };
        }
        self.summary = self.headline();
        self.next = self.commands();
        self.notes = self.remarks();
        self.moves = self.nodes.iter().filter_map(|loss| self.moves_of(loss)).collect();
        self
    }

    /// The warning, if the HA guests of a node have `risk`. It names no guest.
    pub fn warning(&self, risk: FailoverRisk) -> Option<String> {
        let at_risk = self.nodes.iter().filter(|loss| loss.ha.has_risk(risk) == Some(true));
        let only = Self {
            nodes: at_risk.cloned().collect(),
            ha_guests: self.ha_guests,
            ..Self::default()
        };
        (!only.nodes.is_empty()).then(|| {
            let summary = only.restricted(|_| false).summary;
            let sentence = summary.trim_end_matches('.').replacen("The", "the", 1);
            format!("{sentence}; `vm-autoscale report --cluster` shows what helps")
        })
    }

    /// The warning about a `node` that stays offline.
    pub fn offline_warning(&self, node: &NodeName) -> String {
        let loses_quorum = |loss: &NodeLoss| loss.all.obstacle == Some(FailoverObstacle::Quorum);
        if self.nodes.iter().any(loses_quorum) {
            format!(
                "node {node} is still offline; the cluster can lose its quorum if another node fails"
            )
        } else {
            format!("node {node} is still offline")
        }
    }

    /// The placement of the HA guests, or that of all guests if only these overfill a node.
    fn moves_of(&self, loss: &NodeLoss) -> Option<String> {
        let only_all_lack = !loss.ha.fails() && loss.all.fails() && loss.all.lacks_mib > Mib::ZERO;
        let (guests, moves) = if self.ha_guests == 0 || only_all_lack {
            ("All guests", loss.all.moves())
        } else {
            ("HA guests", loss.ha.moves())
        };
        (!moves.is_empty()).then(|| format!("{guests} of {}: {moves}.", loss.node))
    }

    fn headline(&self) -> String {
        let guests = match self.ha_guests {
            0 => "guests",
            _ => "HA guests",
        };
        let Some((node, takeover)) = self.worst() else {
            return String::new();
        };
        let except = if self.nodes.iter().all(|loss| loss.ha.stays_down.is_empty()) {
            ""
        } else {
            " HA rules keep some of them down."
        };
        match takeover.answer {
            _ if takeover.unknown => {
                let settings = || {
                    format!("this version does not understand {}", self.not_understood.join(", "))
                };
                let why = takeover.reason().unwrap_or_else(settings);
                format!("It is unknown whether the cluster can lose a node: {why}.")
            }
            FailoverAnswer::Yes => format!(
                "The cluster can lose any node: its {guests} fit on the others without ballooning.{except}"
            ),
            FailoverAnswer::WithBallooning => format!(
                "The cluster can lose any node, with ballooning: its {guests} fit on the others once the agent reclaims unused memory.{except}"
            ),
            FailoverAnswer::No => {
                let losses = self.nodes.iter();
                let fatal = losses.filter(|loss| self.main_of(loss).fails());
                let nodes = listed(&fatal.map(|loss| &loss.node).collect::<Vec<_>>(), "or");
                let reason = takeover.reason().unwrap_or_default();
                format!("The cluster cannot lose {nodes}. For the {guests} of {node}: {reason}.")
            }
        }
    }

    /// The answers that the commands are for: those for HA guests while one of them is `no`.
    fn advised(&self) -> impl Iterator<Item = &Takeover> {
        let for_ha = self.for_ha() == FailoverAnswer::No;
        self.nodes.iter().map(move |loss| if for_ha { &loss.ha } else { &loss.all })
    }

    fn commands(&self) -> Vec<NextCommand> {
        let opt_in: BTreeSet<_> = self.advised().flat_map(|takeover| &takeover.opt_in).collect();
        let smaller: BTreeSet<_> =
            self.advised().flat_map(|takeover| &takeover.make_smaller).collect();
        let remains = self.advised().map(|takeover| takeover.still_lacks_mib).max();
        let scheduler = self.better_crs.as_ref().map(|crs| NextCommand {
            command: format!("pvesh set /cluster/options --crs {crs}"),
            effect: "To close the gap, let HA place guests by their size".to_owned(),
        });
        let to = if scheduler.is_some() { "Or, to" } else { "To" };
        let goal = match remains.unwrap_or_default() {
            Mib::ZERO => format!("{to} close the gap"),
            remains => format!("{to} narrow the gap to {}", rounded_up(remains)),
        };
        let second = if opt_in.is_empty() {
            format!("{goal}, set these guests to their recommended sizes")
        } else {
            "Also set these guests to their recommended sizes".to_owned()
        };
        let first = format!("{goal}, let the agent reclaim memory from these VMs");
        let steps = [("manage", opt_in, first), ("rightsize", smaller, second)];
        let steps = steps.into_iter().filter(|(_, guests, _)| !guests.is_empty());
        let command = |(name, guests, effect): (&str, BTreeSet<&VmId>, String)| {
            let guests: Vec<_> = guests.into_iter().map(ToString::to_string).collect();
            NextCommand { command: format!("vm-autoscale {name} {}", guests.join(" ")), effect }
        };
        scheduler.into_iter().chain(steps.map(command)).collect()
    }

    fn remarks(&self) -> Vec<String> {
        let mut notes = Vec::new();
        let lacks_memory =
            self.nodes.iter().any(|loss| loss.all.lacks_mib.max(loss.ha.lacks_mib) > Mib::ZERO);
        for (obstacle, why) in [
            (AgentObstacle::Absent, "no agent runs there"),
            (AgentObstacle::Stopped, "the agent is stopped or silent"),
            (AgentObstacle::Paused, "the agent is paused"),
            (AgentObstacle::NoOffer, "the agent is older, or has just started"),
        ] {
            let losses =
                self.nodes.iter().filter(|loss| loss.online && loss.agent == Some(obstacle));
            let nodes: Vec<_> = losses.map(|loss| &loss.node).collect();
            if lacks_memory && !nodes.is_empty() {
                let nodes = listed(&nodes, "and");
                notes.push(format!("Guests on {nodes} count at their full size: {why}."));
            }
        }
        if lacks_memory && self.unknown_needs > 0 {
            notes.push(format!(
                "Counted at full size until the agent has a week of data: {}.",
                counted(self.unknown_needs, "managed VM")
            ));
        }
        if lacks_memory && self.unknown_containers > 0 {
            notes.push(format!(
                "Counted at the memory limit until the agent has a week of data: {}.",
                counted(self.unknown_containers, "container")
            ));
        }
        let obstacles = self
            .advised()
            .filter(|takeover| {
                takeover.fails() || takeover.unknown && takeover.lacks_mib == Mib::ZERO
            })
            .filter_map(|takeover| takeover.obstacle.as_ref());
        let remedies: BTreeSet<_> = obstacles.filter_map(FailoverObstacle::remedy).collect();
        notes.extend(remedies.into_iter().map(str::to_owned));
        if self.rebalances && self.ha_guests > 0 {
            notes
                .push("With `ha-auto-rebalance`, HA can move guests again at any time.".to_owned());
        }
        if self.scheduler == Scheduler::Dynamic && self.ha_guests > 0 {
            notes.push(
                "The scheduler `dynamic` places guests by the load of this moment.".to_owned(),
            );
        }
        notes.push(
            "Not checked: networks, the state of storages, CPU models, CPU load, locks.".to_owned(),
        );
        notes
    }
}

/// Rounds missing memory up to half a GiB, which is the precision of the estimate.
fn rounded_up(lack: Mib) -> Mib {
    Mib(lack.0.div_ceil(512).saturating_mul(512))
}

/// `101, 102`, or the first ones `and 5 more`.
fn vmids(guests: &[VmId]) -> String {
    let named =
        guests.iter().take(NAMED_GUESTS).map(VmId::to_string).collect::<Vec<_>>().join(", ");
    match guests.len().saturating_sub(NAMED_GUESTS) {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}

/// `pve1`, `pve1 and pve2`, `pve1, pve2, pve3 and 5 more nodes`.
fn listed(nodes: &[impl Display], conjunction: &str) -> String {
    let mut names: Vec<_> = nodes.iter().map(ToString::to_string).collect();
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
