//! A node whose guests have twice its memory, with the OOM killer of the host: starts, a reboot, a failover and a release.

use std::ops::Range;

use crate::support;

use support::scenario::{Curve, OtherSpec, Scenario};
use support::{Daemon, Node, Vm, eventually};

const GIB: u64 = 1024;
/// Only the waiting times are shorter than by default.
const CONFIG: &str = "profiles: {default: {watch_first: 0s, cooldown: {down: 2s}}}\n";
const HOOKSCRIPT: &str = include_str!("../../../examples/make-room.sh");

/// A VM as Proxmox VE creates it, with a page cache of `cache_mib`.
fn guest(id: u32, gib: u64, cache_mib: f64) -> Vm {
    let vm = Vm::new(id).without_hotplug().without("balloon").cores(1);
    (vm.memory(gib * GIB).uses_memory(700.0)).load(|load| load.files_mib = cache_mib)
}

/// A stopped Windows VM that has not opted in.
fn windows(gib: u64) -> Vm {
    guest(120, gib, 128.0).set("ostype", "win11").tags("").stopped()
}

/// A node of `gib` in a cluster, with `vms` and its agent.
fn node(gib: u64, vms: impl IntoIterator<Item = Vm>) -> (Node, Daemon) {
    let shape = |scenario: &mut Scenario| {
        (scenario.node.memory_mib, scenario.node.cpus) = (gib * GIB, 64);
        scenario.node.update_ms = 200;
        scenario.node.cluster = Some("lab".to_owned());
        for name in ["pve2", "pve3"] {
            (scenario.others).insert(name.to_owned(), OtherSpec::default());
        }
    };
    let node = Node::shaped(shape, vms);
    node.write_config(CONFIG);
    let daemon = node.daemon();
    daemon.eventually("the agent knows the need of the VMs", |state| {
        state["vms"][0]["memory"]["need"].is_number()
    });
    (node, daemon)
}

fn available(node: &Node) -> u64 {
    node.truth_now().node.memory_available_mib
}

/// Lets the page caches of `vms` grow in small steps, as they do over hours, until they would fill the VMs.
fn fill_caches(node: &Node, vms: &Range<u32>) {
    for mib in (2560..8192).step_by(256) {
        eventually("memory is reclaimed", || available(node) > 3 * GIB + 512);
        for vm in vms.clone() {
            node.set_load(vm, |load| load.files_mib = f64::from(mib));
        }
    }
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn a_node_with_twice_its_memory_survives_its_bad_days() {
    let vms = 101..113;
    let all = vms.clone().map(|id| guest(id, 8, 2304.0));
    let (node, daemon) = node(48, all.chain([windows(8)]));
    let survived = |what: &str| {
        let truth = node.truth_now();
        assert_eq!(truth.node.killed, [0_u32; 0], "{what}");
        let lost = truth.vms.iter().filter(|(_, vm)| vm.oom_kills > 0);
        assert_eq!(Vec::from_iter(lost.map(|(id, _)| *id)), [0_u32; 0], "{what}");
    };
    let size = |vm| node.vm(vm).balloon_mib;
    fill_caches(&node, &vms);
    eventually("the sizes fit", || vms.clone().map(size).sum::<u64>() < 46 * GIB);
    survived("the overcommit");

    let daemon = node.reboot(daemon);
    vms.clone().for_each(|vm| node.await_boot(vm));
    eventually("the caches are full again", || available(&node) < 10 * GIB);
    survived("the reboot");

    let arriving = [201, 202, 203, 204, 205];
    for vm in arriving {
        node.place_on("pve2", guest(vm, 2, 128.0));
    }
    node.take_over("pve2", &arriving);
    arriving.into_iter().for_each(|vm| node.await_boot(vm));
    survived("the failover");

    let made = node.agent(["make-room", "120"]);
    assert!(made.stdout.starts_with("8 GiB are free for guest 120"), "{made:?}\n{}", daemon.log());
    node.qm(["start", "120"]).succeeded();
    node.await_boot(120);
    survived("the start of Windows");

    let smallest = vms.clone().min_by_key(|vm| size(*vm)).unwrap();
    let (name, had) = (smallest.to_string(), size(smallest));
    node.qm(["set", &name, "--lock", "backup"]).succeeded();
    node.set_load(smallest, |load| load.memory_mib = Curve::Constant(had as f64 - 700.0));
    eventually("the locked VM grows", || size(smallest) > had);
    node.qm(["unlock", &name]).succeeded();
    survived("the backup");

    let released = node.agent(["release", "--all"]);
    assert_eq!(released.code, Some(3), "{released:?}");
    let began = node.truth_now().at_ms;
    eventually("the caches have had time to fill", || node.truth_now().at_ms > began + 20_000);
    survived("the release");
    assert!(daemon.stop().success());
}

#[test]
fn the_hookscript_makes_room_before_a_start_and_never_prevents_it() {
    let (node, daemon) = node(24, [guest(101, 8, 9000.0), guest(102, 8, 9000.0), windows(8)]);
    let status = node.agent(["status"]).stdout;
    assert!(status.contains("with ballooning"), "{status}");
    let script = node.snippet("make-room.sh", HOOKSCRIPT);
    node.set_conf(120, "hookscript", Some(&script));
    assert!(available(&node) < 8 * GIB);
    node.qm(["start", "120"]).succeeded();
    assert!(node.vm(101).balloon_mib + node.vm(102).balloon_mib < 13 * GIB);
    node.await_boot(120);

    assert!(daemon.stop().success());
    node.qm(["stop", "120"]).succeeded();
    node.qm(["start", "120"]).succeeded();
    node.await_boot(120);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn make_room_says_what_is_lacking_and_refuses_the_impossible() {
    let (node, _daemon) = node(16, [guest(101, 8, 9000.0)]);
    let refused = |word: &str| {
        let run = node.agent(["make-room", word]);
        (run.code, run.stderr)
    };
    assert!(matches!(refused("17GiB"), (Some(1), why) if why.contains("the node has only")));
    assert!(matches!(refused("999"), (Some(1), why) if why.contains("guest 999")));
    assert!(matches!(refused("16"), (Some(2), why) if why.contains("with its unit")));
    assert_eq!(node.vm(101).balloon_mib, 8 * GIB);

    let run = node.agent(["make-room", "14GiB", "--output-format", "json"]);
    assert_eq!(run.code, Some(3), "{run:?}");
    assert!(run.json()["lacks"].as_u64().unwrap() > GIB, "{run:?}");
}

#[test]
fn make_room_counts_the_size_with_which_a_guest_migrates_although_a_smaller_one_is_pending() {
    let node = Node::with([guest(101, 4, 128.0)]);
    node.qm(["set", "101", "--memory", "1536"]).succeeded();
    node.write_config(CONFIG);
    let _daemon = node.daemon();
    let held = || node.agent(["make-room", "101", "--output-format", "json"]);
    crate::support::eventually("the agent knows the guest", || held().code == Some(0));
    assert_eq!(held().json()["memory"], 4 * GIB);
}
