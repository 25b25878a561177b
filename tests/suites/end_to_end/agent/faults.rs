//! Commands, files and monitors that hang, lie or fail.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use serde_json::Value;

use super::support::command::Command;
use super::support::scenario::MonitorState;
use super::support::{Node, Vm, eventually};
use super::{QUICK, code, log_of, resource_state};

#[test]
fn a_qm_that_hangs_delays_no_other_vm() {
    let node = Node::with([101, 102].map(|id| Vm::new(id).cores(4).vcpus(1).cpu(4.0)));
    node.write_config(QUICK);
    node.faults("- {command: qm, args: set 101, do: hang}\n");
    let daemon = node.daemon();
    eventually("VM 102 has 4 vCPUs", || node.vm(102).vcpus == 4);
    eventually("VM 101 is being changed", || code(&daemon, 101, "cpu") == "in_progress");
    assert_eq!(node.vm(101).vcpus, 1);
}

#[test]
fn a_qm_that_lies_is_found_out() {
    let node = Node::with([Vm::new(101).cores(4).vcpus(1).cpu(4.0)]);
    node.write_config(QUICK);
    node.faults("- {command: qm, args: set, do: nothing}\n");
    let daemon = node.daemon();
    eventually("the outcome is the truth", || {
        let state = resource_state(&daemon, 101, "cpu");
        state["outcome"] == "refused" && state["allocation"] == 1.0
    });
    assert!(log_of(&node, daemon).contains("qm reported success, but the value did not change"));
}

#[test]
fn a_warning_on_stderr_is_no_failure() {
    let node = Node::with([Vm::new(101).cores(4).vcpus(1).cpu(4.0)]);
    node.write_config(QUICK);
    node.faults(
        "- {command: qm, args: set, do: warn, text: 'perl: warning: Setting locale failed.'}\n",
    );
    let daemon = node.daemon();
    eventually("VM 101 has 4 vCPUs", || node.vm(101).vcpus == 4);
    eventually("and that is applied", || {
        resource_state(&daemon, 101, "cpu")["outcome"] == "applied"
    });
}

#[test]
fn a_pending_value_that_we_caused_is_taken_back() {
    let node = Node::with([Vm::new(101).cores(4).vcpus(1).cpu(4.0)]);
    node.write_config(QUICK);
    node.faults("- {command: qm, args: set --vcpus, do: leave_pending}\n");
    let daemon = node.daemon();
    eventually("the outcome is pending", || {
        resource_state(&daemon, 101, "cpu")["outcome"] == "pending"
    });
    daemon.stop();
    assert!(!node.conf(101).contains("[PENDING]"), "{}", node.conf(101));
}

#[test]
fn a_qm_killed_half_way_is_partial_and_the_daemon_goes_on() {
    let node = Node::with([Vm::new(101).cores(8).vcpus(2).cpu(8.0)]);
    node.write_config(QUICK);
    node.faults("- {command: qm, args: set --vcpus, at: half_plugged, do: kill, times: 1}\n");
    let daemon = node.daemon();
    eventually("VM 101 gets there all the same", || node.vm(101).vcpus == 8);
    let log = log_of(&node, daemon);
    assert!(log.contains("partial") || log.contains("unknown"), "{log}");
}

#[test]
fn without_quorum_nothing_is_changed_and_it_goes_on_by_itself() {
    let vm = Vm::new(101).cores(4).vcpus(1).cpu(4.0);
    let node = Node::shaped(|scenario| scenario.node.cluster = Some("test".into()), [vm]);
    node.write_config(QUICK);
    node.control(&Command::Quorum { quorate: false });
    let daemon = node.daemon();
    eventually("the log has the fault", || daemon.log().contains("no quorum"));
    eventually("VM 101 waits", || code(&daemon, 101, "cpu") == "no_quorum");
    assert_eq!(node.vm(101).vcpus, 1);
    node.control(&Command::Quorum { quorate: true });
    eventually("VM 101 has 4 vCPUs", || node.vm(101).vcpus == 4);
    assert_eq!(log_of(&node, daemon).matches("no quorum").count(), 1);
}

#[test]
fn a_monitor_that_hangs_costs_the_memory_reading_and_nothing_else() {
    let node = Node::with([
        Vm::new(101).cores(4).vcpus(1).cpu(4.0).monitor(MonitorState::Hangs),
        Vm::new(102).cores(4).vcpus(1).cpu(4.0),
    ]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    eventually("VM 102 has 4 vCPUs", || node.vm(102).vcpus == 4);
    eventually("VM 101's memory is left alone", || code(&daemon, 101, "memory") == "unmeasured");
    assert_eq!(
        resource_state(&daemon, 101, "memory")["allocation"],
        Value::Null,
        "unknown is not zero"
    );
    assert_eq!(node.vm(101).vcpus, 1, "what qm could not do did not happen");
}

#[test]
fn a_vm_that_cannot_be_read_when_the_agent_starts_is_shown() {
    let node = Node::with([Vm::new(101), Vm::new(102).tags("autoscale;Grün")]);
    node.write_config(QUICK);
    let file = node.path("etc/pve/nodes/pve1/qemu-server/101.conf");
    fs::set_permissions(file, fs::Permissions::from_mode(0o000)).unwrap();
    let daemon = node.daemon();
    for vm in [101, 102] {
        eventually("the VM is unreadable, and not missing", || {
            code(&daemon, vm, "cpu") == "unreadable"
        });
    }
}

#[test]
fn a_cooldown_survives_a_crash() {
    let node = Node::with([Vm::new(101).cores(8).vcpus(1).cpu(8.0)]);
    node.write_config("check_interval: 1s\nprofiles:\n  default:\n    cooldown: {up: 1h}\n");
    let daemon = node.daemon();
    eventually("the first change", || resource_state(&daemon, 101, "cpu")["outcome"] == "applied");
    let vcpus = resource_state(&daemon, 101, "cpu")["allocation"].as_f64().unwrap() as u32;
    daemon.crash();
    let daemon = node.daemon();
    eventually("the cooldown continues", || code(&daemon, 101, "cpu") == "cooling_down");
    assert_eq!(node.vm(101).vcpus, vcpus, "and has not grown further");
}

#[test]
fn a_damaged_memory_is_set_aside_and_named() {
    let node = Node::with([Vm::new(101)]);
    node.write_config(QUICK);
    node.write("var/lib/vm-autoscale/memory.json", "{\"version\":1,\"vms\":{\"10");
    let daemon = node.daemon();
    eventually("the agent starts", || daemon.log().contains("started"));
    let log = log_of(&node, daemon);
    assert!(log.contains("memory.json.damaged"), "{log}");
    assert!(node.path("var/lib/vm-autoscale/memory.json.damaged").exists());
}

#[test]
fn a_history_that_cannot_be_written_is_counted() {
    let node = Node::with([Vm::new(101)]);
    node.write_config(QUICK);
    node.write("var/lib/vm-autoscale/history.db/in-the-way", "");
    node.daemon().eventually("the failure is counted", |state| {
        let why = &state["agent"]["figures"]["failures"]["disk"]["why"];
        why.as_str().is_some_and(|why| why.contains("history.db"))
    });
}

#[test]
fn the_marker_of_a_deleted_vm_is_removed() {
    let node = Node::with([Vm::new(101).cores(4).vcpus(1).cpu(4.0), Vm::new(102)]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    daemon.says("vCPUs 1 → 4");
    let marker = node.path("run/vm-autoscale/qm/101");
    assert!(marker.exists());
    node.control(&Command::Stop { vm: 101 });
    std::fs::remove_file(node.path("etc/pve/nodes/pve1/qemu-server/101.conf")).unwrap();
    eventually("the marker is gone", || !marker.exists());
}

#[test]
fn a_scale_up_whose_qm_was_killed_is_tried_again_without_a_back_off() {
    let node = Node::with([Vm::new(101).cores(4).vcpus(1).cpu(4.0)]);
    // No regular tick follows the first ones.
    node.write_config(&QUICK.replace("check_interval: 1s", "check_interval: 1h"));
    node.faults("- {command: qm, args: set --vcpus, at: pending_written, times: 1, do: kill}\n");
    let daemon = node.daemon();
    // Each `manage` causes a tick. The first ticks can come before the CPU samples show the need.
    eventually("qm was killed", || {
        let _ = node.agent(["manage", "101"]);
        !node.fired().is_empty()
    });
    eventually("VM 101 grows", || node.vm(101).vcpus > 1);
    assert!(log_of(&node, daemon).contains("pending"));
}
