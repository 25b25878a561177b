//! The main job: a guest that nobody has adapted scales between the admin's limits, or one line says why not.

#![allow(clippy::unwrap_used, reason = "what fails here fails the test")]

mod administration;
mod busy;
mod from_the_file;
mod kinds;
mod lines;
mod vcpus;

use nix::sys::signal::Signal;

use crate::support::{Daemon, Node, Run, Vm, eventually};

/// A range for one VM, and nothing else.
const FILE: &str = "\
select:
  vms: [101]
vms:
  101:
    prepare: true
    cpu: {min: 2, max: 8}
    memory: {min: 2GiB, max: 16GiB}
";

fn large_node(vms: impl IntoIterator<Item = Vm>) -> Node {
    Node::shaped(
        |scenario| {
            scenario.node.cpus = 32;
            scenario.node.memory_mib = 128 * 1024;
        },
        vms,
    )
}

fn run(node: &Node, line: &str) -> Run {
    node.agent(line.split(' '))
}

#[track_caller]
fn qm(node: &Node, line: &str) {
    node.qm(line.split(' ')).succeeded();
}

/// Starts the agent with `config`, and waits for its first decision.
fn start(node: &Node, config: &str) -> Daemon {
    node.write_config(config);
    let daemon = node.daemon();
    daemon.eventually("the agent decides", |state| state["agent"]["pid"] == daemon.pid());
    daemon
}

fn reload(node: &Node, daemon: &Daemon, config: &str) {
    node.write_config(config);
    daemon.signal(Signal::SIGHUP);
}

/// The lines about the ranges of `vm` in the agent's state.
fn lines(daemon: &Daemon, vm: u32) -> String {
    let state = daemon.state().unwrap_or_default();
    let guests = state["vms"].as_array().into_iter().flatten().filter(|guest| guest["vmid"] == vm);
    let ranges = guests.filter_map(|guest| guest["ranges"].as_array()).flatten();
    ranges.map(|range| format!("{}\n", range["text"].as_str().unwrap())).collect()
}

#[track_caller]
fn await_line(daemon: &Daemon, vm: u32, text: &str) {
    eventually(&format!("guest {vm} has the line {text:?}"), || lines(daemon, vm).contains(text));
}
