//! The daemon with an admin's program as its policy: the program's answers, and the fallback when it does not answer.

use super::support::{Node, QUICK, Vm, eventually};
use super::{code, log_of, resource_state};

/// The default profile with a shell script as its policy.
fn with_policy(script: &str) -> String {
    format!("{QUICK}    policy: {{command: [/bin/sh, -c, '{script}']}}\n")
}

/// Answers each question with `want`, as JSON that repeats the question's id.
fn answers(want: &str) -> String {
    format!(
        r#"while read -r q; do id=${{q#*:}}; echo "{{\"id\": ${{id%%,*}}, \"want\": {want}}}"; done"#
    )
}

#[test]
fn the_vm_gets_what_the_program_asks_for_within_its_limits() {
    let vms = [101, 102].map(|id| Vm::new(id).cores(8).vcpus(2).cpu(0.3));
    let node = Node::with(vms);
    let config = with_policy(&answers("5"));
    node.write_config(&format!("{config}vms: {{102: {{cpu: {{max: 3}}}}}}\n"));
    let daemon = node.daemon();
    eventually("VM 101 has what the program wants", || node.vm(101).vcpus == 5);
    eventually("VM 102 has its maximum", || node.vm(102).vcpus == 3);
    eventually("explain names the program", || code(&daemon, 101, "cpu") == "asked_by_program");
    let log = log_of(&node, daemon);
    assert!(log.contains("the policy program asks for 5 cores"), "{log}");
}

#[test]
fn the_journal_warns_of_a_program_that_is_too_slow_for_all_its_vms() {
    // Each answer is in time, but the 24 answers of a decision take more than seven seconds.
    let node = Node::with((101..=112).map(|id| Vm::new(id).cores(2).vcpus(1).cpu(0.1)));
    let script = answers("1").replace("echo", "sleep 0.3; echo");
    node.write_config(&format!("{}    mode: observe\n", with_policy(&script)));
    node.daemon().says("is too slow for its number of guests");
}

#[test]
fn where_the_program_fails_adaptive_decides_and_the_journal_says_so_once() {
    for (script, why) in [
        ("read -r q; exit 3", "has ended"),
        (r#"read -r q; echo "{}"; cat"#, "did not answer with"),
        (&answers("-1"), "a size below zero"),
        (r#"read -r q; echo "{\"id\": 1, \"want\": 1}"; sleep 100"#, "did not answer within 1 s"),
    ] {
        let node = Node::with([Vm::new(101).cores(8).vcpus(1).cpu(8.0)]);
        node.write_config(&with_policy(script));
        let daemon = node.daemon();
        eventually("VM 101 grows all the same", || node.vm(101).vcpus == 8);
        eventually("the reason names the failure", || {
            let reason = resource_state(&daemon, 101, "memory")["reason"].to_string();
            reason.contains("in_place_of_program") && reason.contains(why)
        });
        let log = log_of(&node, daemon);
        assert_eq!(log.matches("the policy program /bin/sh").count(), 1, "{log}");
    }
}

#[test]
fn the_errors_of_the_program_are_lines_of_the_agents_log() {
    let node = Node::with([Vm::new(101)]);
    node.write_config(&with_policy("echo no such module >&2; cat >/dev/null"));
    let daemon = node.daemon();
    daemon.says(": no such module");
    // Lines that go through the queue of the log begin with their level.
    let log = log_of(&node, daemon);
    let line = log.lines().find(|line| line.ends_with(": no such module"));
    assert!(!line.unwrap().starts_with("the policy program"), "{log}");
}
