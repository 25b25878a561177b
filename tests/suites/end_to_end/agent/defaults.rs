//! The built-in settings: an empty configuration takes nothing from a VM before the VM was watched, and lets the VM grow
//! to the limits of its own configuration.

use super::support::{Node, Vm, eventually};
use super::{log_of, resource_state};

/// The check interval of one second is the only setting that is not built in.
const EMPTY: &str = "check_interval: 1s\n";

#[test]
fn an_empty_configuration_leaves_a_large_busy_vm_alone() {
    let vm = Vm::new(101)
        .name("large")
        .cores(16)
        .without("vcpus")
        .set("hotplug", "disk,network,usb,cpu")
        .memory(64 * 1024)
        .without("balloon")
        // The policy alone shrinks this VM within the hour, also after a sample that is too high.
        .cpu(9.0)
        .uses_memory(f64::from(40 * 1024));
    let node = Node::shaped(
        |scenario| {
            scenario.node.cpus = 32;
            scenario.node.memory_mib = 128 * 1024;
        },
        [vm],
    );
    node.write_config(EMPTY);
    let daemon = node.daemon();
    let explained = || {
        let text = node.agent(["explain", "101"]).stdout;
        text.split_whitespace().collect::<Vec<_>>().join(" ")
    };
    eventually("the agent says why nothing is taken", || {
        explained().contains("keeps its 64 GiB: the node has")
    });
    node.write_config("profiles: {default: {shrink: always}}\n");
    daemon.signal(nix::sys::signal::Signal::SIGHUP);
    eventually("the agent says for how long nothing is taken", || {
        let words = explained();
        ["in 59 min", "in 60 min"]
            .iter()
            .any(|wait| words.contains(&format!("cores {wait}")) && words.contains("(watch_first)"))
    });
    for (resource, limits) in [("cpu", (1.0, 16.0)), ("memory", (16384.0, 65536.0))] {
        let state = resource_state(&daemon, 101, resource);
        let (min, max) = (state["min"].as_f64(), state["max"].as_f64());
        assert_eq!((min, max), (Some(limits.0), Some(limits.1)), "{state}");
    }
    let log = log_of(&node, daemon);
    assert!(!log.contains("applied"), "{log}");
    assert!(node.commands().is_empty(), "{:?}", node.commands());
    let vm = node.vm(101);
    assert_eq!((vm.vcpus, vm.balloon_mib), (16, 64 * 1024));
}

#[test]
fn with_an_empty_file_a_vm_grows_to_the_cores_that_it_is_configured_with() {
    let node = Node::with([Vm::new(101).cores(8).vcpus(2).cpu(8.0)]);
    node.write_config("");
    let daemon = node.daemon();
    eventually("VM 101 has its 8 cores", || node.vm(101).vcpus == 8);
    eventually("the state says that this is the ceiling", || {
        resource_state(&daemon, 101, "cpu")["max"] == 8.0
            && resource_state(&daemon, 101, "cpu")["allocation"] == 8.0
    });
    assert!(node.vm(101).cpu_limit.is_none(), "no CPU limit is introduced");
}
