//! A VM that has grown by DIMMs boots with its configured memory.

use crate::api::releases::{PREVIEW, warnings};
use vm_autoscale_options::VmConfig;

use super::support::{Daemon, MORE_MEMORY, Node, QUICK, Vm, eventually};
use crate::hand::decides;

/// The `memory` of the VM now, and at its next start.
fn memory(node: &Node) -> [u64; 2] {
    let config = VmConfig::parse(&node.conf(101));
    [config.memory.0, config.next().memory.0]
}

fn await_growth_above(node: &Node, mib: u64) {
    eventually("the VM has grown, but not for its next start", || {
        let [now, next] = memory(node);
        now > mib && next == 4096
    });
}

/// A node whose VM of 4 GiB has grown.
fn grown(ostype: &str) -> (Node, Daemon) {
    let vm = Vm::new(101).set("ostype", ostype).without("balloon");
    let node = Node::with([vm.uses_memory(if ostype == "l26" { 3700.0 } else { 3300.0 })]);
    node.write_config(&format!("{QUICK}{MORE_MEMORY}"));
    let daemon = node.daemon();
    await_growth_above(&node, 4096);
    (node, daemon)
}

#[test]
fn dimms_end_with_a_power_cycle_also_without_the_agent() {
    for (ostype, commands) in [("win11", &["reboot"][..]), ("l26", &["stop", "start"])] {
        let (node, daemon) = grown(ostype);
        for screen in [&["doctor", "101"][..], &["status"], &["explain", "101"]] {
            let text = node.agent(screen).stdout;
            assert!(!text.contains("power cycle"), "{text}");
        }
        node.set_load(101, |load| load.memory_mib = 500.0.into());
        decides(&daemon, 6);
        await_growth_above(&node, 4096);
        daemon.stop();
        for command in commands {
            node.qm([command, "101"]).succeeded();
        }
        node.await_boot(101);
        assert_eq!((node.vm(101).memory_mib, memory(&node)), (4096, [4096; 2]));
    }
}

#[test]
fn the_pending_memory_limits_neither_the_balloon_nor_further_dimms() {
    let (node, daemon) = grown("l26");
    daemon.stop();
    let has = node.vm(101).memory_mib;
    node.set_load(101, |load| load.memory_mib = 500.0.into());
    node.write_config(&format!("{QUICK}    memory: {{max: 4GiB}}\n"));
    let daemon = node.daemon();
    eventually("the balloon has the growth", || node.vm(101).balloon_mib <= 4096);
    daemon.stop();

    let more = has + 1024;
    node.write_config(&format!("{QUICK}    memory: {{min: {more}MiB, max: 16GiB}}\n"));
    let _daemon = node.daemon();
    eventually("the guest has all", || node.vm(101).balloon_mib >= more);
    await_growth_above(&node, has);
}

#[test]
fn the_memory_that_an_admin_sets_replaces_the_dimms_of_the_agent() {
    let (node, daemon) = grown("win11");
    node.set_load(101, |load| load.memory_mib = 500.0.into());
    decides(&daemon, 6);
    node.qm(["set", "101", "--memory", "10240"]).succeeded();
    decides(&daemon, 6);
    assert_eq!(memory(&node), [10240; 2]);
    node.qm(["reboot", "101"]).succeeded();
    node.await_boot(101);
    assert_eq!(node.vm(101).memory_mib, 10240);
}

#[test]
fn a_released_vm_keeps_its_dimms_until_its_power_cycle() {
    let (node, _daemon) = grown("win11");
    let released = node.agent(["release", "101"]).stdout;
    assert!(released.contains("until the next power cycle"), "{released}");
    assert!(node.vm(101).memory_mib > 4096);
    node.set_load(101, |load| load.memory_mib = 500.0.into());
    node.qm(["reboot", "101"]).succeeded();
    node.await_boot(101);
    assert_eq!(node.vm(101).memory_mib, 4096);
    assert!(!node.conf(101).contains("autoscale"), "{}", node.conf(101));
}

#[test]
fn the_preview_of_a_release_says_that_the_guest_needs_its_dimms_as_the_result_does() {
    let (node, _daemon) = grown("l26");
    node.set_load(101, |load| load.memory_mib = 4200.0.into());
    eventually("the preview has the need", || warnings(&node, PREVIEW).contains("the guest needs"));
    for body in [PREVIEW, "{}"] {
        let warnings = warnings(&node, body);
        assert!(warnings.contains("has only 4 GiB after its next power cycle"), "{warnings}");
    }
}
