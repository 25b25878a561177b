//! Tests of VMs that another node could have to take.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "what fails here fails the test")]

use std::time::Duration;

use crate::support;

use nix::sys::signal::Signal;
use serde_json::{Value, json};
use support::command::Command;
use support::scenario::{Curve, OtherSpec, Ramp, Scenario};
use support::{Node, Vm, eventually};
use vm_autoscale_history::{FILE, Recorder, Sample};
use vm_autoscale_host::clock;
use vm_autoscale_model::Mib;

const RESOURCES: &str = "etc/pve/ha/resources.cfg";

/// A node of 32 CPUs in a cluster of two, whose other node has 4 CPUs and so much memory free of 16 GiB.
fn beside_a_smaller_one(free_mib: u64) -> impl FnOnce(&mut Scenario) {
    move |scenario| {
        scenario.node.cluster = Some("lab".to_owned());
        scenario.node.cpus = 32;
        scenario.others.insert("pve2".to_owned(), smaller(true, free_mib));
    }
}

fn smaller(online: bool, memory_free_mib: u64) -> OtherSpec {
    OtherSpec { online, cpus: 4, memory_mib: 16 * 1024, memory_free_mib }
}

/// Two busy VMs of 8 cores, of which high availability looks after 101.
fn busy_pair(node: &Node) {
    std::fs::create_dir_all(node.path("etc/pve/ha")).unwrap();
    node.write(RESOURCES, "vm: 101\n\tstate started\n");
}

#[test]
fn a_vm_of_high_availability_grows_only_as_far_as_another_node_could_take_it() {
    let busy = |id| Vm::new(id).cores(8).vcpus(1).cpu(8.0);
    let node = Node::shaped(beside_a_smaller_one(8 * 1024), [busy(101), busy(102)]);
    busy_pair(&node);
    node.write_config("check_interval: 1s\n");
    let daemon = node.daemon();
    eventually("the other VM has all it needs", || node.vm(102).vcpus_online == 8);
    eventually("101 has what the other node has", || node.vm(101).vcpus_online == 4);
    let why = "no other node could run the VM at a larger size: pve2 has capacity for 4 cores";
    let explained = || node.agent(["explain", "101"]).stdout;
    eventually("the reason is shown", || explained().contains(why));
    // While that node is off, holding the VM back makes room nowhere.
    let off = Command::Other { node: "pve2".to_owned(), is: smaller(false, 8 * 1024) };
    node.control(&off);
    eventually("the VM has all vCPUs", || node.vm(101).vcpus_online == 8);
    assert!(daemon.stop().success());
}

#[test]
fn memory_grows_only_as_far_as_another_node_has_capacity_and_shrinks_for_nothing() {
    let vm = || {
        let needy = Vm::new(101).cores(2).vcpus(2).memory(16 * 1024).set("shares", 0);
        needy.balloon(4096).cpu(0.1).uses_memory(2500.0)
    };
    let node = Node::shaped(beside_a_smaller_one(9 * 1024), [vm()]);
    node.write_config("check_interval: 1s\nhost: {failover_fit: all, reserve_memory: 2GiB}\n");
    let daemon = node.daemon();
    eventually("the agent is up", || daemon.log().contains(" started; "));
    let rise = Ramp { from: 2500.0, to: 6500.0, after_s: 0.0, over_s: 30.0 };
    node.set_load(101, |load| load.memory_mib = Curve::Ramp(rise));
    // 16 GiB of which 7 are used: to 90 % there are 7.4 GiB, and 7 above the reserve.
    eventually("the guest has what would fit there", || node.vm(101).balloon_mib == 7 * 1024);
    let why = "pve2 has capacity for 7 GiB";
    let explained = || node.agent(["explain", "101"]).stdout;
    eventually("the reason is shown", || explained().contains(why));
    // The other node fills up, and the VM keeps its size.
    let full = Command::Other { node: "pve2".to_owned(), is: smaller(true, 1024) };
    node.control(&full);
    eventually("the new number is known", || explained().contains("pve2 has capacity for 0"));
    assert_eq!(node.vm(101).balloon_mib, 7 * 1024);
    assert!(daemon.stop().success());
}

#[test]
fn an_online_node_that_reports_nothing_has_no_capacity() {
    let busy = Vm::new(101).cores(8).vcpus(1).cpu(8.0);
    let with_a_silent_one = |scenario: &mut Scenario| {
        scenario.node.cluster = Some("lab".to_owned());
        scenario.elsewhere.insert("pve2".to_owned(), Default::default());
    };
    let node = Node::shaped(with_a_silent_one, [busy]);
    node.write_config("check_interval: 1s\nhost: {failover_fit: all}\n");
    let daemon = node.daemon();
    let why = "the free resources of the other nodes: node pve2 is online but reported no status";
    let explained = || node.agent(["explain", "101"]).stdout;
    eventually("the reason is shown", || explained().contains(why));
    assert_eq!(node.vm(101).vcpus, 1);
    node.write_config("check_interval: 1s\nhost: {failover_fit: off}\n");
    daemon.signal(Signal::SIGHUP);
    eventually("the VM has all vCPUs", || node.vm(101).vcpus_online == 8);
    assert!(daemon.stop().success());
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn a_node_that_cannot_be_lost_shows_in_the_report_and_the_metrics_and_is_one_warning() {
    let three_nodes = |scenario: &mut Scenario| {
        beside_a_smaller_one(15 * 1024)(scenario);
        (scenario.others).insert("pve3".to_owned(), smaller(true, 15 * 1024));
    };
    let node = Node::shaped(three_nodes, [Vm::new(101).cores(8).without("tags")]);
    busy_pair(&node);
    node.write_config("");
    let daemon = node.daemon();
    let warning =
        "the cluster cannot lose pve1. For the HA guests of pve1: too few CPUs for a guest";
    daemon.says(warning);

    let report = node.agent(["report", "--cluster"]).stdout;
    for line in [
        "pve1  no         no          too few CPUs for guest 101\n",
        "pve2  none       none\n",
        "No further guest of ",
        "HA guests of pve1: 101 cannot start.",
        "Not checked: networks",
    ] {
        assert!(report.contains(line), "{line}: {report}");
    }
    let metric = |answer: &str| {
        format!(
            r#"vm_autoscale_failover_answer{{lost_node="pve1",guests="ha",answer="{answer}"}} 1"#
        )
    };
    let metrics = || node.agent(["metrics"]).stdout;
    assert!(metrics().contains(&metric("no")), "{}", metrics());

    node.write("etc/pve/nodes/pve1/qemu-server/101.conf", "cores: 2\nmemory: 4096\n");
    daemon.says("the HA guests can start on another node again");
    assert!(metrics().contains(&metric("yes")), "{}", metrics());
    let events = node.agent(["history", "--output-format", "json"]).json();
    let is_warning = |it: &&Value| it["event"] == "degraded" && it["what"] == "failover-start";
    assert_eq!(events.as_array().unwrap().iter().filter(is_warning).count(), 1, "{events}");
    assert!(daemon.stop().success());
}

const REPORT: &str = "etc/pve/vm-autoscale/nodes/pve1.json";

fn own_report(node: &Node) -> Value {
    let text = std::fs::read(node.path(REPORT)).unwrap_or_default();
    serde_json::from_slice(&text).unwrap_or_default()
}

#[test]
fn the_advice_to_make_guests_smaller_respects_minimums_and_exclusions() {
    let sizes = [(101, 24), (102, 24), (103, 14)];
    let vms = sizes.map(|(id, gib)| {
        let tag = if id == 102 { "no-autoscale" } else { "web" };
        Vm::new(id).cores(2).memory(gib << 10).without("balloon").tags(tag).uses_memory(1000.0)
    });
    let node = Node::shaped(beside_a_smaller_one(15 * 1024), vms);
    node.write("etc/pve/corosync.conf", "quorum {\n two_node: 1\n}\n");
    node.write_config("profiles: {default: {memory: {min: 14GiB}}}\n");
    let samples = sizes.map(|(id, gib)| {
        Sample::from_amounts(
            id.try_into().unwrap(),
            Some([0.3, 2.0]),
            Some([1000.0, Mib::gib(gib).as_f64()]),
            0.0,
        )
    });
    let (now, minute) = (clock::now(), Duration::from_secs(60));
    for part in Vec::from_iter((1..8 * 1440).rev()).chunks(50) {
        let mut recorder = Recorder::start(node.path("var/lib/vm-autoscale").join(FILE)).unwrap();
        for ago in part {
            recorder.record(now - minute * *ago, &samples, minute * 2, Mib::gib(1));
        }
        crate::history::finish_writing(&mut recorder, now);
    }
    let daemon = node.daemon();
    let recommended = || own_report(&node)["offer"]["guests"][0]["recommended"].clone();
    eventually("the agent shares a size", || !recommended().is_null());
    assert_eq!(recommended(), 14 * 1024);
    let report = node.agent(["report", "--cluster", "--output-format", "json"]).json();
    let all = &report["failover"]["nodes"][0]["all"];
    assert_eq!(all["make_smaller"], json!([101]), "{all}");
    assert!(daemon.stop().success());
}

#[test]
fn the_peak_of_the_nodes_own_use_outlives_the_agent() {
    let kept = |own_use: u64, earlier: Option<Value>| {
        let shape = |scenario: &mut Scenario| {
            beside_a_smaller_one(8 * 1024)(scenario);
            scenario.node.base_memory_mib = own_use << 10;
        };
        let node = Node::shaped(shape, [Vm::new(101).memory(8192).uses_memory(3000.0)]);
        node.write_config("check_interval: 1s\n");
        if let Some(mut report) = earlier {
            report["offer"]["kept"] = Value::from(0);
            node.write(REPORT, &report.to_string());
        }
        let daemon = node.daemon();
        let kept = || own_report(&node)["offer"]["kept"].as_u64().unwrap_or(0);
        eventually("the agent has measured its node", || kept() > 0);
        assert!(daemon.stop().success());
        (kept() >> 10, own_report(&node))
    };
    // Of the 26 GiB, 4 are page cache that the node can drop. The reserve is 2 GiB.
    let (at_peak, report) = kept(26, None);
    assert_eq!((at_peak, kept(6, Some(report)).0), (24, 24));
}
