//! A node on which monitors, readings and boots take long.

use nix::sys::signal::Signal;

use super::support::container::Ct;
use super::support::scenario::MonitorState;
use super::support::{Node, QUICK, Vm, eventually, library};
use super::{code, log_of};

#[test]
fn a_vm_whose_monitor_always_misses_the_usual_limit_gets_memory() {
    let vm = Vm::new(101).balloon(2048).set("shares", 0).uses_memory(1500.0);
    let node = Node::with([vm.monitor(MonitorState::Slow)]);
    // `qm` waits for the monitor as long as on a real node.
    node.speed(1.0);
    node.write_config(QUICK);
    let daemon = node.daemon();
    daemon.says("balloon 2 GiB → ");
    let log = log_of(&node, daemon);
    let change = log.lines().find(|line| line.contains("balloon 2 GiB → "));
    assert!(change.unwrap().contains("; applied"), "{log}");
    assert!(node.vm(101).balloon_mib > 2048);
}

#[test]
fn a_vcpu_that_the_guest_has_not_started_is_a_partial_change_also_during_a_boot() {
    let vm = |id, uptime| {
        let vm = Vm::new(id).vcpus(3).up_for(uptime);
        vm.guest(|guest| (guest.onlines_vcpus, guest.balloon_driver) = (false, false))
    };
    let node = Node::with([vm(101, 5.0), vm(102, 3600.0)]);
    node.write_config(&format!("{QUICK}    cpu: {{min: 4}}\n"));
    let daemon = node.daemon();
    for vm in [101, 102] {
        let name = format!("VM {vm} (vm{vm}): vCPUs 3 → 4");
        daemon.says(&name);
        let log = daemon.log();
        assert!(log.lines().any(|line| line.contains(&name) && line.contains("partial")), "{log}");
    }
}

#[test]
fn a_container_whose_readings_are_all_late_grows_after_a_kill() {
    // Below a soft limit, the program would wait and not be killed.
    let container = Ct::new(200).set("memory", 1024).without_soft_limit();
    let node = Node::with_containers([container.uses(0.1, 200.0)]);
    node.write_config(&format!("{QUICK}    memory: {{max: 4GiB}}\n"));
    let daemon = node.daemon_where([
        ("LD_PRELOAD", library("slow_files", node.root())),
        ("SLOW_FILE", "200/cgroup.events".into()),
    ]);
    eventually("the container is measured", || code(&daemon, 200, "memory") == "keeps_size");
    // The agent sees only the counter of the kill, not the need that caused it.
    daemon.signal(Signal::SIGSTOP);
    node.load_ct(200, |load| load.memory_mib = 3000.0.into());
    eventually("a program is killed", || node.ct(200).oom_kills > 0);
    node.load_ct(200, |load| load.memory_mib = 200.0.into());
    daemon.signal(Signal::SIGCONT);
    eventually("the container grows", || node.ct(200).memory_mib >= 1536.0);
}
