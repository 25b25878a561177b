//! The output of each command in a terminal of 80 columns, in bash and in zsh. No line is broken by the terminal, which
//! breaks inside words.
//!
//! `UPDATE=1` records the sessions in `tests/data/sessions`.

#![allow(clippy::unwrap_used, reason = "what fails here fails the test")]

use std::fs;
use std::path::Path;

use vm_autoscale::cli;

use crate::support::terminal::Terminal;
use crate::support::{Node, Vm};

const CONFIG: &str = "\
profiles:
  default: {watch_first: 0s, hand_hold: 0s}
  careful: {mode: recommend}
vms:
  101: {cpu: {max: 6}, schedule: {office: {from: '08:00', to: '18:00', memory: {min: 2GiB}}}}
  103: {profile: careful}
notify:
  channels:
    log: {type: command, program: /bin/true}
";

const OLD: &str = "\
scaling_thresholds: {cpu: {high: 80, low: 20}, ram: {high: 85, low: 25}}
gotify: {enabled: true, server_url: 'http://gotify.example.com', app_token: '${TOKEN}'}
billing: {enabled: true}
";

const DAY: &str = "# step_s=3600 max_cores=4 max_memory_mib=4096\ntime_s,cpu_cores,memory_mib\n0,1,900\n3600,3,2000\n7200,1,900\n";

/// In the order of a session. Commands that change something come last.
const COMMANDS: [&str; 32] = [
    "report",
    "report 101",
    "status",
    "status --cluster",
    "status --agent",
    "explain 101",
    "explain 103",
    "explain 999",
    "history",
    "history --samples 101 --since 1h",
    "trends 101",
    "ledger",
    "doctor",
    "check-config",
    "check-config --vm 101",
    "backtest --trace day.csv",
    "import-config old.yaml --output new.yaml",
    "notify-test",
    "run --once --dry-run",
    "apply",
    "apply 103",
    "prepare 102",
    "rightsize --all",
    "manage 102",
    "hint 101 --cpu 2",
    "limits 101",
    "make-room 1GiB",
    "pause --cluster",
    "status",
    "resume --cluster",
    "release 101",
    "release --all",
];

/// The commands whose output is always the same. The other commands show the current activity of the node.
const SAME_WORDS: [&str; 10] = [
    "explain 999",
    "check-config",
    "backtest --trace day.csv",
    "import-config old.yaml --output new.yaml",
    "prepare 102",
    "manage 102",
    "hint 101 --cpu 2",
    "limits 101",
    "pause --cluster",
    "resume --cluster",
];

/// `top` and `web` run until they are ended; the others print for programs.
const OTHERS: [&str; 5] = ["top", "web", "metrics", "completions", "help"];

#[test]
#[ignore = "needs tmux"]
fn no_command_is_wider_than_a_terminal_of_bash() {
    session("bash");
}

#[test]
#[ignore = "needs tmux and zsh"]
fn no_command_is_wider_than_a_terminal_of_zsh() {
    session("zsh");
}

fn session(shell: &str) {
    let node = Node::with([
        Vm::new(101).name("web").cores(8).vcpus(1).cpu(3.0),
        Vm::new(102).name("database-of-the-shop").without_hotplug(),
        Vm::new(103).cores(4).vcpus(1).cpu(3.0),
    ]);
    node.write_config(CONFIG);
    let daemon = node.daemon();
    daemon.eventually("VM 101 has grown and VM 103 shall grow", |state| {
        let grown = state["vms"][0]["cpu"]["outcome"] == "applied";
        grown && state["vms"][2]["cpu"]["recommended"].is_number()
    });
    let terminal = Terminal::open(shell, (80, 24));
    fs::write(terminal.home().join("old.yaml"), OLD).unwrap();
    fs::write(terminal.home().join("day.csv"), DAY).unwrap();
    let root = node.root().display().to_string();
    let home = terminal.home().display().to_string();
    // Both paths are longer than the paths on a real node.
    let on_a_node = |text: &str| text.replace(&root, "").replace(&home, "/root");
    let start = format!("cd; alias vm-autoscale='vm-autoscale --root {root}'\n");
    fs::write(terminal.home().join("start"), start).unwrap();
    terminal.run(". ~/start");
    let mut recorded = String::new();
    for command in COMMANDS {
        let shown = terminal.run(&format!("vm-autoscale {command}"));
        for line in shown.lines().filter(|line| !is_command(line)) {
            let width = on_a_node(line).chars().count();
            assert!(width <= 80, "{command}: {width} columns: {line}");
        }
        recorded += &on_a_node(&shown).replace("READY>", "#");
        recorded.push('\n');
    }
    let file =
        Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/data/sessions/{shell}.txt"));
    if std::env::var_os("UPDATE").is_some() {
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(&file, &recorded).unwrap();
    }
    let before = fs::read_to_string(&file).unwrap();
    let (before, now) = (commands_of(&before), commands_of(&recorded));
    assert_eq!(before.len(), now.len(), "UPDATE=1 records them again");
    for (before, now) in before.iter().zip(&now) {
        assert_eq!(before, now, "UPDATE=1 records them again");
    }
}

/// Each command of a session, with its words if these are always the same. Numbers are left out, and so is where the
/// terminal breaks lines.
fn commands_of(session: &str) -> Vec<(&str, String)> {
    let commands = session.split("# vm-autoscale ").skip(1);
    let parts = commands.map(|part| {
        let (command, text) = part.split_once('\n').unwrap_or((part, ""));
        let words: Vec<&str> = text.split_whitespace().collect();
        let text = without_numbers(&words.join(" "));
        let same = SAME_WORDS.contains(&command);
        (command, if same { text } else { String::new() })
    });
    parts.collect()
}

/// `text` without digits and decimal points.
fn without_numbers(text: &str) -> String {
    let has_digit_at = |at: usize| text.as_bytes().get(at).is_some_and(u8::is_ascii_digit);
    let is_in_number = |at, c| has_digit_at(at) || c == '.' && has_digit_at(at + 1);
    let rest = text.char_indices().filter(|&(at, c)| !is_in_number(at, c));
    rest.map(|(_, c)| c).collect()
}

/// A command that can be copied stays on one line.
fn is_command(line: &str) -> bool {
    let starts = ["qm ", "pct ", "pvesh ", "vm-autoscale ", "`"];
    starts.iter().any(|start| line.trim_start().starts_with(start))
}

#[test]
fn each_command_has_a_place_in_the_sessions() {
    let command = cli::command();
    for command in command.get_subcommands().filter(|sub| !sub.is_hide_set()) {
        let name = command.get_name();
        let typed = |line: &&str| line.split(' ').next() == Some(name);
        assert!(COMMANDS.iter().chain(&OTHERS).any(typed), "{name}");
    }
}
