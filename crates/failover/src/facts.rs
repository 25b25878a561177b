//! Reads what the answer to "can I lose a node?" needs.
//!
//! All of it is in /etc/pve: the files of Proxmox VE, and the offer in the report of each agent. So each node gets the
//! same answer, without SSH and without a daemon.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use crate::files::{Broadcasts, HaSetup, Resources, Votes, snippets};
use vm_autoscale_cluster::{AgentReport, Mounted, SharedFiles, facts_path, pause};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::failover::{
    AgentObstacle, Boot, ClusterFacts, Failover, GuestFacts, GuestOffer, HaState, Hookscript,
    LocalResource, NodeFacts, NodeSize, Usage,
};
use vm_autoscale_model::{Cores, GuestKind, Mib, Moment, NodeName, Settings, VmId};
use vm_autoscale_options::VmConfig;
use vm_autoscale_options::config_file::ConfigLines;
use vm_autoscale_pve::{Members, VmList, pmxcfs};

/// The least memory that counts as the own use of a node. With merged pages, the difference to its guests is less.
pub(crate) const LEAST_OWN_USE: Mib = Mib::gib(1);

/// The answer for the cluster of this node; `None` on a single node. Blocks.
pub fn answer(layout: &Layout, now: Moment) -> Result<Option<Failover>, String> {
    let cluster = Cluster::read(layout, now)?;
    Ok(cluster.map(|cluster| crate::failover(&cluster.facts)))
}

/// A cluster, as /etc/pve shows it.
#[derive(Debug)]
pub struct Cluster {
    pub facts: ClusterFacts,
    /// The readable reports of the agents.
    reports: BTreeMap<NodeName, AgentReport>,
    resources: Resources,
    /// The hookscripts and `cicustom` files of all guests.
    snippets: BTreeSet<(LocalResource, String)>,
}

impl Cluster {
    /// `None` on a single node. Blocks.
    pub fn read(layout: &Layout, now: Moment) -> Result<Option<Self>, String> {
        Self::try_read(layout, now).map_err(|e| e.to_string())
    }

    /// The snippets on local storages, as this node has them. Blocks.
    pub fn local_hookscripts(&self, layout: &Layout) -> BTreeMap<String, Hookscript> {
        let check = |(resource, volume): &(LocalResource, String)| {
            Some((volume.clone(), self.resources.local_snippet(layout, *resource, volume)?))
        };
        self.snippets.iter().filter_map(check).collect()
    }

    /// The memory for starts that each working agent has offered.
    pub fn memory_for_starts(&self) -> BTreeMap<NodeName, Mib> {
        let offered = |node: &NodeFacts| {
            Some((node.name.clone(), self.reports.get(&node.name)?.offer.as_ref()?.for_starts?))
        };
        self.facts.nodes.iter().filter(|node| node.agent.is_ok()).filter_map(offered).collect()
    }

    /// Whether the warning is up to the agent of `node`: no other agent has given it, and none that could comes first by name.
    pub fn is_first_to_warn(&self, node: &NodeName) -> bool {
        let can_warn =
            |it: &&NodeFacts| it.online && matches!(it.agent, Ok(_) | Err(AgentObstacle::Paused));
        let mut others = self.facts.nodes.iter().filter(can_warn).filter(|it| it.name != *node);
        others.all(|other| {
            let offer = self.reports.get(&other.name).and_then(|it| it.offer.as_ref());
            offer.is_none_or(|offer| !offer.has_warned && other.name > *node)
        })
    }

    fn try_read(layout: &Layout, now: Moment) -> anyhow::Result<Option<Self>> {
        let members = Members::read(layout)?;
        if members.nodes.len() < 2 {
            return Ok(None);
        }
        let files = Mounted::new(layout.clone());
        let reports = AgentReport::read_all(&files)?.into_iter();
        let reports: BTreeMap<_, _> = reports.filter_map(|(node, it)| Some((node, it?))).collect();
        let is_paused = pause::for_cluster(&files)?.is_some();
        let list = VmList::read(layout)?;
        let status = Broadcasts::read(layout)?;
        let names: BTreeSet<_> = members.nodes.keys().cloned().collect();
        let ha = HaSetup::read(layout, &names)?;
        let votes = Votes::read(layout, &members)?;
        let resources = Resources::read(layout, &names)?;
        let offer_of = |node: &NodeName| reports.get(node)?.offer.as_deref();

        let nodes = members.nodes.iter().map(|(name, member)| NodeFacts {
            name: name.clone(),
            online: member.online == 1,
            in_maintenance: ha.in_maintenance.contains(name),
            votes: votes.of(name),
            size: node_size(name, offer_of(name).map(|offer| offer.kept), &status, &list),
            agent: agent(reports.get(name), is_paused, now),
        });
        let nodes: Vec<_> = nodes.collect();
        let offers = reports.iter().filter_map(|(node, it)| Some((node, it.offer.as_ref()?)));
        let offers =
            offers.flat_map(|(node, it)| it.guests.iter().map(move |it| ((node, it.vmid), it)));
        let offers: BTreeMap<_, _> = offers.collect();
        let online: BTreeSet<_> = nodes.iter().filter(|it| it.online).map(|it| &it.name).collect();
        let mut guests = Vec::new();
        let mut all_snippets = BTreeSet::new();
        for (id, entry) in list.valid_guests() {
            let rules = ha.rules(id);
            let last = status.guests.get(&id);
            // A guest without a status may run.
            let runs = online.contains(&entry.node) && last.is_none_or(|last| last.runs);
            // A guest whose stop has failed still takes memory.
            let rules = rules.filter(|it| it.state != HaState::Error || !runs || last.is_none());
            if !runs && rules.is_none() {
                continue;
            }
            // A guest that has moved or was deleted since the list was read counts at the next reading.
            let text = match pmxcfs::read_vm_config(layout, &entry.node, id) {
                Ok(Some(text)) => text,
                Ok(None) => continue,
                Err(_) => String::new(),
            };
            let offer = offers.get(&(&entry.node, id)).copied();
            let config = config_for_failover(
                &files,
                id,
                &text,
                last.map_or(Mib::ZERO, |last| last.memory),
                offer,
            );
            if config.template {
                continue;
            }
            let lines = ConfigLines::new(&text);
            let is_unchecked = resources.has_unchecked_disk(&lines);
            let mut guest = GuestFacts {
                kind: entry.kind.unwrap_or_default(),
                ha: rules,
                resources: resources.of_guest(id, &lines),
                unchecked_on: if is_unchecked { names.clone() } else { BTreeSet::new() },
                occupied: last.filter(|it| it.runs).map(|it| it.occupied),
                ..guest(id, &entry.node, &config, offer)
            };
            for (resource, volume) in snippets(&lines) {
                let shared = resources.shared_snippet(volume);
                let on = |node: &NodeName| {
                    shared.or_else(|| offer_of(node)?.hookscripts.get(volume).copied())
                };
                add_snippet(&mut guest, resource, &names, on);
                all_snippets.insert((resource, volume.to_owned()));
            }
            guests.push(guest);
        }
        // Any node can become the master.
        let counted = online.iter().map(|node| offer_of(node)?.counted);
        let facts = ClusterFacts {
            at: now,
            scheduler: ha.scheduler,
            crs_options: ha.crs_options,
            rebalances_above: ha.rebalances_above,
            counted: counted.reduce(|one, other| if one == other { one } else { None }).flatten(),
            not_understood: ha.not_understood.into_iter().chain(votes.not_understood).collect(),
            master: ha.master,
            is_disarmed: ha.is_disarmed,
            needed_votes: votes.needed,
            nodes,
            guests,
        };
        Ok(Some(Self { facts, reports, resources, snippets: all_snippets }))
    }
}

/// The configuration in `text`, as a failover finds it. `last_memory` is the size in the guest's last status.
fn config_for_failover(
    files: &Mounted,
    id: VmId,
    text: &str,
    last_memory: Mib,
    offer: Option<&GuestOffer>,
) -> VmConfig {
    let mut config = VmConfig::parse(text);
    if text.is_empty() || config.size_problem.is_some() {
        config.memory = config.memory.max(last_memory);
    }
    // Only the agent that has changed a balloon tells the configured size.
    if offer.is_none_or(|it| it.configured_size.is_none())
        && config.shares == Some(0)
        && !matches!(files.read(&facts_path(id)), Ok(None))
    {
        config.shares = None;
        config.with_pending.iter_mut().for_each(|next| next.shares = None);
    }
    config
}

/// Adds a hookscript or a file of cloud-init to `guest`. `on` tells what one of the `nodes` has, if that is known.
fn add_snippet(
    guest: &mut GuestFacts,
    resource: LocalResource,
    nodes: &BTreeSet<NodeName>,
    on: impl Fn(&NodeName) -> Option<Hookscript>,
) {
    let nodes_with =
        |script| -> BTreeSet<_> { nodes.iter().filter(|it| on(it) == script).cloned().collect() };
    if resource == LocalResource::Hookscript {
        guest.makes_room_on = nodes_with(Some(Hookscript::MakesRoom));
    }
    guest.resources.push((resource, nodes - &nodes_with(Some(Hookscript::Missing))));
    guest.unchecked_on.extend(nodes_with(None));
}

/// The digest of the settings of an agent that may reclaim memory.
fn agent(
    report: Option<&AgentReport>,
    is_paused: bool,
    now: Moment,
) -> Result<String, AgentObstacle> {
    match report {
        None => Err(AgentObstacle::Absent),
        Some(report) if !report.running || !report.is_recent(now) => Err(AgentObstacle::Stopped),
        Some(report) if is_paused || report.paused.is_some() => Err(AgentObstacle::Paused),
        Some(report) if report.offer.is_none() => Err(AgentObstacle::NoOffer),
        Some(report) => Ok(report.config.clone()),
    }
}

/// The size of `node`. Without the `kept` memory from an agent, all that its guests do not use is the node's own.
fn node_size(
    node: &NodeName,
    kept: Option<Mib>,
    status: &Broadcasts,
    list: &VmList,
) -> Option<NodeSize> {
    let own = status.nodes.get(node)?;
    let kept = kept.unwrap_or_else(|| {
        let here = list.valid_guests().filter(|(_, guest)| guest.node == *node);
        let by_guests = here.filter_map(|(id, _)| Some(status.guests.get(&id)?.occupied));
        let own_use = own.memory.saturating_sub(own.available).saturating_sub(by_guests.sum());
        own_use.max(LEAST_OWN_USE) + Settings::default().host.reserve(own.memory)
    });
    Some(NodeSize {
        cpus: own.cpus,
        memory: own.memory,
        for_guests: own.memory.saturating_sub(kept),
        used: own.used,
    })
}

/// A guest outside of high availability.
fn guest(id: VmId, node: &NodeName, config: &VmConfig, offer: Option<&GuestOffer>) -> GuestFacts {
    let next = config.next();
    let configured_size = offer.and_then(|offer| offer.configured_size);
    let size_of = |config: &VmConfig| {
        if config.is_pinned() { config.memory } else { config.configured_options().most_memory() }
    };
    let size = size_of(config).max(configured_size.unwrap_or_default());
    let next_size = match config.kind() {
        GuestKind::Qemu => size_of(next).max(configured_size.unwrap_or_default().min(next.memory)),
        GuestKind::Lxc => size,
    };
    let least = offer.and_then(|offer| offer.least);
    let least = if !next.is_pinned() && next.has_balloon() { least } else { None };
    // QemuConfig.pm and LXC/Config.pm: get_derived_property.
    let (cores, least_cpus) = match config.kind() {
        GuestKind::Qemu => (config.plugged_vcpus().into(), next.all_cores()),
        GuestKind::Lxc => (config.cpulimit.map_or(config.cores.into(), Cores::as_f64), 0),
    };
    // Windows writes to all its memory at each boot, whatever its balloon is.
    let at_boot = |config: &VmConfig| {
        if config.is_windows() { config.memory } else { Mib::ZERO }
    };
    GuestFacts {
        kind: config.kind(),
        next_size: next_size.max(at_boot(next)),
        starts_reduced: size_of(next) < next_size.min(least.unwrap_or(next_size)),
        boot: if next.is_windows() || next.is_pinned() {
            Boot::Sudden(next.memory)
        } else {
            Boot::Gradual
        },
        least_cpus,
        scheduled: Usage { cores, memory: config.memory },
        managed: configured_size.is_some(),
        peak: offer.and_then(|offer| offer.peak),
        least,
        recommended: offer.and_then(|offer| offer.recommended),
        ..GuestFacts::new(id, node.clone(), size.max(at_boot(config)))
    }
}
