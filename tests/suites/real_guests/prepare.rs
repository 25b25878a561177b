//! A guest boots with at least the memory and the vCPUs that it had before `prepare`.

use crate::guests::{booted, eventually};
use crate::support::Vm;
use crate::support::guest::{Turn, turn};

/// Boots `vm` until its balloon has the size `balloon`. Returns the CPUs and the available MiB of the guest, and the VM with the
/// options that `prepare` advises for the limits `memory`.
fn boot(turn: &Turn, vm: &Vm, memory: &str) -> ((u64, u64), Vm) {
    let (node, mut guest) = booted(vm.clone().real(turn));
    let config = node.conf(101);
    let balloon =
        config.lines().find_map(|line| line.strip_prefix("balloon: ")?.parse::<u64>().ok());
    eventually("the balloon has its size, and its driver reports", || {
        let mut monitor = node.monitor(101);
        let actual = monitor.get("query-balloon", serde_json::json!({}))["actual"].as_u64();
        let stats =
            serde_json::json!({"path": "/machine/peripheral/balloon0", "property": "guest-stats"});
        balloon.is_none_or(|size| actual == Some(size << 20))
            && monitor.get("qom-get", stats)["last-update"] != 0
    });
    node.write_config(&format!(
        "profiles: {{default: {{cpu: {{max: 200%}}, memory: {memory}}}}}\n"
    ));
    let advice = node.agent(["prepare", "101", "--output-format", "json"]).json();
    let set = |vm: Vm, setting: &serde_json::Value| {
        vm.set(setting["option"].as_str().unwrap(), setting["value"].as_str().unwrap())
    };
    let prepared = advice["set"].as_array().unwrap().iter().fold(vm.clone(), set);
    assert_eq!(guest.oom_kills(), 0);
    ((guest.cpus(), guest.meminfo("MemAvailable")), prepared)
}

#[test]
#[ignore = "needs QEMU, busybox, cpio and a kernel in target/guest"]
fn an_auto_ballooned_guest_that_leaves_dimms_offline_boots_as_before() {
    let turn = turn();
    let vm = Vm::new(101).without_hotplug().cores(1).memory(2048).balloon(1536);
    let vm = vm.set("args", "-append memhp_default_state=offline");
    let (before, prepared) = boot(&turn, &vm, "{max: 150%}");
    let (after, _) = boot(&turn, &prepared, "{max: 150%}");
    // The guest does depend on the advice: with memory hotplug, it has less than its first GiB.
    let with_dimms = vm.without("balloon").set("hotplug", "memory").set("numa", 1);
    let (offline, _) = boot(&turn, &with_dimms, "{max: 150%}");
    println!("CPUs and MiB: {before:?}, then {after:?}; with DIMMs {offline:?}");
    // The vCPU slots take about 10 MiB (docs/guests.md).
    assert!(after.0 == before.0 && after.1 + 10 >= before.1 && offline.1 < 1024);
}
