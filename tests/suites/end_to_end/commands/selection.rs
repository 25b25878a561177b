//! Commands for many guests at once.

use serde_json::Value;

use crate::support::{Daemon, Node, QUICK, Run, Vm, eventually};

/// Five VMs that have not opted in, a template, and a VM on another node.
fn node() -> (Node, Daemon) {
    let vm = |id, name| Vm::new(id).name(name).without("tags");
    let node = Node::with([
        vm(101, "web-1"),
        vm(102, "web-2"),
        vm(103, "db").tags("prod"),
        vm(104, "mail"),
        vm(105, "wiki"),
        vm(106, "web-image").template(),
    ]);
    node.write("etc/pve/nodes/pve2/qemu-server/301.conf", "name: far\n");
    node.write("etc/pve/user.cfg", "pool:office::104::\n");
    eventually("the cluster lists VM 301", || node.read("etc/pve/.vmlist").contains("\"301\""));
    node.write_config(QUICK);
    let daemon = node.daemon();
    daemon.eventually("the agent runs", |_| true);
    (node, daemon)
}

fn run(node: &Node, command: &str) -> Run {
    node.agent(command.split(' '))
}

fn tagged(node: &Node) -> Vec<u32> {
    (101..=106).filter(|id| node.conf(*id).contains("tags: autoscale")).collect()
}

fn vmids(list: &Value) -> Vec<u64> {
    let items = list.as_array().unwrap().iter();
    items.map(|item| item["vmid"].as_u64().unwrap()).collect()
}

#[test]
fn names_pools_and_tags_add_up_and_a_template_is_left_out() {
    let (node, _daemon) = node();
    let managed =
        run(&node, "manage WEB-* --pool office --tag prod --output-format json").succeeded();
    assert_eq!(vmids(&managed.json()["guests"]), [101, 102, 103, 104]);
    assert_eq!(tagged(&node), [101, 102, 103, 104]);

    node.write_config(&format!("select: {{exclude: [name:wiki]}}\n{QUICK}"));
    run(&node, "manage --all").succeeded();
    assert_eq!(tagged(&node), [101, 102, 103, 104]);

    node.write_config(QUICK);
    let all = run(&node, "manage --all").succeeded().stdout;
    assert!(all.contains("1 guest opted in, 4 already managed."), "{all}");
    assert_eq!(tagged(&node), [101, 102, 103, 104, 105]);
}

#[test]
fn a_failure_does_not_stop_the_rest_and_a_node_without_an_answer_is_named() {
    let (node, _daemon) = node();
    node.set_conf(101, "lock", Some("backup"));
    let managed = run(&node, "manage 101-103 far nosuch");
    assert_eq!(managed.code, Some(1), "{managed:?}");
    assert_eq!(tagged(&node), [102, 103]);
    assert!(managed.stdout.contains("2 guests opted in, 1 failed."), "{managed:?}");
    for message in ["VM 101 (web-1): ", "node pve2 did not answer", "the name nosuch"] {
        assert!(managed.stderr.contains(message), "{managed:?}");
    }
    assert!(run(&node, "manage 301").stderr.contains("node pve2 did not answer"));
    assert_eq!(run(&node, "manage").code, Some(2));
}

#[test]
fn the_ledger_of_a_selection_has_only_its_lines_and_their_total() {
    crate::support::avoid_end_of_month();
    let (node, daemon) = node();
    run(&node, "manage --all").succeeded();
    daemon.eventually("the agent has measured the last VM", |state| {
        state["vms"][4]["cpu"]["reason"]["code"].is_string()
    });
    daemon.await_decisions(4);
    assert!(daemon.stop().success());

    let mut ledger =
        run(&node, "ledger web-2 --pool office --output-format json").succeeded().json();
    // The time before `manage` can have lines of its own.
    ledger["lines"].as_array_mut().unwrap().retain(|line| line["plan"] != "");
    assert_eq!(vmids(&ledger["lines"]), [102, 104]);
    let seconds = |of: &Value| of["seconds"].as_i64().unwrap() + of["unseen"].as_i64().unwrap();
    assert_eq!(
        seconds(&ledger["total"]),
        seconds(&ledger["lines"][0]) + seconds(&ledger["lines"][1])
    );
    assert_eq!(run(&node, "ledger 102 far").code, Some(1));
}

#[test]
fn history_shows_only_the_events_between_from_and_to_with_and_without_the_agent() {
    let (node, daemon) = node();
    let now = || vm_autoscale_host::clock::now().rfc3339();
    run(&node, "manage 101").succeeded();
    let from = now();
    run(&node, "manage 102").succeeded();
    crate::support::history_says(&node, 102, "manage");
    let command = format!("history --from {from} --to {}", now());
    run(&node, "manage 103").succeeded();
    crate::support::history_says(&node, 103, "manage");

    let live = run(&node, &command).succeeded().stdout;
    assert!(live.contains("VM 102") && !live.contains("VM 103"), "{live}");
    assert!(!live.contains("started"), "{live}");
    assert!(daemon.stop().success());
    assert_eq!(run(&node, &command).succeeded().stdout, live);
}
