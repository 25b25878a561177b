//! What becomes of the notes of a VM, against the recordings: in the cluster log, at a rollback, and in copies.

use std::collections::BTreeMap;
use std::fs;

use serde_json::Value;

use super::recording::{between, directory, with_the_agent};
use crate::support::{Node, Run, Vm};

/// Whether a test here holds itself against this recording.
pub(crate) fn covers(name: &str) -> bool {
    let name = name.strip_prefix("with-the-agent/").unwrap_or_default();
    let starts = ["api-stale-digest", "cluster-log-", "qm-"];
    starts.iter().any(|start| name.starts_with(start))
}

fn qm(node: &Node, line: &str) {
    node.qm(line.split(' ')).succeeded();
}

fn set_notes(node: &Node, notes: &str) {
    node.qm(["set", "101", "--description", notes]).succeeded();
}

fn cluster_log(node: &Node, most: u32) -> Run {
    let line = format!("get /cluster/log --max {most} --output-format json");
    node.pvesh(line.split(' '))
}

#[test]
fn the_cluster_log_shows_the_notes_of_a_change() {
    let recorded = with_the_agent("qm-set-description-is-logged");
    let notes = between(&recorded, "$'", "' --digest").replace("\\n", "\n");
    let node = Node::with([Vm::new(101).stopped()]);
    let change = ["set", "101", "--vcpus", "4", "--description", &notes];
    node.qm(change).succeeded();
    let entry: Value = serde_json::from_str(recorded.lines().last().unwrap()).unwrap();
    assert_eq!(cluster_log(&node, 50).succeeded().json()[0], entry);
}

#[test]
fn notes_with_a_backslash_or_a_cut_character_break_the_cluster_log() {
    let recorded = with_the_agent("cluster-log-broken-by-notes");
    let long = format!("x{}", "é".repeat(700));
    for (notes, error) in [
        (
            between(&recorded, "Notes of the VM: ", "\n"),
            between(&recorded, "pvesh get /cluster/log\n", ", at"),
        ),
        (long.as_str(), between(&recorded, "max=50\n500 ", ", at")),
    ] {
        let node = Node::with([Vm::new(101).stopped()]);
        set_notes(&node, notes);
        qm(&node, "set 101 --onboot 1");
        qm(&node, "set 101 --onboot 0");
        let run = cluster_log(&node, 50);
        assert_eq!((run.code, run.stderr.trim()), (Some(255), error));
        cluster_log(&node, 2).succeeded();
    }
}

#[test]
fn a_digest_from_before_another_change_is_refused() {
    let recorded = with_the_agent("api-stale-digest");
    let node = Node::with([Vm::new(101).stopped()]);
    let path = "/nodes/pve1/qemu/101/config";
    let read = node.pvesh(["get", path, "--output-format", "json"]).json();
    qm(&node, "set 101 --cpulimit 1");
    let digest = read["digest"].as_str().unwrap();
    let run = node.pvesh(["set", path, "--onboot", "0", "--digest", digest]);
    assert_eq!(run.stderr, recorded.split_once("\n500 ").unwrap().1);
    assert!(!node.conf(101).contains("onboot"));
}

#[test]
fn a_rollback_restores_the_sizes_but_not_the_notes() {
    let recorded = with_the_agent("qm-rollback-keeps-the-notes");
    // The recorded vCPUs and end of the notes at a step, as the file has them.
    let state = |step: &str| {
        let line = between(&recorded, step, " -->");
        let (vcpus, notes) = line.trim().split_once(", notes end with  ").unwrap();
        (format!("\n{vcpus}\n"), format!("#{notes} -->\n"))
    };
    let node = Node::with([Vm::new(101).stopped()]);
    let go_to = |step: &str| {
        let (vcpus, notes) = state(step);
        qm(&node, &format!("set 101 --{}", vcpus.trim().replace(':', "")));
        set_notes(&node, &notes[1..].replace("%3A", ":"));
    };
    go_to("grown`:");
    qm(&node, "snapshot 101 grown");
    go_to("later:");
    qm(&node, "rollback 101 grown");
    let (vcpus, notes) = state("afterwards:");
    let file = node.conf(101);
    let (active, _) = file.split_once("\n[grown]\n").unwrap();
    assert!(active.starts_with(&notes), "{file}");
    assert!(active.contains(&vcpus), "{file}");
}

fn copy(name: &str) -> String {
    fs::read_to_string(directory().join(format!("copies/{name}.conf"))).unwrap()
}

/// The lines of a copy of `source`. A value that Proxmox VE draws anew is replaced by a word.
fn comparable(text: &str, source: &str) -> Vec<String> {
    let lines = source.lines().filter_map(|line| line.split_once(": "));
    let of_source: BTreeMap<&str, &str> = lines.collect();
    let line = |line: &str| match line.split_once(": ") {
        Some((key @ ("net0" | "smbios1" | "snaptime" | "vmgenid"), value))
            if of_source.get(key) != Some(&value) =>
        {
            format!("{key}: new, {} bytes", value.len())
        }
        _ => line.to_owned(),
    };
    text.lines().map(line).collect()
}

#[test]
fn copies_have_the_recorded_notes_tags_and_sizes() {
    let source = copy("source");
    let node = Node::with([Vm::new(101).stopped()]);
    let start_again = || node.write("etc/pve/local/qemu-server/101.conf", &source);
    let is_like = |vmid: u32, name: &str| {
        let [made, recorded] = [node.conf(vmid), copy(name)].map(|text| comparable(&text, &source));
        assert_eq!(made, recorded, "{name}");
    };
    start_again();
    qm(&node, "clone 101 113");
    is_like(113, "clone");
    qm(&node, "snapshot 101 scaled");
    qm(&node, "set 101 --vcpus 3");
    qm(&node, "clone 101 114 --snapname scaled");
    is_like(114, "clone-of-snapshot");
    qm(&node, "rollback 101 scaled");
    is_like(101, "rolled-back");
    start_again();
    qm(&node, "template 101");
    is_like(101, "template");
    qm(&node, "clone 101 115");
    is_like(115, "clone");
}
