//! Access control for requests that a proxy passes on, with the rights recorded from a real Proxmox VE.

use std::io::{BufReader, Write};
use std::os::unix::net::UnixStream;
use std::time::Instant;

use serde_json::{Value, json};

use super::http::{HttpResponse, ask, ask_as, connect, whole};
use super::reads::next;
use super::{RECOMMEND, decided, last_command};
use crate::support::{Daemon, Node, Vm, eventually};

pub(super) const ALICE: &str = "Cookie: PVEAuthCookie=PVE:alice@pve:6B0E1F5E::c2ln";
pub(super) const BOB: &str = "Cookie: PVEAuthCookie=PVE:bob@pve:6B0E1F5F::c2ln";
pub(super) const CAROL: &str = "Cookie: PVEAuthCookie=PVE:carol@pve:6B0E1F61::c2ln";
const DISABLED: &str = "Cookie: PVEAuthCookie=PVE:dave@pve:6B0E1F61::c2ln";
const HALF: &str = "Cookie: PVEAuthCookie=PVE:!tfa!{\"totp\"%3Atrue}:6B0E22BF::c2ln";
const TOKEN: &str = "Authorization: PVEAPIToken=alice@pve!ci=11111111-2222-3333-4444-555555555555";
const TOKEN_SPACE: &str =
    "Authorization: PVEAPIToken alice@pve!ci=11111111-2222-3333-4444-555555555555";
const WRONG: &str = "Authorization: PVEAPIToken=alice@pve!ci=11111111-2222-3333-4444-555555555555x";

/// VMs 101 to 104, as in the recordings. VM 101 needs more, and waits for a user to apply the change.
fn node() -> (Node, Daemon) {
    let node = Node::with([
        Vm::new(101).cores(8).vcpus(1).cpu(4.0),
        Vm::new(102),
        Vm::new(103),
        Vm::new(104),
    ]);
    node.write_config(RECOMMEND);
    let daemon = node.daemon();
    decided(&daemon);
    (node, daemon)
}

/// A request that a proxy passes on for the user with this header.
pub(super) fn get(node: &Node, caller: &str, path: &str) -> HttpResponse {
    ask_as(node, "GET", path, "", &["X-Forwarded-For: 203.0.113.9", caller])
}

/// A request that the page of the user with this header sends.
pub(super) fn send(
    node: &Node,
    caller: &str,
    method: &str,
    path: &str,
    body: &str,
) -> HttpResponse {
    let headers = [
        "Host: pve1:9808",
        "Origin: https://pve1:9808",
        "Content-Type: application/json",
        "X-Forwarded-For: 203.0.113.9",
        caller,
    ];
    ask_as(node, method, path, body, &headers)
}

#[test]
fn each_user_has_the_access_that_proxmox_ve_grants() {
    let (node, daemon) = node();
    for (caller, path, status) in [
        (ALICE, "guests/qemu/101", 200),
        (ALICE, "guests/qemu/102/events", 200),
        (ALICE, "guests/qemu/103", 404),
        (ALICE, "node", 403),
        (ALICE, "metrics", 403),
        (BOB, "guests/qemu/101", 200),
        (BOB, "guests/qemu/103", 404),
        (CAROL, "node", 200),
        (CAROL, "metrics", 200),
        (CAROL, "cluster", 200),
        (CAROL, "events", 200),
        (TOKEN, "guests/qemu/101", 200),
        (TOKEN_SPACE, "guests/qemu/101", 200),
        (TOKEN, "guests/qemu/102", 404),
        (HALF, "guests/qemu/101", 401),
        (DISABLED, "guests/qemu/101", 401),
        (WRONG, "guests/qemu/101", 401),
        ("X-Other: 1", "guests/qemu/101", 401),
        ("X-Other: 1", "health", 200),
        ("Authorization: Basic cm9vdDpyb290", "node", 401),
    ] {
        let answer = get(&node, caller, path);
        assert_eq!(answer.status, status, "{caller} {path}: {answer:?}");
    }
    let of_all_nodes = get(&node, ALICE, "cluster").body;
    assert_eq!(of_all_nodes["message"], "needs Sys.Audit on /");
    let hidden = get(&node, ALICE, "guests/qemu/103").body;
    let missing = get(&node, ALICE, "guests/qemu/999").body;
    assert_eq!(hidden["message"].as_str().unwrap().replace("103", "999"), missing["message"]);
    let seen = get(&node, ALICE, "guests").body;
    let ids: Vec<&Value> = seen["data"].as_array().unwrap().iter().map(|vm| &vm["vmid"]).collect();
    assert_eq!(ids, [101, 102, 104]);

    let post = |caller: &str, path: &str, body: &str| send(&node, caller, "POST", path, body);
    let refused = post(ALICE, "guests/qemu/102/apply", "");
    assert_eq!(refused.status, 403, "{refused:?}");
    assert_eq!(refused.body["message"], "needs VM.Config.CPU and VM.Config.Memory on /vms/102");
    assert_eq!(post(CAROL, "node/pause", "").status, 403);
    assert_eq!(post(CAROL, "config/check", r#"{"text": ""}"#).status, 403);
    assert_eq!(post("X-Other: 1", "node/pause", "").status, 401);
    let foreign =
        ask_as(&node, "POST", "guests/qemu/101/apply", "", &["X-Forwarded-For: 1.2.3.4", ALICE]);
    assert_eq!(foreign.status, 400, "a page on another port: {foreign:?}");
    daemon.eventually("a scale-up is recommended", |state| {
        state["vms"][0]["cpu"]["recommended"].is_number()
    });
    let applied = post(ALICE, "guests/qemu/101/apply", r#"{"resource": "cpu"}"#);
    assert_eq!(applied.status, 200, "{applied:?}");
    last_command(&node, "/by", "alice@pve");
    let session = get(&node, ALICE, "session?vmid=101").body;
    let may = json!(["apply cpu", "apply memory", "rightsize cpu", "rightsize memory"]);
    assert_eq!(session["data"], json!({ "user": "alice@pve", "node": "pve1", "may": may }));
    assert_eq!(
        get(&node, CAROL, "session").body["data"]["may"],
        json!(["status", "cluster status"])
    );
    assert_eq!(get(&node, "X-Other: 1", "session").status, 401);
    let log = daemon.log();
    assert!(!log.contains("c2ln") && !log.contains("11111111"), "a credential is in the log");
}

/// The event stream of the user with this header, after its first decision.
fn listen(node: &Node, caller: &str) -> BufReader<UnixStream> {
    let mut stream = connect(node);
    let head = "GET /api/v1/events/stream HTTP/1.1\r\nHost: h\r\nX-Forwarded-For: 203.0.113.9";
    write!(stream, "{head}\r\n{caller}\r\n\r\n").unwrap();
    let mut stream = BufReader::new(stream);
    next(&mut stream, "tick");
    stream
}

#[test]
fn the_stream_has_the_events_of_the_node_only_for_users_with_access_to_the_node() {
    let (node, _daemon) = node();
    let [mut of_alice, mut of_carol] = [ALICE, CAROL].map(|caller| listen(&node, caller));
    node.agent(["resume"]).succeeded();
    let seen = next(&mut of_carol, "command").1;
    assert_eq!(seen["order"]["command"], "resume");
    node.agent(["hint", "101", "--cpu", "1"]).succeeded();
    assert_eq!(next(&mut of_alice, "command").1["order"]["command"], "hint");
}

#[test]
fn a_withdrawn_right_ends_changes_at_once_and_reading_after_10_s() {
    let (node, _daemon) = node();
    let mut stream = listen(&node, ALICE);
    let ids = |caller: &str, path: &str, list: &str| -> Vec<Value> {
        let answer = get(&node, caller, path);
        assert_eq!(answer.status, 200, "{path}: {answer:?}");
        let all = answer.body.pointer(list).unwrap().as_array().unwrap();
        all.iter().map(|vm| vm["vmid"].clone()).collect()
    };
    assert_eq!(ids(ALICE, "guests", "/data"), [101, 102, 104]);
    let hint = |id: u32| {
        let path = format!("guests/qemu/{id}/hints");
        let hinted = ask(&node, "POST", &path, r#"{"cpu": 1, "for": 60}"#);
        assert_eq!(hinted.status, 200, "{hinted:?}");
    };
    hint(101);
    assert_eq!(next(&mut stream, "command").1["vm"]["id"], 101);

    node.write("var/lib/pve-sim/pvedaemon", "hides 101");
    let page = [
        "Host: pve1:9808",
        "Origin: https://pve1:9808",
        "Content-Type: application/json",
        "X-Forwarded-For: 203.0.113.9",
        ALICE,
    ];
    let refused = ask_as(&node, "POST", "guests/qemu/101/apply", "", &page);
    assert_eq!(refused.status, 404, "{refused:?}");
    // Carol may see the node and the other VMs.
    assert_eq!(ids(CAROL, "node", "/data/vms"), [102, 103, 104]);
    assert_eq!(ids(CAROL, "doctor", "/data/vms"), [102, 103, 104]);
    let events = get(&node, CAROL, "events").body;
    assert!(!events.to_string().contains("VM 101"), "{events}");
    // The last event is about VM 101, and an earlier one takes its place.
    let last = get(&node, CAROL, "events?last=1").body;
    assert_eq!(last["data"].as_array().unwrap().len(), 1, "{last}");
    eventually("alice no longer sees VM 101", || ids(ALICE, "guests", "/data") == [102, 104]);
    hint(101);
    hint(102);
    assert_eq!(next(&mut stream, "command").1["vm"]["id"], 102);
}

#[test]
fn a_ticket_is_renewed_for_its_owner_and_a_token_is_not() {
    let (node, _daemon) = node();
    let renew = |caller: &str| {
        let page = [
            "Host: pve1:9808",
            "Origin: https://pve1:9808",
            "Content-Type: application/json",
            "X-Forwarded-For: 203.0.113.9",
            caller,
        ];
        whole(&node, "POST", "session/renew", "", &page)
    };
    // As Proxmox VE's page sets the cookie, and gets it again.
    let encoded = "Cookie: PVEAuthCookie=PVE%3Aalice@pve%3A6B0E1F5E%3A%3Ac2ln";
    let answer = renew(encoded);
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    let cookie = "set-cookie: PVEAuthCookie=PVE%3Aalice%40pve%3A6B0E1F5E%3A%3Ac2lnrenewed; path=/; secure; SameSite=Lax";
    assert!(answer.contains(cookie), "{answer}");
    assert!(renew(TOKEN).starts_with("HTTP/1.1 400"));
    assert!(renew(DISABLED).starts_with("HTTP/1.1 401"));
}

#[test]
fn without_an_answer_of_proxmox_ve_only_root_has_access_and_the_agent_still_decides() {
    let (node, daemon) = node();
    for mood in ["silent", "lies", "fails"] {
        node.write("var/lib/pve-sim/pvedaemon", mood);
        let begun = Instant::now();
        let answer = get(&node, ALICE, "guests/qemu/101");
        assert_eq!(
            (answer.status, &answer.body["code"]),
            (503, &"unavailable".into()),
            "{mood}: {answer:?}"
        );
        assert!(mood != "silent" || begun.elapsed().as_secs() >= 5);
        assert_eq!(ask(&node, "GET", "guests/qemu/101", "").status, 200, "root");
    }
    let log = || daemon.log();
    eventually("an admin hears of it", || log().contains("only root can use the agent's API"));
    daemon.eventually("the failures are counted", |state| {
        state["agent"]["figures"]["failures"]["pvedaemon"].is_object()
    });
    node.write("var/lib/pve-sim/pvedaemon", "");
    assert_eq!(get(&node, ALICE, "guests/qemu/101").status, 200);
    let again = "the agent can check API permissions with Proxmox VE again";
    eventually("an admin hears of the end", || log().contains(again));
}

#[test]
fn an_address_with_repeated_failed_logins_is_refused_without_a_check() {
    let (node, _daemon) = node();
    let tries: Vec<u16> = (0..12)
        .map(|n| get(&node, &format!("Authorization: PVEAPIToken=eve@pve!x={n}"), "guests").status)
        .collect();
    assert_eq!(tries[..10], [401; 10]);
    assert_eq!(tries[10..], [429; 2]);
    let elsewhere = ask_as(&node, "GET", "guests", "", &["X-Forwarded-For: 203.0.113.10", ALICE]);
    assert_eq!(elsewhere.status, 200, "another address");
}

#[test]
fn one_request_tells_the_permitted_commands_for_many_guests() {
    let (node, _daemon) = node();
    let session = get(&node, ALICE, "session?vmids=101,102,103").body;
    let expected = serde_json::json!({"101": ["apply cpu", "apply memory", "rightsize cpu", "rightsize memory"], "102": [], "103": []});
    assert_eq!(session["data"]["guests"], expected);
    assert_eq!(get(&node, ALICE, "session?vmids=101,x").status, 400);
}

#[test]
fn the_settings_of_a_guest_need_the_rights_to_the_node_and_to_the_guest() {
    let (node, _daemon) = node();
    node.write("var/lib/pve-sim/pvedaemon", "hides 102");
    let settings = get(&node, CAROL, "config?vmid=101&profile=default").body;
    assert_eq!(settings["data"]["effective"][0]["key"], "profile");
    for (caller, query, status) in [
        (ALICE, "vmid=101", 403),
        (CAROL, "vmid=102", 404),
        (CAROL, "vmid=101&profile=gone", 404),
        (CAROL, "profile=default", 400),
    ] {
        let answer = get(&node, caller, &format!("config?{query}"));
        assert_eq!(answer.status, status, "{query}: {answer:?}");
    }
}
