//! The installed configuration file: each example works when it is uncommented, and an edit is not overlooked.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::thread::{self, JoinHandle};

use nix::sys::signal::Signal;

use crate::support::scenario::{OtherSpec, Scenario};
use crate::support::{Daemon, Node, Vm, eventually};

const INSTALLED: &str = include_str!("../../../etc/vm-autoscale/config.yaml");

/// The installed file with these examples uncommented.
fn with_examples(numbers: &[u32]) -> String {
    let uncomment = |paragraph: &str| {
        let is_chosen = numbers.iter().any(|it| paragraph.starts_with(&format!("# Example {it}")));
        let lines = paragraph.lines().map(|line| {
            let is_prose = line.starts_with("# ") && !line.starts_with("#  ");
            format!("{}\n", if is_chosen && !is_prose { &line[1..] } else { line })
        });
        lines.collect::<String>()
    };
    INSTALLED.split("\n\n").map(uncomment).collect::<Vec<_>>().join("\n")
}

/// A node with the busy VMs 117 and 118, whose agent has started with the installed file and has then read `example`.
fn node_with(example: u32) -> (Node, Daemon) {
    let node = Node::with([117, 118].map(|id| Vm::stock(id).cpu(3.0)));
    node.write_config(INSTALLED);
    let daemon = node.daemon();
    daemon.eventually("no guest is managed", |state| state["vms"] == serde_json::json!([]));
    node.write_config(&with_examples(&[example]));
    let check = node.agent(["check-config"]).succeeded();
    assert!(!check.stderr.contains("warning"), "{check:?}");
    daemon.signal(Signal::SIGHUP);
    (node, daemon)
}

fn grows_after_its_power_cycle(node: &Node, daemon: &Daemon, vm: u32) {
    daemon.says(&format!("Run `qm reboot {vm}`"));
    node.qm(["reboot", &vm.to_string()]).succeeded();
    eventually("the VM gets vCPUs", || node.running_vm(vm).is_some_and(|it| it.vcpus_online > 2));
}

#[test]
fn the_first_example_lets_one_vm_grow() {
    assert!(INSTALLED.lines().count() < 60);
    let (node, daemon) = node_with(1);
    grows_after_its_power_cycle(&node, &daemon, 117);
    assert!(!node.conf(118).contains("args"));
}

#[test]
fn the_second_example_lets_all_guests_grow() {
    let (node, daemon) = node_with(2);
    for vm in [117, 118] {
        grows_after_its_power_cycle(&node, &daemon, vm);
    }
}

#[test]
fn the_third_example_scales_by_thresholds() {
    let (node, daemon) = node_with(3);
    grows_after_its_power_cycle(&node, &daemon, 117);
    let explained = node.agent(["check-config", "--vm", "117"]).succeeded().stdout;
    assert!(explained.contains("threshold") && explained.contains("5m"), "{explained}");
}

/// A mail server for one message. Returns its port, and what the client has sent.
fn mail_server() -> (u16, JoinHandle<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let serve = move || {
        let (mut stream, _) = listener.accept().unwrap();
        stream.write_all(b"220 localhost\r\n").unwrap();
        let mut sent = String::new();
        for line in BufReader::new(stream.try_clone().unwrap()).lines().map_while(Result::ok) {
            let is_message = sent.contains("\nDATA\n");
            sent += &format!("{line}\n");
            match line.as_str() {
                "DATA" => stream.write_all(b"354 go on\r\n").unwrap(),
                "." => break,
                _ if is_message => {}
                _ => stream.write_all(b"250 ok\r\n").unwrap(),
            }
        }
        stream.write_all(b"250 ok\r\n221 bye\r\n").unwrap();
        sent
    };
    (port, thread::spawn(serve))
}

#[test]
fn the_fourth_example_reaches_gotify_and_the_mail_server() {
    const TOKEN: &str = "etc/pve/priv/vm-autoscale/gotify.token";
    let node = Node::with([Vm::stock(117)]);
    node.write(TOKEN, "YOUR-TOKEN\n");
    fs::set_permissions(node.path(TOKEN), fs::Permissions::from_mode(0o600)).unwrap();
    let (url, requests) = crate::manual::gotify();
    let (port, mail) = mail_server();
    let file = with_examples(&[1, 4])
        .replace("https://gotify.example.com", &url)
        .replace(&format!("/{TOKEN}"), node.path(TOKEN).to_str().unwrap())
        .replace("type: smtp", &format!("type: smtp\n      port: {port}"));
    node.write_config(&file);
    node.agent(["notify-test"]).succeeded();
    assert!(requests.recv().unwrap().contains("YOUR-TOKEN"));
    assert!(mail.join().unwrap().contains("RCPT TO:<admin@example.com>"));
}

#[test]
fn an_edit_is_reported_until_the_reload() {
    const WARNING: &str = "has changed since the agent read it";
    let node = Node::with([Vm::stock(117)]);
    node.write_config(INSTALLED);
    let daemon = node.daemon();
    daemon.await_decisions(2);
    let warnings = || ["status", "doctor"].map(|it| node.agent([it]).stdout.contains(WARNING));
    assert_eq!(warnings(), [false; 2]);
    node.write_config(&with_examples(&[1]));
    assert_eq!(warnings(), [true; 2]);
    daemon.signal(Signal::SIGHUP);
    eventually("the warning ends", || warnings() == [false; 2]);
}

#[test]
fn a_value_in_place_of_a_section_gets_the_right_form() {
    let node = Node::with([Vm::stock(117)]);
    node.write_config("profiles:\n  default:\n    cooldown: 300\n");
    let check = node.agent(["check-config"]);
    let text = format!("{}{}", check.stdout, check.stderr);
    assert!(text.contains("write `cooldown: {down: …, up: …}`, where down is"), "{text}");
}

#[test]
fn a_guest_that_would_lose_its_range_on_another_node_is_named_once() {
    const RANGE: &str = "vms: {117: {cpu: {max: 4}}}\n";
    const WARNING: &str = "the range of 117 is only in this node's";
    let in_cluster = |scenario: &mut Scenario| {
        scenario.node.cluster = Some("lab".to_owned());
        let other = OtherSpec { online: true, cpus: 16, memory_mib: 65536, memory_free_mib: 60000 };
        scenario.others.insert("pve2".to_owned(), other);
    };
    let node = Node::shaped(in_cluster, [Vm::new(117), Vm::stock(118)]);
    node.write_config(RANGE);
    let daemon = node.daemon();
    daemon.says(WARNING);
    daemon.signal(Signal::SIGHUP);
    daemon.await_decisions(4);
    assert_eq!(daemon.log().matches(WARNING).count(), 1, "{}", daemon.log());
    assert!(node.agent(["doctor"]).stdout.contains(WARNING));

    node.write("etc/pve/vm-autoscale/config.yaml", RANGE);
    assert!(!node.agent(["doctor"]).stdout.contains(WARNING));
    node.write_config("select: {vms: [118]}\n");
    daemon.signal(Signal::SIGHUP);
    daemon.says("a migration or a failover to pve2 would end the scaling of guest 118");
}
