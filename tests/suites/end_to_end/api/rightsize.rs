//! Tests of a new configured size and of `manage` with `prepare`, through the routes that the page uses.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::access::{ALICE, send};
use super::http::ask;
use super::{decided, last_command};
use crate::hand::decides;
use crate::support::container::Ct;
use crate::support::{Node, Vm, eventually, pause};

const VM: &str = "guests/qemu/101/rightsize";
const CT: &str = "guests/lxc/200/rightsize";
/// The agent holds each VM at 3 GiB.
const REDUCES: &str = "check_interval: 1s
profiles:
  default: {shrink: always, watch_first: 0s, cooldown: {down: 1s}, memory: {max: 3GiB}}
";

fn plain(id: u32) -> Vm {
    let vm = Vm::new(id).cores(2).memory(4096).uses_memory(600.0);
    let options = ["hotplug", "numa", "vcpus", "balloon"];
    options.into_iter().fold(vm, Vm::without)
}

/// The data of a request that must succeed.
#[track_caller]
fn done(node: &Node, method: &str, path: &str, body: Value) -> Value {
    let answer = ask(node, method, path, &body.to_string());
    assert_eq!(answer.status, 200, "{answer:?}");
    answer.body["data"].clone()
}

fn change(from: u32, to: u32, pending: bool) -> Value {
    json!({"from": f64::from(from), "to": f64::from(to), "pending": pending})
}

fn power_cycle(node: &Node, vm: u32) {
    let pid = node.vm(vm).pid;
    node.qm(["reboot", &vm.to_string()]).succeeded();
    eventually("the VM runs again", || node.running_vm(vm).is_some_and(|vm| vm.pid != pid));
}

/// Proxmox VE sorts the options when it writes a file.
fn sorted(config: &str) -> Vec<&str> {
    let mut lines = Vec::from_iter(config.lines());
    lines.sort_unstable();
    lines
}

#[test]
fn a_vm_with_hotplug_grows_at_once_and_shrinks_with_its_power_cycle() {
    let vm = Vm::new(101).cores(8).vcpus(2).without("balloon");
    let node = Node::with([vm, plain(102)]);
    node.write_config("check_interval: 1s\n");
    let (before, daemon) = (node.conf(101), node.daemon());
    decided(&daemon);

    let sizes = json!({"cpu": 4, "memory": 6144});
    let shown = done(&node, "POST", VM, json!({"cpu": 4, "memory": 6144, "dry_run": true}));
    assert_eq!((&shown["done"], node.conf(101)), (&json!(false), before.clone()));
    for method in ["POST", "DELETE"] {
        let body = if method == "POST" { sizes.to_string() } else { String::new() };
        let refused = send(&node, ALICE, method, "guests/qemu/102/rightsize", &body);
        assert_eq!(refused.status, 403, "{refused:?}");
    }
    for wrong in ["{}", r#"{"cpu": 0}"#, r#"{"memory": 1}"#, r#"{"cpu": 1.5}"#] {
        assert_eq!(ask(&node, "POST", VM, wrong).status, 400, "{wrong}");
    }
    node.set_conf(101, "lock", Some("backup"));
    assert_eq!(ask(&node, "POST", VM, &sizes.to_string()).status, 409);
    node.set_conf(101, "lock", None);

    let set = send(&node, ALICE, "POST", VM, &sizes.to_string()).body["data"].clone();
    for result in [&shown, &set] {
        assert_eq!(result["cpu"], change(2, 4, false), "{result}");
        assert_eq!(result["memory"], change(4096, 6144, false), "{result}");
    }
    eventually("the VM has its new size", || {
        (node.vm(101).vcpus, node.vm(101).memory_mib) == (4, 6144)
    });
    assert_eq!(last_command(&node, "/order/command", "rightsize")["by"], "alice@pve");

    let undone = done(&node, "DELETE", VM, json!({}));
    assert_eq!(undone["memory"], change(6144, 4096, true), "{undone}");
    decides(&daemon, 2);
    assert_eq!((node.vm(101).vcpus, node.vm(101).memory_mib), (4, 6144));
    power_cycle(&node, 101);
    decides(&daemon, 3);
    assert_eq!(sorted(&node.conf(101)), sorted(&before));
    let state = daemon.state().unwrap()["vms"][0].to_string();
    assert!(!state.contains("by_hand"), "{state}");
}

#[test]
fn a_running_vm_gets_no_memory_that_another_vm_has_not_touched_yet() {
    let prepared = plain(101).memory(12288).balloon(2048).set("shares", 0);
    let vms = [prepared, plain(102).memory(12288)].map(|vm| vm.tags(""));
    let node = Node::shaped(|scenario| scenario.node.memory_mib = 20 * 1024, vms);
    node.write_config("check_interval: 1s\n");
    let (before, daemon) = (node.conf(101), node.daemon());
    daemon.eventually("the agent decides", |state| state["vms"].is_array());
    for dry_run in [true, false] {
        let order = json!({"memory": 10240, "dry_run": dry_run});
        let answer = done(&node, "POST", VM, order);
        let why = answer["left_out"][0]["why"].as_str();
        assert!(why.is_some_and(|why| why.contains("lacks")), "{answer}");
    }
    assert_eq!(node.conf(101), before);

    // The other VM could be restarting.
    let stopped = Instant::now();
    node.qm(["stop", "102"]).succeeded();
    eventually("the memory is free", || {
        // Each request causes a decision.
        pause(Duration::from_secs(1));
        let preview = done(&node, "POST", VM, json!({"memory": 10240, "dry_run": true}));
        preview["memory"].is_object()
    });
    assert!(stopped.elapsed() >= Duration::from_secs(30));
    let answer = done(&node, "POST", VM, json!({"memory": 10240}));
    assert_eq!(answer["memory"], change(2048, 10240, false), "{answer}");
}

#[test]
fn a_release_restores_the_new_size_of_a_reduced_vm_before_and_after_its_power_cycle() {
    let node = Node::with([101, 102].map(plain));
    node.write_config(REDUCES);
    let (before, daemon) = ([101, 102].map(|vm| node.conf(vm)), node.daemon());
    for vm in [101, 102] {
        crate::hand::applied(&daemon, vm, "memory");
        let path = format!("guests/qemu/{vm}/rightsize");
        let refused = done(&node, "POST", &path, json!({"memory": 512}));
        assert!(refused["left_out"][0]["why"].as_str().unwrap().contains("it needs"));
        let set = done(&node, "POST", &path, json!({"memory": 2560}));
        assert_eq!(set["memory"], change(4096, 2560, true), "{set}");
    }
    power_cycle(&node, 101);
    node.await_boot(101);
    node.agent(["release", "101", "102"]).succeeded();
    eventually("the running VM has all that it had", || node.vm(102).balloon_mib == 4096);
    power_cycle(&node, 102);
    for (vm, before) in [101, 102].into_iter().zip(&before) {
        let expected = before.replace("tags: autoscale\n", "").replace("4096", "2560");
        assert_eq!(sorted(&node.conf(vm)), sorted(&expected));
    }
    assert!(!daemon.log().contains("changed by hand"), "{}", daemon.log());

    assert!(daemon.stop().success());
    let text = node.agent(["rightsize", "--all", "--undo"]).succeeded().stdout;
    assert!(text.contains("2 guests undone"), "{text}");
    assert!(node.conf(101).contains("[PENDING]\nmemory: 4096\n"));
}

#[test]
fn a_container_changes_at_once_and_keeps_what_it_uses() {
    let cached = Ct::new(200).set("memory", 4096).uses(0.1, 900.0);
    let node = Node::with_containers([cached.load(|load| load.files_mib = 1200.0)]);
    node.write_config("check_interval: 1s\n");
    let (before, daemon) = (node.ct_conf(200), node.daemon());
    daemon.eventually("the container is managed", |state| state["vms"][0]["vmid"] == 200);

    let refused = done(&node, "POST", CT, json!({"memory": 896}));
    assert_eq!((&refused["done"], node.ct_conf(200)), (&json!(false), before.clone()));
    let cached = done(&node, "POST", CT, json!({"memory": 1536}));
    let why = cached["left_out"][0]["why"].as_str().unwrap();
    assert!(why.contains("with its page cache, it has used"), "{cached}");
    assert_eq!(node.ct_conf(200), before);
    let set = done(&node, "POST", CT, json!({"cpu": 3, "memory": 2560}));
    assert_eq!(set["memory"], change(4096, 2560, false), "{set}");
    assert!(set["warnings"].to_string().contains("frees no memory"), "{set}");
    eventually("the limit is lower", || node.ct(200).hard_mib == 2560.0);
    assert_eq!((node.ct(200).oom_kills, node.ct(200).swapped_mib), (0, 0.0));
    let sets_memory = |words: &&Vec<String>| words.iter().any(|word| word == "--memory");
    assert_eq!(node.commands().iter().filter(sets_memory).count(), 1);

    node.agent(["release", "200"]).succeeded();
    assert!(node.ct_conf(200).contains("memory: 2560\n"));
    node.agent(["rightsize", "200", "--undo"]).succeeded();
    let expected = before.replace("tags: autoscale\n", "");
    assert_eq!(sorted(&node.ct_conf(200)), sorted(&expected));
}

#[test]
fn manage_says_what_a_vm_can_reach_and_prepares_the_rest() {
    let node = Node::with([plain(101).tags("")]);
    node.write_config("check_interval: 1s\n");
    let (before, daemon) = (node.conf(101), node.daemon());
    daemon.eventually("the agent decides", |state| state["vms"].is_array());
    let manage = |more: &str| {
        let line = format!("manage 101 {more}");
        let text = node.agent(line.split_whitespace()).succeeded().stdout;
        Vec::from_iter(text.split_whitespace()).join(" ")
    };

    let path = "guests/qemu/101/manage";
    let grow = json!({"cpu": {"max": "200%"}, "prepare": true, "dry_run": true});
    let shown = done(&node, "POST", path, grow);
    let reach = json!({"size": 2.0, "maximum": 4.0, "now": 2.0, "prepared": 4.0});
    assert_eq!((&shown["reach"]["cpu"], node.conf(101)), (&reach, before));

    assert!(!manage("").contains("prepare"));
    let text = manage("--cpu ..200%");
    assert!(text.contains("CPU can reach 2 of the 4 cores that you allow"), "{text}");
    assert!(text.contains("Set `prepare: true` for it"), "{text}");
    assert!(!node.conf(101).contains("[PENDING]"));
    let text = manage("--prepare");
    assert!(text.contains("2 of the 4 cores that you allow. Run `qm reboot 101`."), "{text}");
    power_cycle(&node, 101);
    node.await_boot(101);
    let text = manage("");
    assert!(text.contains("CPU can reach the 4 cores that you allow"), "{text}");
}
