//! Common kinds of Debian 12 grow with the file of the README. All sizes are read inside the guest.

use std::time::Duration;

use nix::sys::signal::Signal;

use crate::debian::{NO_WAITING, outgrow};
use crate::guests::eventually;
use crate::support::guest::{Serial, Turn, turn_of_debian};
use crate::support::{Daemon, Node, Vm, pause};

/// The VM of the README.
const VM: u32 = 117;

/// The file of the quick start.
fn readme_file() -> &'static str {
    let (_, quick_start) = include_str!("../../../README.md").split_once("## Quick start").unwrap();
    let (_, from_file) = quick_start.split_once("```yaml\n").unwrap();
    from_file.split_once("```").unwrap().0
}

/// A VM with `mib` as the wizard of Proxmox VE creates it, which the agent has prepared and which has then booted.
fn quick_start(turn: &Turn, mib: u64, machine: &str) -> (Node, Daemon, Serial) {
    let vm = Vm::stock(VM).cores(1).memory(mib).set("machine", machine);
    let vm = vm.set("cpu", "x86-64-v2-AES").real(turn).without("kvm");
    let node = Node::shaped(|scenario| scenario.node.memory_mib = 256 * 1024, [vm.stopped()]);
    node.speed(1.0);
    node.write_config(readme_file());
    let daemon = node.daemon();
    eventually("the VM is prepared", || node.conf(VM).contains("virtio-mem-pci"));
    node.qm(["start", "117"]).succeeded();
    let guest = shell(&node);
    daemon.says(&format!("memory can reach the {} GiB that you allow,", 2 * mib / 1024));
    (node, daemon, guest)
}

fn shell(node: &Node) -> Serial {
    Serial::connect_to_shell(&node.path("run/qemu-server/117.serial0"))
}

fn reload(node: &Node, daemon: &Daemon, file: &str) {
    node.write_config(file);
    daemon.signal(Signal::SIGHUP);
}

fn assert_no_warning(daemon: &Daemon) {
    let log = daemon.log();
    assert!(!log.contains("WARN") && !log.contains("ERROR"), "{log}");
    println!("{log}");
}

#[test]
#[ignore = "needs QEMU, busybox, cpio, and a kernel and Debian in target/guest"]
fn the_test_of_the_readme_makes_the_memory_grow() {
    let turn = turn_of_debian();
    let (_node, daemon, mut guest) = quick_start(&turn, 2048, "pc");
    let size = guest.meminfo("MemTotal");
    let mut lines = include_str!("../../../README.md").lines();
    let test = lines.find(|line| line.starts_with("perl -e")).unwrap();
    guest.run(&test.replace(" 5000 ", " 2560 "));
    eventually("the program has all of its memory", || guest.meminfo("AnonPages") >= 2560);
    assert_eq!(guest.oom_kills(), 0);
    println!("{size} → {} MiB", guest.meminfo("MemTotal"));
    assert_no_warning(&daemon);
}

#[test]
#[ignore = "needs QEMU, busybox, cpio, and a kernel and Debian in target/guest"]
fn a_guest_that_has_worked_with_files_while_grown_is_reclaimed() {
    let turn = turn_of_debian();
    let (node, daemon, mut guest) = quick_start(&turn, 2048, "pc");
    let size = guest.meminfo("MemTotal");
    outgrow(&mut guest, &daemon);
    eventually("the guest has a second CPU", || {
        guest.number("nproc") == 2 || {
            guest.run("timeout 10 yes >/dev/null");
            false
        }
    });
    let policy = guest.run("cat /sys/module/memory_hotplug/parameters/online_policy");
    assert_eq!(policy, "auto-movable");

    let files =
        "for (1..4000) { open F, qq(>/root/$_); print F 1 x 4096 } -e qq(/root/no$_) for 1..100000";
    guest.run(&format!("perl -e '{files}'; head -c 300M /dev/vda >/dev/null; kill $jobs"));
    let grown = guest.meminfo("MemTotal");
    // The VM keeps its vCPUs: QEMU 7.2 in software emulation tends to crash some time after a vCPU has left.
    let file = readme_file().replace("cpu: {max", "cpu: {min: 200%, max");
    reload(&node, &daemon, &format!("{file}{NO_WAITING}"));
    eventually("memory is reclaimed", || guest.meminfo("MemTotal") < size - 512);
    assert_eq!(guest.oom_kills(), 0);
    println!("{size} → {grown} → {} MiB", guest.meminfo("MemTotal"));
    assert_no_warning(&daemon);
}

#[test]
#[ignore = "needs QEMU, busybox, cpio, and a kernel and Debian in target/guest"]
fn a_guest_with_a_crash_kernel_grows_also_after_a_restart_of_the_agent() {
    let mut turn = turn_of_debian();
    turn.spec.kernel_options = "crashkernel=512M".to_owned();
    let (node, daemon, mut guest) = quick_start(&turn, 3072, "pc");
    assert_eq!(guest.number("cat /sys/kernel/kexec_crash_size"), 512 << 20);
    let size = guest.meminfo("MemTotal");
    // As much is plugged as the crash kernel has taken, which looks like offline memory to a new agent.
    let file = readme_file().replace("memory: {max", "memory: {min: 3584MiB, max");
    reload(&node, &daemon, &file);
    eventually("the guest has 512 MiB more", || guest.meminfo("MemTotal") >= size + 480);
    assert_no_warning(&daemon);
    daemon.stop();
    let daemon = node.daemon();
    outgrow(&mut guest, &daemon);
    assert!(guest.meminfo("MemTotal") > size + 1536);
    assert_no_warning(&daemon);
}

#[test]
#[ignore = "needs QEMU, busybox, cpio, and a kernel and Debian in target/guest"]
fn a_guest_of_64_gib_gets_a_part_of_a_memory_block() {
    let turn = turn_of_debian();
    let (node, daemon, mut guest) = quick_start(&turn, 65536, "q35");
    assert_eq!(guest.run("cat /sys/devices/system/memory/block_size_bytes"), "80000000");
    eventually("the test is over", || {
        let before = guest.meminfo("MemTotal");
        pause(Duration::from_secs(5));
        before == guest.meminfo("MemTotal")
    });
    let size = guest.meminfo("MemTotal");
    // A minimum makes it grow without a program that touches 64 GiB.
    let file = readme_file().replace("memory: {max", "memory: {min: 67GiB, max");
    reload(&node, &daemon, &file);
    eventually("the guest has 3 GiB more", || guest.meminfo("MemTotal") >= size + 3040);
    assert!(guest.meminfo("MemTotal") <= size + 3072);
    assert_no_warning(&daemon);
}

#[test]
#[ignore = "needs QEMU, busybox, cpio, and a kernel and Debian in target/guest"]
fn a_service_above_the_configured_memory_starts_after_a_power_cycle() {
    let turn = turn_of_debian();
    let (node, daemon, mut guest) = quick_start(&turn, 2048, "pc");
    // Linux refuses a single allocation above its total, so no later scale-up can help this service.
    let service =
        "dd if=/dev/zero of=/dev/null bs=2300M count=1 iflag=fullblock 2>/dev/null; echo $?";
    assert_eq!(guest.run(service), "1");
    outgrow(&mut guest, &daemon);
    drop(guest);

    node.qm(["reboot", "117"]).succeeded();
    let mut guest = shell(&node);
    // A service that is ordered after the guest agent needs a moment to start, too.
    pause(Duration::from_secs(3));
    assert_eq!(guest.run(service), "0", "{}", daemon.log());
    daemon.says("the VM boots, and needed");
    assert_eq!(guest.oom_kills(), 0);
    assert_no_warning(&daemon);
}
