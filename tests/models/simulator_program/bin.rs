//! `pve-sim`: a simulated Proxmox VE node under a root directory, for tests and the demo. It is not part of the
//! product.
//!
//! If it is started through a link named `qm`, `pct` or `pvesh`, it is that command. `pve-sim node --root DIR` runs the
//! node, `pve-sim demo` shows the benefit of the agent, and `pve-sim play` opens a shell on a node with the agent.

#[path = "../../demo/mod.rs"]
mod demo;
mod event_sender;
mod recorder;
mod shrinks;

use std::env;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use nix::sys::prctl::set_pdeathsig;
use nix::sys::signal::Signal;
use pve_sim::{commands, node, tools};

/// The exit code of OpenSSH if it cannot run the command.
const SSH_FAILED: u8 = 255;

/// A simulated Proxmox VE node.
#[derive(Debug, Parser)]
#[command(name = "pve-sim")]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Runs a node under a root directory until a signal ends it.
    Node {
        /// The root directory; created if it does not exist.
        #[arg(long)]
        root: PathBuf,
        /// The description of the node; by default DIR/var/lib/pve-sim/scenario.yaml.
        #[arg(long)]
        scenario: Option<PathBuf>,
        /// End when standard input ends, which happens when the parent process ends.
        #[arg(long)]
        with_parent: bool,
    },
    /// Shows in about a minute how a VM under load grows and comes back, and how a cluster survives the loss of a node.
    Demo {
        /// Print each picture once, as without a terminal.
        #[arg(long)]
        plain: bool,
    },
    /// Opens a shell on a simulated node with the agent. The command `load` changes the loads.
    Play {
        /// The number of nodes. Several are a cluster, in which `ssh` goes to another node and `power` lets one fail.
        #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=9))]
        nodes: u32,
        /// Also serves the web page on 127.0.0.1, and prints a secret link that logs in.
        #[arg(long)]
        page: bool,
    },
    /// Sends one event after the other to a webhook until a test kills the process.
    SendEvents {
        /// The directory in which the agent keeps unsent events.
        #[arg(long)]
        spool: PathBuf,
        /// The webhook.
        #[arg(long)]
        url: String,
        /// The VMID of the first event; each event has the next one.
        #[arg(long)]
        first: u32,
        /// The number of events.
        #[arg(long)]
        events: u32,
    },
    /// Shrinks containers at random with the agent's own code for changes, for a test.
    Shrinks {
        /// The root of the node.
        #[arg(long)]
        root: PathBuf,
        /// The first and the last container, such as 200-224.
        #[arg(long, value_parser = range)]
        containers: std::ops::RangeInclusive<u32>,
        /// The number of shrinks of each container.
        #[arg(long)]
        times: u32,
        /// The seed of the random sizes.
        #[arg(long)]
        seed: u64,
    },
    /// Writes samples minute by minute until a test kills the process.
    Record {
        /// The database.
        #[arg(long)]
        database: PathBuf,
        /// The first minute, in minutes since 1970.
        #[arg(long)]
        minute: i64,
    },
}

/// Parses a range such as `200-224`.
fn range(text: &str) -> Result<std::ops::RangeInclusive<u32>, String> {
    let (first, last) = text.split_once('-').ok_or("expected FIRST-LAST")?;
    let number = |text: &str| text.parse::<u32>().map_err(|e| e.to_string());
    Ok(number(first)?..=number(last)?)
}

fn main() -> ExitCode {
    let called_as = PathBuf::from(env::args_os().next().unwrap_or_default());
    let name = called_as.file_name().and_then(OsStr::to_str);
    let needs_power = ["qm", "pct", "pvesh", "vm-autoscale", "load", "systemctl"];
    if name.is_some_and(|name| needs_power.contains(&name))
        && let Err(error) = demo::check_power(&root_of(&called_as))
    {
        return ended(Err(error));
    }
    match name {
        Some("qm") => as_command("qm", &called_as, tools::qm_main),
        Some("pct") => as_command("pct", &called_as, tools::pct_main),
        Some("pvesh") => as_command("pvesh", &called_as, tools::pvesh_main),
        Some("perl") => as_command("perl", &called_as, tools::perl_main),
        // The agent starts its own program as /proc/self/exe.
        Some("vm-autoscale" | "exe") => as_agent(&called_as),
        Some("load") => ended(in_shell(&called_as, demo::load)),
        Some("systemctl") => ended(in_shell(&called_as, demo::reload)),
        Some("power") => ended(in_shell(&called_as, demo::power)),
        Some("ssh") => {
            let _ = ended(in_shell(&called_as, demo::ssh));
            ExitCode::from(SSH_FAILED)
        }
        _ => as_node(),
    }
}

/// Runs the agent on a simulated node, or one of its commands. The process ends with its parent.
fn as_agent(called_as: &Path) -> ExitCode {
    if let Err(error) = set_pdeathsig(Signal::SIGTERM) {
        eprintln!("pve-sim: the agent would outlive the node: {error}");
        return ExitCode::FAILURE;
    }
    let args = demo::with_root(&root_of(called_as), env::args_os());
    vm_autoscale::cli::main(args)
}

/// Runs a command that only the shell of `play` has.
fn in_shell(
    called_as: &Path,
    command: fn(&Path, &[String]) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let words = env::args_os().skip(1).map(|word| word.display().to_string());
    command(&root_of(called_as), &Vec::from_iter(words))
}

/// Runs a command of the node.
fn as_command(
    name: &str,
    called_as: &Path,
    command: fn(PathBuf, Vec<String>) -> ExitCode,
) -> ExitCode {
    let root = root_of(called_as);
    let words: Vec<String> =
        env::args_os().skip(1).map(|word| word.to_string_lossy().into_owned()).collect();
    commands::remember(&root, name, &words);
    command(root, words)
}

/// Runs the node, or a command for tests and the demo.
fn as_node() -> ExitCode {
    let result = match Arguments::parse().command {
        Command::Node { root, scenario, with_parent } => {
            node::run(&root, scenario.as_deref(), with_parent)
        }
        Command::Demo { plain } => demo::run(plain),
        Command::Play { nodes, page } => demo::play(nodes, page),
        Command::SendEvents { spool, url, first, events } => {
            event_sender::run(&spool, &url, first..first + events)
        }
        Command::Shrinks { root, containers, times, seed } => {
            shrinks::run(&root, &containers.collect::<Vec<_>>(), times, seed)
        }
        Command::Record { database, minute } => recorder::run(&database, minute),
    };
    ended(result)
}

/// Prints the error, if there is one, and returns the exit code.
fn ended(result: anyhow::Result<()>) -> ExitCode {
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("pve-sim: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// The root directory of the node to which a command belongs: `qm` is `ROOT/usr/sbin/qm`. If the shell found the
/// command through PATH, its name does not contain the path; then the environment variable `PVE_SIM_ROOT` counts.
fn root_of(called_as: &Path) -> PathBuf {
    match called_as.ancestors().nth(3) {
        Some(root) if root != Path::new("") => root.to_owned(),
        _ => env::var_os("PVE_SIM_ROOT").map_or_else(|| PathBuf::from("/"), PathBuf::from),
    }
}
