//! The agent plugs vCPUs into the slots of a prepared VM, which can migrate at any moment.

use std::ffi::OsString;
use std::path::Path;

use vm_autoscale_options::VmConfig;

use crate::support::command::Command;
use crate::support::scenario::OtherSpec;
use crate::support::virtio_mem::stock;
use crate::support::{GIVES_BACK, Node, QUICK, Vm, eventually, library};

const WORDS: &str = "-smp sockets=1,cores=8,maxcpus=8 -global virtio-scsi-pci.num_queues=2 -global virtio-blk-pci.num-queues=2";

fn prepared() -> Vm {
    stock().cores(2).set("args", WORDS).set("tags", "autoscale")
}

fn ask_for(node: &Node, vcpus: u32) {
    let range = format!("    cpu: {{min: {vcpus}, max: {vcpus}}}\n");
    node.write_config(&format!("{QUICK}{GIVES_BACK}{range}"));
}

fn has_settled_at(node: &Node, vcpus: u32) -> bool {
    let config = VmConfig::parse(&node.conf(101));
    node.vm(101).vcpus == vcpus && config.plugged_vcpus() == vcpus
}

/// Whether a VM with this `file`, and vCPUs up to the slot `last_vcpu`, runs after a live migration.
fn survives_migration(file: &str, last_vcpu: u32) -> bool {
    let target = Node::shaped(
        |scenario| {
            scenario.node.cluster = Some("lab".into());
            scenario.others.insert("pve2".into(), OtherSpec::default());
        },
        [],
    );
    target.place_on("pve2", prepared());
    target.write("etc/pve/nodes/pve2/qemu-server/101.conf", file);
    target.control(&Command::Incoming {
        vm: 101,
        mib_per_s: 100_000.0,
        balloon_mib: None,
        last_vcpu,
    });
    target.await_boot(101);
    target.switch_over(101);
    target.truth_now().vms.contains_key(&101)
}

/// Kills the agent after this `step` of a change between two numbers of vCPUs. Returns whether the change has that many steps.
fn kill_after(library: &Path, step: u32, from: u32, to: u32) -> bool {
    let node = Node::with([prepared()]);
    ask_for(&node, from);
    let daemon = node.daemon();
    eventually("the VM has its first size", || has_settled_at(&node, from));
    daemon.stop();

    ask_for(&node, to);
    let mut daemon = node.daemon_where([
        ("LD_PRELOAD", OsString::from(library)),
        ("STRIKE", format!("{step} kill").into()),
        ("STRIKE_STEPS", "1".into()),
        ("STRIKE_ROOT", node.root().into()),
    ]);
    eventually("the agent is dead or done", || !daemon.is_alive() || has_settled_at(&node, to));
    let was_killed = !daemon.is_alive();
    drop(daemon);

    let vcpus = node.truth_now().vms[&101].vcpus;
    let file = node.conf(101);
    assert!(survives_migration(&file, vcpus), "step {step}: {file}");
    let next_start = VmConfig::parse(&file).next().plugged_vcpus();
    assert_eq!(next_start, 2, "step {step}: {file}");

    let _daemon = node.daemon();
    eventually("the next agent goes on", || has_settled_at(&node, to));
    was_killed
}

fn kill_after_each_step(from: u32, to: u32) {
    let directory = tempfile::tempdir().unwrap();
    let library = library("nth_call", directory.path());
    let steps = (1..).take_while(|step| kill_after(&library, *step, from, to));
    assert!(steps.count() >= 2, "the library counts no steps");
}

#[test]
fn a_vm_migrates_after_a_kill_at_each_step_of_a_plug() {
    kill_after_each_step(2, 4);
}

#[test]
fn a_vm_migrates_after_a_kill_at_each_step_of_an_unplug() {
    kill_after_each_step(4, 1);
}

#[test]
fn a_migration_loses_a_vm_whose_file_has_too_few_vcpus() {
    let file = prepared().config();
    assert!(survives_migration(&file, 2));
    assert!(!survives_migration(&file, 3));
}
