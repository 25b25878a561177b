//! A change that is skipped again and again does not take the turn of other changes.

use super::support::{Node, QUICK, Vm, eventually};

#[test]
fn a_vm_gets_vcpus_while_each_scale_up_of_its_memory_is_skipped() {
    let vm = Vm::new(101).cores(4).vcpus(1).cpu(0.1);
    let node = Node::with([vm.memory(2048).balloon(2048).set("shares", 0)]);
    node.write_config(&format!("{QUICK}    memory: {{max: 8GiB, method: dimm}}\n"));
    node.faults("- {command: qm, args: --memory, do: fail, text: checksum mismatch, code: 255}\n");
    node.set_load(101, |load| load.memory_mib = 1400.0.into());
    let _daemon = node.daemon();
    eventually("a scale-up was declined", || !node.fired().is_empty());

    node.set_load(101, |load| load.cpu = 4.0.into());
    eventually("the VM has its vCPUs", || node.vm(101).vcpus == 4);
    assert_eq!(node.vm(101).memory_mib, 2048);

    node.faults("");
    eventually("the memory grows", || node.vm(101).memory_mib > 2048);
}
