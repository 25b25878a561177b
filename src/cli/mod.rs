//! The command line: one file for each command; printing and exit codes.
//!
//! A command shows data of other crates or sends a command to the daemon. It decides nothing.

mod agent;
mod apply;
mod backtest;
pub mod check_config;
pub mod completions;
mod doctor;
mod each_guest;
mod etc_pve;
mod explain;
mod help;
mod hint;
mod history;
mod import_config;
mod ledger;
mod limits;
mod make_room;
mod manage;
mod metrics;
mod notify_test;
mod other_nodes;
pub mod output;
mod pause;
mod prepare;
mod printing;
mod progress;
mod release;
mod report;
mod rights;
mod rightsize;
mod run;
mod samples;
pub mod schema;
mod selection;
mod self_test;
mod status;
mod status_agent;
mod status_cluster;
mod table;
mod times;
mod top;
mod usage;
mod web;
mod words;

#[cfg(test)]
mod fixture;

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};

use vm_autoscale_cluster as cluster;
use vm_autoscale_config::LoadError;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{Settings, VmId};
use vm_autoscale_notify as notify;

use output::OutputFormat;
use printing::{ended, fail, print, print_stderr, print_wrapped, show, write};
pub use table::{for_terminal, wrapped};

/// The exit code of a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    /// Done: 0.
    Done,
    /// Failed, with the reason on standard error: 1.
    Failed,
    /// Done, and something needs attention: 3. (clap reports usage errors with 2.)
    Attention,
    /// The daemon's configuration cannot be used: 78, `EX_CONFIG`. systemd does not restart the daemon then.
    BadConfig,
}

impl Exit {
    /// `Attention` instead of `Done` if something `needs_attention`.
    pub fn or_attention(self, needs_attention: bool) -> Self {
        match self {
            Self::Done if needs_attention => Self::Attention,
            exit => exit,
        }
    }
}

/// The result of a command. The operator `?` ends the command with the message of the error.
type CommandResult = Result<Exit, Failure>;

/// The reason why a command ended early: the message for standard error, and the exit code.
#[derive(Debug)]
struct Failure {
    message: String,
    exit: Exit,
}

impl Failure {
    /// The command did not fail, but an admin must act.
    fn attention(message: impl Into<String>) -> Self {
        Self { message: message.into(), exit: Exit::Attention }
    }
}

impl<E: std::fmt::Display> From<E> for Failure {
    fn from(error: E) -> Self {
        Self { message: format!("{error:#}"), exit: Exit::Failed }
    }
}

impl From<CommandResult> for Exit {
    fn from(result: CommandResult) -> Self {
        result.unwrap_or_else(|failure| {
            print_stderr(failure.message);
            failure.exit
        })
    }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        match exit {
            Exit::Done => Self::from(0),
            Exit::Failed => Self::from(1),
            Exit::Attention => Self::from(3),
            Exit::BadConfig => Self::from(78),
        }
    }
}

/// Scales the CPU and memory of running Proxmox VE guests to what they need.
#[derive(Debug, Parser)]
#[command(name = "vm-autoscale", version, max_term_width = 100, propagate_version = true)]
struct Cli {
    /// Use DIR as the root of every system path: for a simulated node or a rescue system
    #[arg(
        long,
        global = true,
        help_heading = "Options of all commands",
        value_name = "DIR",
        default_value = "/",
        hide_default_value = true
    )]
    root: PathBuf,
    /// The format of commands that print data
    #[arg(
        long,
        global = true,
        help_heading = "Options of all commands",
        value_name = "FORMAT",
        value_enum,
        default_value_t,
        hide_default_value = true
    )]
    output_format: OutputFormat,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run the agent, which scales the VMs of this node (used by the service)
    Run(run::Args),
    Report(report::Args),
    /// Show what each managed guest needs, has and gets next
    Status(status::Args),
    /// Show each managed guest live on a full screen
    ///
    /// Sparklines show the need. Without a terminal, the command prints `status`.
    Top,
    /// Show how much CPU and memory a guest has, and why
    Explain(explain::Args),
    /// Apply a recommendation to a guest whose mode is not auto
    Apply(apply::Args),
    /// Show past changes and problems
    History(history::Args),
    /// Show how a guest's need develops over months
    Trends(samples::TrendsArgs),
    /// Show each guest's monthly usage and cost, for billing
    ///
    /// For one VMID, the command shows each day.
    Ledger(ledger::Args),
    /// Print the metrics for Prometheus
    Metrics,
    Backtest(Box<backtest::Args>),
    /// Check the node and its guests for problems
    Doctor(doctor::Args),
    /// Let the agent scale guests, and set their limits
    ///
    /// The command adds a tag to each guest. The limits override the configuration file until `release`. A limit that
    /// you do not name keeps its value.
    Manage(manage::Args),
    Prepare(prepare::Args),
    Rightsize(rightsize::Args),
    /// Stop managing guests, and restore their configured sizes
    Release(release::Args),
    /// Free memory for a guest that is about to start
    ///
    /// The agent reclaims unused memory from the managed VMs by ballooning, and keeps it free for five minutes.
    MakeRoom(make_room::Args),
    /// Give a guest a temporary minimum size, within its limits
    Hint(hint::Args),
    /// Show or set the limits that a guest's users may choose
    ///
    /// The guest's profile must allow them. A limit that you do not name keeps its value. Admins set limits with `manage`.
    Limits(limits::Args),
    /// Pause scaling; reclaimed memory is still returned if needed
    ///
    /// The agent first takes back the memory above their configured sizes that guests do not use.
    /// The pause lasts until `resume`. A guest that is about to run out of memory still gets back what the agent has
    /// reclaimed from it. `release` also works during a pause.
    Pause(pause::Args),
    /// Resume scaling after a pause
    Resume(pause::ResumeArgs),
    /// Serve the web page and the API on the network (used by the service vm-autoscale-web)
    Web(web::Args),
    CheckConfig(check_config::CheckConfig),
    ImportConfig(import_config::Args),
    /// Send a test message through each notification channel
    NotifyTest(notify_test::Args),
    /// Print the completions for a shell
    Completions(completions::Args),
    /// Print the candidates for a shell's completion script
    #[command(name = "__complete", hide = true)]
    Complete(completions::Request),
    /// Run the command that another node sends on standard input
    #[command(name = vm_autoscale_pve::ssh::RELAYED, hide = true)]
    Relayed,
}

impl Command {
    /// Whether the command itself reads /etc/pve and fails without it. `check-config` works without /etc/pve; the
    /// daemon has time limits of its own.
    fn reads_etc_pve(&self) -> bool {
        match self {
            Self::Status(args) => args.cluster,
            Self::Prepare(args) => !args.writes() || args.offline,
            Self::Release(args) => args.offline || args.single().is_none(),
            Self::Pause(args) => args.offline,
            Self::Resume(args) => args.offline,
            Self::Ledger(_)
            | Self::Report(_)
            | Self::Rightsize(_)
            | Self::Doctor(_)
            | Self::Backtest(_)
            | Self::NotifyTest(_)
            | Self::ImportConfig(_) => true,
            Self::Run(_)
            | Self::Top
            | Self::Explain(_)
            | Self::Apply(_)
            | Self::History(_)
            | Self::Trends(_)
            | Self::Metrics
            | Self::Manage(_)
            | Self::MakeRoom(_)
            | Self::Hint(_)
            | Self::Limits(_)
            | Self::Web(_)
            | Self::CheckConfig(_)
            | Self::Completions(_)
            | Self::Complete(_)
            | Self::Relayed => false,
        }
    }

    /// The switch `offline` of a command that does the work itself if no daemon runs.
    fn offline_switch(&mut self) -> Option<&mut bool> {
        match self {
            Self::Pause(args) => Some(&mut args.offline),
            Self::Resume(args) => Some(&mut args.offline),
            Self::Prepare(args) if args.writes() => Some(&mut args.offline),
            Self::Rightsize(args) => Some(&mut args.offline),
            Self::Release(args) if !args.selection.all && !args.cancel => Some(&mut args.offline),
            _ => None,
        }
    }

    /// The message about arguments whose values contradict each other.
    fn contradiction(&self) -> Option<String> {
        match self {
            Self::Manage(args) => args.contradiction(),
            Self::Limits(args) => args.contradiction(),
            _ => None,
        }
    }

    /// The VM that must exist. A VM that was deleted still has its history and its ledger.
    fn needs_vm(&self) -> Option<VmId> {
        match self {
            Self::Explain(args) => Some(args.vm),
            Self::Manage(args) => args.selection.single(),
            Self::Prepare(args) => args.selection.single(),
            Self::Rightsize(args) => args.selection.single(),
            Self::Hint(args) => Some(args.vm),
            Self::Limits(args) => Some(args.vm),
            Self::Apply(args) => args.vm,
            Self::Doctor(args) => args.vm,
            Self::Release(args) => args.single(),
            Self::CheckConfig(args) => args.vm,
            _ => None,
        }
    }
}

/// The definition of the command line, for the manual page.
pub fn command() -> clap::Command {
    help::arranged(other_nodes::with_cluster_options(Cli::command()))
}

/// Runs the command line `args`, whose first element is the name of the program.
pub fn main(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    crate::self_test::guest::run_if_init();
    let matches = command().try_get_matches_from(args);
    let (mut cli, matches) = match matches.and_then(|it| Ok((Cli::from_arg_matches(&it)?, it))) {
        Ok(parsed) => parsed,
        Err(error) => return usage::print_clap_error(&error),
    };
    // Some programs are started in the directory /, where a relative path would name another file.
    let layout = match std::path::absolute(&cli.root) {
        Ok(root) => Layout::new(root),
        Err(e) => return fail(format_args!("--root {:?}: {e}", cli.root)).into(),
    };

    if let Some(offline) = cli.command.offline_switch() {
        *offline = *offline || agent::is_absent(&layout);
    }

    // Check the preconditions that several commands share.
    if let Some(why) = cli.command.contradiction() {
        return fail(why).into();
    }
    if cli.command.reads_etc_pve()
        && let Err(why) = etc_pve::check_and_watch(&layout)
    {
        return fail(why).into();
    }
    if let Some(result) = other_nodes::pass_on(&matches, &layout, cli.output_format) {
        return Exit::from(result).into();
    }
    let unknown = |vm| etc_pve::no_such_vm(&layout, vm);
    if let Some(why) = cli.command.needs_vm().and_then(unknown) {
        return fail(why).into();
    }

    let needs_root =
        !matches!(cli.command, Command::Web(_) | Command::Completions(_) | Command::Complete(_));
    let exit = match cli.command {
        Command::Run(args) => run::run(args, layout.clone(), cli.output_format),
        Command::Status(args) => status::run(&args, &layout, cli.output_format).into(),
        Command::Report(args) => report::run(&args, &layout, cli.output_format).into(),
        Command::Top => top::run(&layout, cli.output_format).into(),
        Command::Explain(args) => explain::run(&args, &layout, cli.output_format).into(),
        Command::Apply(args) => apply::run(&args, &layout, cli.output_format).into(),
        Command::History(args) => history::run(&args, &layout, cli.output_format).into(),
        Command::Ledger(args) => ledger::run(&args, &layout, cli.output_format).into(),
        Command::Metrics => metrics::run(&layout).into(),
        Command::Trends(args) => samples::trends(&args, &layout, cli.output_format).into(),
        Command::Backtest(args) => backtest::run(&args, &layout, cli.output_format).into(),
        Command::Doctor(args) => doctor::run(&args, &layout, cli.output_format).into(),
        Command::Manage(args) => manage::run(&args, &layout, cli.output_format).into(),
        Command::Prepare(args) => prepare::run(&args, &layout, cli.output_format).into(),
        Command::Rightsize(args) => rightsize::run(&args, &layout, cli.output_format).into(),
        Command::Release(args) => release::run(&args, &layout, cli.output_format).into(),
        Command::MakeRoom(args) => make_room::run(&args, &layout, cli.output_format).into(),
        Command::Hint(args) => hint::run(&args, &layout, cli.output_format).into(),
        Command::Limits(args) => limits::run(&args, &layout, cli.output_format).into(),
        Command::Pause(args) => pause::pause(&args, &layout, cli.output_format).into(),
        Command::Resume(args) => pause::resume(&args, &layout, cli.output_format).into(),
        Command::Web(args) => web::run(args, &layout).into(),
        Command::CheckConfig(args) => {
            check_config::command(&args, &layout, cli.output_format).into()
        }
        Command::ImportConfig(args) => {
            import_config::run(&args, &layout, cli.output_format).map_err(Failure::from).into()
        }
        Command::NotifyTest(args) => notify_test::run(&args, &layout, cli.output_format).into(),
        Command::Completions(args) => completions::run(&args),
        Command::Complete(request) => completions::answer(request),
        Command::Relayed => return other_nodes::serve(&layout),
    };
    if exit == Exit::Failed
        && needs_root
        && let Some(remedy) = rights::remedy(&layout)
    {
        print_stderr(remedy);
    }
    exit.into()
}

/// Runs `work` on a runtime of its own and waits for the result.
fn block_on<T>(work: impl Future<Output = T>) -> Result<T, String> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|e| format!("cannot start: {e}"))?;
    let result = runtime.block_on(work);
    runtime.block_on(vm_autoscale_pve::qmp::collect_late_answers());
    // A thread that hangs in /etc/pve cannot be ended: do not wait for it.
    runtime.shutdown_background();
    Ok(result)
}

/// The active settings, read from the files now, without the notification channels.
fn read_active_settings(layout: &Layout) -> Result<Settings, LoadError> {
    let loaded = cluster::read_active_settings::<notify::Settings>(layout)?;
    Ok(loaded.settings)
}

#[allow(
    clippy::disallowed_methods,
    reason = "a command has nothing else to do; no runtime is blocked"
)]
fn sleep(span: Duration) {
    std::thread::sleep(span);
}
