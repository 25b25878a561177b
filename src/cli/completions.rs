//! Shell completion: the scripts for the shells, and the candidates that the scripts request.
//!
//! `vm-autoscale completions SHELL` prints a script; the package installs those for bash, zsh and fish. These call
//! the hidden command `vm-autoscale __complete INDEX -- WORDS…`, which prints a line for each candidate: the word, and a
//! description after a tab.

use std::ffi::{OsStr, OsString};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::Arg;
use clap_complete::aot;
use clap_complete::engine::{ArgValueCandidates, CompletionCandidate, complete};

use super::{Exit, print};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_host::pools;
use vm_autoscale_pve::{VmList, probe};
use vm_autoscale_record::State;

/// A supported shell.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Shell {
    /// GNU Bash.
    Bash,
    /// Z shell.
    Zsh,
    /// Friendly interactive shell.
    Fish,
    /// Elvish.
    Elvish,
    /// PowerShell.
    Powershell,
}

impl Shell {
    pub fn script(self) -> String {
        match self {
            Self::Bash => include_str!("../../completions/vm-autoscale.bash").to_owned(),
            Self::Zsh => include_str!("../../completions/_vm-autoscale").to_owned(),
            Self::Fish => include_str!("../../completions/vm-autoscale.fish").to_owned(),
            Self::Elvish => generated(aot::Elvish),
            Self::Powershell => generated(aot::PowerShell),
        }
    }
}

/// A script that completes commands and options, but no values of the daemon.
fn generated(shell: impl aot::Generator) -> String {
    let mut script = Vec::new();
    aot::generate(shell, &mut super::command(), "vm-autoscale", &mut script);
    String::from_utf8_lossy(&script).into_owned()
}

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The shell
    #[arg(value_enum)]
    shell: Shell,
}

pub(super) fn run(args: &Args) -> Exit {
    print(&args.shell.script())
}

/// The request of a completion script.
#[derive(Debug, clap::Args)]
pub(super) struct Request {
    /// The index of the word to complete, from 0
    index: usize,
    /// The command line with the name of the program
    #[arg(last = true)]
    words: Vec<OsString>,
}

/// Prints the candidates for one word, one line each.
pub(super) fn answer(request: Request) -> Exit {
    let words = request.words;
    let typed = words.get(request.index).cloned().unwrap_or_default();
    let layout = layout(&words);
    let state = State::read(&layout.state_file());
    let mut command = match state {
        Ok(state) => with_values(super::command(), layout, state),
        Err(_) => super::command(),
    };
    let directory = std::env::current_dir().ok();
    let found = complete(&mut command, words, request.index, directory.as_deref());
    let mut found = found.unwrap_or_default();
    // The folder itself is no candidate for a file.
    found.retain(|one| one.get_value() != ".");
    // Options are offered after the first dash only, because there are many.
    if typed.is_empty() && found.iter().any(|one| !is_option(one)) {
        found.retain(|one| !is_option(one));
    }
    print(&found.iter().map(line).collect::<String>())
}

fn is_option(candidate: &CompletionCandidate) -> bool {
    candidate.get_value().as_encoded_bytes().starts_with(b"-")
}

/// `101<tab>web`. A candidate with control characters is left out.
fn line(candidate: &CompletionCandidate) -> String {
    let value = candidate.get_value().to_string_lossy();
    if value.contains(char::is_control) {
        return String::new();
    }
    let help = candidate.get_help().map(ToString::to_string);
    match help.as_deref().and_then(|help| help.lines().next()) {
        Some(help) if !help.is_empty() => format!("{value}\t{help}\n"),
        _ => format!("{value}\n"),
    }
}

/// The files below the root directory in the command line.
fn layout(words: &[OsString]) -> Layout {
    let joined = |word: &OsString| Some(word.to_str()?.strip_prefix("--root=")?.into());
    let apart = words.iter().position(|word| word == OsStr::new("--root"));
    let apart = apart.and_then(|at| words.get(at + 1)).map(PathBuf::from);
    let root = words.iter().find_map(joined).or(apart);
    let root = root.unwrap_or_else(|| "/".into());
    Layout::new(std::path::absolute(&root).unwrap_or(root))
}

/// The commands that also accept VMs that are not managed.
const OF_ALL_VMS: [&str; 4] = ["doctor", "manage", "prepare", "report"];

/// The longest time that a Tab waits for /etc/pve.
const PATIENCE: Duration = Duration::from_secs(1);
/// The steps that `history --samples` offers; each whole number of minutes is valid.
const STEPS: [&str; 4] = ["1m", "15m", "1h", "1d"];

/// Words, each with a description.
type Words = Vec<(String, Option<String>)>;

/// The VMs and containers of the node of `state`, managed or not; none if /etc/pve hangs.
fn guest_candidates(layout: &Layout, state: &State) -> Words {
    let answers = probe::answers_within(layout, PATIENCE);
    let layout = layout.clone();
    let read = || super::block_on(pools::COMPLETION.run(move || VmList::read(&layout)));
    let Some(Ok(Ok(Ok(list)))) = answers.then(read) else {
        return Vec::new();
    };
    let here = list.valid_guests().filter(|(_, guest)| guest.node == state.node);
    here.map(|(vm, _)| {
        let name = state.vm(vm).map(|vm| vm.name.to_string());
        (vm.to_string(), name)
    })
    .collect()
}

/// Adds completion candidates to the arguments that take a VMID, a profile, a channel or a step.
fn with_values(command: clap::Command, layout: Layout, state: State) -> clap::Command {
    let vms = state.vms.iter();
    let vms: Words = vms.map(|vm| (vm.vmid.to_string(), Some(vm.name.to_string()))).collect();
    let named =
        |names: &[String]| -> Words { names.iter().map(|name| (name.clone(), None)).collect() };
    let profiles = named(&state.agent.profiles);
    let channels = named(&state.agent.channels);
    let steps = named(&STEPS.map(str::to_owned));
    let node = Arc::new((layout, state));
    command.mut_subcommands(|sub| {
        let name = sub.get_name().to_owned();
        sub.mut_args(|arg| match value_name(&arg) {
            Some("VMID" | "GUEST") if OF_ALL_VMS.contains(&name.as_str()) => {
                let node = Arc::clone(&node);
                offer(arg, move || guest_candidates(&node.0, &node.1))
            }
            Some("VMID" | "GUEST") => offer_all(arg, &vms),
            Some("PROFILE") => offer_all(arg, &profiles),
            Some("CHANNEL") => offer_all(arg, &channels),
            Some("SPAN") if arg.get_id() == "step" => offer_all(arg, &steps),
            _ => arg,
        })
    })
}

fn value_name(arg: &Arg) -> Option<&str> {
    arg.get_value_names()?.first().map(|name| name.as_str())
}

fn offer_all(arg: Arg, words: &Words) -> Arg {
    let words = words.clone();
    offer(arg, move || words.clone())
}

/// Adds the words that `list` returns as candidates for `arg`. The list is made only if they are requested.
fn offer(arg: Arg, list: impl Fn() -> Words + Send + Sync + 'static) -> Arg {
    arg.add(ArgValueCandidates::new(move || {
        let candidate = |(value, help): (String, Option<String>)| {
            CompletionCandidate::new(value).help(help.map(Into::into))
        };
        list().into_iter().map(candidate).collect()
    }))
}

#[cfg(test)]
mod tests {
    use nix::sys::stat::Mode;
    use nix::unistd::mkfifo;

    use super::*;
    use crate::cli::fixture::state;

    #[test]
    fn a_tab_does_not_wait_for_a_cluster_file_system_that_hangs() {
        let root = tempfile::tempdir().unwrap();
        let layout = Layout::new(root.path());
        std::fs::create_dir_all(layout.pve()).unwrap();
        for file in [layout.version(), layout.vmlist()] {
            mkfifo(&file, Mode::S_IRWXU).unwrap();
        }
        assert!(guest_candidates(&layout, &state()).is_empty());
        // Where no VMID of the node is requested, /etc/pve is not read at all.
        let mut command = with_values(crate::cli::command(), layout, state());
        for (line, word) in [
            (&["vm-autoscale", "explain", ""][..], "101"),
            (&["vm-autoscale", "history", "--step", ""][..], "15m"),
        ] {
            let words: Vec<OsString> = line.iter().map(OsString::from).collect();
            let found = complete(&mut command, words, line.len() - 1, None).unwrap();
            assert!(found.iter().any(|one| one.get_value() == word), "{line:?}");
        }
    }
}
