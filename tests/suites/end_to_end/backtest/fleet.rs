//! A backtest of an ordinary node, on which nothing is opted in and few VMs have hotplug.

use serde_json::{Value, json};

use super::records::BEGIN;
use super::support::Node;
use super::{backtest, pairs};

/// The node, with a day of steady load in the records of some guests.
fn recorded_fleet() -> Node {
    let node = Node::fleet();
    // The VMID, the used fraction of its cores, its cores, and the GiB that it uses and has.
    for (vm, cpu, cores, used, has) in [
        (101, 0.2, 8, 3_u64, 8_u64),
        (105, 0.1, 4, 2, 8),
        (107, 0.1, 4, 3, 8),
        (109, 0.1, 4, 1, 4),
        (110, 0.1, 4, 2, 16),
        (117, 1.0, 2, 3, 4),
        (118, 0.01, 8, 1, 16),
        (203, 0.1, 8, 2, 8),
    ] {
        let point = |minute: u64| {
            let point = json!({"time": BEGIN + minute * 60, "cpu": cpu, "maxcpu": cores, "mem": used << 30, "maxmem": has << 30});
            format!("{point}\n")
        };
        let lines: String = (0..1440).map(point).collect();
        node.write(&format!("var/lib/rrdcached/db/pve-vm-9.0/{vm}"), &lines);
    }
    node
}

fn guest(node: &Node, name: &str) -> Value {
    backtest(node, &[name, "--output-format", "json"]).succeeded().json()["vms"][0].clone()
}

#[test]
fn all_guests_are_compared_with_todays_sizes_and_the_starved_one_comes_first() {
    let node = recorded_fleet();
    node.write_config("profiles: {default: {memory: {shrink: always}}}\n");
    let text = backtest(&node, &["--all"]).succeeded().stdout;
    assert!(text.lines().nth(2).unwrap().starts_with("117 erp"), "{text}");
    let (_, summary) = text.split_once("8 guests over 24 h").unwrap();
    assert!(summary.lines().count() < 24, "{text}");
    insta::assert_snapshot!("all", text);
}

#[test]
fn a_backtest_without_changes_says_so_instead_of_printing_tables() {
    let text = backtest(&recorded_fleet(), &["--all"]).succeeded().stdout;
    for part in [
        "would have changed nothing",
        "117 erp is starved",
        "41 % less than today with `shrink: always`",
    ] {
        assert!(text.contains(part), "{part}: {text}");
    }
    assert!(!text.contains("GUEST") && !text.contains("CHANGES"), "{text}");
    assert!(text.ends_with("run `vm-autoscale report`.\n"), "{text}");
}

#[test]
fn only_the_methods_of_a_guest_move_and_by_default_they_take_nothing() {
    let node = recorded_fleet();
    let ordinary = guest(&node, "nextcloud");
    assert_eq!(ordinary["methods"], json!(["balloon"]));
    assert_eq!(pairs(&ordinary["memory"]), [(0.0, 8192.0)]);
    let (cpu, memory) = (&ordinary["summary"]["cpu"], &ordinary["summary"]["memory"]);
    assert_eq!(cpu["shrink_always"], cpu["today"]);
    assert!(memory["shrink_always"]["allocated_gib_hours"].as_f64().unwrap() < 4.0 * 24.0);
    for without_method in ["firewall", "nas"] {
        assert_eq!(guest(&node, without_method)["methods"], json!([]));
    }

    node.write_config("profiles: {default: {memory: {shrink: always}}}\n");
    let shrunk = guest(&node, "105");
    assert_eq!(shrunk["summary"]["memory"]["vm_autoscale"], memory["shrink_always"]);
}

#[test]
fn a_size_between_two_steps_of_the_method_stays() {
    let node = recorded_fleet();
    node.set_conf(105, "memory", Some("5000"));
    assert_eq!(pairs(&guest(&node, "105")["memory"]), [(0.0, 5000.0)]);
}

#[test]
fn a_starved_vm_without_hotplug_grows_only_after_prepare() {
    let node = recorded_fleet();
    node.write_config("profiles: {default: {cpu: {max: 4}}}\n");
    let cpu = &guest(&node, "117")["summary"]["cpu"];
    assert_eq!(cpu["vm_autoscale"]["short_hours"], 24.0);
    assert!(cpu["after_prepare"]["short_hours"].as_f64().unwrap() < 0.1);
}
