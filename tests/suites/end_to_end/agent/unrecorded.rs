//! `qm` ends after the running VM has got a new size, and before the configuration has it.

use std::collections::BTreeMap;

use super::support::command::Command;
use super::support::{Daemon, Node, Vm, eventually};
use super::{QUICK, code};
use crate::kills::{RESTLESS, all_is_as_it_was, lines};
use crate::methods::UNPLUGS;

const RECOMMENDS: &str = "profiles: {default: {mode: recommend}}\n";

fn busy() -> Vm {
    Vm::new(101).cores(8).vcpus(2).cpu(8.0)
}

/// Lets `fault` strike the first `qm set` of `option`.
fn strike(node: &Node, option: &str, fault: &str) {
    node.faults(&format!("- {{command: qm, args: set 101 --{option}, times: 1, {fault}}}\n"));
}

/// Starts an agent and waits until it has died with its `qm set` of `option`.
fn die_at(node: &Node, option: &str, point: &str) {
    strike(node, option, &format!("at: {point}, do: kill_both"));
    let mut daemon = node.daemon();
    eventually("the agent dies", || !daemon.is_alive());
}

fn await_write(daemon: &Daemon, line: &str) {
    eventually(&format!("the agent writes {line}"), || {
        daemon.log().contains(&format!("wrote `{line}`"))
    });
}

#[test]
fn a_vm_keeps_growing_after_the_quorum_was_lost_during_a_plug() {
    let node = Node::shaped(|s| s.node.cluster = Some("test".into()), [busy()]);
    node.write_config(QUICK);
    strike(&node, "vcpus", "at: unrecorded, do: delay, seconds: 8");
    let daemon = node.daemon();
    eventually("QEMU has one more vCPU", || node.vm(101).vcpus == 3);
    node.control(&Command::Quorum { quorate: false });
    eventually("the change fails", || daemon.log().contains("partial"));
    node.control(&Command::Quorum { quorate: true });
    eventually("the VM gets all vCPUs", || node.vm(101).vcpus == 8);
    await_write(&daemon, "vcpus: 3");
    assert!(!daemon.log().contains("by hand"), "{}", daemon.log());
}

#[test]
fn the_configuration_gets_each_kind_of_size_that_a_killed_qm_did_not_write() {
    let memory = |mib, used| Vm::new(101).memory(mib).without("balloon").uses_memory(used);
    for (vm, line) in [
        (busy(), "vcpus: 3"),
        (busy().without("vcpus").cpu(0.1), "vcpus: 7"),
        (memory(2048, 1800.0), "memory: 2560"),
        (memory(4096, 300.0), "memory: 3584"),
    ] {
        let node = Node::with([vm]);
        node.write_config(&UNPLUGS.replace("min: 1GiB", "min: 1GiB, max: 8GiB"));
        let (option, _) = line.split_once(':').unwrap();
        strike(&node, option, "at: unrecorded, do: kill");
        let daemon = node.daemon();
        await_write(&daemon, line);
        assert!(daemon.stop().success());
        let (config, qemu) = (node.conf(101), node.vm(101));
        let real = match option {
            "vcpus" => qemu.vcpus.into(),
            _ => qemu.memory_mib,
        };
        assert!(config.contains(&format!("{option}: {real}\n")), "{config}");
    }
}

#[test]
fn a_release_restores_the_vcpus_after_the_agent_died_during_a_plug() {
    // With three cores, the first vCPU is also the last one.
    for (cores, point) in [(8, "unrecorded"), (3, "unrecorded"), (3, "half_plugged")] {
        let node = Node::with([busy().cores(cores)]);
        let before = BTreeMap::from([(101, lines(&node.conf(101)))]);
        node.write_config(QUICK);
        die_at(&node, "vcpus", point);
        assert_eq!(node.vm(101).vcpus, 3);
        node.write_config(RECOMMENDS);
        all_is_as_it_was(&node, &before);
        assert_eq!(node.vm(101).vcpus, 2, "{cores} cores, {point}");
    }
}

#[test]
fn the_agent_writes_no_size_while_proxmox_holds_the_lock_of_the_vm() {
    let node = Node::with([busy()]);
    node.write_config(QUICK);
    die_at(&node, "vcpus", "unrecorded");
    let (_lock, before) = (node.lock_config(101), node.conf(101));
    let daemon = node.daemon();
    eventually("the agent gives up for now", || daemon.log().contains("cannot lock"));
    assert_eq!(node.conf(101), before);
}

#[test]
fn a_size_that_an_admin_wrote_into_the_file_stays() {
    let node = Node::with([busy().cores(4)]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    eventually("the VM has all vCPUs", || {
        node.vm(101).vcpus == 4 && code(&daemon, 101, "cpu").starts_with("at_")
    });
    let lock = node.lock_config(101);
    node.set_conf(101, "vcpus", Some("1"));
    drop(lock);
    eventually("the agent sees the edit", || daemon.log().contains("by hand"));
    node.agent(["release", "101"]);
    assert!(node.conf(101).contains("vcpus: 1\n"), "{}", node.conf(101));
}

#[test]
fn the_repair_yields_to_the_edits_of_an_admin() {
    for (old, new, stays) in [
        ("vcpus: 2\n", "vcpus: 1\n", "vcpus: 1\n"),
        // The VM would not start with three vCPUs.
        ("[PENDING]\n", "[PENDING]\ncores: 2\n", "vcpus: 2\n"),
    ] {
        let node = Node::with([busy()]);
        node.write_config(QUICK);
        die_at(&node, "vcpus", "unrecorded");
        let file = "etc/pve/nodes/pve1/qemu-server/101.conf";
        node.write(file, &node.conf(101).replace(old, new));
        let daemon = node.daemon();
        eventually("the agent reverts its value", || daemon.log().contains("reverted"));
        assert!(node.conf(101).contains(stays), "{}", node.conf(101));
    }
}

#[test]
fn a_release_empties_a_balloon_that_the_configuration_never_had() {
    let node = Node::with([Vm::new(101).without("balloon").uses_memory(300.0)]);
    let before = BTreeMap::from([(101, lines(&node.conf(101)))]);
    node.write_config(RESTLESS);
    let daemon = node.daemon();
    crate::hand::applied(&daemon, 101, "memory");
    daemon.crash();
    assert!(node.vm(101).balloon_mib < 4096);
    node.write_config(RECOMMENDS);
    all_is_as_it_was(&node, &before);
    eventually("the guest has all memory", || node.vm(101).balloon_mib == 4096);
}

#[test]
fn the_configuration_gets_a_cpu_limit_that_only_the_kernel_has() {
    let node = Node::with([busy().cpu(1.5).without_hotplug().set("cpulimit", 0.5)]);
    node.write_config(QUICK);
    die_at(&node, "cpulimit", "unrecorded");
    node.write_config(RECOMMENDS);
    let _daemon = node.daemon();
    eventually("no value is pending", || !node.conf(101).contains("[PENDING]"));
    let line = format!("cpulimit: {}\n", node.vm(101).cpu_limit.unwrap());
    assert!(node.conf(101).contains(&line), "{}", node.conf(101));
}

#[test]
fn a_release_that_is_interrupted_during_a_plug_restores_all_dimms() {
    let node = Node::with([Vm::new(101).without("balloon").uses_memory(300.0)]);
    let before = BTreeMap::from([(101, lines(&node.conf(101)))]);
    node.write_config(UNPLUGS);
    let daemon = node.daemon();
    eventually("a DIMM is gone", || node.vm(101).memory_mib < 4096);
    assert!(daemon.stop().success());
    node.write_config(RECOMMENDS);
    strike(&node, "memory", "at: unrecorded, do: kill");
    all_is_as_it_was(&node, &before);
    assert_eq!(node.vm(101).memory_mib, 4096);
}
