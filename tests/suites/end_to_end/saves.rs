//! Snapshots with RAM and hibernation of a grown VM: they succeed or fail cleanly, and never block the next one.

use std::process::Command;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use nix::sys::signal::Signal;
use serde_json::{Value, json};

use crate::support::scenario::Curve;
use crate::support::virtio_mem::{FILE, stock};
use crate::support::{Daemon, Monitor, Node, Run, Vm, eventually, pause};

/// The use of a VM of 4 GiB whose state exceeds the volume of Proxmox VE, even without rewritten pages.
const BEYOND_THE_VOLUME: f64 = 9500.0;
/// Takes the race with the task out of a test.
const SLOW_TASK: &str = "- {command: qm, args: '101', at: allocated, do: delay, seconds: 2}\n";

fn grown(mib: f64) -> (Node, Daemon) {
    grown_within(stock(), "300%", mib)
}

fn grown_within(vm: Vm, max: &str, mib: f64) -> (Node, Daemon) {
    let node = Node::with([vm]);
    let daemon = node.with_virtio_mem();
    node.await_test_of_virtio_mem();
    node.write_config(&FILE.replace("down: 3s", "down: 1h").replace("300%", max));
    daemon.signal(Signal::SIGHUP);
    daemon.says("configuration loaded");
    node.rise_to(mib);
    node.faults(SLOW_TASK);
    (node, daemon)
}

fn snapshot(node: &Node, name: &str) -> Run {
    node.qm(["snapshot", "101", name, "--vmstate", "1"])
}

/// Takes a snapshot while the test goes on.
fn begin_snapshot(node: &Node, name: &str) -> JoinHandle<Run> {
    let mut qm = Command::new(node.path("usr/sbin/qm"));
    qm.args(["snapshot", "101", name, "--vmstate", "1"]);
    thread::spawn(|| Run::execute(qm, "qm"))
}

fn hibernate(node: &Node) -> Run {
    node.qm(["suspend", "101", "--todisk", "1"])
}

fn volume_mib(node: &Node, name: &str) -> Option<u64> {
    let file = node.path(&format!("var/lib/vz/images/101/vm-101-state-{name}.raw"));
    file.metadata().ok().map(|it| it.len() >> 20)
}

fn save_status(node: &Node) -> Value {
    node.monitor(101).get("query-savevm", json!({}))
}

fn run_state(node: &Node) -> Value {
    node.monitor(101).get("query-status", json!({}))["status"].take()
}

#[track_caller]
fn assert_failed_cleanly(node: &Node, run: &Run, text: &str) {
    let printed = format!("{}{}", run.stdout, run.stderr);
    assert!(run.code != Some(0) && printed.contains(text), "{printed}");
    assert_eq!(save_status(node), json!({}));
    let config = node.conf(101);
    assert!(
        !config.contains("-state-refused")
            && !config.contains("-state-suspend")
            && !config.contains("lock: snapshot"),
        "{config}"
    );
}

#[test]
fn a_grown_vm_is_saved_also_while_the_agent_is_paused() {
    let (node, daemon) = grown(BEYOND_THE_VOLUME);
    snapshot(&node, "first").succeeded();
    daemon.says("VM 101 is grown, so the volume for its snapshot with RAM now has");
    assert!(volume_mib(&node, "first").unwrap() > 3 * BEYOND_THE_VOLUME as u64);

    node.agent(["pause"]).succeeded();
    hibernate(&node).succeeded();
    assert!(node.conf(101).contains("lock: suspended\n"));
}

#[test]
fn an_agent_that_starts_during_the_task_serves_a_vm_that_it_no_longer_manages() {
    let (node, daemon) = grown(BEYOND_THE_VOLUME);
    daemon.crash();
    node.write_config("");
    node.faults(&SLOW_TASK.replace("seconds: 2", "seconds: 15"));
    let task = begin_snapshot(&node, "first");
    eventually("the volume is allocated", || !node.fired().is_empty());
    let daemon = node.daemon();
    daemon.says("the volume for its snapshot with RAM now has");
    task.join().unwrap().succeeded();
}

#[test]
fn a_vm_does_not_outgrow_its_volume_and_grows_after_the_snapshot() {
    let (node, daemon) = grown(1000.0);
    node.faults(&SLOW_TASK.replace("seconds: 2", "seconds: 15"));
    let task = begin_snapshot(&node, "first");
    eventually("the volume is allocated", || !node.fired().is_empty());
    daemon.await_decisions(2);
    node.set_load(101, |load| load.memory_mib = Curve::Constant(3700.0));
    eventually("the task ends", || {
        let requested = node.vm(101).requested_mib;
        let is_locked = node.conf(101).contains("lock: snapshot");
        assert!(requested <= 32 || !is_locked, "{requested}");
        !is_locked
    });
    task.join().unwrap().succeeded();
    assert_eq!(volume_mib(&node, "first"), Some(2 * 4096 + 500));
    eventually("the VM grows", || node.vm(101).plugged_mib > 64);
}

#[test]
fn a_save_is_refused_if_its_volume_stays_too_small() {
    let (node, daemon) = grown(BEYOND_THE_VOLUME);
    let with_perl = |fault: &str| {
        node.faults(&format!("{SLOW_TASK}- {{command: perl, args: -e, {fault}}}"));
    };
    with_perl("do: fail, text: out of space, code: 5");
    assert_failed_cleanly(&node, &snapshot(&node, "refused"), "already started");
    daemon.says("cannot be enlarged: out of space");
    assert_eq!(run_state(&node), "running");

    with_perl("do: nothing");
    node.qm(["suspend", "101"]).succeeded();
    assert_failed_cleanly(&node, &hibernate(&node), "already started");
    daemon.says("has not changed its size");
    daemon.says("run `qm unlock 101` and try again");
    assert_eq!(run_state(&node), "paused");
    node.qm(["unlock", "101"]).succeeded();
    node.qm(["resume", "101"]).succeeded();

    node.faults(SLOW_TASK);
    snapshot(&node, "first").succeeded();

    node.speed(1.0);
    with_perl("do: hang");
    for why in ["has not answered within", "still works on an earlier volume"] {
        assert_failed_cleanly(&node, &snapshot(&node, "refused"), "already started");
        daemon.says(why);
    }
}

#[test]
fn a_save_that_has_begun_too_early_is_cancelled() {
    // With a large lead, the VM would exceed the volume. QEMU then stops it for the save, and answers only afterwards.
    let (node, daemon) = grown_within(stock(), "200%", 5500.0);
    eventually("the agent is stopped outside of the monitor", || {
        daemon.signal(Signal::SIGCONT);
        pause(Duration::from_millis(50));
        daemon.signal(Signal::SIGSTOP);
        let socket = node.path("run/qemu-server/101.qmp");
        (0..2).all(|_| Monitor::connect_within(&socket, Duration::from_secs(1)).is_ok())
    });
    // On a busy machine, a faster save can begin and end between two queries.
    node.speed(1.0);
    let task = begin_snapshot(&node, "refused");
    eventually("the save runs", || save_status(&node)["status"] == "active");
    daemon.signal(Signal::SIGCONT);
    let run = task.join().unwrap();
    assert_failed_cleanly(&node, &run, "savevm not active");
    daemon.says("its snapshot with RAM is cancelled");
    snapshot(&node, "first").succeeded();
}

#[test]
fn a_busy_guest_is_throttled_for_its_save_and_a_very_busy_one_is_cancelled_in_time() {
    let (node, daemon) = grown_within(stock().cores(4), "300%", BEYOND_THE_VOLUME);
    node.set_load(101, |load| load.cpu = Curve::Constant(1.0));
    eventually("the guest is busy", || node.vm(101).cpu_used >= 1.0);
    snapshot(&node, "busy").succeeded();
    eventually("a migration would have the usual throttle", || {
        node.monitor(101).get("query-migrate-parameters", json!({}))["cpu-throttle-initial"] == 20
    });

    node.set_load(101, |load| load.cpu = Curve::Constant(4.0));
    eventually("the guest is very busy", || node.vm(101).cpu_used > 3.5);
    assert_failed_cleanly(&node, &snapshot(&node, "refused"), "savevm not active");
    daemon.says("the guest changes its memory faster than");
}

#[test]
fn nothing_is_plugged_while_the_guard_cannot_watch() {
    let (node, daemon) = grown(1000.0);
    daemon.stop();
    let locks = node.path("var/lock/qemu-server");
    std::fs::remove_dir_all(&locks).unwrap();
    let daemon = node.daemon();
    let problem = "no VM grows through virtio-mem";
    daemon.says(problem);
    node.set_load(101, |load| load.memory_mib = Curve::Constant(3500.0));
    daemon.await_decisions(8);
    assert!(node.vm(101).requested_mib <= 32, "only the test of the device");
    for command in ["status", "doctor"] {
        let screen = node.agent([command]).stdout;
        assert!(screen.contains(problem), "{screen}");
    }

    std::fs::create_dir(&locks).unwrap();
    eventually("the VM grows", || node.vm(101).plugged_mib > 64);
}

#[test]
fn without_the_agent_a_save_fails_for_good_and_doctor_names_the_way_out() {
    let (node, daemon) = grown(BEYOND_THE_VOLUME);
    daemon.crash();
    let dry_run = node.daemon_with(["--dry-run"]);
    dry_run.says("VM 101");
    assert_ne!(hibernate(&node).code, Some(0));
    assert_eq!(save_status(&node)["status"], "failed");
    let found = node.agent(["doctor", "101"]).stdout;
    for text in ["hibernation has failed", "qm unlock 101", "qm reboot 101"] {
        assert!(found.contains(text), "{found}");
    }
}

#[test]
#[ignore = "a measurement that takes minutes"]
fn the_agent_reaches_the_monitor_before_the_save_a_hundred_times() {
    let (node, _daemon) = grown(BEYOND_THE_VOLUME);
    node.fall();
    node.faults("");
    for round in 0..100 {
        let name = format!("round{round}");
        snapshot(&node, &name).succeeded();
        assert!(volume_mib(&node, &name) > Some(3 * BEYOND_THE_VOLUME as u64));
    }
}
