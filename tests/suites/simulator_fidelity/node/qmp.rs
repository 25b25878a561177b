//! The simulated QEMU monitor: it answers in the recorded shapes, serves one client at a time, and fails on command.

use std::io::ErrorKind;
use std::time::Duration;

use super::*;
use crate::support::Monitor;
use crate::support::scenario::MonitorState;

/// Long enough to see that no greeting comes.
const A_WHILE: Duration = Duration::from_millis(500);

/// Replaces every leaf by its type, and every list by its distinct elements.
fn shape(value: &Value) -> Value {
    match value {
        Value::Null => json!("null"),
        Value::Bool(_) => json!("boolean"),
        Value::Number(_) => json!("number"),
        Value::String(_) => json!("string"),
        Value::Array(list) => {
            let mut shapes: Vec<Value> = list.iter().map(shape).collect();
            shapes.sort_by_key(Value::to_string);
            shapes.dedup();
            Value::Array(shapes)
        }
        Value::Object(map) => map.iter().map(|(key, value)| (key.clone(), shape(value))).collect(),
    }
}

fn recording(text: &str) -> Vec<Value> {
    let recording: Value = serde_json::from_str(text).unwrap();
    let replies = recording.as_object().unwrap().values().next().unwrap();
    replies.as_array().unwrap().clone()
}

#[test]
fn qmp_answers_have_the_recorded_shapes() {
    let node = Node::with([recorded_vm()]);
    eventually("the guest has reported", || {
        let reply = node.monitor(101).get("query-balloon", json!({}));
        reply.get("last_update").is_some()
    });
    let mut monitor = node.monitor(101);
    let asked = [
        ("query-status", json!({})),
        ("query-balloon", json!({})),
        ("qom-get", guest_stats()),
        ("query-cpus-fast", json!({})),
        ("query-hotpluggable-cpus", json!({})),
        ("query-memory-devices", json!({})),
        ("query-memory-size-summary", json!({})),
        ("query-version", json!({})),
    ];
    let recorded =
        recording(include_str!("../../../data/recordings/qmp-balloon-and-guest-stats.json"));
    assert_eq!(recorded.len(), asked.len());
    for ((command, arguments), expected) in asked.into_iter().zip(recorded) {
        let reply = monitor.ask(command, arguments).unwrap();
        assert_eq!(shape(&reply), shape(&expected), "{command}: {reply}");
    }
}

#[test]
fn a_vm_without_a_balloon_answers_as_recorded() {
    let vm = Vm::new(102).without_hotplug().cores(2).memory(1024).balloon(0).set("kvm", 0);
    let node = Node::with([vm]);
    let mut monitor = node.monitor(102);
    let recorded = recording(include_str!("../../../data/recordings/qmp-no-balloon-device.json"));
    let replies = [
        monitor.ask("query-balloon", json!({})).unwrap(),
        monitor.ask("qom-get", guest_stats()).unwrap(),
    ];
    assert_eq!(replies[..], recorded[..2], "errors are the same to the letter");
    let cpus = monitor.ask("query-cpus-fast", json!({})).unwrap();
    assert_eq!(shape(&cpus), shape(&recorded[2]));
    let paths = |reply: &Value| {
        let cpus = reply["return"].as_array().unwrap().clone();
        cpus.iter().map(|cpu| cpu["qom-path"].clone()).collect::<Vec<_>>()
    };
    assert_eq!(paths(&cpus), paths(&recorded[2]));
    assert_eq!(monitor.ask("query-memory-devices", json!({})).unwrap(), recorded[3]);
}

#[test]
fn the_monitor_serves_one_client_at_a_time() {
    let node = Node::with([Vm::new(101)]);
    let path = node.path("run/qemu-server/101.qmp");
    let first = node.monitor(101);
    let second = Monitor::connect_within(&path, A_WHILE);
    assert_eq!(
        second.unwrap_err().kind(),
        ErrorKind::WouldBlock,
        "the second client connects but is not greeted"
    );
    drop(first);
    assert!(Monitor::connect(&path).is_ok());
}

#[test]
fn a_monitor_hangs_refuses_and_recovers_on_command() {
    let node = Node::with([Vm::new(101)]);
    let path = node.path("run/qemu-server/101.qmp");
    let become_ = |state| node.control(&Command::Monitor { vm: 101, state });
    become_(MonitorState::Hangs);
    let hanging = Monitor::connect_within(&path, A_WHILE);
    assert_eq!(hanging.unwrap_err().kind(), ErrorKind::WouldBlock);
    become_(MonitorState::Refuses);
    eventually("the socket refuses", || {
        Monitor::connect(&path).is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
    });
    become_(MonitorState::Answers);
    eventually("the socket answers", || Monitor::connect(&path).is_ok());
}

#[test]
fn the_answer_for_a_client_that_has_left_goes_to_the_waiting_one() {
    use std::io::{BufRead, BufReader, Write};
    use std::os::unix::net::UnixStream;

    let node = Node::with([Vm::new(101)]);
    let path = node.path("run/qemu-server/101.qmp");
    let become_ = |state| node.control(&Command::Monitor { vm: 101, state });
    let mut first = UnixStream::connect(&path).unwrap();
    BufReader::new(&first).lines().next().unwrap().unwrap();
    become_(MonitorState::Hangs);
    let request = br#"{"execute": "qmp_capabilities", "id": 7}"#;
    first.write_all(request).unwrap();
    drop(first);
    let second = UnixStream::connect(&path).unwrap();
    second.set_read_timeout(Some(60 * A_WHILE)).unwrap();
    become_(MonitorState::Answers);
    let after_greeting = BufReader::new(second).lines().nth(1).unwrap().unwrap();
    let late: Value = serde_json::from_str(&after_greeting).unwrap();
    assert_eq!(late, json!({"return": {}, "id": 7}));
}

#[test]
fn a_save_without_a_volume_makes_qemu_refuse_the_next_as_recorded() {
    let node = Node::with([recorded_vm()]);
    let mut monitor = node.monitor(101);
    let recorded = include_str!("../../../data/recordings/savevm.txt");
    let (recorded, _) = recorded.split_once("# a cancelled save").unwrap();
    let lines = |mark| {
        let lines = recorded.lines().filter_map(move |it| it.strip_prefix(mark));
        lines.map(|json| serde_json::from_str::<Value>(json).unwrap())
    };
    for (request, expected) in lines("> ").zip(lines("< ")) {
        let arguments = request.get("arguments").cloned().unwrap_or(json!({}));
        let command = request["execute"].as_str().unwrap();
        let reply = monitor.ask(command, arguments).unwrap();
        assert_eq!(shape(&reply), shape(&expected), "{request}");
        for part in ["/error", "/return/status"] {
            assert_eq!(reply.pointer(part), expected.pointer(part), "{request}");
        }
    }
}
