//! Requests that no good client sends: each gets its answer, and none harms the agent.

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read, Write};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::process::Command as Process;

use super::http::{answer, ask, connect, head};
use super::{QUICK, decided};
use crate::support::{Node, Run, Scratch, Vm, eventually};

/// Every path with its methods, about VM 101.
fn routes() -> BTreeMap<String, Vec<&'static str>> {
    let mut paths: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for (method, path) in vm_autoscale_api::routes() {
        paths.entry(path.replace("{kind}/{vmid}", "qemu/101")).or_default().push(method);
    }
    paths
}

#[test]
fn each_route_refuses_wrong_methods_unknown_fields_and_large_bodies() {
    let node = Node::with([Vm::new(101)]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    decided(&daemon);
    for (path, methods) in &routes() {
        for method in ["GET", "POST", "PUT", "DELETE", "OPTIONS", "PATCH"] {
            if methods.contains(&method) {
                continue;
            }
            let answer = ask(&node, method, path, "");
            assert_eq!(answer.status, 405, "{method} {path}: {answer:?}");
            assert_eq!(answer.body["code"], "method-not-allowed");
        }
        for method in methods {
            let answer = ask(&node, method, &format!("{path}?lsat=5"), "");
            assert_eq!(answer.status, 400, "{method} {path}: {answer:?}");
            let why = answer.body["errors"]["lsat"].as_str().unwrap();
            assert!(why.starts_with("unknown"), "{why}");
        }
        for method in methods.iter().filter(|method| **method != "GET") {
            // Only its signature counts.
            if path.starts_with("hooks/") {
                assert_eq!(ask(&node, method, path, "{}").status, 401);
                continue;
            }
            let answer = ask(&node, method, path, r#"{"reson": "x"}"#);
            assert_eq!(answer.status, 400, "{method} {path}: {answer:?}");
            // Later versions of Alertmanager may send more fields.
            if path != "hints/alertmanager" {
                let why = answer.body["errors"]["reson"].as_str().unwrap();
                assert!(why.starts_with("unknown"), "{why}");
            }
            let large = ask(&node, method, path, &" ".repeat((64 << 10) + 1));
            assert_eq!(large.status, 413, "{method} {path}: {large:?}");
            let garbage = ask(&node, method, path, "{");
            assert_eq!(garbage.status, 400, "{method} {path}: {garbage:?}");
        }
        let unknown = ask(&node, methods[0], &format!("{path}/more"), "");
        assert_eq!(unknown.status, 404, "{path}/more: {unknown:?}");
    }
    let nearest = ask(&node, "POST", "node/pause", r#"{"reson": "x"}"#);
    let why = nearest.body["errors"]["reson"].as_str().unwrap();
    assert!(why.contains("\"reason\""), "{why}");
    let state = daemon.state().unwrap();
    assert_eq!(state["pause"], serde_json::Value::Null, "nothing was done");
    let history = node.agent(["history"]).succeeded().stdout;
    assert!(!history.contains("root@pam"), "{history}");
}

#[test]
fn a_path_must_match_exactly_and_a_refused_method_names_the_allowed_ones() {
    let node = Node::with([Vm::new(101)]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    decided(&daemon);
    for (path, code) in [
        ("", "not-found"),
        ("node/", "not-found"),
        ("../v1/node", "not-found"),
        ("n%6fde", "not-found"),
        ("guests/pod/101", "not-found"),
        ("guests/lxc/101", "not-found"),
        ("guests/qemu/..", "bad-request"),
        ("guests/qemu/%ff", "bad-request"),
        ("guests/qemu/101%2Fevents", "bad-request"),
    ] {
        assert_eq!(ask(&node, "GET", path, "").body["code"], code, "{path}");
    }

    let mut connection = connect(&node);
    let request = head("HEAD", "guests/qemu/101/limits", 0);
    connection.write_all(request.as_bytes()).unwrap();
    let response = std::io::read_to_string(connection).unwrap();
    assert!(response.starts_with("HTTP/1.1 405"), "{response}");
    assert!(response.contains("allow: GET, PUT, DELETE\r\n"), "{response}");
}

#[test]
fn a_large_or_broken_header_and_a_slow_sender_are_cut_off_and_the_tick_goes_on() {
    let node = Node::with([Vm::new(101)]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    decided(&daemon);
    // Two clients that never finish: one its header, one its body.
    let mut slow_header = connect(&node);
    slow_header.write_all(b"POST /api/v1/node/pause HT").unwrap();
    let mut slow_body = connect(&node);
    let begun = head("POST", "node/pause", 20) + "{\"reason\"";
    slow_body.write_all(begun.as_bytes()).unwrap();

    let mut large = connect(&node);
    let padding = "x".repeat(20 << 10);
    let request = format!("GET /api/v1/node HTTP/1.1\r\nHost: h\r\nX-Padding: {padding}\r\n\r\n");
    let _ = large.write_all(request.as_bytes());
    assert_eq!(answer(large).status, 431);
    let mut garbage = connect(&node);
    garbage.write_all(b"\x16\x03\x01\x02\x00 no HTTP\r\n\r\n").unwrap();
    assert_eq!(answer(garbage).status, 400);

    // Both clients hang, and the agent still decides.
    let at = || daemon.state().unwrap()["at"].clone();
    for _ in 0..3 {
        let before = at();
        eventually("the agent decides", || at() != before);
    }
    let mut rest = Vec::new();
    let _ = slow_header.read_to_end(&mut rest);
    assert!(rest.is_empty() || rest.starts_with(b"HTTP/1.1 408"), "{rest:?}");
    let late = answer(slow_body);
    assert_eq!((late.status, &late.body["code"]), (408, &"timeout".into()));
    assert_eq!(daemon.state().unwrap()["pause"], serde_json::Value::Null);
    assert_eq!(ask(&node, "GET", "health", "").status, 200);
}

#[test]
fn one_connection_too_many_is_refused_and_a_later_one_is_accepted() {
    let node = Node::with([Vm::new(101)]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    decided(&daemon);
    let held: Vec<_> = (0..64).map(|_| connect(&node)).collect();
    eventually("the agent has taken all of them", || {
        let refused = answer(connect(&node));
        refused.status == 503 && refused.body["code"] == "unavailable"
    });
    drop(held);
    eventually("the agent accepts connections again", || {
        ask(&node, "GET", "health", "").status == 200
    });
}

#[test]
#[ignore = "needs root, to become another user"]
fn another_user_is_refused_by_the_file_mode_and_by_the_agent() {
    let node = Node::with([Vm::new(101)]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    decided(&daemon);
    let socket = node.path("run/vm-autoscale/api.sock");
    let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    assert_eq!(mode(&socket), 0o660);
    assert!(fs::metadata(&socket).unwrap().file_type().is_socket());
    // Open the way to the socket, so that the agent itself has to refuse.
    for path in socket.ancestors().take_while(|path| path.starts_with(node.root())) {
        let open = mode(path) | if path == socket { 0o666 } else { 0o111 };
        fs::set_permissions(path, fs::Permissions::from_mode(open)).unwrap();
    }
    let script = "import socket,sys\ns=socket.socket(socket.AF_UNIX)\ns.connect(sys.argv[1])\n\
                  s.sendall(b'POST /api/v1/node/pause HTTP/1.1\\r\\nHost: h\\r\\nContent-Length: 0\\r\\n\\r\\n')\n\
                  print(s.recv(4096).decode())\n";
    let mut process = Process::new("setpriv");
    process
        .args(["--reuid=65534", "--regid=65534", "--clear-groups", "--"])
        .args(["/usr/bin/python3", "-c", script])
        .arg(&socket)
        .current_dir("/");
    let run = Run::execute(process, "setpriv");
    assert!(run.stdout.starts_with("HTTP/1.1 401"), "{run:?}");
    assert!(run.stdout.contains("\"code\":\"login\""), "{run:?}");
    assert_eq!(daemon.state().unwrap()["pause"], serde_json::Value::Null);
}

#[test]
fn the_socket_replaces_a_stale_one_goes_with_the_agent_and_no_second_agent_takes_it() {
    let node = Node::with([Vm::new(101)]);
    node.write_config(QUICK);
    let socket = node.path("run/vm-autoscale/api.sock");
    fs::create_dir_all(socket.parent().unwrap()).unwrap();
    // A killed agent leaves a socket without a listener.
    drop(UnixListener::bind(&socket).unwrap());
    let alone = node.agent(["manage", "101"]);
    assert_eq!(alone.code, Some(1), "{alone:?}");
    assert!(alone.stderr.contains("does not run"), "{alone:?}");
    let daemon = node.daemon();
    decided(&daemon);
    assert_eq!(ask(&node, "GET", "health", "").status, 200);
    for arguments in [vec!["run"], vec!["run", "--once"], vec!["run", "--once", "--dry-run"]] {
        node.agent(arguments);
        assert_eq!(ask(&node, "GET", "health", "").status, 200, "still the first");
    }
    assert!(daemon.stop().success());
    assert!(!socket.exists());
    node.agent(["run", "--once"]).succeeded();
    assert!(!socket.exists(), "a single decision takes no commands");
}

#[test]
fn a_user_who_may_not_read_the_files_of_the_agent_is_advised_to_be_root() {
    use std::os::unix::{fs::PermissionsExt, process::CommandExt};

    // Another user may be unable to enter $TMPDIR.
    let root = Scratch::new();
    let fails = |mode: u32| {
        std::fs::set_permissions(root.path(), PermissionsExt::from_mode(mode)).unwrap();
        // The open file lets another user start the program, whatever the modes of its directories are.
        let program = std::fs::File::open(env!("CARGO_BIN_EXE_vm-autoscale")).unwrap();
        let mut command = std::process::Command::new("/proc/self/fd/0");
        command.stdin(program).args(["trends", "101", "--root"]).arg(root.path());
        if nix::unistd::geteuid().is_root() {
            command.uid(65534);
        }
        #[allow(clippy::disallowed_methods, reason = "a test may block")]
        let output = command.output().unwrap();
        assert_eq!(output.status.code(), Some(1), "{output:?}");
        String::from_utf8(output.stderr).unwrap()
    };
    let [denied, missing] = [0o000, 0o755].map(fails);
    assert!(denied.contains("run this command as root"), "{denied}");
    assert!(!denied.contains("does not exist"), "{denied}");
    assert!(!missing.contains("as root"), "{missing}");
}
