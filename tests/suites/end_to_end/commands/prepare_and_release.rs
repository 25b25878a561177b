//! Tests of `prepare`, which makes a VM ready for the agent, and of `release`, which restores its settings.

use super::*;
use crate::support::scenario::Curve;
use crate::support::{GIVES_BACK, MORE_OF_BOTH, history_says};

#[test]
fn prepare_shows_first_then_sets_and_a_power_cycle_does_the_rest() {
    let vm = Vm::new(101).without_hotplug().without("balloon");
    let node = Node::with([vm.cores(2).memory(2048)]);
    let config = format!("{QUICK}{MORE_OF_BOTH}").replace("16GiB", "16GiB, method: dimm");
    node.write_config(&config.replace("hand_hold: 0s", "hand_hold: 1h"));
    let shown = node.agent(["prepare", "101"]);
    assert_eq!(shown.code, Some(3), "{shown:?}");
    assert!(shown.stdout.contains("Nothing was changed"));
    assert!(!node.conf(101).contains("[PENDING]"));
    let daemon = node.daemon();
    daemon.eventually("the agent decides", |state| state["vms"][0]["vmid"] == 101);
    let done = node.agent(["prepare", "101", "--yes"]);
    assert_eq!(done.code, Some(3), "{done:?}");
    assert!(done.stdout.contains("power cycle"), "{}", done.stdout);
    assert_eq!(node.vm(101).vcpus, 2, "nothing changes while it runs");
    let run = node.agent(["prepare", "101"]);
    assert!(run.stdout.contains("no setting has to be changed"), "{}", run.stdout);
    assert!(run.stdout.contains("Waits for a power cycle"), "{}", run.stdout);
    node.qm(["reboot", "101"]).succeeded();
    node.await_boot(101);
    let vm = node.vm(101);
    assert_eq!((vm.vcpus, vm.vcpus_max, vm.memory_mib), (2, 16, 2048));
    history_says(&node, 101, "prepare by root@pam: set hotplug: ");
    // A value that the agent set on an order is not a manual edit, after which the agent would wait.
    node.set_load(101, |load| load.cpu = Curve::Constant(7.0));
    eventually("the VM gets more at once", || node.vm(101).vcpus >= 7);
    assert!(!daemon.log().contains("vcpus was changed by hand"));
    daemon.stop();
    let again = node.agent(["prepare", "101"]).succeeded();
    assert!(again.stdout.contains("is ready"), "{}", again.stdout);
}

#[test]
fn prepare_uses_the_maximum_of_an_unmanaged_vm_and_reports_a_vm_that_would_not_start() {
    let vm = |id| Vm::new(id).without_hotplug().cores(2).tags("");
    let node = Node::with([vm(101), vm(102)]);
    node.set_conf(102, "cores", Some("32"));
    node.write_config("vms: {101: {cpu: {max: 4}}}\n");
    for (command, words) in
        [("prepare", "2 cores to 4 cores"), ("doctor", "2 of the 4 cores that you allow")]
    {
        let shown = node.agent([command, "101"]).stdout;
        assert!(shown.contains(words), "{shown}");
    }
    let refused = node.agent(["prepare", "102"]);
    assert_eq!(refused.code, Some(3), "{refused:?}");
    assert!(refused.stdout.contains("does not start"), "{refused:?}");
    assert!(!refused.stdout.contains("is ready"), "{refused:?}");
}

#[test]
fn a_vm_whose_next_start_is_in_doubt_is_not_called_ready() {
    let node = Node::with([101, 102].map(|id| Vm::new(id).cores(4).vcpus(2)));
    node.set_conf(101, "args", Some("-cpu host"));
    node.set_conf(102, "numa", None);
    node.write_config("");
    for (vm, words) in [("101", "unknown whether the VM starts"), ("102", "does not start")] {
        for command in ["prepare", "doctor"] {
            let run = node.agent([command, vm]);
            let text = run.stdout.split_whitespace().collect::<Vec<_>>().join(" ");
            assert!(run.code == Some(3) && text.contains(words), "{run:?}");
            assert!(!text.contains("is ready") && !text.contains("no fault found"), "{run:?}");
        }
    }
}

#[test]
fn release_puts_everything_back_and_the_vm_is_left_alone() {
    let node = Node::with([Vm::new(101)
        .cores(8)
        .vcpus(1)
        .cpu(3.5)
        .memory(8192)
        .balloon(1024)
        .uses_memory(3000.0)]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    eventually("the agent scales it", || {
        node.vm(101).vcpus >= 4 && !node.conf(101).contains("balloon: ")
    });
    let run = node.agent(["release", "101"]).succeeded();
    assert!(run.stdout.contains("no longer managed"), "{}", run.stdout);
    let conf = node.conf(101);
    assert!(conf.contains("vcpus: 1\n") && conf.contains("balloon: 1024"), "{conf}");
    assert!(!conf.contains("shares") && !conf.contains("autoscale"), "{conf}");
    assert!(!node.path("etc/pve/vm-autoscale/vms/101.json").exists());
    eventually("its vCPUs are back", || node.vm(101).vcpus == 1);
    daemon.eventually("the guest is not managed", |state| {
        state["vms"].as_array().is_some_and(Vec::is_empty)
    });
    history_says(&node, 101, "no longer managed; settings now: ");
    history_says(&node, 101, "release by root@pam: ");
    daemon.says("release by root@pam: ");
    node.qm(["set", "101", "--tags", "autoscale"]).succeeded();
    eventually("a tag opts in again", || node.vm(101).vcpus >= 4);
}

#[test]
fn a_guest_that_gives_no_vcpu_back_is_released_and_has_its_own_after_a_power_cycle() {
    let windows = Vm::new(101).cores(8).vcpus(2).set("ostype", "win11");
    let windows = windows.guest(|guest| guest.releases_vcpus = false);
    let node = Node::with([windows.cpu(6.5)]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    eventually("the agent gives it more", || node.vm(101).vcpus >= 7);
    let run = node.agent(["release", "101"]);
    assert_eq!(run.code, Some(3), "{run:?}");
    let waits = "vcpus waits for a power cycle";
    assert!(run.stdout.contains(waits), "{run:?}");
    let conf = node.conf(101);
    assert!(!conf.contains("\ntags:"), "{conf}");
    assert!(!node.path("etc/pve/vm-autoscale/vms/101.json").exists());
    daemon.eventually("the guest is not managed", |state| {
        state["vms"].as_array().is_some_and(Vec::is_empty)
    });
    let doctor = node.agent(["doctor", "--all"]).stdout;
    assert!(!doctor.contains("an agent set"), "{doctor}");
    node.qm(["reboot", "101"]).succeeded();
    eventually("the guest has its own vCPUs", || {
        node.running_vm(101).is_some_and(|vm| vm.vcpus == 2)
    });
}

#[test]
fn a_vm_that_the_file_selects_is_released_offline_and_stays_released() {
    // The node is too small for the VM, but the release adds no memory to it.
    let node = Node::shaped(
        |scenario| scenario.node.memory_mib = 6144,
        [Vm::new(101).tags("").memory(8192).without("balloon")],
    );
    node.write_config("select: {vms: [101]}\n");
    let run = node.agent(["release", "--all", "--offline"]);
    assert_eq!(run.code, Some(0), "{run:?}");
    assert!(run.stdout.contains("stay released until"), "{run:?}");
}

#[test]
fn a_prepare_that_fails_leaves_the_configured_options_for_the_release() {
    let node = Node::with([Vm::new(101).cores(4).without("vcpus").cpu(0.2)]);
    node.write_config(&format!("{QUICK}{GIVES_BACK}    cpu: {{max: 8, method: vcpus}}\n"));
    let daemon = node.daemon();
    eventually("the VM shrinks", || daemon.log().contains("vCPUs 4 →"));
    let lock = node.lock_config(101);
    let failed = node.agent(["prepare", "101", "--yes"]);
    assert!(failed.code == Some(1) && failed.stderr.contains("lock"), "{failed:?}");
    drop(lock);
    node.agent(["release", "101"]).succeeded();
    assert!(!node.conf(101).contains("vcpus:"), "{}", node.conf(101));
}
