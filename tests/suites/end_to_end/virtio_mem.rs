//! virtio-mem on bad days, with other guests than the stock one, and beside the ceiling.

use nix::sys::signal::Signal;
use vm_autoscale_model::Mib;
use vm_autoscale_options::VmConfig;
use vm_autoscale_options::virtio_mem::{Device, USUAL_ADDRESS_BITS};

use crate::support::scenario::Curve;
use crate::support::virtio_mem::{FILE, stock};
use crate::support::{Daemon, Node, Vm, eventually, eventually_within};

fn with_method(method: &str) -> String {
    FILE.replace("max: 300%", &format!("max: 300%, method: {method}"))
}

pub(crate) fn reload(node: &Node, daemon: &Daemon, file: &str) {
    node.write_config(file);
    daemon.signal(Signal::SIGHUP);
}

/// The value of `option` at the next start of VM 101.
fn next(node: &Node, option: &str) -> Option<String> {
    let lines = vm_autoscale_options::config_file::ConfigLines::new(&node.conf(101));
    lines.at_next_start(option).map(str::to_owned)
}

/// The arguments that let a stock VM grow by 8 GiB.
pub(crate) fn device() -> Device {
    Device::for_growth(&VmConfig::parse("memory: 4096"), Mib::gib(8), USUAL_ADDRESS_BITS).unwrap()
}

fn has_device(node: &Node) -> bool {
    next(node, "args").is_some_and(|args| args.contains("virtio-mem-pci"))
}

pub(crate) fn grown(vm: Vm, mib: f64) -> (Node, Daemon) {
    let node = Node::with([vm]);
    let daemon = node.with_virtio_mem();
    node.await_test_of_virtio_mem();
    node.rise_to(mib);
    // A fall right after a fast rise would look like an OOM kill.
    daemon.await_decisions(3);
    (node, daemon)
}

pub(crate) fn assert_no_alarm(daemon: &Daemon) {
    let log = daemon.log();
    let is_alarm = |line: &&str| {
        (line.contains("WARN") || line.contains("ERROR")) && !line.contains("qm reboot 101")
    };
    assert_eq!(log.lines().find(is_alarm), None, "{log}");
}

#[test]
fn a_grown_guest_gets_its_memory_again_after_a_reboot() {
    let (node, daemon) = grown(stock(), 6000.0);
    reload(&node, &daemon, &FILE.replace("down: 3s", "down: 1h"));
    node.fall();
    let size = node.vm(101).requested_mib;
    node.reboot_inside(101);
    eventually("the guest boots", || node.vm(101).plugged_mib == 0);
    eventually("the memory is online again", || node.vm(101).total_mib > 3800.0 + size as f64);
    assert_eq!(node.vm(101).oom_kills, 0);
}

#[test]
fn a_rise_from_a_reclaimed_size_empties_the_balloon_first() {
    let node = Node::with([stock()]);
    let daemon = node.with_virtio_mem();
    node.await_test_of_virtio_mem();
    reload(&node, &daemon, &FILE.replace("min: 100%, ", ""));
    eventually("memory is reclaimed", || node.vm(101).balloon_mib < 2500);
    node.rise_to(6000.0);
    node.fall();
    eventually("memory is reclaimed again", || {
        let vm = node.vm(101);
        assert!(vm.plugged_mib < 64 || vm.balloon_mib == 4096, "{vm:?}");
        vm.balloon_mib < 2500
    });
}

/// A guest whose slab keeps 1,066 MiB plugged. It brings memory online by itself, so the agent does not choose the zone.
fn with_slab() -> Vm {
    stock().guest(|guest| (guest.slab_mib, guest.onlines_virtio_mem) = (1066, true))
}

#[test]
fn the_balloon_moves_beside_a_rest_and_never_makes_up_for_it() {
    let (node, daemon) = grown(with_slab(), 6500.0);
    reload(&node, &daemon, &FILE.replace("min: 100%, ", ""));
    node.fall();
    daemon.says("cannot give up");
    eventually("memory is reclaimed", || node.vm(101).balloon_mib < 2500);
    assert_eq!(node.vm(101).plugged_mib, 1066);

    // The rest is gone after a reset, and the balloon stays.
    node.reboot_inside(101);
    eventually("the guest has nothing plugged", || node.vm(101).plugged_mib == 0);
    node.await_boot(101);
    node.rise_to(6000.0);
    assert_no_alarm(&daemon);
}

#[test]
fn a_guest_with_a_rest_grows_again_and_gives_the_rest_up_when_it_can() {
    let (node, daemon) = grown(with_slab(), 6500.0);
    node.fall();
    eventually("the rest is marked", || node.vm(101).requested_mib == 2);
    node.rise_to(6500.0);
    node.fall();
    eventually("the rest is marked again", || node.vm(101).requested_mib == 2);
    node.behave(101, |guest| guest.slab_mib = 0);
    eventually("the rest is unplugged", || {
        let vm = node.vm(101);
        vm.plugged_mib < 64 && vm.requested_mib == 0
    });
    assert_no_alarm(&daemon);
}

#[test]
fn no_rest_stays_in_a_guest_whose_memory_the_agent_brings_online() {
    let (node, daemon) = grown(stock().guest(|guest| guest.slab_mib = 1066), 6500.0);
    node.fall();
    eventually("all is unplugged", || node.vm(101).plugged_mib == 0);
    assert_no_alarm(&daemon);
}

#[test]
fn a_plug_during_a_migration_is_no_error_and_follows_right_afterwards() {
    let node = Node::with([stock()]);
    let daemon = node.with_virtio_mem();
    node.await_test_of_virtio_mem();
    eventually("the test is unplugged", || node.vm(101).plugged_mib == 0);
    node.speed(1.0);
    node.set_conf(101, "lock", Some("migrate"));
    node.set_load(101, |load| load.memory_mib = Curve::Constant(3700.0));
    eventually("the agent asks for memory", || node.vm(101).requested_mib > 0);
    // The change ends after ten seconds.
    daemon.await_decisions(12);
    assert_eq!(node.vm(101).plugged_mib, 0);

    node.set_conf(101, "lock", None);
    // The driver itself would wait for 50 s.
    eventually_within(std::time::Duration::from_secs(25), "the memory is plugged", || {
        node.vm(101).plugged_mib > 0
    });
    assert_no_alarm(&daemon);
}

#[test]
fn a_reboot_inside_during_a_plug_is_no_refusal() {
    let node = Node::with([stock()]);
    let daemon = node.with_virtio_mem();
    node.await_test_of_virtio_mem();
    node.speed(1.0);
    node.behave(101, |guest| guest.boot_s = 20.0);
    // The lock keeps the plug from ending before the reboot.
    node.set_conf(101, "lock", Some("migrate"));
    node.set_load(101, |load| load.memory_mib = Curve::Constant(3700.0));
    eventually("the agent asks for memory", || node.vm(101).requested_mib > 0);
    node.reboot_inside(101);
    node.set_conf(101, "lock", None);
    eventually("the guest has booted and plugged", || {
        let vm = node.vm(101);
        !vm.booting && vm.plugged_mib > 0
    });
    assert_no_alarm(&daemon);
}

#[test]
fn a_grown_vm_counts_with_its_plugged_memory_while_it_arrives() {
    let node = Node::shaped(
        |scenario| {
            scenario.others.insert("pve2".to_owned(), Default::default());
        },
        [],
    );
    node.write_config(FILE);
    node.place_on("pve2", stock().set("args", device()).uses_memory(9000.0));
    let daemon = node.daemon();
    let can_start = |state: &serde_json::Value| state["host"]["room"]["can_start"].as_f64();
    daemon.eventually("the node is counted", |state| can_start(state).is_some());
    let before = can_start(&daemon.state().unwrap()).unwrap();
    node.begin_migration(101, 1.0, Some(10240));
    daemon.eventually("the VM counts", |state| can_start(state) < Some(before - 9000.0));
}

#[test]
fn an_auto_ballooned_vm_loses_its_minimum_before_anything_is_plugged() {
    let node = Node::with([stock().balloon(3800)]);
    let _daemon = node.with_virtio_mem();
    eventually("the guest is tested", || node.vm(101).requested_mib > 0);
    assert_eq!([next(&node, "balloon"), next(&node, "shares")], [None, None]);
    // A new minimum is no size, so the VM goes on growing.
    node.qm(["set", "101", "--balloon", "2048"]).succeeded();
    eventually("the agent takes over again", || next(&node, "balloon").is_none());
    node.rise_to(5000.0);
    assert_eq!(next(&node, "memory").as_deref(), Some("4096"));
}

#[test]
fn a_pause_unplugs_unused_growth_and_puts_the_oom_score_back() {
    let (node, daemon) = grown(stock(), 6000.0);
    eventually("the OOM killer would end the grown VM", || node.oom_score(101) == "990");
    reload(&node, &daemon, &FILE.replace("down: 3s", "down: 1h"));
    node.fall();
    daemon.eventually("the agent has seen the fall", |state| {
        let need = state["vms"][0]["memory"]["need"].as_f64();
        need.is_some_and(|need| need < 2000.0)
    });
    node.agent(["pause"]).succeeded();
    eventually("the VM has its size", || node.vm(101).plugged_mib < 64);
    eventually("it has the usual score", || node.oom_score(101) == "0");
}

#[test]
fn a_release_unplugs_what_the_guest_does_not_need() {
    let (node, daemon) = grown(stock(), 5500.0);
    reload(&node, &daemon, &FILE.replace("down: 3s", "down: 1h"));
    node.fall();
    daemon.eventually("the need is low", |state| {
        let need = state["vms"][0]["memory"]["need"].as_f64();
        need.is_some_and(|need| need < 2000.0)
    });
    // A fall right after a fast rise looks like an OOM kill, and the VM grows once more. A release counts memory as needed until the
    // guest's statistics have it.
    eventually("the statistics are newer than the last plug", || {
        let plugged = node.vm(101).plugged_mib;
        daemon.await_decisions(3);
        node.vm(101).plugged_mib == plugged
    });
    node.agent(["release", "101"]).succeeded();
    eventually("the memory is unplugged", || node.vm(101).plugged_mib < 64);
    assert_eq!(node.vm(101).balloon_mib, 4096);
}

#[test]
fn a_release_during_a_job_keeps_the_score_and_ends_after_the_job() {
    let (node, daemon) = grown(stock(), 6000.0);
    let run = node.agent(["release", "101"]);
    assert!(run.code == Some(3) && run.stderr.contains("is not released yet"), "{run:?}");
    daemon.await_decisions(3);
    assert_eq!(node.oom_score(101), "990");
    assert_eq!(node.vm(101).oom_kills, 0);

    node.fall();
    daemon.eventually("the release has ended", |state| state["vms"][0].is_null());
    assert!(node.vm(101).plugged_mib < 64);
    eventually("the VM has the usual score", || node.oom_score(101) == "0");
}

/// A VM that has run with the device for ten minutes, as a clone without a record does.
pub(crate) fn with_device(vm: Vm) -> Node {
    Node::with([vm.set("args", device()).up_for(600.0)])
}

#[test]
#[ignore = "slow: waits for the test of the device to fail for good"]
fn a_guest_in_which_virtio_mem_has_never_worked_keeps_its_options() {
    let guests = [
        (stock().guest(|guest| guest.virtio_mem_driver = false), "no working driver"),
        (stock().without("agent"), "leaves plugged memory offline"),
    ];
    let nodes = guests.map(|(vm, why)| {
        let node = with_device(vm);
        node.write_config(FILE);
        let daemon = node.daemon();
        (node, daemon, why)
    });
    for (node, daemon, why) in nodes {
        eventually_within(
            std::time::Duration::from_secs(150),
            "the journal names the cause",
            || daemon.log().contains(why),
        );
        daemon.says("Set `memory.method: balloon`, which works without that.");
        assert_eq!(daemon.log().matches(why).count(), 1, "{}", daemon.log());
        node.qm(["reboot", "101"]).succeeded();
        node.await_boot(101);
        assert_eq!((node.vm(101).memory_mib, has_device(&node)), (4096, true));
    }
}

#[test]
#[ignore = "slow: waits for the test of the device to fail"]
fn with_the_method_in_the_file_every_screen_names_a_missing_driver() {
    let node = with_device(stock().guest(|guest| guest.virtio_mem_driver = false));
    node.write_config(&with_method("virtio-mem"));
    let daemon = node.daemon();
    let line = "memory can reach 4 of the 12 GiB that you allow: the guest has no working driver for virtio-mem";
    daemon.says(line);
    eventually("doctor agrees", || {
        node.agent(["doctor", "101"]).stdout.contains("no working driver")
    });
    assert!(has_device(&node));
}

#[test]
fn a_clone_grows_without_a_record_or_a_maximum() {
    let node = with_device(stock().tags("autoscale"));
    node.write_config("");
    let _daemon = node.daemon();
    node.await_test_of_virtio_mem();
    node.rise_to(6000.0);
}

#[test]
fn an_option_that_does_not_go_with_the_device_takes_it_out_before_the_next_start() {
    let node = with_device(stock().tags("autoscale"));
    node.write_config("");
    let daemon = node.daemon();
    node.qm(["set", "101", "--cpu", "kvm64,phys-bits=36"]).succeeded();
    eventually("the device is taken out", || !has_device(&node));
    daemon.says("too few address bits for virtio-mem");
    node.qm(["reboot", "101"]).succeeded();
}

#[test]
fn a_ceiling_stays_until_the_admin_replaces_it_as_the_manual_says() {
    let node = Node::with([stock().memory(8192).balloon(4096).set("shares", 0)]);
    node.write_config(FILE);
    let daemon = node.daemon();
    daemon.says("memory can reach 8 of the 12 GiB that you allow");
    assert!(!has_device(&node));

    node.qm("set 101 --memory 4096 --delete balloon,shares".split(' ')).succeeded();
    eventually("the device is pending", || has_device(&node));
    node.qm(["reboot", "101"]).succeeded();
    node.await_boot(101);
    assert_eq!(next(&node, "memory").unwrap(), "4096");
    node.await_test_of_virtio_mem();
}

#[test]
fn a_preparation_names_the_price_of_the_device() {
    let node = Node::with([stock()]);
    node.write_config(&FILE.replace("prepare: true, ", ""));
    let daemon = node.daemon();
    daemon.eventually("the agent runs", |_| true);
    let done = node.agent(["prepare", "101", "--yes", "--terraform"]).stdout;
    for price in ["only root can change `args`", "snapshot with RAM", "kvm_arguments"] {
        assert!(done.contains(price), "{done}");
    }
    assert!(next(&node, "args").unwrap().starts_with("-m maxmem=128G "));
}
