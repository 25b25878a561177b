//! Tests of a node that lacks the memory for the configured sizes: its release, its swap and its OOM killer.

use std::time::{Duration, Instant};

use crate::support::command::Command;
use crate::support::{Daemon, Node, Run, Vm, eventually};

const VMS: [u32; 4] = [101, 102, 103, 104];
const OWN: u64 = 4096;
const REDUCED: u64 = 2048;

/// A node whose agent has reduced four VMs to half their size. It has capacity for the other half of one.
fn overcommitted() -> (Node, Daemon) {
    let vm = |id| {
        let plain = Vm::new(id).set("hotplug", "cpu").without("balloon");
        plain.memory(OWN).uses_memory(300.0)
    };
    let node = Node::shaped(
        |it| {
            it.node.memory_mib = 15 * 1024;
        },
        VMS.map(vm),
    );
    node.write_config(
        "check_interval: 1s
host: {reserve_memory: 2GiB}
profiles:
  default: {shrink: always, watch_first: 0s, cooldown: {up: 1s, down: 1s}, memory: {max: 2GiB}}
",
    );
    let daemon = node.daemon();
    eventually("the VMs are reduced", || sizes(&node) == [REDUCED; 4]);
    for vm in VMS {
        crate::hand::applied(&daemon, vm, "memory");
    }
    // A VM counts with all its memory from a change until its monitor has answered again.
    daemon.eventually("the agent has read the new sizes", |state| {
        state["host"]["room"]["can_start"].as_u64() >= Some(OWN - REDUCED)
    });
    (node, daemon)
}

fn sizes(node: &Node) -> Vec<u64> {
    let vms = node.truth_now().vms;
    vms.values().map(|vm| vm.balloon_target_mib).collect()
}

#[track_caller]
fn says(run: &Run, text: &str) {
    let words = Vec::from_iter(run.stderr.split_whitespace()).join(" ");
    assert!(run.code == Some(3) && words.contains(text), "{run:?}");
}

#[test]
fn a_release_gives_back_what_fits_and_the_rest_is_served_until_there_is_capacity() {
    let (node, daemon) = overcommitted();
    let run = node.agent(["release", "--all"]);
    // The releases run at the same time, and only one of them gets the memory.
    let (restored, waiting): (Vec<u32>, Vec<u32>) =
        VMS.iter().partition(|vm| node.vm(**vm).balloon_target_mib == OWN);
    let ([restored], [first, second, third]) = (&restored[..], &waiting[..]) else {
        panic!("{:?}: {run:?}", sizes(&node));
    };
    assert!(waiting.iter().all(|vm| node.vm(*vm).balloon_target_mib == REDUCED));
    let last_line = format!("Not released yet: {first}, {second}, {third}\n");
    assert!(run.stdout.ends_with(&last_line), "{run:?}");
    says(&run, " are not released yet: the node lacks ");
    says(&run, "Stop or migrate VM ");

    node.set_load(*first, |load| load.cpu = 2.5.into());
    eventually("a VM that waits still grows", || node.vm(*first).vcpus > 1);
    node.set_load(*first, |load| load.cpu = 0.1.into());
    let managed = node.agent(["manage", &first.to_string()]);
    assert!(managed.stderr.contains("is being released"), "{managed:?}");

    node.qm(["stop", &restored.to_string()]).succeeded();
    daemon.eventually("two more VMs fit", |state| {
        state["releases"].as_array().is_some_and(|all| all.len() == 1)
    });
    let mut now = sizes(&node);
    now.sort();
    assert_eq!(now, [REDUCED, OWN, OWN]);

    node.agent(["release", "--all", "--force"]).succeeded();
    assert_eq!(sizes(&node), [OWN; 3]);
}

#[test]
fn a_waiting_release_leaves_the_memory_of_a_vm_that_has_just_stopped() {
    let (node, _daemon) = overcommitted();
    node.agent(["release", "101"]).succeeded();
    says(&node.agent(["release", "102"]), "the node lacks ");
    let stopped = Instant::now();
    node.qm(["stop", "101"]).succeeded();
    eventually("the release ends", || !node.conf(102).contains("autoscale"));
    assert!(stopped.elapsed() >= Duration::from_secs(30));
}

#[test]
fn a_release_leaves_the_capacity_that_was_made_for_a_start() {
    let (node, _daemon) = overcommitted();
    node.agent(["make-room", "2GiB"]).succeeded();
    says(&node.agent(["release", "101"]), "`make-room` has reserved");
    assert!(sizes(&node).iter().all(|size| *size < OWN));
}

#[test]
fn a_release_leaves_the_memory_of_a_vm_that_is_migrating_in() {
    let (node, daemon) = overcommitted();
    let arriving = Vm::new(120).tags("").without("balloon").memory(OWN / 2);
    node.place_on("pve2", arriving.uses_memory(1500.0));
    node.control(&Command::Incoming { vm: 120, mib_per_s: 1.0, balloon_mib: None, last_vcpu: 0 });
    eventually("the migration has begun", || {
        node.path("sys/fs/cgroup/qemu.slice/120.scope").exists()
    });
    let waits = "VM 101 is not released yet: the node lacks ";
    says(&node.agent(["release", "101"]), waits);
    daemon.stop();
    says(&node.agent(["release", "101", "--offline"]), waits);
    assert!(node.vm(101).balloon_target_mib < OWN);
}

#[test]
fn a_release_without_the_agent_leaves_the_rest_to_the_next_agent() {
    let (node, daemon) = overcommitted();
    daemon.stop();
    let run = node.agent(["release", "--all", "--offline"]);
    says(&run, "Without the agent, nothing gives them more memory");
    assert_eq!(sizes(&node), [OWN, REDUCED, REDUCED, REDUCED]);
    says(&node.agent(["release", "102"]), "VM 102 is not released yet");

    node.agent(["release", "102", "--force"]).succeeded();
    node.qm(["stop", "101"]).succeeded();
    node.qm(["stop", "103"]).succeeded();
    let _daemon = node.daemon();
    eventually("the agent finishes the releases", || {
        VMS.iter().all(|vm| !node.conf(*vm).contains("autoscale"))
    });
    assert_eq!(sizes(&node), [OWN; 2]);
}

#[test]
fn releases_that_another_node_requests_at_once_do_not_count_on_the_same_capacity() {
    let (node, daemon) = overcommitted();
    let request = |vm: u32, more: &str| {
        let text = format!(r#"{{"by": "root@pam", "since": "2027-01-01T00:00:00Z"{more}}}"#);
        node.write(&format!("etc/pve/vm-autoscale/releases/{vm}.json"), &text);
    };
    VMS.into_iter().for_each(|vm| request(vm, ""));
    daemon.eventually("three releases wait", |state| {
        let lacks = |it: &serde_json::Value| it["why"].to_string().contains("the node lacks");
        let open = state["releases"].as_array();
        open.is_some_and(|all| all.len() == 3 && all.iter().all(lacks))
    });
    assert_eq!(sizes(&node).iter().sum::<u64>(), OWN + 3 * REDUCED);
    VMS.into_iter().for_each(|vm| request(vm, r#", "force": true"#));
    eventually("all have their size", || sizes(&node) == [OWN; 4]);
}

#[test]
fn doctor_warns_only_beyond_the_safe_limit() {
    let (node, _daemon) = overcommitted();
    let warns = || {
        let text = node.agent(["doctor"]).stdout;
        Vec::from_iter(text.split_whitespace()).join(" ").contains("Stop, migrate or shrink VMs by")
    };
    assert!(warns());
    node.qm(["stop", "104"]).succeeded();
    node.qm(["stop", "103"]).succeeded();
    eventually("the other VMs fit", || !warns());
}

#[test]
fn a_vm_that_the_node_killed_is_an_error_with_its_name_also_if_it_is_not_managed() {
    let node = Node::with([Vm::new(101), Vm::new(102).name("payroll").tags(""), Vm::new(103)]);
    node.write_config("check_interval: 1s\n");
    let daemon = node.daemon();
    crate::hand::decides(&daemon, 2);
    node.control(&Command::Stop { vm: 103 });
    crate::hand::decides(&daemon, 4);
    assert!(!daemon.log().contains("OOM"), "a stop is no kill");

    node.write("sys/fs/cgroup/qemu.slice/memory.events", "oom 0\noom_kill 1\n");
    node.control(&Command::Stop { vm: 102 });
    daemon.says("VM 102 (payroll): the node ran out of memory");
    let log = daemon.log();
    let is_error = |line: &str| line.contains("ERROR") && line.contains("QEMU of payroll");
    assert!(log.lines().any(is_error) && !log.contains("VM 103 (vm103): the node"), "{log}");
    eventually("status names the VM", || {
        let status = node.agent(["status"]);
        status.code == Some(3) && status.stdout.contains("payroll")
    });
}
