//! A stock Debian 12 scales with the configuration file and the steps that the journal names. All sizes are read inside the guest.

use std::time::Duration;

use nix::sys::signal::Signal;

use crate::guests::eventually;
use crate::support::guest::{Serial, turn_of_debian};
use crate::support::{Daemon, Node, Vm, pause};

const FILE: &str = "\
select:
  vms: [101]
vms:
  101:
    prepare: true
    cpu: {min: 2, max: 8}
    memory: {min: 2GiB, max: 16GiB, method: balloon}
";

/// The default policy waits for hours before it shrinks.
pub(crate) const NO_WAITING: &str = "\
profiles:
  default:
    watch_first: 0s
    cooldown: {down: 3s}
    policy: threshold
    threshold: {stabilization: {down: 5s}}
    memory: {high: 90%, low: 70%}
";

/// Starts a program that takes 1 GiB more than the guest has available, as fast as it can. Returns its speed in MiB a second.
pub(crate) fn outgrow(guest: &mut Serial, daemon: &Daemon) -> u64 {
    let mib = guest.meminfo("MemAvailable") + 1024;
    let began = guest.uptime();
    let program = format!("push @kept, 1 x 2**20 for 1..{mib}; open DONE, q(>/run/done); sleep");
    guest.run(&format!("rm -f /run/done; perl -e '{program}' & jobs=\"$jobs $!\""));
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
    let ceiling = "set 101 --memory 16384 --balloon 2048 --shares 0";
    daemon.says(&format!("`qm {ceiling}` makes that a higher ceiling"));
    daemon.says("CPU can reach 2 of the 8 cores that you allow. Run `qm reboot 101`.");
    node.qm(ceiling.split(' ')).succeeded();
    node.qm(["reboot", "101"]).succeeded();
    let mut guest = Serial::connect_to_shell(&serial);
    let mut total = 0;
    eventually("the balloon is full", || {
        std::mem::replace(&mut total, guest.meminfo("MemTotal")) == total && total < 2560
    });
    let prepared = guest.meminfo("MemAvailable");
    // The manual states both costs: up to 3 % of the added memory, and 10 MiB for the slots.
    let cost = (16384 - 2048) * 3 / 100 + 10;
    assert!(prepared + cost >= available, "{available} MiB were available, and {prepared} are");
    assert_eq!(guest.run("cat /sys/devices/system/cpu/present"), "0-1", "{}", daemon.log());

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

/// The README's file on a `machine` of this type: a rise, a reboot inside while grown, the return, a rise from a reclaimed size, and a
/// power cycle.
fn grows_through_virtio_mem(machine: &str) {
    let turn = turn_of_debian();
    let vm = Vm::stock(101).memory(2048).set("machine", machine);
    let node = Node::shaped(
        |scenario| scenario.node.memory_mib = 64 * 1024,
        [vm.set("cpu", "x86-64-v2-AES").real(&turn).without("kvm")],
    );
    node.speed(1.0);
    let file = "select: {vms: [101]}\nvms: {101: {prepare: true, memory: {max: 400%}}}\n";
    node.write_config(file);
    let serial = node.path("run/qemu-server/101.serial0");
    drop(Serial::connect_to_shell(&serial));
    let daemon = node.daemon();
    let reload = |more: &str| {
        node.write_config(&format!("{file}{more}"));
        daemon.signal(Signal::SIGHUP);
    };
    daemon.says("Run `qm reboot 101`.");
    let power_cycle = || {
        node.qm(["reboot", "101"]).succeeded();
        let mut guest = Serial::connect_to_shell(&serial);
        eventually("the guest brings memory online", || {
            guest.run("cat /sys/devices/system/memory/auto_online_blocks") == "online"
        });
        guest
    };
    let mut guest = power_cycle();
    let size = guest.meminfo("MemTotal");
    assert!((1800..2048).contains(&size), "{size}");

    let speed = outgrow(&mut guest, &daemon);
    // A scale-up that the reset overtakes would give the guest another size.
    let mut grown = 0;
    eventually("the rise is over", || {
        pause(Duration::from_secs(5));
        std::mem::replace(&mut grown, guest.meminfo("MemTotal")) == grown
    });
    drop(guest);
    node.monitor(101).get("system_reset", serde_json::json!({}));
    let mut guest = Serial::connect_to_shell(&serial);
    eventually("the guest has its growth again", || guest.meminfo("MemTotal") + 64 >= grown);

    reload(&format!("{NO_WAITING}    shrink: when_needed\n"));
    eventually("the growth is unplugged", || guest.meminfo("MemTotal") < size + 64);
    reload(NO_WAITING);
    eventually("memory is reclaimed", || guest.meminfo("MemTotal") < 1200);
    reload("");
    let from_reclaimed = [(); 2].map(|()| outgrow(&mut guest, &daemon));
    assert!(guest.meminfo("MemTotal") > size + 512);
    drop(guest);

    let mut guest = power_cycle();
    eventually("the guest has its recent need again", || guest.meminfo("MemTotal") > size + 512);
    assert!(node.conf(101).contains("\nmemory: 2048\n"));
    println!(
        "{size} → {grown} MiB at {speed} MiB/s, and from a reclaimed size at {from_reclaimed:?}\n{}",
        daemon.log()
    );
}

#[test]
#[ignore = "needs QEMU, busybox, cpio, and a kernel and Debian in target/guest"]
fn stock_debian_grows_through_virtio_mem_on_i440fx() {
    grows_through_virtio_mem("pc");
}

#[test]
#[ignore = "needs QEMU, busybox, cpio, and a kernel and Debian in target/guest"]
fn stock_debian_grows_through_virtio_mem_on_q35() {
    grows_through_virtio_mem("q35");
}
