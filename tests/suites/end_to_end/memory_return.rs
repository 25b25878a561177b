//! A guest below its configured size gets its memory back on bad days, and its configuration file follows later.

use std::fs;

use nix::sys::stat::Mode;
use nix::unistd::mkfifo;

use crate::support;

use support::command::Command;
use support::container::Ct;
use support::scenario::{Curve, OtherSpec, Scenario};
use support::{Daemon, GIVES_BACK, Node, QUICK, Vm, eventually};

const OWN: u64 = 4096;

fn in_cluster(scenario: &mut Scenario) {
    scenario.node.cluster = Some("lab".to_owned());
    (scenario.others).insert("pve2".to_owned(), OtherSpec::default());
}

/// A VM as Proxmox VE creates it.
fn ordinary() -> Vm {
    let vm = Vm::new(101).without_hotplug().without("balloon");
    vm.memory(OWN).uses_memory(300.0)
}

/// A VM of the same size with a ceiling, whose file follows its balloon.
fn prepared() -> Vm {
    ordinary().memory(6144).balloon(OWN).set("shares", 0)
}

/// The option `key` of the active configuration in `text`.
fn option(text: &str, key: &str) -> Option<u64> {
    let mut active = text.lines().take_while(|line| !line.starts_with('['));
    active.find_map(|line| line.strip_prefix(key)?.strip_prefix(": ")?.parse().ok())
}

fn in_file(node: &Node) -> Option<u64> {
    option(&node.conf(101), "balloon")
}

/// A node on which `vm` has at most 1.5 GiB, and its agent, which shrinks no further.
fn reduced(vm: Vm) -> (Node, Daemon) {
    let node = Node::shaped(in_cluster, [vm]);
    let has_ceiling = in_file(&node).is_some();
    node.write_config(&format!(
        "{QUICK}{GIVES_BACK}    memory: {{min: 1536MiB, max: 4GiB, low: 40%}}\n"
    ));
    let daemon = node.daemon();
    eventually("the VM is reduced, with a ceiling also in its file", || {
        node.vm(101).balloon_mib == 1536 && in_file(&node) == has_ceiling.then_some(1536)
    });
    crate::hand::decides(&daemon, 2);
    (node, daemon)
}

/// Raises the need of VM 101 in steps, each of which the guest survives only after the scale-up for the one before.
fn rise(node: &Node) {
    while node.vm(101).balloon_mib < 3300 {
        let has = node.vm(101).balloon_mib;
        node.set_load(101, |load| load.memory_mib = Curve::Constant(has as f64 - 600.0));
        eventually("the VM grows", || node.vm(101).balloon_mib > has + 100);
    }
    assert_eq!(node.vm(101).oom_kills, 0);
}

/// Checks that the file gets the size of the VM, that nothing counts as an edit, and that a release restores `configured`.
fn catches_up(node: &Node, daemon: Daemon, configured: &Vm) {
    eventually("the file has the size", || in_file(node) == Some(node.vm(101).balloon_mib));
    node.agent(["release", "101"]).succeeded();
    assert_eq!(node.conf(101), configured.clone().tags("").config());
    eventually("the VM has its size", || node.vm(101).balloon_mib == OWN);
    let log = daemon.log();
    assert!(!log.contains("by hand") && !log.contains("ran out of memory"), "{log}");
    assert!(daemon.stop().success());
}

#[test]
fn a_vm_gets_its_memory_back_during_a_backup_also_from_a_restarted_agent() {
    // Only the shared data tell the size of a prepared VM from the agent's.
    let (node, daemon) = reduced(prepared());
    node.qm(["set", "101", "--lock", "backup"]).succeeded();
    daemon.crash();
    let daemon = node.daemon();
    rise(&node);
    assert_eq!(in_file(&node), Some(1536));
    assert!(node.vm(101).balloon_mib <= OWN);

    // The next agent knows nothing of the returns of memory.
    daemon.crash();
    node.qm(["unlock", "101"]).succeeded();
    catches_up(&node, node.daemon(), &prepared());
}

#[test]
fn a_vm_gets_its_memory_back_without_quorum_while_its_release_waits() {
    let (node, daemon) = reduced(ordinary());
    node.control(&Command::Quorum { quorate: false });
    daemon.says("no quorum");
    assert_eq!(node.agent(["release", "101"]).code, Some(3));
    rise(&node);
    assert_eq!(in_file(&node), None);
    node.control(&Command::Quorum { quorate: true });
    eventually("the release ends", || node.conf(101) == ordinary().tags("").config());
    eventually("the VM has its size", || node.vm(101).balloon_mib == OWN);
}

#[test]
fn a_vm_gets_its_memory_back_while_high_availability_is_frozen() {
    let (node, daemon) = reduced(prepared());
    let ha = |state: &str| {
        let status =
            format!(r#"{{"service_status":{{"vm:101":{{"state":"{state}","node":"pve1"}}}}}}"#);
        node.write("etc/pve/ha/manager_status", &status);
    };
    ha("freeze");
    node.write("etc/pve/ha/resources.cfg", "vm: 101\n");
    rise(&node);
    assert_eq!(in_file(&node), Some(1536));
    ha("started");
    catches_up(&node, daemon, &prepared());
}

#[test]
fn a_vm_gets_its_memory_back_while_etc_pve_hangs() {
    let (node, daemon) = reduced(prepared());
    // Each round of the cluster and each return of memory opens this file, which blocks for a pipe.
    let pause = node.path("etc/pve/vm-autoscale/pause");
    fs::create_dir_all(node.path("etc/pve/ha")).unwrap();
    for pipe in [pause, node.path("etc/pve/ha/resources.cfg")] {
        mkfifo(&pipe, Mode::S_IRWXU).unwrap();
    }
    daemon.eventually("/etc/pve is silent", |state| state["quorate"]["value"].is_null());
    rise(&node);
    assert_eq!(in_file(&node), Some(1536));
    daemon.crash();
}

#[test]
fn a_slow_qm_neither_delays_returning_memory_nor_takes_it_back() {
    let (node, daemon) = reduced(prepared());
    node.faults("- {command: qm, args: set 101, do: hang}\n");
    node.agent(["hint", "101", "--memory", "2GiB"]).succeeded();
    eventually("the command for the file runs", || !node.fired().is_empty());
    let first = node.commands().pop().unwrap();
    node.agent(["hint", "101", "--memory", "3GiB"]).succeeded();
    // The first command would set the size of the first return of memory, so it has ended, and a later one has started.
    let size = |command: &[String]| command[4].parse::<u64>().unwrap();
    eventually("the next command runs", || size(&node.commands().pop().unwrap()) > size(&first));
    assert!(node.vm(101).balloon_mib >= 3072);
    node.faults("");
    daemon.kill_commands();
    node.agent(["hint", "101", "--memory", "3584MiB"]).succeeded();
    catches_up(&node, daemon, &prepared());
}

#[test]
fn a_late_update_of_the_file_does_not_undo_a_newer_shrink() {
    let (node, daemon) = reduced(prepared());
    node.faults("- {command: qm, args: set 101, times: 1, do: delay, seconds: 12}\n");
    node.agent(["hint", "101", "--memory", "3GiB"]).succeeded();
    eventually("the command for the file runs", || !node.fired().is_empty());
    node.agent(["hint", "101", "--withdraw"]).succeeded();
    eventually("the VM is reduced again", || {
        node.vm(101).balloon_target_mib == 1536 && in_file(&node) == Some(1536)
    });
    assert!(!daemon.log().contains("by hand"), "{}", daemon.log());
}

#[test]
fn a_container_gets_its_memory_back_during_a_backup() {
    let node = Node::with_containers([Ct::new(200).set("memory", 1024).uses(0.1, 100.0)]);
    node.write_config(&format!("{QUICK}{GIVES_BACK}    memory: {{min: 832MiB}}\n"));
    let daemon = node.daemon();
    daemon.says("→ 832 MiB");
    node.pct(["set", "200", "--lock", "backup"]).succeeded();
    node.load_ct(200, |load| load.memory_mib = Curve::Constant(800.0));
    let limit = || node.ct(200).memory_mib as u64;
    eventually("the container grows", || limit() > 880);
    assert_eq!(option(&node.ct_conf(200), "memory"), Some(832));
    node.pct(["unlock", "200"]).succeeded();
    eventually("the file has the size", || option(&node.ct_conf(200), "memory") == Some(limit()));
    assert!(!daemon.log().contains("by hand"), "{}", daemon.log());
}

#[test]
fn a_pause_names_the_guests_below_their_size_and_returns_memory_to_one_that_runs_out() {
    let (node, _daemon) = reduced(ordinary());
    let paused = node.agent(["pause"]).succeeded().stdout;
    assert!(paused.contains("VM 101 (vm101) has 1.5 GiB of its 4 GiB"), "{paused}");
    assert!(paused.contains("gets its configured size back"), "{paused}");
    rise(&node);
    assert_eq!(in_file(&node), None);
}

#[test]
fn the_configuration_is_checked_after_an_edit_and_not_before_a_scale_up() {
    let node =
        Node::with([Vm::new(101).balloon(OWN), Vm::new(102).without_hotplug().without("balloon")]);
    node.write_config(QUICK);
    let _daemon = node.daemon();
    let commands = || Vec::from_iter(node.commands().iter().map(|it| it[1..3].join(" ")));
    eventually("the first check", || commands() == ["config 101"]);
    node.set_conf(101, "onboot", Some("1"));
    eventually("the check of the edit", || commands() == ["config 101"; 2]);
    node.set_load(101, |load| load.cpu = Curve::Constant(3.0));
    eventually("the VM grows", || node.vm(101).vcpus > 1);
    assert_eq!(commands()[2], "set 101");
}
