//! Tests of the commands that an admin runs. This file tests their common parts: errors, help and output.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "what fails here fails the test")]

mod concurrent_edits;
mod doctor;
mod prepare_and_release;
mod prepare_edits;
mod prepare_fleet;
mod release;
mod release_capacity;
mod screens;
mod selection;

use crate::support;

use crate::hand::decides;
use support::container::Ct;
use support::{Node, QUICK, Vm, eventually};

#[test]
fn check_config_shows_the_profile_that_the_tag_of_a_guest_selects() {
    let node = Node::with_containers([Ct::new(200).set("tags", "autoscale-big")]);
    node.write_config("profiles: {big: {priority: 7}, small: {}}\n");
    let profile = |more: &[&str]| {
        let words = ["check-config", "--vm", "200", "--output-format", "json"];
        node.agent([&words, more].concat()).json()["effective"][0]["value"].clone()
    };
    assert_eq!(profile(&[]), "big");
    assert_eq!(profile(&["--profile", "small"]), "small");
    let text = node.agent(["check-config", "--vm", "200"]).stdout;
    assert!(text.contains("Settings of CT 200"), "{text}");
}

#[test]
fn an_unfinished_release_calls_a_container_a_container() {
    let locked = Ct::new(200).set("lock", "backup");
    let node = Node::with_containers([locked.set("tags", "autoscale")]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    daemon.eventually("the container is managed", has_a_vm);
    let waiting = node.agent(["release", "200"]).stderr;
    assert!(waiting.contains("CT 200 is not released yet"), "{waiting}");
    node.write_config(&format!("select: {{exclude: [200]}}\n{QUICK}"));
    daemon.signal(nix::sys::signal::Signal::SIGHUP);
    daemon.eventually("only the release names the container", |state| {
        !has_a_vm(state) && state["releases"][0]["kind"] == "lxc"
    });
    let cancelled = node.agent(["release", "200", "--cancel"]).stdout;
    assert!(cancelled.contains("release of CT 200"), "{cancelled}");
}

#[test]
fn a_vm_that_does_not_exist_is_one_error_for_every_command_of_one_vm() {
    let node = Node::with([Vm::new(101)]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    daemon.eventually("VM 101 is managed", has_a_vm);
    let commands = "doctor 999, doctor 999 --output-format json, prepare 999, manage 999, explain 999, apply 999, \
        release 999, hint 999 --cpu 2, ledger 999, check-config --vm 999, backtest --vm 999, history 999, \
        history --samples 999, trends 999";
    for command in commands.split(", ") {
        let run = node.agent(command.split_whitespace());
        assert_eq!((run.code, run.stdout.as_str()), (Some(1), ""), "{command}");
        let expected = "vm-autoscale: there is no VM or container 999 in this cluster; `qm list` and `pct list` show those of this node\n";
        assert_eq!(run.stderr, expected, "{command}");
    }
}

#[test]
fn an_option_without_a_command_prints_the_help_with_all_commands() {
    let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_vm-autoscale"));
    command.args(["--root", "/nonexistent"]);
    let run = support::Run::execute(command, "--root");
    assert_eq!(run.code, Some(2), "{run:?}");
    let help = &run.stderr;
    assert!(help.contains("  check-config "), "{help}");
    assert!(!help.contains("__complete"), "{help}");
}

#[test]
fn no_json_object_has_a_key_twice() {
    let node = Node::with([Vm::new(101), Vm::new(102).without_hotplug()]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    daemon.eventually("the agent has both VMs", |state| {
        state["vms"].as_array().is_some_and(|vms| vms.len() == 2)
    });
    for command in [
        "doctor",
        "doctor 101",
        "status",
        "status --cluster",
        "explain 101",
        "history",
        "prepare 102",
        "check-config --vm 101",
    ] {
        let words = command.split(' ').chain(["--output-format", "json"]);
        let run = node.agent(words);
        let once: Result<KeysOnce, _> = serde_json::from_str(&run.stdout);
        assert!(once.is_ok(), "{command}: {:?}: {}", once.err(), run.stdout);
    }
}

#[test]
fn history_says_when_there_is_more_than_it_shows() {
    let node = Node::with([Vm::new(101)]);
    node.write_config(QUICK);
    run_once(&node);
    run_once(&node);
    let all = node.agent(["history"]).succeeded();
    assert_eq!(all.stderr, "", "{all:?}");
    let two = node.agent(["history", "-n", "2"]).succeeded();
    assert_eq!(two.stdout.lines().count(), 2);
    let text = "earlier events are not shown; to see more: --last 20";
    assert!(two.stderr.contains(text), "{two:?}");
}

#[test]
fn printing_ends_when_the_reader_has_gone() {
    let node = Node::with([Vm::new(101)]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    daemon.eventually("the agent has the VM", has_a_vm);
    for command in [
        "status --watch",
        "status",
        "explain 101",
        "doctor",
        "history",
        "check-config --vm 101",
        "resume",
        "completions bash",
    ] {
        let mut shell = std::process::Command::new("bash");
        shell.args(["-c", "exec 3> >(true); wait $!; exec \"$@\" >&3", "-"]);
        shell.args([env!("CARGO_BIN_EXE_vm-autoscale"), "--root"]);
        shell.arg(node.root()).args(command.split(' '));
        let run = support::Run::execute(shell, command);
        assert!(matches!(run.code, Some(0 | 3)), "{command}: {run:?}");
        assert!(!run.stderr.contains("ipe"), "{command}: {run:?}");
    }
}

fn has_a_vm(state: &serde_json::Value) -> bool {
    state["vms"].as_array().is_some_and(|vms| !vms.is_empty())
}

/// A daemon that starts and stops, both of which are events.
fn run_once(node: &Node) {
    let daemon = node.daemon();
    // The state file of an earlier daemon has the VM too.
    daemon.eventually("this agent has the VM", |state| {
        state["agent"]["pid"] == daemon.pid() && has_a_vm(state)
    });
    assert!(daemon.stop().success());
}

/// A JSON document in which no object has a key twice.
struct KeysOnce;

impl<'de> serde::Deserialize<'de> for KeysOnce {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(KeysOnceVisitor)
    }
}

struct KeysOnceVisitor;

impl<'de> serde::de::Visitor<'de> for KeysOnceVisitor {
    type Value = KeysOnce;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("JSON")
    }

    fn visit_map<A: serde::de::MapAccess<'de>>(self, mut map: A) -> Result<KeysOnce, A::Error> {
        let mut keys = std::collections::BTreeSet::new();
        while let Some((key, KeysOnce)) = map.next_entry::<String, KeysOnce>()? {
            if !keys.insert(key.clone()) {
                return Err(serde::de::Error::custom(format!("{key:?} is there twice")));
            }
        }
        Ok(KeysOnce)
    }

    fn visit_seq<A: serde::de::SeqAccess<'de>>(self, mut seq: A) -> Result<KeysOnce, A::Error> {
        while seq.next_element::<KeysOnce>()?.is_some() {}
        Ok(KeysOnce)
    }

    fn visit_bool<E>(self, _: bool) -> Result<KeysOnce, E> {
        Ok(KeysOnce)
    }

    fn visit_i64<E>(self, _: i64) -> Result<KeysOnce, E> {
        Ok(KeysOnce)
    }

    fn visit_u64<E>(self, _: u64) -> Result<KeysOnce, E> {
        Ok(KeysOnce)
    }

    fn visit_f64<E>(self, _: f64) -> Result<KeysOnce, E> {
        Ok(KeysOnce)
    }

    fn visit_str<E>(self, _: &str) -> Result<KeysOnce, E> {
        Ok(KeysOnce)
    }

    fn visit_unit<E>(self) -> Result<KeysOnce, E> {
        Ok(KeysOnce)
    }
}

#[test]
fn no_command_deletes_a_line_that_proxmox_ve_does_not_understand() {
    let node =
        Node::with([Vm::new(101).cores(8).cpu(6.5), Vm::new(102).tags(""), Vm::new(103).tags("")]);
    // The agent itself does not know the options of each version.
    node.set_conf(101, "mykey", Some("precious"));
    node.set_conf(102, "mykey", Some("precious"));
    node.set_conf(103, "hostpci0", Some("01:00.0\nhostpci1 02:00.0"));
    node.write_config(QUICK);
    let daemon = node.daemon();
    eventually("Proxmox VE is asked", || {
        let asked = |argv: &Vec<String>| argv[..] == ["qm", "config", "101"];
        node.commands().iter().any(asked)
    });
    decides(&daemon, 5);
    assert_eq!(node.vm(101).vcpus, 1);
    assert!(node.conf(101).contains("mykey: precious\n"));
    for (vm, line) in [("102", "mykey"), ("103", "hostpci1 02:00.0")] {
        let run = node.agent(["manage", vm]);
        assert_eq!(run.code, Some(1), "{run:?}");
        let why = run.stderr.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(why.contains(line) && why.contains("would delete"), "{why}");
        assert!(node.conf(vm.parse().unwrap()).contains(line));
    }
    node.set_conf(101, "mykey", None);
    eventually("the agent changes the VM", || node.vm(101).vcpus >= 7);
}
