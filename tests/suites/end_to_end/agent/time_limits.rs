//! Commands and the start of the agent end with the reason if a file hangs.

use std::fs;
use std::os::unix::fs::FileTypeExt;
use std::thread;

use super::code;
use super::support::command::Command;
use super::support::{Node, QUICK, Vm, eventually};
use super::waits_for_nothing::{busy, hang, hang_process};

#[test]
fn commands_end_if_etc_pve_begins_to_hang_while_they_work() {
    let interrupted = |words: &str, file: &str| {
        let node = Node::with([busy(101)]);
        node.write_config(QUICK);
        let file = node.path(file);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        hang(&file);
        node.control(&Command::LeaveAlone { files: vec!["etc/pve/.members".into()] });
        let members = node.path("etc/pve/.members");
        let silent_writer = thread::spawn(move || {
            // This returns when the command has opened the file, after its first check of /etc/pve.
            let pipe = fs::File::options().write(true).open(&file).unwrap();
            hang(&members);
            pipe
        });
        let run = node.agent(words.split(' '));
        assert_eq!(run.code, Some(1), "{words}: {run:?}");
        assert!(run.stderr.contains("has not answered for 15 s"), "{run:?}");
        silent_writer.join().unwrap();
    };
    thread::scope(|scope| {
        let settings = "etc/pve/vm-autoscale/config.yaml";
        for (words, file) in [
            ("doctor", settings),
            ("check-config", settings),
            ("notify-test", settings),
            ("prepare 101", settings),
            ("release --all", settings),
            ("release 101 --offline", settings),
            ("status --cluster", "etc/pve/vm-autoscale/nodes/pve1.json"),
        ] {
            scope.spawn(move || interrupted(words, file));
        }
    });
}

#[test]
fn commands_end_and_name_the_file_if_only_one_file_of_etc_pve_hangs() {
    let ends = |words: &str, file: &str| {
        let node = Node::with([busy(101)]);
        node.write_config(QUICK);
        node.control(&Command::LeaveAlone { files: vec![file.into()] });
        fs::create_dir_all(node.path(file).parent().unwrap()).unwrap();
        hang(&node.path(file));
        let run = node.agent(words.split(' '));
        assert_eq!(run.code, Some(1), "{words}: {run:?}");
        let why = format!("{file} has not answered for 15 s");
        assert!(run.stderr.contains(&why), "{words}: {run:?}");
    };
    thread::scope(|scope| {
        let settings = "etc/pve/vm-autoscale/config.yaml";
        for (words, file) in [
            ("doctor", "etc/pve/datacenter.cfg"),
            ("check-config", settings),
            ("notify-test", settings),
            ("doctor", "etc/pve/nodes/pve1/qemu-server/101.conf"),
            ("release --all", "etc/pve/.vmlist"),
            ("status --cluster", "etc/pve/vm-autoscale/nodes/pve1.json"),
        ] {
            scope.spawn(move || ends(words, file));
        }
    });
}

#[test]
fn a_start_ends_with_the_reason_and_replaces_nothing_if_the_disk_hangs() {
    let ends = |file: &str| {
        let node = Node::with([busy(101)]);
        let channel = "notify: {channels: {hook: {type: webhook, url: 'http://127.0.0.1:9/'}}}";
        node.write_config(&format!("{QUICK}{channel}\n"));
        fs::create_dir_all(node.path(file).parent().unwrap()).unwrap();
        hang(&node.path(file));
        let run = node.agent(["run"]);
        assert_eq!(run.code, Some(1), "{file}: {run:?}");
        assert!(run.stderr.contains("within 30 s"), "{file}: {run:?}");
        assert!(node.path(file).metadata().unwrap().file_type().is_fifo());
    };
    thread::scope(|scope| {
        for file in [
            "var/lib/vm-autoscale/memory.json",
            "var/lib/vm-autoscale/memory.log",
            "var/lib/vm-autoscale/history.jsonl",
            "var/lib/vm-autoscale/releases/101.json",
            "var/lib/vm-autoscale/spool/hook.jsonl",
        ] {
            scope.spawn(move || ends(file));
        }
    });
}

#[test]
fn a_release_of_all_vms_ends_although_the_process_of_another_vm_hangs() {
    let reduced = |id| {
        let vm = Vm::new(id).without_hotplug().without("balloon");
        vm.uses_memory(200.0)
    };
    let node = Node::with([reduced(101), Vm::new(102).without("tags"), reduced(103)]);
    node.write_config(&format!("{QUICK}    memory: {{max: 75%}}\n"));
    let daemon = node.daemon();
    for vm in [101, 103] {
        eventually("the VM is reduced", || {
            node.vm(vm).balloon_mib == 3072 && code(&daemon, vm, "memory") != "in_progress"
        });
    }
    daemon.stop();
    hang_process(&node, 102);
    let run = node.agent(["release", "101", "--offline"]);
    let why = "it is unknown whether the node has the memory";
    assert!(run.code == Some(1) && run.stderr.contains(why), "{run:?}");
    node.agent(["release", "101", "--offline", "--force"]);

    // The daemon counts a VM that does not answer with all its memory.
    let daemon = node.daemon();
    crate::hand::decides(&daemon, 2);
    node.agent(["release", "--all"]).succeeded();
    eventually("the VMs have their sizes", || {
        [101, 103].map(|vm| node.vm(vm).balloon_target_mib) == [4096; 2]
    });
}

#[test]
fn doctor_ends_although_the_processes_of_vms_hang() {
    let node = Node::with([Vm::new(101), Vm::new(102).without("tags")]);
    node.write_config(QUICK);
    hang_process(&node, 101);
    hang_process(&node, 102);
    let run = node.agent(["doctor"]);
    for finding in ["whether another autoscaler runs", "the files of guest 101"] {
        assert!(run.stdout.contains(finding), "{run:?}");
    }
}

#[test]
fn explain_ends_although_the_configuration_of_its_vm_hangs() {
    let node = Node::with([Vm::new(101), Vm::new(102).without("tags")]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    eventually("the agent watches", || !code(&daemon, 101, "cpu").is_empty());
    let file = "etc/pve/nodes/pve1/qemu-server/102.conf";
    node.control(&Command::LeaveAlone { files: vec![file.into()] });
    hang(&node.path(file));
    let run = node.agent(["explain", "102"]);
    assert!(run.code.is_some(), "{run:?}");
}
