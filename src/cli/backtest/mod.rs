//! `vm-autoscale backtest`: simulates the agent on recorded histories.

mod trace_options;

use std::path::{Path, PathBuf};

use super::output::OutputFormat;
use super::selection::Selection;
use super::table::{terminal_width, wrapped};
use super::{CommandResult, Failure, block_on, print_stderr, progress, show};
use vm_autoscale_backtest::report::{BacktestReport, page, text};
use vm_autoscale_backtest::run;
use vm_autoscale_backtest::sources::{self, MethodOverrides, Sources, printable_name};
use vm_autoscale_cluster::{self as cluster, SharedSettings};
use vm_autoscale_config::{self as config, LoadError};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{CpuMethod, MemoryMethod, Settings, VmId};
use vm_autoscale_notify as notify;
use vm_autoscale_pve::Timeframe;

/// Show what the agent would have done, compared with today's sizes
///
/// Replays the recorded CPU and memory usage of guests through the agent's rules. It changes nothing, the agent need not run,
/// and the guests need not be managed. For recommended sizes, use `vm-autoscale report`.
///
/// The usage comes from the agent's samples and the statistics of Proxmox VE. The simulation assumes mode auto and a node with
/// enough free memory and CPU. It makes only the changes that the guest's options allow, and each takes as long as on a real
/// node. It also shows the effect of "shrink: always" and of prepare. If the agent would have changed nothing, the text has
/// only a summary; --html always has the tables.
///
/// A trace is a CSV file, or an export of Grafana, Prometheus, Zabbix, sar or the rrddata of Proxmox VE. If its columns,
/// its units or the size of the guest are not clear, the error names the option to give; each assumption has a note in
/// the report. A trace has at most 256 MiB, 16 million values and 1100 days. If the name of the file begins with the number of a VM, such as
/// 101-web.csv, the settings of that VM apply.
///
/// The agent's own format needs no option. Its first line has the step and the ceilings of the VM, which replace the maximum
/// of the configuration: "# step_s=60 max_cores=16 max_memory_mib=32768". The second line is
/// "time_s,cpu_cores,memory_mib", or "time_s,cpu_cores" for a trace without memory. Then each change of the need has a
/// line.
///
/// JSON: vms[] has trace, cpu [[seconds, cores], …], memory [[seconds, MiB], …] (empty if the history has no memory)
/// and summary; total is the sum of the summaries.
#[derive(Debug, clap::Args)]
#[command(group(Selection::required().args(["trace", "vm"])))]
#[command(group(clap::ArgGroup::new("recorded").multiple(true).args(["guests", "pool", "tag", "all", "vm"])))]
pub(super) struct Args {
    #[command(flatten)]
    selection: Selection,
    /// Use this configuration instead of the file of the node. This file overrides the settings of the cluster
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Read the usage from these files, one for each VM
    #[arg(long, value_name = "FILE", num_args = 1.., conflicts_with = "recorded")]
    trace: Vec<PathBuf>,
    /// The guests with these VMIDs, in this order
    #[arg(long, value_name = "VMID", num_args = 1.., conflicts_with_all = ["guests", "pool", "tag", "all"])]
    vm: Vec<VmId>,
    /// How much of the recorded usage to replay
    #[arg(long, value_enum, default_value = "day", conflicts_with = "trace")]
    timeframe: Timeframe,
    /// Use this profile for histories from files, instead of the profile of the VM or `default`
    #[arg(long, value_name = "PROFILE", conflicts_with = "recorded")]
    profile: Option<String>,
    /// Change CPU by this method instead of the configured one
    #[arg(long, value_enum, value_name = "METHOD")]
    cpu_method: Option<CpuMethod>,
    /// Change memory by this method instead of the configured one; dimm also unplugs DIMMs
    #[arg(long, value_enum, value_name = "METHOD")]
    memory_method: Option<MemoryMethod>,
    /// Also write an HTML page with plots to FILE
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
    #[command(flatten)]
    reading: trace_options::TraceOptions,
}

pub(super) fn run(args: &Args, layout: &Layout, format: OutputFormat) -> CommandResult {
    let fault = |file: &Path, e: std::io::Error| format!("{}: {e}", printable_name(file));
    if let Some(file) = &args.html {
        check_writable(file).map_err(|e| fault(file, e))?;
    }
    let settings = settings(args, layout)?;
    let mut sources = read_sources(args, layout, &settings)?;
    if sources.histories.iter().any(run::History::has_budget) {
        let note =
            "The simulation ignores `budget`: a real VM stops growing when its budget is used up.";
        sources.notes.push(note.to_owned());
    }
    let progress = progress::Progress::new(sources.histories.len(), "guest");
    let reports = run::run(&sources.histories, &settings, |done| progress.show(done));
    progress.end();
    let report = BacktestReport::from_vms(reports, sources.notes);
    let exit = show(format, &report, || {
        wrapped(&text::text(&report, terminal_width()), terminal_width().max(80))
    });
    if let Some(file) = &args.html {
        let page = page::page(&report, &origin(layout))?;
        std::fs::write(file, page).map_err(|e| fault(file, e))?;
    }
    Ok(exit)
}

/// `Made on node pve1 by vm-autoscale 0.1.0, 2026-12-01 04:20:11 +01:00`.
fn origin(layout: &Layout) -> String {
    let node = match vm_autoscale_pve::node_name(layout) {
        Ok(node) => format!(" on node {node}"),
        // The machine is not a node.
        Err(_) => String::new(),
    };
    let now = jiff::ZonedDateTime::now().strftime("%Y-%m-%d %H:%M %:z").to_string();
    format!("Made{node} by vm-autoscale {}, {now}", env!("CARGO_PKG_VERSION"))
}

/// Checks before a long run that `file` can be written. Changes nothing.
fn check_writable(file: &Path) -> Result<(), std::io::Error> {
    match std::fs::OpenOptions::new().append(true).open(file) {
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => {
            let folder = std::path::absolute(file)?;
            folder.parent().unwrap_or(&folder).metadata().map(drop)
        }
        other => other.map(drop),
    }
}

/// Reads the histories that the arguments name.
fn read_sources(args: &Args, layout: &Layout, settings: &Settings) -> Result<Sources, Failure> {
    let methods = MethodOverrides { cpu: args.cpu_method, memory: args.memory_method };
    if !args.trace.is_empty() {
        let options = (&args.reading).into();
        let profile = args.profile.as_deref();
        return Ok(sources::from_files(&args.trace, &options, profile, methods, settings)?);
    }
    let (guests, left_out) = selected_guests(args, layout)?;
    let progress = progress::Progress::new(guests.len(), "record");
    let read = block_on(sources::from_records(
        &guests,
        args.timeframe,
        methods,
        layout,
        settings,
        |done| progress.show(done),
    ));
    progress.end();
    let mut sources = read??;
    sources.notes.extend(left_out);
    Ok(sources)
}

/// The selected guests, and a sentence for each part of the selection that has none. Each node has the records of the
/// whole cluster, so the guests of other nodes count.
fn selected_guests(args: &Args, layout: &Layout) -> Result<(Vec<VmId>, Vec<String>), Failure> {
    if !args.vm.is_empty() {
        return Ok((args.vm.clone(), Vec::new()));
    }
    let mut selected = args.selection.resolve(layout)?;
    let elsewhere = std::mem::take(&mut selected.elsewhere);
    let guests: Vec<_> = selected.here.iter().chain(&elsewhere).map(|guest| guest.id).collect();
    let mut notes = selected.not_here();
    match (guests.is_empty(), notes.is_empty()) {
        (true, true) => return Err("this node has no guests".to_owned().into()),
        (true, false) => return Err(notes.join("; ").into()),
        (false, _) => {}
    }
    notes.extend(elsewhere.iter().map(|guest| {
        format!("{guest} is on node {}; only that node has the agent's samples of it.", guest.node)
    }));
    Ok((guests, notes))
}

/// The settings of `--config`, or of the node, or the defaults; combined with the settings of the cluster, as in the
/// daemon.
fn settings(args: &Args, layout: &Layout) -> Result<Settings, LoadError> {
    let file = args.config.clone().unwrap_or_else(|| layout.config_file());
    let own = match config::contents(&file) {
        Err(LoadError::Missing(_)) if args.config.is_none() => Vec::new(),
        own => own?,
    };
    let known = SharedSettings::read_current(layout);
    let active = cluster::active_settings_with::<notify::Settings>(layout, &own, &file, &known)?;
    // Without Proxmox VE there are no settings of a cluster.
    if let Some(hold) = active.hold
        && layout.pve().is_dir()
    {
        let why = hold.reason;
        print_stderr(format_args!("run without the cluster's settings: {why}"));
    }
    Ok(active.loaded.settings)
}
