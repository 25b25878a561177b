//! Tests of the cluster's shared files, with a real agent on a simulated node.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "what fails here fails the test")]

use crate::support;

use support::{Node, Vm, eventually};

const FILE: &str = "etc/pve/vm-autoscale/config.yaml";

#[test]
fn the_clusters_settings_are_followed_by_themselves_and_a_faulty_file_changes_nothing() {
    let node = Node::with([Vm::new(101)]);
    node.write_config("check_interval: 1s\n");
    std::fs::create_dir_all(node.path("etc/pve/vm-autoscale")).unwrap();
    node.write(FILE, "host: {max_cpu: 70%}\n");
    let daemon = node.daemon();
    let good = node.path("var/lib/vm-autoscale/cluster-config.json");
    eventually("a copy is kept", || good.exists());
    let kept = std::fs::read_to_string(&good).unwrap();
    node.write(FILE, "host: {max_cpu: 700%}\n");
    eventually("the fault is reported", || daemon.log().contains("rejected"));
    let rejected = || {
        let state = daemon.state().unwrap_or_default();
        let why = state["agent"]["config_rejected"].as_str();
        why.unwrap_or_default().to_owned()
    };
    eventually("status shows the fault", || rejected().contains("max_cpu"));
    assert_eq!(std::fs::read_to_string(&good).unwrap(), kept, "the last good one stays");
    let check = node.agent(["check-config"]);
    assert_eq!(check.code, Some(1), "{check:?}");
    assert!(check.stdout.contains("vm-autoscale/config.yaml:1:"), "{check:?}");
    node.write(FILE, "host: {max_cpu: 60%}\n");
    eventually("the fault ends without a reload", || rejected().is_empty());
    eventually("and kept", || std::fs::read_to_string(&good).is_ok_and(|now| now != kept));
    assert!(daemon.stop().success());
}

#[test]
fn the_agent_on_duty_sends_the_daily_report_once() {
    let node = Node::with([Vm::new(101)]);
    node.write_config("check_interval: 1s\n");
    let mark = node.path("etc/pve/vm-autoscale/sweep.json");
    std::fs::create_dir_all(mark.parent().unwrap()).unwrap();
    // The mark is old, and its node no longer exists.
    std::fs::write(&mark, r#"{"at": "2020-01-01T00:00:00Z", "by": "pve9"}"#).unwrap();
    let daemon = node.daemon();
    let line = "the last day: agents on 1 of 1 node, ";
    eventually("the day is reported", || daemon.log().contains(line));
    assert!(std::fs::read_to_string(&mark).unwrap().contains("pve1"));
    assert!(daemon.stop().success());
    let again = node.daemon();
    eventually("the agent is up again", || again.log().matches(" started; ").count() == 2);
    assert!(again.stop().success());
    let history = node.agent(["history", "--output-format", "json"]);
    let days = history.stdout.matches(r#""event":"daily""#).count();
    assert_eq!(days, 1, "{}", history.stdout);
}
