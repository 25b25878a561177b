//! An admin changes the method after the agent has made a guest smaller.

use crate::containers::code;
use crate::support::container::Ct;
use crate::support::{Daemon, GIVES_BACK, Node, QUICK, Vm, eventually};

/// Starts an agent that changes only `resource`, with these settings of the resource for each guest.
fn agent_with(node: &Node, policy: &str, resource: &str, guests: &[(u32, &str)]) -> Daemon {
    let mut config =
        format!("{QUICK}{policy}    cpu: {{method: off}}\n    memory: {{method: off}}\nvms:\n");
    for (id, settings) in guests {
        config += &format!("  {id}: {{{resource}: {{{settings}}}}}\n");
    }
    node.write_config(&config);
    node.daemon()
}

const LIMIT: &str = "method: cpulimit";
const VCPUS: &str = "method: vcpus";
const AUTO: &str = "method: auto";

#[test]
fn a_vm_gets_its_cpu_back_after_a_change_of_the_method() {
    let vm = |id| Vm::new(id).cores(4).vcpus(2).cpu(0.05);
    let node = Node::with([101, 102, 103].map(vm));
    let daemon = agent_with(&node, GIVES_BACK, "cpu", &[(101, LIMIT), (102, VCPUS), (103, LIMIT)]);
    eventually("each VM has one core", || {
        [101, 103].map(|id| node.vm(id).cpu_limit) == [Some(1.0); 2] && node.vm(102).vcpus == 1
    });
    daemon.stop();
    node.qm(["set", "103", "--cpulimit", "0.5"]).succeeded();

    for id in [101, 102, 103] {
        node.set_load(id, |load| load.cpu = 4.0.into());
    }
    let daemon = agent_with(&node, "", "cpu", &[(101, AUTO), (102, LIMIT), (103, VCPUS)]);
    eventually("the agent's limit is gone, and the configured vCPUs are back", || {
        let vm = node.vm(101);
        (vm.vcpus, vm.cpu_limit, node.vm(102).vcpus) == (4, None, 2)
            && code(&daemon, 102, "cpu") == "at_ceiling"
    });
    assert_eq!(node.vm(103).cpu_limit, Some(0.5), "an admin set this limit");
}

#[test]
fn a_vm_gets_its_memory_back_after_a_change_of_the_method() {
    let vm = |id| Vm::new(id).memory(4096).without("balloon").uses_memory(300.0);
    let node = Node::with([101, 102].map(vm));
    let before =
        [(101, "method: balloon, min: 3584MiB"), (102, "method: dimm, unplug: true, min: 3584MiB")];
    let daemon = agent_with(&node, GIVES_BACK, "memory", &before);
    let sizes = || [node.vm(101).balloon_mib, node.vm(102).memory_mib];
    eventually("both VMs are smaller", || sizes() == [3584; 2]);
    daemon.stop();

    for id in [101, 102] {
        node.set_load(id, |load| load.memory_mib = 3100.0.into());
    }
    let after = [(101, "method: dimm"), (102, "method: balloon, max: 8GiB")];
    let daemon = agent_with(&node, "", "memory", &after);
    eventually("both VMs have more memory", || sizes().iter().all(|size| *size > 3584));
    daemon.stop();
    assert_eq!([101, 102].map(|id| node.vm(id).memory_mib), [4096; 2]);
}

#[test]
fn a_container_gets_its_cpu_back_after_a_change_of_the_method() {
    let ct = |id| Ct::new(id).set("cores", 2).without("cpulimit").uses(0.05, 100.0);
    let node = Node::with_containers([200, 201].map(ct));
    let daemon = agent_with(&node, GIVES_BACK, "cpu", &[(200, LIMIT), (201, VCPUS)]);
    let sizes = || (node.ct(200).cpu_limit, node.ct(201).cpus);
    eventually("each container has one core", || sizes() == (Some(1.0), 1));
    daemon.stop();

    for id in [200, 201] {
        node.load_ct(id, |load| load.cpu = 2.0.into());
    }
    let daemon = agent_with(&node, "", "cpu", &[(200, AUTO), (201, AUTO)]);
    eventually("both containers have their cores, without a limit", || {
        sizes() == (None, 2) && [200, 201].map(|id| code(&daemon, id, "cpu")) == ["unlimited"; 2]
    });
}
