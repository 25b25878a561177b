//! The agent sets khugepaged when it first reclaims, and a release restores it.

use crate::hand::decides;
use crate::support::{Daemon, GIVES_BACK, Node, QUICK, Vm, eventually};

const FILES: [&str; 2] = [
    "sys/kernel/mm/transparent_hugepage/khugepaged/max_ptes_none",
    "sys/kernel/mm/transparent_hugepage/shrink_underused",
];
const DEFAULTS: [&str; 2] = ["511\n", "1\n"];

fn stock_node() -> Node {
    let vm = Vm::new(101).without_hotplug().without("balloon");
    let node = Node::with([vm.cores(1).memory(4096).uses_memory(300.0)]);
    node.write(FILES[1], DEFAULTS[1]);
    node
}

fn settings(node: &Node) -> [String; 2] {
    FILES.map(|file| node.read(file))
}

fn reclaiming(node: &Node) -> Daemon {
    node.write_config(&format!("{QUICK}{GIVES_BACK}"));
    let daemon = node.daemon();
    eventually("khugepaged is set", || settings(node) == ["0\n"; 2]);
    daemon
}

#[test]
fn khugepaged_is_left_alone_until_the_agent_really_reclaims() {
    let node = stock_node();
    node.write_config(QUICK);
    let daemon = node.daemon();
    decides(&daemon, 4);
    daemon.stop();
    // `shrink_underused` has no effect of its own while `max_ptes_none` has its default.
    assert_eq!(settings(&node), [DEFAULTS[0], "0\n"]);
    node.write(FILES[1], DEFAULTS[1]);

    node.write_config(&format!("{QUICK}{GIVES_BACK}"));
    let dry = node.daemon_with(["--dry-run"]);
    eventually("the agent would reclaim", || dry.log().contains("would change"));
    dry.stop();
    assert_eq!(settings(&node), DEFAULTS);
}

#[test]
fn a_release_of_all_guests_restores_khugepaged_after_a_crash_and_offline() {
    for is_offline in [false, true] {
        let node = stock_node();
        let daemon = reclaiming(&node);
        assert!(!node.agent(["doctor"]).stdout.contains("khugepaged"));
        daemon.crash();
        let daemon = (!is_offline).then(|| node.daemon());
        daemon.iter().for_each(|daemon| decides(daemon, 2));
        assert_eq!(settings(&node), ["0\n"; 2]);

        let offline = is_offline.then_some("--offline");
        node.agent(["release", "--all"].into_iter().chain(offline)).succeeded();
        assert_eq!(settings(&node), DEFAULTS);
    }
}

#[test]
fn the_agent_restores_khugepaged_after_its_last_guest_and_sets_it_for_the_next() {
    let node = stock_node();
    let _daemon = reclaiming(&node);
    node.agent(["release", "101"]).succeeded();
    eventually("it is restored", || settings(&node) == DEFAULTS);
    node.agent(["manage", "101"]).succeeded();
    eventually("it is set again", || settings(&node) == ["0\n"; 2]);
}
