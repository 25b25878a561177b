//! `doctor --self-test` boots its own guest, and sees each change in it.

use std::os::unix::fs::symlink;

use crate::support::guest::turn;
use crate::support::{Node, Vm, eventually_within};

#[test]
#[ignore = "needs QEMU, busybox, cpio and a kernel in target/guest"]
fn the_self_test_passes_with_a_real_kernel() {
    let turn = turn();
    let node = Node::shaped(
        |scenario| scenario.vms.get_mut(&999_999).unwrap().config = None,
        [Vm::new(999_999).real(&turn).stopped()],
    );
    node.speed(1.0);
    node.write_config("");
    let kernel = turn.spec.kernel.to_str().unwrap();
    let (home, release) = kernel.split_once("/boot/vmlinuz-").unwrap();
    node.write("proc/sys/kernel/osrelease", release);
    // The unpacked package has no modules.dep.
    let drivers = ["_pci_legacy_dev", "_pci_modern_dev", "", "_ring"];
    let path = |name| format!("kernel/drivers/virtio/virtio{name}.ko");
    let line = |name| format!("{}: {}\n", path(name), drivers.map(path).join(" "));
    let modules = format!("lib/modules/{release}");
    node.write(&format!("{modules}/modules.dep"), &["_pci", "_balloon", "_mem"].map(line).concat());
    for directory in ["boot", &format!("{modules}/kernel")] {
        symlink(format!("{home}/{directory}"), node.path(directory)).unwrap();
    }

    let mut test = node.beside(["doctor", "--self-test", "--yes"]);
    eventually_within(2 * crate::PATIENCE, "the test ends", || !test.is_alive());
    let log = test.log();
    assert!(log.contains("The self-test passed"), "{log}");
    // The balloon can be slow here, but it must free the node's memory.
    assert!(!log.contains("the node gets all"), "{log}");
    println!("{log}");
}
