//! Tests of the whole agent: the real program on a simulated node, with real child processes.

mod capacity;
mod defaults;
mod dimms;
mod faults;
mod outdated;
mod policy_program;
mod program;
mod sizes;
mod slow_node;
mod time_limits;
mod turns;
mod unrecorded;
mod waits_for_nothing;
mod windows;
use crate::support;

use serde_json::Value;
use support::{Daemon, Node, QUICK};

/// Stops the daemon and returns its output.
fn log_of(node: &Node, daemon: Daemon) -> String {
    assert!(daemon.stop().success());
    node.read("var/lib/pve-sim/agent.log")
}

/// The state of one VM's resource, as the daemon reports it.
fn resource_state(daemon: &Daemon, vm: u32, resource: &str) -> Value {
    let state = daemon.state().unwrap_or_default();
    let vms = state["vms"].as_array().cloned().unwrap_or_default();
    vms.into_iter().find(|v| v["vmid"] == vm).map(|v| v[resource].clone()).unwrap_or(Value::Null)
}

fn code(daemon: &Daemon, vm: u32, resource: &str) -> String {
    resource_state(daemon, vm, resource)["reason"]["code"].as_str().unwrap_or_default().to_owned()
}
