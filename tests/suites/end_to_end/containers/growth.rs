//! Tests of a container that may grow: the gap below its hard limit, its file, and its way back.

use std::fs::File;

use nix::sys::signal::Signal;

use super::*;
use crate::support::command::Command;
use crate::support::scenario::{Curve, Ramp};

/// A container of 512 MiB that uses 400 and may grow to 16 GiB.
fn may_grow() -> (Node, Daemon) {
    let node = Node::with_containers([Ct::new(200).set("memory", 512).uses(0.2, 400.0)]);
    node.write_config(&format!("{QUICK}    memory: {{max: 16GiB}}\n"));
    let daemon = node.daemon();
    await_limits(&node, 512.0, 640.0);
    (node, daemon)
}

/// The size and the hard limit of the container.
fn limits(node: &Node) -> (f64, f64) {
    let ct = &node.truth_now().containers[&200];
    (ct.memory_mib, ct.hard_mib)
}

#[track_caller]
fn await_limits(node: &Node, size: f64, hard: f64) {
    eventually(&format!("the limits are {size} and {hard}"), || limits(node) == (size, hard));
}

/// Lets a program take this much at once, and waits until it has it.
#[track_caller]
fn leap(node: &Node, mib: f64) {
    node.load_ct(200, |load| load.memory_mib = Curve::Constant(mib));
    eventually("the program has its memory", || {
        let ct = &node.truth_now().containers[&200];
        assert_eq!(ct.oom_kills, 0);
        ct.kept_mib > mib && ct.memory_mib > mib
    });
}

#[track_caller]
fn await_file(node: &Node) {
    eventually("the file has the size", || {
        node.ct_conf(200).contains(&format!("memory: {}\n", limits(node).0))
    });
}

/// Takes the lock of the container's file, as `pct push` does.
fn lock_file(node: &Node) -> File {
    let file = File::create(node.path("run/lock/lxc/pve-config-200.lock")).unwrap();
    file.lock().unwrap();
    file
}

#[test]
fn a_nearly_full_container_survives_leaps_and_its_file_follows_without_pct() {
    let (node, daemon) = may_grow();
    assert_eq!(guest_state(&daemon, 200)["memory"]["allocation"], 512.0);
    leap(&node, 900.0);
    leap(&node, 2000.0);
    await_file(&node);
    decides(&daemon, 3);
    let (size, hard) = limits(&node);
    assert!(hard >= size + 128.0, "{size} {hard}");
    assert!(node.commands().iter().all(|argv| argv[1] != "set"));
    assert!(!daemon.log().contains("by hand"), "{}", daemon.log());

    // The notes alone are enough for a release.
    daemon.stop();
    std::fs::remove_file(node.path("etc/pve/vm-autoscale/vms/200.json")).unwrap();
    node.load_ct(200, |load| load.memory_mib = Curve::Constant(100.0));
    node.agent(["release", "200", "--offline"]).succeeded();
    assert_eq!(limits(&node), (512.0, 512.0));
}

#[test]
fn a_scale_up_is_reported_while_another_command_has_the_lock_and_written_afterwards() {
    let (node, daemon) = may_grow();
    let lock = lock_file(&node);
    leap(&node, 900.0);
    daemon.says("applied in");
    let log = daemon.log();
    let has_waited = |line: &str| line.contains("applied in 10") && !line.ends_with(" ms");
    assert!(!log.lines().any(has_waited), "{log}");
    assert!(node.ct_conf(200).contains("memory: 512\n"));
    drop(lock);
    await_file(&node);
    assert_eq!(node.ct(200).oom_kills, 0);
}

#[test]
fn a_pending_size_of_an_admin_stays() {
    let (node, daemon) = may_grow();
    let conf = format!("{}\n[pve:pending]\nmemory: 768\n", node.ct_conf(200));
    node.write("etc/pve/nodes/pve1/lxc/200.conf", &conf);
    leap(&node, 900.0);
    decides(&daemon, 3);
    assert_eq!(node.ct_conf(200), conf);
}

#[test]
fn a_shrink_that_waits_for_the_lock_does_not_undo_a_scale_up() {
    let node = Node::with_containers([Ct::new(200).uses(0.2, 100.0)]);
    node.faults("- {command: pct, args: --memory, do: delay, seconds: 2, times: 1}\n");
    node.write_config(&memory("{min: 512MiB, max: 8GiB}"));
    let daemon = node.daemon();
    eventually("pct has started", || !node.fired().is_empty());
    let lock = lock_file(&node);
    node.write_config(&memory("{min: 4GiB, max: 8GiB}"));
    daemon.signal(Signal::SIGHUP);
    node.load_ct(200, |load| load.memory_mib = Curve::Constant(1800.0));
    eventually("the container has grown", || limits(&node).0 >= 4096.0);
    leap(&node, 3000.0);
    drop(lock);
    await_file(&node);
    assert_eq!(node.ct(200).oom_kills, 0);
}

#[test]
fn the_gap_returns_after_a_restart_and_an_edit_and_stays_within_the_maximum() {
    let (node, _daemon) = may_grow();
    node.control(&Command::Stop { vm: 200 });
    node.control(&Command::Start { vm: 200 });
    eventually("it runs", || node.truth_now().containers.contains_key(&200));
    await_limits(&node, 512.0, 640.0);
    node.pct(["set", "200", "--memory", "16000"]).succeeded();
    await_limits(&node, 16_000.0, 16_384.0);
}

#[test]
fn the_gap_ends_with_a_pause_an_opt_out_a_stop_and_a_release() {
    let (node, daemon) = may_grow();
    node.agent(["pause"]).succeeded();
    await_limits(&node, 512.0, 512.0);
    node.agent(["resume"]).succeeded();
    await_limits(&node, 512.0, 640.0);

    node.pct(["set", "200", "--delete", "tags"]).succeeded();
    await_limits(&node, 512.0, 512.0);
    node.pct(["set", "200", "--tags", "autoscale"]).succeeded();
    await_limits(&node, 512.0, 640.0);

    daemon.stop();
    assert_eq!(limits(&node), (512.0, 512.0));
    let daemon = node.daemon();
    await_limits(&node, 512.0, 640.0);
    daemon.crash();
    eventually("the container is released", || {
        node.agent(["release", "200", "--offline"]).code == Some(0)
    });
    assert_eq!(limits(&node), (512.0, 512.0));
}

#[test]
fn a_gap_that_a_program_uses_is_closed_only_afterwards() {
    let (node, daemon) = may_grow();
    daemon.crash();
    node.load_ct(200, |load| load.memory_mib = Curve::Constant(515.0));
    node.agent(["pause"]).succeeded();
    let daemon = node.daemon();
    decides(&daemon, 3);
    assert_eq!((limits(&node), node.ct(200).oom_kills), ((512.0, 640.0), 0));
    node.load_ct(200, |load| load.memory_mib = Curve::Constant(100.0));
    await_limits(&node, 512.0, 512.0);
}

#[test]
fn a_grown_container_returns_to_its_size_although_it_writes_a_log() {
    let node = Node::with_containers([Ct::new(200).set("memory", 2048).uses(0.2, 20.0)]);
    node.write_config(&memory("{min: 2304MiB, max: 4GiB}"));
    let daemon = node.daemon();
    eventually("it has grown", || node.ct_conf(200).contains("memory: 2304\n"));
    node.load_ct(200, |load| {
        load.read_once_mib =
            Curve::Ramp(Ramp { from: 2231.0, to: 5831.0, over_s: 3600.0, after_s: 0.0 });
    });
    eventually("its cache is full", || node.ct(200).cache_mib > 2255.0);
    decides(&daemon, 3);
    node.write_config(&memory("{min: 2GiB, max: 4GiB}"));
    daemon.signal(Signal::SIGHUP);
    await_limits(&node, 2048.0, 2176.0);
}

#[test]
fn one_kill_is_reported_as_one() {
    let node = Node::with_containers([Ct::new(200).uses(0.2, 1000.0)]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    decides(&daemon, 2);
    node.pct(["set", "200", "--memory", "512"]).succeeded();
    node.load_ct(200, |load| load.memory_mib = Curve::Constant(100.0));
    daemon.says("kernel killed");
    let log = daemon.log();
    assert!(!log.contains(" programs"), "{log}");
}
