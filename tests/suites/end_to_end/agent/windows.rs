//! Guests with the statistics of virtio-win.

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
        eventually("the guest has enough", || {
            code(&daemon, vm, "memory") == "fits"
        });
        assert!(need(&daemon, vm) < Some(3800.0), "{:?}", need(&daemon, vm));
    }
    decides(&daemon, 6);
    assert_eq!([101, 102].map(|vm| node.vm(vm).balloon_mib), [6144; 2]);

    node.set_load(101, |load| load.memory_mib = 5000.0.into());
    eventually("the guest grows", || node.vm(101).balloon_mib > 6144);
    for _ in 0..10 {
        decides(&daemon, 1);
        assert!(
            need(&daemon, 101) < Some(5800.0),
            "{:?}",
            need(&daemon, 101)
        );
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
    assert!(
        log.contains("cache") && !log.contains("under memory pressure"),
        "{log}"
    );
}

#[test]
fn windows_gets_dimms_beyond_its_balloon() {
    let vm = Vm::new(101).set("ostype", "win11").balloon(3072);
    let node = Node::with([vm.set("shares", 0).uses_memory(2000.0)]);
    node.write_config(&format!(
        "{QUICK}{}",
        MORE_MEMORY.replace("{max", "{min: 5GiB, max")
    ));
    let daemon = node.daemon();
    daemon.says("memory 4 GiB → 5 GiB");
    let log = log_of(&node, daemon);
    assert_eq!(
        log.matches(" → ").count(),
        log.matches("; applied").count(),
        "{log}"
    );
    assert_eq!(node.vm(101).balloon_mib, 5120);
}

#[test]
fn without_its_balloon_service_windows_keeps_its_memory_and_the_service_is_named() {
    let vm = windows(101, 4096).uses_memory(3400.0);
    let node = Node::with([vm.guest(|guest| guest.balloon_service = false)]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    eventually("the reason names the service", || {
        resource_state(&daemon, 101, "memory")
            .to_string()
            .contains("BalloonService")
    });
    let doctor = node.agent(["doctor", "101"]).stdout;
    assert!(doctor.contains("blnsvr.exe"), "{doctor}");
    assert_eq!(code(&daemon, 101, "memory"), "no_lever");
    assert_eq!(node.vm(101).balloon_mib, 4096);

    node.behave(101, |guest| guest.balloon_service = true);
    eventually("the guest grows", || node.vm(101).balloon_mib > 4096);
}
