//! The program as its admin sees it: start, stop, reload and output.

use std::fs;

use nix::sys::signal::Signal;

use super::support::{Node, Vm, eventually};
use super::{QUICK, code, log_of, resource_state};

/// After [`QUICK`]: a VM with less grows at the first decision, however exactly its usage was measured.
const AT_LEAST_4: &str = "    cpu: {min: 4}\n";

#[test]
fn a_dry_run_shows_the_change_and_makes_none() {
    let node = Node::with([Vm::new(101).cores(8).vcpus(1).cpu(8.0)]);
    node.write_config(&format!("{QUICK}{AT_LEAST_4}"));
    let run = node.agent(["run", "--once", "--dry-run"]).succeeded();
    for part in [" vcpus ", "CPU: grows to 4 cores"] {
        assert!(run.stdout.contains(part), "{}", run.stdout);
    }
    let json = node.agent(["run", "--once", "--dry-run", "--output-format", "json"]);
    let json = json.succeeded().json();
    assert!(json["vms"][0]["cpu"]["target"].as_f64() > Some(1.0), "{json}");
    assert_eq!(node.vm(101).vcpus, 1);
    assert!(!node.path("etc/pve/vm-autoscale").exists());
    assert!(!node.path("run/vm-autoscale/state.json").exists());
    assert!(!node.path("var/lib/vm-autoscale/history.jsonl").exists());
    assert!(!node.path("var/lib/vm-autoscale/memory.json").exists());
}

#[test]
fn a_dry_run_knows_the_pause_and_the_original_sizes() {
    let node = Node::with([Vm::new(101).memory(2048).balloon(2048).set("shares", 0)]);
    node.write_config(&format!("{QUICK}    memory: {{min: 3GiB, max: 4GiB}}\n"));
    let daemon = node.daemon();
    daemon.says("applied");
    daemon.stop();
    node.write_config(QUICK);
    node.agent(["pause", "--cluster", "--offline"]).succeeded();
    let run = node.agent(["run", "--once", "--dry-run", "--output-format", "json"]);
    assert_eq!(run.code, Some(3), "a pause needs attention: {run:?}");
    let state = run.json();
    let memory = &state["vms"][0]["memory"];
    assert_eq!(memory["max"].as_f64(), Some(2048.0), "{memory}");
    assert!(state["pause"].is_object(), "{state}");
}

#[test]
fn a_dry_run_does_not_continue_a_release() {
    let node = Node::with([101, 102].map(|id| Vm::new(id).cores(8).vcpus(1)));
    node.write_config(QUICK);
    node.set_conf(101, "lock", Some("backup"));
    let daemon = node.daemon();
    daemon.eventually("the VM is managed", |state| state["vms"][0]["vmid"] == 101);
    assert_eq!(node.agent(["release", "101"]).code, Some(3));
    daemon.stop();
    node.set_conf(101, "lock", None);
    node.write_config(&format!("{QUICK}{AT_LEAST_4}"));
    let dry_run = node.daemon_with(["--dry-run"]);
    dry_run.says("would change");
    // A stop waits for running attempts.
    dry_run.stop();
    assert!(node.conf(101).contains("autoscale"));
    assert!(node.path("var/lib/vm-autoscale/releases/101.json").exists());
}

#[test]
fn a_dry_run_leaves_files_that_it_cannot_read_to_the_daemon() {
    let node = Node::with([Vm::new(101)]);
    node.write_config(QUICK);
    let data = node.path("var/lib/vm-autoscale");
    fs::create_dir_all(data.join("releases")).unwrap();
    let files = ["memory.json", "releases/101.json"];
    for file in files {
        fs::write(data.join(file), "from another version").unwrap();
    }
    let log = node.agent(["run", "--once", "--dry-run"]).succeeded().stderr;
    for file in files {
        assert!(log.contains(file) && data.join(file).exists(), "{log}");
    }
}

#[test]
fn run_once_makes_the_change_and_waits_for_its_end() {
    let node = Node::with([Vm::new(101).cores(8).vcpus(1).cpu(8.0)]);
    node.write_config(&format!("{QUICK}{AT_LEAST_4}"));
    let run = node.agent(["run", "--once"]).succeeded();
    assert!(node.vm(101).vcpus > 1, "{}", run.stderr);
}

#[test]
fn status_and_explain_show_the_state_of_the_daemon() {
    let node = Node::with([Vm::new(101).name("web").cores(4).vcpus(4).cpu(1.0)]);
    node.write_config(QUICK);
    let missing = node.agent(["status"]);
    assert_eq!(missing.code, Some(3));
    assert!(missing.stderr.contains("the agent does not run"), "{}", missing.stderr);
    let daemon = node.daemon();
    eventually("the agent watches", || !code(&daemon, 101, "cpu").is_empty());
    // A first reading covers little time, in which a busy machine can make the VM look busy.
    eventually("nothing needs attention", || node.agent(["status"]).code == Some(0));
    let screen = node.agent(["status"]).succeeded().stdout;
    assert!(screen.contains("101") && screen.contains("web"), "{screen}");
    let json = node.agent(["status", "--output-format", "json"]).succeeded().json();
    assert_eq!(json["vms"][0]["vmid"], 101);
    let explained = node.agent(["explain", "101"]).succeeded().stdout;
    assert!(explained.contains("decision"), "{explained}");
    let top = node.agent(["top"]).succeeded().stdout;
    assert!(top.contains("1 VM managed"), "without a terminal: {top}");
    assert_eq!(node.agent(["explain", "999"]).code, Some(1));
    let history = node.agent(["history", "--output-format", "json"]).succeeded().json();
    assert_eq!(history[0]["event"], "started");
}

#[test]
fn a_broken_file_on_reload_keeps_the_old_settings_and_at_start_is_exit_78() {
    let node = Node::with([Vm::new(101).cores(4).vcpus(1).cpu(4.0)]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    eventually("the agent watches", || !code(&daemon, 101, "cpu").is_empty());
    node.write_config("check_intervall: 1s\n");
    daemon.signal(Signal::SIGHUP);
    eventually("the agent reports it", || daemon.log().contains("rejected"));
    eventually("the agent goes on", || node.vm(101).vcpus == 4);
    daemon.eventually("status shows the fault", |state| {
        let why = state["agent"]["config_rejected"].as_str();
        why.is_some_and(|why| why.contains("check_interval"))
    });
    daemon.stop();
    let run = node.agent(["run", "--once"]);
    assert_eq!(run.code, Some(78), "{run:?}");
}

#[test]
fn the_last_change_is_known_after_a_restart() {
    let node = Node::with([Vm::new(101).cores(4).vcpus(1).cpu(4.0)]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    let is_applied = |state: &serde_json::Value| state["vms"][0]["cpu"]["outcome"] == "applied";
    daemon.eventually("the VM grows", is_applied);
    daemon.stop();
    node.set_load(101, |load| load.cpu = 0.1.into());
    fs::remove_file(node.path("run/vm-autoscale/state.json")).unwrap();
    node.daemon().eventually("the change before is known", is_applied);
}

#[test]
fn the_state_file_gets_every_fifth_decision_and_the_last_one() {
    let node = Node::with([Vm::new(101)]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    let at = |state: serde_json::Value| {
        state["at"].as_str().unwrap().parse::<jiff::Timestamp>().unwrap()
    };
    let mut written = Vec::new();
    eventually("the file is replaced twice", || {
        written.extend(daemon.state_file().map(at));
        written.dedup();
        written.len() == 3
    });
    assert!(written[2].duration_since(written[0]).as_secs() >= 5, "{written:?}");
    daemon.eventually("the agent decides again", |state| at(state.clone()) > written[2]);
    daemon.stop();
    let last = serde_json::from_str(&node.read("run/vm-autoscale/state.json")).unwrap();
    assert!(at(last) > written[2]);
}

#[test]
fn two_agents_never_run_on_one_node() {
    let node = Node::with([Vm::new(101)]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    eventually("the first one runs", || daemon.log().contains("started"));
    let second = node.agent(["run"]);
    assert_eq!(second.code, Some(1));
    assert!(second.stderr.contains("another vm-autoscale runs on this node"), "{}", second.stderr);
}

#[test]
fn a_stop_waits_for_the_running_change() {
    let node = Node::with([Vm::new(101).cores(4).vcpus(1).balloon(4096).cpu(4.0)]);
    node.write_config(QUICK);
    node.faults("- {command: qm, args: set --vcpus, do: delay, seconds: 3}\n");
    let daemon = node.daemon();
    eventually("the change has begun", || code(&daemon, 101, "cpu") == "in_progress");
    let log = log_of(&node, daemon);
    eventually("the simulated VM has grown", || node.vm(101).vcpus > 1);
    let (applied, stopped) = (log.find("applied in"), log.find("stopped: SIGTERM"));
    assert!(applied.is_some() && applied < stopped, "{log}");
}

#[test]
fn a_steady_agent_starts_no_process_and_writes_nothing_to_etc_pve() {
    let node =
        Node::with([Vm::new(101).cores(4).vcpus(2).cpu(1.5).set("balloon", 4096).set("shares", 0)]);
    node.write_config("check_interval: 1s\nprofiles:\n  default:\n    shrink: always\n    memory: {method: off}\n");
    let daemon = node.daemon();
    let at = || daemon.state().map(|state| state["at"].as_str().unwrap().to_owned());
    let six_ticks = || {
        for _ in 0..6 {
            let before = at();
            eventually("a tick", || at() != before);
        }
    };
    six_ticks();
    eventually("the VM has what it needs", || code(&daemon, 101, "cpu") == "fits");
    let shared = || {
        let report = node.path("etc/pve/vm-autoscale/nodes/pve1.json");
        let written = |path: &std::path::Path| std::fs::metadata(path).unwrap().modified().unwrap();
        (written(&report), written(report.parent().unwrap()))
    };
    let before = shared();
    six_ticks();
    assert_eq!(shared(), before, "written when it started, and not since");
    assert!(!node.path("etc/pve/vm-autoscale/vms").exists());
    let first_check = [["qm", "config", "101"]];
    assert_eq!(node.commands(), first_check, "no other qm, no pvesh");
}

#[test]
fn in_recommend_mode_a_change_waits_for_the_admin_who_applies_it() {
    let node = Node::with([Vm::new(101).cores(8).vcpus(1).cpu(8.0)]);
    let recommend = "check_interval: 1s\nprofiles:\n  default:\n    mode: recommend\n";
    node.write_config(&format!("{recommend}{AT_LEAST_4}"));
    let daemon = node.daemon();
    eventually("the agent recommends", || {
        resource_state(&daemon, 101, "cpu")["recommended"].is_number()
    });
    assert_eq!(node.vm(101).vcpus, 1);
    let screen = node.wide_status();
    assert!(screen.contains("the agent recommends"), "{screen}");
    let applied = node.agent(["apply", "101", "--only", "cpu"]).succeeded().stdout;
    assert!(applied.contains("applied in"), "{applied}");
    eventually("the VM has it", || node.vm(101).vcpus > 1);
}

#[test]
fn a_fault_shows_no_secret_of_a_section_that_was_not_read() {
    let node = Node::with([Vm::new(101)]);
    let secret = "notify:\n  channels:\n    mail:\n      password: !Hunter2\n";
    for config in [format!("{secret}---\na: 1\n"), format!("notify:\n\n\n\n{secret}")] {
        node.write_config(&config);
        let run = format!("{:?}", node.agent(["check-config"]));
        assert!(run.contains("tags such as") && !run.contains("Hunter2"), "{run}");
    }
}
