//! Hints, by which a person or a program announces a load: from the order to the VM, and until the hint ends.

use std::process::Command as Process;

use serde_json::{Value, json};
use vm_autoscale_host::clock;

use super::access::{ALICE, send};
use super::http::{HttpResponse, ask, ask_as};
use super::{QUICK, decided, last_command};
use crate::support::{Daemon, Node, Run, Vm, eventually};

const HINTS: &str = "guests/qemu/101/hints";

/// VM 101 needs only one of its eight cores; 102 does not run.
fn calm() -> (Node, Daemon) {
    let node =
        Node::with([Vm::new(101).name("web").cores(8).vcpus(1).cpu(0.2), Vm::new(102).stopped()]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    decided(&daemon);
    (node, daemon)
}

/// The code of the reason for the CPU of VM 101.
fn reason(state: &Value) -> &str {
    state["vms"][0]["cpu"]["reason"]["code"].as_str().unwrap_or_default()
}

#[test]
fn a_hint_is_followed_explained_and_kept_over_a_restart_until_it_is_withdrawn() {
    let (node, daemon) = calm();
    let words = ["hint", "101", "--cpu", "6", "--for", "1h"];
    let hint = words.into_iter().chain(["--reason", "nightly build"]);
    let output = node.agent(hint).succeeded().stdout;
    assert!(output.contains("VM 101 gets at least 6 cores for"), "{output}");
    eventually("the VM has them", || node.vm(101).vcpus == 6);
    let asked = "root@pam asks for at least 6 cores (“nightly build”)";
    eventually("explain names the hint", || {
        let text = node.agent(["explain", "101"]).succeeded().stdout;
        let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
        text.contains(asked)
    });
    let command = last_command(&node, "/order/command", "hint");
    assert_eq!(command["by"], "root@pam");

    assert!(daemon.stop().success());
    let daemon = node.daemon();
    daemon.eventually("the hint is still valid", |state| {
        state["agent"]["pid"] == daemon.pid() && reason(state) == "hinted"
    });
    let kept = ask(&node, "GET", HINTS, "").body;
    assert_eq!(kept["data"]["hints"][0]["at_least"], json!({"cpu": 6.0}));
    assert_eq!(node.vm(101).vcpus, 6);

    let output = node.agent(["hint", "101", "--withdraw"]).succeeded().stdout;
    assert_eq!(output, "VM 101 has no hint.\n");
    daemon.eventually("the need decides", |state| reason(state) != "hinted");
    last_command(&node, "/order/command", "withdraw");
}

#[test]
fn a_hint_ends_by_itself_and_a_second_one_of_the_same_name_takes_its_place() {
    let (node, daemon) = calm();
    let give = |cores: u32, seconds: u32| {
        let body = json!({"cpu": cores, "for": seconds, "name": "build"}).to_string();
        let answer = ask(&node, "POST", HINTS, &body);
        assert_eq!(answer.status, 200, "{answer:?}");
        answer.body["data"]["hints"].clone()
    };
    give(3, 600);
    // Long enough for a decision that comes late.
    let hints = give(4, 10);
    assert_eq!(hints.as_array().unwrap().len(), 1, "{hints}");
    eventually("the VM has them", || node.vm(101).vcpus == 4);
    daemon.eventually("the hint has ended", |state| {
        reason(state) != "hinted" && state["vms"][0]["hints"].is_null()
    });
}

#[test]
fn a_request_with_a_key_is_followed_once() {
    let (node, daemon) = calm();
    let send = |cores: u32| {
        let body = json!({"cpu": cores, "for": 600}).to_string();
        ask_as(&node, "POST", HINTS, &body, &["Idempotency-Key: build 7"])
    };
    let first = send(3);
    assert_eq!(first.body["data"]["hints"][0]["at_least"], json!({"cpu": 3.0}));
    node.agent(["hint", "101", "--withdraw"]).succeeded();
    eventually("the hint is gone", || {
        ask(&node, "GET", HINTS, "").body["data"]["hints"] == json!([])
    });
    assert_eq!(send(3).body["data"]["hints"], json!([]), "a late copy");
    assert_eq!(send(4).status, 409);

    // After a migration, the agent of the new node has only the files in /etc/pve.
    assert!(daemon.stop().success());
    std::fs::remove_dir_all(node.path("var/lib/vm-autoscale")).unwrap();
    let daemon = node.daemon();
    decided(&daemon);
    assert_eq!(send(3).body["data"]["hints"], json!([]), "a later copy");
}

#[test]
fn a_hint_that_the_agent_cannot_follow_is_refused_with_the_reason() {
    let (node, _daemon) = calm();
    let elsewhere = "memory: 1024\ntags: autoscale\n";
    node.write("etc/pve/nodes/pve2/qemu-server/103.conf", elsewhere);
    eventually("Proxmox VE lists VM 103", || node.read("etc/pve/.vmlist").contains("\"103\""));
    let refused = |vm: u32, fields: Value, status: u16, why: &str| {
        let path = format!("guests/qemu/{vm}/hints");
        let answer = ask(&node, "POST", &path, &fields.to_string());
        let text = answer.body["message"].as_str().unwrap_or_default();
        assert!(answer.status == status && text.contains(why), "{fields}: {answer:?}");
    };
    refused(101, json!({"cpu": 9, "for": 60}), 400, "at most 8 cores");
    refused(101, json!({"cpu": 2, "for": 90_000}), 400, "up to 24 h");
    refused(101, json!({"cpu": 2, "for": 0}), 400, "at least 1 s");
    refused(101, json!({"cpu": 1e308, "for": 60}), 400, "no node has");
    refused(101, json!({"for": 60}), 400, "a hint needs the cores");
    refused(101, json!({"cpu": 0, "for": 60}), 400, "above 0");
    refused(102, json!({"cpu": 1, "for": 60}), 409, "does not run");
    refused(103, json!({"cpu": 1, "for": 60}), 409, "is on node pve2");
    refused(999, json!({"cpu": 1, "for": 60}), 404, "is not managed");
    eventually("the API says where VM 103 is", || {
        let answer = ask(&node, "GET", "guests/qemu/103", "");
        answer.body["data"]["node"] == "pve2"
    });
    for name in 0..8 {
        let fields = json!({"cpu": 1, "for": 60, "name": name.to_string()});
        assert_eq!(ask(&node, "POST", HINTS, &fields.to_string()).status, 200);
    }
    refused(101, json!({"cpu": 1, "for": 60}), 409, "has 8 hints already");
    assert_eq!(node.vm(101).vcpus, 1);
}

/// The webhook of Alertmanager with one alert for each VM, sent by the owner of alice's API token.
fn alert(node: &Node, status: &str, vms: &[u32]) -> HttpResponse {
    let alerts = vms.iter().map(|vm| {
        json!({"status": status, "labels": {"alertname": "Queue", "vmid": vm.to_string()},
            "annotations": {"vm_autoscale_cpu": "4"}, "fingerprint": format!("f{vm}"),
            "startsAt": "2026-12-01T00:00:00Z"})
    });
    let body = json!({"version": "4", "alerts": alerts.collect::<Vec<_>>()}).to_string();
    let token = "Authorization: PVEAPIToken alice@pve!ci=11111111-2222-3333-4444-555555555555";
    let headers = ["X-Forwarded-For: 203.0.113.9", token];
    ask_as(node, "POST", "hints/alertmanager", &body, &headers)
}

#[test]
fn an_alert_is_a_hint_until_it_is_resolved_and_needs_the_rights_of_one() {
    let (node, daemon) = calm();
    for _ in 0..2 {
        // Alertmanager repeats the alerts that still fire.
        let taken = alert(&node, "firing", &[101, 102]);
        assert_eq!(taken.status, 200, "{taken:?}");
        assert_eq!(taken.body["data"][0]["problem"], Value::Null);
        assert!(taken.body["data"][1]["problem"].is_string(), "{taken:?}");
    }
    eventually("the VM has them", || node.vm(101).vcpus == 4);
    let kept = ask(&node, "GET", HINTS, "").body;
    let hints = kept["data"]["hints"].as_array().unwrap();
    assert_eq!(hints.len(), 1, "{kept}");
    assert_eq!((&hints[0]["by"], &hints[0]["reason"]), (&json!("alice@pve!ci"), &json!("Queue")));
    assert_eq!(alert(&node, "firing", &[102]).status, 404);

    assert_eq!(alert(&node, "resolved", &[101]).status, 200);
    daemon.eventually("the need decides", |state| reason(state) != "hinted");
}

#[test]
fn the_messages_of_grafana_give_and_end_hints() {
    let (node, _daemon) = calm();
    let token = "Authorization: PVEAPIToken alice@pve!ci=11111111-2222-3333-4444-555555555555";
    let send_as = |token: &str, alerts: Value| {
        let body = json!({"version": "1", "orgId": 1, "alerts": alerts}).to_string();
        let headers = ["X-Forwarded-For: 203.0.113.9", token];
        ask_as(&node, "POST", "hints/alertmanager", &body, &headers).status
    };
    let alert = |status: &str, rule: &str, annotations: Value| {
        json!({"status": status, "labels": {"alertname": rule, "vmid": "101"}, "annotations": annotations,
            "values": null, "fingerprint": rule})
    };
    let hints = || ask(&node, "GET", HINTS, "").body["data"]["hints"].clone();
    let size = || json!({"vm_autoscale_memory": "1GiB", "vm_autoscale_for": "2h"});

    let test =
        json!([{"status": "firing", "labels": {"alertname": "TestAlert"}, "fingerprint": "57c6"}]);
    assert_eq!(send_as(token, test.clone()), 200);
    assert_eq!(send_as(&format!("{token}x"), test), 401);
    let no_data = alert("firing", "DatasourceNoData", size());
    assert_eq!(send_as(token, json!([no_data])), 200);
    assert_eq!(hints(), json!([]));

    let with_odd_one = json!([{"status": "pending"}, alert("firing", "Backlog", size())]);
    assert_eq!(send_as(token, with_odd_one), 200);
    assert_eq!(hints()[0]["at_least"], json!({"memory": 1024}));
    let resolved = alert("resolved", "Backlog", Value::Null);
    assert_eq!(send_as(token, json!([resolved])), 200);
    assert_eq!(hints(), json!([]));
}

#[test]
fn a_user_cannot_crowd_out_or_withdraw_the_hints_of_root() {
    let (node, _daemon) = calm();
    let hint = |name: u32| json!({"cpu": 1, "for": 600, "name": name.to_string()}).to_string();
    let statuses = (0..9).map(|name| send(&node, ALICE, "POST", HINTS, &hint(name)).status);
    let statuses: Vec<u16> = statuses.collect();
    assert_eq!((&statuses[..8], statuses[8]), (&[200; 8][..], 409));
    assert_eq!(ask(&node, "POST", HINTS, &hint(0)).status, 200);

    let refused = send(&node, ALICE, "DELETE", HINTS, r#"{"by": "root@pam"}"#);
    assert_eq!(refused.status, 403, "{refused:?}");
    let left = send(&node, ALICE, "DELETE", HINTS, "").body["data"]["hints"].clone();
    assert_eq!(left.as_array().unwrap().len(), 1, "{left}");
    assert_eq!(left[0]["by"], "root@pam");
}

#[test]
fn the_command_after_manage_or_a_reload_finds_its_effect() {
    let untagged = |id| Vm::new(id).cores(8).vcpus(1).without("tags");
    let node = Node::with([Vm::new(101), untagged(102), untagged(103)]);
    let config =
        "check_interval: 30s\nprofiles:\n  default: {allow: {cpu: {max: 2..8}}, cpu: {max: 4}}\n";
    node.write_config(config);
    let daemon = node.daemon();
    decided(&daemon);
    let status = |method, path: &str, body| ask(&node, method, path, body).status;
    let hint = |vm: u32, cores: u32| {
        let body = json!({"cpu": cores, "for": 60}).to_string();
        ask(&node, "POST", &format!("guests/qemu/{vm}/hints"), &body).status
    };
    assert_eq!(status("POST", "guests/qemu/102/manage", ""), 200);
    assert_eq!(status("GET", "guests/qemu/102", ""), 200);
    assert_eq!((hint(102, 2), hint(102, 6)), (200, 400));
    let higher = r#"{"cpu": {"max": 6}}"#;
    assert_eq!(status("PUT", "guests/qemu/102/limits", higher), 200);
    assert_eq!(hint(102, 6), 200);

    node.write_config(&format!("{config}select: {{vms: [103]}}\n"));
    assert_eq!(status("POST", "node/reload", ""), 200);
    assert_eq!(hint(103, 2), 200);
}

#[test]
fn the_sender_is_asked_to_repeat_alerts_beyond_the_rate_limit() {
    let (node, _daemon) = calm();
    assert_eq!(alert(&node, "firing", &[101; 100]).status, 200);
    // Alertmanager repeats a request only after a status of 5xx.
    let partly_refused = alert(&node, "firing", &[101; 30]);
    assert_eq!(partly_refused.status, 503, "{partly_refused:?}");
    assert_eq!(alert(&node, "resolved", &[101]).status, 503);
}

/// The digits of the signature of `text`, by OpenSSL.
fn signed(node: &Node, text: &str) -> String {
    node.write("signed", text);
    let mut process = Process::new("openssl");
    process.args(["dgst", "-sha256", "-hmac", "top secret"]).arg(node.path("signed"));
    let output = Run::execute(process, "openssl").succeeded().stdout;
    output.split_whitespace().last().unwrap().to_owned()
}

#[test]
fn a_signed_request_gives_the_hint_of_its_hook_once() {
    let node = Node::with([Vm::new(101).cores(8).vcpus(1).cpu(0.2)]);
    node.write("etc/secret", "top secret\n");
    let file = node.path("etc/secret").display().to_string();
    let hook = format!("hooks: {{ci: {{secret_file: {file}, vm: 101, cpu: 6, for: 1h}}}}\n");
    node.write_config(&format!("{QUICK}{hook}"));
    let daemon = node.daemon();
    decided(&daemon);
    let body = r#"{"action": "queued"}"#;
    let send = |name: &str, body: &str, headers: &[&str]| {
        let all: Vec<&str> =
            headers.iter().copied().chain(["X-Forwarded-For: 203.0.113.9"]).collect();
        ask_as(&node, "POST", &format!("hooks/{name}"), body, &all)
    };
    let header = format!("X-Hub-Signature-256: sha256={}", signed(&node, body));
    for (name, body, headers) in [
        ("ci", body, &[][..]),
        ("ci", "{}", &[header.as_str()]),
        ("other", body, &[header.as_str()]),
    ] {
        let refused = send(name, body, headers);
        assert_eq!(refused.status, 401, "{refused:?}");
    }
    let taken = send("ci", body, &[&header]);
    assert_eq!(taken.status, 200, "{taken:?}");
    assert_eq!(taken.body["data"]["hints"][0]["by"], "hook ci");
    eventually("the VM has them", || node.vm(101).vcpus == 6);
    eventually("explain names the hook", || {
        let text = node.agent(["explain", "101"]).stdout;
        let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
        text.contains("hook ci asks for at least 6 cores")
    });

    node.agent(["hint", "101", "--withdraw"]).succeeded();
    assert_eq!(send("ci", body, &[&header]).body["data"]["hints"], json!([]));
    let time = clock::now().as_millis() / 1000;
    let stamp = format!("X-Timestamp: {time}");
    let header = format!("X-Signature-256: {}", signed(&node, &format!("{time}.{body}")));
    let again = send("ci", body, &[&stamp, &header]);
    assert_eq!(again.body["data"]["hints"][0]["by"], "hook ci", "{again:?}");
    let log = daemon.log();
    assert!(!log.contains("top secret"), "{log}");
}

#[test]
fn the_possible_part_of_a_hint_is_stored_and_the_other_is_named() {
    let node = Node::with([Vm::new(101).without_hotplug().cores(2).memory(8192)]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    daemon.eventually("the agent knows both sizes", |state| {
        let vm = &state["vms"][0];
        vm["cpu"]["reason"]["code"] == "no_lever" && vm["memory"]["max"] == 8192.0
    });
    let run = node.agent(["hint", "101", "--cpu", "4", "--memory", "6GiB"]).succeeded();
    assert!(run.stdout.contains("at least 6 GiB") && !run.stdout.contains("cores"), "{run:?}");
    assert!(run.stderr.contains("a part of the hint is not stored"), "{run:?}");
    let run = node.agent(["hint", "101", "--cpu", "4", "--memory", "9GiB"]);
    assert_eq!(run.code, Some(1), "{run:?}");
}
