//! A stock Debian 12 scales from the configuration file alone. All sizes are read inside the guest.

use nix::sys::signal::Signal;

use crate::guests::eventually;
use crate::support::guest::{Serial, turn_of_debian};
use crate::support::{Daemon, Node, Vm};

const FILE: &str = "\
select:
  vms: [101]
vms:
  101:
    prepare: true
    cpu: {min: 2, max: 8}
    memory: {min: 2GiB, max: 16GiB}
";

/// The default policy waits for hours before it shrinks.
const NO_WAITING: &str = "\
profiles:
  default:
    watch_first: 0s
    cooldown: {down: 3s}
    policy: threshold
    threshold: {stabilization: {down: 5s}}
    memory: {high: 90%, low: 70%}
";

/// Starts a program that takes 1 GiB more than the guest has available, as fast as it can. Returns its speed in MiB a second.
fn outgrow(guest: &mut Serial, daemon: &Daemon) -> u64 {
    let mib = guest.meminfo("MemAvailable") + 1024;
    let began = guest.uptime();
    let program = format!("push @kept, 1 x 2**20 for 1..{mib}; open DONE, q(>/run/done); sleep");
    guest.run(&format!(
        "rm -f /run/done; perl -e '{program}' & jobs=\"$jobs $!\""
    ));
    eventually("the program has its memory", || {
        assert_eq!(guest.oom_kills(), 0, "{}", daemon.log());
        guest.run("ls /run/done") == "/run/done"
    });
    mib / (guest.uptime() - began).max(1)
}

#[test]
#[ignore = "needs QEMU, busybox, cpio, and a kernel and Debian in target/guest"]
fn stock_debian_grows_under_load_and_shrinks_afterwards() {
    let turn = turn_of_debian();
    let node = Node::shaped(
        |scenario| scenario.node.memory_mib = 64 * 1024,
        [Vm::stock(101).memory(2048).real(&turn)],
    );
    node.speed(1.0);
    let serial = node.path("run/qemu-server/101.serial0");
    let available = Serial::connect_to_shell(&serial).meminfo("MemAvailable");

    node.write_config("");
    let daemon = node.daemon();
    daemon.eventually("the agent runs", |_| true);
    node.write_config(FILE);
    daemon.signal(Signal::SIGHUP);
    daemon.says("memory can reach 2 of the 16 GiB that you allow. CPU can reach 2 of the 8 cores that you allow. Run `qm reboot 101`.");
    node.qm(["reboot", "101"]).succeeded();
    let mut guest = Serial::connect_to_shell(&serial);
    let mut total = 0;
    eventually("the balloon is full", || {
        std::mem::replace(&mut total, guest.meminfo("MemTotal")) == total && total < 2560
    });
    let prepared = guest.meminfo("MemAvailable");
    assert!(
        prepared >= available,
        "{available} MiB were available, and {prepared} are"
    );
    assert_eq!(
        guest.run("cat /sys/devices/system/cpu/present"),
        "0-1",
        "{}",
        daemon.log()
    );

    let plain = outgrow(&mut guest, &daemon);
    node.qm(["set", "101", "--lock", "backup"]).succeeded();
    let locked = outgrow(&mut guest, &daemon);
    node.qm(["unlock", "101"]).succeeded();
    let grown = guest.meminfo("MemTotal");
    guest.run("for job in 1 2 3 4 5 6 7 8; do yes >/dev/null & jobs=\"$jobs $!\"; done");
    eventually("the guest has more CPUs", || guest.number("nproc") > 2);
    daemon.says("vCPUs 2 → ");
    let cpus = guest.number("nproc");

    guest.run("kill $jobs");
    node.write_config(&format!("{FILE}{NO_WAITING}"));
    daemon.signal(Signal::SIGHUP);
    eventually("the guest has its size again", || {
        guest.number("nproc") == 2 && guest.meminfo("MemTotal") <= total
    });
    assert_eq!(guest.oom_kills(), 0);
    println!(
        "available: {available}, then {prepared} MiB; under load: {cpus} CPUs, {total} → {grown} MiB at {plain} MiB/s, \
         and {locked} under a lock\n{}",
        daemon.log()
    );
}
