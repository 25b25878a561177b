//! Manual changes: the agent sees them in the configuration, reports them once and leaves them alone for a while, and
//! `release` restores them.

mod copies;
mod meanwhile;
mod notes;
mod tools;

use std::fs::File;
use std::os::unix::fs::FileExt;

use serde_json::Value;

use crate::kills::RESTLESS;
use crate::support;
use support::command::Command;
use support::scenario::Curve;
use support::{Daemon, Node, QUICK, Vm, eventually, library};

/// The agent gives at once, and takes nothing for an hour.
const GIVES: &str = "\
check_interval: 1s
profiles:
  default:
    cooldown: {up: 1s, down: 1h}
";

/// The journal's reports of manual changes of `vm`.
fn changes_by_hand(daemon: &Daemon, vm: u32) -> Vec<String> {
    let log = daemon.log();
    let about = format!("VM {vm} ");
    let lines = log.lines().filter(|line| line.contains("by hand") && line.contains(&about));
    lines.map(str::to_owned).collect()
}

/// The VM's baseline in the shared files.
pub(crate) fn baseline(node: &Node, vm: u32) -> Value {
    let facts = node.read(&format!("etc/pve/vm-autoscale/vms/{vm}.json"));
    serde_json::from_str::<Value>(&facts).unwrap()["baseline"].clone()
}

/// Waits until the last change of `resource` of `vm` has ended. On a busy machine, QEMU may not answer in time after it, and
/// the outcome is unknown.
pub(crate) fn applied(daemon: &Daemon, vm: u32, resource: &str) {
    daemon.eventually(&format!("the change of VM {vm} has ended"), |state| {
        let vms = state["vms"].as_array().into_iter().flatten();
        vms.filter(|guest| guest["vmid"] == vm).any(|guest| {
            ["applied", "unknown"]
                .contains(&guest[resource]["outcome"].as_str().unwrap_or_default())
        })
    });
}

/// Lets the agent decide so many times.
pub(crate) fn decides(daemon: &Daemon, times: u32) {
    for _ in 0..times {
        let before = daemon.state().unwrap_or_default()["at"].clone();
        daemon.eventually("the agent decides", |state| state["at"] != before);
    }
}

#[test]
fn a_clock_that_is_set_forward_does_not_end_the_hold_of_an_edit() {
    const DAY_S: i64 = 86_400;
    let node = Node::with([Vm::new(101).cores(8).vcpus(2).cpu(1.2)]);
    node.write_config(&RESTLESS.replace("min: 1GiB", "method: off"));
    let clock = File::create(node.path("clock")).unwrap();
    clock.set_len(16).unwrap();
    let daemon = node.daemon_where([
        ("LD_PRELOAD", library("clocks", node.root())),
        ("CLOCK_AHEAD", node.path("clock")),
    ]);
    decides(&daemon, 3);
    node.qm(["set", "101", "--vcpus", "8"]).succeeded();
    let is_held = |state: &Value| {
        let why = state["vms"][0]["cpu"]["why"].as_str();
        why.is_some_and(|why| why.contains("an admin set 8"))
    };
    daemon.eventually("the agent would shrink the VM", is_held);

    clock.write_all_at(&DAY_S.to_ne_bytes(), 8).unwrap();
    node.control(&Command::Clock { ahead_s: DAY_S });
    decides(&daemon, 15);
    assert_eq!(node.vm(101).vcpus, 8, "{}", daemon.log());
    daemon.eventually("the hold lasts", is_held);
}

#[test]
fn each_edit_is_reported_once_and_release_restores_the_edited_value() {
    let memory = |id| Vm::new(id).memory(8192).uses_memory(3500.0);
    let node = Node::with([
        Vm::new(101).cores(8).vcpus(1).cpu(3.5),
        memory(102).balloon(1024),
        // The agent has no reason to change it.
        Vm::new(103).memory(8192).balloon(2048).uses_memory(600.0),
        Vm::new(104).memory(4096).balloon(4096).uses_memory(900.0),
    ]);
    node.write_config(GIVES);
    let daemon = node.daemon();
    applied(&daemon, 101, "cpu");
    applied(&daemon, 102, "memory");
    eventually("pvestatd skips the VM", || !node.conf(102).contains("balloon: "));
    // Several steps for PVE: it plugs one vCPU after the other, and writes each down.
    node.qm(["set", "101", "--vcpus", "8"]).succeeded();
    // The weight counts again once the minimum is back.
    node.qm(["set", "102", "--shares", "500"]).succeeded();
    // Only pvestatd's lower limit: in QEMU nothing moves.
    node.qm(["set", "103", "--balloon", "3000"]).succeeded();
    // The balloon grows with the DIMM.
    node.qm(["set", "104", "--memory", "6144"]).succeeded();
    for vm in 101..=104 {
        eventually(&format!("the change of VM {vm} is reported"), || {
            !changes_by_hand(&daemon, vm).is_empty()
        });
    }
    // The agent has changed nothing of VM 103, so only the hold is written.
    eventually("a crash ends no hold", || {
        let learned = node.path("var/lib/vm-autoscale/memory.log");
        std::fs::read_to_string(learned).is_ok_and(|lines| lines.contains("\"vm\":103,"))
    });
    daemon.crash();
    let daemon = node.daemon();
    decides(&daemon, 20);
    for (vm, what) in [
        (101, "vcpus was changed by hand"),
        (102, "shares was changed by hand, unset → 500"),
        (103, "balloon was changed by hand, 2 GiB → 2.93 GiB"),
        (104, "memory was changed by hand, 4 GiB → 6 GiB"),
    ] {
        let lines = changes_by_hand(&daemon, vm);
        assert_eq!(lines.len(), 1, "{lines:#?}");
        assert!(
            lines[0].contains(what) && lines[0].contains("does not reverse this change for"),
            "{lines:#?}"
        );
    }
    assert_eq!(node.vm(101).vcpus, 8, "it stays");
    for vm in ["101", "102", "103", "104"] {
        let run = node.agent(["release", vm]);
        assert!(matches!(run.code, Some(0 | 3)), "{run:?}");
    }
    let has = |vm, line: &str| node.conf(vm).lines().any(|has| has == line);
    assert!(has(101, "vcpus: 8"), "{}", node.conf(101));
    assert!(has(102, "shares: 500") && has(102, "balloon: 1024"), "{}", node.conf(102));
    assert!(has(103, "balloon: 3000") && !node.conf(103).contains("shares"), "{}", node.conf(103));
    assert!(has(104, "memory: 6144"), "{}", node.conf(104));
}

#[test]
fn a_change_by_apply_and_a_balloon_that_still_moves_are_not_manual_changes() {
    let slow = Vm::new(102).memory(16384).balloon(2048).uses_memory(6000.0);
    let slow = slow.guest(|guest| guest.balloon_mib_per_s = 100.0);
    let node = Node::with([Vm::new(101).cores(8).vcpus(1).cpu(2.5), slow]);
    node.write_config(GIVES);
    let daemon = node.daemon();
    applied(&daemon, 101, "cpu");
    eventually("the agent moves the balloon", || {
        node.path("etc/pve/vm-autoscale/vms/102.json").exists()
    });
    node.write_config(&format!("{GIVES}    mode: recommend\n"));
    daemon.signal(nix::sys::signal::Signal::SIGHUP);
    node.set_load(101, |load| load.cpu = Curve::Constant(7.5));
    eventually("more is applied on request", || {
        node.agent(["apply", "101"]).code == Some(0) && node.vm(101).vcpus >= 7
    });
    decides(&daemon, 20);
    assert_eq!((changes_by_hand(&daemon, 101), changes_by_hand(&daemon, 102)), (vec![], vec![]));
    assert_eq!(baseline(&node, 101)["vcpus"], 1);
    assert_eq!(baseline(&node, 102)["balloon"], 2048);
}

#[test]
fn all_vms_of_a_node_are_released_by_one_command() {
    let node = Node::with([
        Vm::new(101).cores(8).vcpus(1).cpu(3.5),
        Vm::new(102).tags("Prod;AutoScale;Ubuntu-24.04"),
        Vm::new(103).tags("web"),
    ]);
    node.write_config(QUICK);
    let style = "tag-style: case-sensitive=1,ordering=config\n";
    node.write("etc/pve/datacenter.cfg", style);
    let daemon = node.daemon();
    applied(&daemon, 101, "cpu");
    let run = node.agent(["release", "--all"]).succeeded();
    assert!(run.stdout.contains("VM 101 is no longer managed"), "{run:?}");
    assert!(run.stdout.contains("VM 102 is no longer managed"), "{run:?}");
    assert!(!run.stdout.contains("VM 103"), "{run:?}");
    assert_eq!(node.vm(101).vcpus, 1);
    assert!(node.conf(102).contains("tags: Prod;Ubuntu-24.04\n"), "{}", node.conf(102));
    assert!(node.conf(103).contains("tags: web\n"));
    let again = node.agent(["release", "--all"]).succeeded();
    assert!(again.stdout.contains("no VM of this node is managed"), "{again:?}");
    let as_data = || node.agent(["release", "--all", "--output-format", "json"]).json();
    assert_eq!(as_data(), serde_json::json!([]));
    for vm in ["101", "102"] {
        node.agent(["manage", vm]).succeeded();
    }
    assert_eq!(as_data()[1]["vmid"], 102);
    let order = r#"{"by":"root@pam","since":"2026-01-01T00:00:00Z"}"#;
    // An order from another node of the cluster.
    node.set_conf(103, "tags", Some("web;autoscale"));
    node.write("etc/pve/vm-autoscale/releases/103.json", order);
    eventually("the tag is removed", || node.conf(103).contains("tags: web\n"));
    eventually("and removed", || !node.path("etc/pve/vm-autoscale/releases/103.json").exists());
    daemon.says("release by root@pam");
}

#[test]
fn an_edit_while_a_balloon_still_moves_is_no_failure_of_the_balloon() {
    let slow = Vm::new(101).memory(8192).balloon(2048).set("shares", 0).uses_memory(1000.0);
    let slow = slow.guest(|guest| guest.balloon_mib_per_s = 200.0);
    let node = Node::with([slow]);
    node.write_config(&format!("{GIVES}    memory: {{min: 3328MiB}}\n"));
    let daemon = node.daemon();
    eventually("the agent gives memory", || !node.conf(101).contains("balloon: 2048"));
    node.qm(["set", "101", "--balloon", "2048"]).succeeded();
    // The guest is below its minimum, so the agent tries again.
    applied(&daemon, 101, "memory");
    let history = node.agent(["history", "101"]).succeeded().stdout;
    assert!(!history.contains("refused") && !history.contains("partial"), "{history}");
}

#[test]
fn an_edit_between_a_decision_and_its_command_stays() {
    let node = Node::with([Vm::new(101).cores(8).vcpus(1).cpu(0.2)]);
    node.faults("- {command: qm, args: config 101, do: delay, seconds: 5, times: 1}\n");
    node.write_config(&format!("{GIVES}    cpu: {{min: 2}}\n"));
    let daemon = node.daemon();
    eventually("the agent prepares a change", || !node.fired().is_empty());
    node.qm(["set", "101", "--vcpus", "6"]).succeeded();
    decides(&daemon, 7);
    daemon.stop();
    assert_eq!(node.vm(101).vcpus, 6);
}

#[test]
fn the_next_node_of_a_vm_learns_of_a_hold() {
    let node = Node::with([Vm::new(101).cores(8).vcpus(1).cpu(1.5)]);
    node.write_config(GIVES);
    let daemon = node.daemon();
    applied(&daemon, 101, "cpu");
    decides(&daemon, 3);
    node.qm(["set", "101", "--vcpus", "7"]).succeeded();
    eventually("the shared data have the hold", || {
        let facts = node.read("etc/pve/vm-autoscale/vms/101.json");
        facts.contains(r#""holds":{"vcpus":"#)
    });
}
