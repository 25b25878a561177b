//! Tests of `doctor`: its findings, their counts and its exit code.

use super::*;
use crate::support::MORE_OF_BOTH;
use crate::support::scenario::MonitorState;

#[test]
fn doctor_finds_a_prepared_vm_well_and_says_what_each_method_does() {
    let vm = Vm::new(101).name("web").cores(8).memory(4096).balloon(2048);
    let node = Node::with([vm]);
    node.write_config("profiles:\n  default:\n    memory: {max: 8GiB}\n");
    let silent = node.agent(["doctor"]);
    assert_eq!(silent.code, Some(3), "{silent:?}");
    assert!(silent.stdout.contains("FAIL") && silent.stdout.contains("the agent does not run"));
    let daemon = node.daemon();
    daemon.eventually("the agent has decided", |state| state["vms"][0]["vmid"] == 101);
    let brief = node.agent(["doctor"]);
    assert_eq!((brief.code, brief.stdout.lines().count()), (Some(0), 1), "{brief:?}");
    assert!(brief.stdout.starts_with("No problems: PASS "), "{brief:?}");
    let run = node.agent(["doctor", "--all"]);
    assert_eq!(run.code, Some(0), "{run:?}");
    for text in [
        "PASS the agent decided",
        "Proxmox VE 9",
        "VM 101 (web)",
        "can change now, 1 core to 8 cores",
        "DIMMs",
        "note Proxmox VE also changes the balloon",
    ] {
        assert!(run.stdout.contains(text), "{text}: {}", run.stdout);
    }
    let json = node.agent(["doctor", "101", "--output-format", "json"]).json();
    assert_eq!(json["vms"][0]["vcpus"]["can"], "now");
}

#[test]
fn doctor_names_the_step_that_unlocks_more_and_exits_3() {
    let vm = Vm::new(101).without_hotplug().cores(2).memory(2100);
    let node = Node::with([vm.balloon(2100)]);
    let limits = MORE_OF_BOTH.replace("16GiB", "16GiB, method: dimm");
    node.write_config(&format!("{QUICK}{limits}"));
    let run = node.agent(["doctor", "101"]);
    assert_eq!(run.code, Some(3), "{run:?}");
    let step = "of the 8 cores that you allow. Set `prepare: true` for it";
    assert!(run.stdout.contains(step), "{}", run.stdout);
    let line = "`qm set 101 --memory 2560`";
    let shown = node.agent(["prepare", "101"]).stdout;
    assert!(shown.contains(line), "{shown}");
}

#[test]
fn doctor_sees_a_file_that_anyone_may_read_and_a_metric_server_without_metrics() {
    let node = Node::with([Vm::new(101).tags("")]);
    node.write_config(&format!("{QUICK}metrics: {{pve_servers: true}}\n"));
    let server = "graphite: old\n\tserver 10.0.0.8\n\tport 2003\n";
    node.write("etc/pve/status.cfg", server);
    let file = node.path("etc/vm-autoscale/config.yaml");
    std::fs::set_permissions(&file, std::os::unix::fs::PermissionsExt::from_mode(0o644)).unwrap();
    let run = node.agent(["doctor", "--all"]);
    assert_eq!(run.code, Some(3));
    assert!(run.stdout.contains("chmod 0640"), "{}", run.stdout);
    let note = "the metric server old gets no metrics";
    assert!(run.stdout.contains(note), "{}", run.stdout);
}

#[test]
fn doctor_reports_a_faulty_configuration_and_checks_the_rest() {
    let node = Node::with([Vm::new(101).name("web")]);
    node.write_config("hosst: {}\n");
    let run = node.agent(["doctor", "--all"]);
    assert_eq!(run.code, Some(3), "{run:?}");
    let parts = ["hosst", "the agent does not run", "Proxmox VE 9", "VM 101 (web)"];
    for text in parts {
        assert!(run.stdout.contains(text), "{text}: {}", run.stdout);
    }
}

#[test]
fn doctor_ends_with_the_counts_of_its_findings() {
    let node = Node::with([
        Vm::new(101).without_hotplug().memory(2100).balloon(2100),
        Vm::new(102).cores(8).memory(4096),
    ]);
    node.write_config("profiles:\n  default:\n    memory: {max: 4GiB}\n");
    let run = node.agent(["doctor", "--all"]);
    let found = |word: &str| {
        let lines = run.stdout.lines();
        lines.filter(|line| line.starts_with(&format!("  {word} "))).count()
    };
    let counts = (found("PASS"), found("WARN"), found("FAIL"));
    assert!(counts.0 >= 6 && counts.1 >= 1, "{}", run.stdout);
    let (pass, warn, fail) = counts;
    let last = format!("PASS {pass}, WARN {warn}, FAIL {fail}");
    assert_eq!(run.stdout.lines().last(), Some(last.as_str()), "{}", run.stdout);
    let json = node.agent(["doctor", "--output-format", "json"]).json();
    let summary = serde_json::json!({"pass": pass, "warn": warn, "fail": fail});
    assert_eq!(json["summary"], summary);

    let brief = node.agent(["doctor"]).stdout;
    let shown = ["  PASS ", "  WARN ", "  FAIL "].map(|label| brief.matches(label).count());
    assert_eq!(shown, [0, warn, fail], "{brief}");
    assert!(brief.lines().last().unwrap().starts_with(&last), "{brief}");
}

#[test]
fn doctor_names_an_unmanaged_vm_that_waits_for_a_power_cycle() {
    let node = Node::with([Vm::new(101).without_hotplug().cores(2).tags("")]);
    node.write_config(&format!("{QUICK}{MORE_OF_BOTH}"));
    assert!(!node.agent(["doctor"]).stdout.contains("VM 101"));
    let prepared = node.agent(["prepare", "101", "--yes"]);
    assert!(prepared.stdout.ends_with("  qm reboot 101\n"), "{prepared:?}");
    let text = node.agent(["doctor"]).stdout;
    assert!(text.starts_with("WARN Run `qm reboot 101`"), "{text}");
}

#[test]
fn doctor_warns_about_each_vm_whose_monitor_gives_no_statistics() {
    use MonitorState::{Answers, CutOff, Fails, Garbage, Hangs, Refuses};
    let states = [Answers, Hangs, Refuses, Garbage, Fails, CutOff];
    let node = Node::with((101..).zip(states).map(|(id, state)| Vm::new(id).monitor(state)));
    node.write_config(QUICK);
    let json = node.agent(["doctor", "--output-format", "json"]).json();
    let warned = json["vms"]
        .as_array()
        .unwrap()
        .iter()
        .map(|vm| vm["attention"].to_string().contains("the VM's memory cannot be measured"));
    assert_eq!(Vec::from_iter(warned), [false, true, true, true, true, true], "{json}");
}

#[test]
fn doctor_warns_about_the_monitor_of_a_vm_whose_memory_is_pinned() {
    let pinned = Vm::new(101).set("hostpci0", "0000:01:00.0");
    let node = Node::with([pinned.monitor(MonitorState::Refuses)]);
    node.write_config(QUICK);
    let json = node.agent(["doctor", "--output-format", "json"]).json();
    let warnings = json["vms"][0]["attention"].to_string();
    assert!(warnings.contains("memory cannot be measured"), "{json}");
}

#[test]
fn the_optional_preparation_names_each_vm_alone_because_a_selection_would_not_get_it() {
    let node = Node::with([101, 102].map(|vm| Vm::new(vm).without_hotplug().cores(2)));
    node.write_config("");
    let all = node.agent(["prepare", "--all"]).stdout;
    assert_eq!(all.matches("its limits need no change").count(), 2, "{all}");
    assert!(!node.agent(["doctor"]).stdout.contains("prepare"));
    let text = node.agent(["doctor", "--all"]).stdout;
    let line = "for vm in 101 102; do vm-autoscale prepare $vm; done";
    assert!(text.contains(line), "{text}");
    assert!(node.agent(["prepare", "101"]).stdout.contains("slots for vCPUs"));
}

#[test]
fn doctor_names_the_settings_of_zfs_and_khugepaged_only_on_a_node_that_needs_them() {
    let vm = |id| Vm::new(id).without_hotplug().without("balloon").memory(8192);
    let shape = |scenario: &mut crate::support::scenario::Scenario| {
        scenario.node.memory_mib = 18 * 1024;
        // The agent leaves the admin's value alone.
        scenario.node.max_ptes_none = 510;
        scenario.node.arc = Some(crate::support::scenario::Arc { size_mib: 2048, min_mib: 512 });
    };
    let node = Node::shaped(shape, [vm(101), vm(102).stopped()]);
    std::fs::create_dir_all(node.path("sys/module/zfs/parameters")).unwrap();
    let limit = "sys/module/zfs/parameters/zfs_arc_shrinker_limit";
    node.write(limit, "10000\n");
    node.write_config("");
    let daemon = node.daemon();
    daemon.eventually("the node has a limit", |state| {
        state["host"]["room"]["overcommit"].is_object()
    });
    let warnings = || {
        let text = node.agent(["doctor"]).stdout + &node.agent(["status"]).stdout;
        ["zfs_arc_shrinker_limit", "max_ptes_none", "safe up to"].map(|word| text.contains(word))
    };
    assert_eq!(warnings(), [false; 3]);

    node.qm(["start", "102"]).succeeded();
    crate::support::eventually("the node is overcommitted", || warnings() == [true; 3]);
    node.write(limit, "0\n");
    assert_eq!(warnings(), [false, true, true]);
}

#[test]
fn doctor_names_a_changed_khugepaged_for_a_vm_that_can_grow_or_shrinks_always() {
    let plain = Vm::new(101).without_hotplug().without("balloon");
    let prepared = plain.clone().memory(8192).balloon(4096).set("shares", 0);
    for (vm, memory, is_named) in [
        (prepared, "{max: 8GiB}", true),
        (plain.clone(), "{shrink: always}", true),
        (plain, "{}", false),
    ] {
        let node = Node::shaped(|scenario| scenario.node.max_ptes_none = 510, [vm]);
        node.write_config(&format!("profiles: {{default: {{memory: {memory}}}}}\n"));
        let daemon = node.daemon();
        daemon.eventually("the VM has its ranges, and the node a limit", |state| {
            state["vms"][0]["ranges"].is_array() && state["host"]["room"]["overcommit"].is_object()
        });
        let names = |setting| node.agent(["doctor"]).stdout.contains(setting);
        assert_eq!(names("max_ptes_none"), is_named, "{memory}");
        assert!(!names("shrink_underused"));

        let settings = "sys/kernel/mm/transparent_hugepage";
        node.write(&format!("{settings}/shrink_underused"), "1\n");
        assert_eq!(names("shrink_underused"), is_named, "{memory}");
        node.write(&format!("{settings}/khugepaged/max_ptes_none"), "0\n");
        crate::support::eventually("the warning ends", || !names("khugepaged"));
    }
}

#[test]
fn doctor_warns_of_an_old_qemu_server_only_while_a_vm_has_pending_options() {
    let node = Node::with([Vm::stock(101)]);
    std::fs::create_dir_all(node.path("var/lib/dpkg")).unwrap();
    node.write("var/lib/dpkg/status", "Package: qemu-server\nVersion: 8.3.12\n");
    let warns = || node.agent(["doctor"]).stdout.contains("qemu-server 8.3.12");
    assert!(!warns());
    node.qm(["set", "101", "--cores", "3"]).succeeded();
    assert!(warns());
}
