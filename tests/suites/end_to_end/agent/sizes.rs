//! How VMs grow and shrink, and which VMs are left alone.

use std::time::Duration;

use nix::sys::signal::Signal;
use serde_json::Value;

use super::support::scenario::{Curve, Ramp};
use super::support::{GIVES_BACK, Node, Vm, eventually, eventually_within};
use super::{QUICK, code, log_of, resource_state};
use crate::hand::decides;

#[test]
fn a_saturated_vm_gets_eight_cores_in_two_changes() {
    let node = Node::with([Vm::new(101).cores(8).vcpus(1).cpu(8.0)]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    eventually("VM 101 has 8 vCPUs", || node.vm(101).vcpus == 8);
    eventually("the state has the new size", || {
        resource_state(&daemon, 101, "cpu")["allocation"] == 8.0
    });
    let log = log_of(&node, daemon);
    let grows: Vec<&str> =
        log.lines().filter(|l| l.contains("vCPUs") && l.contains("applied")).collect();
    assert!((1..=2).contains(&grows.len()), "{log}");
    assert!(node.conf(101).contains("vcpus: 8"));
}

/// The VM wants its whole vCPU, but gets less than 99 % of it. The rest is waiting time in `schedstat`.
#[test]
fn a_vm_whose_vcpu_waits_for_a_busy_node_counts_as_full() {
    let vm = |id| Vm::new(id).cores(2).vcpus(1).cpu(2.0);
    let neighbours = [vm(102).tags(""), vm(103).tags("")];
    let node =
        Node::shaped(|scenario| scenario.node.cpus = 2, neighbours.into_iter().chain([vm(101)]));
    node.write_config(QUICK);
    let daemon = node.daemon();
    eventually("the agent wants more vCPUs for the VM", || {
        let cpu = resource_state(&daemon, 101, "cpu");
        let wanted = cpu["wanted"].as_f64().unwrap_or_default();
        cpu["need"].as_f64().is_some_and(|used| used < 0.9) && wanted > 1.0
    });
    daemon.stop();
}

#[test]
fn qemus_own_threads_get_a_higher_cpu_limit_but_no_vcpus() {
    let vm = |id| Vm::new(id).cores(4).vcpus(4).cpu(0.05).load(|load| load.emulator_cpu = 2.0);
    let node = Node::with([vm(101), vm(102).set("cpulimit", 1)]);
    node.write_config(&format!("{QUICK}{GIVES_BACK}    memory: {{method: off}}\n"));
    let daemon = node.daemon();
    eventually("one VM has one vCPU, and the other is not throttled", || {
        let need = resource_state(&daemon, 101, "cpu")["need"].as_f64();
        node.vm(101).vcpus == 1
            && need.is_some_and(|need| need < 0.5)
            && node.vm(102).cpu_limit.is_none_or(|limit| limit > 2.0)
    });
    node.set_load(101, |load| load.cpu = 4.0.into());
    eventually("the busy guest gets vCPUs", || node.vm(101).vcpus > 1);
}

#[test]
fn a_window_of_the_schedule_holds_while_it_is_open() {
    let node = Node::with([Vm::new(101).cores(8).vcpus(1).cpu(0.3)]);
    let always = "    schedule:\n      always: {from: '00:00', to: '24:00', cpu: {min: 4}}\n";
    let usual = format!("{QUICK}{GIVES_BACK}    cpu: {{low: 60%}}\n");
    node.write_config(&format!("{usual}{always}"));
    let dry = node.agent(["run", "--once", "--dry-run"]);
    assert!(dry.stdout.contains("of the schedule's window always"), "{dry:?}");
    assert_eq!(node.vm(101).vcpus, 1);
    let daemon = node.daemon();
    eventually("the minimum of the window", || node.vm(101).vcpus == 4);
    eventually("the state has the new size", || {
        resource_state(&daemon, 101, "cpu")["min"] == 4.0 && code(&daemon, 101, "cpu") == "at_min"
    });
    let window = daemon.state().unwrap()["vms"][0]["windows"][0].clone();
    assert_eq!(window["name"], "always");
    let explained = node.agent(["explain", "101"]);
    assert!(
        explained.stdout.contains("The schedule window always is open for another"),
        "{explained:?}"
    );
    let checked = node.agent(["check-config", "--vm", "101"]);
    assert!(checked.stdout.contains("cpu.min 4; open until 00:00"), "{checked:?}");
    node.write_config(&usual);
    daemon.signal(Signal::SIGHUP);
    eventually("without it, VM 101 comes down", || node.vm(101).vcpus == 1);
}

#[test]
fn a_calm_vm_shrinks_to_the_vcpus_that_it_uses() {
    let node = Node::with([Vm::new(101).cores(8).vcpus(8).cpu(1.5)]);
    node.write_config(&format!("{QUICK}{GIVES_BACK}    cpu: {{low: 60%}}\n"));
    let _daemon = node.daemon();
    eventually("VM 101 comes down", || node.vm(101).vcpus == 2);
    // PVE updates the configuration after QEMU has made the change.
    eventually("the configuration follows", || node.conf(101).contains("vcpus: 2"));
}

#[test]
fn a_vm_above_its_new_maximum_is_named_and_comes_down_only_as_its_need_falls() {
    let node = Node::with([Vm::new(101).cores(8).vcpus(8).cpu(5.9)]);
    let usual = format!("{QUICK}{GIVES_BACK}");
    node.write_config(&usual);
    let daemon = node.daemon();
    eventually("its need is measured", || {
        resource_state(&daemon, 101, "cpu")["need"].as_f64() > Some(5.0)
    });
    assert_eq!(node.agent(["check-config"]).code, Some(0));
    let night = "    schedule: {night: {from: '22:00', to: '06:00', cpu: {max: 4}}}\n";
    let always = "    cpu: {max: 4}\n";
    for limit in [night, always] {
        node.write_config(&format!("{usual}{limit}"));
        let checked = node.agent(["check-config", "--output-format", "json"]);
        assert_eq!(checked.code, Some(3), "{checked:?}");
        let text = checked.json()["warnings"][0]["message"].to_string();
        assert!(
            text.contains("VM 101 (vm101) needs ") && text.contains("cpu.max allows 4"),
            "{text}"
        );
    }
    daemon.signal(Signal::SIGHUP);
    eventually("the maximum is in use", || resource_state(&daemon, 101, "cpu")["max"] == 4.0);
    decides(&daemon, 8);
    assert!(node.vm(101).vcpus >= 6, "it keeps what it uses");
    node.set_load(101, |load| load.cpu = Curve::Constant(1.0));
    eventually("the VM shrinks", || node.vm(101).vcpus <= 4);
}

#[test]
fn a_maximum_below_the_need_of_a_vm_that_the_file_would_select_is_named() {
    let vm = Vm::new(102).tags("web").cores(8).vcpus(8).cpu(5.5);
    let node = Node::with([vm.memory(8192).uses_memory(5000.0)]);
    let limits = "{cpu: {max: 4}, memory: {max: 4GiB}}";
    node.write_config(&format!("select: {{vms: [102]}}\nprofiles: {{default: {limits}}}\n"));
    let needs = ["VM 102 (vm102) needs 5.", "cpu.max allows 4", "memory.max allows 4 GiB"];
    eventually("Proxmox VE and the guest tell what it needs", || {
        let checked = node.agent(["check-config", "--output-format", "json"]);
        let text = checked.json()["warnings"].to_string();
        needs.iter().all(|needs| text.contains(needs))
    });
}

#[test]
fn memory_follows_need_and_the_takeover_is_reported_once() {
    let vm = Vm::new(101).memory(16384).balloon(2048).uses_memory(1200.0);
    let node = Node::with([vm]);
    node.write_config(&format!("{QUICK}{}", crate::support::ALWAYS));
    let daemon = node.daemon();
    eventually("the agent watches", || code(&daemon, 101, "memory") == "fits");
    let ramp = Ramp { from: 1200.0, to: 4200.0, over_s: 60.0, after_s: 0.0 };
    node.set_load(101, |load| load.memory_mib = Curve::Ramp(ramp));
    eventually("the balloon lets the guest have it", || node.vm(101).balloon_mib > 4700);
    eventually("the guest has free memory", || node.vm(101).available_mib > 100.0);
    assert_eq!(node.vm(101).oom_kills, 0);
    crate::support::history_says(&node, 101, "stored the options");
    eventually("pvestatd skips the VM", || !node.conf(101).contains("balloon: "));
    let log = log_of(&node, daemon);
    assert!(!log.contains("stored the options"), "{log}");
    let history = node.agent(["history", "101"]).stdout;
    assert_eq!(history.matches("stored the options").count(), 1, "{history}");
    let facts = node.read("etc/pve/vm-autoscale/vms/101.json");
    let facts: Value = serde_json::from_str(&facts).unwrap();
    assert_eq!(facts["baseline"]["balloon"], 2048);
    assert_eq!(facts["baseline"]["shares"], Value::Null);
}

#[test]
fn memory_that_the_guest_does_not_need_is_returned_in_steps() {
    let node =
        Node::with([Vm::new(101).memory(16384).balloon(7168).set("shares", 0).uses_memory(1200.0)]);
    node.write_config(&format!("{QUICK}{GIVES_BACK}    memory: {{min: 1GiB, low: 60%}}\n"));
    let daemon = node.daemon();
    // Each step takes two readings, which are five seconds apart.
    let three_minutes = Duration::from_secs(180);
    eventually_within(three_minutes, "what is free goes back", || node.vm(101).balloon_mib < 3000);
    let log = log_of(&node, daemon);
    assert!(log.matches("balloon").count() > 3, "in bounded steps: {log}");
    assert_eq!(node.vm(101).oom_kills, 0);
    assert!(node.vm(101).available_mib > 256.0, "{:?}", node.vm(101));
}

#[test]
fn vms_that_are_not_ours_are_left_alone_with_their_reason() {
    let busy = |id| Vm::new(id).cores(8).vcpus(1).cpu(8.0);
    let node = Node::with([
        busy(101).set("lock", "backup"),
        busy(102).template(),
        busy(103).stopped(),
        busy(104).set("vcpus", "many"),
        busy(105).tags("web"),
        busy(106).paused(),
    ]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    let expected = [
        (101, "locked"),
        (102, "template"),
        (103, "not_running"),
        (104, "unreadable"),
        (106, "not_executing"),
    ];
    for (vm, reason) in expected {
        eventually(&format!("VM {vm} is {reason}"), || code(&daemon, vm, "cpu") == reason);
    }
    assert_eq!(resource_state(&daemon, 105, "cpu"), Value::Null, "it did not opt in");
    daemon.stop();
    for (vm, as_started) in [(101, 1), (104, 8), (105, 1), (106, 1)] {
        assert_eq!(node.vm(vm).vcpus, as_started, "VM {vm}");
    }
}

#[test]
fn a_full_node_grants_nothing_but_still_shrinks() {
    let node = Node::shaped(
        |scenario| {
            scenario.node.cpus = 8;
            scenario.node.base_cpu = 6.2;
        },
        [Vm::new(101).cores(8).vcpus(1).cpu(8.0), Vm::new(102).cores(8).vcpus(6).cpu(0.2)],
    );
    node.write_config(&format!("{QUICK}{GIVES_BACK}"));
    let daemon = node.daemon();
    eventually("VM 102 gives back", || node.vm(102).vcpus < 6);
    eventually("VM 101 waits for capacity", || code(&daemon, 101, "cpu") == "host_full");
    assert_eq!(node.vm(101).vcpus, 1);
}
