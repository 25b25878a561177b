//! An admin edits a guest while a command of the agent waits or runs.

use super::{applied, baseline, decides};
use crate::containers::memory;
use crate::support::container::Ct;
use crate::support::{Daemon, Node, QUICK, Vm, eventually, history_says};

fn await_faults(node: &Node, count: usize) {
    eventually("the slow command has begun", || node.fired().lines().count() >= count);
}

/// An agent that gives the container of `node` 3 GiB.
fn grow_container(node: &Node) -> Daemon {
    node.write_config(&memory("{min: 3GiB, max: 8GiB}"));
    node.daemon()
}

#[test]
fn a_release_stops_at_the_memory_that_an_admin_sets_between_its_steps() {
    let node = Node::with_containers([Ct::new(200).uses(0.2, 300.0)]);
    let daemon = grow_container(&node);
    eventually("the file has followed", || node.ct_conf(200).contains("memory: 3072\n"));
    applied(&daemon, 200, "memory");
    node.faults("- {command: pct, args: --memory, at: end, do: delay, seconds: 5, times: 1}\n");
    let _release = node.beside(["release", "200"]);
    await_faults(&node, 1);
    node.pct(["set", "200", "--memory", "2600"]).succeeded();
    daemon.says("no longer managed");
    assert_eq!(node.ct(200).memory_mib, 2600.0);
    assert!(node.ct_conf(200).contains("memory: 2600\n"));
}

#[test]
fn a_release_keeps_the_sizes_and_tags_that_an_admin_sets_meanwhile() {
    for (slow, option, value, line) in [
        ("config 101", "vcpus", "6", "\nvcpus: 6\n"),
        ("--delete tags", "tags", "autoscale;web", "\ntags: web\n"),
    ] {
        let node = Node::with([Vm::new(101).cores(8).vcpus(2).cpu(0.1)]);
        node.write_config(&format!("{QUICK}    cpu: {{min: 4}}\n    memory: {{method: off}}\n"));
        let daemon = node.daemon();
        applied(&daemon, 101, "cpu");
        // After an edit by others, the agent runs `qm config` again.
        node.set_conf(101, "onboot", Some("1"));
        node.faults(&format!("- {{command: qm, args: {slow}, do: delay, seconds: 5, times: 1}}\n"));
        let _release = node.beside(["release", "101"]);
        await_faults(&node, 1);
        node.qm(["set", "101", &format!("--{option}"), value]).succeeded();
        daemon.says("no longer managed");
        assert!(node.conf(101).contains(line), "{}", node.conf(101));
        decides(&daemon, 2);
        assert!(!daemon.log().contains("no longer opted in"));
    }
}

#[test]
fn a_pending_value_that_an_admin_sets_during_a_change_is_not_reverted() {
    let vm = Vm::new(101).memory(8192).balloon(2048).set("shares", 0);
    let node = Node::with([vm.uses_memory(300.0)]);
    node.faults("- {command: qm, args: --balloon, at: end, do: delay, seconds: 5, times: 1}\n");
    node.write_config(&memory("{min: 3GiB, max: 8GiB}"));
    let daemon = node.daemon();
    await_faults(&node, 1);
    node.qm(["set", "101", "--balloon", "0"]).succeeded();
    applied(&daemon, 101, "memory");
    assert!(node.conf(101).contains("[PENDING]\nballoon: 0\n"), "{}", node.conf(101));
}

#[test]
fn the_second_change_of_apply_keeps_a_size_that_an_admin_sets_during_the_first() {
    let vm = Vm::new(101).cores(8).vcpus(2).memory(8192).balloon(2048).set("shares", 0);
    let node = Node::with([vm.uses_memory(300.0)]);
    let limits = "    cpu: {min: 4}\n    memory: {min: 3GiB, max: 8GiB}\n";
    node.write_config(&format!("{QUICK}    mode: recommend\n{limits}"));
    let daemon = node.daemon();
    daemon.eventually("both changes are recommended", |state| {
        ["cpu", "memory"].iter().all(|of| state["vms"][0][of]["reason"]["code"] == "not_automatic")
    });
    node.faults("- {command: qm, args: --vcpus, at: end, do: delay, seconds: 5, times: 1}\n");
    let _apply = node.beside(["apply", "101"]);
    await_faults(&node, 1);
    node.qm(["set", "101", "--balloon", "2560"]).succeeded();
    history_says(&node, 101, "apply by");
    assert!(node.conf(101).contains("\nballoon: 2560\n"), "{}", node.conf(101));
}

#[test]
fn a_late_write_of_the_agent_does_not_become_the_configured_memory() {
    let node = Node::with_containers([Ct::new(200).set("lock", "backup").uses(0.2, 300.0)]);
    let daemon = grow_container(&node);
    applied(&daemon, 200, "memory");
    node.pct(["unlock", "200"]).succeeded();
    // The agent compares the configuration with the baseline until this edit has settled, which includes the late write.
    // The new notes leave no capacity for the agent's line, which would also name the author of the value.
    let notes = "x".repeat(8190);
    node.pct(["set", "200", "--cpulimit", "1.5", "--description", &notes]).succeeded();
    eventually("the late write has ended", || node.ct_conf(200).contains("memory: 3072\n"));
    decides(&daemon, 20);
    assert_eq!(baseline(&node, 200)["memory"], 2048);
}

#[test]
fn a_shrink_that_proxmox_declines_leaves_the_smaller_limit_of_an_admin() {
    let node = Node::with_containers([Ct::new(200).set("memory", 4096).uses(0.2, 600.0)]);
    node.faults("- {command: pct, args: --memory, do: delay, seconds: 5, times: 1}\n");
    node.write_config(&memory("{min: 512MiB}"));
    let daemon = node.daemon();
    await_faults(&node, 1);
    node.pct(["set", "200", "--memory", "2048"]).succeeded();
    node.agent(["pause"]).succeeded();
    daemon.says("memory was changed by hand");
    assert_eq!(node.ct(200).memory_mib, 2048.0);
}

#[test]
fn an_unrelated_edit_does_not_make_a_release_give_up_the_configured_dimms() {
    let node = Node::with([Vm::new(101).memory(4096).without("balloon").uses_memory(300.0)]);
    node.write_config(&memory("{min: 3584MiB, method: dimm, unplug: true}"));
    let daemon = node.daemon();
    applied(&daemon, 101, "memory");
    node.faults("- {command: qm, args: --memory 4096, do: delay, seconds: 5, times: 1}\n");
    let _release = node.beside(["release", "101"]);
    await_faults(&node, 1);
    node.set_conf(101, "onboot", Some("1"));
    daemon.says("no longer managed");
    assert!(node.conf(101).contains("memory: 4096\n"), "{}", node.conf(101));
}
