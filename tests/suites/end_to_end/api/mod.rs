//! Tests of the agent's API: the real program on a simulated node, asked on its socket and by its own command line.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "what fails here fails the test")]

mod access;
mod apply;
mod config;
mod containers;
mod description;
mod hints;
pub(crate) mod http;
mod hygiene;
mod limits;
mod matrix;
mod orders;
mod reads;
mod records;
pub(crate) mod releases;
mod rightsize;
mod tags;
mod tenants;

use crate::support::{Daemon, Node, QUICK, eventually};
use serde_json::Value;

/// Decides every second, but leaves changes to the admin. VM 101 has less than its minimum: that is recommended at each
/// decision, however exactly its usage was measured.
const RECOMMEND: &str = "\
check_interval: 1s
profiles:
  default:
    mode: recommend
vms:
  101: {cpu: {min: 4}}
";

/// Waits until this agent, not one before it, has decided about VM 101.
fn decided(daemon: &Daemon) {
    daemon.eventually("the agent decides", |state| {
        state["agent"]["pid"] == daemon.pid() && state["vms"][0]["vmid"] == 101
    });
}

/// Waits until the last command in the history has this value at this place, and returns it. The agent answers a command
/// before its thread for the disk has written the history.
#[track_caller]
fn last_command(node: &Node, place: &str, value: impl Into<Value>) -> Value {
    let value: Value = value.into();
    let what = format!("the last command has {value} at {place}");
    let mut last = Value::Null;
    eventually(&what, || {
        let events = node.agent(["history", "--output-format", "json"]).succeeded().json();
        let mut commands = events.as_array().unwrap().iter().rev();
        let command = commands.find(|event| event["event"] == "command");
        last = command.cloned().unwrap_or_default();
        last.pointer(place) == Some(&value)
    });
    last
}

/// The status and the text of the metrics for a user with Sys.Audit on the node.
pub(crate) fn metrics_for_auditor(node: &Node) -> (u16, String) {
    http::raw(node, "GET", "metrics", &["X-Forwarded-For: 203.0.113.9", access::CAROL])
}
