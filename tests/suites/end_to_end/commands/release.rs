//! The release of many guests, and of guests that `select.vms` has.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

use crate::support::{Daemon, Node, QUICK, Vm, eventually};

fn manages(daemon: &Daemon, guests: &[u64]) {
    daemon.eventually("the agent manages these guests", |state| {
        let vms = state["vms"].as_array();
        vms.is_some_and(|vms| vms.iter().map(|vm| &vm["vmid"]).eq(guests))
    });
}

#[test]
fn guests_of_the_configuration_stay_released_after_a_restart_until_manage() {
    let busy = Vm::new(101).without("tags").cores(8).vcpus(1).cpu(2.5);
    let node = Node::with([busy, Vm::new(102).without("tags"), Vm::new(103)]);
    node.write_config(&format!(
        "{QUICK}    memory: {{method: off}}\nselect: {{vms: [101, 102-199]}}\n"
    ));
    let untouched = node.conf(102);
    let daemon = node.daemon();
    crate::hand::applied(&daemon, 101, "cpu");
    assert_eq!(
        node.agent(["release", "--all"]).succeeded().stdout,
        "VM 101 is no longer managed.
  ran: qm set 101 --vcpus 1
VM 102 is no longer managed.
VM 103 is no longer managed.
  ran: qm set 103 --delete tags

3 guests released.
The guests of select.vms stay released until `vm-autoscale manage`.
"
    );
    manages(&daemon, &[]);
    daemon.crash();

    let daemon = node.daemon();
    // The state file is at first that of the killed agent.
    daemon.eventually("the agent has started", |state| state["agent"]["pid"] == daemon.pid());
    manages(&daemon, &[]);
    node.agent(["manage", "102"]).succeeded();
    node.qm(["set", "103", "--tags", "autoscale"]).succeeded();
    manages(&daemon, &[102, 103]);
    assert_eq!((node.vm(101).vcpus, node.conf(102)), (1, untouched));
    daemon.stop();

    node.agent(["release", "--all", "--offline"]).succeeded();
    let daemon = node.daemon();
    daemon.eventually("the agent has started", |state| state["agent"]["pid"] == daemon.pid());
    manages(&daemon, &[]);
    node.agent(["manage", "101"]).succeeded();
    manages(&daemon, &[101]);
    eventually("the VM grows again", || node.vm(101).vcpus > 1);
}

#[test]
fn a_release_of_many_guests_goes_on_after_a_failure_and_sums_up() {
    let node = Node::with([
        Vm::new(101),
        Vm::new(102),
        Vm::new(103).without("tags"),
        Vm::new(201).name("web"),
        Vm::new(202),
    ]);
    node.write_config(QUICK);
    node.set_conf(101, "lock", Some("backup"));
    let daemon = node.daemon();
    manages(&daemon, &[101, 102, 201, 202]);
    let run = node.agent(["release", "101-199", "web", "999"]);
    assert_eq!(run.code, Some(1), "{run:?}");
    let summary =
        "2 guests released, 1 not managed, 1 not found on this node.\nNot released yet: 101\n";
    assert!(run.stdout.ends_with(summary), "{run:?}");
    manages(&daemon, &[101, 202]);

    let run = node.agent(["release", "--all", "--cancel"]).succeeded();
    assert!(run.stdout.ends_with("1 release cancelled.\n"), "{run:?}");
    daemon.stop();

    let run = node.agent(["release", "--all", "--offline"]);
    assert_eq!(run.code, Some(1), "{run:?}");
    assert!(run.stderr.contains("VM 101 is not released: "), "{run:?}");
    assert!(run.stdout.ends_with("1 guest released.\nFailed: 101\n"), "{run:?}");
}

#[test]
fn on_an_ordinary_node_an_impossible_hint_is_refused_and_the_emergency_stop_ends_all_management() {
    let node = Node::fleet();
    node.write_config("select: {vms: [101-299]}\n");
    node.agent(["pause"]).succeeded();
    let daemon = node.daemon();
    daemon.eventually("the agent knows the size of VM 117", |state| {
        let mut vms = state["vms"].as_array().into_iter().flatten();
        vms.any(|vm| vm["vmid"] == 117 && vm["cpu"]["allocation"] == 2.0)
    });
    let run = node.agent(["hint", "117", "--cpu", "64"]);
    assert_eq!(run.code, Some(1), "{run:?}");
    assert!(run.stderr.contains("has 2 cores and cannot grow to 64 cores"), "{run:?}");
    node.agent(["hint", "117", "--cpu", "2"]).succeeded();
    let unlimited = node.agent(["hint", "200", "--cpu", "640"]);
    assert!(unlimited.stderr.contains("at most 32 cores"), "{unlimited:?}");

    let screen = node.agent(["release", "--all"]).succeeded().stdout;
    assert!(screen.contains("\n19 guests released.\n"), "{screen}");
    assert!(screen.lines().all(|line| line.len() <= 80), "{screen}");
    manages(&daemon, &[]);
}

#[test]
fn the_pause_of_an_interrupted_emergency_stop_ends_by_itself() {
    let node = Node::with([Vm::new(101).cores(8).cpu(0.1)]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    manages(&daemon, &[101]);
    let reason = "`vm-autoscale release --all` is running";
    node.agent(["pause", "--reason", reason]).succeeded();
    daemon.says("was interrupted, so its pause has ended");
    node.set_load(101, |load| load.cpu = 2.5.into());
    eventually("the VM grows", || node.vm(101).vcpus > 1);
}

#[test]
fn the_emergency_stop_works_while_the_data_directory_takes_no_file() {
    let node = Node::with([101, 102].map(|id| Vm::new(id).cores(8).cpu(2.5)));
    node.write_config(QUICK);
    let daemon = node.daemon();
    for vm in [101, 102] {
        crate::hand::applied(&daemon, vm, "cpu");
    }
    let data = node.path("var/lib/vm-autoscale");
    fs::set_permissions(&data, Permissions::from_mode(0o500)).unwrap();

    let paused = node.agent(["pause"]).succeeded();
    assert!(paused.stderr.contains("ends with a reboot"), "{paused:?}");
    node.agent(["release", "101"]).succeeded();
    assert_eq!(node.vm(101).vcpus, 1);
    node.set_conf(102, "lock", Some("backup"));
    assert_eq!(node.agent(["release", "102"]).code, Some(3));

    daemon.crash();
    node.set_conf(102, "lock", None);
    let daemon = node.daemon();
    daemon.eventually("the pause outlasts the agent", |state| {
        state["agent"]["pid"] == daemon.pid() && state["pause"].is_object()
    });
    eventually("so does the release", || node.vm(102).vcpus == 1);
    node.agent(["resume"]).succeeded();
    daemon.eventually("the pause has ended", |state| state["pause"].is_null());
    fs::set_permissions(&data, Permissions::from_mode(0o700)).unwrap();
}

#[test]
fn a_guest_of_a_group_keeps_its_cpu_limit_until_manage_names_it() {
    let capped = |id| Vm::new(id).without("tags").vcpus(4).set("cpulimit", 1).cpu(3.0);
    let node = Node::with([capped(101), capped(102)]);
    node.write_config(&format!("{QUICK}select: {{vms: [100-101]}}\n"));
    let daemon = node.daemon();
    manages(&daemon, &[101]);
    node.agent(["manage", "--all"]).succeeded();
    manages(&daemon, &[101, 102]);
    crate::hand::decides(&daemon, 8);
    assert_eq!([101, 102].map(|vm| node.vm(vm).cpu_limit), [Some(1.0); 2]);

    for vm in [101, 102] {
        node.agent(["manage", &vm.to_string()]).succeeded();
        eventually("the VM grows", || node.vm(vm).cpu_limit != Some(1.0));
    }
}
