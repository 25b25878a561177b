//! The guests that high availability restarts, and the rules by which it chooses their nodes.
//!
//! Proxmox VE 8 has groups (`ha/groups.cfg`), which mean the same as the node affinity rules of Proxmox VE 9
//! (`ha/rules.cfg`; pve-ha-manager: Groups.pm: migrate_groups_to_rules). Rules that contradict each other are not dropped
//! here, because Proxmox VE refuses to store them.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use vm_autoscale_host::ReadError;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::failover::{HaRules, Scheduler};
use vm_autoscale_model::{NodeName, VmId};

/// The configuration and the state of high availability.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HaSetup {
    guests: BTreeMap<VmId, HaRules>,
    /// The scheduler.
    pub scheduler: Scheduler,
    /// Whether an admin has run `disarm-ha`.
    pub is_disarmed: bool,
    /// The nodes in maintenance.
    pub in_maintenance: BTreeSet<NodeName>,
}

impl HaSetup {
    /// Reads all files. Blocks while /etc/pve blocks.
    ///
    /// # Errors
    /// A file exists but cannot be read.
    pub fn read(layout: &Layout) -> Result<Self, ReadError> {
        let read = |name| super::read_optional(layout, name);
        let mut setup = Self::parse(
            &read("ha/resources.cfg")?,
            &read("ha/groups.cfg")?,
            &read("ha/rules.cfg")?,
        );
        setup.scheduler = scheduler(&read("datacenter.cfg")?);
        setup.add_status(&read("ha/manager_status")?);
        Ok(setup)
    }

    /// The rules of `vm`, if high availability starts it after the loss of its node.
    pub fn rules(&self, vm: VmId) -> Option<HaRules> {
        self.guests.get(&vm).cloned()
    }

    fn parse(resources: &str, groups: &str, rules: &str) -> Self {
        let (groups, mut guests) = (sections(groups), BTreeMap::new());
        for resource in sections(resources) {
            let is_started = matches!(resource.get("state"), "" | "started" | "enabled");
            let id = resource.name.parse::<VmId>().ok();
            let Some(id) = id.filter(|_| is_started && matches!(resource.kind, "vm" | "ct")) else {
                continue;
            };
            let group = groups.iter().find(|it| it.name == resource.get("group"));
            let rules = HaRules {
                nodes: group.map(Section::nodes).unwrap_or_default(),
                is_strict: group.is_some_and(|it| it.is_set("restricted")),
                relocations: resource.get("max_relocate").parse().unwrap_or(1),
                ..HaRules::default()
            };
            guests.insert(id, rules);
        }

        let mut rules = sections(rules);
        rules.retain(|rule| !rule.is_set("disable"));
        let bundles = bundles(&rules);
        // A rule for one guest of a bundle applies to all of it (Rules.pm: transform).
        let with_bundles = |guests: BTreeSet<VmId>| {
            let touched = bundles.iter().filter(|it| !it.is_disjoint(&guests));
            BTreeSet::from_iter(touched.flatten().chain(&guests).copied())
        };
        for rule in &rules {
            let all = with_bundles(rule.guests());
            for id in &all {
                let Some(own) = guests.get_mut(id) else {
                    continue;
                };
                let bundle = || with_bundles([*id].into());
                match (rule.kind, rule.get("affinity")) {
                    ("node-affinity", _) => {
                        (own.nodes, own.is_strict) = (rule.nodes(), rule.is_set("strict"));
                    }
                    ("resource-affinity", "positive") => own.together = &bundle() - &[*id].into(),
                    ("resource-affinity", "negative") => own.apart.extend(&all - &bundle()),
                    _ => {}
                }
            }
        }
        Self {
            guests,
            ..Self::default()
        }
    }

    /// Adds `ha/manager_status`. A guest in the state `error` waits for an admin, and is not recovered.
    fn add_status(&mut self, text: &str) {
        let status: Value = serde_json::from_str(text).unwrap_or_default();
        let entries = |key: &str| status[key].as_object().into_iter().flatten();
        self.is_disarmed = status["disarm"].is_object();
        let resting = entries("node_status").filter(|(_, state)| *state == "maintenance");
        self.in_maintenance = resting.filter_map(|(node, _)| node.parse().ok()).collect();
        let failed = entries("service_status").filter(|(_, it)| it["state"] == "error");
        for id in failed.filter_map(|(service, _)| guest(service)) {
            self.guests.remove(&id);
        }
    }
}

/// The sets of guests that positive rules keep together, directly or through another guest.
fn bundles(rules: &[Section<'_>]) -> Vec<BTreeSet<VmId>> {
    let mut bundles: Vec<BTreeSet<VmId>> = Vec::new();
    for rule in rules
        .iter()
        .filter(|it| it.kind == "resource-affinity" && it.get("affinity") == "positive")
    {
        let mut bundle = rule.guests();
        let (apart, joined): (Vec<_>, Vec<_>) =
            bundles.into_iter().partition(|it| it.is_disjoint(&bundle));
        bundle.extend(joined.into_iter().flatten());
        bundles = apart;
        bundles.push(bundle);
    }
    bundles
}

/// `crs: ha=static,…` in datacenter.cfg.
fn scheduler(datacenter: &str) -> Scheduler {
    let options = datacenter
        .lines()
        .filter_map(|line| line.strip_prefix("crs:"));
    let mut options = options.flat_map(|options| options.split(','));
    match options.find_map(|option| option.trim().strip_prefix("ha=")) {
        Some("static") => Scheduler::Static,
        Some("dynamic") => Scheduler::Dynamic,
        _ => Scheduler::Basic,
    }
}

/// The guest of `vm:101` or `ct:200`.
fn guest(service: &str) -> Option<VmId> {
    service.rsplit(':').next()?.parse().ok()
}

/// `KIND: NAME` with its indented options.
#[derive(Debug)]
struct Section<'a> {
    kind: &'a str,
    name: &'a str,
    options: BTreeMap<&'a str, &'a str>,
}

fn sections(text: &str) -> Vec<Section<'_>> {
    let mut sections: Vec<Section<'_>> = Vec::new();
    for line in text
        .lines()
        .filter(|line| !line.trim_start().starts_with('#'))
    {
        if let Some(section) = sections
            .last_mut()
            .filter(|_| line.starts_with([' ', '\t']))
        {
            // An option without a value is a flag that is set.
            let (key, value) = line
                .trim()
                .split_once([' ', '\t'])
                .unwrap_or((line.trim(), "1"));
            section.options.insert(key, value.trim());
        } else if let Some((kind, name)) = line.split_once(':') {
            sections.push(Section {
                kind,
                name: name.trim(),
                options: BTreeMap::new(),
            });
        }
    }
    sections
}

impl<'a> Section<'a> {
    /// The value of an option; empty if it is not set.
    fn get(&self, key: &str) -> &'a str {
        self.options.get(key).copied().unwrap_or_default()
    }

    fn is_set(&self, key: &str) -> bool {
        matches!(self.get(key), "1" | "yes" | "on" | "true")
    }

    fn list(&self, key: &str) -> impl Iterator<Item = &'a str> + use<'a> {
        self.get(key).split([',', ';', ' '])
    }

    fn guests(&self) -> BTreeSet<VmId> {
        self.list("resources").filter_map(guest).collect()
    }

    /// `pve1:2,pve2`: the nodes with their priorities.
    fn nodes(&self) -> BTreeMap<NodeName, u32> {
        let node = |entry: &str| {
            let (name, priority) = entry.split_once(':').unwrap_or((entry, "0"));
            Some((name.parse().ok()?, priority.parse().ok()?))
        };
        self.list("nodes").filter_map(node).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RESOURCES: &str = "vm: 101\n\tgroup near\n\tmax_relocate 2\n\nvm: 102\n\tstate started\n\n\
        ct: 103\n\nvm: 104\n\nvm: 105\n\tstate stopped\n\nvm: 106\n\tstate ignored\n\nvm: x\n";

    fn rules(setup: &HaSetup, id: u32) -> Option<HaRules> {
        setup.rules(id.try_into().unwrap())
    }

    fn ids(guests: &BTreeSet<VmId>) -> Vec<u32> {
        guests.iter().map(|id| id.get()).collect()
    }

    #[test]
    fn only_guests_that_should_run_are_restarted() {
        let mut setup = HaSetup::parse(RESOURCES, "", "");
        setup.add_status(r#"{"service_status":{"vm:104":{"state":"error"}},"node_status":{"pve2":"maintenance"}}"#);
        assert_eq!(
            ids(&setup.guests.keys().copied().collect()),
            [101, 102, 103]
        );
        assert_eq!(setup.in_maintenance, ["pve2".parse().unwrap()].into());
    }

    #[test]
    fn a_group_and_a_node_affinity_rule_mean_the_same() {
        let group = HaSetup::parse(
            RESOURCES,
            "group: near\n\tnodes pve2:2,pve3\n\trestricted 1\n",
            "",
        );
        let rule = "node-affinity: near\n\tnodes pve2:2,pve3\n\tresources vm:101\n\tstrict 1\n\n\
            node-affinity: off\n\tdisable 1\n\tnodes pve1\n\tresources vm:102\n";
        assert_eq!(group, HaSetup::parse(RESOURCES, "", rule));
        let own = rules(&group, 101).unwrap();
        assert_eq!(Vec::from_iter(own.nodes.into_values()), [2, 0]);
        assert_eq!((own.is_strict, own.relocations), (true, 2));
    }

    #[test]
    fn guests_that_stay_together_share_their_other_rules() {
        let text = "resource-affinity: a\n\taffinity positive\n\tresources vm:101,vm:102\n\n\
            resource-affinity: b\n\taffinity positive\n\tresources ct:103,vm:102\n\n\
            resource-affinity: c\n\taffinity negative\n\tresources vm:104,ct:103\n\n\
            node-affinity: d\n\tnodes pve2\n\tresources ct:103\n";
        let setup = HaSetup::parse(RESOURCES, "", text);
        let (first, last) = (rules(&setup, 101).unwrap(), rules(&setup, 104).unwrap());
        assert_eq!(
            (ids(&first.together), ids(&first.apart)),
            (vec![102, 103], vec![104])
        );
        assert_eq!((first.nodes.len(), last.nodes.len()), (1, 0));
        assert_eq!(ids(&last.apart), [101, 102, 103]);
    }

    #[test]
    fn only_one_recorded_status_is_disarmed() {
        let recorded = include_str!(
            "../../../../tests/data/recordings/bad-days/cluster-ha-manager-status.jsonl"
        );
        for (line, status) in recorded.lines().enumerate() {
            let mut setup = HaSetup::parse(RESOURCES, "", "");
            setup.add_status(status);
            assert_eq!(setup.is_disarmed, line == 1, "{status}");
            assert!(rules(&setup, 101).is_some(), "{status}");
        }
    }

    #[test]
    fn the_scheduler_is_one_option_of_crs() {
        let texts = [
            "",
            "crs: ha-rebalance-on-start=1,ha=static\n",
            "ha: x=y\ncrs: ha=dynamic\n",
        ];
        let expected = [Scheduler::Basic, Scheduler::Static, Scheduler::Dynamic];
        assert_eq!(texts.map(scheduler), expected);
    }
}
