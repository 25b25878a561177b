//! The settings of the cluster, read, checked and replaced over the API.

use std::fs;

use serde_json::{Value, json};

use super::http::{ask, ask_as};
use super::{QUICK, decided, last_command};
use crate::support::{Node, Vm};

const FILE: &str = "etc/pve/vm-autoscale/config.yaml";

#[test]
fn settings_are_replaced_by_root_only_and_only_those_that_the_caller_read() {
    let node = Node::with([Vm::new(101)]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    decided(&daemon);
    let put = |text: &str, digest: &Value| {
        let body = json!({ "text": text, "digest": digest }).to_string();
        ask(&node, "PUT", "config", &body)
    };
    let read = || ask(&node, "GET", "config", "").body["data"].clone();
    assert_eq!(read()["cluster"], Value::Null);

    let faulty = json!({ "text": "host:\n  max_cpu: 700%\n" }).to_string();
    let checked = ask(&node, "POST", "config/check", &faulty).body;
    assert_eq!(checked["data"]["result"], "faulty");
    assert_eq!(checked["data"]["faults"][0]["line"], 2, "{checked}");
    let refused = put("host:\n  max_cpu: 700%\n", &Value::Null);
    assert_eq!(refused.status, 400);
    assert_eq!(refused.body["data"]["faults"][0]["line"], 2, "{refused:?}");
    assert!(!node.path(FILE).exists());

    let text = "# Ours.\nhost:\n  max_cpu: 70%\n";
    assert_eq!(put(text, &Value::Null).status, 200);
    assert_eq!(node.read(FILE), text);
    let now = read();
    assert_eq!(now["cluster"]["text"], text);
    let effective = now["effective"].as_array().unwrap();
    let max_cpu = effective.iter().find(|one| one["key"] == "host.max_cpu");
    assert_eq!(max_cpu.unwrap()["value"], "70%", "{now}");

    let lost = put("", &Value::Null);
    assert_eq!((lost.status, &lost.body["code"]), (409, &"changed".into()));
    assert_eq!(lost.body["data"]["digest"], now["cluster"]["digest"]);
    assert_eq!(put("", &now["cluster"]["digest"]).status, 200);
    let command = last_command(&node, "/order/command", "configure");
    assert_eq!(command["order"]["text"], Value::Null, "no record keeps the text");
}

#[test]
fn only_root_writes_settings_regardless_of_the_rights_in_proxmox_ve() {
    let node = Node::with([Vm::new(101)]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    decided(&daemon);
    let put = |caller: &str| {
        let page = [
            "Host: pve1:9808",
            "Origin: https://pve1:9808",
            "Content-Type: application/json",
            "X-Forwarded-For: 203.0.113.9",
            caller,
        ];
        ask_as(&node, "PUT", "config", r#"{"text": ""}"#, &page)
    };
    let carol = put("Cookie: PVEAuthCookie=PVE:carol@pve:6B0E1F61::c2ln");
    assert_eq!(carol.status, 403);
    assert_eq!(carol.body["message"], "only root@pam may do this");
    // Read access to the node must not reveal a password in the settings.
    node.write(
        FILE,
        "notify:\n  channels:\n    phone: {type: gotify, url: \"https://g.example\", token: hidden}\n",
    );
    let get = |caller: &str| {
        let answer = ask_as(&node, "GET", "config", "", &["X-Forwarded-For: 203.0.113.9", caller]);
        assert_eq!(answer.status, 200, "{answer:?}");
        answer.body.to_string()
    };
    let shown = get("Cookie: PVEAuthCookie=PVE:carol@pve:6B0E1F61::c2ln");
    assert!(!shown.contains("hidden") && shown.contains("\"text\":null"), "{shown}");
    let shown = get("Cookie: PVEAuthCookie=PVE:root@pam:6B0E1F5D::c2ln");
    assert!(shown.contains("token: hidden"), "{shown}");
    fs::remove_file(node.path(FILE)).unwrap();
    let root = put("Cookie: PVEAuthCookie=PVE:root@pam:6B0E1F5D::c2ln");
    assert_eq!(root.status, 200, "{root:?}");
    last_command(&node, "/by", "root@pam");
}
