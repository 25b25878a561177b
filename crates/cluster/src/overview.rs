//! The overview of the cluster: all nodes with their agents, all VMs that agents have changed, and their problems.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use vm_autoscale_model::{
    ClusterWarning, GuestKind, Moment, NodeName, Pause, Power, Subject, Viewer, VmId, sanitize,
};
use vm_autoscale_pve::nodes::guest_power;
use vm_autoscale_pve::{Members, VmList};

use super::facts::{LastChange, VmFacts};
use super::files::{FilesError, SharedFiles, VMS};
use super::ha::HaStatus;
use super::pause;
use super::release_requests::{is_outdated, requested_releases};
use super::report::AgentReport;

/// The cluster, as seen by one node.
#[derive(Debug, Clone, PartialEq, Serialize, schemars::JsonSchema)]
pub struct Overview {
    pub at: Moment,
    /// Whether the node has quorum. Without it, the other data are from the time before the node was cut off.
    pub quorate: bool,
    /// The pause of the cluster.
    pub pause: Option<Pause>,
    /// All nodes of the cluster, and nodes with a report.
    pub nodes: Vec<NodeOverview>,
    /// All VMs with shared data or with an open release.
    pub vms: Vec<VmOverview>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, schemars::JsonSchema)]
pub struct NodeOverview {
    pub node: NodeName,
    /// Whether the node is reachable for pmxcfs.
    pub online: bool,
    /// The last report of the agent.
    pub agent: Option<AgentReport>,
    pub attention: Vec<ClusterWarning>,
}

#[derive(Debug, Clone, PartialEq, Serialize, schemars::JsonSchema)]
pub struct VmOverview {
    pub vmid: VmId,
    /// VM or container; `None` if it no longer exists.
    pub kind: Option<GuestKind>,
    /// The node of the VM; `None` if it no longer exists.
    pub node: Option<NodeName>,
    /// The node whose agent can change the VM.
    pub owner: Option<NodeName>,
    /// The last change that took effect, of either resource.
    pub changed: Option<LastChange>,
    pub attention: Vec<ClusterWarning>,
}

impl Overview {
    /// Reads the shared data. Blocks.
    pub fn read(
        files: &impl SharedFiles,
        members: &Members,
        list: &VmList,
        now: Moment,
    ) -> Result<Self, FilesError> {
        let reports: BTreeMap<_, _> = AgentReport::read_all(files)?.into_iter().collect();
        let mut releases = open_releases(files, list, &reports)?;
        let statuses = LazyCell::new(|| files.read(".rrd").ok().flatten().unwrap_or_default());
        let ha = LazyCell::new(|| HaStatus::read(files).unwrap_or_default());
        // An agent takes a guest over when it manages the guest, the guest runs, and HA has finished its work.
        let is_due = |vm, node: &NodeName| {
            let report: Option<&AgentReport> = reports.get(node).and_then(Option::as_ref);
            let managed = report.filter(|it| it.running && it.is_recent(now));
            managed.is_none_or(|report| report.managed.contains(&vm))
                && guest_power(&statuses, vm).is_none_or(|power| power == Power::Running)
                && ha.blocking_state(vm).is_none()
        };
        let mut ids: BTreeSet<_> = files.guests(VMS)?.into_iter().collect();
        ids.extend(releases.keys());
        let overview_of = |vm| vm_overview(files, list, vm, releases.remove(&vm), is_due);
        let vms = ids.into_iter().filter_map(overview_of).collect();
        let quorate = members.cluster.as_ref().is_none_or(|it| it.quorate == 1);
        Ok(Self {
            at: now,
            quorate,
            pause: pause::for_cluster(files)?,
            nodes: nodes(members, quorate, &reports, now),
            vms,
        })
    }

    /// Removes the guests that `viewer` may not see, and hides the problems of agents, which can name any guest.
    pub fn restrict(&mut self, viewer: &Viewer) {
        self.vms.retain(|vm| viewer.sees_guest(vm.vmid));
        for node in &mut self.nodes {
            let Some(agent) = &mut node.agent else {
                continue;
            };
            restrict_report(agent, viewer);
            node.attention.retain_mut(|warning| match warning {
                ClusterWarning::Text(problem) => {
                    viewer.hide(&Subject::Unknown, problem);
                    true
                }
                ClusterWarning::Problems(count) => {
                    *count = agent.problem_count;
                    *count > 0
                }
                _ => true,
            });
        }
    }
}

fn restrict_report(agent: &mut AgentReport, viewer: &Viewer) {
    agent.spent.retain(|guest| viewer.sees_guest(guest.vmid));
    agent.releases.retain(|vm, _| viewer.sees_guest(*vm));
    agent.managed.retain(|vm| viewer.sees_guest(*vm));
    if viewer.only_guests.is_some() {
        agent.problems.retain(|problem| problem.vm.is_none_or(|vm| viewer.sees_guest(vm)));
        agent.problem_count = agent.problems.len();
    }
    let of_node = agent.problems.iter_mut().filter(|it| it.vm.is_none());
    for text in of_node.map(|it| &mut it.why).chain(&mut agent.problem) {
        viewer.hide(&Subject::Unknown, text);
    }
}

/// The guests whose release is requested, or begun by the agent of their node.
fn open_releases(
    files: &impl SharedFiles,
    list: &VmList,
    reports: &BTreeMap<NodeName, Option<AgentReport>>,
) -> Result<BTreeMap<VmId, ClusterWarning>, FilesError> {
    let requested = requested_releases(files)?.into_iter();
    let requested = requested.filter(|vm| list.has(*vm));
    let mut open: BTreeMap<_, _> =
        requested.map(|vm| (vm, ClusterWarning::ReleaseRequested)).collect();
    let manages = |node: &NodeName, vm: &VmId| {
        let report = reports.get(node).and_then(Option::as_ref);
        report.is_none_or(|report| report.managed.contains(vm))
    };
    for (node, report) in reports {
        let Some(report) = report else { continue };
        for (vm, why) in &report.releases {
            let Some(guest) = list.get(*vm) else { continue };
            if guest.node == *node {
                open.insert(*vm, ClusterWarning::ReleaseWaits(why.clone()));
            } else if manages(&guest.node, vm) && !is_outdated(files, *vm, report.written) {
                // The guest has failed over, and the request is on the disk of the failed node.
                let why =
                    format!("the request is on {node}, which had the guest; release it again");
                open.entry(*vm).or_insert(ClusterWarning::ReleaseWaits(why));
            }
        }
    }
    Ok(open)
}

/// The overview of one VM; `None` if it has no open `release`, and its data were removed meanwhile.
fn vm_overview(
    files: &impl SharedFiles,
    list: &VmList,
    vm: VmId,
    release: Option<ClusterWarning>,
    is_handover_due: impl Fn(VmId, &NodeName) -> bool,
) -> Option<VmOverview> {
    let node = list.get(vm).map(|guest| guest.node.clone());
    let mut attention: Vec<_> = release.into_iter().collect();
    // Unreadable data are a finding; the VM stays in the overview.
    let facts = match VmFacts::read(files, vm) {
        Ok(None) if attention.is_empty() => return None,
        Ok(facts) => facts,
        Err(why) => {
            attention.push(ClusterWarning::Text(why.to_string()));
            None
        }
    };
    // The node in the list of Proxmox VE should be the owner in the shared data.
    let owner = facts.as_ref().map(|facts| facts.owner.clone());
    match (&node, &owner) {
        (None, _) if list.has(vm) => {
            attention.push(ClusterWarning::EntryUnreadable);
        }
        (None, _) => attention.push(ClusterWarning::GuestGone),
        (Some(node), Some(owner)) if node != owner && is_handover_due(vm, node) => {
            attention.push(ClusterWarning::HandoverFrom(owner.clone()));
        }
        _ => {}
    }
    let changes = facts.map(|facts| facts.changes).unwrap_or_default();
    Some(VmOverview {
        vmid: vm,
        kind: list.get(vm).and_then(|guest| guest.kind),
        node,
        owner,
        changed: changes.into_values().max_by_key(|change| change.at),
        attention,
    })
}

fn nodes(
    members: &Members,
    quorate: bool,
    reports: &BTreeMap<NodeName, Option<AgentReport>>,
    now: Moment,
) -> Vec<NodeOverview> {
    let report_of = |node: &NodeName| reports.get(node).and_then(Option::as_ref);
    // The other agents are compared with the agent of this node.
    let here = report_of(&members.nodename);
    let mut names: BTreeSet<&NodeName> = members.nodes.keys().chain(reports.keys()).collect();
    names.insert(&members.nodename);
    let overview_of = |node: &NodeName| {
        let online = match members.nodes.get(node) {
            Some(member) => member.online == 1,
            None => *node == members.nodename,
        };
        let agent = report_of(node);
        let mut attention = Vec::new();
        attention.extend(match (online, quorate) {
            (true, true) => None,
            (true, false) => Some(ClusterWarning::NoQuorum),
            (false, true) => Some(ClusterWarning::NodeOffline),
            (false, false) => Some(ClusterWarning::NodeUnreachable),
        });
        // Without quorum no report is written, and none arrives.
        let can_report = online && quorate;
        match agent {
            None if reports.contains_key(node) => {
                attention.push(ClusterWarning::ReportUnreadable);
            }
            None => attention.push(ClusterWarning::NoAgent),
            Some(agent) => agent_problems(agent, here, can_report.then_some(now), &mut attention),
        }
        NodeOverview {
            node: node.clone(),
            online,
            agent: agent.map(AgentReport::without_internal_fields),
            attention,
        }
    };
    names.into_iter().map(overview_of).collect()
}

/// Adds the problems of one agent to `found`. `now` is `None` if the age of its report says nothing about the agent.
fn agent_problems(
    agent: &AgentReport,
    here: Option<&AgentReport>,
    now: Option<Moment>,
    found: &mut Vec<ClusterWarning>,
) {
    if !agent.running {
        found.push(ClusterWarning::AgentStopped);
    } else if now.is_some_and(|now| !agent.is_recent(now)) {
        found.push(ClusterWarning::AgentSilent);
    }
    if let Some(here) = here {
        if agent.agent != here.agent {
            found.push(ClusterWarning::VersionDiffers(sanitize(&here.agent, 20)));
        }
        if agent.config != here.config {
            found.push(ClusterWarning::ConfigDiffers);
        }
    }
    if let Some(by) = &agent.paused {
        found.push(ClusterWarning::PausedBy(by.clone()));
    }
    found.extend(agent.problem.clone().map(ClusterWarning::Text));
    // The problems in the last report of an agent that has ended can be over.
    if agent.problem_count > 0 && agent.running && now.is_some_and(|now| agent.is_recent(now)) {
        found.push(ClusterWarning::Problems(agent.problem_count));
    }
}
