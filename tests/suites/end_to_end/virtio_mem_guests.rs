//! Common guests grow through virtio-mem, and the screens name those that do not.

use std::time::Duration;

use crate::support::command::Command;
use crate::support::virtio_mem::{FILE, stock};
use crate::support::{Node, eventually, pause};
use crate::virtio_mem::{assert_no_alarm, grown, reload, with_device};

/// Waits until VM 101 has had the same size for some seconds, so that no scale-up is running.
fn await_rest(node: &Node) {
    eventually("the rise is over", || {
        let before = node.vm(101).plugged_mib;
        pause(Duration::from_secs(3));
        node.vm(101).requested_mib == before
    });
}

#[test]
fn a_guest_with_a_crash_kernel_grows_also_after_a_restart_of_the_agent() {
    let vm = stock().guest(|guest| guest.crash_kernel_mib = 512);
    let (node, daemon) = grown(vm, 3500.0);
    assert_no_alarm(&daemon);
    daemon.stop();
    let daemon = node.daemon();
    node.rise_to(7000.0);
    daemon.says("memory can reach the 12 GiB");
    assert_no_alarm(&daemon);
}

#[test]
fn a_guest_with_large_memory_blocks_grows_by_less_than_a_block() {
    let node = Node::shaped(
        |scenario| scenario.node.memory_mib = 256 * 1024,
        [stock().memory(65536).set("machine", "q35")],
    );
    let file = FILE.replace("300%", "110%");
    node.write_config(&file);
    let daemon = node.daemon();
    daemon.says("Run `qm reboot 101`.");
    node.qm(["reboot", "101"]).succeeded();
    daemon.says("memory can reach the ");
    reload(&node, &daemon, &file.replace("min: 100%", "min: 66048MiB"));
    eventually("the guest has 512 MiB more", || node.vm(101).plugged_mib == 512);
    assert_no_alarm(&daemon);
}

#[test]
fn a_guest_that_boots_during_its_backup_grows() {
    let node = with_device(stock().stopped());
    node.write_config(FILE);
    let _daemon = node.daemon();
    node.begin_backup(101);
    eventually("the backup has its QEMU", || node.running_vm(101).is_some());
    node.control(&Command::Resume { vm: 101 });
    node.await_test_of_virtio_mem();
    node.rise_to(6000.0);
}

#[test]
fn a_guest_that_reboots_without_quorum_grows() {
    let (node, _daemon) = grown(stock(), 4500.0);
    node.fall();
    node.control(&Command::Quorum { quorate: false });
    node.reboot_inside(101);
    eventually("the guest boots", || node.vm(101).booting);
    node.await_boot(101);
    node.rise_to(7000.0);
}

#[test]
fn a_service_above_the_configured_memory_survives_a_power_cycle() {
    let (node, daemon) = grown(stock().guest(|guest| guest.onlines_virtio_mem = true), 7000.0);
    daemon.eventually("the agent has seen the service", |state| {
        state["vms"][0]["memory"]["need"].as_f64() > Some(7000.0)
    });
    await_rest(&node);
    // A scale-up from the statistics would come too late for this speed.
    node.behave(101, |guest| guest.touches_mib_per_s = 4000.0);
    // The boot outlasts the wait for a scale-up.
    node.behave(101, |guest| guest.boot_s = 15.0);
    node.qm(["shutdown", "101"]).succeeded();
    node.qm(["start", "101"]).succeeded();
    eventually("the service runs", || {
        node.running_vm(101).is_some_and(|vm| vm.memory_used_mib >= 7000.0)
    });
    let vm = node.vm(101);
    assert_eq!((vm.oom_kills, vm.memory_mib), (0, 4096), "{}", daemon.log());
    daemon.says("the VM boots, and needed");
    assert_no_alarm(&daemon);
}

#[test]
fn no_screen_promises_the_range_of_a_guest_that_leaves_memory_offline() {
    let node = with_device(stock().without("agent"));
    node.write_config(FILE);
    let daemon = node.daemon();
    let promise = "can reach the 12 GiB that you allow.";
    eventually("the journal names the missing step", || {
        let doctor = node.agent(["doctor", "101"]).stdout;
        let is_named = daemon.log().contains("leaves plugged memory offline");
        assert!(!doctor.contains(promise), "{doctor}");
        is_named
    });
    assert!(!daemon.log().contains(promise), "{}", daemon.log());
}

#[test]
#[ignore = "slow: waits until the request has been unanswered for a minute"]
fn every_screen_names_a_stalled_driver_until_it_plugs_again() {
    let (node, daemon) = grown(stock(), 4500.0);
    eventually("the device can plug more", || node.vm(101).plugged_mib < 8000);
    await_rest(&node);
    node.behave(101, |guest| guest.virtio_mem_driver = false);
    reload(&node, &daemon, &FILE.replace("min: 100%", "min: 300%"));
    let problem = "has stopped plugging memory (reboot the guest";
    daemon.says(problem);
    for screen in [&["doctor", "101"][..], &["status"], &["explain", "101"]] {
        eventually(&format!("{screen:?} names the driver"), || {
            let text = node.agent(screen).stdout;
            Vec::from_iter(text.split_whitespace()).join(" ").contains(problem)
        });
    }
    node.behave(101, |guest| guest.virtio_mem_driver = true);
    eventually("the problem is over", || {
        node.agent(["doctor", "101"]).stdout.contains("can reach the 12 GiB that you allow.")
    });
}
