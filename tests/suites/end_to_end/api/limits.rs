//! Limits that users set for their own VMs, within the range that the administrator allows.

use serde_json::{Value, json};

use super::access::{BOB, send};
use super::http::{HttpResponse, ask, ask_as};
use super::{QUICK, decided, last_command};
use crate::support::{Daemon, Node, Vm, eventually};

const LIMITS: &str = "guests/qemu/101/limits";
/// After [`QUICK`]: users can set the maximum of the cores, and of nothing else.
const ALLOW: &str = "    allow: {cpu: {max: 2..6}}\n";

/// VMs 101 and 102 each need only one of their eight cores.
fn calm() -> (Node, Daemon) {
    let node = Node::with([101, 102].map(|id| Vm::new(id).cores(8).vcpus(1).cpu(0.2)));
    node.write_config(&format!("{QUICK}{ALLOW}"));
    let daemon = node.daemon();
    decided(&daemon);
    (node, daemon)
}

/// The maximum number of cores of VM 101.
fn max(state: &Value) -> Option<f64> {
    state["vms"][0]["cpu"]["max"].as_f64()
}

/// Sends a request with alice's API token, which can change VM 101.
fn as_alice(node: &Node, method: &str, path: &str, fields: &Value) -> HttpResponse {
    let token = "Authorization: PVEAPIToken alice@pve!ci=11111111-2222-3333-4444-555555555555";
    let headers = ["X-Forwarded-For: 203.0.113.9", token];
    ask_as(node, method, path, &fields.to_string(), &headers)
}

#[test]
fn a_user_limits_a_vm_and_never_exceeds_what_the_administrator_allows() {
    let (node, daemon) = calm();
    let set = as_alice(&node, "PUT", LIMITS, &json!({"cpu": {"max": 6}}));
    assert_eq!(set.status, 200, "{set:?}");
    let limit = &set.body["data"]["limits"]["cpu"];
    assert_eq!((limit["max"].as_f64(), &limit["by"]), (Some(6.0), &json!("alice@pve!ci")));
    daemon.eventually("the limit is valid", |state| max(state) == Some(6.0));
    node.set_load(101, |load| load.cpu = 8.0.into());
    eventually("the VM grows up to the limit", || node.vm(101).vcpus == 6);
    let text = node.agent(["explain", "101"]).stdout;
    assert!(text.contains("Limits by alice@pve!ci: at most 6 cores"), "{text}");
    let command = last_command(&node, "/order/command", "limit");
    assert_eq!(command["by"], "alice@pve!ci");

    assert!(daemon.stop().success());
    let daemon = node.daemon();
    daemon.eventually("the limit survives a restart", |state| {
        state["agent"]["pid"] == daemon.pid() && max(state) == Some(6.0)
    });
    let narrower = ALLOW.replace("2..6", "2..4");
    node.write_config(&format!("{QUICK}{narrower}"));
    assert_eq!(ask(&node, "POST", "node/reload", "").status, 200);
    daemon.eventually("the limit follows the narrower range", |state| max(state) == Some(4.0));

    let text = node.agent(["limits", "101", "--remove"]).succeeded().stdout;
    assert!(text.contains("VM 101 has the limits of the configuration"), "{text}");
    daemon.eventually("the configuration decides", |state| max(state) == Some(8.0));
}

#[test]
fn a_limit_of_root_is_valid_until_its_end() {
    let (node, daemon) = calm();
    let words = ["limits", "101", "--cpu", "..3", "--for", "1h"];
    let text = node.agent(words).succeeded().stdout;
    assert!(text.contains("CPU: at most 3 cores, until "), "{text}");
    assert!(text.contains("Users can set cpu.max from 2 cores to 6 cores"), "{text}");
    daemon.eventually("the limit is valid", |state| max(state) == Some(3.0));
    // As if the hour had passed.
    let file = "etc/pve/vm-autoscale/users/101.json";
    let mut stored: Value = serde_json::from_str(&node.read(file)).unwrap();
    stored["limits"]["cpu"]["until"] = json!("2020-01-01T00:00:00Z");
    node.write(file, &stored.to_string());
    daemon.eventually("the limit has ended", |state| {
        max(state) == Some(8.0) && state["vms"][0]["limits"].is_null()
    });
    let shown = ask(&node, "GET", LIMITS, "");
    assert_eq!(shown.body["data"]["limits"], json!({}));
}

#[test]
fn a_user_cannot_replace_or_remove_the_limits_of_root() {
    let (node, _daemon) = calm();
    node.agent(["limits", "101", "--cpu", "..3"]).succeeded();
    let higher = json!({"cpu": {"max": 6}});
    assert_eq!(as_alice(&node, "PUT", LIMITS, &higher).status, 403);
    assert_eq!(as_alice(&node, "DELETE", LIMITS, &json!({})).status, 403);
    let other = as_alice(&node, "DELETE", LIMITS, &json!({"resource": "memory"}));
    assert_eq!(other.body["data"]["limits"]["cpu"]["max"], 3.0, "{other:?}");
    node.agent(["limits", "101", "--remove"]).succeeded();
    assert_eq!(as_alice(&node, "PUT", LIMITS, &higher).status, 200);
}

#[test]
fn limits_that_are_not_allowed_are_refused_with_the_reason() {
    let (node, daemon) = calm();
    let elsewhere = "memory: 1024\ntags: autoscale\n";
    node.write("etc/pve/nodes/pve2/qemu-server/103.conf", elsewhere);
    eventually("Proxmox VE lists VM 103", || node.read("etc/pve/.vmlist").contains("\"103\""));
    let check = |answer: HttpResponse, status: u16, why: &str| {
        let text = answer.body["message"].as_str().unwrap_or_default();
        assert!(answer.status == status && text.contains(why), "{answer:?}");
    };
    let past = "2020-01-01T00:00:00Z";
    for (fields, status, why) in [
        (json!({"cpu": {"max": 7}}), 400, "not within 2 cores to 6"),
        (json!({"cpu": {"max": 1}}), 400, "not within 2 cores to 6"),
        (json!({"cpu": {"min": 2}}), 403, "allow.cpu.min"),
        (json!({"memory": {"max": 2048}}), 403, "allow.memory.max"),
        (json!({"cpu": {"min": 4, "max": 3}}), 400, "is above"),
        (json!({"cpu": {}}), 400, "needs min or max"),
        (json!({"cpu": {"most": 3}}), 400, "most"),
        (json!({}), 400, "needs limits"),
        (json!({"cpu": {"max": 3}, "until": past}), 400, "past"),
    ] {
        check(as_alice(&node, "PUT", LIMITS, &fields), status, why);
    }
    let fields = json!({"cpu": {"max": 3}});
    let of = |vm: u32| format!("guests/qemu/{vm}/limits");
    // Her token has no permission on VM 102.
    check(as_alice(&node, "PUT", &of(102), &fields), 404, "is not managed");
    let fields = fields.to_string();
    check(ask(&node, "PUT", &of(103), &fields), 409, "is on node pve2");
    check(ask(&node, "PUT", &of(999), &fields), 404, "is not managed");
    assert_eq!(daemon.state().map(|state| max(&state)), Some(Some(8.0)));
    assert!(!node.path("etc/pve/vm-autoscale/users/101.json").exists());
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn no_sequence_of_commands_of_a_user_removes_what_root_has_set() {
    let (node, daemon) = calm();
    for line in ["manage 102 --memory ..3GiB", "limits 102 --cpu ..3", "hint 102 --cpu 1 --for 2h"]
    {
        node.agent(line.split(' ')).succeeded();
    }
    let of_root = || {
        let stored: Value =
            serde_json::from_str(&node.read("etc/pve/vm-autoscale/users/102.json")).unwrap();
        let hints = stored["hints"].as_array().unwrap().iter();
        let hints = Vec::from_iter(hints.filter(|hint| hint["by"] == "root@pam"));
        json!([stored["limits"], hints])
    };
    let before = of_root();
    let commands = [
        ("POST", "release", json!({})),
        ("DELETE", "release", json!({})),
        ("POST", "manage", json!({})),
        ("POST", "prepare", json!({"undo": true})),
        ("PUT", "limits", json!({"cpu": {"max": 6}})),
        ("DELETE", "limits", json!({})),
        ("POST", "hints", json!({"cpu": 1, "for": 60})),
        ("DELETE", "hints", json!({})),
    ];
    // Bob administers VM 102. Each command follows each command once.
    let mut order = Vec::new();
    for first in 0..commands.len() {
        order.push(first);
        order.extend((first + 1..commands.len()).flat_map(|second| [first, second]));
    }
    let mut releases = 0;
    for index in order.into_iter().chain([0, 2]) {
        let (method, route, fields) = &commands[index];
        let path = format!("guests/qemu/102/{route}");
        let answer = send(&node, BOB, method, &path, &fields.to_string());
        assert!(matches!(answer.status, 200 | 400..=409), "{answer:?}");
        releases += u32::from(index == 0 && answer.status == 200);
        assert_eq!(of_root(), before, "after {method} {route}");
    }
    assert!(releases >= 2, "the user may release the VM");
    daemon.eventually("the limits of root apply", |state| {
        let vm = &state["vms"][1];
        vm["cpu"]["max"] == 3.0 && vm["memory"]["max"] == 3072.0
    });
    node.agent(["release", "102"]).succeeded();
    assert!(!node.path("etc/pve/vm-autoscale/users/102.json").exists());
}
