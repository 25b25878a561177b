//! The settings and tags of other tools survive the agent, and the configured sizes survive other tools.

use super::*;
use crate::support::container::Ct;

#[test]
fn an_updater_that_puts_the_agents_memory_back_leaves_the_configured_size() {
    let ct = Ct::new(200).set("memory", 4096).uses(0.2, 300.0);
    let node = Node::with_containers([ct]);
    // Without the line in the notes, only the shared data know the agent's value.
    let profile = RESTLESS.replace("down: 3s", "down: 1h");
    node.write_config(&format!("record_in_notes: false\n{profile}"));
    let daemon = node.daemon();
    applied(&daemon, 200, "memory");
    let noted = node.ct(200).memory_mib;
    assert!(noted < 4096.0);
    node.pct(["set", "200", "--memory", "6144"]).succeeded();
    daemon.says("restores 6 GiB from now on");
    node.pct(["set", "200", "--memory", &noted.to_string()]).succeeded();
    daemon.says("so the configured size of that time still applies");
    assert_eq!(baseline(&node, 200)["memory"], 4096);
    node.load_ct(200, |load| load.memory_mib = (noted - 200.0).into());
    eventually("the container grows", || node.ct(200).memory_mib > noted);
    node.load_ct(200, |load| load.memory_mib = 300.0.into());
    node.agent(["release", "200"]).succeeded();
    assert!(node.ct_conf(200).contains("memory: 4096\n"));
}

#[test]
fn a_release_names_each_tag_that_it_removes() {
    let vm = |id| Vm::new(id).tags("talos;talos-node;talos-worker");
    let node = Node::with([vm(101), vm(102)]);
    node.write_config("select: {tags: [talos]}\nprofiles: {node: {priority: 5}}\n");
    let run = node.agent(["release", "101", "--offline"]).succeeded();
    assert!(run.stdout.contains("  removed tags: talos, talos-node\n"), "{run:?}");
    assert!(node.conf(101).contains("tags: talos-worker\n"));
    let daemon = node.daemon();
    decides(&daemon, 1);
    let run = node.agent(["release", "102", "--output-format", "json"]);
    let removed = serde_json::json!(["talos", "talos-node"]);
    assert_eq!(run.json()["removed_tags"], removed);
    support::history_says(&node, 102, "removed tags: talos, talos-node");
}

#[test]
fn a_release_restores_a_cpulimit_that_is_written_as_zero() {
    let ct = Ct::new(200).set("cores", 4).set("cpulimit", 0);
    let node = Node::with_containers([ct.uses(0.1, 300.0)]);
    let before = crate::kills::lines(&node.ct_conf(200));
    node.write_config(&format!("{RESTLESS}    cpu: {{method: cpulimit, max: 2}}\n"));
    let daemon = node.daemon();
    applied(&daemon, 200, "cpu");
    assert!(!node.ct_conf(200).contains("cpulimit: 0\n"));
    node.agent(["release", "200"]).succeeded();
    assert_eq!(crate::kills::lines(&node.ct_conf(200)), before);
}
