//! Every route with every kind of caller, and with a sender that never finishes.

use std::io::{Read, Write};

use super::http::{answer, connect, head};
use super::{RECOMMEND, decided};
use crate::support::{Node, Vm};

const NOBODY: &str = "X-Other: 1";
const WRONG: &str = "Authorization: PVEAPIToken=alice@pve!ci=11111111-2222-3333-4444-555555555555x";
const HALF: &str = "Cookie: PVEAuthCookie=PVE:!tfa!{\"totp\"%3Atrue}:6B0E22BF::c2ln";
/// May see 101, 102 and 104, and change 101.
const ALICE: &str = "Cookie: PVEAuthCookie=PVE:alice@pve:6B0E1F5E::c2ln";
const ROOT: &str = "Cookie: PVEAuthCookie=PVE:root@pam:6B0E1F5D::c2ln";

/// A caller, a VM, and the allowed statuses for a read of the VM, a read of the node, and a command.
struct Row {
    caller: &'static str,
    vm: u32,
    of_vm: &'static [u16],
    of_node: &'static [u16],
    order: &'static [u16],
}

/// Routes that need no login, or show each user only that user's part.
const FOR_ALL: [&str; 2] = ["health", "openapi.json"];
const OWN_PART: &[&str] = &[
    "report",
    "cluster/report",
    "overview",
    "cluster/guests",
    "session",
    "session/renew",
    "guests",
    "recommendations",
    "events/stream",
];

/// A body with the fields that the route requires, so that the request reaches the check of its rights.
fn valid_body(method: &str, path: &str) -> &'static str {
    match (method, path.rsplit('/').next().unwrap()) {
        ("PUT", "config") | ("POST", "check") => r#"{"text": ""}"#,
        ("POST", "releases") => r#"{"vmid": 101}"#,
        ("POST", "hints") => r#"{"cpu": 2, "for": 60}"#,
        ("POST", "rightsize") => r#"{"cpu": 2}"#,
        ("PUT", "limits") => r#"{"cpu": {"max": 2}}"#,
        ("POST", "alertmanager") => {
            r#"{"alerts": [{"status": "firing", "fingerprint": "a", "labels": {"vmid": "102"},
                "annotations": {"vm_autoscale_cpu": "2"}}]}"#
        }
        _ => "",
    }
}

/// The status of a request that a proxy passes on for a client at `address`. The rest of the answer is not read,
/// because an event stream never ends.
fn status(node: &Node, method: &str, path: &str, caller: &str, address: usize) -> u16 {
    let mut stream = connect(node);
    let body = valid_body(method, path);
    let request = format!(
        "{method} /api/v1/{path} HTTP/1.1\r\nHost: pve1:9808\r\nOrigin: https://pve1:9808\r\n\
         Content-Type: application/json\r\nContent-Length: {}\r\nX-Forwarded-For: 203.0.113.{address}\r\n{caller}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(request.as_bytes()).unwrap();
    let mut line = [0; 12];
    stream.read_exact(&mut line).unwrap();
    String::from_utf8_lossy(&line[9..]).parse().unwrap()
}

#[test]
fn every_route_judges_every_caller() {
    let node = Node::with([101, 102, 103, 104].map(Vm::new));
    node.write_config(RECOMMEND);
    let daemon = node.daemon();
    decided(&daemon);
    let refused = |caller, order| Row { caller, vm: 101, of_vm: &[401], of_node: &[401], order };
    let rows = [
        refused(NOBODY, &[401]),
        refused(WRONG, &[401]),
        refused(HALF, &[401]),
        // A user without access to a VM does not even learn that the VM exists.
        Row { caller: ALICE, vm: 103, of_vm: &[404], of_node: &[403], order: &[403, 404] },
        // Alice may see this VM but not change it. Samples come after a minute.
        Row { caller: ALICE, vm: 102, of_vm: &[200, 404, 503], of_node: &[403], order: &[403] },
    ];
    for (address, row) in rows.iter().enumerate() {
        for (count, (method, template)) in vm_autoscale_api::routes().enumerate() {
            let path = template.replace("{kind}/{vmid}", &format!("qemu/{}", row.vm));
            // Ten refused logins block an address for a minute.
            let address = 10 * address + count / 9 + 1;
            let got = status(&node, method, &path, row.caller, address);
            let expected = match (method, template) {
                (_, path) if FOR_ALL.contains(&path) => &[200][..],
                // No login replaces the signature.
                (_, "hooks/{hook}") => &[401],
                // Only a ticket can be renewed.
                (_, "session/renew") if row.caller == WRONG => &[400],
                (_, path) if OWN_PART.contains(&path) && row.caller == ALICE => &[200],
                ("GET", path) if path.contains("{vmid}") => row.of_vm,
                ("GET", _) | (_, "config/check") => row.of_node,
                _ => row.order,
            };
            let caller = row.caller;
            assert!(expected.contains(&got), "{method} {path}, {caller}: {got}, not {expected:?}");
        }
    }
    for (method, template) in vm_autoscale_api::routes().filter(|(method, _)| *method == "GET") {
        let path = template.replace("{kind}/{vmid}", "qemu/101");
        let got = status(&node, method, &path, ROOT, 99);
        assert!([200, 404, 503].contains(&got), "{method} {path}, root@pam: {got}");
    }
    assert_eq!(daemon.state().unwrap()["pause"], serde_json::Value::Null, "nothing was done");
    let history = node.agent(["history"]).succeeded().stdout;
    assert!(!history.contains("alice"), "{history}");
}

#[test]
fn every_route_with_a_body_gives_up_on_one_that_does_not_come() {
    let node = Node::with([Vm::new(101)]);
    node.write_config(RECOMMEND);
    let daemon = node.daemon();
    decided(&daemon);
    let with_body = vm_autoscale_api::routes().filter(|(method, _)| *method != "GET");
    // All at once: each takes ten seconds.
    let begun = with_body.map(|(method, template)| {
        let path = template.replace("{kind}/{vmid}", "qemu/101");
        let mut stream = connect(&node);
        let request = head(method, &path, 20) + "{\"reason\"";
        stream.write_all(request.as_bytes()).unwrap();
        (method, path, stream)
    });
    for (method, path, stream) in begun.collect::<Vec<_>>() {
        let late = answer(stream);
        assert_eq!(late.status, 408, "{method} {path}: {late:?}");
    }
}
