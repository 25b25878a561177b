//! Finds the guests whose scaling depends on their node, because the nodes have different `select` in their own files.

use std::collections::{BTreeMap, BTreeSet};

use vm_autoscale_config::NotifySection;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{NodeName, Selection, Selector, Settings, VmId};
use vm_autoscale_options::VmConfig;
use vm_autoscale_present as present;
use vm_autoscale_pve::{Datacenter, Members};

use super::mounted::Mounted;
use super::report::AgentReport;
use super::settings::{SharedSettings, active_settings_with};

/// The guests of this node that other nodes select differently.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SelectionDifferences {
    /// The managed guests that some other node would not manage.
    only_here: Vec<VmId>,
    /// These nodes.
    nodes: BTreeSet<NodeName>,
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
        let own = Selector::of(settings);
        let mut others = other_selectors::<N>(layout)?;
        others.retain(|_, other| *other != own);
        if others.is_empty() {
            return Some(found);
        }
        let datacenter = Datacenter::read(layout).ok()?;
        for (vm, config) in guests.filter(|(_, config)| !config.template) {
            let guest = datacenter.candidate(vm, config);
            let is_managed = settings.selection(&guest) != Selection::No;
            let differing = others.iter().filter(|(_, other)| other.selects(&guest) != is_managed);
            let mut nodes = differing.map(|(node, _)| node.clone()).peekable();
            if is_managed && nodes.peek().is_some() {
                found.only_here.push(vm);
                found.nodes.extend(nodes);
            } else if settings.exclusion(&guest).is_none() {
                found.only_there.extend(nodes.next().map(|node| (vm, node)));
            }
        }
        Some(found)
    }

    /// The warning about the guests that only this node manages, if there are any.
    pub fn warning(&self) -> Option<String> {
        (!self.only_here.is_empty())
            .then(|| present::selected_only_here(&self.only_here, &self.nodes))
    }
}

/// The rules of the other nodes. A node that has reported none counts as having only the cluster's file.
fn other_selectors<N: NotifySection>(layout: &Layout) -> Option<BTreeMap<NodeName, Selector>> {
    let Members { nodename, mut nodes, .. } = Members::read(layout).ok()?;
    nodes.remove(&nodename);
    if nodes.is_empty() {
        return Some(BTreeMap::new());
    }
    let mut reports: BTreeMap<_, _> =
        AgentReport::read_all(&Mounted::new(layout.clone())).ok()?.into_iter().collect();
    let shared = || {
        let active = active_settings_with::<N>(
            layout,
            b"{}",
            &layout.config_file(),
            &SharedSettings::read_current(layout),
        );
        Some(Selector::of(&active.ok()?.loaded.settings))
    };
    let selector = |node: NodeName| {
        let reported = reports.remove(&node).flatten().and_then(|report| report.selector);
        Some((node, reported.or_else(shared)?))
    };
    nodes.into_keys().map(selector).collect()
}
