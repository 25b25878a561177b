//! Backtests of the records of Proxmox VE, within the limits of the VM.

use std::os::unix::fs::PermissionsExt;

use serde_json::Value;

use super::support::container::Ct;
use super::support::{Node, Vm};
use super::{backtest, node, pairs};

/// The first minute of the records: 8:00 UTC on a day in 2083. The record of the last day ends now, or with its newest
/// value if that is later.
pub(super) const BEGIN: u64 = 3_567_225_600;

/// Two hours at one core and 2 GiB, of which half an hour in the middle was not recorded.
fn record(node: &Node) {
    record_of(node, 101, |_| 0.25);
}

/// The same of another VM, which uses in each minute this fraction of its four vCPUs.
fn record_of(node: &Node, vm: u32, used: impl Fn(u64) -> f64) {
    let minutes = (0..120).filter(|minute| !(40..70).contains(minute));
    let line = |minute: u64| {
        let time = BEGIN + minute * 60;
        format!(
            "{{\"time\":{time},\"cpu\":{},\"maxcpu\":4,\"mem\":2147483648,\"maxmem\":4294967296}}\n",
            used(minute)
        )
    };
    let lines: String = minutes.map(line).collect();
    node.write(&format!("var/lib/rrdcached/db/pve-vm-9.0/{vm}"), &lines);
}

#[test]
fn the_record_of_a_container_is_run_with_the_methods_of_a_container() {
    let node = Node::with_containers([Ct::new(200).set("cpulimit", 0.5)]);
    record_of(&node, 200, |_| 0.25);
    let run = backtest(&node, &["--vm", "200", "--output-format", "json"]);
    assert_eq!(run.code, Some(0), "{run:?}");
    let vm = &run.json()["vms"][0];
    assert_eq!(vm["trace"], "200 ct200");
    // Its CPU limit follows in tenths of a core, where a VM has whole vCPUs.
    let mut sizes = pairs(&vm["cpu"]).into_iter().skip(1);
    assert!(sizes.any(|(_, cores)| cores.fract() > 0.05), "{vm}");
}

#[test]
fn a_backtest_replays_the_records_of_proxmox_ve_and_reports_their_interruptions() {
    let node = node();
    node.write_config("profiles:\n  default:\n    cpu: {max: 3}\n");
    record(&node);
    let run = backtest(&node, &["--vm", "101", "--timeframe", "day", "--output-format", "json"]);
    assert_eq!(run.code, Some(0), "{run:?}");
    let report = run.json();
    let vm = &report["vms"][0];
    assert_eq!(vm["trace"], "101 web");
    assert_eq!(vm["max_cores"], 3.0, "as the configuration has it");
    let close =
        |value: &Value, to: f64| assert!((value.as_f64().unwrap() - to).abs() < 1e-6, "{value}");
    close(&vm["summary"]["hours"], 1.5);
    close(&vm["summary"]["unknown_hours"], 0.5);
    close(&vm["summary"]["cpu"]["demand_core_hours"], 1.5);
    close(&vm["summary"]["memory"]["demand_gib_hours"], 3.0);
    let text = backtest(&node, &["--vm", "101"]).stdout;
    assert!(text.contains("means over a minute and longer"), "{text}");
    assert!(text.contains("101 web: the record has no data for 0.5 h"), "{text}");
}

#[test]
fn a_maximum_that_the_vm_cannot_have_while_it_runs_counts_only_after_prepare() {
    let node = node();
    node.set_conf(101, "vcpus", None);
    let vm = limited_on(&node, "cpu: {min: 12, max: 12}");
    assert_eq!(pairs(&vm["cpu"]), [(0.0, 8.0)]);
    let prepared = &vm["summary"]["cpu"]["after_prepare"];
    assert_eq!(prepared["allocated_core_hours"], 12.0 * 1.5);
}

/// The allocation that VM 101 would have had under these limits: one core and 2 GiB are used all the time.
fn limited(limits: &str) -> Value {
    limited_on(&node(), limits)
}

fn limited_on(node: &Node, limits: &str) -> Value {
    node.write_config(&format!("profiles: {{default: {{{limits}}}}}\n"));
    record(node);
    let run = backtest(node, &["--vm", "101", "--output-format", "json"]);
    assert_eq!(run.code, Some(0), "{run:?}");
    run.json()["vms"][0].clone()
}

#[test]
fn the_limits_of_a_vm_hold_in_the_steps_of_its_method() {
    let cpu_limit = limited("cpu: {min: 0.5, max: 0.8, method: cpulimit}");
    assert_eq!(cpu_limit["max_cores"], 0.8);
    assert_eq!(pairs(&cpu_limit["cpu"]), [(0.0, 0.8)], "it needs more");
    let small = limited("memory: {min: 256MiB, max: 512MiB, method: balloon}");
    assert_eq!(small["max_memory_mib"], 512.0);
    assert_eq!(pairs(&small["memory"]), [(0.0, 512.0)]);
    let balloon = limited("memory: {max: 2304MiB, method: balloon}");
    assert_eq!(balloon["max_memory_mib"], 2304.0);
    let vcpus = limited("cpu: {min: 2, max: 2.5, method: vcpus}");
    assert_eq!(vcpus["max_cores"], 2.0, "a half vCPU cannot be given");
    assert_eq!(pairs(&vcpus["cpu"]), [(0.0, 2.0)]);
    let much = limited("memory: {min: 5GiB, max: 6GiB}");
    let begun = pairs(&much["memory"]);
    assert_eq!(begun, [(0.0, 5120.0)], "it begins within its limits");
}

#[test]
fn without_limits_the_size_of_the_vm_is_its_maximum() {
    let node = Node::with([Vm::new(101).name("web").cores(4).memory(8192)]);
    node.write_config("");
    record(&node);
    let run = backtest(&node, &["--vm", "101", "--output-format", "json"]);
    let vm = &run.json()["vms"][0];
    assert_eq!((&vm["max_cores"], &vm["max_memory_mib"]), (&4.0.into(), &8192.0.into()));
}

#[test]
fn a_window_that_raises_the_limits_counts() {
    let office = "schedule: {all: {from: '00:00', to: '24:00', cpu: {min: 6, max: 8}}}";
    let raised = limited(&format!("cpu: {{max: 3}}, {office}"));
    assert_eq!(raised["max_cores"], 8.0);
    assert_eq!(pairs(&raised["cpu"]), [(0.0, 6.0)]);
    let closed = office.replace("'00:00'", "'23:00'");
    let usual = limited(&format!("cpu: {{max: 3}}, {closed}"));
    let most = pairs(&usual["cpu"]).into_iter().map(|(_, cores)| cores);
    assert!(most.fold(0.0, f64::max) <= 3.0, "{usual}");
}

#[test]
#[allow(clippy::disallowed_methods, reason = "a test may wait for its process")]
fn the_root_may_be_a_relative_path() {
    let node = node();
    record(&node);
    let run = std::process::Command::new(env!("CARGO_BIN_EXE_vm-autoscale"))
        .current_dir(node.path("var"))
        .args(["--root", "..", "backtest", "--vm", "101"])
        .output()
        .unwrap();
    assert!(run.status.success(), "{run:?}");
}

#[test]
fn a_vm_without_a_record_is_named() {
    let node = node();
    let run = backtest(&node, &["--vm", "101", "--timeframe", "week"]);
    assert_eq!(run.code, Some(1));
    assert!(run.stderr.contains("VM 101: Proxmox VE has no record of the last week"), "{run:?}");
}

#[test]
fn a_vm_without_a_record_is_left_out_as_long_as_there_is_another() {
    let node = Node::with([101, 102, 103].map(|vm| Vm::new(vm).cores(4)));
    let asked = ["--vm", "101", "102", "103", "--output-format", "json"];
    let none = backtest(&node, &asked);
    assert_eq!(none.code, Some(1), "{none:?}");
    let message =
        "VMs 101, 102, 103: Proxmox VE has no record of the last day; were the VMs running";
    assert!(none.stderr.contains(message), "{none:?}");
    record_of(&node, 103, |_| 0.1);
    record_of(&node, 101, |_| 0.2);
    let run = backtest(&node, &asked);
    assert_eq!(run.code, Some(0), "{run:?}");
    let report = run.json();
    let names: Vec<&Value> = report["vms"].as_array().unwrap().iter().collect();
    assert_eq!([&names[0]["trace"], &names[1]["trace"]], ["101 vm101", "103 vm103"]);
    let notes = report["notes"].to_string();
    assert!(notes.contains("VM 102: Proxmox VE has no record of the last day"), "{notes}");
}

#[test]
fn a_record_that_cannot_be_read_leaves_one_vm_out_and_says_so() {
    let node = Node::with([101, 102].map(|vm| Vm::new(vm).cores(4)));
    let record =
        r#"[{"time":1800000000,"cpu":0.5,"maxcpu":4,"mem":2147483648,"maxmem":4294967296}]"#;
    let script = format!(
        "#!/bin/sh\ncase \"$*\" in *qemu/102/*) echo 'no such record' >&2; exit 2;; esac\necho '{record}'\n"
    );
    let pvesh = node.path("usr/bin/pvesh");
    std::fs::remove_file(&pvesh).unwrap();
    std::fs::write(&pvesh, script).unwrap();
    std::fs::set_permissions(&pvesh, std::fs::Permissions::from_mode(0o755)).unwrap();
    let asked = ["--vm", "101", "102", "--output-format", "json"];
    let run = backtest(&node, &asked);
    assert_eq!(run.code, Some(0), "{run:?}");
    let report = run.json();
    assert_eq!(report["vms"].as_array().unwrap().len(), 1);
    let notes = report["notes"].to_string();
    assert!(notes.contains("VM 102 is left out: "), "{notes}");
    assert!(notes.contains("no such record"), "{notes}");
    let alone = backtest(&node, &["--vm", "102"]);
    assert_eq!(alone.code, Some(1), "{alone:?}");
    assert!(alone.stderr.contains("VM 102 is left out: "), "{alone:?}");
}

#[test]
fn memory_above_all_that_the_vm_has_is_the_nodes_view_and_left_out() {
    let node = node();
    let line = |minute: u64| {
        let time = BEGIN + minute * 60;
        format!(
            "{{\"time\":{time},\"cpu\":0.25,\"maxcpu\":4,\"mem\":4400000000,\"maxmem\":4294967296}}\n"
        )
    };
    let lines: String = (0..120).map(line).collect();
    node.write("var/lib/rrdcached/db/pve-vm-9.0/101", &lines);
    let run = backtest(&node, &["--vm", "101", "--output-format", "json"]);
    assert_eq!(run.code, Some(0), "{run:?}");
    let report = run.json();
    assert_eq!(report["vms"][0]["memory"], serde_json::json!([]));
    assert!(report["vms"][0]["summary"].get("memory").is_none());
    let notes = report["notes"].to_string();
    let expected = "101 web: memory is left out: the records do not show the need of the guest";
    assert!(notes.contains(expected), "{notes}");
    // The backtest of the CPU still runs.
    assert!((report["vms"][0]["summary"]["hours"].as_f64().unwrap() - 2.0).abs() < 1e-6);
}

#[test]
fn records_are_read_four_at_a_time() {
    let vms: Vec<u32> = (101..=109).collect();
    let node = Node::with(vms.iter().map(|vm| Vm::new(*vm).cores(4)));
    let meet = node.path("meet");
    std::fs::create_dir_all(&meet).unwrap();
    // Each command waits until it has seen four running commands, and leaves a mark if it sees five.
    let script = format!(
        "#!/bin/sh\ncd {} || exit 1\ntouch at-work.$$\ntries=0\n\
         until [ -e four ]; do\n\
         [ $(ls at-work.* | wc -l) -ge 4 ] && touch four\n\
         tries=$((tries + 1)); [ $tries -gt 500 ] && exit 1\n\
         sleep 0.05\ndone\n\
         [ $(ls at-work.* | wc -l) -gt 4 ] && touch five\n\
         rm at-work.$$\n\
         echo '[{{\"time\":1800000000,\"cpu\":0.5,\"maxcpu\":4,\"mem\":2147483648,\"maxmem\":4294967296}}]'\n",
        meet.display()
    );
    let pvesh = node.path("usr/bin/pvesh");
    std::fs::remove_file(&pvesh).unwrap();
    std::fs::write(&pvesh, script).unwrap();
    std::fs::set_permissions(&pvesh, std::fs::Permissions::from_mode(0o755)).unwrap();
    let numbers = vms.iter().map(u32::to_string);
    let asked: Vec<String> =
        ["backtest".to_owned(), "--vm".to_owned()].into_iter().chain(numbers).collect();
    let run = node.agent(asked);
    assert_eq!(run.code, Some(0), "{run:?}");
    assert!(run.stdout.contains("9 guests over"), "{run:?}");
    assert!(!node.path("meet/five").exists(), "a fifth was started");
}

#[test]
fn where_a_vm_used_all_that_it_had_its_need_is_reported_as_unknown() {
    let node = node();
    record_of(&node, 101, |minute| if minute < 30 { 0.995 } else { 0.3 });
    let text = backtest(&node, &["--vm", "101"]).stdout;
    let note = "101 web: the guest used 99 % or more of its CPU for 0.5 h";
    assert!(text.contains(note), "{text}");
    record(&node);
    let calm = backtest(&node, &["--vm", "101"]).stdout;
    assert!(!calm.contains("99 %"), "{calm}");
}

#[test]
fn a_vm_keeps_at_least_its_balloon_and_an_unknown_vm_leaves_it_in_the_report() {
    let node = Node::with([Vm::new(101).cores(4).memory(8192).balloon(4096)]);
    record(&node);
    let run = backtest(&node, &["--vm", "101", "999", "--output-format", "json"]);
    assert_eq!(run.code, Some(0), "{run:?}");
    let report = run.json();
    let memory = pairs(&report["vms"][0]["memory"]);
    assert!(memory.iter().all(|(_, mib)| *mib >= 4096.0), "{memory:?}");
    let notes = report["notes"].to_string();
    assert!(notes.contains("there is no VM or container 999"), "{notes}");
}

#[test]
fn the_maximum_of_a_container_comes_from_its_baseline_and_not_from_its_current_size() {
    let node = Node::with_containers([Ct::new(200)]);
    let facts = r#"{"version":1,"owner":"pve1","term":1,"written":"2026-01-01T00:00:00Z",
        "baseline":{"kind":"lxc","cores":2,"cpulimit":null,"memory":8192}}"#;
    node.write("etc/pve/vm-autoscale/vms/200.json", facts);
    record_of(&node, 200, |_| 0.25);
    let run = backtest(&node, &["--vm", "200", "--output-format", "json"]);
    assert_eq!(run.code, Some(0), "{run:?}");
    let report = run.json();
    assert_eq!(report["vms"][0]["max_memory_mib"], 8192.0, "not 2048");
    let notes = report["notes"].to_string();
    for note in ["without files in a tmpfs", "only with cpu.method: cpulimit"] {
        assert!(notes.contains(note), "{notes}");
    }
    assert!(!notes.contains("the real need is lower"), "{notes}");
}
