//! A node that dies, and its VM that goes on elsewhere.

use super::served::now_ms;
use super::testbed::{Testbed, busy};
use crate::support::eventually;

/// Sets the state that the HA manager reports for VM 103.
fn ha_state(testbed: &Testbed, state: &str) {
    let status =
        format!(r#"{{"service_status": {{"vm:103": {{"node": "pve1", "state": "{state}"}}}}}}"#);
    testbed.put(0, "ha/manager_status", &status);
}

#[test]
#[ignore = "needs /dev/fuse and the right to mount"]
fn a_vm_whose_node_died_is_taken_over_where_it_was_started_again() {
    let vms = [vec![busy(101, 0.5)], vec![busy(102, 0.5)], vec![busy(103, 1.5)]];
    let testbed = Testbed::with(vms);
    testbed.put(0, "ha/resources.cfg", "vm: 103\n\tstate started\n");
    ha_state(&testbed, "started");
    testbed.start_all();
    eventually("its agent grows it", || testbed.vcpus(2, 103) > 1);
    eventually("the agent writes the shared data", || testbed.facts(103).is_some());
    let before = testbed.facts(103).unwrap();

    testbed.power_off(2);
    ha_state(&testbed, "fence");
    ha_state(&testbed, "recovery");
    testbed.set_wish(103, 10.0);
    testbed.recover(103, 0);
    let died = now_ms();
    eventually("its new agent leaves it to HA", || {
        testbed.why(0, 103).contains("the VM's HA state is recovery")
    });
    assert_eq!(testbed.facts(103).unwrap()["owner"], "pve3");
    ha_state(&testbed, "started");
    eventually("the guest has a new owner", || testbed.facts(103).unwrap()["owner"] == "pve1");
    eventually("the guest grows", || testbed.vcpus(0, 103) >= 10);
    let after = testbed.facts(103).unwrap();
    for option in ["vcpus", "cpulimit", "balloon", "shares"] {
        assert_eq!(after["baseline"][option], before["baseline"][option]);
    }
    assert_eq!(after["term"], 2);

    testbed.power_on(2);
    eventually("the dead node's agent is back", || testbed.why(2, 103) == "the VM is on node pve1");
    eventually("all see the same", || testbed.is_in_order());
    let since = testbed.sets(103).into_iter().filter(|set| set.at_ms > died);
    assert!(since.clone().count() > 0 && since.clone().all(|set| set.node == 0));
}

#[test]
#[ignore = "needs /dev/fuse and the right to mount"]
fn a_reduced_vm_gets_its_own_size_after_a_failover_but_not_after_a_live_migration() {
    let vms = [101, 102].map(|id| busy(id, 0.05).vcpus(2));
    let testbed = Testbed::with([vec![], vec![], vms.into()]);
    testbed.change_settings(|text| text.replace("{max: 16}", "{max: 1}"));
    testbed.start_all();
    eventually("the agent has reduced both VMs", || {
        let is_stored =
            |vm| testbed.facts(vm).is_some_and(|facts| facts["changes"]["cpu"].is_object());
        [101, 102].into_iter().all(|vm| testbed.vcpus(2, vm) == 1 && is_stored(vm))
    });
    // Without `shrink: always`, a node with free CPU returns the vCPUs to both VMs.
    testbed.change_settings(|text| text.replace("{max: 1}", "{max: 16}, shrink: always"));

    testbed.migrate(101, 0);
    eventually("the migrated VM has a new owner", || {
        testbed.facts(101).unwrap()["owner"] == "pve1"
    });
    testbed.power_off(2);
    testbed.recover(102, 0);
    eventually("the VM that boots has its vCPUs", || {
        testbed.log(0).contains("vCPUs 1 → 2: the VM was just started")
            && testbed.vcpus(0, 102) == 2
    });
    assert_eq!(testbed.vcpus(0, 101), 1);
}
