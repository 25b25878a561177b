//! The QEMU guest agent, as a mock on the socket of a simulated VM. `tests/suites/real_guests` has the real one.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use serde_json::{Value, json};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::Mib;
use vm_autoscale_pve::guest_agent::{GuestAgentError, GuestAgents};

use crate::containers::guest_state;
use crate::hand::decides;
use crate::support::{Node, QUICK, Vm, eventually};

/// `MemTotal: 4096000 kB` and `MemAvailable: 3072000 kB`, in base 64.
const MEMINFO: &str = "TWVtVG90YWw6IDQwOTYwMDAga0IKTWVtQXZhaWxhYmxlOiAzMDcyMDAwIGtCCg==";
/// The need that follows for a VM of 4 GiB.
const NEED: Mib = Mib(1096);

/// The guest agent of VM 101. It ends when this value is dropped.
struct Mock {
    socket: PathBuf,
    requests: Arc<Mutex<Vec<Value>>>,
    ended: Arc<AtomicBool>,
}

/// Gets a command and its usual answer, and returns the answer to send.
type Behaviour = fn(&str, String) -> String;

impl Mock {
    fn start(node: &Node, behaviour: Behaviour) -> Self {
        let mock = Self {
            socket: node.path("run/qemu-server/101.qga"),
            requests: Arc::default(),
            ended: Arc::default(),
        };
        let listener = UnixListener::bind(&mock.socket).unwrap();
        let (requests, ended) = (Arc::clone(&mock.requests), Arc::clone(&mock.ended));
        std::thread::spawn(move || {
            for stream in
                listener.incoming().flatten().take_while(|_| !ended.load(Ordering::SeqCst))
            {
                for line in BufReader::new(&stream).split(b'\n').map_while(Result::ok) {
                    let request: Value = serde_json::from_slice(&line).unwrap();
                    let answer =
                        behaviour(request["execute"].as_str().unwrap(), usual_answer(&request));
                    requests.lock().unwrap().push(request);
                    // `ÿ` becomes the delimiter. The client can have left.
                    let _ = (&stream).write_all(&Vec::from_iter(answer.chars().map(|c| c as u8)));
                }
            }
        });
        mock
    }

    /// The arguments of each request for `command`.
    fn got(&self, command: &str) -> Vec<Value> {
        let requests = self.requests.lock().unwrap();
        let matching = requests.iter().filter(|request| request["execute"] == command);
        matching.map(|request| request["arguments"].clone()).collect()
    }

    fn visits(&self) -> usize {
        self.got("guest-info").len()
    }
}

impl Drop for Mock {
    fn drop(&mut self) {
        self.ended.store(true, Ordering::SeqCst);
        let _ = UnixStream::connect(&self.socket);
        let _ = std::fs::remove_file(&self.socket);
    }
}

fn usual_answer(request: &Value) -> String {
    let answer = |value: Value| format!("{}\n", json!({"return": value}));
    // As in qemu-guest-agent 3.1.
    if request.get("id").is_some() {
        return format!("{}\n", json!({"error": {"desc": "the member id is unexpected"}}));
    }
    let commands = ["file-open", "file-read", "file-close", "get-vcpus", "set-vcpus"];
    let commands = commands.map(|name| json!({"name": format!("guest-{name}"), "enabled": true}));
    match request["execute"].as_str().unwrap() {
        "guest-sync-delimited" => format!("ÿ{}", answer(request["arguments"]["id"].clone())),
        "guest-info" => answer(json!({"supported_commands": commands})),
        "guest-file-open" => answer(json!(1000)),
        "guest-file-read" => answer(json!({"buf-b64": MEMINFO})),
        "guest-get-vcpus" => {
            answer(json!([{"logical-id": 0, "online": true}, {"logical-id": 1, "online": false}]))
        }
        _ => answer(json!({})),
    }
}

fn without_balloon() -> Node {
    Node::with([Vm::new(101).without_hotplug().balloon(0).set("agent", 1)])
}

fn agents(node: &Node) -> GuestAgents {
    GuestAgents::new(Layout::new(node.root()), "pve1".parse().unwrap())
}

fn need(agents: &GuestAgents) -> Result<Mib, GuestAgentError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.unwrap().block_on(agents.memory_need("101".parse().unwrap()))
}

#[test]
fn report_asks_the_guest_agent_once_and_only_on_request() {
    let node = without_balloon();
    let mock = Mock::start(&node, |_, usual| usual);
    let peak = |more: &[&str]| {
        let run = node.agent([&["report", "--output-format", "json"], more].concat());
        run.json()["guests"][0]["memory"]["peak"].as_f64()
    };
    assert_eq!((peak(&[]), mock.visits()), (None, 0));
    assert_eq!((peak(&["--guest-agent"]), mock.visits()), (Some(NEED.as_f64()), 1));
    node.write_config("vms: {101: {guest_agent: read}}\n");
    assert_eq!(peak(&[]), Some(NEED.as_f64()));
    assert_eq!(mock.got("guest-file-close").len(), 2);
}

#[test]
fn the_daemon_stores_the_need_of_a_managed_vm_and_changes_nothing_for_it() {
    let node = without_balloon();
    let mock = Mock::start(&node, |_, usual| usual);
    node.write_config(&format!("{QUICK}    guest_agent: read\n"));
    let (before, daemon) = (node.conf(101), node.daemon());
    crate::support::eventually_within(
        std::time::Duration::from_secs(150),
        "the guest agent is asked",
        || !mock.got("guest-file-close").is_empty(),
    );
    decides(&daemon, 3);
    assert!(daemon.stop().success());
    let series =
        node.agent(["history", "--samples", "101", "--output-format", "json"]).succeeded().json();
    assert!(
        series["memory"]["peak"].as_array().unwrap().contains(&json!(NEED.as_f64())),
        "{series}"
    );
    assert_eq!(node.conf(101), before);
}

#[test]
fn a_locked_vm_is_not_visited() {
    let node = without_balloon();
    let mock = Mock::start(&node, |_, usual| usual);
    let held = node.lock_config(101);
    assert_eq!(need(&agents(&node)), Err(GuestAgentError::Locked));
    drop(held);
    node.set_conf(101, "lock", Some("backup"));
    assert_eq!((need(&agents(&node)), mock.visits()), (Err(GuestAgentError::Locked), 0));
}

#[test]
fn a_faulty_agent_gives_an_error_and_keeps_no_file_open() {
    let node = without_balloon();
    assert!(matches!(need(&agents(&node)), Err(GuestAgentError::Unreachable(_))));
    let faults: [(Behaviour, &str); 8] = [
        (
            |_, _| "{\"error\": {\"desc\": \"disabled\"}}\n".into(),
            "an error for guest-sync-delimited",
        ),
        (|_, _| String::new(), "does not answer"),
        (
            |command, usual| {
                static HAS_OPENED: AtomicBool = AtomicBool::new(false);
                if HAS_OPENED.fetch_or(command == "guest-file-open", Ordering::SeqCst) {
                    String::new()
                } else {
                    usual
                }
            },
            "does not answer",
        ),
        (|_, usual| usual.replace("true", "false"), "does not allow guest-file-open"),
        (|_, usual| usual.replace("guest-file-close", "other"), "does not allow guest-file-close"),
        (|_, usual| usual.replace(MEMINFO, &"A".repeat(2 << 20)), "too long"),
        (|_, usual| usual.replace(MEMINFO, "AAAA"), "lacks MemTotal"),
        (|_, usual| usual.replace("buf-b64", "\""), "protocol"),
    ];
    for (behaviour, expected) in faults {
        let mock = Mock::start(&node, behaviour);
        let why = need(&agents(&node)).unwrap_err().to_string();
        assert!(why.contains(expected), "{expected}: {why}");
        eventually("each file is closed", || {
            mock.got("guest-file-open").len() == mock.got("guest-file-close").len()
        });
    }
}

#[test]
fn a_silent_agent_is_left_alone_and_its_late_answers_are_skipped() {
    let node = without_balloon();
    let (silent, known) = (Mock::start(&node, |_, _| String::new()), agents(&node));
    assert_eq!([need(&known), need(&known)], [const { Err(GuestAgentError::Silent) }; 2]);
    assert_eq!(silent.visits(), 1);
    drop(silent);

    // The answers to an earlier opening of a file, to Proxmox VE, and half an answer.
    let late = Mock::start(&node, |_, usual| {
        let stale =
            "ÿ{\"return\": 1}\n{\"return\": 7}\nÿ{\"return\": 388401}\n{\"return\": 6}\n{\"retÿ";
        usual.replace('ÿ', stale)
    });
    assert_eq!(need(&agents(&node)), Ok(NEED));
    assert_eq!(late.got("guest-file-close"), [json!({"handle": 7}), json!({"handle": 1000})]);
}

#[test]
fn vcpus_are_brought_online_by_default_but_only_in_the_mode_auto() {
    let vm = Vm::new(101).set("agent", 1).cpu(3.0);
    let node = Node::with([vm.guest(|guest| guest.onlines_vcpus = false)]);
    let mock = Mock::start(&node, |_, usual| usual);
    node.write_config(&format!("{QUICK}    guest_agent: off\n"));
    let daemon = node.daemon();
    eventually("a vCPU stays offline", || {
        guest_state(&daemon, 101)["cpu"]["reason"]["code"] == "guest_ignores"
    });
    let reload = |settings: &str| {
        node.write_config(&format!("{QUICK}{settings}"));
        daemon.signal(nix::sys::signal::Signal::SIGHUP);
    };
    reload("    guest_agent: online\n    mode: observe\n");
    decides(&daemon, 4);
    assert!(mock.got("guest-get-vcpus").is_empty());
    reload("");
    let expected = json!({"vcpus": [{"logical-id": 1, "online": true}]});
    eventually("the guest agent is asked", || mock.got("guest-set-vcpus").contains(&expected));
    daemon.stop();
}

#[test]
fn proxmox_can_skip_each_answer_that_a_visit_leaves() {
    let node = without_balloon();
    let mock = Mock::start(&node, |_, usual| usual);
    assert_eq!(need(&agents(&node)), Ok(NEED));
    eventually("the mock has noted all", || !mock.got("guest-file-close").is_empty());
    let requests = mock.requests.lock().unwrap();
    assert_eq!(requests.len(), 8);
    for pair in requests.chunks(2) {
        // The number of a client with the process ID 300, the lowest that Linux reuses.
        let number = pair[0]["arguments"]["id"].as_u64().unwrap();
        assert!(
            pair[0]["execute"] == "guest-sync-delimited" && (1..30_001).contains(&number),
            "{pair:?}"
        );
    }
}

#[test]
fn a_late_answer_is_collected_and_its_file_is_closed() {
    let node = without_balloon();
    let listener = UnixListener::bind(node.path("run/qemu-server/101.qga")).unwrap();
    // The guest answers the first client only up to the opening of the file, and keeps the rest for the next one.
    let guest = std::thread::spawn(move || {
        let mut kept = Vec::new();
        for (client, stream) in listener.incoming().flatten().enumerate() {
            (&stream).write_all(&std::mem::take(&mut kept)).unwrap();
            for (index, line) in BufReader::new(&stream).lines().map_while(Result::ok).enumerate() {
                let request: Value = serde_json::from_str(&line).unwrap();
                let answer = Vec::from_iter(usual_answer(&request).chars().map(|c| c as u8));
                if client == 0 && index >= 2 {
                    kept.extend(answer)
                } else {
                    (&stream).write_all(&answer).unwrap()
                }
                if request["execute"] == "guest-file-close" {
                    return request["arguments"].clone();
                }
            }
        }
        Value::Null
    });
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let agents = agents(&node);
    let need = runtime.block_on(agents.memory_need("101".parse().unwrap()));
    assert_eq!(need, Err(GuestAgentError::Silent));
    eventually("the file is closed", || guest.is_finished());
    assert_eq!(guest.join().unwrap(), json!({"handle": 1000}));
}
