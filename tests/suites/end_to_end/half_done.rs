//! Tests of `qm set` and `pct set` that fail after they had all or a part of their effect.

use crate::containers::{guest_state, memory};
use crate::support::container::Ct;
use crate::support::{Daemon, GIVES_BACK, Node, QUICK, Vm, eventually};

/// Each `pct set` writes the configuration and then fails (API2/LXC/Config.pm: update_vm).
const DEVICE_MISSING: &str = "- {command: pct, args: set, at: end, do: fail, code: 2, text: 'Device /dev/ttyUSB0 does not exist'}\n";

/// The outcome of the first change of a resource.
pub(crate) fn first_outcome(daemon: &Daemon, guest: u32, resource: &str) -> serde_json::Value {
    let mut outcome = serde_json::Value::Null;
    eventually("a change has ended", || {
        outcome = guest_state(daemon, guest)[resource]["outcome"].take();
        outcome.is_string()
    });
    outcome
}

/// Runs the agent with the `limits` of one resource until it has changed that resource.
pub(crate) fn scale(node: &Node, guest: u32, resource: &str, limits: &str) {
    node.write_config(&format!("{QUICK}{GIVES_BACK}    {resource}: {limits}\n"));
    let daemon = node.daemon();
    assert_eq!(first_outcome(&daemon, guest, resource), "applied", "{}", daemon.log());
    daemon.stop();
}

#[test]
fn a_container_whose_device_is_missing_is_managed_scaled_and_released() {
    let node = Node::with_containers([Ct::new(200).without("tags").uses(0.2, 300.0)]);
    node.faults(DEVICE_MISSING);
    node.write_config(&memory("{min: 2304MiB, max: 4GiB}"));
    let daemon = node.daemon();
    daemon.eventually("the agent runs", |_| true);
    node.agent(["manage", "200"]).succeeded();
    assert_eq!(first_outcome(&daemon, 200, "memory"), "applied");
    daemon.says("Device /dev/ttyUSB0 does not exist");
    daemon.stop();
    node.agent(["release", "200", "--offline"]).succeeded();
    assert!(node.ct_conf(200).contains("memory: 2048\n"));
    eventually("the kernel has the configured limit", || node.ct(200).memory_mib == 2048.0);
}

#[test]
fn a_change_is_repeated_if_qemu_was_busy_after_qm_wrote_the_configuration() {
    let node = Node::with([Vm::new(101).cores(2).vcpus(1).cpu(2.0)]);
    node.faults(
        "- {command: qm, args: set 101 --vcpus, times: 1, at: pending_written, do: fail, code: 255, \
         text: \"VM 101 qmp command 'query-machines' failed - got timeout\"}\n",
    );
    node.write_config(QUICK);
    let daemon = node.daemon();
    assert_eq!(first_outcome(&daemon, 101, "cpu"), "applied", "{}", daemon.log());
    daemon.stop();
    assert!(!node.conf(101).contains("[PENDING]"), "{}", node.conf(101));
}

#[test]
fn a_release_plugs_the_vcpus_that_the_guest_gave_up_after_qm_had_ended() {
    let node = Node::with([Vm::new(101).cores(4).vcpus(4).cpu(0.1)]);
    scale(&node, 101, "cpu", "{min: 3}");
    node.set_conf(101, "vcpus", Some("4"));
    node.agent(["release", "101", "--offline"]).succeeded();
    assert_eq!(node.truth_now().vms[&101].vcpus, 4);
}

#[test]
fn a_release_removes_a_cpu_limit_that_only_the_kernel_has() {
    let node = Node::with([Vm::new(101).cores(4).vcpus(4).cpu(0.1)]);
    scale(&node, 101, "cpu", "{min: 1, method: cpulimit}");
    node.set_conf(101, "cpulimit", None);
    node.agent(["release", "101", "--offline"]).succeeded();
    assert_eq!(node.truth_now().vms[&101].cpu_limit, None);
}

#[test]
fn a_release_keeps_a_cpu_limit_in_the_kernel_that_the_agent_never_set() {
    let node = Node::with([Vm::new(101).cores(4).vcpus(4).cpu(0.1)]);
    scale(&node, 101, "cpu", "{min: 1, method: cpulimit}");
    // The same state results from `systemctl set-property 101.scope CPUQuota=50%`.
    node.qm(["set", "101", "--cpulimit", "0.5"]).succeeded();
    node.set_conf(101, "cpulimit", None);
    node.agent(["release", "101", "--offline"]).succeeded();
    assert_eq!(node.truth_now().vms[&101].cpu_limit, Some(0.5));
    assert!(!node.conf(101).contains("\ncpulimit: "));
}

#[test]
fn a_release_restores_the_cpu_limit_of_a_container_whose_configuration_was_not_written() {
    let node =
        Node::with_containers([Ct::new(200).set("cores", 4).set("cpulimit", 2).uses(3.5, 1000.0)]);
    let unchanged = node.ct_conf(200);
    scale(&node, 200, "cpu", "{max: 3}");
    node.write("etc/pve/nodes/pve1/lxc/200.conf", &unchanged);
    node.agent(["release", "200", "--offline"]).succeeded();
    assert_eq!(node.truth_now().containers[&200].cpu_limit, Some(2.0));
}

#[test]
fn a_release_warns_of_a_dimm_that_the_guest_gave_up_after_qm_had_ended() {
    let node = Node::with([Vm::new(101).memory(4096).balloon(4096).uses_memory(300.0)]);
    scale(&node, 101, "memory", "{min: 3584MiB, method: dimm, unplug: true}");
    node.set_conf(101, "memory", Some("4096"));
    let run = node.agent(["release", "101", "--offline"]);
    assert_eq!(run.code, Some(3), "{run:?}");
    assert!(run.stdout.contains("the VM has 3.5 GiB of memory"), "{run:?}");
}

#[test]
fn a_dimm_that_left_qemu_but_not_the_configuration_is_a_partial_change() {
    let node = Node::with([Vm::new(101).memory(4096).balloon(4096).uses_memory(300.0)]);
    node.faults("- {command: qm, args: set 101 --memory, times: 1, at: end, do: hang}\n");
    let limits = "{min: 3584MiB, method: dimm, unplug: true}";
    node.write_config(&format!("{QUICK}{GIVES_BACK}    memory: {limits}\n"));
    let daemon = node.daemon();
    eventually("the DIMM is unplugged", || !node.fired().is_empty());

    // The same state results if `qm` dies between the unplug and its write of the configuration.
    node.set_conf(101, "memory", Some("4096"));
    daemon.kill_commands();
    assert_eq!(first_outcome(&daemon, 101, "memory"), "partial");
    daemon.says("the configuration has 4 GiB, QEMU has 3.5 GiB");
}

#[test]
fn a_stop_waits_while_qm_unplugs_many_dimms() {
    let node = Node::with([Vm::new(101).memory(12288).balloon(12288).uses_memory(300.0)]);
    node.speed(50.0);
    node.write_config(&memory("{min: 2GiB, max: 2GiB, method: dimm, unplug: true}"));
    node.faults(
        "- {command: qm, args: set 101 --memory, times: 1, at: locked, do: delay, seconds: 21}\n",
    );
    let daemon = node.daemon();
    eventually("qm runs", || !node.fired().is_empty());
    daemon.stop();
    assert!(node.truth_now().vms[&101].memory_mib < 12288);
    assert!(!node.conf(101).contains("[PENDING]"), "{}", node.conf(101));
}
