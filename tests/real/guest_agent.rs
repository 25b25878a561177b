//! Stories with Debian's qemu-guest-agent in the guest. Unpack that package into `target/guest`, beside the kernel.

use crate::guests::{booted, eventually};
use crate::support::guest::{Serial, turn};
use crate::support::{QUICK, Vm};

/// Starts the guest agent anew.
fn start_agent(guest: &mut Serial, options: &str) {
    assert_eq!(
        guest.run("ls /bin/qemu-ga"),
        "/bin/qemu-ga",
        "qemu-guest-agent is not unpacked"
    );
    guest.run("killall -9 qemu-ga; insmod /modules/virtio_console.ko; sleep 2");
    guest.run(&format!(
        "qemu-ga -p /dev/vport*p1 -t /tmp {options} >/tmp/agent 2>&1 &"
    ));
    eventually("the guest agent has opened its port", || {
        open_files(guest).contains("vport")
    });
}

fn open_files(guest: &mut Serial) -> String {
    guest.run("ls -l /proc/$(pidof qemu-ga)/fd")
}

#[test]
#[ignore = "needs QEMU, busybox, cpio, and a kernel and qemu-guest-agent in target/guest"]
fn report_gets_the_need_of_a_vm_without_a_balloon_from_its_guest_agent() {
    let turn = turn();
    let vm = Vm::new(101).without_hotplug().cores(1).memory(1024);
    let (node, mut guest) = booted(vm.balloon(0).set("agent", 1).real(&turn));
    let memory = || {
        node.agent(["report", "--guest-agent", "--output-format", "json"])
            .json()["guests"][0]["memory"]
            .clone()
    };
    assert!(memory().to_string().contains("does not answer"));

    start_agent(&mut guest, "");
    guest.run("dd if=/dev/zero of=/ram/used bs=1M count=200; killall -STOP qemu-ga");
    assert!(memory().to_string().contains("does not answer"));
    guest.run("killall -CONT qemu-ga");
    let expected = (1024 - guest.meminfo("MemAvailable")) as f64;
    eventually("the need is that of the guest's own /proc", || {
        memory()["peak"]
            .as_f64()
            .is_some_and(|need| (need - expected).abs() < 32.0)
    });
    assert!(!open_files(&mut guest).contains("meminfo"));

    start_agent(&mut guest, "-b guest-file-close");
    eventually("the blocked command is named", || {
        memory()
            .to_string()
            .contains("does not allow guest-file-close")
    });
    assert!(!open_files(&mut guest).contains("meminfo"));
}

#[test]
#[ignore = "needs QEMU, busybox, cpio, and a kernel and qemu-guest-agent in target/guest"]
fn a_guest_without_a_udev_rule_uses_plugged_vcpus_and_modules() {
    let turn = turn();
    let vm = Vm::new(101).cores(16).memory(1024).without("balloon");
    let (node, mut guest) = booted(vm.set("agent", 1).real(&turn));
    guest.run(
        "touch /tmp/ignore-vcpus; echo offline >/sys/devices/system/memory/auto_online_blocks",
    );
    start_agent(&mut guest, "");
    let before = guest.meminfo("MemTotal");
    // A module that is offline before the agent starts, as after a boot.
    node.qm(["set", "101", "--memory", "1536"]).succeeded();
    eventually("the module is offline", || {
        guest
            .run("cat /sys/devices/system/memory/memory*/state")
            .contains("offline")
    });

    node.write_config(&format!("{QUICK}    guest_agent: online\n    cpu: {{max: 2}}\n    memory: {{max: 2GiB, method: dimm}}\n"));
    let daemon = node.daemon();
    eventually("the module is online", || {
        guest.meminfo("MemTotal") >= before + 500
    });
    node.agent(["hint", "101", "--cpu", "2", "--memory", "2GiB"])
        .succeeded();
    eventually("the guest uses what the agent has plugged", || {
        guest.cpus() == 2 && guest.meminfo("MemTotal") >= before + 1000
    });
    println!("{}", daemon.log());
    daemon.stop();
}
