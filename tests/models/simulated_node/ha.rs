//! The manager of high availability: its files in `/etc/pve/ha`, and its reaction to a failed node. The time is an argument.
//!
//! Source: `pve-ha-manager: src/PVE/HA/Manager.pm`, `NodeStatus.pm`, `Usage/Basic.pm`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

/// The seconds from the loss of a node until it is fenced, and until its guests are recovered, as recorded.
const FENCE_S: f64 = 50.0;
const RECOVERY_S: f64 = 90.0;

/// The state of a guest (`Manager.pm: $valid_service_states`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HaState {
    Stopped,
    RequestStop,
    RequestStart,
    RequestStartBalance,
    Started,
    Fence,
    Recovery,
    Migrate,
    Relocate,
    Freeze,
    Error,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum NodeState {
    Online,
    Unknown,
    Fence,
}

#[derive(Debug, Clone, Serialize)]
struct Service {
    node: String,
    state: HaState,
    /// Differs after each change of the state.
    uid: String,
    /// 1 when the node has confirmed the start.
    #[serde(skip_serializing_if = "Option::is_none")]
    running: Option<u8>,
    /// The node to which the guest moves.
    #[serde(skip_serializing_if = "Option::is_none")]
    target: Option<String>,
}

/// The manager. Its serialized form is `ha/manager_status`. A service is named `vm:101` or `ct:200`.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Manager {
    master_node: String,
    node_status: BTreeMap<String, NodeState>,
    service_status: BTreeMap<String, Service>,
    timestamp: u64,
    #[serde(skip)]
    lost_at: BTreeMap<String, f64>,
    #[serde(skip)]
    changes: u64,
}

impl Manager {
    /// Gives `service` a state on `node`. In `migrate` and `relocate`, it has a `target`.
    pub fn set(&mut self, service: &str, node: &str, state: HaState, target: Option<String>) {
        self.changes += 1;
        let entry = Service {
            node: node.to_owned(),
            state,
            uid: format!("{:A>22}", self.changes),
            running: None,
            target,
        };
        self.service_status.insert(service.to_owned(), entry);
    }

    /// Notes that a started service runs. Returns whether there is such a service.
    pub fn confirm(&mut self, service: &str) -> bool {
        let service = self.service_status.get_mut(service);
        let started = service.filter(|service| service.state == HaState::Started);
        started.map(|service| service.running = Some(1)).is_some()
    }

    /// Updates the states of the nodes, of which `nodes` tells whether each is online.
    pub fn see(&mut self, nodes: &BTreeMap<String, bool>) {
        for (node, online) in nodes {
            let is_fenced = |it: &Service| it.node == *node && it.state == HaState::Fence;
            let state = match (online, self.service_status.values().any(is_fenced)) {
                (true, _) => NodeState::Online,
                (false, true) => NodeState::Fence,
                (false, false) => NodeState::Unknown,
            };
            self.node_status.insert(node.clone(), state);
        }
        if nodes.get(&self.master_node) != Some(&true) {
            let first = nodes.iter().find(|(_, online)| **online);
            self.master_node = first.map(|(node, _)| node.clone()).unwrap_or_default();
        }
    }

    /// One round in a cluster with quorum, at `now` in seconds. Returns the services to recover, each with its new node.
    pub fn round(&mut self, nodes: &BTreeMap<String, bool>, now: f64) -> Vec<(String, String)> {
        let online: BTreeSet<&String> = nodes.keys().filter(|node| nodes[*node]).collect();
        self.lost_at.retain(|node, _| !online.contains(node));
        let mut recovered = Vec::new();
        for (id, Service { node, state, .. }) in self.service_status.clone() {
            let lost_s = (!online.contains(&node))
                .then(|| now - *self.lost_at.entry(node.clone()).or_insert(now));
            match (state, lost_s) {
                (HaState::Started, None) => _ = self.confirm(&id),
                (HaState::Started, Some(FENCE_S..)) => self.set(&id, &node, HaState::Fence, None),
                (HaState::Fence, None) => self.set(&id, &node, HaState::Started, None),
                (HaState::Fence, Some(RECOVERY_S..)) => {
                    // The basic scheduler counts services, and knows nothing of memory.
                    let services = self.service_status.values();
                    let count =
                        |node: &&&String| services.clone().filter(|it| it.node == ***node).count();
                    if let Some(&to) = online.iter().min_by_key(count) {
                        self.set(&id, to, HaState::Started, None);
                        recovered.push((id, to.clone()));
                    }
                }
                _ => {}
            }
        }
        self.see(nodes);
        recovered
    }

    /// Writes `ha/manager_status` and, if it has changed, `ha/resources.cfg` under `etc_pve`.
    pub fn write(&mut self, etc_pve: &Path, unix_s: u64) -> Result<()> {
        self.timestamp = unix_s;
        let section = |(id, service): (&String, &Service)| {
            let requested = match service.state {
                HaState::Stopped | HaState::RequestStop => "stopped",
                _ => "started",
            };
            format!("{}\n\tstate {requested}\n\n", id.replace(':', ": "))
        };
        let resources = String::from_iter(self.service_status.iter().map(section));
        let dir = etc_pve.join("ha");
        for (name, text) in
            [("manager_status", serde_json::to_string(self)?), ("resources.cfg", resources)]
        {
            let (path, made) = (dir.join(name), dir.join(format!("{name}.tmp")));
            if fs::read_to_string(&path).is_ok_and(|old| old == text) {
                continue;
            }
            fs::create_dir_all(&dir)
                .and_then(|()| fs::write(&made, text))
                .and_then(|()| fs::rename(&made, &path))
                .with_context(|| format!("replacing {}", path.display()))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn nodes(online: [bool; 3]) -> BTreeMap<String, bool> {
        let names = ["pve1", "pve2", "pve3"].map(str::to_owned);
        names.into_iter().zip(online).collect()
    }

    /// A status without its random and its arbitrary values.
    fn comparable(mut status: Value) -> Value {
        status["service_status"]["vm:101"]["uid"].take();
        json!([status["node_status"], status["service_status"]])
    }

    fn recorded() -> Vec<Value> {
        let text = include_str!("../../data/recordings/bad-days/cluster-ha-manager-status.jsonl");
        Vec::from_iter(text.lines().map(|line| serde_json::from_str(line).unwrap()))
    }

    #[test]
    fn a_failed_node_goes_through_the_recorded_states_at_the_recorded_times() {
        let mut manager = Manager::default();
        manager.set("vm:101", "pve1", HaState::Started, None);
        let mut recovered = Vec::new();
        for status in &recorded()[4..10] {
            let now = status["timestamp"].as_f64().unwrap();
            let nodes = nodes([status["node_status"]["pve1"] == "online", true, true]);
            let before = comparable(json!(manager));
            // A second earlier, nothing happens that has a delay.
            if status["node_status"]["pve1"] == "fence" || now == 1_798_764_009.0 {
                manager.round(&nodes, now - 1.0);
                assert_eq!(comparable(json!(manager)), before);
            }
            recovered.extend(manager.round(&nodes, now));
            assert_eq!(comparable(json!(manager)), comparable(status.clone()));
        }
        assert_eq!(recovered, [("vm:101".to_owned(), "pve2".to_owned())]);
    }

    #[test]
    fn a_frozen_and_a_migrating_guest_look_as_recorded() {
        for (line, node, state, target) in [
            (2, "pve1", HaState::Freeze, None),
            (14, "pve2", HaState::Migrate, Some("pve1".to_owned())),
        ] {
            let mut manager = Manager::default();
            manager.set("vm:101", node, state, target);
            manager.see(&nodes([true; 3]));
            let recorded = recorded().remove(line);
            assert_eq!(comparable(json!(manager)), comparable(recorded));
        }
    }

    #[test]
    fn recovered_guests_go_to_the_node_with_the_fewest() {
        let mut manager = Manager::default();
        for (vm, node) in [(1, "pve1"), (2, "pve3"), (3, "pve3"), (4, "pve3")] {
            manager.set(&format!("vm:10{vm}"), node, HaState::Started, None);
        }
        let nodes = nodes([true, true, false]);
        let recovered = [0.0, 50.0, 90.0].map(|now| manager.round(&nodes, now));
        let targets = Vec::from_iter(recovered.concat().into_iter().map(|(_, to)| to));
        assert_eq!(targets, ["pve2", "pve1", "pve2"]);
    }
}
