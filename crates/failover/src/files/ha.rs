//! The guests that high availability restarts, and the rules by which it chooses their nodes.
//!
//! Proxmox VE 8 has groups (`ha/groups.cfg`), which mean the same as the node affinity rules of Proxmox VE 9
//! (`ha/rules.cfg`; pve-ha-manager: Groups.pm: migrate_groups_to_rules). Rules that contradict each other are not dropped
//! here, because Proxmox VE refuses to store them.
//!
//! A type, key or value that is not known here can change the placement, so it is named, and never skipped.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use vm_autoscale_host::ReadError;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::failover::{Counted, HaRules, HaState, Scheduler};
use vm_autoscale_model::{NodeName, VmId};

use super::not_understood;
use vm_autoscale_pve::sections::{Section, is_true, property, sections};

/// The configuration and the state of high availability.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct HaSetup {
    guests: BTreeMap<VmId, HaRules>,
    pub scheduler: Scheduler,
    /// The other options of `crs`, as `key=value`.
    pub crs_options: Vec<String>,
    /// The threshold of `ha-auto-rebalance`, from 0 to 1, if that is on.
    pub rebalances_above: Option<f64>,
    /// The settings that this version does not understand.
    pub not_understood: BTreeSet<String>,
    /// The node on which the manager runs.
    pub master: Option<NodeName>,
    /// Whether an admin has run `disarm-ha`.
    pub is_disarmed: bool,
    /// The nodes in maintenance.
    pub in_maintenance: BTreeSet<NodeName>,
}

impl HaSetup {
    /// Reads all files of a cluster of `nodes`. Blocks while /etc/pve blocks.
    pub(crate) fn read(layout: &Layout, nodes: &BTreeSet<NodeName>) -> Result<Self, ReadError> {
        let read = |name| vm_autoscale_pve::sections::read_optional(layout, name);
        let mut setup = Self::parse(
            &read("ha/resources.cfg")?,
            &read("ha/groups.cfg")?,
            &read("ha/rules.cfg")?,
            nodes,
        );
        setup.add_crs(&read("datacenter.cfg")?);
        setup.add_status(&read("ha/manager_status")?);
        Ok(setup)
    }

    /// The rules of `vm`, if high availability places or counts it.
    pub(crate) fn rules(&self, vm: VmId) -> Option<HaRules> {
        self.guests.get(&vm).cloned()
    }

    fn parse(resources: &str, groups: &str, rules: &str, nodes: &BTreeSet<NodeName>) -> Self {
        let [resources, groups, mut rules] = [resources, groups, rules].map(sections);
        rules.retain(|rule| !rule.is_set("disable"));
        let mut unknown = BTreeSet::new();
        for (file, all) in
            [("ha/resources.cfg", &resources), ("ha/groups.cfg", &groups), ("ha/rules.cfg", &rules)]
        {
            unknown
                .extend(all.iter().filter_map(unknown_setting).map(|it| not_understood(&it, file)));
        }
        let mut guests = BTreeMap::new();
        for resource in resources {
            let state = match resource.get("state") {
                "disabled" | "ignored" => continue,
                "stopped" => HaState::Stopped,
                _ => HaState::Started,
            };
            let Ok(id) = resource.name.parse::<VmId>() else {
                continue;
            };
            let group = groups.iter().find(|it| it.name == resource.get("group"));
            let rules = HaRules {
                state,
                nodes: group.map(nodes_of).unwrap_or_default(),
                is_strict: group.is_some_and(|it| it.is_set("restricted")),
                relocations: resource.get("max_relocate").parse().unwrap_or(1),
                ..HaRules::default()
            };
            guests.insert(id, rules);
        }

        let bundles = bundles(&rules);
        // A rule for one guest of a bundle applies to all of it (Rules.pm: transform).
        let with_bundles = |guests: BTreeSet<VmId>| {
            let touched = bundles.iter().filter(|it| !it.is_disjoint(&guests));
            touched.flatten().chain(&guests).copied().collect::<BTreeSet<_>>()
        };
        for rule in &rules {
            let all = with_bundles(guests_of(rule));
            for id in &all {
                let Some(own) = guests.get_mut(id) else {
                    continue;
                };
                let bundle = || with_bundles([*id].into());
                match (rule.kind, rule.get("affinity")) {
                    // NodeAffinity.pm: invert_negative_node_affinity_rules.
                    ("node-affinity", "negative") => {
                        let avoided = nodes_of(rule);
                        let others = nodes.iter().filter(|it| !avoided.contains_key(*it));
                        own.nodes = others.map(|it| (it.clone(), 0)).collect();
                        own.is_strict = rule.is_set("strict");
                    }
                    ("node-affinity", _) => {
                        own.nodes = nodes_of(rule);
                        own.is_strict = rule.is_set("strict");
                    }
                    ("resource-affinity", "positive") => own.together = &bundle() - &[*id].into(),
                    ("resource-affinity", "negative") => own.apart.extend(&all - &bundle()),
                    _ => {}
                }
            }
        }
        Self { guests, not_understood: unknown, ..Self::default() }
    }

    /// Adds `crs: ha=static,…` of datacenter.cfg (pve-cluster: DataCenterConfig.pm: $crs_format).
    fn add_crs(&mut self, datacenter: &str) {
        let crs = datacenter.lines().find_map(|line| line.strip_prefix("crs:")).unwrap_or_default();
        // The options become part of a suggested command.
        let is_plain =
            |value: &str| value.chars().all(|it| it.is_ascii_alphanumeric() || it == '.');
        for option in crs.split(',').map(str::trim).filter(|it| !it.is_empty()) {
            match option.split_once('=').unwrap_or_default() {
                ("ha", "basic") => self.scheduler = Scheduler::Basic,
                ("ha", "static") => self.scheduler = Scheduler::Static,
                ("ha", "dynamic") => self.scheduler = Scheduler::Dynamic,
                (
                    "ha-rebalance-on-start"
                    | "ha-auto-rebalance"
                    | "ha-auto-rebalance-threshold"
                    | "ha-auto-rebalance-method"
                    | "ha-auto-rebalance-hold-duration"
                    | "ha-auto-rebalance-margin",
                    value,
                ) if is_plain(value) => self.crs_options.push(option.to_owned()),
                _ if self.guests.is_empty() => {}
                _ => _ = self.not_understood.insert(not_understood(option, "datacenter.cfg")),
            }
        }
        // The threshold was a fraction before pve-cluster 9.1.5, and is a percentage since.
        let threshold = property(crs, "ha-auto-rebalance-threshold").and_then(|it| it.parse().ok());
        let threshold = threshold.map_or(0.3, |it: f64| if it < 1.0 { it } else { it / 100.0 });
        self.rebalances_above =
            property(crs, "ha-auto-rebalance").is_some_and(is_true).then_some(threshold);
    }

    /// Adds `ha/manager_status`. A guest in the state `error` waits for an admin, and is not recovered.
    fn add_status(&mut self, text: &str) {
        let status: Value = serde_json::from_str(text).unwrap_or_default();
        let entries = |key: &str| status[key].as_object().into_iter().flatten();
        self.master = status["master_node"].as_str().and_then(|it| it.parse().ok());
        self.is_disarmed = status["disarm"].is_object();
        let resting = entries("node_status").filter(|(_, state)| *state == "maintenance");
        self.in_maintenance = resting.filter_map(|(node, _)| node.parse().ok()).collect();
        let failed = entries("service_status").filter(|(_, it)| it["state"] == "error");
        for id in failed.filter_map(|(service, _)| guest(service)) {
            self.guests.entry(id).and_modify(|it| it.state = HaState::Error);
        }
    }
}

/// The sets of guests that positive rules keep together, directly or through another guest.
fn bundles(rules: &[Section<'_>]) -> Vec<BTreeSet<VmId>> {
    let mut bundles: Vec<BTreeSet<VmId>> = Vec::new();
    for rule in
        rules.iter().filter(|it| it.kind == "resource-affinity" && it.get("affinity") == "positive")
    {
        let mut bundle = guests_of(rule);
        let (apart, joined): (Vec<_>, Vec<_>) =
            bundles.into_iter().partition(|it| it.is_disjoint(&bundle));
        bundle.extend(joined.into_iter().flatten());
        bundles = apart;
        bundles.push(bundle);
    }
    bundles
}

/// The guests that the HA manager of this node counts, by the version of its package (its changelog of 5.1.2). Blocks.
pub fn counted_by_manager(layout: &Layout) -> Option<Counted> {
    Some(if vm_autoscale_pve::packages::version(layout, "pve-ha-manager")? >= [5, 1, 2] {
        Counted::AllGuests
    } else {
        Counted::HaGuests
    })
}

/// The guest of `vm:101` or `ct:200`.
fn guest(service: &str) -> Option<VmId> {
    service.rsplit(':').next()?.parse().ok()
}

/// The first type, key or value that is not known (`options` in Resources/PVEVM.pm, Groups.pm and Rules/*.pm).
fn unknown_setting(section: &Section<'_>) -> Option<String> {
    let keys: &[&str] = match section.kind {
        "vm" | "ct" => {
            &["state", "group", "failback", "auto-rebalance", "max_restart", "max_relocate"]
        }
        "group" => &["nodes", "restricted", "nofailback"],
        "node-affinity" => &["resources", "affinity", "disable", "nodes", "strict"],
        "resource-affinity" => &["resources", "affinity", "disable"],
        kind => return Some(kind.to_owned()),
    };
    section.options.iter().find_map(|&(key, value)| {
        let is_known = match key {
            "comment" => true,
            _ if !keys.contains(&key) => return Some(key.to_owned()),
            "resources" => {
                return section.list(key).any(|it| guest(it).is_none()).then(|| key.to_owned());
            }
            "state" => {
                matches!(value, "started" | "enabled" | "stopped" | "disabled" | "ignored")
            }
            "affinity" => matches!(value, "positive" | "negative"),
            "nodes" => nodes_of(section).len() == section.list(key).count(),
            _ => true,
        };
        (!is_known).then(|| format!("{key} {value}"))
    })
}

fn guests_of(section: &Section<'_>) -> BTreeSet<VmId> {
    section.list("resources").filter_map(guest).collect()
}

/// `pve1:2,pve2`: the nodes with their priorities.
fn nodes_of(section: &Section<'_>) -> BTreeMap<NodeName, u32> {
    let node = |entry: &str| {
        let (name, priority) = entry.split_once(':').unwrap_or((entry, "0"));
        Some((name.parse().ok()?, priority.parse().ok()?))
    };
    section.list("nodes").filter_map(node).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const RESOURCES: &str = "vm: 101\n\tgroup near\n\tmax_relocate 2\n\nvm: 102\n\tstate started\n\n\
        ct: 103\n\nvm: 104\n\nvm: 105\n\tstate stopped\n\nvm: 106\n\tstate ignored\n\nvm: x\n";

    fn parse(resources: &str, groups: &str, rules: &str) -> HaSetup {
        let nodes = ["pve1", "pve2", "pve3"].map(|it| it.parse().unwrap());
        HaSetup::parse(resources, groups, rules, &nodes.into())
    }

    fn rules(setup: &HaSetup, id: u32) -> Option<HaRules> {
        setup.rules(id.try_into().unwrap())
    }

    fn ids(guests: &BTreeSet<VmId>) -> Vec<u32> {
        guests.iter().map(|id| id.get()).collect()
    }

    #[test]
    fn only_guests_that_should_run_are_restarted() {
        let mut setup = parse(RESOURCES, "", "");
        setup.add_status(r#"{"service_status":{"vm:104":{"state":"error"}},"node_status":{"pve2":"maintenance"}}"#);
        use HaState::{Error, Started, Stopped};
        assert_eq!(
            Vec::from_iter(setup.guests.iter().map(|(id, it)| (id.get(), it.state))),
            [(101, Started), (102, Started), (103, Started), (104, Error), (105, Stopped)]
        );
        assert_eq!(setup.in_maintenance, ["pve2".parse().unwrap()].into());
    }

    #[test]
    fn a_group_and_a_node_affinity_rule_mean_the_same() {
        let group = parse(RESOURCES, "group: near\n\tnodes pve2:2,pve3\n\trestricted 1\n", "");
        let rule = "node-affinity: near\n\tnodes pve2:2,pve3\n\tresources vm:101\n\tstrict 1\n\n\
            node-affinity: off\n\tdisable 1\n\tnodes pve1\n\tresources vm:102\n";
        assert_eq!(group, parse(RESOURCES, "", rule));
        let own = rules(&group, 101).unwrap();
        assert_eq!(Vec::from_iter(own.nodes.into_values()), [2, 0]);
        assert_eq!((own.is_strict, own.relocations), (true, 2));
    }

    #[test]
    fn a_rule_to_avoid_a_node_prefers_all_others() {
        let rule = |options| {
            parse(
                RESOURCES,
                "",
                &format!("node-affinity: a\n\tresources vm:101\n\tstrict 1\n{options}"),
            )
        };
        assert_eq!(rule("\taffinity negative\n\tnodes pve2\n"), rule("\tnodes pve1,pve3\n"));
    }

    #[test]
    fn the_version_of_the_manager_tells_which_guests_it_counts() {
        let root = tempfile::tempdir().unwrap();
        let dpkg = root.path().join("var/lib/dpkg");
        std::fs::create_dir_all(&dpkg).unwrap();
        for (version, counted) in
            [("4.0.7", Some(Counted::HaGuests)), ("5.1.2", Some(Counted::AllGuests)), ("new", None)]
        {
            let text = format!(
                "Package: a\nVersion: 9.9.9\n\nPackage: pve-ha-manager\nVersion: {version}\n"
            );
            std::fs::write(dpkg.join("status"), text).unwrap();
            assert_eq!(counted_by_manager(&Layout::new(root.path())), counted);
        }
    }

    #[test]
    fn guests_that_stay_together_share_their_other_rules() {
        let text = "resource-affinity: a\n\taffinity positive\n\tresources vm:101,vm:102\n\n\
            resource-affinity: b\n\taffinity positive\n\tresources ct:103,vm:102\n\n\
            resource-affinity: c\n\taffinity negative\n\tresources vm:104,ct:103\n\n\
            node-affinity: d\n\tnodes pve2\n\tresources ct:103\n";
        let setup = parse(RESOURCES, "", text);
        let (first, last) = (rules(&setup, 101).unwrap(), rules(&setup, 104).unwrap());
        assert_eq!((ids(&first.together), ids(&first.apart)), (vec![102, 103], vec![104]));
        assert_eq!((first.nodes.len(), last.nodes.len()), (1, 0));
        assert_eq!(ids(&last.apart), [101, 102, 103]);
    }

    #[test]
    fn only_one_recorded_status_is_disarmed() {
        let recorded = include_str!(
            "../../../../tests/data/recordings/bad-days/cluster-ha-manager-status.jsonl"
        );
        for (line, status) in recorded.lines().enumerate() {
            let mut setup = parse(RESOURCES, "", "");
            setup.add_status(status);
            assert_eq!(setup.is_disarmed, line == 1, "{status}");
            assert!(rules(&setup, 101).is_some(), "{status}");
        }
    }

    #[test]
    fn the_scheduler_is_one_option_of_crs() {
        let texts = ["", "crs: ha-rebalance-on-start=1,ha=static\n", "ha: x=y\ncrs: ha=dynamic\n"];
        let expected = [Scheduler::Basic, Scheduler::Static, Scheduler::Dynamic];
        let scheduler = |text| {
            let mut setup = HaSetup::default();
            setup.add_crs(text);
            setup.scheduler
        };
        assert_eq!(texts.map(scheduler), expected);
    }
}
