//! Completion in real shells: bash, zsh and fish, each in a terminal of tmux. Every command and option is offered, and
//! VM numbers, profiles and channels are those of the running daemon.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "what fails here fails the test")]

use std::fs;
use std::path::Path;

use clap::Command;
use vm_autoscale::cli;

use crate::support::terminal::Terminal;
use crate::support::{Node, Run, Vm};

const CONFIG: &str = "
profiles:
  default: {}
  database: {}
notify:
  channels:
    oncall: {type: webhook, url: 'http://127.0.0.1:9/'}
    archive: {type: webhook, url: 'http://127.0.0.1:9/'}
";

#[test]
#[ignore = "needs tmux"]
fn bash_completes_every_command_option_and_value() {
    completes_everything("bash");
}

#[test]
#[ignore = "needs tmux and zsh"]
fn zsh_completes_every_command_option_and_value() {
    completes_everything("zsh");
}

#[test]
#[ignore = "needs tmux and fish"]
fn fish_completes_every_command_option_and_value() {
    completes_everything("fish");
}

fn completes_everything(shell: &str) {
    let node = Node::with([Vm::new(101).name("web"), Vm::new(205).name("db")]);
    node.write_config(CONFIG);
    let daemon = node.daemon();
    daemon.eventually("the agent has both VMs", |state| {
        state["vms"].as_array().is_some_and(|vms| vms.len() == 2)
    });
    let terminal = Terminal::open(shell, (200, 60));
    let mut command = cli::command();
    command.build();
    every_command(&terminal, &command);
    every_option(&terminal, &command);
    values_of_options(&terminal, &command);
    values_of_the_daemon(&terminal, node.root());
    files(&terminal);
}

fn every_command(terminal: &Terminal, command: &Command) {
    let names = visible(command).map(|sub| sub.get_name().to_owned());
    terminal.offers("vm-autoscale ", names);
    for sub in visible(command) {
        let name = sub.get_name();
        // Nothing is added to a whole word but the space.
        let line = terminal.after_tab(&format!("vm-autoscale {name}"));
        assert_eq!(line, format!("vm-autoscale {name}"));
    }
    terminal.completes("vm-autoscale expl", "vm-autoscale explain");
    terminal.completes("vm-autoscale check", "vm-autoscale check-config");
}

fn every_option(terminal: &Terminal, command: &Command) {
    for sub in visible(command).chain([command]) {
        let line = match sub.get_name() {
            // Its arguments are commands.
            "help" => continue,
            "vm-autoscale" => "vm-autoscale --".to_owned(),
            name => format!("vm-autoscale {name} --"),
        };
        let longs = sub.get_arguments().filter(|arg| !arg.is_hide_set());
        let longs = longs.filter_map(|arg| Some(format!("--{}", arg.get_long()?)));
        terminal.offers(&line, longs);
    }
}

/// The values that the program itself knows, after a space and after "=".
fn values_of_options(terminal: &Terminal, command: &Command) {
    for sub in visible(command) {
        for arg in sub.get_arguments() {
            let values: Vec<String> =
                arg.get_possible_values().iter().map(|value| value.get_name().to_owned()).collect();
            let of_all = arg.is_global_set() && sub.get_name() != "status";
            if values.len() < 2 || of_all || !arg.get_action().takes_values() {
                continue;
            }
            let name = sub.get_name();
            match arg.get_long() {
                Some(long) => {
                    terminal.offers(&format!("vm-autoscale {name} --{long} "), values);
                }
                None => terminal.offers(&format!("vm-autoscale {name} "), values),
            }
        }
    }
    for format in ["--output-format=", "--output-format "] {
        terminal.completes(
            &format!("vm-autoscale status {format}y"),
            &format!("vm-autoscale status {format}yaml"),
        );
    }
}

/// VM numbers, profiles and channels, which the daemon's state file has.
fn values_of_the_daemon(terminal: &Terminal, root: &Path) {
    let root = root.display();
    let start = format!("vm-autoscale --root {root}");
    for name in ["explain", "apply", "history", "doctor", "prepare", "release"] {
        terminal.offers(&format!("{start} {name} "), ["101", "205"]);
        terminal.completes(&format!("{start} {name} 2"), &format!("{start} {name} 205"));
    }
    for name in ["check-config", "backtest"] {
        terminal.offers(&format!("{start} {name} --vm "), ["101", "205"]);
        terminal.offers(&format!("{start} {name} --profile "), ["database", "default"]);
    }
    terminal.completes(
        &format!("{start} check-config --vm=2"),
        &format!("{start} check-config --vm=205"),
    );
    terminal.completes(
        &format!("vm-autoscale check-config --root={root} --profile da"),
        &format!("vm-autoscale check-config --root={root} --profile database"),
    );
    terminal.offers(&format!("{start} notify-test "), ["archive", "oncall"]);
    // Without a daemon's state the completion offers nothing and prints no error.
    let nowhere = "vm-autoscale --root /nonexistent explain 2";
    assert_eq!(terminal.after_tab(nowhere), nowhere);
}

fn files(terminal: &Terminal) {
    let directory = terminal.home().join("old");
    fs::create_dir_all(directory.join("sub")).unwrap();
    fs::write(directory.join("config.yaml"), "").unwrap();
    let at = directory.display();
    terminal.completes(
        &format!("vm-autoscale import-config {at}/c"),
        &format!("vm-autoscale import-config {at}/config.yaml"),
    );
    terminal.completes(
        &format!("vm-autoscale import-config {at}/s"),
        &format!("vm-autoscale import-config {at}/sub/"),
    );
}

/// The result of bash's completion for `backtest --trace` in a folder with these files: the candidates, and the options
/// of the completion.
fn in_bash(files: &[&str]) -> String {
    let folder = tempfile::tempdir().unwrap();
    for file in files {
        fs::write(folder.path().join(file), "").unwrap();
    }
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/completions/vm-autoscale.bash");
    let binaries = Path::new(env!("CARGO_BIN_EXE_vm-autoscale")).parent().unwrap();
    // Outside of a completion, bash's own `compopt` is an error.
    let typed = "source \"$0\"; compopt() { echo \"$@\"; }; COMP_WORDS=(vm-autoscale backtest --trace ''); COMP_CWORD=3; \
        _vm_autoscale; printf '%s\\n' \"${COMPREPLY[@]}\"";
    let mut bash = std::process::Command::new("bash");
    bash.args(["-c", typed, script]).current_dir(folder.path());
    bash.env("PATH", format!("{}:/usr/bin:/bin", binaries.display()));
    Run::execute(bash, "bash").succeeded().stdout
}

#[test]
fn bash_quotes_the_name_of_a_file_and_does_not_offer_the_folder() {
    assert_eq!(in_bash(&["a b.csv"]), "-o filenames\na b.csv\n");
    assert_eq!(in_bash(&["day.csv"]), "day.csv\n");
}

fn visible(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|sub| !sub.is_hide_set())
}
