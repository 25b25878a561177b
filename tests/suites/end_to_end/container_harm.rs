//! Tests of containers that nearly come to harm: less memory than they use, a `pct set` that fails, control groups that
//! the agent does not understand.

use std::fs;

use crate::containers::{code, memory};
use crate::half_done::first_outcome;
use crate::support;
use support::command::Command;
use support::container::Ct;
use support::scenario::Curve;
use support::{Daemon, Node, QUICK, eventually, history_says, library};

const CONF: &str = "etc/pve/nodes/pve1/lxc/200.conf";

/// A container whose memory `pct` has just lowered. The agent watches it for two seconds after `pct` has ended, so `pct`
/// ends late: a test on a busy machine needs longer.
fn just_shrunk(ct: Ct) -> (Node, Daemon) {
    let node = Node::with_containers([ct.set("memory", 4096).uses(0.2, 600.0)]);
    node.write_config(&memory("{min: 512MiB}"));
    node.faults("- {command: pct, args: --memory, at: end, do: delay, seconds: 5, times: 1}\n");
    let daemon = node.daemon();
    eventually("pct has set the size", || {
        !node.fired().is_empty() && node.ct(200).memory_mib < 4096.0
    });
    (node, daemon)
}

#[test]
fn a_program_killed_after_a_shrink_gets_its_memory_back_for_a_day() {
    let (node, daemon) = just_shrunk(Ct::new(200).without_soft_limit());
    node.load_ct(200, |load| load.memory_mib = Curve::Constant(3900.0));
    daemon.says("; undone: ");
    assert!(node.ct(200).oom_kills > 0);
    assert_eq!(node.ct(200).memory_mib, 4096.0);
    assert!(node.ct_conf(200).contains("memory: 4096\n"));
    history_says(&node, 200, "the kernel killed a process");
    // The container needs little again. The ten minutes after a shortage have long passed.
    node.load_ct(200, |load| load.memory_mib = Curve::Constant(600.0));
    eventually("the guest keeps its memory for a day", || {
        let explained = node.agent(["explain", "200"]).stdout;
        code(&daemon, 200, "memory") == "memory_in_use" && explained.contains("for 24 h")
    });
    daemon.stop();
    let shared = node.read("etc/pve/vm-autoscale/vms/200.json");
    assert!(shared.contains("hurt_until"), "the next node needs the hold: {shared}");
}

#[test]
fn a_program_within_the_configured_size_survives_before_pct_has_ended() {
    let (node, daemon) = just_shrunk(Ct::new(200));
    eventually("the hard limit is back", || node.truth_now().containers[&200].hard_mib == 4096.0);
    node.load_ct(200, |load| load.memory_mib = Curve::Constant(3900.0));
    daemon.says("; undone: ");
    let ct = &node.truth_now().containers[&200];
    assert_eq!((ct.memory_mib, ct.oom_kills), (4096.0, 0));
}

#[test]
fn a_container_that_cannot_be_watched_after_a_shrink_gets_its_memory_back() {
    const STAT: &str = "sys/fs/cgroup/lxc/200/memory.stat";
    let (node, daemon) = just_shrunk(Ct::new(200));
    let files = vec![STAT.into()];
    node.control(&Command::LeaveAlone { files });
    fs::write(node.path(STAT), "nonsense\n").unwrap();
    daemon.says("the agent cannot watch the container");
    assert_eq!(node.ct(200).memory_mib, 4096.0);
    assert!(node.ct_conf(200).contains("memory: 4096\n"));
    daemon.stop();
}

/// Lets the first write of a shrink to the file `limit` hang until the agent gives up with the message `failure`. Returns
/// when the write has arrived and the agent has reverted it.
fn write_limit_too_late(node: &Node, limit: &str, failure: &str) -> Daemon {
    node.write_config(&memory("{min: 512MiB}"));
    let flag = node.path("limit-hangs");
    fs::write(&flag, "").unwrap();
    let daemon = node.daemon_where([
        ("LD_PRELOAD", &library("hanging", node.root())),
        ("LIMIT_HANGS", &flag),
        ("LIMIT_FILE", &format!("/{limit}").into()),
    ]);
    daemon.says(&format!("{failure}: no answer within 10 s"));
    // No further shrink may set the limit.
    node.agent(["pause"]).succeeded();
    let limit = node.path(&format!("sys/fs/cgroup/lxc/200/{limit}"));
    let written = || limit.metadata().and_then(|it| it.modified()).ok();
    let (before, whole) = (written(), fs::read(&limit).unwrap());
    fs::remove_file(flag).unwrap();
    eventually("the late write is made and reverted", || {
        written() > before && fs::read(&limit).unwrap().trim_ascii() == whole.trim_ascii()
    });
    daemon
}

#[test]
fn a_soft_limit_that_the_kernel_accepts_too_late_does_not_stay() {
    let node = Node::with_containers([Ct::new(200).set("memory", 4096).uses(0.2, 600.0)]);
    let failure = "the container's soft memory limit cannot be set";
    let daemon = write_limit_too_late(&node, "memory.high", failure);
    let ct = node.ct(200);
    assert_eq!((ct.soft_mib, ct.memory_mib), (Some(4064.0), 4096.0));
    daemon.stop();
}

#[test]
fn a_hard_limit_that_the_kernel_accepts_too_late_is_not_reported_as_applied() {
    let ct = Ct::new(200).without_soft_limit();
    let node = Node::with_containers([ct.set("memory", 4096).uses(0.2, 600.0)]);
    // `pct` leaves the kernel's limit alone, as it does if the configuration already has the size.
    node.faults("- {command: pct, args: set 200 --memory, do: nothing}\n");
    let failure = "the container's memory limit cannot be set";
    let daemon = write_limit_too_late(&node, "memory.max", failure);
    assert_eq!(node.ct(200).memory_mib, 4096.0);
    daemon.stop();
}

#[test]
fn a_frozen_container_is_left_alone_and_called_by_its_name() {
    let ct = Ct::new(200).set("cores", 4).set("cpulimit", 1);
    let node = Node::with_containers([ct.uses(0.2, 300.0)]);
    node.write_config(QUICK);
    node.write("sys/fs/cgroup/lxc/200/cgroup.events", "populated 1\nfrozen 1\n");
    let daemon = node.daemon();
    eventually("the agent knows", || code(&daemon, 200, "memory") == "not_executing");
    for command in [vec!["status"], vec!["explain", "200"]] {
        let reported = node.agent(command).stdout;
        assert!(
            reported.contains("frozen")
                && !reported.contains("QEMU")
                && !reported.contains("the VM"),
            "{reported}"
        );
    }
    daemon.stop();
}

#[test]
fn a_release_takes_no_memory_that_the_container_uses() {
    let node = Node::with_containers([Ct::new(200).uses(0.2, 300.0)]);
    node.write_config(&memory("{min: 3584MiB, max: 8GiB}"));
    let daemon = node.daemon();
    eventually("the guest has its minimum", || node.ct_conf(200).contains("memory: 3584\n"));
    // Files that are read again and again.
    node.load_ct(200, |load| load.files_mib = 3200.0);
    eventually("they are in memory", || node.ct(200).cache_mib > 3100.0);
    let release = node.agent(["release", "200"]);
    assert_eq!(release.code, Some(3), "{release:?}");
    assert!(
        release.stdout.starts_with("CT 200 is no longer managed")
            && release.stdout.contains("memory stays at 3.5 GiB"),
        "{release:?}"
    );
    let ct = node.ct(200);
    assert_eq!((ct.memory_mib, ct.oom_kills), (3584.0, 0));
    assert_eq!(ct.soft_mib, Some(3556.0));
    history_says(&node, 200, "memory 3.5 GiB");
    daemon.stop();
}

#[test]
fn doctor_says_why_no_method_of_a_container_moves() {
    let node = Node::with_containers([Ct::new(200).stopped(), Ct::new(201).uses(0.2, 300.0)]);
    node.write_config(QUICK);
    // LXC serves this socket while the container runs.
    let socket =
        "0000000000000000: 00000002 00000000 00010000 0001 01 1 @/var/lib/lxc/200/command\n";
    node.write("proc/net/unix", socket);
    let doctor = |ct: &str, why: &str| {
        let doctor = node.agent(["doctor", ct]).stdout;
        assert!(doctor.contains(why) && !doctor.contains("can change now"), "{doctor}");
    };
    doctor("200", "outside of the control group lxc/200");
    fs::remove_file(node.path("sys/fs/cgroup/cgroup.controllers")).unwrap();
    doctor("201", "control groups of version 1");
}

#[test]
fn memory_that_an_admin_gives_during_a_shrink_stays() {
    let node = Node::with_containers([Ct::new(200).set("memory", 4096).uses(0.2, 600.0)]);
    node.write_config(&memory("{min: 512MiB}").replace("hand_hold: 0s", "hand_hold: 1h"));
    let daemon = node.daemon();
    eventually("the agent tries a lower soft limit", || {
        node.ct(200).soft_mib.is_some_and(|soft| soft < 4000.0)
    });
    node.pct(["set", "200", "--memory", "8192"]).succeeded();
    daemon.says("by hand");
    daemon.stop();
    assert!(node.ct_conf(200).contains("memory: 8192\n"));
    assert_eq!(node.ct(200).memory_mib, 8192.0);
}

#[test]
fn an_undo_does_not_take_the_memory_that_an_admin_gave_after_the_shrink() {
    let (node, daemon) = just_shrunk(Ct::new(200));
    node.agent(["pause"]).succeeded();
    node.pct(["set", "200", "--memory", "8192"]).succeeded();
    node.load_ct(200, |load| load.memory_mib = Curve::Constant(6000.0));
    daemon.says("memory was changed by hand");
    let ct = node.ct(200);
    assert_eq!((ct.memory_mib, ct.oom_kills), (8192.0, 0));
    assert!(node.ct_conf(200).contains("memory: 8192\n"));
}

#[test]
fn a_pct_that_dies_after_lowering_the_kernels_limit_leaves_the_previous_limit() {
    let node = Node::with_containers([Ct::new(200).set("memory", 4096).uses(0.2, 600.0)]);
    let unchanged = node.ct_conf(200);
    node.write_config(&memory("{min: 512MiB}"));
    node.faults("- {command: pct, args: --memory, at: end, do: hang, times: 1}\n");
    let daemon = node.daemon();
    eventually("pct has lowered the limit", || {
        !node.fired().is_empty() && node.ct(200).memory_mib < 4096.0
    });
    node.agent(["pause"]).succeeded();

    // `pct` writes the configuration after the limit.
    node.write(CONF, &unchanged);
    daemon.kill_commands();
    assert_ne!(first_outcome(&daemon, 200, "memory"), "applied");
    assert_eq!(node.truth_now().containers[&200].memory_mib, 4096.0);
}

/// A container whose harmful shrink was undone in the kernel only, because a backup has locked it.
fn undone_in_the_kernel() -> (Node, Daemon) {
    let (node, daemon) = just_shrunk(Ct::new(200));
    let conf = node.read(CONF);
    node.write(CONF, &format!("{conf}lock: backup\n"));
    node.load_ct(200, |load| load.memory_mib = Curve::Constant(3900.0));
    daemon.says("the container's configuration was not restored");
    (node, daemon)
}

#[test]
fn a_harmful_shrink_is_undone_in_the_kernel_although_the_container_is_locked() {
    let (node, _daemon) = undone_in_the_kernel();
    assert_eq!(node.truth_now().containers[&200].memory_mib, 4096.0);

    // The container would start with the size at which a process was killed.
    node.pct(["unlock", "200"]).succeeded();
    eventually("the configuration has the previous size", || {
        node.ct_conf(200).contains("memory: 4096\n")
    });
}

#[test]
fn a_late_undo_keeps_the_size_that_an_admin_wrote_to_the_file() {
    let (node, daemon) = undone_in_the_kernel();
    let conf = node.ct_conf(200).replace("lock: backup\n", "");
    let shrunk = conf.lines().find(|line| line.starts_with("memory: ")).unwrap();
    node.write(CONF, &conf.replace(shrunk, "memory: 4000"));
    daemon.says("memory was changed by hand");
    assert!(node.ct_conf(200).contains("memory: 4000\n"));
}
