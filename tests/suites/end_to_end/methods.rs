//! Tests of methods: each kind of guest on a simulated node, moved by the method that fits it. The table of guest kinds in
//! tests/suites/end_to_end/guests.md names these tests.

use crate::support;

use serde_json::Value;
use support::scenario::{Curve, Ramp, Statistics};
use support::{Daemon, MORE_MEMORY, Node, QUICK, Vm, eventually};

fn resource_state(daemon: &Daemon, vm: u32, resource: &str) -> Value {
    let state = daemon.state().unwrap_or_default();
    let vms = state["vms"].as_array().cloned().unwrap_or_default();
    vms.into_iter().find(|v| v["vmid"] == vm).map_or(Value::Null, |v| v[resource].clone())
}

fn code(daemon: &Daemon, vm: u32, resource: &str) -> String {
    let state = resource_state(daemon, vm, resource);
    state["reason"]["code"].as_str().unwrap_or_default().to_owned()
}

fn why(daemon: &Daemon, vm: u32, resource: &str) -> String {
    resource_state(daemon, vm, resource)["why"].as_str().unwrap_or_default().to_owned()
}

/// Memory use that rises from `from` to `to` MiB.
fn rise(from: f64, to: f64, over_s: f64) -> Curve {
    Curve::Ramp(Ramp { from, to, over_s, after_s: 0.0 })
}

#[test]
fn dimms_end_where_vhost_does_and_prepare_names_the_remedy() {
    let vm = |id, mib| {
        let vm = Vm::new(id).memory(mib).balloon(mib);
        vm.set("net0", "virtio=BC:24:11:00:00:01,bridge=vmbr0")
    };
    let node = Node::shaped(
        |scenario| scenario.node.memory_mib = 256 * 1024,
        [vm(101, 39_936).uses_memory(38_500.0), vm(102, 65_536).without_hotplug().stopped()],
    );
    node.write_config(&format!("{QUICK}    memory: {{max: 96GiB, method: dimm}}\n"));
    let _daemon = node.daemon();
    eventually("VM 101 has 41 GiB", || node.vm(101).memory_mib == 41_984);
    eventually("that is its limit", || {
        let explained = node.agent(["explain", "101"]).stdout;
        explained.contains(" and 41 GiB\n")
    });
    let prepare = |vm: &str| node.agent(["prepare", vm]).stdout;
    for vm in ["101", "102"] {
        let text = prepare(vm);
        assert!(text.contains("options vhost max_mem_regions=509"), "{text}");
        assert!(!text.contains("--memory"), "{text}");
    }
    node.write("sys/module/vhost/parameters/max_mem_regions", "509\n");
    assert!(prepare("102").contains("--memory 66560"));
    node.agent(["prepare", "102", "--yes"]).succeeded();
    node.qm(["start", "102"]).succeeded();
}

#[test]
fn a_vm_that_needs_more_than_the_largest_cpu_limit_loses_its_limit() {
    let vm = Vm::new(101).cores(240).without("vcpus").without_hotplug();
    let node =
        Node::shaped(|scenario| scenario.node.cpus = 384, [vm.set("cpulimit", 100).cpu(190.0)]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    eventually("the limit is removed", || !node.conf(101).contains("\ncpulimit: "));
    support::history_says(&node, 101, "cpulimit");
    daemon.stop();
    let history = node.agent(["history", "101"]).stdout;
    assert!(!history.contains("partial"), "{history}");
    node.agent(["release", "101", "--offline"]).succeeded();
    assert!(node.conf(101).contains("\ncpulimit: 100\n"));
}

#[test]
fn memory_beyond_the_balloon_comes_in_dimms() {
    let vm = |id| Vm::new(id).memory(2048).balloon(2048);
    let node = Node::with([vm(101).uses_memory(900.0), vm(102).uses_memory(1650.0)]);
    node.write_config(&format!("{QUICK}{MORE_MEMORY}"));
    let daemon = node.daemon();
    eventually("VM 102 has more", || node.vm(102).memory_mib > 2048);
    node.set_load(101, |load| load.memory_mib = rise(900.0, 3500.0, 60.0));
    eventually("DIMMs were plugged", || node.vm(101).memory_mib >= 4096);
    eventually("the guest has free memory", || node.vm(101).available_mib > 300.0);
    let vm = node.vm(101);
    assert_eq!(vm.oom_kills, 0);
    assert_eq!(vm.memory_mib % 512, 0, "a size of the ladder");
    eventually("the configuration says what QEMU has", || {
        node.conf(101).contains(&format!("memory: {}", node.vm(101).memory_mib))
    });
    daemon.stop();
    // A release restores the memory of a stopped VM. A running one gets it with its next power cycle.
    node.qm(["stop", "102"]).succeeded();
    let released = node.agent(["release", "--all", "--offline"]).stdout;
    assert!(node.conf(102).contains("memory: 2048\n"), "{released}");
    assert!(node.vm(101).memory_mib >= 4096, "{released}");
    assert!(node.conf(101).ends_with("[PENDING]\nmemory: 2048\n"), "{}", node.conf(101));
    // The program is still rising, so its need can be on either side of the configured size.
    let lines =
        ["(it was 2 GiB) until the next power cycle", "has only 2 GiB after its next power cycle"];
    assert!(lines.iter().any(|line| released.contains(line)), "{released}");
    let warns = |vm| released.contains(&format!("to prevent that: qm set {vm} --delete balloon"));
    assert!(warns(101) && !warns(102), "{released}");
}

#[test]
fn a_guest_that_fills_up_just_after_its_start_gets_dimms() {
    let vm = Vm::new(101).memory(2048).balloon(2048).up_for(5.0);
    let node = Node::with([vm.uses_memory(rise(1300.0, 2200.0, 45.0))]);
    node.write_config(&format!("{QUICK}{MORE_MEMORY}"));
    let daemon = node.daemon();
    eventually("DIMMs were plugged", || node.vm(101).memory_mib > 2048);
    assert_eq!(node.vm(101).oom_kills, 0);
    daemon.stop();
}

/// The guest does not count its kills, and no statistics show the peak: the program is killed in the step in which it
/// asks for the memory.
#[test]
fn a_guest_whose_program_is_killed_between_two_readings_grows() {
    let vm = Vm::new(101).memory(4096).balloon(4096).uses_memory(900.0);
    let vm = vm.load(|load| load.files_mib = 600.0);
    let node = Node::with([vm.guest(|guest| guest.recovers_from_oom_s = 3600.0)]);
    node.write_config(&format!("{QUICK}{MORE_MEMORY}"));
    let daemon = node.daemon();
    eventually("the agent knows the need", || {
        resource_state(&daemon, 101, "memory")["need"].is_number()
    });
    node.set_load(101, |load| load.memory_mib = Curve::Constant(4500.0));
    daemon.says("as when the guest's OOM killer ends a process");
    eventually("the guest has free memory for the program", || node.vm(101).memory_mib >= 6144);
    assert_eq!(node.vm(101).oom_kills, 1);
    daemon.stop();
}

/// PVE 8 has QEMU 9 and earlier, PVE 9 has QEMU 10. The guest's kernel decides which pressure events it reports.
#[test]
fn guests_of_pve_8_and_pve_9_grow_alike() {
    for statistics in [Statistics::OldQemu, Statistics::NewQemu, Statistics::NewQemuNewKernel] {
        let vm = Vm::new(101)
            .cores(4)
            .vcpus(1)
            .cpu(3.5)
            .memory(2048)
            .balloon(2048)
            .uses_memory(1700.0)
            .guest(|guest| guest.statistics = statistics);
        let node = Node::with([vm]);
        node.write_config(&format!("{QUICK}{MORE_MEMORY}"));
        let daemon = node.daemon();
        eventually("the guest has CPUs and memory", || {
            let vm = node.vm(101);
            vm.vcpus == 4 && vm.memory_mib > 2048
        });
        assert_eq!(node.vm(101).oom_kills, 0, "{statistics:?}");
        daemon.stop();
    }
}

#[test]
fn a_guest_that_does_not_online_dimms_is_found_out() {
    let vm = Vm::new(101).memory(2048).balloon(2048).uses_memory(1700.0);
    let node = Node::with([vm]);
    node.behave(101, |guest| guest.onlines_memory = false);
    node.write_config(&format!("{QUICK}{MORE_MEMORY}"));
    let daemon = node.daemon();
    // The outcome of the change reports the DIMM, or the next decision if the guest's statistics came too late.
    eventually("the DIMM that is offline is reported", || daemon.log().contains("brought"));
}

#[test]
fn a_guest_that_does_not_online_vcpus_is_reported_and_given_no_more() {
    let vm = Vm::new(101).cores(8).vcpus(1).cpu(8.0).guest(|guest| guest.onlines_vcpus = false);
    let node = Node::with([vm]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    daemon.says("the guest uses 1");
    eventually("the plug is taken back, and the guest is given no more", || {
        node.vm(101).vcpus == 1
            && code(&daemon, 101, "cpu") == "guest_ignores"
            && why(&daemon, 101, "cpu").contains("does not bring hot-plugged vCPUs online")
    });
    daemon.stop();
    assert_eq!(node.vm(101).vcpus, 1);
    assert_eq!(node.vm(101).vcpus_online, 1);
}

#[test]
fn one_saturated_thread_gets_no_more_than_two_vcpus_and_the_reason_says_why() {
    let vm = Vm::new(101).cores(8).vcpus(2).cpu(1.0).load(|load| load.threads = Some(1));
    let node = Node::with([vm]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    eventually("the reason names the cause", || code(&daemon, 101, "cpu") == "one_thread");
    assert_eq!(node.vm(101).vcpus, 2);
}

#[test]
fn linux_without_hotplug_is_moved_by_cpu_limit_and_balloon() {
    let vm = Vm::new(101)
        .without_hotplug()
        .cores(4)
        .memory(8192)
        .balloon(1024)
        .set("cpulimit", 1)
        .cpu(3.0)
        .uses_memory(3000.0);
    let node = Node::with([vm]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    eventually("the CPU limit follows", || node.vm(101).cpu_limit.is_none_or(|limit| limit >= 3.0));
    eventually("the balloon follows", || node.vm(101).balloon_mib > 3500);
    eventually("the guest runs with what it needs", || node.vm(101).cpu_used > 2.8);
    daemon.stop();
    assert_eq!(node.vm(101).vcpus, 4);
}

#[test]
fn a_guest_without_balloon_driver_keeps_its_memory_and_the_reason_says_why() {
    let vm = Vm::new(101)
        .memory(4096)
        .without("hotplug")
        .without("numa")
        .guest(|guest| guest.balloon_driver = false);
    let node = Node::with([vm]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    eventually("the reason names the driver", || {
        why(&daemon, 101, "memory").contains("balloon driver does not answer")
    });
    assert_eq!(node.vm(101).balloon_mib, 4096);
}

#[test]
fn a_windows_guest_is_moved_by_cpu_limit_and_balloon() {
    let vm = Vm::new(101)
        .set("ostype", "win11")
        .vcpus(4)
        .set("cpulimit", 1)
        .cpu(3.0)
        .uses_memory(3000.0);
    let node = Node::with([vm]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    eventually("the CPU limit follows", || node.vm(101).cpu_limit.is_none_or(|limit| limit >= 3.0));
    eventually("the balloon follows", || node.vm(101).balloon_mib > 3500);
    daemon.stop();
    assert_eq!(node.vm(101).vcpus, 4);
}

#[test]
fn huge_pages_leave_the_balloon_alone_and_grow_by_dimms() {
    let vm = Vm::new(101).memory(2048).balloon(2048).set("hugepages", 2).uses_memory(1700.0);
    let node = Node::with([vm]);
    node.write_config(&format!("{QUICK}{MORE_MEMORY}"));
    let daemon = node.daemon();
    eventually("DIMMs were plugged", || node.vm(101).memory_mib > 2048);
    daemon.stop();
    assert!(!node.conf(101).contains("shares"), "{}", node.conf(101));
}

#[test]
fn virtiofs_and_custom_numa_leave_the_balloon() {
    let plain = |id| Vm::new(id).without("hotplug").memory(8192).balloon(1024).uses_memory(3000.0);
    let node = Node::with([
        plain(101).set("virtiofs0", "share"),
        plain(102).set("numa0", "cpus=0-3,memory=8192"),
    ]);
    node.write_config(QUICK);
    let _daemon = node.daemon();
    for id in [101, 102] {
        eventually("the balloon follows", || node.vm(id).balloon_mib > 3500);
        assert_eq!(node.vm(id).memory_mib, 8192);
    }
}

#[test]
fn a_manual_value_is_respected_and_becomes_the_baseline() {
    let node = Node::with([Vm::new(101).cores(8).vcpus(1).cpu(2.5)]);
    node.write_config(
        "check_interval: 1s\nprofiles:\n  default:\n    cooldown: {up: 1s, down: 1h}\n",
    );
    let daemon = node.daemon();
    eventually("the agent settles", || node.vm(101).vcpus >= 4);
    eventually("and knows it", || code(&daemon, 101, "cpu") != "in_progress");
    eventually("with its outcome", || {
        resource_state(&daemon, 101, "cpu")["last"]["outcome"] == "applied"
    });
    node.qm(["set", "101", "--vcpus", "7"]).succeeded();
    eventually("the agent reports it", || daemon.log().contains("was changed by hand"));
    eventually("it is the baseline", || {
        let facts = node.read("etc/pve/vm-autoscale/vms/101.json");
        serde_json::from_str::<Value>(&facts).unwrap()["baseline"]["vcpus"] == 7
    });
    assert_eq!(node.vm(101).vcpus, 7);
}

#[test]
fn a_configuration_that_disagrees_with_qemu_is_reported_and_not_acted_on() {
    let vm = Vm::new(101).memory(2048).balloon(2048).uses_memory(1700.0);
    let node = Node::with([vm]);
    node.write_config(QUICK);
    // As after a guest that gave a DIMM back too late (recorded in 21-divergence-after-resume.txt).
    node.set_conf(101, "memory", Some("3072"));
    let daemon = node.daemon();
    eventually("the reason names the cause", || {
        let state = daemon.state().unwrap_or_default();
        state["vms"][0]["can"]["disagreements"][0]
            .as_str()
            .is_some_and(|text| text.contains("QEMU has 2 GiB"))
    });
    daemon.stop();
    assert_eq!(node.vm(101).memory_mib, 2048);
    assert!(node.conf(101).contains("memory: 3072"));
}

#[test]
fn a_vcpu_given_back_late_is_put_right_before_the_next_change() {
    let node = Node::with([Vm::new(101).cores(8).vcpus(2).cpu(8.0)]);
    node.write_config(QUICK);
    node.set_conf(101, "vcpus", Some("3"));
    let _daemon = node.daemon();
    eventually("VM 101 gets there", || node.vm(101).vcpus == 8);
}

/// With the policy that takes memory at once; the other policy first watches for minutes.
pub(crate) const UNPLUGS: &str = "check_interval: 1s
profiles:
  default:
    cooldown: {up: 1s, down: 1s}
    watch_first: 0s
    policy: threshold
    threshold: {stabilization: {down: 0s}}
    memory: {min: 1GiB, method: dimm, unplug: true}
";

#[test]
fn dimms_are_unplugged_when_switched_on() {
    let vm = Vm::new(101).memory(4096).balloon(4096).uses_memory(300.0);
    let node = Node::with([vm]);
    node.write_config(UNPLUGS);
    let _daemon = node.daemon();
    eventually("a DIMM is gone", || node.vm(101).memory_mib < 4096);
    eventually("the configuration follows", || {
        node.conf(101).contains(&format!("memory: {}", node.vm(101).memory_mib))
    });
}

#[test]
fn a_refused_unplug_leaves_no_pending_value() {
    let vm = Vm::new(101)
        .memory(4096)
        .balloon(4096)
        .uses_memory(300.0)
        .guest(|guest| guest.releases_memory = false);
    let node = Node::with([vm]);
    node.speed(50.0);
    node.write_config(UNPLUGS);
    let daemon = node.daemon();
    eventually("the change was refused", || {
        let outcome = resource_state(&daemon, 101, "memory")["last"]["outcome"].clone();
        outcome["pending"].is_string() || outcome["refused"].is_string()
    });
    daemon.stop();
    assert_eq!(node.vm(101).memory_mib, 4096);
    assert!(!node.conf(101).contains("[PENDING]"), "{}", node.conf(101));
}

#[test]
fn a_vm_gets_no_more_vcpus_than_the_cpus_to_which_it_is_bound() {
    let vm = Vm::new(101).cores(8).vcpus(1).cpu(8.0).set("affinity", "0-2,5");
    let node = Node::with([vm]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    eventually("the VM is at its ceiling", || code(&daemon, 101, "cpu") == "at_ceiling");
    assert_eq!(node.vm(101).vcpus, 4);
}
