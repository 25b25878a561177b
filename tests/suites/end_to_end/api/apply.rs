//! `apply` makes the change that the mode `auto` would make now.

use std::time::Duration;

use super::RECOMMEND;
use super::http::ask;
use crate::support::{Daemon, Node, QUICK, Vm, pause};

/// A node whose agent decides every five minutes, and has recommended four vCPUs for VM 101.
fn with_long_interval() -> (Node, Daemon) {
    let node = Node::with([Vm::new(101).cores(8).vcpus(1).balloon(4096)]);
    let config = RECOMMEND.replace("{cpu:", "{allow: {cpu: {min: 1..8}}, cpu:");
    node.write_config(&config.replace("1s", "5m"));
    let daemon = node.daemon();
    daemon.eventually("the agent recommends four vCPUs", |state| {
        state["vms"][0]["cpu"]["recommended"].as_f64() == Some(4.0)
    });
    (node, daemon)
}

#[track_caller]
fn apply_gives_six_vcpus(node: &Node) {
    node.agent(["apply", "101"]).succeeded();
    assert!(node.conf(101).contains("vcpus: 6\n"), "{}", node.conf(101));
}

#[test]
fn apply_follows_a_reload() {
    let (node, _daemon) = with_long_interval();
    node.write_config(&RECOMMEND.replace("1s", "5m").replace("min: 4", "min: 6"));
    assert_eq!(ask(&node, "POST", "node/reload", "").status, 200);
    apply_gives_six_vcpus(&node);
}

#[test]
fn apply_follows_a_hint() {
    let (node, _daemon) = with_long_interval();
    node.agent(["hint", "101", "--cpu", "6"]).succeeded();
    apply_gives_six_vcpus(&node);
}

#[test]
fn apply_follows_the_limits_of_a_user() {
    let (node, _daemon) = with_long_interval();
    node.agent(["limits", "101", "--cpu", "6.."]).succeeded();
    apply_gives_six_vcpus(&node);
}

#[test]
fn apply_does_not_use_an_old_decision() {
    let (node, _daemon) = with_long_interval();
    node.qm(["set", "101", "--vcpus", "5"]).succeeded();
    // A decision is valid for two seconds.
    pause(Duration::from_secs(3));
    let run = node.agent(["apply", "101"]);
    assert!(run.stderr.contains("nothing is recommended"), "{run:?}");
}

#[test]
fn a_guest_with_offline_memory_keeps_the_recommended_size() {
    let vm = Vm::new(101).memory(2048).balloon(2048).set("shares", 0).uses_memory(1700.0);
    let node = Node::with([vm]);
    node.behave(101, |guest| guest.onlines_memory = false);
    let configure = |own: &str| node.write_config(&format!("{QUICK}vms: {{101: {{{own}}}}}\n"));
    configure("memory: {max: 8GiB}");
    let daemon = node.daemon();
    daemon.says("brought");
    configure("mode: recommend, memory: {method: balloon, min: 1GiB, max: 1792MiB}");
    assert_eq!(ask(&node, "POST", "node/reload", "").status, 200);
    node.set_load(101, |load| load.memory_mib = 200.0.into());
    let becomes_the_maximum = |field: &str| {
        daemon.eventually(field, |state| state["vms"][0]["memory"][field].as_f64() == Some(1792.0));
    };
    becomes_the_maximum("recommended");
    let applied = node.agent(["apply", "101"]).succeeded().stdout;
    assert!(node.vm(101).balloon_mib > 2048, "{applied}");
    becomes_the_maximum("allocation");
}
