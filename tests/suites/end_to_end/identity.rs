//! The `uid` that Proxmox VE 9.3 gives to each guest.

use rusqlite::Connection;
use vm_autoscale_options::VmConfig;

use crate::containers::guest_state;
use crate::hand::decides;
use crate::support::container::Ct;
use crate::support::{Node, QUICK, Vm, eventually};

const UID: &str = "abcdefghijklmnop2345";

fn with_uids(node: Node) -> Node {
    node.write("var/lib/pve-sim/guest-uids", "");
    node.write_config(QUICK);
    node
}

/// The number of guests in the history and in the ledger.
fn recorded_guests(node: &Node) -> [u32; 2] {
    ["history.db", "ledger.db"].map(|file| {
        let db = Connection::open(node.path("var/lib/vm-autoscale").join(file)).unwrap();
        db.query_row("SELECT count(*) FROM guest", [], |row| row.get(0)).unwrap()
    })
}

/// Container 200 got a hint and a higher CPU limit. Then `edit` changed its configuration, and the agent ran again.
fn edited_container(edit: impl Fn(&str) -> String) -> Node {
    let ct = Ct::new(200).set("cores", 4).set("cpulimit", 1);
    let node = with_uids(Node::with_containers([ct.set("meta", format!("uid={UID}"))]));
    let daemon = node.daemon();
    decides(&daemon, 2);
    node.agent(["hint", "200", "--cpu", "3"]).succeeded();
    eventually("it has grown", || guest_state(&daemon, 200)["cpu"]["outcome"] == "applied");
    assert!(daemon.stop().success());
    let edited = edit(&node.ct_conf(200));
    assert_ne!(edited, node.ct_conf(200));
    node.write("etc/pve/nodes/pve1/lxc/200.conf", &edited);
    let daemon = node.daemon();
    decides(&daemon, 4);
    // A second hint joins the first one only if that is of the same guest.
    node.agent(["hint", "200", "--memory", "1GiB"]).succeeded();
    assert!(daemon.stop().success());
    node
}

fn hints(node: &Node) -> usize {
    let stored: serde_json::Value =
        serde_json::from_str(&node.read("etc/pve/vm-autoscale/users/200.json")).unwrap();
    stored["hints"].as_array().unwrap().len()
}

#[test]
fn a_container_with_a_new_hardware_address_is_the_same_guest() {
    let node = edited_container(|text| text.replace("BC:24:11:00", "BC:24:11:77"));
    assert_eq!((recorded_guests(&node), hints(&node)), ([1, 1], 2));
    node.agent(["trends", "200"]).succeeded();
    node.agent(["release", "200", "--offline"]).succeeded();
    assert!(node.ct_conf(200).contains("\ncpulimit: 1\n"));
}

#[test]
fn a_container_whose_uid_an_older_node_drops_is_the_same_guest() {
    let node = edited_container(|text| text.replace(&format!("meta: uid={UID}\n"), ""));
    assert_eq!((recorded_guests(&node), hints(&node)), ([1, 1], 2));
}

#[test]
fn a_copy_with_the_same_number_and_hardware_address_is_another_guest() {
    let node = edited_container(|text| text.replace(UID, &"z".repeat(20)));
    assert_eq!((recorded_guests(&node), hints(&node)), ([2, 2], 1));
}

#[test]
fn a_uid_from_the_agents_own_write_is_no_edit_and_a_pending_one_waits_for_nothing() {
    let vm = Vm::new(101).cpu(3.0).set("meta", "ctime=7");
    let node = with_uids(Node::with([vm.section(&format!("[PENDING]\nmeta: uid={UID}\n"))]));
    let daemon = node.daemon();
    eventually("it has grown", || guest_state(&daemon, 101)["cpu"]["outcome"] == "applied");
    decides(&daemon, 3);
    let config = VmConfig::parse(&node.conf(101));
    assert!(config.uid.as_ref().is_some_and(|uid| uid != UID) && node.conf(101).contains(UID));
    assert_eq!((config.created, config.pending.len()), (Some(7), 0));
    let events = node.agent(["history", "101"]).succeeded().stdout;
    assert!(!events.contains("by hand") && !events.contains("power cycle"), "{events}");
    assert!(daemon.stop().success());
    assert_eq!(recorded_guests(&node), [1, 1]);

    node.qm(["clone", "101", "102"]).succeeded();
    let clone = VmConfig::parse(&node.conf(102)).uid;
    assert!(clone.is_some() && clone != config.uid);
}

#[test]
fn a_uid_is_read_beside_unknown_members_but_not_if_it_is_invalid() {
    let uid = |meta: String| VmConfig::parse(&format!("meta: {meta}\n")).uid;
    assert_eq!(uid(format!("later=1,uid={UID}")).as_deref(), Some(UID));
    assert_eq!(uid(format!("uid={UID},uid={UID}")), None);
    assert_eq!(uid(format!("uid={}", "1".repeat(20))), None);
}
