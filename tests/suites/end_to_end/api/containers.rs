//! Containers over the API: the same routes as for VMs, under their own kind.

use serde_json::{Value, json};

use super::http::{ask, raw};
use super::{RECOMMEND, last_command};
use crate::support::container::Ct;
use crate::support::{Node, Vm, eventually};

#[test]
fn a_container_has_the_routes_of_a_vm_under_its_own_kind() {
    // The CPU limit throttles the container, so the agent recommends a higher one.
    let ct = Ct::new(200).set("cores", 4).set("cpulimit", 1).uses(3.0, 300.0);
    let node = Node::shaped(|scenario| ct.on(scenario), [Vm::new(101)]);
    node.write_config(RECOMMEND);
    let daemon = node.daemon();
    daemon.eventually("more is recommended for the container", |state| {
        let guests = state["vms"].as_array().unwrap();
        guests.len() == 2 && guests[1]["cpu"]["recommended"].is_number()
    });

    let guests = ask(&node, "GET", "guests", "").body["data"].clone();
    let kinds = guests.as_array().unwrap().iter();
    let kinds: Vec<_> = kinds.map(|vm| (&vm["vmid"], &vm["kind"])).collect();
    assert_eq!(kinds, [(&json!(101), &json!("qemu")), (&json!(200), &json!("lxc"))]);
    for route in ["", "/events", "/doctor"] {
        let answer = ask(&node, "GET", &format!("guests/lxc/200{route}"), "");
        assert_eq!(answer.status, 200, "{route}: {answer:?}");
    }
    let wrong = ask(&node, "GET", "guests/qemu/200", "");
    assert_eq!(wrong.status, 404);
    assert_eq!(wrong.body["message"], "200 is a container: guests/lxc/200");
    let wrong = ask(&node, "POST", "guests/lxc/101/release", "");
    assert_eq!(wrong.status, 404);
    assert_eq!(wrong.body["message"], "101 is a VM: guests/qemu/101");
    let metrics = raw(&node, "GET", "metrics", &[]).1;
    assert!(metrics.contains("vm_autoscale_cpu_need_cores{id=\"lxc/200\"}"), "{metrics}");

    let recommended = ask(&node, "GET", "recommendations", "").body["data"].clone();
    let own = recommended.as_array().unwrap().iter();
    let own: Vec<&Value> = own.filter(|one| one["vm"] == 200).collect();
    assert_eq!(own[0]["kind"], "lxc", "{recommended}");
    // The command line needs only the number.
    node.agent(["apply", "200", "--only", "cpu"]).succeeded();
    eventually("the container has more", || node.ct(200).cpu_limit.is_none_or(|limit| limit > 1.0));
    last_command(&node, "/order/vmid", 200);
}
