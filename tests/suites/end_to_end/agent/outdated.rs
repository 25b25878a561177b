//! The agent drops a change whose decision is no longer valid when its command can start.

use nix::sys::signal::Signal;

use super::support::{Daemon, GIVES_BACK, Node, QUICK, Vm};
use super::waits_for_nothing::busy;

/// Waits until a change of CPU has begun. A call of `qm config` does not show that: the agent also makes one in advance.
fn await_change(daemon: &Daemon) {
    daemon.eventually("the change has begun", |state| {
        state["vms"][0]["cpu"]["reason"]["code"] == "in_progress"
    });
}

#[test]
fn a_vm_that_opts_out_between_the_decision_and_the_command_is_not_changed() {
    let node = Node::with([busy(101).balloon(4096)]);
    node.write_config(QUICK);
    node.faults("- {command: qm, args: config 101, do: delay, seconds: 5}\n");
    let daemon = node.daemon_with(["--verbose"]);
    await_change(&daemon);
    node.set_conf(101, "tags", None);

    daemon.says("skipped: the guest's tags were changed after the decision");
    assert_eq!(node.vm(101).vcpus, 1);
    assert!(!node.path("etc/pve/vm-autoscale/vms/101.json").exists());
}

#[test]
fn a_shrink_is_dropped_if_the_checks_before_it_take_longer_than_ten_seconds() {
    let node = Node::with([Vm::new(101).cores(4).vcpus(4).cpu(0.1).without("balloon")]);
    // A change of the balloon would also keep the CPU "in progress".
    node.write_config(&format!("{QUICK}{GIVES_BACK}    memory: {{method: off}}\n"));
    node.faults("- {command: qm, args: config 101, do: delay, seconds: 11}\n");
    let daemon = node.daemon_with(["--verbose"]);
    await_change(&daemon);
    node.set_load(101, |load| load.cpu = 4.0.into());

    daemon.says("skipped: the change was decided more than 10 s ago");
    let sets_vcpus = |argv: &Vec<String>| argv.iter().any(|word| word == "--vcpus");
    assert!(!node.commands().iter().any(sets_vcpus));
}

#[test]
fn a_vm_that_is_excluded_between_the_decision_and_the_command_is_not_changed() {
    let node = Node::with([busy(101).balloon(4096)]);
    node.write_config(QUICK);
    node.faults("- {command: qm, args: config 101, do: delay, seconds: 5}\n");
    let daemon = node.daemon_with(["--verbose"]);
    await_change(&daemon);
    node.write_config(&format!("{QUICK}select: {{exclude: [101]}}\n"));
    daemon.signal(Signal::SIGHUP);

    daemon.says("skipped: the settings of the agent were changed after the decision");
    assert_eq!(node.vm(101).vcpus, 1);
}

#[test]
fn a_decision_follows_a_change_whatever_the_check_interval_is() {
    let node = Node::with([Vm::new(101).cores(8).vcpus(1).cpu(0.2)]);
    node.write_config("check_interval: 1h\nprofiles: {default: {cpu: {min: 2}}}\n");
    let daemon = node.daemon();
    daemon.says("vCPUs 1 → 2");
    daemon.eventually("the agent has judged the new size", |state| {
        state["vms"][0]["cpu"]["reason"]["code"] == "fits"
    });
}
