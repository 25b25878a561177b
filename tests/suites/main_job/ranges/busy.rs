//! A busy VM with its own CPU hotplug gets its vCPUs without a preparation, unless its load needs memory for each of them.

use std::fs;

use super::{large_node, run, start};
use crate::support::scenario::{Curve, Ramp};
use crate::support::{Daemon, Node, Vm, eventually, repository};

const BOTH_MAXIMUMS: &str = "\
select: {vms: [101, 102]}
profiles: {default: {cpu: {max: 8}, memory: {max: 16GiB}}}
";

/// A VM of 4 GiB, in which its admin has plugged 2 of 8 cores.
fn with_hotplug(id: u32) -> Vm {
    let vm = Vm::stock(id).cores(8).vcpus(2).uses_memory(900.0);
    vm.set("hotplug", "disk,network,usb,cpu")
}

/// Starts the agent, and waits until it has seen the memory of the idle VMs.
fn watch(node: &Node, config: &str) -> Daemon {
    let daemon = start(node, config);
    daemon.eventually("the needs are known", |state| {
        let mut vms = state["vms"].as_array().into_iter().flatten();
        vms.all(|vm| vm["memory"]["need"].is_number() && vm["cpu"]["need"].is_number())
    });
    daemon
}

#[track_caller]
fn gets_vcpus(node: &Node, vm: u32, vcpus: u32) {
    node.set_load(vm, |load| load.cpu = 12.0.into());
    eventually("the guest works on all its vCPUs", || {
        node.vm(vm).cpu_used > f64::from(vcpus) - 0.5
    });
    assert_eq!(node.vm(vm).vcpus_online, vcpus);
}

#[test]
fn the_file_of_the_page_about_thresholds_gives_all_vcpus() {
    let page = fs::read_to_string(repository().join("docs/thresholds.md")).unwrap();
    let (_, file) = page.split_once("```yaml\n").unwrap();
    // Gotify needs a server, and the build with TLS.
    let (file, _) = file.split_once("notify:").unwrap();
    for file in [file, &file.replace("prepare: true", "")] {
        let node = large_node([with_hotplug(101)]);
        let _daemon = watch(&node, file);
        gets_vcpus(&node, 101, 8);
    }
}

#[test]
fn an_imported_maximum_is_reached_from_the_one_vcpu_that_the_old_tool_has_left() {
    let node = large_node([with_hotplug(101).vcpus(1)]);
    node.write(
        "old.yaml",
        "scaling_limits: {min_cores: 1, max_cores: 6, min_ram_mb: 1024, max_ram_mb: 8192}
proxmox_hosts: [{name: pve1, host: pve1.example, ssh_user: root}]
virtual_machines: [{vm_id: 101, proxmox_host: pve1, scaling_enabled: true, cpu_scaling: true, ram_scaling: true}]
",
    );
    let imported = run(&node, &format!("import-config {}", node.path("old.yaml").display()));
    let _daemon = watch(&node, &imported.succeeded().stdout);
    gets_vcpus(&node, 101, 6);
}

#[test]
fn a_database_and_a_vm_with_passthrough_get_all_vcpus() {
    let database = with_hotplug(101).uses_memory(3500.0);
    let node = large_node([database, with_hotplug(102).set("hostpci0", "0000:01:00")]);
    let _daemon = watch(&node, BOTH_MAXIMUMS);
    gets_vcpus(&node, 101, 8);
    gets_vcpus(&node, 102, 8);
}

/// Runs a build in VM 101 with a compiler of 850 MiB for each vCPU, until the agent refuses further vCPUs. The first compilers take their
/// memory in this many seconds.
fn build(node: &Node, daemon: &Daemon, over_s: f64) {
    let with_compilers = |vcpus: u32| 900.0 + 850.0 * f64::from(vcpus);
    let ramp = Ramp { from: 900.0, to: with_compilers(2), over_s, after_s: 0.0 };
    node.set_load(101, |load| {
        load.cpu = 12.0.into();
        load.memory_mib = Curve::Ramp(ramp);
    });
    eventually("the VM grows", || node.vm(101).vcpus_online > 2);
    let vcpus = node.vm(101).vcpus_online;
    node.set_load(101, |load| load.memory_mib = with_compilers(vcpus).into());
    daemon.eventually("further vCPUs are refused", |state| {
        state["vms"][0]["cpu"]["reason"]["code"] == "vcpus_follow_memory"
    });
    let vm = node.vm(101);
    assert_eq!((vm.vcpus_online, vm.oom_kills), (3, 0), "{}", daemon.log());
}

#[test]
fn a_build_survives_whose_compilers_take_their_memory_slowly() {
    let node = large_node([with_hotplug(101)]);
    build(&node, &watch(&node, BOTH_MAXIMUMS), 8.0);
}

#[test]
fn a_build_that_lacks_memory_for_more_vcpus_is_starved_and_gets_the_step_that_helps() {
    let node = large_node([with_hotplug(101)]);
    let daemon = watch(&node, BOTH_MAXIMUMS);
    build(&node, &daemon, 0.0);
    let status = run(&node, "status").stdout;
    assert!(status.contains("starved: wants 8 cores"), "{status}");
    let step = "`vms: {101: {prepare: true}}`";
    eventually("the report has the step", || {
        let report = run(&node, "report 101").stdout;
        report.contains("has too little memory for more vCPUs")
            && report.contains("manage 101 --prepare")
    });
    daemon.says("WARN VM 101 (vm101): is starved: it uses all of its CPU, but the memory that came with its load");
    assert!(daemon.log().contains(step), "{}", daemon.log());
    let doctor = run(&node, "doctor 101");
    assert!(doctor.code == Some(3) && doctor.stdout.contains(step), "{doctor:?}");
}
