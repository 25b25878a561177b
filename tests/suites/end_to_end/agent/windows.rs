//! Guests with the statistics of virtio-win.

use vm_autoscale_options::{Hotplug, VmConfig};

use super::support::{Daemon, MORE_MEMORY, Node, QUICK, Vm, eventually};
use super::{code, log_of, resource_state};
use crate::hand::decides;

/// A Windows VM with 16 GiB whose balloon is at `mib`. Its system needs about 600 MiB beside its programs.
fn windows(id: u32, mib: u64) -> Vm {
    let vm = Vm::new(id).set("ostype", "win11").without_hotplug();
    vm.memory(16384).balloon(mib).set("shares", 0)
}

fn need(daemon: &Daemon, vm: u32) -> Option<f64> {
    resource_state(daemon, vm, "memory")["need"].as_f64()
}

#[test]
fn a_start_of_the_agent_changes_no_ballooned_windows_and_a_scale_up_raises_no_need() {
    // The second guest is Windows, although its configuration does not say so.
    let node = Node::with([101, 102].map(|id| windows(id, 6144).uses_memory(3000.0)));
    node.set_conf(102, "ostype", Some("other"));
    node.write_config(QUICK);
    let daemon = node.daemon();
    for vm in [101, 102] {
        eventually("the guest has enough", || code(&daemon, vm, "memory") == "fits");
        assert!(need(&daemon, vm) < Some(3800.0), "{:?}", need(&daemon, vm));
    }
    decides(&daemon, 6);
    assert_eq!([101, 102].map(|vm| node.vm(vm).balloon_mib), [6144; 2]);

    node.set_load(101, |load| load.memory_mib = 5000.0.into());
    eventually("the guest grows", || node.vm(101).balloon_mib > 6144);
    for _ in 0..10 {
        decides(&daemon, 1);
        assert!(need(&daemon, 101) < Some(5800.0), "{:?}", need(&daemon, 101));
    }
    let log = log_of(&node, daemon);
    let changes = log.lines().filter(|line| line.contains(" → "));
    let before_stop = changes.filter(|line| !line.contains("does not use this memory above"));
    assert_eq!(before_stop.count(), 1, "{log}");
}

#[test]
fn a_release_without_the_daemon_restores_the_balloon_of_windows() {
    let node = Node::with([windows(101, 6144).uses_memory(3000.0)]);
    node.write_config(&format!("{QUICK}    memory: {{min: 8GiB}}\n"));
    let daemon = node.daemon();
    eventually("the VM has grown", || node.vm(101).balloon_mib >= 8192);
    decides(&daemon, 6);
    daemon.stop();
    let doctor = node.agent(["doctor", "101"]).stdout;
    assert!(!doctor.contains("ZFS"), "{doctor}");
    node.agent(["release", "101", "--offline"]).succeeded();
    eventually("the balloon is back", || node.vm(101).balloon_mib == 6144);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn windows_that_reads_files_is_not_under_pressure_but_gets_its_cache_back() {
    let reader = |id, mib| {
        let vm = windows(id, mib).uses_memory(2600.0);
        vm.load(|load| (load.files_mib, load.reads_mib_per_s) = (20_000.0, 20.0))
    };
    // With 4 GiB, both have less than 1 GiB available. Only the second one has a larger configured size.
    let node = Node::with([reader(101, 4096), reader(102, 8192)]);
    let limits = |max| format!("{QUICK}vms:\n  102: {{memory: {{min: 2GiB, max: {max}}}}}\n");
    node.write_config(&limits("4GiB"));
    let daemon = node.daemon();
    eventually("the VM is small", || node.vm(102).balloon_mib <= 4096);
    decides(&daemon, 6);
    daemon.stop();

    node.write_config(&limits("8GiB"));
    let daemon = node.daemon();
    daemon.says("balloon 4 GiB → 6 GiB");
    assert_eq!(node.vm(101).balloon_mib, 4096);
    let log = log_of(&node, daemon);
    assert!(log.contains("cache") && !log.contains("under memory pressure"), "{log}");
}

#[test]
fn windows_gets_dimms_beyond_its_balloon() {
    let vm = Vm::new(101).set("ostype", "win11").balloon(3072);
    let node = Node::with([vm.set("shares", 0).uses_memory(2000.0)]);
    node.write_config(&format!("{QUICK}{}", MORE_MEMORY.replace("{max", "{min: 5GiB, max")));
    let daemon = node.daemon();
    daemon.says("memory 4 GiB → 5 GiB");
    let log = log_of(&node, daemon);
    assert_eq!(log.matches(" → ").count(), log.matches("; applied").count(), "{log}");
    assert_eq!(node.vm(101).balloon_mib, 5120);
}

#[test]
fn without_its_balloon_service_windows_keeps_its_memory_and_the_service_is_named() {
    let vm = windows(101, 4096).uses_memory(3400.0);
    let node = Node::with([vm.guest(|guest| guest.balloon_service = false)]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    eventually("the reason names the service", || {
        resource_state(&daemon, 101, "memory").to_string().contains("BalloonService")
    });
    let doctor = node.agent(["doctor", "101"]).stdout;
    assert!(doctor.contains("blnsvr.exe"), "{doctor}");
    assert_eq!(code(&daemon, 101, "memory"), "no_lever");
    assert_eq!(node.vm(101).balloon_mib, 4096);

    node.behave(101, |guest| guest.balloon_service = true);
    eventually("the guest grows", || node.vm(101).balloon_mib > 4096);
}

const BY_DIMMS: &str = "    prepare: true\n    memory: {max: 200%, method: dimm}\n";

/// A Windows VM with 4 GiB, as Proxmox VE creates it.
fn stock_windows() -> Vm {
    let vm = Vm::new(101).set("ostype", "win11").without_hotplug();
    vm.without("balloon").uses_memory(1500.0)
}

fn gets_memory_hotplug(node: &Node) -> bool {
    let config = VmConfig::parse(&node.conf(101));
    config.next().hotplug.contains(&Hotplug::Memory)
}

fn power_cycle(node: &Node) {
    node.qm(["reboot", "101"]).succeeded();
    node.await_boot(101);
}

#[test]
fn windows_is_prepared_for_dimms_on_request_and_grows() {
    let node = Node::with([stock_windows()]);
    node.write_config(&format!("{QUICK}{}", BY_DIMMS.replace(", method: dimm", "")));
    let daemon = node.daemon();
    daemon.says("`memory.method: dimm` lets Windows grow");
    decides(&daemon, 3);
    assert!(!gets_memory_hotplug(&node));
    daemon.stop();

    node.write_config(&format!("{QUICK}{BY_DIMMS}"));
    let daemon = node.daemon();
    daemon.says("Run `qm reboot 101`.");
    power_cycle(&node);
    daemon.says("memory can reach the 8 GiB");
    node.set_load(101, |load| load.memory_mib = 3300.0.into());
    eventually("the guest grows", || node.vm(101).memory_mib > 4096);
    assert!(gets_memory_hotplug(&node));
    let log = log_of(&node, daemon);
    assert!(!log.contains("udev"), "{log}");
}

#[test]
fn windows_that_boots_without_its_dimms_loses_memory_hotplug_for_good() {
    let vm = stock_windows().guest(|guest| guest.onlines_memory = false);
    let node = Node::with([vm.uses_memory(100.0)]);
    node.write_config(&format!("{QUICK}{BY_DIMMS}"));
    let daemon = node.daemon();
    daemon.says("Run `qm reboot 101`.");
    power_cycle(&node);
    daemon.says("Windows does not use its DIMMs, and has only 1 GiB");
    power_cycle(&node);
    eventually("the guest has its memory", || node.vm(101).available_mib > 3000.0);
    decides(&daemon, 6);
    let config = VmConfig::parse(&node.conf(101));
    assert!(!gets_memory_hotplug(&node) && !config.next().numa, "{}", daemon.log());
    let doctor = node.agent(["doctor", "101"]).stdout;
    assert!(doctor.contains("has taken memory hotplug back"), "{doctor}");
}

#[test]
fn a_booting_windows_gets_no_warning() {
    let vm = Vm::new(101).set("ostype", "win11").without("balloon");
    let vm = vm.guest(|guest| guest.balloon_service = false);
    let node = Node::with([vm.uses_memory(1500.0).stopped()]);
    node.write_config(&format!("{QUICK}{MORE_MEMORY}"));
    let daemon = node.daemon();
    let memory_range = |state: &serde_json::Value| state["vms"][0]["ranges"][1].clone();
    let awaits_service = || {
        daemon.eventually("the range is not known", |state| {
            let range = memory_range(state);
            range["hindrance"]["code"] == "unknown" && range.to_string().contains("BalloonService")
        });
        decides(&daemon, 3);
        let doctor = node.agent(["doctor", "101"]).stdout;
        assert!(doctor.contains("no fault found"), "{doctor}");
        node.behave(101, |guest| guest.balloon_service = true);
        daemon.eventually("the range is known", |state| memory_range(state)["hindrance"].is_null());
    };
    node.qm(["start", "101"]).succeeded();
    awaits_service();
    node.behave(101, |guest| guest.balloon_service = false);
    node.reboot_inside(101);
    awaits_service();
    let log = log_of(&node, daemon);
    assert!(!log.contains("BalloonService"), "{log}");
}

#[test]
fn windows_that_ignores_new_vcpus_is_offered_a_cpu_limit_and_no_udev_rule() {
    let vm = Vm::new(101).set("ostype", "win11").vcpus(2).cpu(3.5);
    let node = Node::with([vm.guest(|guest| guest.onlines_vcpus = false)]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    daemon.says("leaves new vCPUs offline");
    daemon.eventually("the range has the gap", |state| {
        state["vms"][0]["ranges"][0]["hindrance"]["code"] == "offline_vcpus"
    });
    let commands = ["doctor 101", "status", "explain 101", "manage 101", "prepare 101"];
    let screens = commands.map(|words| node.agent(words.split(' ')).stdout);
    assert!(screens[0].contains("--cpu-method cpulimit"), "{}", screens[0]);
    let state = daemon.state().unwrap().to_string().replace("needs_udev_rule", "");
    for screen in screens.into_iter().chain([state, log_of(&node, daemon)]) {
        assert!(!screen.contains("udev") && !screen.contains("qemu-guest-agent"), "{screen}");
    }
}
