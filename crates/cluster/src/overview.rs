//! The overview of the cluster: all nodes with their agents, all VMs that agents have changed, and their problems.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use vm_autoscale_model::{
    ClusterWarning, GuestKind, Moment, NodeName, Pause, Subject, Viewer, VmId, sanitize,
};
use vm_autoscale_pve::{Members, VmList};

use super::facts::{LastChange, VmFacts};
use super::files::{FilesError, SharedFiles, VMS};
use super::pause;
use super::report::AgentReport;

/// The cluster, as seen by one node.
#[derive(Debug, Clone, PartialEq, Serialize, schemars::JsonSchema)]
pub struct Overview {
    /// The time.
    pub at: Moment,
    /// The pause of the cluster.
    pub pause: Option<Pause>,
    /// All nodes of the cluster, and nodes with a report.
    pub nodes: Vec<NodeOverview>,
    /// All VMs with shared data.
    pub vms: Vec<VmOverview>,
}

/// One node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, schemars::JsonSchema)]
pub struct NodeOverview {
    /// Its name.
    pub node: NodeName,
    /// Whether the node is reachable for pmxcfs.
    pub online: bool,
    /// The last report of the agent.
    pub agent: Option<AgentReport>,
    /// The problems.
    pub attention: Vec<ClusterWarning>,
}

/// One VM.
#[derive(Debug, Clone, PartialEq, Serialize, schemars::JsonSchema)]
pub struct VmOverview {
    /// Its number.
    pub vmid: VmId,
    /// VM or container; `None` if it no longer exists.
    pub kind: Option<GuestKind>,
    /// The node of the VM; `None` if it no longer exists.
    pub node: Option<NodeName>,
    /// The node whose agent can change the VM.
    pub owner: Option<NodeName>,
    /// The last change that took effect, of either resource.
    pub changed: Option<LastChange>,
    /// The problems.
    pub attention: Vec<ClusterWarning>,
}

impl Overview {
    /// Reads the shared data. Blocks.
    ///
    /// # Errors
    /// The shared files could not be read.
    pub fn read(
        files: &impl SharedFiles,
        members: &Members,
        list: &VmList,
        now: Moment,
    ) -> Result<Self, FilesError> {
        let reports = AgentReport::read_all(files)?.into_iter().collect();
        let mut vms = Vec::new();
        for vm in files.guests(VMS)? {
            vms.extend(vm_overview(files, list, vm));
        }
        Ok(Self {
            at: now,
            pause: pause::for_cluster(files)?,
            nodes: nodes(members, &reports, now),
            vms,
        })
    }

    /// Removes the guests that `viewer` may not see, and hides the problems of agents, which can name any guest.
    pub fn restrict(&mut self, viewer: &Viewer) {
        self.vms.retain(|vm| viewer.sees_guest(vm.vmid));
        for warning in self.nodes.iter_mut().flat_map(|node| &mut node.attention) {
            if let ClusterWarning::Text(problem) = warning {
                viewer.hide(&Subject::Unknown, problem);
            }
        }
        for agent in self.nodes.iter_mut().flat_map(|node| &mut node.agent) {
            agent.spent.retain(|guest| viewer.sees_guest(guest.vmid));
            if let Some(problem) = &mut agent.problem {
                viewer.hide(&Subject::Unknown, problem);
            }
        }
    }
}

/// The overview of one VM; `None` if its data were removed meanwhile.
fn vm_overview(files: &impl SharedFiles, list: &VmList, vm: VmId) -> Option<VmOverview> {
    let node = list.get(vm).map(|guest| guest.node.clone());
    let mut attention = Vec::new();
    // Unreadable data are a finding; the VM stays in the overview.
    let facts = match VmFacts::read(files, vm) {
        Ok(facts) => Some(facts?),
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
        (Some(node), Some(owner)) if node != owner => {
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
        if !online {
            attention.push(ClusterWarning::NodeOffline);
        }
        match agent {
            None if reports.contains_key(node) => {
                attention.push(ClusterWarning::ReportUnreadable);
            }
            None => attention.push(ClusterWarning::NoAgent),
            Some(agent) => agent_problems(agent, here, now, &mut attention),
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

/// Adds the problems of one agent to `found`.
fn agent_problems(
    agent: &AgentReport,
    here: Option<&AgentReport>,
    now: Moment,
    found: &mut Vec<ClusterWarning>,
) {
    if !agent.running {
        found.push(ClusterWarning::AgentStopped);
    } else if !agent.is_recent(now) {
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
}
