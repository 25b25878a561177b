//! The screens of an ordinary node at 80 columns. VM 117 is starved, and nothing else is a fault.

use std::time::{Duration, Instant};

use crate::support::scenario::MonitorState;
use crate::support::{Node, Run, Vm, eventually_within};

/// Runs a command in a terminal of 80 columns, and checks its exit code.
#[track_caller]
fn screen(node: &Node, command: &str, code: i32) -> String {
    let mut process = node.agent_process(command.split(' '));
    process.env("COLUMNS", "80");
    let run = Run::execute(process, "vm-autoscale");
    assert_eq!(run.code, Some(code), "{command}: {}{}", run.stdout, run.stderr);
    println!("$ vm-autoscale {command}\n{}", run.stdout);
    // A command stays on one line, so that it can be copied.
    let is_command = |line: &str| line.trim_start().starts_with('`') || line.ends_with("; done");
    for line in run.stdout.lines().filter(|line| !is_command(line)) {
        assert!(line.chars().count() <= 80, "{command}: {line}");
    }
    run.stdout
}

/// The table of `status` without the measured figures.
fn next_steps(status: &str) -> String {
    let table = status.split("\n\n").nth(1).unwrap();
    let (figures, step) = (table.find("CPU").unwrap(), table.find("NEXT STEP").unwrap());
    let row = |line: &str| {
        let words = line[step..].split(|c: char| c.is_ascii_digit()).next().unwrap();
        format!("{}{}\n", &line[..figures], words.trim_end())
    };
    table.lines().map(row).collect()
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn only_the_starved_vm_of_an_ordinary_node_needs_attention() {
    let node = Node::fleet();
    node.write_config("");
    let daemon = node.daemon();
    daemon.eventually("the agent has decided", |state| state["vms"].is_array());
    insta::assert_snapshot!("manage_all", screen(&node, "manage --all", 0));
    let opted_in = Instant::now();

    // A shortage is reported after a minute, and a missing method would be reported before that.
    eventually_within(Duration::from_secs(300), "the shortage is reported", || {
        daemon.log().contains("VM 117 (erp): needs 3 cores of CPU")
    });
    // The guests that were opted in after VM 117 get their minute too.
    crate::support::pause(Duration::from_secs(65).saturating_sub(opted_in.elapsed()));
    daemon.eventually("the problem is shown", |state| state["problems"].is_array());
    let status = screen(&node, "status", 3);
    insta::assert_snapshot!("status", next_steps(&status));
    let plain = "Without a range, at their configured sizes:";
    assert_eq!(status.matches(plain).count(), 1, "{status}");
    let resting = screen(&node, "explain 101", 0);
    assert!(resting.contains("keeps its 8 GiB"), "{resting}");
    let doctor = screen(&node, "doctor --all", 3);
    let findings =
        doctor.lines().filter(|line| line.starts_with("  FAIL") || line.starts_with("  WARN"));
    let findings = Vec::from_iter(findings);
    assert!(
        !findings.is_empty() && findings.iter().all(|line| line.starts_with("  FAIL VM 117: ")),
        "{doctor}"
    );
    let guests = &doctor[doctor.find("Guests").unwrap()..doctor.rfind("PASS").unwrap()];
    insta::assert_snapshot!("doctor", guests);

    for vm in [101, 105, 107, 109, 110, 117, 124, 200, 204] {
        let code = if vm == 117 { 3 } else { 0 };
        let explanation = screen(&node, &format!("explain {vm}"), code);
        assert!(explanation.lines().count() < 24, "{explanation}");
        screen(&node, &format!("doctor {vm}"), code);
    }
    assert!(screen(&node, "explain 101 --rule", 0).contains("The rule for memory"));

    daemon.stop();
    let daemon = node.daemon();
    eventually_within(Duration::from_secs(300), "the shortage is found again", || {
        let state = daemon.state().filter(|state| state["agent"]["pid"] == daemon.pid());
        state.is_some_and(|state| state["problems"].to_string().contains("vm-117-cpu-max"))
    });
    let history = node.agent(["history", "117"]).stdout;
    assert_eq!(history.matches("cores of CPU").count(), 1, "{history}");
    insta::assert_snapshot!("release_all", screen(&node, "release --all", 0));
}

#[test]
fn manage_says_what_the_guest_gets_and_when() {
    let vm = |id| Vm::new(id).tags("").cores(4).memory(8192);
    let node = Node::with([
        vm(101).without_hotplug(),
        vm(102).vcpus(2),
        vm(103),
        vm(104),
        vm(105).without_hotplug().set("balloon", 0),
        vm(106).monitor(MonitorState::Refuses),
    ]);
    node.write_config(
        "vms:\n  102: {memory: {max: 16GiB}}\n  103: {cpu: {min: 2}}\n  104: {mode: recommend}\n",
    );
    let daemon = node.daemon();
    daemon.eventually("the agent has decided", |state| state["vms"].is_array());
    let screens: String = (101..=105).map(|vm| screen(&node, &format!("manage {vm}"), 0)).collect();
    insta::assert_snapshot!("manage_one", screens);
    let silent = node.agent(["manage", "106"]).succeeded().stdout;
    assert!(silent.contains("the range of memory is not known yet: "), "{silent}");
}
