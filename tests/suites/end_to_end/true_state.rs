//! The agent reports the true state for a dead or hanging daemon, a VM at its maximum, a change that is never made, and
//! a guest that reports more than it uses.

use nix::sys::signal::Signal;

use crate::support::command::Command;
use crate::support::scenario::Scenario;
use crate::support::{GIVES_BACK, MORE_MEMORY, Node, QUICK, Vm, eventually, eventually_within};

const COMMANDS: [&str; 7] =
    ["status", "status --agent", "status --cluster", "top", "explain 101", "apply", "doctor"];

/// Each command's first line that is not a heading, with its exit code.
fn first_lines(node: &Node) -> Vec<(Option<i32>, String)> {
    let line = |command: &str| {
        let run = node.agent(command.split(' '));
        let text = if run.stdout.is_empty() { &run.stderr } else { &run.stdout };
        let first = text.lines().find(|line| !line.starts_with("Node "));
        (run.code, first.unwrap_or_default().to_owned())
    };
    COMMANDS.map(line).into()
}

#[test]
fn a_daemon_that_is_dead_or_hangs_is_reported_first_and_exits_with_3() {
    let node = Node::with([Vm::new(101)]);
    node.write_config(QUICK);
    for (code, line) in first_lines(&node) {
        assert_eq!(code, Some(3), "{line}");
        assert!(line.contains("the agent does not run"), "{line}");
    }
    let daemon = node.daemon();
    daemon.eventually("the agent has the VM", |state| state["vms"][0]["vmid"] == 101);
    assert_eq!(node.agent(["status"]).code, Some(0));
    daemon.signal(Signal::SIGSTOP);
    eventually("status reports the hang", || {
        first_lines(&node)
            .iter()
            .all(|(code, line)| *code == Some(3) && line.contains("The agent hangs"))
    });
    for order in ["pause", "resume", "release 101", "metrics"] {
        let run = node.agent(order.split(' '));
        assert_eq!(run.code, Some(3), "{run:?}");
        assert!(run.stderr.contains("systemctl restart"), "{run:?}");
    }
    daemon.signal(Signal::SIGCONT);
    eventually("the agent continues", || node.agent(["status"]).code == Some(0));
    daemon.crash();
    for (code, line) in first_lines(&node) {
        assert_eq!(code, Some(3), "{line}");
        assert!(line.contains("The agent does not run"), "{line}");
    }
    // An order is shown even if no agent has read it yet.
    node.agent(["pause", "--offline"]).succeeded();
    let screen = node.agent(["status"]).stdout;
    assert!(screen.contains("Paused by root@pam"), "{screen}");
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn a_vm_that_is_starved_at_its_maximum_is_reported_under_both_policies() {
    let node = Node::with([
        Vm::new(101).cores(2).vcpus(2).cpu(2.0),
        Vm::new(102).cores(2).vcpus(2).cpu(2.0).tags("autoscale-steps"),
    ]);
    node.write_config(&format!("{QUICK}  steps: {{policy: threshold}}\n"));
    let daemon = node.daemon();
    for vm in ["101", "102"] {
        eventually("explain shows what the VM wants", || {
            let run = node.agent(["explain", vm]);
            run.code == Some(3) && run.stdout.contains("at maximum, wants about")
        });
    }
    eventually("status asks for attention", || node.agent(["status"]).code == Some(3));
    eventually_within(std::time::Duration::from_secs(300), "both are events and problems", || {
        let history = node.agent(["history"]).stdout;
        let doctor = node.agent(["doctor"]).stdout;
        ["VM 101", "VM 102"].iter().all(|vm| {
            let is_reported =
                |line: &str| line.contains(vm) && line.contains("can have at most 2 cores");
            history.lines().any(is_reported) && doctor.lines().any(is_reported)
        })
    });
    drop(daemon);
}

#[test]
fn the_last_change_shows_after_a_restart() {
    let node = Node::with([Vm::new(101).cores(4).vcpus(1).cpu(3.0)]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    daemon.eventually("a change was made", |state| state["vms"][0]["cpu"]["outcome"] == "applied");
    daemon.stop();
    std::fs::remove_file(node.path("run/vm-autoscale/state.json")).unwrap();
    node.set_load(101, |load| load.cpu = 0.1.into());
    let daemon = node.daemon();
    daemon.eventually("the outcome is still known", |state| {
        state["vms"][0]["cpu"]["outcome"] == "applied"
    });
}

/// 8 GiB, of which the node itself uses 1.
fn small(scenario: &mut Scenario) {
    scenario.node.memory_mib = 8 * 1024;
    scenario.node.base_memory_mib = 1024;
}

#[test]
fn a_guest_that_reports_more_than_it_uses_starves_no_neighbour() {
    let vm = |id| Vm::new(id).memory(8 * 1024).balloon(1536).set("shares", 0).uses_memory(900.0);
    let liar = vm(101).guest(|guest| guest.reports_mib = Some(7000.0));
    // The node has capacity for both VMs as they are, but not for the need that VM 101 reports.
    let node = Node::shaped(
        |scenario| {
            small(scenario);
            scenario.node.memory_mib = 12 * 1024;
        },
        [liar, vm(102)],
    );
    node.write_config(&format!("{QUICK}{GIVES_BACK}"));
    let daemon = node.daemon();
    daemon.eventually("the report is not believed", |state| {
        state["vms"][0]["memory"]["reason"]["code"] == "unseen"
    });
    // In steps that the guest's free memory can take: it has no swap.
    for uses in (1350..=3000_u32).step_by(150) {
        node.set_load(102, |load| load.memory_mib = f64::from(uses).into());
        eventually("its neighbour has what it needs", || {
            node.vm(102).balloon_mib >= u64::from(uses) + 600
        });
    }
    let given = node.vm(101).balloon_mib;
    assert!(given <= 3600, "{given} MiB for a guest that uses 1100 and reports 7000");
    assert_eq!(node.vm(102).oom_kills, 0);
}

#[test]
fn memory_that_is_available_and_committed_is_reported_with_both_numbers() {
    let other = Vm::new(300).memory(6 * 1024).without("balloon").tags("");
    let hungry = Vm::new(101).memory(6 * 1024).balloon(1024).set("shares", 0);
    let node = Node::shaped(small, [hungry, other.uses_memory(300.0)]);
    node.write_config(&format!("{QUICK}    memory: {{min: 5GiB}}\n"));
    let daemon = node.daemon();
    daemon.eventually("the node has no free memory", |state| {
        let vm = &state["vms"][0];
        vm["memory"]["reason"]["code"] == "host_full" && vm["cpu"]["need"].is_number()
    });
    let screen = node.wide_status();
    assert!(screen.contains("committed but not yet used"), "{screen}");
    assert!(screen.contains("free; "), "{screen}");
    // An admin who accepts the risk may overcommit memory. The buffer stays free, which leaves room for 3 GiB.
    let more = format!("{QUICK}    memory: {{min: 3GiB}}\nhost: {{memory_overcommit: 2}}\n");
    node.write_config(&more);
    daemon.signal(Signal::SIGHUP);
    eventually("the VM has its minimum", || node.vm(101).balloon_mib >= 3 * 1024);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn a_change_that_cannot_be_made_for_long_is_a_problem() {
    let node = Node::with([Vm::new(101).cores(4).vcpus(1).cpu(3.0)]);
    node.write_config(&format!("{QUICK}{MORE_MEMORY}"));
    // The folder of the shared data is a file: no baseline can be kept, as on a full /etc/pve.
    node.write("etc/pve/vm-autoscale/vms", "");
    let daemon = node.daemon();
    let text = "the agent cannot make a necessary change of the VM's CPU";
    eventually_within(std::time::Duration::from_secs(300), "the agent reports it", || {
        daemon.log().contains(text)
    });
    assert_eq!(node.vm(101).vcpus, 1, "nothing is changed without a baseline");
    assert_eq!(daemon.log().matches(text).count(), 1);
    let doctor = node.agent(["doctor"]);
    assert!(doctor.code == Some(3) && doctor.stdout.contains(text), "{doctor:?}");
}

/// A node with a VM whose CPU usage only `pvesh` can report.
fn node_with_unmeasurable_vm() -> Node {
    let node = Node::with([Vm::new(101)]);
    let file = "sys/fs/cgroup/qemu.slice/101.scope/cpu.stat";
    node.control(&Command::LeaveAlone { files: vec![file.into()] });
    node.write(file, "");
    node.write_config("");
    node
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn pvesh_is_asked_again_as_long_as_a_vm_cannot_be_measured() {
    let node = node_with_unmeasurable_vm();
    let daemon = node.daemon();
    eventually("pvesh was asked twice", || {
        let commands = node.commands();
        commands.iter().filter(|argv| argv[0] == "pvesh").count() >= 2
    });
    daemon.stop();
}

#[test]
fn failures_of_pvesh_and_of_the_shared_files_are_counted() {
    let node = node_with_unmeasurable_vm();
    node.faults("- {command: pvesh, do: fail, text: no, code: 255}\n");
    node.write("etc/pve/vm-autoscale/nodes", "no directory");
    let daemon = node.daemon();
    daemon.eventually("both are counted", |state| {
        let failures = &state["agent"]["figures"]["failures"];
        let why = failures["etc_pve"]["why"].as_str().unwrap_or_default();
        why.contains("cannot be kept up to date") && failures["pvesh"].is_object()
    });
    daemon.stop();
}
