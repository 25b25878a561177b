//! Users that share a node: no user reads the history of another user, and no user fills the history.

use serde_json::Value;

use super::access::{ALICE, CAROL, get};
use super::http::{ask, ask_as, whole};
use super::{decided, last_command};
use crate::support::{Daemon, Node, Vm, eventually};

fn customer(name: &str, digit: u8) -> Vm {
    let uuid = format!("uuid=00000000-0000-0000-0000-00000000000{digit}");
    Vm::new(101).name(name).set("smbios1", uuid)
}

fn running(node: &Node) -> Daemon {
    let daemon = node.daemon();
    decided(&daemon);
    daemon
}

/// Lets an agent run for some seconds, so that the ledger has a line, and records a hint.
fn live(node: &Node, reason: &str) {
    let daemon = running(node);
    crate::hand::decides(&daemon, 4);
    node.agent(["hint", "101", "--cpu", "1", "--reason", reason]).succeeded();
    daemon.stop();
}

#[test]
fn the_next_owner_of_a_number_sees_nothing_of_the_earlier_vm() {
    crate::support::avoid_end_of_month();
    let node = Node::with([customer("secret", 1)]);
    node.write_config("");
    live(&node, "secret launch");
    let file = "etc/pve/nodes/pve1/qemu-server/101.conf";
    node.write(file, &customer("fresh", 2).config());
    live(&node, "fresh start");

    let daemon = running(&node);
    let ask = |caller, route| get(&node, caller, &format!("guests/qemu/101/{route}"));
    for route in ["events", "ledger"] {
        let [tenant, auditor] = [ALICE, CAROL].map(|caller| ask(caller, route).body.to_string());
        assert!(tenant.contains("fresh") && !tenant.contains("secret"), "{tenant}");
        assert!(auditor.contains("secret launch"), "{auditor}");
    }

    // The agent does not know which guest has a number if it does not manage that guest.
    node.set_conf(101, "tags", None);
    for route in ["events", "ledger", "history", "trends"] {
        eventually(route, || ask(ALICE, route).status == 404);
    }
    assert_eq!(ask(CAROL, "ledger").status, 200);
    daemon.stop();
}

#[test]
fn the_doctor_of_a_guest_shows_its_user_nothing_of_the_node() {
    let node = Node::with([Vm::new(101), Vm::new(102).tags("autoscale-typo")]);
    node.write_config("profiles: {wholesale: {priority: 900}}\n");
    let _daemon = running(&node);
    node.agent(["pause", "--reason", "moving a rival"]).succeeded();
    let report = |caller, vm: u32| {
        let answer = get(&node, caller, &format!("guests/qemu/{vm}/doctor"));
        assert_eq!(answer.status, 200, "{answer:?}");
        answer.body.to_string()
    };
    let [tenant, auditor] = [ALICE, CAROL].map(|caller| report(caller, 102));
    for secret in ["moving a rival", "wholesale"] {
        assert!(auditor.contains(secret), "{auditor}");
        assert!(!tenant.contains(secret), "{tenant}");
    }
    assert!(tenant.contains("has paused the agent"), "{tenant}");
    assert!(tenant.contains("names no profile"), "{tenant}");

    node.write_config("hunter: 2\n");
    assert!(report(CAROL, 101).contains("hunter"));
    assert!(!report(ALICE, 101).contains("hunter"));
}

#[test]
fn the_settings_and_events_of_the_node_do_not_name_a_hidden_vm() {
    let node = Node::with([Vm::new(101), Vm::new(104)]);
    node.write_config("select: {exclude: [104]}\n");
    let _daemon = running(&node);
    node.write("var/lib/pve-sim/pvedaemon", "hides 104");
    let check = |route: &str, text: &str| {
        eventually(route, || ask(&node, "GET", route, "").body.to_string().contains(text));
        let answer = get(&node, CAROL, route);
        assert_eq!(answer.status, 200, "{answer:?}");
        assert!(!answer.body.to_string().contains(text), "{answer:?}");
    };
    check("config", "[104]");
    node.write_config("vms: {104: {profile: gone}}\n");
    assert_eq!(ask(&node, "POST", "node/reload", "").status, 500);
    for route in ["config", "node", "events"] {
        check(route, "vms.104");
    }
}

/// Whether `value` has the number or the name of VM 104. The search for digits is the oracle for the typed subjects.
fn names_payroll(value: &Value) -> bool {
    match value {
        Value::String(text) if text.parse::<jiff::Timestamp>().is_ok() => false,
        Value::String(text) => {
            let words = Vec::from_iter(text.split(|c: char| !c.is_alphanumeric()).chain([""]));
            let is_vmid =
                |pair: &[&str]| pair[0] == "104" && !["ms", "s", "MiB"].contains(&pair[1]);
            text.contains("payroll") || words.windows(2).any(is_vmid)
        }
        Value::Array(items) => items.iter().any(names_payroll),
        Value::Object(fields) => {
            ["vmid", "vm", "id"].iter().any(|key| value[key] == 104)
                || fields.values().any(names_payroll)
        }
        _ => false,
    }
}

#[test]
fn no_route_names_a_hidden_vm_in_any_wording() {
    let payroll = Vm::new(104).name("payroll").cores(4).vcpus(1).cpu(3.0);
    let node = Node::with([Vm::new(101), payroll]);
    node.write_config(
        "select: {vms: [101, 104, 'name:payroll', 'pool:prod']}\n\
         hooks: {close: {secret_file: /nonexistent/104, vm: 104, cpu: 2, for: 30m}}\n\
         profiles: {default: {watch_first: 0s, hand_hold: 0s}}\n",
    );
    let daemon = running(&node);
    node.write("var/lib/pve-sim/pvedaemon", "hides 104");
    daemon.eventually("VM 104 has grown", |state| state["vms"][1]["cpu"]["outcome"] == "applied");
    for route in ["node", "cluster", "config", "doctor", "events", "guests"] {
        eventually(route, || names_payroll(&ask(&node, "GET", route, "").body));
    }
    let settings = get(&node, CAROL, "config").body.to_string();
    assert!(settings.contains("[101, pool:prod]"), "{settings}");

    let check_all = || {
        for (method, template) in vm_autoscale_api::routes() {
            // The routes that are not JSON have a test of their own.
            let is_json =
                !["metrics", "events/stream"].contains(&template) && !template.contains('.');
            if method == "GET" && is_json {
                let path = template.replace("{kind}/{vmid}", "qemu/101");
                let answer = get(&node, CAROL, &path);
                assert!(![401, 403].contains(&answer.status), "{path}: {answer:?}");
                assert!(!names_payroll(&answer.body), "{path}: {}", answer.body);
            }
        }
    };
    check_all();
    node.write("etc/pve/nodes/pve1/qemu-server/104.conf", "cores: many\ntags: autoscale\n");
    node.write_config("vms: {104: {profile: payroll}}\n");
    assert_eq!(ask(&node, "POST", "node/reload", "").status, 500);
    crate::hand::decides(&daemon, 2);
    check_all();
}

#[test]
fn the_metrics_and_the_ledgers_table_have_only_the_guests_that_proxmox_ve_would_show() {
    crate::support::avoid_end_of_month();
    let node = Node::with([Vm::new(101), Vm::new(104).name("payroll")]);
    node.write_config("");
    live(&node, "first entries");
    let text = |path| whole(&node, "GET", path, "", &["X-Forwarded-For: 203.0.113.9", CAROL]);
    let has_report = || text("metrics").contains("report_verdict{id=\"qemu/101\"");

    node.write("var/lib/pve-sim/pvedaemon", "hides 104");
    let _daemon = running(&node);
    eventually("the metrics have the report", has_report);
    assert!(node.agent(["metrics"]).stdout.contains("payroll"));
    for (path, visible) in [("metrics", "guest_info{id=\"qemu/101\""), ("ledger.csv", ",101,")] {
        let text = text(path);
        assert!(text.contains(visible), "{text}");
        assert!(!text.contains("payroll") && !text.contains("qemu/104"), "{text}");
    }
}

#[test]
fn a_storm_of_long_hints_is_refused_and_takes_little_of_the_history() {
    let node = Node::with([Vm::new(101)]);
    node.write_config("");
    let daemon = running(&node);
    let long = "x".repeat(20_000);
    let hint = format!(r#"{{"cpu": 1, "for": 60, "reason": "{long}", "name": "{long}"}}"#);
    let headers = [
        "Host: pve1:9808",
        "Origin: https://pve1:9808",
        "Content-Type: application/json",
        "X-Forwarded-For: 203.0.113.9",
        ALICE,
    ];
    let send = || ask_as(&node, "POST", "guests/qemu/101/hints", &hint, &headers).status;
    assert!((0..150).any(|_| send() == 429));
    let refusal = whole(&node, "POST", "guests/qemu/101/hints", &hint, &headers);
    let wait =
        refusal.lines().find_map(|line| line.strip_prefix("retry-after: ")?.parse::<u32>().ok());
    assert!(matches!(wait, Some(1..=600)), "{refusal}");

    assert_eq!(ask(&node, "DELETE", "guests/qemu/101/hints", "").status, 200);
    last_command(&node, "/by", "root@pam");
    assert!(node.read("var/lib/vm-autoscale/history.jsonl").len() < 200_000);
    daemon.stop();
}

#[test]
fn a_node_that_never_had_a_deleted_vm_has_an_empty_part_of_its_ledger() {
    let node = Node::with([Vm::new(101)]);
    node.write_config("");
    let daemon = running(&node);
    let path = "guests/qemu/999/ledger";
    eventually("the part is empty", || {
        let part = ask_as(&node, "GET", path, "", &["X-VM-Autoscale-Hop: part"]);
        part.body["data"]["lines"] == serde_json::json!([])
    });
    assert_eq!(ask(&node, "GET", path, "").status, 404);
    daemon.stop();
}

#[test]
fn the_report_and_its_totals_have_only_the_guests_of_the_caller() {
    let node = Node::with([Vm::new(101).tags("web"), Vm::new(103)]);
    node.write_config("");
    let daemon = node.daemon();
    daemon.eventually("the agent decides", |state| state["vms"][0]["vmid"] == 103);
    let whole = ask(&node, "GET", "report", "").body["data"].take();
    assert_eq!(whole["totals"]["guests"], 2, "{whole}");
    for route in ["report", "cluster/report"] {
        let own = get(&node, ALICE, route).body["data"].take();
        let [guest] = own["guests"].as_array().unwrap().as_slice() else {
            panic!("{own}");
        };
        assert!(guest["vmid"] == 101 && guest["managed"] == false, "{own}");
        assert_eq!(own["totals"]["guests"], 1);
        assert_eq!(own["totals"]["memory_mib"].as_f64(), guest["memory"]["has"].as_f64());
    }
    // The report of a moment ago does not hide the effect of a command.
    node.agent(["manage", "101"]).succeeded();
    let own = get(&node, ALICE, "report").body;
    assert_eq!(own["data"]["guests"][0]["managed"], true, "{own}");
}
