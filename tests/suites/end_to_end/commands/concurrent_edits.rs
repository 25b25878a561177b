//! An admin edits a guest after a command has read the configuration, and before `qm` or `pct` has it.

use crate::support::container::Ct;
use crate::support::{MORE_OF_BOTH, Node, QUICK, Run, Vm, eventually};

/// Runs the agent's `command`, and `edit` while the `program` of that command starts.
fn with_edit(node: &Node, program: &str, command: &[&str], edit: impl FnOnce() + Send) -> Run {
    node.write_config(&format!("{QUICK}{MORE_OF_BOTH}    mode: recommend\n"));
    node.faults(&format!("- {{command: {program}, args: set, times: 1, do: delay, seconds: 5}}\n"));
    let daemon = node.daemon();
    daemon.eventually("the agent decides", |state| state["vms"].is_array());
    let fired = node.state("faults.log");
    std::thread::scope(|scope| {
        scope.spawn(|| {
            eventually("the command starts", || fired.metadata().is_ok_and(|log| log.len() > 0));
            edit();
        });
        node.agent(command)
    })
}

/// An edit that replaces `old` by `new` in the configuration `file`.
fn replace(node: &Node, file: &str, old: &'static str, new: &'static str) -> impl FnOnce() + use<> {
    let path = node.path(&format!("etc/pve/nodes/pve1/{file}"));
    move || {
        let (text, draft) = (std::fs::read_to_string(&path), path.with_extension("tmp"));
        std::fs::write(&draft, text.unwrap().replace(old, new)).unwrap();
        std::fs::rename(draft, path).unwrap();
    }
}

const VM: &str = "qemu-server/101.conf";

#[test]
fn manage_keeps_a_tag_that_an_admin_adds_meanwhile() {
    let node = Node::with([Vm::new(101).tags("web")]);
    let edit = replace(&node, VM, "tags: web", "tags: prod;web");
    let run = with_edit(&node, "qm", &["manage", "101"], edit);
    assert!(node.conf(101).contains("tags: prod;web\n"), "{run:?}");
    assert!(run.stderr.contains("run the command again"), "{run:?}");
}

#[test]
fn manage_keeps_a_tag_that_an_admin_adds_to_a_container_meanwhile() {
    let node = Node::with_containers([Ct::new(200).set("tags", "web")]);
    let edit = replace(&node, "lxc/200.conf", "tags: web", "tags: prod;web");
    let run = with_edit(&node, "pct", &["manage", "200"], edit);
    assert!(node.ct_conf(200).contains("tags: prod;web\n"), "{run:?}");
    assert!(run.stderr.contains("run the command again"), "{run:?}");
}

#[test]
fn the_release_of_an_unchanged_vm_keeps_a_tag_that_an_admin_adds_meanwhile() {
    let node = Node::with([Vm::new(101).tags("autoscale")]);
    let edit = replace(&node, VM, "tags: autoscale", "tags: autoscale;prod");
    let run = with_edit(&node, "qm", &["release", "101"], edit);
    assert!(node.conf(101).contains("prod\n"), "{run:?}");
    let _daemon = node.daemon();
    eventually("the next attempt removes the opt-in", || node.conf(101).contains("tags: prod\n"));
}
