//! The simulated node behaves like a real one: its QEMU answers in the recorded shapes, its guests obey their limits,
//! its files are in the kernel's formats.

#![allow(clippy::unwrap_used, reason = "what fails here fails the test")]

mod backup;
mod bad_days;
mod cpu;
mod pressure;
mod qmp;

use crate::support;

use serde_json::{Value, json};
use support::command::Command;
use support::{Node, Vm, eventually};

/// A VM such as the one that was recorded.
fn recorded_vm() -> Vm {
    Vm::new(101).name("web").set("kvm", 0).memory(2048)
}

fn guest_stats() -> Value {
    json!({"path": "/machine/peripheral/balloon0", "property": "guest-stats"})
}

#[test]
fn memory_grows_by_a_dimm_and_the_balloon_keeps_its_size() {
    let node = Node::with([recorded_vm().set("shares", 0).balloon(1024)]);
    assert_eq!(node.vm(101).balloon_mib, 1024);
    let mut monitor = node.monitor(101);
    let backend = json!({"qom-type": "memory-backend-ram", "id": "mem-dimm2", "size": 536_870_912});
    monitor.get("object-add", backend);
    let dimm = json!({"driver": "pc-dimm", "id": "dimm2", "memdev": "mem-dimm2", "node": 0});
    monitor.get("device_add", dimm);
    let devices = monitor.get("query-memory-devices", json!({}));
    assert_eq!(devices[2]["data"]["addr"], 4_294_967_296_u64 + 2 * 536_870_912);
    assert_eq!(devices[2]["data"]["hotplugged"], true);
    eventually("the guest has more", || node.vm(101).total_mib > 1300.0);
    let vm = node.vm(101);
    assert_eq!((vm.memory_mib, vm.balloon_mib), (2560, 1536), "actual rises by the DIMM");
    monitor.human("device_del dimm2");
    eventually("the DIMM is gone", || node.vm(101).memory_mib == 2048);
    monitor.get("object-del", json!({"id": "mem-dimm2"}));
    assert_eq!(node.vm(101).oom_kills, 0);
}

#[test]
fn a_guest_squeezed_below_its_working_set_loses_a_process() {
    let vm = Vm::new(101).set("shares", 0).balloon(1024).uses_memory(600.0);
    let node = Node::with([vm]);
    assert_eq!(node.vm(101).oom_kills, 0);
    node.set_load(101, |load| load.memory_mib = 1500.0.into());
    eventually("the OOM killer has struck", || node.vm(101).oom_kills > 0);
}

#[test]
fn a_guest_with_swap_swaps_instead() {
    let vm = Vm::new(101)
        .set("shares", 0)
        .balloon(1024)
        .uses_memory(600.0)
        .guest(|guest| guest.swap_mib = 4096);
    let node = Node::with([vm]);
    node.set_load(101, |load| load.memory_mib = 900.0.into());
    eventually("the guest swaps", || node.vm(101).swapped_mib > 0.0);
    eventually("the statistics show the swapping", || {
        let stats = node.monitor(101).get("qom-get", guest_stats());
        stats["stats"]["stat-swap-in"].as_u64() > Some(0)
            && stats["stats"]["stat-major-faults"].as_u64() > Some(0)
    });
}

#[test]
fn the_balloon_is_pvestatds_unless_shares_is_zero() {
    let often = |scenario: &mut support::scenario::Scenario| scenario.ballooning.every_s = 0.2;
    let node = Node::shaped(often, [Vm::new(101), Vm::new(102).set("shares", 0)]);
    eventually("pvestatd has grown 101 to its memory", || node.vm(101).balloon_mib == 4096);
    assert_eq!(node.vm(102).balloon_mib, 1024);
    node.monitor(101).get("balloon", json!({"value": 2_147_483_648_u64}));
    eventually("what another asked for is undone", || node.vm(101).balloon_mib == 4096);
}

#[test]
fn page_cache_is_available_and_shared_memory_is_not() {
    let vm = Vm::new(101)
        .set("shares", 0)
        .balloon(4096)
        .load(|load| (load.files_mib, load.shmem_mib) = (1000.0, 1000.0.into()));
    let node = Node::with([vm]);
    let stats = || node.monitor(101).get("qom-get", guest_stats())["stats"].clone();
    eventually("the cache is warm and reported", || {
        stats()["stat-disk-caches"].as_u64() == Some(2000 << 20)
    });
    let stats = stats();
    let mib = |name: &str| stats[name].as_u64().unwrap() >> 20;
    let used = mib("stat-total-memory") - mib("stat-free-memory");
    let needed = mib("stat-total-memory") - mib("stat-available-memory");
    assert!((900..=1000).contains(&(used - needed)), "{used} {needed}");
}

#[test]
fn a_stopped_vm_leaves_nothing_behind() {
    let node = Node::with([Vm::new(101)]);
    let pid = node.vm(101).pid;
    let places = [
        "run/qemu-server/101.pid".to_owned(),
        "run/qemu-server/101.qmp".to_owned(),
        "sys/fs/cgroup/qemu.slice/101.scope".to_owned(),
        format!("proc/{pid}"),
    ];
    assert!(places.iter().all(|place| node.path(place).exists()));
    node.control(&Command::Stop { vm: 101 });
    assert!(places.iter().all(|place| !node.path(place).exists()));
    assert!(node.running_vm(101).is_none());
    node.control(&Command::Start { vm: 101 });
    assert_eq!(node.vm(101).vcpus, 1);
}

#[test]
fn the_vm_list_counts_each_change_of_a_configuration() {
    let node = Node::with([Vm::new(101), Vm::new(102)]);
    let list = || -> Value { serde_json::from_str(&node.read("etc/pve/.vmlist")).unwrap() };
    let before = list();
    assert_eq!(before["ids"]["101"]["node"], "pve1");
    node.set_conf(101, "lock", Some("backup"));
    eventually("101 has another version", || {
        list()["ids"]["101"]["version"] != before["ids"]["101"]["version"]
    });
    assert_eq!(list()["ids"]["102"], before["ids"]["102"]);
    assert!(node.conf(101).contains("\nlock: backup\n"));
}

#[test]
fn without_quorum_etc_pve_refuses_writes_and_says_so() {
    let in_cluster = |scenario: &mut support::scenario::Scenario| {
        scenario.node.cluster = Some("lab".to_owned());
    };
    let node = Node::shaped(in_cluster, [Vm::new(101)]);
    let members = || -> Value { serde_json::from_str(&node.read("etc/pve/.members")).unwrap() };
    assert_eq!(members()["cluster"]["quorate"], 1);
    node.control(&Command::Quorum { quorate: false });
    assert_eq!(members()["cluster"]["quorate"], 0);
    let mode = |path: &str| {
        use std::os::unix::fs::PermissionsExt;
        node.path(path).metadata().unwrap().permissions().mode() & 0o777
    };
    assert_eq!(mode("etc/pve/local/"), 0o555);
    assert_eq!(mode("etc/pve/local/qemu-server/101.conf"), 0o440);
    node.control(&Command::Quorum { quorate: true });
    assert_eq!(mode("etc/pve/local/"), 0o755);
}

#[test]
fn a_node_its_commands_and_its_guests_act_together() {
    let node = Node::with([Vm::new(101).cpu(4.0)]);
    let run = node.qm(["set", "101", "--vcpus", "3"]).succeeded();
    assert_eq!(run.stdout, "update VM 101: -vcpus 3\n");
    eventually("three vCPUs are busy", || node.vm(101).cpu_used > 2.9);
    node.qm(["set", "101", "--cpulimit", "1.5"]).succeeded();
    eventually("the limit holds", || node.vm(101).cpu_used < 1.6);
    let balloon = ["set", "101", "--shares", "0", "--balloon", "2048"];
    node.qm(balloon).succeeded();
    eventually("the balloon has moved", || node.vm(101).balloon_mib == 2048);
    assert_eq!(node.commands().len(), 3);
    assert_eq!(node.commands()[2][1..], balloon);
}

#[test]
fn a_power_cycle_makes_pending_values_active() {
    let node = Node::with([Vm::new(101).cores(4).vcpus(4)]);
    node.qm(["set", "101", "--cores", "8"]).succeeded();
    assert_eq!(node.vm(101).vcpus_max, 4);
    node.qm(["stop", "101"]).succeeded();
    eventually("the guest is off", || node.running_vm(101).is_none());
    node.qm(["start", "101"]).succeeded();
    eventually("the guest has the new ceiling", || {
        node.running_vm(101).is_some_and(|vm| vm.vcpus_max == 8)
    });
}

#[test]
fn without_quorum_a_command_fails_before_it_touches_qemu() {
    let node = Node::with([Vm::new(101)]);
    node.control(&Command::Writable { writable: false });
    let run = node.qm(["set", "101", "--vcpus", "2"]);
    assert_ne!(run.code, Some(0));
    assert!(run.stderr.contains("Permission denied"), "{}", run.stderr);
    assert_eq!(node.vm(101).vcpus, 1);
}

#[test]
fn a_command_that_cannot_be_carried_out_is_set_aside_with_the_reason() {
    let node = Node::with([Vm::new(101)]);
    let control = "var/lib/pve-sim/control";
    node.write(&format!("{control}/a.json"), r#"{"do": "pause", "vm": 999}"#);
    node.write(&format!("{control}/b.json"), r#"{"do": "dance"}"#);
    for (name, reason) in [("a", "VM 999 not running"), ("b", "unknown variant `dance`")] {
        let rejected = format!("{control}/{name}.rejected");
        eventually("the file is set aside", || node.path(&rejected).exists());
        assert!(node.read(&rejected).contains(reason), "{name}");
    }
    assert!(node.vm(101).executing);
}
