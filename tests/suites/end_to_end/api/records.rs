//! Each command has a true entry in the history, also if a stop, a kill or another command interrupts it.

use std::io::Write;
use std::os::unix::net::UnixStream;

use nix::sys::stat::Mode;
use nix::unistd::mkfifo;

use super::http::{answer, ask, ask_as, connect, head};
use super::{RECOMMEND, decided, last_command};
use crate::support::{Daemon, Node, Vm, eventually, history_says};

/// A node with a recommendation for VM 101, and with VM 102, which is neither managed nor prepared.
fn node() -> (Node, Daemon) {
    let node = Node::with([101, 102].map(|id| Vm::new(id).cores(8).vcpus(1)));
    node.set_conf(102, "tags", None);
    node.set_conf(102, "hotplug", None);
    node.write_config(RECOMMEND);
    let daemon = node.daemon();
    daemon.eventually("a change is recommended", |state| {
        state["vms"][0]["cpu"]["recommended"].is_number()
    });
    (node, daemon)
}

/// Sends a command for VM 101 without waiting for its answer.
fn send(node: &Node, method: &str, command: &str) -> UnixStream {
    let mut connection = connect(node);
    let request = head(method, &format!("guests/qemu/101/{command}"), 0);
    connection.write_all(request.as_bytes()).unwrap();
    connection
}

/// Sends a command for VM 101 and waits until its first `qm set`, which takes six seconds, has started.
fn send_slow(node: &Node, command: &str) -> UnixStream {
    node.faults("- {command: qm, args: set, do: delay, seconds: 6, times: 1}\n");
    let connection = send(node, "POST", command);
    let is_set = |words: &Vec<String>| words.iter().any(|word| word == "set");
    eventually("qm runs", || node.commands().iter().any(is_set));
    connection
}

#[test]
fn a_stop_keeps_a_waiting_release_and_records_the_other_waiting_commands() {
    let (node, daemon) = node();
    let _apply = send_slow(&node, "apply");
    let prepare = send(&node, "POST", "prepare");
    let release = send(&node, "POST", "release");
    daemon.eventually("the release waits", |state| state["releases"][0]["vmid"] == 101);
    daemon.stop();
    assert_eq!(answer(prepare).status, 503);
    assert_eq!(answer(release).status, 202);
    history_says(&node, 101, "prepare by root@pam: failed: the agent stopped before");

    let _daemon = node.daemon();
    eventually("the VM is released", || !node.conf(101).contains("autoscale"));
    assert_eq!(node.vm(101).vcpus, 1);
}

#[test]
fn the_start_after_a_kill_records_the_interrupted_command_once() {
    let (node, daemon) = node();
    let _apply = send_slow(&node, "apply");
    eventually("the command is noted", || node.path("var/lib/vm-autoscale/commands.json").exists());
    daemon.crash();
    for _ in 0..2 {
        let daemon = node.daemon();
        decided(&daemon);
        daemon.stop();
    }
    let history = node.agent(["history"]).succeeded().stdout;
    let entries = history.matches("apply by root@pam: failed: the agent ended");
    assert_eq!(entries.count(), 1, "{history}");
}

#[test]
fn a_kill_records_the_interrupted_withdrawal_of_a_hint_but_no_repeated_request() {
    let (node, daemon) = node();
    let (hints, hint) = ("guests/qemu/101/hints", r#"{"cpu": 3, "for": 600}"#);
    for _ in 0..2 {
        let answer = ask_as(&node, "POST", hints, hint, &["Idempotency-Key: 7"]);
        assert_eq!(answer.status, 200);
    }

    // The withdrawal hangs while it reads the stored hints.
    let stored = node.path("etc/pve/vm-autoscale/users/101.json");
    std::fs::remove_file(&stored).unwrap();
    mkfifo(&stored, Mode::S_IRWXU).unwrap();
    let _withdrawal = send(&node, "DELETE", "hints");
    eventually("the command is noted", || {
        std::fs::read_to_string(node.path("var/lib/vm-autoscale/commands.json"))
            .is_ok_and(|noted| noted.contains("withdraw"))
    });
    daemon.crash();
    std::fs::remove_file(&stored).unwrap();

    let _daemon = node.daemon();
    last_command(&node, "/order/command", "withdraw");
    let history = node.agent(["history"]).succeeded().stdout;
    let interrupted = history.matches("by root@pam: failed: the agent ended");
    assert_eq!(interrupted.count(), 1, "{history}");
}

#[test]
fn a_command_whose_qm_changes_nothing_fails() {
    let (node, _daemon) = node();
    node.faults("- {command: qm, args: set, do: nothing}\n");
    ask(&node, "POST", "guests/qemu/102/manage", "");
    let entry = last_command(&node, "/order/command", "manage");
    assert_eq!(entry["outcome"], "failed", "{entry}");
    assert!(entry["detail"].as_str().unwrap().contains("did not change"), "{entry}");
}

#[test]
fn a_release_that_is_replaced_or_cancelled_gets_an_answer_and_an_entry() {
    let (node, _daemon) = node();
    let _apply = send_slow(&node, "apply");
    let releases = [(); 2].map(|()| send(&node, "POST", "release"));
    history_says(&node, 101, "release by root@pam: waiting: a newer release command");
    assert_eq!(answer(send(&node, "DELETE", "release")).status, 200);
    let mut statuses = releases.map(|release| answer(release).status);
    statuses.sort_unstable();
    assert_eq!(statuses, [202, 409]);
    history_says(&node, 101, "root@pam cancelled the release");
}

#[test]
fn apply_works_right_after_resume() {
    let (node, daemon) = node();
    node.agent(["pause"]).succeeded();
    daemon.eventually("the pause holds", |state| {
        state["vms"][0]["cpu"]["reason"]["code"] == "paused"
    });
    assert_eq!(ask(&node, "POST", "node/resume", "").status, 200);
    node.agent(["apply", "101"]).succeeded();
}

#[test]
fn offline_commands_are_recorded_in_one_line_each_and_a_dry_run_records_nothing() {
    let node = Node::with([Vm::new(101)]);
    node.set_conf(101, "tags", None);
    node.write_config(RECOMMEND);
    let dry_run = node.daemon_with(["--dry-run"]);
    dry_run.says("no guest is managed");
    dry_run.stop();
    node.agent(["pause", "--offline", "--reason", "a\nb"]).succeeded();
    assert_eq!(node.agent(["release", "101", "--offline"]).code, Some(1));
    let history = node.agent(["history", "--output-format", "json"]).json();
    assert_eq!(history[0]["order"]["reason"], "a?b", "{history}");
    assert_eq!(history[1]["outcome"], "refused", "{history}");
}
