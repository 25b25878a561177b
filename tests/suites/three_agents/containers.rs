//! Containers move by a restart. The agents' facts about a container move with it.

use super::stage::{Stage, busy, container_config};
use crate::support::container::Ct;
use crate::support::eventually;

/// Sets the state that the HA manager reports for the container.
fn ha_state(stage: &Stage, state: &str) {
    let status =
        format!(r#"{{"service_status": {{"ct:200": {{"node": "pve1", "state": "{state}"}}}}}}"#);
    stage.put(0, "ha/manager_status", &status);
}

#[test]
#[ignore = "needs /dev/fuse and the right to mount"]
fn a_container_is_taken_over_where_it_is_restarted_and_released_there() {
    let ct = Ct::new(200).set("cores", 16).set("cpulimit", 1);
    let ct = ct.set("memory", 4096).uses(3.0, 300.0);
    let vms = [vec![busy(101, 1.0)], vec![busy(102, 1.0)], Vec::new()];
    let stage = Stage::with_containers(vms, vec![ct]);
    stage.put(0, "ha/resources.cfg", "ct: 200\n\tstate started\n");
    ha_state(&stage, "started");
    stage.start_all();
    let quota = |node: usize| {
        let containers = stage.node(node).truth().containers;
        containers.get(&200).and_then(|ct| ct.cpu_limit)
    };
    eventually("its agent grows it", || {
        quota(0).is_some_and(|quota| quota >= 3.0)
    });
    eventually("the agent writes the shared data", || {
        stage
            .facts(200)
            .is_some_and(|facts| !facts["changes"]["cpu"].is_null())
    });
    let before = stage.facts(200).unwrap();
    assert_eq!(before["owner"], "pve1");

    // `ha-manager relocate ct:200 pve2`, which is `pct migrate 200 pve2 --restart`.
    ha_state(&stage, "relocate");
    stage.restart_on(1, 200, Ct::new(200).uses(12.0, 300.0).wants());
    eventually("its new agent leaves it to HA", || {
        stage.why(1, 200).contains("HA state is relocate")
    });
    assert_eq!(stage.facts(200).unwrap()["owner"], "pve1");
    ha_state(&stage, "started");
    eventually("the guest has a new owner", || {
        stage.facts(200).unwrap()["owner"] == "pve2"
    });
    assert_eq!(
        stage.facts(200).unwrap()["baseline"]["cpulimit"],
        before["baseline"]["cpulimit"]
    );

    stage.node(1).agent(["release", "200"]).succeeded();
    let conf = stage.node(1).read(&container_config("pve2", 200));
    assert!(conf.contains("cpulimit: 1\n"), "{conf}");
    assert!(!conf.contains("autoscale"), "{conf}");
    eventually("the kernel has the limit of before", || {
        quota(1) == Some(1.0)
    });
    eventually("nothing is left of it", || stage.facts(200).is_none());
    eventually("all see the same", || stage.is_in_order());
}
