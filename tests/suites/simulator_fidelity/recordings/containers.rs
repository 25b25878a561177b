//! The simulated `pct` against the recordings of a running container.

use super::recording::{between, with_the_agent};
use crate::support::container::Ct;
use crate::support::scenario::Scenario;
use crate::support::{Node, Run, eventually};

/// The notes of the recorded container.
const NOTES: &str = "# Wéb ÄÖÜß 🚀\n\nroot password: hunter2  \n100 % a: b  ";
/// The interval at which pvestatd assigns CPUs, in seconds.
const PVESTATD_S: f64 = 0.2;

/// Whether a test here holds itself against this recording.
pub(crate) fn covers(name: &str) -> bool {
    name.starts_with("with-the-agent/pct-")
}

/// A node on which the recorded container runs, without notes.
fn node() -> Node {
    let ct = Ct::new(200)
        .without("net0")
        .without("tags")
        .set("cpulimit", 0.5)
        .set("memory", 1024)
        .set("ostype", "unmanaged")
        .set("rootfs", "local:200/subvol-200-disk-0.subvol,size=0T")
        .uses(0.1, 50.0);
    let shape = |scenario: &mut Scenario| {
        scenario.ballooning.every_s = PVESTATD_S;
        ct.on(scenario);
    };
    Node::shaped(shape, [])
}

fn set(node: &Node, options: &str) -> Run {
    node.pct(["set", "200"].into_iter().chain(options.split(' ')))
}

fn set_notes(node: &Node, notes: &str) {
    node.pct(["set", "200", "--description", notes]).succeeded();
}

fn write_conf(node: &Node, text: &str) {
    node.write("etc/pve/local/lxc/200.conf", text);
}

#[test]
fn the_notes_of_a_container_keep_every_byte_and_are_not_logged() {
    let recorded = with_the_agent("pct-notes");
    let (_, file) = recorded.split_once("200.conf\n").unwrap();
    let node = node();
    set_notes(&node, NOTES);
    assert_eq!(node.ct_conf(200), file);
    set(&node, "--cores 1").succeeded();
    set(&node, "--cores 2").succeeded();
    assert_eq!(node.ct_conf(200), file);
    let log = node.pvesh(["get", "/cluster/log", "--output-format", "json"]);
    assert_eq!(log.succeeded().stdout.trim(), "[]");

    // By the source, only empty lines at the end are lost (Config.pm: write_pct_config).
    set_notes(&node, "\none\r\ntwo\r\n\n\n");
    assert!(node.ct_conf(200).starts_with("#\n#one%0D\n#two%0D\narch"));
}

/// The words of a recorded command line. A word in quotes has `\n` for a line break.
fn words(line: &str) -> Vec<String> {
    let parts = line.split('\'').enumerate();
    let words = parts.flat_map(|(place, part)| match place % 2 {
        0 => part.split_whitespace().map(str::to_owned).collect(),
        _ => vec![part.replace("\\n", "\n")],
    });
    words.collect()
}

/// The digest in a command is that of the file which the previous command wrote, so it compares every byte.
#[test]
fn the_commands_of_the_agent_write_the_recorded_files() {
    let recorded = with_the_agent("pct-commands-of-the-agent");
    let commands = recorded.lines().filter(|line| line.starts_with("pct set"));
    let commands: Vec<_> =
        commands.map(|line| words(line.strip_suffix(" => exit 0").unwrap())).collect();
    let node = node();
    set_notes(&node, NOTES);
    // The first command was undone, and after the tenth an admin changed the container in between.
    let (alone, with_an_admin) = commands[1..].split_at(9);
    for command in alone {
        node.pct(&command[1..]).succeeded();
    }
    for command in with_an_admin {
        let (without_digest, digest) = command.split_at(command.len() - 2);
        assert_eq!(digest[0], "--digest");
        node.pct(&without_digest[1..]).succeeded();
    }
    assert_eq!(node.pct(&alone[0][1..]).code, Some(255));
}

#[test]
fn each_change_leaves_the_recorded_values_in_the_control_group() {
    let node = node();
    let read = |name: &str| node.read(&format!("sys/fs/cgroup/lxc/200/{name}"));
    assert_eq!(read("memory.swap.max"), "0\n");
    let recorded = with_the_agent("pct-cgroup-values");
    let states: Vec<&str> = recorded.lines().skip(3).collect();
    let changes = [
        "--cpulimit 0.5",
        "--cpulimit 1.3",
        "--memory 1456",
        "--cpulimit 0.5",
        "--memory 1024",
        "--cpulimit 1",
        "--delete cpulimit",
        "--cores 1",
        "--memory 1200",
        "--memory 1808",
        "--memory 512",
        "--cores 2",
    ];
    assert_eq!(states.len(), changes.len());
    for (change, state) in changes.into_iter().zip(states) {
        set(&node, change).succeeded();
        let (limits, cpus) = state.split_once(" cpuset.cpus.effective=").unwrap();
        let files = ["memory.max", "memory.high", "cpu.max"];
        let seen = files.map(|name| format!("{name}={}", read(name).trim()));
        assert_eq!(seen.join(" "), limits, "{change}");
        // pvestatd chooses the CPUs, so only their number is compared.
        let cpus = if cpus == "0-1" { 2 } else { 1 };
        eventually(change, || node.ct(200).cpus == cpus);
    }
}

#[test]
fn a_running_container_refuses_a_cpu_limit_of_zero() {
    let recorded = with_the_agent("pct-set-cpulimit-0");
    let node = node();
    let before = node.ct_conf(200);
    let run = set(&node, "--cpulimit 0");
    assert_eq!(run.stderr, between(&recorded, "\n", "[exit"));
    assert_eq!(run.code, between(&recorded, "[exit ", "]").parse().ok());
    assert_eq!(node.ct_conf(200), before);
}

#[test]
fn options_for_the_next_start_wait_in_the_pending_section() {
    let recorded = with_the_agent("pct-pending");
    let file = between(&recorded, "200.conf\n", "$ pct pending");
    let node = node();
    write_conf(&node, file.split_once("\n[").unwrap().0);
    let run = set(&node, "--tty 3 --features nesting=1").succeeded();
    assert_eq!(run.stdout + &run.stderr, "");
    assert_eq!(node.ct_conf(200), file);
    set(&node, "--delete cpulimit").succeeded();
    let shown = node.pct(["pending", "200"]).succeeded().stdout;
    assert_eq!(shown, between(&recorded, "cpulimit line)\n", "[exit"));
}

#[test]
fn an_unknown_line_is_reported_and_lost_at_the_next_change() {
    let recorded = with_the_agent("pct-config-unknown-line");
    let node = node();
    write_conf(&node, &(node.ct_conf(200) + "future-option: 1\n"));
    let run = node.pct(["config", "200"]).succeeded();
    assert_eq!(run.stderr, recorded.split_once("stderr: ").unwrap().1);
    set(&node, "--cores 1").succeeded();
    assert!(!node.ct_conf(200).contains("future-option"));
}
