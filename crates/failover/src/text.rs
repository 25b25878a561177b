//! The sentences of the answer about failover.

use std::collections::BTreeSet;
use std::fmt::Display;

use vm_autoscale_model::failover::{
    AgentObstacle, Arrivals, Failover, FailoverAnswer, FailoverObstacle, FailoverRisk,
    LocalResource, NodeLoss, Scheduler, Takeover,
};
use vm_autoscale_model::report::NextCommand;
use vm_autoscale_model::{Mib, NodeName, VmId, counted};

/// A sentence names at most this many nodes.
const NAMED_NODES: usize = 4;
/// A list in a sentence names at most this many guests.
const NAMED_GUESTS: usize = 12;

/// What the admin can do. It names no guest.
fn remedy(obstacle: &FailoverObstacle) -> Option<&'static str> {
    Some(match obstacle {
        FailoverObstacle::Quorum => {
            "To keep the quorum, start the nodes that are off, or add a QDevice with `pvecm qdevice setup`."
        }
        FailoverObstacle::TooFewCpus { .. } => {
            "Give the VM fewer cores, or limit it to the larger nodes with an HA rule."
        }
        FailoverObstacle::NotOnNode { resource: LocalResource::Disk, .. } => {
            "A guest starts only where its disks are. Move them to shared storage, or replicate them to every node that \
                 may take the guest. Eject local CD images, and set shared=1 on a mount point that all nodes have."
        }
        FailoverObstacle::NotOnNode { resource: LocalResource::Device, .. } => {
            "Pass a device through with a resource mapping, and limit the guest to the nodes of that mapping with an HA rule."
        }
        FailoverObstacle::NotOnNode { resource: LocalResource::Hookscript, .. } => {
            "Copy the hookscript to every node, and make it executable."
        }
        FailoverObstacle::NotOnNode { resource: LocalResource::CloudInitFile, .. } => {
            "Put the files of `cicustom` on shared storage, or copy them to every node."
        }
        FailoverObstacle::Unchecked { .. } => {
            "Set shared=1 on a mount point, a disk or a storage that all nodes have. A hookscript or a file of `cicustom` on local \
                 storage can be checked only on nodes with an agent."
        }
        FailoverObstacle::TooFast => {
            "A guest waits for free memory if its hookscript runs `vm-autoscale make-room`. Add that call to the script that \
                 the guest has. For a guest without one, install make-room.sh on every node."
        }
        FailoverObstacle::Disarmed
        | FailoverObstacle::NoNode { .. }
        | FailoverObstacle::NoStatus { .. }
        | FailoverObstacle::StaysReduced { .. } => return None,
    })
}

/// `101, 102 to pve2 (full); 103 to pve3; 104 cannot start`. Empty without guests.
fn moves(takeover: &Takeover) -> String {
    let is_full =
        |target: &Arrivals| takeover.fails() && takeover.full_nodes.contains(&target.node);
    let mut targets: Vec<_> = takeover.placement.iter().collect();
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
        parts.push(format!("the rest to {}", counted(targets.len() - NAMED_NODES, "other node")));
    }
    for (guests, fate) in [
        (&takeover.cannot_start, "cannot start"),
        (&takeover.stays_down, "would stay down because of an HA rule"),
    ] {
        parts.extend((!guests.is_empty()).then(|| format!("{} {fate}", vmids(guests))));
    }
    parts.join("; ")
}

/// The reason for `no`.
pub fn reason(takeover: &Takeover) -> Option<String> {
    let lacks = rounded_up(takeover.lacks_mib);
    let nodes = listed(&takeover.full_nodes, "and");
    if takeover.unknown {
        let of_containers =
            (lacks > Mib::ZERO).then(|| "containers need a week of data".to_owned());
        return of_containers.or_else(|| takeover.obstacle.as_ref().map(ToString::to_string));
    }
    let lacks = (takeover.lacks_mib > Mib::ZERO).then(|| format!("{lacks} lacking on {nodes}"));
    let obstacle = takeover.obstacle.as_ref().map(ToString::to_string);
    lacks.into_iter().chain(obstacle).reduce(|a, b| format!("{a}; {b}"))
}

/// Names only the guests for which `sees` is true.
#[must_use]
pub fn restricted(mut answer: Failover, sees: impl Fn(VmId) -> bool) -> Failover {
    let losses = answer.nodes.iter_mut();
    for takeover in losses.flat_map(|loss| [&mut loss.ha, &mut loss.all]) {
        let placed = takeover.placement.iter_mut().map(|it| &mut it.guests);
        let advised = [&mut takeover.opt_in, &mut takeover.make_smaller];
        let down = [&mut takeover.stays_down, &mut takeover.cannot_start];
        for guests in placed.chain(advised).chain(down) {
            guests.retain(|vm| sees(*vm));
        }
        takeover.placement.retain(|it| !it.guests.is_empty());
        if let Some(
            FailoverObstacle::NoNode { vmid }
            | FailoverObstacle::TooFewCpus { vmid }
            | FailoverObstacle::Unchecked { vmid }
            | FailoverObstacle::NotOnNode { vmid, .. },
        ) = &mut takeover.obstacle
        {
            vmid.take_if(|vm| !sees(*vm));
        }
    }
    with_texts(answer)
}

/// Fills in all sentences and commands from the other fields.
#[must_use]
pub fn with_texts(mut answer: Failover) -> Failover {
    let losses = answer.nodes.iter_mut();
    for takeover in losses.flat_map(|loss| [&mut loss.ha, &mut loss.all]) {
        let words = takeover.words();
        takeover.text = match reason(takeover) {
            Some(reason) => format!("{words}: {reason}"),
            None => words.to_owned(),
        };
    }
    answer.summary = headline(&answer);
    answer.next = commands(&answer);
    answer.notes = remarks(&answer);
    answer.moves = answer.nodes.iter().filter_map(|loss| moves_of(&answer, loss)).collect();
    answer
}

/// The warning, if the HA guests of a node have `risk`. It names no guest.
pub(crate) fn warning(answer: &Failover, risk: FailoverRisk) -> Option<String> {
    let at_risk = answer.nodes.iter().filter(|loss| loss.ha.has_risk(risk) == Some(true));
    let only = Failover {
        nodes: at_risk.cloned().collect(),
        ha_guests: answer.ha_guests,
        ..Failover::default()
    };
    (!only.nodes.is_empty()).then(|| {
        let summary = restricted(only, |_| false).summary;
        let sentence = summary.trim_end_matches('.').replacen("The", "the", 1);
        format!("{sentence}; `vm-autoscale report --cluster` shows what helps")
    })
}

/// The warning about a `node` that stays offline.
pub(crate) fn offline_warning(answer: &Failover, node: &NodeName) -> String {
    let loses_quorum = |loss: &NodeLoss| loss.all.obstacle == Some(FailoverObstacle::Quorum);
    if answer.nodes.iter().any(loses_quorum) {
        format!(
            "node {node} is still offline; the cluster can lose its quorum if another node fails"
        )
    } else {
        format!("node {node} is still offline")
    }
}

/// The placement of the HA guests, or that of all guests if only these overfill a node.
fn moves_of(answer: &Failover, loss: &NodeLoss) -> Option<String> {
    let only_all_lack = !loss.ha.fails() && loss.all.fails() && loss.all.lacks_mib > Mib::ZERO;
    let (guests, moves) = if answer.ha_guests == 0 || only_all_lack {
        ("All guests", moves(&loss.all))
    } else {
        ("HA guests", moves(&loss.ha))
    };
    (!moves.is_empty()).then(|| format!("{guests} of {}: {moves}.", loss.node))
}

fn headline(answer: &Failover) -> String {
    let guests = match answer.ha_guests {
        0 => "guests",
        _ => "HA guests",
    };
    let Some((node, takeover)) = answer.worst() else {
        return String::new();
    };
    let except = if answer.nodes.iter().all(|loss| loss.ha.stays_down.is_empty()) {
        ""
    } else {
        " HA rules keep some of them down."
    };
    match takeover.answer {
        _ if takeover.unknown => {
            let settings =
                || format!("this version does not understand {}", answer.not_understood.join(", "));
            let why = reason(takeover).unwrap_or_else(settings);
            format!("It is unknown whether the cluster can lose a node: {why}.")
        }
        FailoverAnswer::Yes => format!(
            "The cluster can lose any node: its {guests} fit on the others without ballooning.{except}"
        ),
        FailoverAnswer::WithBallooning => format!(
            "The cluster can lose any node, with ballooning: its {guests} fit on the others once the agent reclaims unused memory.{except}"
        ),
        FailoverAnswer::No => {
            let losses = answer.nodes.iter();
            let fatal = losses.filter(|loss| answer.main_of(loss).fails());
            let nodes = listed(&fatal.map(|loss| &loss.node).collect::<Vec<_>>(), "or");
            let reason = reason(takeover).unwrap_or_default();
            format!("The cluster cannot lose {nodes}. For the {guests} of {node}: {reason}.")
        }
    }
}

/// The answers that the commands are for: those for HA guests while one of them is `no`.
fn advised(answer: &Failover) -> impl Iterator<Item = &Takeover> {
    let for_ha = answer.for_ha() == FailoverAnswer::No;
    answer.nodes.iter().map(move |loss| if for_ha { &loss.ha } else { &loss.all })
}

fn commands(answer: &Failover) -> Vec<NextCommand> {
    let opt_in: BTreeSet<_> = advised(answer).flat_map(|takeover| &takeover.opt_in).collect();
    let smaller: BTreeSet<_> =
        advised(answer).flat_map(|takeover| &takeover.make_smaller).collect();
    let remains = advised(answer).map(|takeover| takeover.still_lacks_mib).max();
    let scheduler = answer.better_crs.as_ref().map(|crs| NextCommand {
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

fn remarks(answer: &Failover) -> Vec<String> {
    let mut notes = Vec::new();
    let lacks_memory =
        answer.nodes.iter().any(|loss| loss.all.lacks_mib.max(loss.ha.lacks_mib) > Mib::ZERO);
    for (obstacle, why) in [
        (AgentObstacle::Absent, "no agent runs there"),
        (AgentObstacle::Stopped, "the agent is stopped or silent"),
        (AgentObstacle::Paused, "the agent is paused"),
        (AgentObstacle::NoOffer, "the agent is older, or has just started"),
    ] {
        let losses = answer.nodes.iter().filter(|loss| loss.online && loss.agent == Some(obstacle));
        let nodes: Vec<_> = losses.map(|loss| &loss.node).collect();
        if lacks_memory && !nodes.is_empty() {
            let nodes = listed(&nodes, "and");
            notes.push(format!("Guests on {nodes} count at their full size: {why}."));
        }
    }
    if lacks_memory && answer.unknown_needs > 0 {
        notes.push(format!(
            "Counted at full size until the agent has a week of data: {}.",
            counted(answer.unknown_needs, "managed VM")
        ));
    }
    if lacks_memory && answer.unknown_containers > 0 {
        notes.push(format!(
            "Counted at the memory limit until the agent has a week of data: {}.",
            counted(answer.unknown_containers, "container")
        ));
    }
    let obstacles = advised(answer)
        .filter(|takeover| takeover.fails() || takeover.unknown && takeover.lacks_mib == Mib::ZERO)
        .filter_map(|takeover| takeover.obstacle.as_ref());
    let remedies: BTreeSet<_> = obstacles.filter_map(remedy).collect();
    notes.extend(remedies.into_iter().map(str::to_owned));
    if answer.rebalances && answer.ha_guests > 0 {
        notes.push("With `ha-auto-rebalance`, HA can move guests again at any time.".to_owned());
    }
    if answer.scheduler == Scheduler::Dynamic && answer.ha_guests > 0 {
        notes.push("The scheduler `dynamic` places guests by the load of this moment.".to_owned());
    }
    notes.push(
        "Not checked: networks, the state of storages, CPU models, CPU load, locks.".to_owned(),
    );
    notes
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
