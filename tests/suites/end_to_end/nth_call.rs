//! The agent makes an external call for each command, each file of `/etc/pve` and each write to a disk. One such call
//! fails, or is the last one before a kill: the first, the second and so on, until a run ends without reaching the
//! number. After each run, a release restores the configured options.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;
use std::thread;

use crate::kills::{RESTLESS, all_is_as_it_was, lines};
use crate::support::{Daemon, Node, Vm, eventually, library};

const VM: u32 = 101;
/// So many numbers are tried at the same time. The runs mostly wait.
const AT_ONCE: usize = 8;
/// After a call has failed, the agent goes on for so many decisions.
const GOES_ON: u64 = 3;

fn ticks(daemon: &Daemon) -> u64 {
    let state = daemon.state().unwrap_or_default();
    let ticks = &state["agent"]["figures"]["ticks"]["count"];
    ticks.as_u64().unwrap_or(0)
}

/// Has an agent grow and release a VM, and strikes the call with this number. Returns the call; `None` if there were fewer.
fn strike(library: &Path, number: usize, way: &str) -> Option<String> {
    let vm = Vm::new(VM).cores(8).vcpus(2).cpu(3.5);
    let node = Node::with([vm.memory(8192).balloon(2048).uses_memory(3000.0)]);
    let before = lines(&node.conf(VM));
    node.write_config(RESTLESS);
    let mut daemon = node.daemon_where([
        ("LD_PRELOAD", OsString::from(library)),
        ("STRIKE", format!("{number} {way}").into()),
        ("STRIKE_ROOT", node.root().into()),
    ]);
    let struck = || std::fs::read_to_string(node.path("var/lib/pve-sim/struck")).ok();
    let mut since = None;
    eventually("the VM has more, or the agent has met the fault", || {
        let has_met = struck().is_some() && {
            let now = ticks(&daemon);
            now >= *since.get_or_insert(now) + GOES_ON
        };
        has_met || !daemon.is_alive() || lines(&node.conf(VM)) != before
    });
    if daemon.is_alive() {
        node.agent(["release", "101"]);
    }
    if daemon.is_alive() {
        daemon.stop();
    }
    let struck = struck();
    println!("{way} {number}: {}", struck.as_deref().unwrap_or("not reached").trim());
    all_is_as_it_was(&node, &BTreeMap::from([(VM, before)]));
    struck
}

/// Strikes every `step`th call, in both ways.
fn strike_every(step: usize) {
    let dir = tempfile::tempdir().unwrap();
    let library = &library("nth_call", dir.path());
    let mut calls = 0;
    for first in (1..).step_by(step * AT_ONCE) {
        let numbers = (first..).step_by(step).take(AT_ONCE);
        let runs = numbers.flat_map(|number| ["fail", "kill"].map(|way| (number, way)));
        let struck: Vec<Option<String>> = thread::scope(|scope| {
            let begin = |(number, way)| {
                // The name is in the message if the run fails.
                let named = thread::Builder::new().name(format!("call {number}: {way}"));
                let run = move || strike(library, number, way);
                named.spawn_scoped(scope, run).unwrap()
            };
            let runs: Vec<_> = runs.map(begin).collect();
            runs.into_iter().map(|run| run.join().unwrap()).collect()
        });
        let is_over = struck.contains(&None);
        calls += struck.iter().flatten().count();
        if is_over {
            break;
        }
    }
    println!("{calls} calls struck");
    assert!(calls > 8, "the library counts no calls");
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn if_a_call_fails_or_is_the_last_before_a_kill_a_release_restores_the_configured_options() {
    strike_every(40);
}

#[test]
#[ignore = "takes minutes: tests/suites/campaign runs it"]
fn if_any_call_fails_or_is_the_last_before_a_kill_a_release_restores_the_configured_options() {
    strike_every(1);
}
