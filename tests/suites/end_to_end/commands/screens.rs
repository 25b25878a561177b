//! The options for limits, and what the screens show first and last.

use crate::support::scenario::Scenario;
use crate::support::{Node, QUICK, Run, Vm, eventually};

fn run(node: &Node, command: &str) -> Run {
    node.agent(command.split(' '))
}

#[test]
fn a_minimum_and_a_maximum_set_the_same_limits_as_a_range() {
    let node = Node::with([101, 102].map(|id| Vm::new(id).cores(8).memory(4096)));
    node.write_config(
        "check_interval: 1s\nprofiles: {default: {allow: {cpu: {min: 1..4, max: 2..8}}}}\n",
    );
    let daemon = node.daemon();
    daemon.eventually("the VMs are managed", super::has_a_vm);
    // The second call keeps the limits that it does not name.
    run(&node, "manage 101 --min-cpu 2 --max-memory 150%").succeeded();
    run(&node, "manage 101 --max-cpu 6 --min-memory 1GiB").succeeded();
    run(&node, "manage 102 --cpu 2..6 --memory 1GiB..150%").succeeded();
    daemon.eventually("both have the same limits", |state| {
        let [first, second] = [0, 1].map(|vm| &state["vms"][vm]["limits"]);
        first.is_object() && first == second
    });

    let text = run(&node, "limits 101 --max-cpu 4 --for 1h").succeeded().stdout;
    assert!(text.contains("CPU: at most 4 cores"), "{text}");
    let text = run(&node, "limits 101 --min-cpu 3").succeeded().stdout;
    assert!(text.contains("at least 3 cores, at most 4 cores"), "{text}");
    assert_eq!(run(&node, "manage 102 --min-cpu 7").code, Some(1));
}

#[test]
fn contradicting_limits_are_refused_before_the_agent_is_asked() {
    let node = Node::with([Vm::new(101)]);
    for (options, code, message) in [
        ("--min-cpu 8 --max-cpu 2", 1, "8 is above --max-cpu 2"),
        ("--min-memory 2GiB --max-memory 1GiB", 1, "is above"),
        ("--min-cpu 2 --cpu ..8", 2, "cannot be used with"),
        ("--max-memory 2GiB --memory ..", 2, "cannot be used with"),
        ("--max-cpu many", 2, "invalid value"),
        ("--max-memory=", 2, "invalid value"),
    ] {
        for command in ["manage", "limits"] {
            let refused = run(&node, &format!("{command} 101 {options}"));
            assert_eq!(refused.code, Some(code), "{refused:?}");
            assert!(refused.stderr.contains(message), "{refused:?}");
        }
    }
    assert_eq!(run(&node, "limits 101 --remove --max-cpu 2").code, Some(2));
}

#[test]
fn ranges_and_rare_commands_are_only_in_the_long_help() {
    let node = Node::with([Vm::new(101)]);
    for (command, rare) in [("manage ", "MIN..MAX"), ("limits ", "MIN..MAX"), ("", "make-room")] {
        let help = |option| run(&node, &format!("{command}{option}")).succeeded().stdout;
        assert!(!help("-h").contains(rare) && help("--help").contains(rare), "{command}");
    }
}

#[test]
fn manage_names_the_reboot_with_the_range_and_status_in_its_first_line() {
    let node = Node::with([Vm::new(101).without_hotplug().cores(2).without("tags")]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    daemon.eventually("the agent runs", |_| true);
    let text = run(&node, "manage 101 --max-cpu 4 --prepare").succeeded().stdout;
    assert!(text.contains("that you allow. Run `qm reboot 101`."), "{text}");
    eventually("status names the reboot", || {
        run(&node, "status").stdout.starts_with("Run `qm reboot 101`")
    });
}

#[test]
fn explain_begins_with_the_reclaimed_memory_and_status_cuts_nothing() {
    let small = |scenario: &mut Scenario| {
        (scenario.node.memory_mib, scenario.node.base_memory_mib) = (10 * 1024, 2048);
    };
    let idle = |id| {
        let vm = Vm::new(id).without_hotplug().without("balloon");
        vm.cores(1).memory(4096).uses_memory(300.0)
    };
    let node = Node::shaped(small, [101, 102].map(idle));
    node.write_config(&format!(
        "profiles: {{default: {{watch_first: 0s, cooldown: {{down: 1s}}}}}}\n{}",
        crate::support::LARGE_RESERVE
    ));
    let _daemon = node.daemon();
    eventually("explain names the cause", || {
        let text = run(&node, "explain 101").stdout;
        let first = text.split("\n\n").next().unwrap();
        first.contains(" of 4 GiB; the agent has reclaimed ")
            && first.contains("because the node was low on memory")
            && first.contains("all of its configured 1 core")
    });
    for width in [80, 120] {
        let mut process = node.agent_process(["status"]);
        process.env("COLUMNS", width.to_string());
        let text = Run::execute(process, "status").stdout;
        let is_whole = |line: &str| line.chars().count() <= width && !line.contains('…');
        assert!(text.contains("vm102") && text.lines().all(is_whole), "{text}");
    }
}
