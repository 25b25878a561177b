//! Finds the guests whose scaling depends on their node, because the nodes have different settings in their own files.

use std::collections::{BTreeMap, BTreeSet};

use vm_autoscale_config::NotifySection;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{NodeName, Resource, Selection, Selector, Settings, VmId};
use vm_autoscale_options::VmConfig;
use vm_autoscale_present as present;
use vm_autoscale_pve::{Datacenter, Members};

use super::mounted::Mounted;
use super::report::{AgentReport, digest};
use super::settings::{SharedSettings, active_settings_with};

/// The guests of this node that other nodes select differently.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SelectionDifferences {
    /// The managed guests that some other node would not manage.
    only_here: Vec<VmId>,
    /// These nodes.
    nodes: BTreeSet<NodeName>,
    /// The guests that all nodes would manage, but whose maximums are not in the file of the cluster.
    range_only_here: Vec<VmId>,
    /// The guests that are neither managed nor excluded here, each with a node that would manage it.
    pub only_there: BTreeMap<VmId, NodeName>,
}

impl SelectionDifferences {
    /// Compares the `guests` of this node, which has these `settings`. `None` if /etc/pve cannot be read. Blocks.
    pub fn find<'a, N: NotifySection>(
        layout: &Layout,
        settings: &Settings,
        guests: impl Iterator<Item = (VmId, &'a VmConfig)>,
    ) -> Option<Self> {
        let mut found = Self::default();
        let reports = other_reports(layout)?;
        let own_digest = digest(settings);
        if reports.values().all(|report| report.as_ref().is_some_and(|it| it.config == own_digest))
        {
            return Some(found);
        }
        // A node that has reported no rules counts as having only the cluster's file.
        let known = SharedSettings::read_current(layout);
        let shared = active_settings_with::<N>(layout, b"{}", &layout.config_file(), &known)
            .ok()?
            .loaded
            .settings;
        let selector = |report: Option<AgentReport>| {
            report.and_then(|it| it.selector).unwrap_or_else(|| Selector::of(&shared))
        };
        let others: BTreeMap<_, _> =
            reports.into_iter().map(|(node, report)| (node, selector(report))).collect();
        let datacenter = Datacenter::read(layout).ok()?;
        for (vm, config) in guests.filter(|(_, config)| !config.template) {
            let guest = datacenter.candidate(vm, config);
            let is_managed = settings.selection(&guest) != Selection::No;
            let differing = others.iter().filter(|(_, other)| other.selects(&guest) != is_managed);
            let mut nodes = differing.map(|(node, _)| node.clone()).peekable();
            if is_managed && nodes.peek().is_some() {
                found.only_here.push(vm);
                found.nodes.extend(nodes);
            } else if is_managed {
                let maximums = |settings: &Settings| {
                    let own = settings.after_opt_in(&guest).ok()?;
                    Some(
                        Resource::ALL
                            .map(|resource| own.maximum(resource, &config.configured_options())),
                    )
                };
                let here = maximums(settings);
                if here.is_some_and(|it| it.iter().any(Option::is_some))
                    && here != maximums(&shared)
                {
                    found.range_only_here.push(vm);
                }
            } else if settings.exclusion(&guest).is_none() {
                found.only_there.extend(nodes.next().map(|node| (vm, node)));
            }
        }
        Some(found)
    }

    /// The warning about the guests that only this node scales as it does, if there are any.
    pub fn warning(&self) -> Option<String> {
        let selected = (!self.only_here.is_empty())
            .then(|| present::selected_only_here(&self.only_here, &self.nodes));
        let ranges = (!self.range_only_here.is_empty())
            .then(|| present::range_only_here(&self.range_only_here));
        selected.or(ranges)
    }
}

/// The other nodes, each with the report of its agent.
fn other_reports(layout: &Layout) -> Option<BTreeMap<NodeName, Option<AgentReport>>> {
    let Members { nodename, mut nodes, .. } = Members::read(layout).ok()?;
    nodes.remove(&nodename);
    if nodes.is_empty() {
        return Some(BTreeMap::new());
    }
    let mut reports: BTreeMap<_, _> =
        AgentReport::read_all(&Mounted::new(layout.clone())).ok()?.into_iter().collect();
    Some(nodes.into_keys().map(|node| (node.clone(), reports.remove(&node).flatten())).collect())
}
