//! The agent fetches fresh statistics when the vCPUs of a guest have run, and leaves QEMU's polling on.

use std::time::Duration;

use serde_json::{Value, json};

use crate::support;

use support::scenario::Curve;
use support::{Daemon, Node, Vm, eventually, pause};

const INTERVAL: &str = "guest-stats-polling-interval";

/// A VM of 4 GiB with a ceiling of 8 GiB.
fn can_grow(id: u32) -> Vm {
    let vm = Vm::new(id).without_hotplug().cores(2).memory(8192);
    vm.balloon(4096).set("shares", 0).uses_memory(2400.0).cpu(0.0)
}

/// An agent with this `check_interval` that has measured all VMs.
fn agent(node: &Node, check_interval: &str) -> Daemon {
    node.write_config(&format!(
        "check_interval: {check_interval}\nprofiles: {{default: {{memory: {{max: 8GiB}}}}}}\n"
    ));
    let daemon = node.daemon();
    daemon.eventually("the need is known", |state| state["vms"][0]["memory"]["need"].is_number());
    daemon
}

fn interval(node: &Node, vm: u32) -> Option<u64> {
    let property = json!({"path": "machine/peripheral/balloon0", "property": INTERVAL});
    node.monitor(vm).get("qom-get", property).as_u64()
}

/// The number of times that the polling of `vm` was set to `seconds`.
fn times_set(requests: &[(u32, Value)], vm: u32, seconds: u64) -> usize {
    let is_counted = |(id, request): &&(u32, Value)| {
        let arguments = &request["arguments"];
        *id == vm && arguments["property"] == INTERVAL && arguments["value"] == seconds
    };
    requests.iter().filter(is_counted).count()
}

#[test]
fn only_a_busy_vm_that_can_grow_is_asked_for_fresh_statistics() {
    let at_its_maximum = can_grow(103).balloon(8192).cpu(1.0);
    let node = Node::with([can_grow(101), can_grow(102).cpu(1.0), at_its_maximum]);
    let daemon = agent(&node, "1s");
    let mut requests = Vec::new();
    eventually("the idle VM gets no more visits", || {
        requests = node.monitor_requests(|| daemon.await_decisions(4));
        times_set(&requests, 101, 0) == 0 && times_set(&requests, 102, 0) > 4
    });
    assert_eq!(times_set(&requests, 103, 0), 0);
    for _ in 0..20 {
        assert_eq!(interval(&node, 102), Some(2));
        pause(Duration::from_millis(30));
    }
    assert!(!daemon.log().contains("WARN"), "{}", daemon.log());
}

#[test]
fn a_rise_is_decided_without_a_regular_tick() {
    let node = Node::with([can_grow(101)]);
    let _daemon = agent(&node, "1h");
    // The guest keeps more than its margin, so the sample of each second starts no tick.
    node.set_load(101, |load| load.memory_mib = Curve::Constant(3000.0));
    eventually("the VM grows", || node.vm(101).balloon_target_mib > 4096);
    assert_eq!(node.vm(101).oom_kills, 0);
}

#[test]
fn a_new_agent_switches_on_the_polling_that_a_killed_one_has_left_off() {
    // This VM cannot grow, and has no statistics until the polling is on.
    let node = Node::with([can_grow(101).balloon(8192), can_grow(102).without("tags")]);
    let off = json!({"path": "machine/peripheral/balloon0", "property": INTERVAL, "value": 0});
    for vm in [101, 102] {
        node.monitor(vm).get("qom-set", off.clone());
    }
    node.write_config("");
    let requests = node.monitor_requests(|| {
        let daemon = node.daemon_with(["--dry-run"]);
        pause(Duration::from_secs(8));
        daemon.stop();
    });
    assert!(!requests.is_empty() && times_set(&requests, 101, 2) == 0);
    let _daemon = agent(&node, "1s");
    eventually("the polling is on", || interval(&node, 101) == Some(2));
    assert_eq!(interval(&node, 102), Some(0), "that VM is not managed");
}

#[test]
fn a_release_without_the_agent_switches_the_polling_on() {
    let node = Node::with([can_grow(101)]);
    agent(&node, "1s").crash();
    let off = json!({"path": "machine/peripheral/balloon0", "property": INTERVAL, "value": 0});
    node.monitor(101).get("qom-set", off);
    node.agent(["release", "101", "--offline"]).succeeded();
    assert_eq!(interval(&node, 101), Some(2));
}

#[test]
fn an_idle_vm_is_left_alone_but_stays_measured_and_a_pause_is_seen_at_once() {
    let node = Node::with([can_grow(101).up_for(3600.0)]);
    let daemon = agent(&node, "1s");
    eventually("the monitor rests", || {
        node.monitor_requests(|| daemon.await_decisions(12)).is_empty()
    });
    let memory = &daemon.state().unwrap()["vms"][0]["memory"];
    assert!(memory["need"].is_number() && !memory.to_string().contains("unmeasured"), "{memory}");

    let requests = node.monitor_requests(|| {
        node.qm(["suspend", "101"]).succeeded();
        daemon.await_decisions(8);
    });
    let asks_for_sizes = |(_, request): &(u32, Value)| request["execute"] == "query-balloon";
    assert!(requests.iter().any(asks_for_sizes), "{requests:?}");
}
