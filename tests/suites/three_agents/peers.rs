//! Requests to the agent of one node that concern the VMs of other nodes.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use serde_json::{Value, json};

use super::NODES;
use super::testbed::{Testbed, busy};
use crate::cluster_fs::address;
use crate::support::{Daemon, eventually};

use pve_sim::certificate;

/// The ticket of root@pam in the recordings.
const ROOT: &str = "PVE:root@pam:6B0E1F5D::c2ln";
/// The signature of `{}` with the secret `key`. Only hooks read it.
const SIGNATURE: &str = "sha256=a777724d943eb48dc69bca8a4a6d57a04db3f9ec7e1de4e581e860265bdf3032";

/// Starts the web service of `node`.
fn serve(testbed: &Testbed, node: usize) -> Daemon {
    let name = NODES[node];
    let (certificate, key) = certificate::made(name).unwrap();
    testbed.put(node, &format!("nodes/{name}/pve-ssl.key"), &key);
    testbed.put(node, &format!("nodes/{name}/pve-ssl.pem"), &certificate);
    for other in 0..NODES.len() {
        let file = format!("etc/pve/nodes/{name}/pve-ssl.pem");
        let file = testbed.node(other).path(&file);
        eventually("every node has the certificate", || {
            std::fs::read_to_string(&file).is_ok_and(|text| text == certificate)
        });
    }
    let listen = format!("{}:9808", address(node));
    let web = testbed.node(node).beside(["web", "--listen", &listen]);
    eventually("the web service listens", || web.log().contains("the page is on"));
    web
}

/// Asks the agent of the first node on its socket, as the page of that node does for root@pam.
fn ask(testbed: &Testbed, method: &str, path: &str, body: &Value) -> (u16, Value) {
    let socket = testbed.node(0).path("run/vm-autoscale/api.sock");
    let mut stream = UnixStream::connect(socket).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(90))).unwrap();
    let body = body.to_string();
    let request = format!(
        "{method} /api/v1/{path} HTTP/1.1\r\nHost: pve1:9808\r\nOrigin: https://pve1:9808\r\n\
         Content-Type: application/json\r\nX-Forwarded-For: 203.0.113.9\r\nCookie: PVEAuthCookie={ROOT}\r\n\
         X-Hub-Signature-256: {SIGNATURE}\r\n\
         Content-Length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(request.as_bytes()).unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    let status = head.split(' ').nth(1).unwrap().parse().unwrap();
    (status, serde_json::from_str(body).unwrap_or_default())
}

#[test]
#[ignore = "needs /dev/fuse and the right to mount"]
fn one_node_answers_for_all_and_names_those_that_do_not() {
    let vms = [101, 102, 103].map(|id| vec![busy(id, 0.5)]);
    let testbed = Testbed::with(vms);
    testbed.start_all();
    let web = serve(&testbed, 1);

    let (status, answer) = ask(&testbed, "GET", "cluster/guests", &json!({}));
    assert_eq!(status, 200, "{answer}");
    let vms = answer["data"]["vms"].as_array().unwrap();
    let ids: Vec<_> = vms.iter().map(|vm| vm["vmid"].as_u64().unwrap()).collect();
    assert_eq!(ids, [101, 102, 103]);
    let needs = |vm: &Value| vm["cpu"]["need"].is_number();
    assert!(needs(&vms[0]) && needs(&vms[1]), "{answer:#}");
    assert_eq!(vms[2]["cpu"]["reason"]["code"], "other_node", "{answer:#}");
    let missing = answer["data"]["missing"].as_array().unwrap();
    assert_eq!(missing.len(), 1, "{answer:#}");
    assert_eq!(missing[0]["node"], "pve3");

    let alert = json!({"alerts": [{"status": "firing", "labels": {"vmid": "102"},
        "annotations": {"vm_autoscale_cpu": "6"}, "fingerprint": "f1"}]});
    let (status, answer) = ask(&testbed, "POST", "hints/alertmanager", &alert);
    assert_eq!((status, &answer["data"][0]["problem"]), (200, &Value::Null), "{answer}");
    eventually("the VM on the other node grows", || testbed.vcpus(1, 102) == 6);
    let (status, answer) = ask(&testbed, "GET", "guests/qemu/102/hints", &json!({}));
    assert_eq!(status, 200, "{answer}");
    assert_eq!(answer["data"]["hints"][0]["by"], "root@pam");

    testbed.node(0).write("secret", "key");
    let secret = testbed.node(0).path("secret").display().to_string();
    let hook = format!("hooks: {{ci: {{secret_file: {secret}, vm: 102, cpu: 7}}}}\n");
    testbed.change_settings(|old| format!("{old}{hook}"));
    eventually("the agents know the hook", || {
        ask(&testbed, "POST", "hooks/ci", &json!({})).0 == 200
    });
    eventually("the VM on the other node grows again", || testbed.vcpus(1, 102) == 7);

    for path in ["history", "ledger", "trends"] {
        let path = format!("guests/qemu/101/{path}");
        eventually("the past of the VM is there, without the part of pve3", || {
            let (status, answer) = ask(&testbed, "GET", &path, &json!({}));
            let missing = &answer["data"]["missing"];
            status == 200 && missing[0]["node"] == "pve3" && missing[1].is_null()
        });
    }
    let (_, all) = ask(&testbed, "GET", "cluster/overview", &json!({}));
    assert_eq!(all["data"]["nodes"][1]["report"]["guests"][0]["vmid"], 102, "{all}");
    assert_eq!(all["data"]["missing"][0]["node"], "pve3");
    let (_, bill) = ask(&testbed, "GET", "cluster/ledger?by=pool", &json!({}));
    assert_eq!(bill["data"]["other_nodes"], json!(["pve2"]), "{bill}");
    assert_eq!(bill["data"]["missing"][0]["node"], "pve3");
    let elsewhere = testbed.node(0).agent(["history", "--samples", "102"]);
    assert!(
        elsewhere.stderr.contains("node pve2 did not answer"),
        "these nodes have no ssh: {elsewhere:?}"
    );

    let (status, answer) = ask(&testbed, "POST", "guests/qemu/102/release", &json!({}));
    assert_eq!(status, 200, "{answer}");
    let sees_guest = || {
        let (_, known) = ask(&testbed, "GET", "guests", &json!({}));
        let guests = known["data"].as_array().unwrap();
        guests.iter().any(|vm| vm["vmid"] == 102)
    };
    eventually("the first node sees no managed guest there", || !sees_guest());
    for (method, route) in [("GET", "doctor"), ("POST", "manage")] {
        let (status, answer) =
            ask(&testbed, method, &format!("guests/qemu/102/{route}"), &json!({}));
        assert_eq!(status, 200, "{route}: {answer}");
    }
    eventually("the first node sees the guest again", sees_guest);

    let lacks_pve2 = || {
        let (status, answer) = ask(&testbed, "GET", "guests/qemu/102/history", &json!({}));
        let missing = &answer["data"]["missing"][0]["node"];
        assert_eq!((status, missing), (200, &json!("pve2")), "{answer}");
    };
    testbed.stop_agent(1);
    lacks_pve2();
    web.stop();
    lacks_pve2();
    let (status, answer) = ask(&testbed, "GET", "guests/qemu/102/hints", &json!({}));
    let why = answer["message"].as_str().unwrap();
    assert_eq!(status, 503, "{answer}");
    assert!(why.contains("the guest is on node pve2"), "{why}");
}

#[test]
#[ignore = "needs /dev/fuse and the right to mount"]
fn a_server_with_another_certificate_gets_no_ticket() {
    let testbed = Testbed::with([vec![busy(101, 0.5)], Vec::new(), vec![busy(103, 0.5)]]);
    testbed.start_all();
    let _web = serve(&testbed, 2);
    let (other, _) = certificate::made("pve3").unwrap();
    testbed.put(0, "nodes/pve3/pve-ssl.pem", &other);
    let (status, answer) = ask(&testbed, "GET", "guests/qemu/103/hints", &json!({}));
    let why = answer["message"].as_str().unwrap();
    assert_eq!(status, 503, "{answer}");
    assert!(why.contains("another certificate"), "{why}");
}
