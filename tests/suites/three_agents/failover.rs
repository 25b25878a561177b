//! A node that dies, and its VM that goes on elsewhere.

use super::served::now_ms;
use super::stage::{Stage, busy};
use crate::support::eventually;

/// Sets the state that the HA manager reports for VM 103.
fn ha_state(stage: &Stage, state: &str) {
    let status =
        format!(r#"{{"service_status": {{"vm:103": {{"node": "pve1", "state": "{state}"}}}}}}"#);
    stage.put(0, "ha/manager_status", &status);
}

#[test]
#[ignore = "needs /dev/fuse and the right to mount"]
fn a_vm_whose_node_died_is_taken_over_where_it_was_started_again() {
    let vms = [
        vec![busy(101, 0.5)],
        vec![busy(102, 0.5)],
        vec![busy(103, 1.5)],
    ];
    let stage = Stage::with(vms);
    stage.put(0, "ha/resources.cfg", "vm: 103\n\tstate started\n");
    ha_state(&stage, "started");
    stage.start_all();
    eventually("its agent grows it", || stage.vcpus(2, 103) > 1);
    eventually("the agent writes the shared data", || {
        stage.facts(103).is_some()
    });
    let before = stage.facts(103).unwrap();

    stage.power_off(2);
    ha_state(&stage, "fence");
    ha_state(&stage, "recovery");
    stage.set_wish(103, 10.0);
    stage.recover(103, 0);
    let died = now_ms();
    eventually("its new agent leaves it to HA", || {
        stage.why(0, 103).contains("the VM's HA state is recovery")
    });
    assert_eq!(stage.facts(103).unwrap()["owner"], "pve3");
    ha_state(&stage, "started");
    eventually("the guest has a new owner", || {
        stage.facts(103).unwrap()["owner"] == "pve1"
    });
    eventually("the guest grows", || stage.vcpus(0, 103) >= 10);
    let after = stage.facts(103).unwrap();
    for option in ["vcpus", "cpulimit", "balloon", "shares"] {
        assert_eq!(after["baseline"][option], before["baseline"][option]);
    }
    assert_eq!(after["term"], 2);

    stage.power_on(2);
    eventually("the dead node's agent is back", || {
        stage.why(2, 103) == "the VM is on node pve1"
    });
    eventually("all see the same", || stage.is_in_order());
    let since = stage.sets(103).into_iter().filter(|set| set.at_ms > died);
    assert!(since.clone().count() > 0 && since.clone().all(|set| set.node == 0));
}

#[test]
#[ignore = "needs /dev/fuse and the right to mount"]
fn a_reduced_vm_gets_its_own_size_after_a_failover_but_not_after_a_live_migration() {
    let vms = [101, 102].map(|id| busy(id, 0.05).vcpus(2));
    let stage = Stage::with([vec![], vec![], vms.into()]);
    stage.change_settings(|text| text.replace("{max: 16}", "{max: 1}"));
    stage.start_all();
    eventually("the agent has reduced both VMs", || {
        let is_stored = |vm| {
            stage
                .facts(vm)
                .is_some_and(|facts| facts["changes"]["cpu"].is_object())
        };
        [101, 102]
            .into_iter()
            .all(|vm| stage.vcpus(2, vm) == 1 && is_stored(vm))
    });
    stage.change_settings(|text| text.replace("{max: 1}", "{max: 16}"));

    stage.migrate(101, 0);
    eventually("the migrated VM has a new owner", || {
        stage.facts(101).unwrap()["owner"] == "pve1"
    });
    stage.power_off(2);
    stage.recover(102, 0);
    eventually("the VM that boots has its vCPUs", || {
        stage
            .log(0)
            .contains("vCPUs 1 → 2: the VM was just started")
            && stage.vcpus(0, 102) == 2
    });
    assert_eq!(stage.vcpus(0, 101), 1);
}
