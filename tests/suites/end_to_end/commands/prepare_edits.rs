//! Tests of a prepared VM that other tools edit, copy and roll back, and of an undo at any time.

use super::prepare_fleet::{LIMITS, plain, power_cycle, run, set_pending, sorted, started};
use crate::hand::decides;
use crate::support::{Node, Vm, eventually};

/// A node with these VMs, prepared for 4 vCPUs and 6 GiB and started again.
fn prepared(vms: impl IntoIterator<Item = Vm>) -> Node {
    let node = Node::with(vms);
    node.write_config(&format!("check_interval: 1s\n{LIMITS}"));
    run(&node, "prepare --all --yes");
    for vm in node.truth_now().vms.into_keys() {
        power_cycle(&node, vm);
    }
    node
}

/// Lets the agent hold all VMs at 3 GiB.
fn reduce(node: &Node) {
    node.write_config(
        "check_interval: 1s
profiles:
  default: {shrink: always, watch_first: 0s, cooldown: {down: 1s}, memory: {max: 3GiB}}
",
    );
}

fn qm(node: &Node, line: &str) {
    node.qm(line.split(' ')).succeeded();
}

fn doctor(node: &Node, vm: u32) -> String {
    let text = node.agent(["doctor", &vm.to_string()]).stdout;
    Vec::from_iter(text.split_whitespace()).join(" ")
}

#[test]
fn the_agent_repairs_a_revert_of_its_vcpus_after_a_pause() {
    let node = prepared([plain(101).cpu(3.8)]);
    let daemon = started(&node);
    eventually("VM 101 has grown", || node.vm(101).vcpus == 4);
    crate::hand::applied(&daemon, 101, "cpu");

    run(&node, "pause");
    qm(&node, "set 101 --revert vcpus");
    decides(&daemon, 3);
    assert!(!node.conf(101).contains("delete: vcpus"));
    run(&node, "resume");
    eventually("the deletion is pending again", || node.conf(101).contains("delete: vcpus"));
    assert_eq!(node.vm(101).vcpus, 4, "the running guest keeps its vCPUs");
    daemon.stop();
    power_cycle(&node, 101);
    assert_eq!(node.vm(101).vcpus, 2);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn an_edit_that_the_agent_cannot_repair_is_one_problem_with_its_remedy() {
    let node = prepared([plain(101)]);
    let daemon = started(&node);
    qm(&node, "set 101 --hotplug memory");
    let problems = |state: &serde_json::Value| {
        let all = state["problems"].as_array().into_iter().flatten();
        all.filter(|it| it["what"].to_string().contains("-start")).count()
    };
    daemon.eventually("the VM has one problem", |state| problems(state) == 1);
    let found = doctor(&node, 101);
    assert!(found.contains("memory hotplug needs numa: 1"), "{found}");
    qm(&node, "set 101 --numa 1");
    daemon.eventually("the remedy ends the problem", |state| problems(state) == 0);
}

#[test]
fn a_reduced_vm_that_gets_memory_hotplug_starts_with_an_empty_balloon() {
    let node = Node::with([plain(101).uses_memory(200.0)]);
    reduce(&node);
    let daemon = started(&node);
    eventually("the VM is reduced", || node.vm(101).balloon_mib == 3072);
    crate::hand::applied(&daemon, 101, "memory");
    qm(&node, "set 101 --numa 1 --hotplug memory");
    decides(&daemon, 3);
    daemon.stop();
    assert_eq!(node.vm(101).balloon_target_mib, 3072);
    power_cycle(&node, 101);
    assert_eq!(node.vm(101).balloon_target_mib, 4096);
}

#[test]
fn an_undo_and_a_release_give_the_same_vm_in_either_order() {
    let vms = [101, 102, 103].map(|id| plain(id).uses_memory(200.0));
    let without_tag = |config: String| sorted(config.replace("tags: autoscale\n", ""));
    let original = vms.each_ref().map(|vm| without_tag(vm.config()));
    let node = prepared(vms);
    // The agent changes VM 103 after its undo.
    run(&node, "prepare 103 --undo");
    reduce(&node);
    let daemon = started(&node);
    for vm in [101, 102, 103] {
        eventually("the VM is reduced", || node.vm(vm).balloon_mib == 3072);
        crate::hand::applied(&daemon, vm, "memory");
    }
    for line in ["release 101", "prepare 101-102 --undo", "release 102-103"] {
        run(&node, line);
    }
    for (vm, original) in (101..).zip(original) {
        assert_eq!((node.vm(vm).vcpus, node.vm(vm).balloon_target_mib), (2, 4096), "{vm}");
        power_cycle(&node, vm);
        assert_eq!(without_tag(node.conf(vm)), original, "{vm}");
    }
    assert!(!daemon.log().contains("by hand"), "{}", daemon.log());
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn an_undo_is_no_edit_by_hand_and_warns_of_a_guest_that_needs_more() {
    let node = prepared([Vm::stock(101).memory(4096).tags("autoscale").uses_memory(200.0)]);
    node.write("etc/pve/nodes/pve1/qemu-server/102.conf", &plain(102).set("balloon", 0).config());
    eventually("the node lists the VM", || node.read("etc/pve/.vmlist").contains("\"102\""));
    qm(&node, "start 102");
    let daemon = started(&node);
    node.await_test_of_virtio_mem();
    set_pending(&node, "prepare 102 --yes");
    run(&node, "hint 101 --memory 5632MiB");
    eventually("VM 101 has grown", || node.vm(101).plugged_mib >= 1536);
    node.set_load(101, |load| load.memory_mib = 4500.0.into());
    daemon.eventually("the agent knows the need", |state| {
        state["vms"][0]["memory"]["need"].as_f64() > Some(4400.0)
    });
    // An edit is reported when it has lasted for 15 s.
    decides(&daemon, 17);

    let undone = node.agent(["prepare", "101", "--undo"]);
    assert!(
        undone.code == Some(3) && undone.stdout.contains("Warning: the guest needs 4."),
        "{undone:?}"
    );
    run(&node, "prepare 102 --undo");
    node.set_load(101, |load| load.memory_mib = 200.0.into());
    run(&node, "hint 101 --withdraw");
    power_cycle(&node, 101);
    decides(&daemon, 20);
    assert!(!daemon.log().contains("by hand"), "{}", daemon.log());
}

#[test]
fn a_percentage_refers_to_the_same_size_after_a_clone_or_a_rollback() {
    let meta = "creation-qemu=10.2.2,ctime=1795499580";
    let node = prepared([plain(101).set("meta", meta)]);
    // A snapshot of the grown VM, which has no notes.
    node.set_conf(101, "vcpus", Some("4"));
    qm(&node, "clone 101 102");
    qm(&node, "stop 101");
    qm(&node, "snapshot 101 grown");
    run(&node, "prepare 101 --undo");
    qm(&node, "rollback 101 grown");
    let _daemon = started(&node);
    for vm in [101, 102] {
        eventually("the copy starts with its size", || {
            !node.conf(vm).split("[grown]").next().unwrap().contains("vcpus")
        });
        let advice = node.agent(["prepare", &vm.to_string(), "--output-format", "json"]).json();
        assert_eq!(advice["growth"]["cpu"]["most"], 4.0, "{advice}");
    }
}
