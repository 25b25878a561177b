//! Containers move by a restart. The agents' facts about a container move with it.

use super::testbed::{Testbed, busy, container_config};
use crate::support::container::Ct;
use crate::support::eventually;

/// Sets the state that the HA manager reports for the container.
fn ha_state(testbed: &Testbed, state: &str) {
    let status =
        format!(r#"{{"service_status": {{"ct:200": {{"node": "pve1", "state": "{state}"}}}}}}"#);
    testbed.put(0, "ha/manager_status", &status);
}

#[test]
#[ignore = "needs /dev/fuse and the right to mount"]
fn a_container_is_taken_over_where_it_is_restarted_and_released_there() {
    let ct = Ct::new(200).set("cores", 16).set("cpulimit", 1);
    let ct = ct.set("memory", 4096).uses(3.0, 300.0);
    let vms = [vec![busy(101, 1.0)], vec![busy(102, 1.0)], Vec::new()];
    let testbed = Testbed::with_containers(vms, vec![ct]);
    testbed.put(0, "ha/resources.cfg", "ct: 200\n\tstate started\n");
    ha_state(&testbed, "started");
    testbed.start_all();
    let cpu_limit = |node: usize| {
        let containers = testbed.node(node).truth().containers;
        containers.get(&200).and_then(|ct| ct.cpu_limit)
    };
    eventually("its agent grows it", || cpu_limit(0).is_some_and(|cpu_limit| cpu_limit >= 3.0));
    eventually("the agent writes the shared data", || {
        testbed.facts(200).is_some_and(|facts| !facts["changes"]["cpu"].is_null())
    });
    let before = testbed.facts(200).unwrap();
    assert_eq!(before["owner"], "pve1");

    // `ha-manager relocate ct:200 pve2`, which is `pct migrate 200 pve2 --restart`.
    ha_state(&testbed, "relocate");
    testbed.restart_on(1, 200, Ct::new(200).uses(12.0, 300.0).wants());
    eventually("its new agent leaves it to HA", || {
        testbed.why(1, 200).contains("HA state is relocate")
    });
    assert_eq!(testbed.facts(200).unwrap()["owner"], "pve1");
    ha_state(&testbed, "started");
    eventually("the guest has a new owner", || testbed.facts(200).unwrap()["owner"] == "pve2");
    assert_eq!(testbed.facts(200).unwrap()["baseline"]["cpulimit"], before["baseline"]["cpulimit"]);

    testbed.node(1).agent(["release", "200"]).succeeded();
    let conf = testbed.node(1).read(&container_config("pve2", 200));
    assert!(conf.contains("cpulimit: 1\n"), "{conf}");
    assert!(!conf.contains("autoscale"), "{conf}");
    eventually("the kernel has the limit of before", || cpu_limit(1) == Some(1.0));
    eventually("nothing is left of it", || testbed.facts(200).is_none());
    eventually("all see the same", || testbed.is_in_order());
}
