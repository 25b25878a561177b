//! The notifications of a node whose admin has configured none.

use std::fs;

use nix::sys::signal::Signal;

use crate::hand::decides;
use crate::support::{Node, QUICK, Vm, eventually};

#[test]
fn a_warning_reaches_proxmox_ve_without_any_setup_and_ordinary_work_does_not() {
    let node = Node::with([Vm::new(101).cores(4).vcpus(1).cpu(1.5)]);
    let mail = || fs::read_to_string(node.state("mail")).unwrap_or_default();
    node.write_config(&format!("{QUICK}notify: {{gather: 0s}}\n"));
    let daemon = node.daemon();
    eventually("the VM grows", || node.vm(101).vcpus > 1);
    decides(&daemon, 3);
    assert_eq!(mail(), "");

    node.write_config("no_such_key: 1\n");
    daemon.signal(Signal::SIGHUP);
    eventually("the warning arrives", || mail().contains("no_such_key"));
}
