//! The read requests of the API: they return the same data as the commands, as openapi.json describes.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Write};

use serde_json::Value;

use super::http::{ask, connect, raw};
use super::{QUICK, decided, description};
use crate::support::{Daemon, Node, Vm, eventually};

/// A node whose agent has run before, so that there are samples. Between two decisions there is time for two reports.
fn with_samples() -> (Node, Daemon) {
    let node = Node::with([Vm::new(101).name("web").cores(4).vcpus(2).cpu(1.0)]);
    node.write_config(&QUICK.replace("check_interval: 1s", "check_interval: 3s"));
    let first = node.daemon();
    let two_ticks = |daemon: &Daemon| {
        decided(daemon);
        let at = daemon.state().unwrap()["at"].clone();
        eventually("the agent decides again", || daemon.state().unwrap()["at"] != at);
    };
    two_ticks(&first);
    assert!(first.stop().success());
    let second = node.daemon();
    two_ticks(&second);
    (node, second)
}

#[test]
fn every_route_is_described_and_every_description_is_a_route() {
    let node = Node::with([Vm::new(101)]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    decided(&daemon);
    let served = raw(&node, "GET", "openapi.json", &[]).1;
    assert_eq!(served, vm_autoscale_api::description().unwrap());
    let routes: BTreeSet<_> = vm_autoscale_api::routes()
        .map(|(method, path)| (method.to_owned(), path.to_owned()))
        .collect();
    assert_eq!(BTreeSet::from_iter(description::routes()), routes);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn each_reading_command_prints_what_the_api_answers() {
    let (node, _daemon) = with_samples();
    let pairs = [
        ("status", "node"),
        ("status --cluster", "cluster"),
        ("explain 101", "guests/qemu/101"),
        ("history", "events"),
        ("history 101", "guests/qemu/101/events"),
        ("history --samples 101", "guests/qemu/101/history"),
        ("trends 101", "guests/qemu/101/trends"),
        ("ledger", "ledger"),
        ("ledger 101", "guests/qemu/101/ledger"),
        ("ledger --from 2026-12-01 --to 2027-01-31", "ledger?from=2026-12-01&to=2027-01-31"),
        ("hint 101", "guests/qemu/101/hints"),
        ("limits 101", "guests/qemu/101/limits"),
        ("apply", "recommendations"),
        ("check-config", "config"),
        ("doctor", "doctor"),
        ("doctor 101", "guests/qemu/101/doctor"),
    ];
    for (command, path) in pairs {
        // Both must be asked between two decisions.
        eventually(command, || {
            let mut answered = ask(&node, "GET", path, "");
            assert_eq!(answered.status, 200, "{path}: {answered:?}");
            let words = command.split(' ').chain(["--output-format", "json"]);
            let mut printed = node.agent(words).json();
            let answered = &mut answered.body["data"];
            // Ignore the time of each request, and the age of the last decision at that time.
            for data in [&mut printed, &mut *answered] {
                match path {
                    "cluster" => data["at"] = Value::Null,
                    "doctor" | "guests/qemu/101/doctor" => {
                        data["node"][0]["message"] = Value::Null;
                    }
                    _ => {}
                }
            }
            printed == *answered
        });
    }
    for (command, path) in
        [("ledger --csv", "ledger.csv"), ("ledger 101 --csv", "guests/qemu/101/ledger.csv")]
    {
        eventually(command, || {
            let (status, answered) = raw(&node, "GET", path, &[]);
            assert_eq!(status, 200, "{path}: {answered}");
            answered == node.agent(command.split(' ')).succeeded().stdout
        });
    }
    // The state is there without the history.
    let history = node.path("var/lib/vm-autoscale/history.jsonl");
    std::fs::remove_file(&history).unwrap();
    std::fs::create_dir(&history).unwrap();
    let vm = ask(&node, "GET", "guests/qemu/101", "").body;
    assert_eq!(vm["data"]["vmid"], 101);
    assert_eq!(vm["data"]["history"], "unavailable", "{vm}");
}

#[test]
fn reading_commands_need_only_the_socket_while_the_agent_runs_and_only_the_files_afterwards() {
    const SOCKET: &str = "run/vm-autoscale/api.sock";
    let commands = ["status", "explain 101", "history", "history 101 --samples", "trends 101"];
    let (node, daemon) = with_samples();
    let empty = Node::with([]);
    std::fs::create_dir_all(empty.path("run/vm-autoscale")).unwrap();
    std::os::unix::fs::symlink(node.path(SOCKET), empty.path(SOCKET)).unwrap();
    let has_data = |node: &Node, command: &str| {
        let words = command.split(' ').chain(["--output-format", "json"]);
        let printed = node.agent(words).stdout;
        printed.contains("\"vmid\":101") || printed.contains("\"started\"")
    };
    for command in commands {
        eventually(command, || has_data(&empty, command));
    }
    daemon.crash();
    for command in commands {
        assert!(has_data(&node, command), "{command}");
        assert!(!has_data(&empty, command), "{command}");
    }
}

#[test]
fn the_list_of_vms_can_be_limited_by_tag_state_and_text() {
    let node = Node::with([
        Vm::new(101).name("web-1").tags("autoscale;shop"),
        Vm::new(102).name("db").tags("autoscale").stopped(),
    ]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    decided(&daemon);
    for (query, expected) in [
        ("", &[101, 102][..]),
        ("?tag=Shop", &[101]),
        ("?state=not_running", &[102]),
        ("?q=WEB", &[101]),
        ("?q=10&tag=autoscale", &[101, 102]),
        ("?q=web&state=not_running", &[]),
    ] {
        let answer = ask(&node, "GET", &format!("guests{query}"), "");
        let vms = answer.body["data"].as_array().unwrap().iter();
        let ids: Vec<_> = vms.map(|vm| vm["vmid"].as_u64().unwrap()).collect();
        assert_eq!(ids, expected, "{query}");
    }
    let refused = ask(&node, "GET", "guests?state=at_maximum", "");
    let why = refused.body["errors"]["state"].as_str().unwrap();
    assert!(why.contains("\"at_max\""), "{why}");
}

/// The next event of a stream with this name, as id and data.
pub(super) fn next(stream: &mut impl BufRead, name: &str) -> (String, Value) {
    let (mut id, mut is_it) = (String::new(), false);
    loop {
        let mut line = String::new();
        assert!(stream.read_line(&mut line).unwrap() > 0, "the stream has ended");
        // Lines of the transfer encoding appear between the lines of the events.
        match line.trim_end().split_once(": ") {
            Some(("id", text)) => id = text.to_owned(),
            Some(("event", text)) => is_it = text == name,
            Some(("data", text)) if is_it => return (id, serde_json::from_str(text).unwrap()),
            _ => {}
        }
    }
}

#[test]
fn a_stream_goes_on_after_the_event_that_the_client_saw_last() {
    let node = Node::with([Vm::new(101)]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    decided(&daemon);
    let open = |last: &str| {
        let mut stream = connect(&node);
        let head = format!("GET /api/v1/events/stream HTTP/1.1\r\nHost: h\r\n{last}\r\n");
        stream.write_all(head.as_bytes()).unwrap();
        BufReader::new(stream)
    };
    // A decision has an id as well: this client has had no event yet.
    let mut first = open("");
    let (id, tick) = next(&mut first, "tick");
    assert!(tick["at"].is_string());
    drop(first);
    node.agent(["pause", "--reason", "a"]).succeeded();
    // The client has had no event yet, but misses none.
    let mut first = open(&format!("Last-Event-ID: {id}\r\n"));
    let (id, paused) = next(&mut first, "command");
    assert_eq!(paused["order"]["command"], "pause");
    let decisions = [(); 4].map(|()| next(&mut first, "tick").1["at"].to_string());
    let different: BTreeSet<&String> = decisions.iter().collect();
    assert_eq!(different.len(), 4, "{decisions:?}");
    drop(first);
    // No client listens, and the agent itself ends meanwhile.
    node.agent(["resume"]).succeeded();
    assert!(daemon.stop().success());
    let daemon = node.daemon();
    decided(&daemon);
    let mut second = open(&format!("Last-Event-ID: {id}\r\n"));
    assert_eq!(next(&mut second, "command").1["order"]["command"], "resume");
    assert_eq!(next(&mut second, "stopped").1["node"], "pve1");
    assert_eq!(ask(&node, "GET", "health", "").status, 200);
    let bad = raw(&node, "GET", "events/stream", &["Last-Event-ID: x"]);
    assert_eq!(bad.0, 400);
}

#[test]
fn metrics_are_there_in_both_formats_and_a_vm_that_left_has_none() {
    let node = Node::with([Vm::new(101).name("we\"b").cores(8).vcpus(1).cpu(4.0), Vm::new(102)]);
    node.write_config(QUICK);
    let for_node_exporter = "var/lib/prometheus/node-exporter/vm-autoscale.prom";
    node.write(for_node_exporter, "from a time with metrics.textfile");
    let daemon = node.daemon();
    daemon.eventually("VM 101 has grown", |state| {
        state["vms"][0]["cpu"]["last"]["outcome"] == "applied"
    });
    let (status, plain) = raw(&node, "GET", "metrics", &[]);
    assert_eq!(status, 200);
    for line in [
        "# TYPE vm_autoscale_changes_total counter",
        "vm_autoscale_changes_total{resource=\"cpu\",direction=\"up\",outcome=\"applied\"} ",
        "vm_autoscale_changes_total{resource=\"memory\",direction=\"down\",outcome=\"refused\"} 0\n",
        "vm_autoscale_history_samples_lost_total 0\n",
        "vm_autoscale_failures_total{boundary=\"qm\"} 0\n",
        "# TYPE vm_autoscale_cpu_need_cores gauge",
        "vm_autoscale_cpu_limit_cores{id=\"qemu/101\",bound=\"max\"} 8",
        "vm_autoscale_guest_info{id=\"qemu/102\",name=",
        "vm_autoscale_paused 0",
    ] {
        assert!(plain.contains(line), "{line}: {plain}");
    }
    let (_, open) = raw(&node, "GET", "metrics", &["Accept: application/openmetrics-text"]);
    assert!(
        open.ends_with("# EOF\n") && open.contains("# TYPE vm_autoscale_changes counter"),
        "{open}"
    );
    eventually("the old file is removed", || !node.path(for_node_exporter).exists());
    node.set_conf(102, "tags", None);
    eventually("VM 102 has no metrics any more", || {
        let (_, text) = raw(&node, "GET", "metrics", &[]);
        let mut lines = text.lines().filter(|line| line.contains("qemu/102"));
        // The report covers unmanaged guests too.
        lines.all(|line| line.starts_with("vm_autoscale_report_"))
    });
}
