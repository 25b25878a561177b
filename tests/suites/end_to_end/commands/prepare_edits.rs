//! Tests of a prepared VM that other tools edit, copy and roll back, and of an undo at any time.

use super::prepare_fleet::{
    LIMITS, PREPARED_SIZE, plain, power_cycle, run, set_pending, sorted, started,
};
use crate::hand::decides;
use crate::support::{Node, Vm, eventually};

const FILE: &str = "etc/pve/nodes/pve1/qemu-server/101.conf";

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
fn a_command_that_repairs_shares_takes_back_the_unneeded_memory_from_auto_ballooning() {
    let node = Node::shaped(|it| it.ballooning.every_s = 0.2, [101, 102, 103].map(plain));
    node.write_config(LIMITS);
    run(&node, "prepare --all --yes");
    for vm in 101..=103 {
        power_cycle(&node, vm);
        qm(&node, &format!("set {vm} --delete shares"));
    }
    let targets = || [101, 102, 103].map(|vm| node.vm(vm).balloon_target_mib);
    eventually("pvestatd has raised the VMs", || targets() == [6144; 3]);
    node.set_load(103, |load| load.memory_mib = 4500.0.into());
    eventually("VM 103 reports its need", || {
        let report = node
            .agent(["report", "103", "--output-format", "json"])
            .json();
        report["guests"][0]["memory"]["now"].as_f64() > Some(4400.0)
    });

    run(&node, "prepare 101 103 --yes");
    run(&node, "release 102 --offline");
    eventually("only VM 103 keeps the memory", || {
        targets() == [PREPARED_SIZE, PREPARED_SIZE, 6144]
    });
    assert_eq!(node.vm(103).oom_kills, 0);
}

#[test]
fn the_agent_repairs_its_values_after_a_playbook_and_after_terraform() {
    let node = prepared([plain(101).cpu(3.8), plain(102)]);
    let daemon = started(&node);
    eventually("VM 101 has grown", || node.vm(101).vcpus == 4);
    crate::hand::applied(&daemon, 101, "cpu");

    run(&node, "pause");
    qm(&node, "set 101 --cores 2");
    qm(
        &node,
        "set 102 --memory 6144 --balloon 4151 --delete shares",
    );
    decides(&daemon, 3);
    assert!(doctor(&node, 101).contains("the VM would not start"));
    assert!(doctor(&node, 102).contains("shares: 0 was deleted"));
    let advice = node
        .agent(["prepare", "102", "--output-format", "json"])
        .json();
    assert_eq!(
        (&advice["growth"]["memory"]["most"], &advice["command"]),
        (&6144.into(), &().into())
    );

    run(&node, "resume");
    daemon.says("VM 101: vcpus is above the new cores");
    daemon.says("VM 102: shares: 0 was deleted");
    assert_eq!(node.vm(101).vcpus, 4, "the running guest keeps its vCPUs");
    assert!(node.conf(102).contains("shares: 0\n"));
    power_cycle(&node, 101);
    assert_eq!(node.vm(101).vcpus, 2);
    daemon.eventually("the maximum is the same", |state| {
        state["vms"][1]["memory"]["max"] == 6144.0
    });
}

#[test]
fn shares_that_is_deleted_during_a_pending_undo_is_set_again_until_the_power_cycle() {
    let node = prepared([plain(101), plain(102)]);
    let daemon = started(&node);
    run(&node, "prepare 101-102 --undo");
    qm(&node, "set 101 --delete shares");
    daemon.says("VM 101: shares: 0 was deleted");
    assert!(node.conf(101).contains("shares: 0\n"));
    let is_pending = |line: &str| line.starts_with("delete:") && line.contains("shares");
    assert!(node.conf(101).lines().any(is_pending));
    assert!(!doctor(&node, 101).contains("shares: 0 was deleted"));

    // A release repairs it too.
    run(&node, "pause");
    qm(&node, "set 102 --delete shares");
    run(&node, "release 101-102");
    for vm in [101, 102] {
        assert!(node.conf(vm).contains("shares: 0\n"), "{vm}");
        power_cycle(&node, vm);
        let config = node.conf(vm);
        assert!(
            !config.contains("shares") && !config.contains("balloon"),
            "{config}"
        );
        assert_eq!(node.vm(vm).balloon_mib, 4096);
    }
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn an_edit_that_the_agent_cannot_repair_is_one_problem_with_its_remedy() {
    let node = prepared([101, 102, 103].map(plain));
    let daemon = started(&node);
    for (vm, edit, remedies) in [
        (101, "--hostpci0 0000:01:00", &["--delete balloon"][..]),
        (
            102,
            "--cores 6 --memory 12288",
            &["--vcpus 6", "--balloon 12288"],
        ),
        (103, "--delete balloon", &["--balloon 4096"]),
    ] {
        qm(&node, &format!("set {vm} {edit}"));
        for remedy in remedies {
            assert!(
                doctor(&node, vm).contains(&format!("`qm set {vm} {remedy}`")),
                "{vm}: {remedy}"
            );
        }
    }
    let problems = |state: &serde_json::Value| {
        let all = state["problems"].as_array().into_iter().flatten();
        all.filter(|it| it["what"].to_string().contains("-start"))
            .count()
    };
    daemon.eventually("each VM has one problem", |state| problems(state) == 3);
    assert_eq!(
        doctor(&node, 103)
            .matches("takes its whole ceiling")
            .count(),
        1
    );
    qm(&node, "set 101 --delete balloon");
    qm(&node, "set 103 --balloon 4096");
    daemon.eventually("the remedies end their problems", |state| {
        problems(state) == 1
    });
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
        eventually("the VM is reduced", || {
            node.conf(vm).contains("balloon: 3072\n")
        });
        crate::hand::applied(&daemon, vm, "memory");
    }
    for line in ["release 101", "prepare 101-102 --undo", "release 102-103"] {
        run(&node, line);
    }
    for (vm, original) in (101..).zip(original) {
        assert_eq!(
            (node.vm(vm).vcpus, node.vm(vm).balloon_target_mib),
            (2, PREPARED_SIZE),
            "{vm}"
        );
        power_cycle(&node, vm);
        assert_eq!(without_tag(node.conf(vm)), original, "{vm}");
    }
    assert!(!daemon.log().contains("by hand"), "{}", daemon.log());
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn an_undo_is_no_edit_by_hand_and_warns_of_a_guest_that_needs_more() {
    let node = prepared([plain(101).uses_memory(200.0)]);
    node.write(
        "etc/pve/nodes/pve1/qemu-server/102.conf",
        &plain(102).set("balloon", 0).config(),
    );
    eventually("the node lists the VM", || {
        node.read("etc/pve/.vmlist").contains("\"102\"")
    });
    qm(&node, "start 102");
    let daemon = started(&node);
    set_pending(&node, "prepare 102 --yes");
    run(&node, "hint 101 --memory 5632MiB");
    eventually("VM 101 has grown", || node.vm(101).balloon_mib >= 5632);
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
    let sibling = plain(103).cores(4).memory(6144).set("meta", meta);
    let node = prepared([plain(101).set("meta", meta)]);
    qm(&node, "clone 101 102");
    // A snapshot of the grown VM, which has no notes.
    qm(&node, "stop 101");
    qm(&node, "set 101 --vcpus 4 --balloon 5632");
    qm(&node, "snapshot 101 grown");
    qm(&node, "set 101 --vcpus 2 --balloon 4151");
    run(&node, "prepare 101 --undo");
    let undone = sorted(node.conf(101));
    qm(&node, "rollback 101 grown");
    node.write(&FILE.replace("101", "103"), &sibling.config());
    eventually("the node lists the VMs", || {
        node.read("etc/pve/.vmlist").contains("\"103\"")
    });

    let advice = |vm: &str| {
        node.agent(["prepare", vm, "--output-format", "json"])
            .json()["command"]
            .to_string()
    };
    assert_eq!([advice("101"), advice("102")], ["null"; 2]);
    assert!(
        advice("103").contains("--cores 8"),
        "it was created with 4 cores"
    );
    run(&node, "prepare 101 --undo");
    assert_eq!(sorted(node.conf(101)), undone);
}
