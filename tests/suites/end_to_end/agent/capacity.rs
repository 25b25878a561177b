//! A node that has too few resources for all its VMs.

use super::support::command::Command;
use super::support::scenario::Scenario;
use super::support::{Node, Vm, eventually};
use super::{QUICK, code, log_of, resource_state};

/// 16 GiB, of which the node itself uses 2.
fn small(scenario: &mut Scenario) {
    scenario.node.memory_mib = 16 * 1024;
    scenario.node.base_memory_mib = 2 * 1024;
}

/// A VM that may have 12 GiB and has 2, of which it uses little.
fn modest(id: u32) -> Vm {
    Vm::new(id).memory(12 * 1024).balloon(2048).set("shares", 0).cpu(0.3).uses_memory(900.0)
}

#[test]
fn memory_is_not_committed_again_while_a_change_runs() {
    let node = Node::shaped(small, [modest(101), modest(102).tags("")]);
    node.write_config(&format!("{QUICK}    memory: {{min: 8GiB}}\n"));
    // `qm` takes so long that the other VM opts in meanwhile.
    node.faults("- {command: qm, args: set 101 --balloon, do: delay, seconds: 4}\n");
    let daemon = node.daemon();
    eventually("VM 101 is being given more", || code(&daemon, 101, "memory") == "in_progress");
    node.set_conf(102, "tags", Some("autoscale"));
    eventually("VM 101 has it", || node.vm(101).balloon_mib >= 8 * 1024);
    eventually("the node lacks the memory for all of VM 102's minimum", || {
        code(&daemon, 102, "memory") == "host_full"
    });
    let held = node.vm(101).balloon_mib + node.vm(102).balloon_mib;
    let log = log_of(&node, daemon);
    // Subtract the node's own use and the reserve of a sixteenth. A little of the node's use is page cache, which is available.
    assert!(held <= (16 - 2 - 1) * 1024 + 308, "{held} MiB\n{log}");
}

#[test]
fn the_memory_of_a_vm_that_did_not_opt_in_is_not_given_to_other_vms() {
    let other = Vm::new(300).memory(10 * 1024).without("balloon").tags("");
    let node = Node::shaped(small, [modest(101), other.uses_memory(800.0)]);
    node.write_config(&format!("{QUICK}    memory: {{min: 8GiB}}\n"));
    let daemon = node.daemon();
    eventually("VM 101 finds no free memory", || code(&daemon, 101, "memory") == "host_full");
    daemon.await_decisions(3);
    let held = node.vm(101).balloon_mib;
    assert!(held <= 4 * 1024, "{held} MiB beside 10 GiB of VM 300");
    node.control(&Command::Stop { vm: 300 });
    eventually("VM 300 is off, and VM 101 gets its minimum", || {
        node.vm(101).balloon_mib >= 8 * 1024
    });
    assert_eq!(resource_state(&daemon, 101, "memory")["min"], 8192.0);
}

#[test]
fn a_vm_that_is_bound_to_a_full_numa_node_grows_once_that_node_has_capacity() {
    let vm = Vm::new(101)
        .cores(2)
        .vcpus(2)
        .memory(4096)
        .balloon(2048)
        .set("shares", 0)
        .without_hotplug();
    let node = Node::with([vm]);
    node.set_conf(101, "numa", Some("1"));
    node.set_conf(101, "numa0", Some("cpus=0-1,hostnodes=1,memory=4096,policy=bind"));
    let set_free = |kib: u64| {
        node.write("sys/devices/system/node/node1/meminfo", &format!("Node 1 MemFree: {kib} kB\n"))
    };
    set_free(0);
    node.write_config(&crate::containers::memory("{min: 3GiB}"));
    let daemon = node.daemon();
    eventually("the agent names the NUMA node", || {
        super::code(&daemon, 101, "memory") == "memory_nodes_full"
    });
    set_free(8 << 20);
    eventually("the VM has its minimum", || node.vm(101).balloon_mib == 3072);
}
