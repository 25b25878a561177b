//! Each command through the socket: its effect, its response, and its entry in journal and history.

use std::io::Write;

use serde_json::{Value, json};

use super::http::{answer, ask, ask_as, connect, head};
use super::{QUICK, RECOMMEND, decided, last_command};
use crate::support::{Daemon, Node, Vm, eventually};

/// The recommendation for the CPU of VM 101, as `expect` has it.
fn recommended(daemon: &Daemon) -> Value {
    let mut cpu = Value::Null;
    eventually("a change is recommended", || {
        cpu = daemon.state().unwrap_or_default()["vms"][0]["cpu"].clone();
        cpu["recommended"].is_number()
    });
    json!([{ "from": { "cpu": cpu["allocation"] }, "to": { "cpu": cpu["recommended"] } }])
}

#[test]
fn pause_and_resume_show_in_status_at_once_and_name_their_actor() {
    let node = Node::with([Vm::new(101).cores(8).vcpus(1).cpu(0.2)]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    decided(&daemon);
    node.agent(["pause", "--reason", "storage\nis moved"]).succeeded();
    eventually("status shows the pause", || {
        let paused = node.agent(["status"]);
        paused.code == Some(3) && paused.stdout.contains("Paused by root@pam on pve1")
    });
    let doctor = node.agent(["doctor", "101"]).stdout;
    assert!(doctor.contains("WARN Paused by root@pam"), "{doctor}");
    daemon.says("pause by root@pam (storage?is moved)");
    let command = last_command(&node, "/order/command", "pause");
    assert_eq!(command["by"], "root@pam");
    assert_eq!(command["outcome"], "done");

    node.set_load(101, |load| load.cpu = crate::support::scenario::Curve::Constant(6.0));
    daemon.eventually("the pause holds", |state| {
        state["vms"][0]["cpu"]["reason"]["code"] == "paused"
    });
    assert_eq!(node.vm(101).vcpus, 1);
    let resumed = node.agent(["resume"]).succeeded().stdout;
    assert!(resumed.contains("this node is resumed"), "{resumed}");
    eventually("status shows no pause", || {
        let resumed = node.agent(["status"]);
        resumed.code == Some(0) && !resumed.stdout.contains("Paused")
    });
    eventually("the agent goes on", || node.vm(101).vcpus > 1);
    let again = node.agent(["resume"]).succeeded().stdout;
    assert!(again.contains("was not paused"), "{again}");
    last_command(&node, "/detail", "no pause was active");
}

#[test]
fn a_command_that_the_agent_reads_after_its_deadline_is_not_carried_out() {
    let node = Node::with([Vm::new(101)]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    decided(&daemon);
    let late = ask_as(&node, "POST", "node/pause", "{}", &["X-Deadline: 1000"]);
    assert_eq!(late.status, 408, "{late:?}");
    assert!(daemon.state().unwrap()["pause"].is_null());
}

#[test]
fn the_pause_of_the_node_outlasts_that_of_the_cluster() {
    let node = Node::with([Vm::new(101)]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    decided(&daemon);
    node.agent(["pause", "--cluster"]).succeeded();
    node.agent(["pause"]).succeeded();
    let resumed = node.agent(["resume", "--cluster"]).succeeded().stdout;
    assert!(resumed.contains("this node is still paused"), "{resumed}");
    daemon.eventually("the node's own pause shows", |state| state["pause"]["cluster"] == false);
    let command = last_command(&node, "/order/command", "resume");
    assert_eq!(command["order"]["scope"], "cluster");
}

#[test]
fn without_an_agent_each_command_says_so_and_offline_does_without() {
    let node = Node::with([Vm::new(101).cores(8).vcpus(1).cpu(6.0)]);
    node.write_config(QUICK);
    for command in [
        vec!["apply", "101"],
        vec!["manage", "101"],
        vec!["release", "--all"],
        vec!["release", "101", "--cancel"],
    ] {
        let run = node.agent(&command);
        assert_eq!(run.code, Some(1), "{command:?}: {run:?}");
        for part in [
            "the agent does not run on this node",
            "`release --all` works without the agent: add --offline",
        ] {
            assert!(run.stderr.contains(part), "{run:?}");
        }
    }
    node.agent(["pause", "--offline", "--reason", "no agent"]).succeeded();
    last_command(&node, "/order/reason", "no agent");
    let daemon = node.daemon();
    daemon.eventually("the agent finds the pause", |state| state["pause"]["reason"] == "no agent");
    let beside = node.agent(["resume", "--offline"]);
    assert_eq!(beside.code, Some(1), "{beside:?}");
    assert!(beside.stderr.contains("another vm-autoscale runs"), "{beside:?}");
    daemon.stop();
    node.agent(["resume", "--offline"]).succeeded();
    last_command(&node, "/order/command", "resume");
}

#[test]
fn without_an_agent_status_shows_a_damaged_pause_file_as_a_pause() {
    let node = Node::with([Vm::new(101)]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    decided(&daemon);
    daemon.stop();
    node.write("var/lib/vm-autoscale/pause.json", "{");
    let status = node.agent(["status"]).stdout;
    assert!(status.contains("Paused by the file /"), "{status}");
}

#[test]
fn apply_makes_only_the_change_that_the_caller_expects() {
    let node = Node::with([Vm::new(101).cores(8).vcpus(1).cpu(8.0)]);
    node.write_config(RECOMMEND);
    let daemon = node.daemon();
    let expect = recommended(&daemon);
    let other =
        json!({ "resource": "cpu", "expect": [{ "from": { "cpu": 1 }, "to": { "cpu": 0.5 } }] });
    let path = "guests/qemu/101/apply";
    let changed = ask(&node, "POST", path, &other.to_string());
    assert_eq!((changed.status, &changed.body["code"]), (409, &json!("changed")));
    assert_eq!(changed.body["data"]["recommended"], expect, "the new one");
    assert_eq!(node.vm(101).vcpus, 1);
    last_command(&node, "/outcome", "refused");

    let fields = json!({ "resource": "cpu", "expect": expect }).to_string();
    let applied = ask(&node, "POST", path, &fields);
    assert_eq!(applied.status, 200, "{applied:?}");
    assert_eq!(applied.body["data"][0]["outcome"], "applied");
    assert!(node.vm(101).vcpus > 1);
    let command = last_command(&node, "/outcome", "done");
    assert!(command["detail"].as_str().unwrap().ends_with(" applied"), "{command}");
    daemon.says("VM 101 (vm101): apply by root@pam: vCPUs 1 → ");
    // The change is the agent's own: the agent does not report it as a manual change later.
    let state = daemon.state().unwrap();
    daemon.eventually("the agent decides again", |now| now["at"] != state["at"]);
    assert!(!daemon.log().contains("by hand"), "{}", daemon.log());
}

#[test]
fn two_clients_at_once_make_one_change() {
    let node = Node::with([Vm::new(101).cores(8).vcpus(1).cpu(8.0)]);
    node.write_config(RECOMMEND);
    node.faults("- {command: qm, args: set --vcpus, do: delay, seconds: 2}\n");
    let daemon = node.daemon();
    recommended(&daemon);
    let body = r#"{"resource": "cpu"}"#;
    let request = head("POST", "guests/qemu/101/apply", body.len()) + body;
    let both = [connect(&node), connect(&node)];
    for mut stream in &both {
        stream.write_all(request.as_bytes()).unwrap();
    }
    let mut answers = both.map(|stream| answer(stream).status);
    answers.sort_unstable();
    assert_eq!(answers, [200, 409]);
    let sets = node.commands().into_iter();
    let sets = sets.filter(|line| format!("{line:?}").contains("--vcpus")).count();
    assert_eq!(sets, 1);
}

#[test]
fn a_client_that_leaves_loses_the_answer_and_not_the_change() {
    let node = Node::with([Vm::new(101).cores(8).vcpus(1).cpu(8.0)]);
    node.write_config(RECOMMEND);
    let daemon = node.daemon();
    recommended(&daemon);
    let mut stream = connect(&node);
    let request = head("POST", "guests/qemu/101/apply", 0);
    stream.write_all(request.as_bytes()).unwrap();
    eventually("the change has begun", || {
        daemon.state().unwrap()["vms"][0]["cpu"]["reason"]["code"] == "in_progress"
            || node.vm(101).vcpus > 1
    });
    drop(stream);
    eventually("the change is made", || node.vm(101).vcpus > 1);
    eventually("and recorded", || {
        // The line also has the memory, if that has a recommendation by then.
        let is_record =
            |line: &str| line.contains("apply by root@pam: ") && line.contains("vCPUs 1 → ");
        daemon.log().lines().any(is_record)
    });
}

#[test]
fn reload_answers_with_the_fault_and_keeps_the_settings() {
    let node = Node::with([Vm::new(101)]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    decided(&daemon);
    let good = ask(&node, "POST", "node/reload", "");
    assert_eq!(good.status, 200, "{good:?}");
    let origin = good.body["data"]["origin"].as_str().unwrap();
    assert!(origin.ends_with("config.yaml"), "{origin}");
    node.write_config("check_intervall: 1s\n");
    let bad = ask(&node, "POST", "node/reload", "");
    assert_eq!((bad.status, &bad.body["code"]), (500, &json!("failed")));
    assert!(bad.body["message"].as_str().unwrap().contains("check_interval"), "{bad:?}");
    last_command(&node, "/outcome", "failed");
}

#[test]
fn the_state_a_guest_and_its_events_are_read_as_the_command_line_shows_them() {
    let node = Node::with([Vm::new(101).name("web").cores(8).vcpus(1).cpu(6.0)]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    eventually("the agent scales it", || node.vm(101).vcpus >= 6);
    daemon.eventually("and shows that", |state| state["vms"][0]["cpu"]["outcome"] == "applied");
    let state = ask(&node, "GET", "node", "");
    assert_eq!(state.body["data"]["node"], "pve1", "{state:?}");
    let guests = ask(&node, "GET", "guests", "");
    assert_eq!(guests.body["data"][0]["name"], "web");
    let mut guest = Value::Null;
    eventually("its change is in the history", || {
        guest = ask(&node, "GET", "guests/qemu/101", "").body["data"].clone();
        guest["changes"][0]["event"] == "changed"
    });
    let explained = node.agent(["explain", "101", "--output-format", "json"]).succeeded().json();
    let fields =
        |value: &Value| -> Vec<String> { value.as_object().unwrap().keys().cloned().collect() };
    assert_eq!(fields(&guest), fields(&explained));
    let events = ask(&node, "GET", "guests/qemu/101/events", "");
    let kinds = events.body["data"].as_array().unwrap().iter();
    let kinds: Vec<&str> = kinds.map(|event| event["event"].as_str().unwrap()).collect();
    assert!(kinds.contains(&"taken_over") && kinds.contains(&"changed"), "{kinds:?}");
    for path in ["guests/qemu/999", "guests/qemu/999/apply", "guests/qemu/999/release"] {
        let method = if path.ends_with("999") { "GET" } else { "POST" };
        let unknown = ask(&node, method, path, "");
        assert_eq!(unknown.status, 404, "{path}: {unknown:?}");
    }
}
