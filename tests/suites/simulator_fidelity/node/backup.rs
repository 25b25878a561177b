//! The QEMU that `vzdump` starts for a stopped VM.

use super::*;

fn stopped_vm() -> Vm {
    let vm = Vm::new(110).without_hotplug().memory(8192);
    let vm = vm.set("shares", 0).balloon(2048).uses_memory(1000.0);
    vm.guest(|guest| guest.boot_s = 0.0).stopped()
}

#[test]
fn the_backup_of_a_stopped_vm_has_a_qemu_in_prelaunch_as_recorded() {
    let recorded = include_str!("../../../data/recordings/backup/qmp-of-a-stopped-vm.json");
    let recorded: Value = serde_json::from_str(recorded).unwrap();
    let node = Node::with([stopped_vm()]);
    let script = node.snippet("hook", "#!/bin/sh\necho $2 >>$PVE_SIM_ROOT/phases\n");
    node.set_conf(110, "hookscript", Some(&script));
    node.begin_backup(110);
    assert!(node.conf(110).contains("lock: backup\n"));
    assert!(node.read("phases").starts_with("pre-start\n"));
    let vm = node.vm(110);
    let command_line = node.read(&format!("proc/{}/cmdline", vm.pid));
    assert!(command_line.ends_with("\0-S\0"));
    assert_eq!(vm.resident_mib, 40);
    for query in ["query-status", "query-balloon"] {
        assert_eq!(node.monitor(110).get(query, json!({})), recorded[query]);
    }
    let statistics = node.monitor(110).get("qom-get", guest_stats());
    assert_eq!(statistics, recorded["qom-get guest-stats"]);
    node.end_backup(110);
    assert!(node.running_vm(110).is_none());
    assert!(!node.conf(110).contains("lock:"));
}

#[test]
fn in_stop_mode_the_guest_leaves_prelaunch_and_boots_under_the_lock() {
    let node = Node::with([stopped_vm()]);
    node.begin_backup(110);
    node.qm(["resume", "110"]).succeeded();
    eventually("the programs run", || node.vm(110).resident_mib > 1000);
    assert!(node.conf(110).contains("lock: backup\n"));
    node.control(&Command::Pause { vm: 110 });
    let status = node.monitor(110).get("query-status", json!({}));
    assert_eq!(status["status"], "paused");
    node.end_backup(110);
    assert!(node.running_vm(110).is_some());
}
