//! The state of a guest (`vm:101`, `ct:200`) in the high availability of Proxmox VE.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

use vm_autoscale_model::{VmId, sanitize};

use super::files::{FilesError, SharedFiles};

/// The guests that high availability manages, and their states.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HaStatus {
    managed: BTreeSet<VmId>,
    states: Result<BTreeMap<VmId, String>, HaStatusError>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct HaStatusError(String);

/// The used part of `ha/manager_status` (pve-ha-manager: Manager.pm: flush_master_status).
#[derive(Deserialize)]
struct ManagerStatus {
    #[serde(default)]
    service_status: BTreeMap<String, serde_json::Value>,
}

impl Default for HaStatus {
    fn default() -> Self {
        Self { managed: BTreeSet::new(), states: Ok(BTreeMap::new()) }
    }
}

impl HaStatus {
    /// Reads `ha/resources.cfg` and `ha/manager_status`. Both are missing if HA is not used.
    pub fn read(files: &impl SharedFiles) -> Result<Self, FilesError> {
        let managed =
            files.read("ha/resources.cfg")?.map_or_else(BTreeSet::new, |text| managed(&text));
        if managed.is_empty() {
            return Ok(Self::default());
        }
        let states = match files.read("ha/manager_status") {
            Ok(Some(text)) => states(&text),
            Ok(None) => Ok(BTreeMap::new()),
            Err(why) => Err(HaStatusError(why.to_string())),
        };
        Ok(Self { managed, states })
    }

    /// A sentence for an admin if the states are unknown.
    pub fn problem(&self) -> Option<String> {
        let HaStatusError(why) = self.states.as_ref().err()?;
        Some(format!(
            "/etc/pve/ha/manager_status cannot be read, so no guest that high availability manages is changed: {why}"
        ))
    }

    /// Whether HA restarts the guest on another node if its node fails.
    pub fn manages(&self, vm: VmId) -> bool {
        self.managed.contains(&vm)
    }

    /// The HA state that forbids a change of the guest; `None` if changes are allowed.
    ///
    /// Only the state `started` allows changes. In all other states (`migrate`, `relocate`, `error`, `fence`,
    /// `recovery`, `freeze`, `request_stop`, … and unknown ones) HA works on the guest or waits for an admin. Moves by
    /// the balancer have the states `migrate` and `relocate`.
    pub fn blocking_state(&self, vm: VmId) -> Option<String> {
        if !self.manages(vm) {
            return None;
        }
        match &self.states {
            Err(HaStatusError(_)) => Some("unknown".to_owned()),
            Ok(states) => states.get(&vm).filter(|state| *state != "started").cloned(),
        }
    }
}

/// The guests with an HA section whose state is not `ignored` (pve-ha-manager: Config.pm: vm_is_ha_managed).
fn managed(text: &str) -> BTreeSet<VmId> {
    let mut managed = BTreeSet::new();
    let mut section = None;
    for line in text.lines() {
        if line.starts_with([' ', '\t']) {
            let mut words = line.split_whitespace();
            if let Some(vm) = section
                && let Some("state") = words.next()
                && let Some("ignored") = words.next()
            {
                managed.remove(&vm);
            }
        } else if let Some((kind, id)) = line.split_once(':') {
            section = if matches!(kind, "vm" | "ct") { id.trim().parse().ok() } else { None };
            managed.extend(section);
        }
    }
    managed
}

fn states(text: &str) -> Result<BTreeMap<VmId, String>, HaStatusError> {
    let status: ManagerStatus =
        serde_json::from_str(text).map_err(|e| HaStatusError(e.to_string()))?;
    // An unreadable state counts as unknown and does not affect other guests.
    let state_of = |(id, service): (String, serde_json::Value)| {
        let state = service.get("state").and_then(serde_json::Value::as_str);
        let state = state.map_or_else(|| "unknown".to_owned(), |state| sanitize(state, 32));
        let number = id.strip_prefix("vm:").or(id.strip_prefix("ct:"))?;
        Some((number.parse().ok()?, state))
    };
    Ok(status.service_status.into_iter().filter_map(state_of).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn vm(id: u32) -> VmId {
        VmId::try_from(id).unwrap()
    }

    fn status(manager: &str) -> HaStatus {
        let resources = "vm: 101\n\tstate started\n\nvm: 102\n\tcomment x\n\tstate ignored\n\nct: 103\n\tstate started\n";
        HaStatus { managed: managed(resources), states: states(manager) }
    }

    #[test]
    fn the_recorded_resources_name_the_vms_that_ha_manages() {
        let recorded = include_str!("../../../tests/data/recordings/52-ha-resources.cfg");
        assert_eq!(managed(recorded), BTreeSet::from([vm(103)]));
        let ours = status("{}");
        assert!(ours.manages(vm(101)));
        assert!(!ours.manages(vm(102)), "ignored means that HA leaves it alone");
        assert!(ours.manages(vm(103)), "a container is a guest, too");
    }

    #[test]
    fn an_ha_state_of_transition_or_error_blocks_a_change() {
        for state in [
            "error",
            "fence",
            "recovery",
            "migrate",
            "relocate",
            "freeze",
            "request_stop",
            "something new",
        ] {
            let text = format!(
                r#"{{"service_status":{{"vm:101":{{"node":"a","state":"{state}","uid":"x"}}}}}}"#
            );
            assert_eq!(status(&text).blocking_state(vm(101)).as_deref(), Some(state));
        }
        let calm =
            status(r#"{"service_status":{"vm:101":{"node":"a","state":"started"}},"timestamp":1}"#);
        assert_eq!(calm.blocking_state(vm(101)), None);
        assert_eq!(
            status("{}").blocking_state(vm(101)),
            None,
            "queued: no manager has seen it yet"
        );
    }

    #[test]
    fn a_status_that_makes_no_sense_holds_the_vms_of_ha_and_no_others() {
        let torn = status("{\"service_status\": {\"vm:1");
        assert_eq!(torn.blocking_state(vm(101)).as_deref(), Some("unknown"));
        assert_eq!(torn.blocking_state(vm(102)), None);
        let reported = torn.problem().unwrap();
        assert!(reported.contains("ha/manager_status"), "{reported}");
        assert_eq!(status("{}").problem(), None);
    }
}
