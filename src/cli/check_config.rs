//! `check-config`: the faults of the configuration file, and the active settings with the place of each.

mod restrict;
mod text;

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use serde::Serialize;

use super::output::OutputFormat;
use super::status::read_state;
use super::{CommandResult, Exit, block_on, ended, etc_pve, print_stderr};
use crate::diagnose::{
    TaggedGuest, exceeded_maximums, guest_ranges, missing_secrets, unused_vmids,
};
use text::{
    print_faults, print_findings, print_heading, print_summary, print_table, print_windows,
};
use vm_autoscale_cluster::{self as cluster, Mounted, text_digest};
use vm_autoscale_config::{
    self as config, Effective, EffectiveWindow, Fault, LoadError, NoProfile, ValidConfig,
};
use vm_autoscale_host::clock;
use vm_autoscale_host::file::read_text;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{ScalingRange, Viewer, VmId};
use vm_autoscale_notify as notify;

/// Check the configuration file and show the active settings.
///
/// Shows every fault with its line and what to write instead. The exit code is 0 for a valid file, 1 for a file with
/// faults, and 3 for a file that can be used but has warnings. If the cluster has settings in
/// /etc/pve/vm-autoscale/config.yaml, they are checked too; the node's own file overrides them.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct CheckConfig {
    /// Show the settings of this VM and where each one is set.
    #[arg(long, value_name = "VMID")]
    pub vm: Option<VmId>,
    /// With --vm: show the settings that the VM would have with this profile.
    #[arg(long, value_name = "PROFILE", requires = "vm")]
    pub profile: Option<String>,
    /// With --vm: show the settings at this time instead of now, such as 2026-11-24T08:00 by the node's clock.
    #[arg(long, value_name = "TIME", requires = "vm")]
    pub at: Option<jiff::civil::DateTime>,
    /// Print only faults, and no warnings. `systemctl reload` checks the file in this way.
    #[arg(long, short, conflicts_with_all = ["vm", "profile", "at"])]
    pub quiet: bool,
    /// Check FILE as the settings of the cluster, together with the node's own file; `-` reads standard input.
    #[arg(long, requires = "file")]
    pub cluster: bool,
    /// The file to check; without this argument, the file in use.
    #[arg(value_name = "FILE")]
    pub file: Option<PathBuf>,
    /// Print only what this user may see. For the API.
    #[arg(long, hide = true)]
    pub viewer: Option<Viewer>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, schemars::JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum CheckResult {
    /// No fault and no warning.
    Valid,
    /// The file can be used, but a setting is probably not intended.
    Warnings,
    /// The file cannot be used.
    Faulty,
}

/// The output for programs.
#[derive(Debug, Serialize, schemars::JsonSchema)]
#[schemars(rename = "Report")]
pub(super) struct ConfigReport<'a> {
    file: &'a Path,
    result: CheckResult,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    faults: Vec<Fault>,
    warnings: Vec<Fault>,
    /// The values of the cluster's file that the node's own file overrides.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    overridden: Vec<Fault>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    effective: Vec<Effective>,
    /// The windows of one VM.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    windows: Vec<EffectiveWindow>,
    /// The requested and the reachable ranges of one guest of this node.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    ranges: Vec<ScalingRange>,
    /// The settings of the cluster that were checked together with the file.
    #[serde(skip_serializing_if = "Option::is_none")]
    cluster: Option<ClusterFile<'a>>,
}

/// The settings of the cluster.
#[derive(Debug, Serialize, schemars::JsonSchema)]
struct ClusterFile<'a> {
    file: &'a Path,
    /// The text; null for a user of the API other than root@pam, because it can contain passwords.
    text: Option<&'a str>,
    /// The digest that a request to the API must contain to replace the text.
    digest: String,
}

impl<'a> ClusterFile<'a> {
    fn new((file, text): (&'a Path, &'a str)) -> Self {
        let digest = text_digest(text);
        Self { file, text: Some(text), digest }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum CheckError {
    #[error("{0}; the file has: {1}")]
    NoProfile(NoProfile, String),
    /// Standard output cannot be written to.
    #[error(transparent)]
    Print(#[from] io::Error),
}

/// The findings that need the node, and not only the file.
#[derive(Default)]
struct OnNode {
    warnings: Vec<Fault>,
    /// The guest that `--vm` names.
    guest: TaggedGuest,
}

/// The file name that means standard input.
const STDIN: &str = "-";

/// Runs the command: checks the file, and compares its maximums with the present needs of this node's VMs.
pub(super) fn command(args: &CheckConfig, layout: &Layout, format: OutputFormat) -> CommandResult {
    let mut args = args.clone();
    let answers = etc_pve::check_and_watch(layout);

    // With `--cluster`, the given file takes the place of the cluster's file, not of the node's.
    let mut name = layout.pve().join(cluster::CONFIG);
    let shared = match args.file.take_if(|_| args.cluster) {
        Some(file) if file == Path::new(STDIN) => Some(read_text(Path::new("/dev/stdin"))?),
        Some(file) => {
            let text = read_text(&file)?;
            name = file;
            Some(text)
        }
        None => settings_of_cluster(layout, &answers),
    };
    let shared = shared.as_deref().map(|text| (name.as_path(), text));

    let in_use = layout.config_file();
    let out = &mut anstream::stdout().lock();
    let on_node = |loaded: &ValidConfig<_>| match answers {
        Ok(()) => {
            // On standard error, so that programs can parse standard output.
            for note in unused_vmids(layout, &loaded.settings) {
                print_stderr(format_args!("warning: {note}"));
            }
            let state = read_state(layout).ok();
            let exceeded =
                block_on(exceeded_maximums(layout, loaded, state.clone())).unwrap_or_default();
            let guest = args.vm.and_then(|vm| {
                let mut guest = TaggedGuest::read(layout, &loaded.settings, vm)?;
                if args.profile.is_none()
                    && args.viewer.as_ref().is_none_or(|viewer| viewer.sees_guest(vm))
                {
                    guest.ranges =
                        block_on(guest_ranges(layout, &loaded.settings, state.as_ref(), vm))
                            .unwrap_or_default();
                }
                Some(guest)
            });
            OnNode {
                warnings: [missing_secrets(loaded), exceeded].concat(),
                guest: guest.unwrap_or_default(),
            }
        }
        Err(_) => OnNode::default(),
    };

    let result = match check(&args, &in_use, shared, &on_node, format, out) {
        Err(CheckError::Print(e)) => return Ok(ended(Err(e))),
        result => result?,
    };
    Ok(match result {
        CheckResult::Faulty => Exit::Failed,
        CheckResult::Warnings => Exit::Attention,
        CheckResult::Valid => Exit::Done,
    })
}

/// The active settings of the cluster. If they cannot be read, the check continues without them and reports this.
fn settings_of_cluster(layout: &Layout, answers: &Result<(), String>) -> Option<String> {
    let files = Mounted::new(layout.clone());
    let settings =
        answers.clone().and_then(|()| cluster::read_settings(&files).map_err(|e| e.to_string()));
    settings.unwrap_or_else(|why| {
        print_stderr(format_args!("checked without the cluster's settings: {why}"));
        None
    })
}

/// Checks `args.file`, or else `in_use`, together with the cluster's settings (name and text of their file), and prints
/// the result to `out`, with colours. The caller passes a stream that removes the colours where they are not supported.
pub fn run(
    args: &CheckConfig,
    in_use: &Path,
    cluster: Option<(&Path, &str)>,
    format: OutputFormat,
    out: &mut dyn Write,
) -> Result<CheckResult, CheckError> {
    check(args, in_use, cluster, &|_| OnNode::default(), format, out)
}

/// As [`run`], with the findings of `on_node` for settings that can be used.
fn check(
    args: &CheckConfig,
    in_use: &Path,
    cluster: Option<(&Path, &str)>,
    on_node: &dyn Fn(&ValidConfig<notify::Settings>) -> OnNode,
    format: OutputFormat,
    out: &mut dyn Write,
) -> Result<CheckResult, CheckError> {
    let file = args.file.as_deref().unwrap_or(in_use);
    let contents = || match config::contents(file) {
        // A node without a file of its own has the settings of the cluster.
        Err(LoadError::Missing(_)) if args.cluster => Ok(Vec::new()),
        own => own,
    };
    let load = |cluster| contents().and_then(|own| config::read_over(&own, file, cluster));
    match load(cluster) {
        Ok(_) if args.quiet => Ok(CheckResult::Valid),
        // After a reload, the daemon uses the last valid file of the cluster.
        Err(LoadError::Cluster(_)) if args.quiet && !args.cluster && load(None).is_ok() => {
            Ok(CheckResult::Valid)
        }
        Ok(mut loaded) => {
            let OnNode { warnings, mut guest } = on_node(&loaded);
            loaded.warnings.extend(warnings);
            guest.profile = args.profile.clone().or(guest.profile);
            usable(args, file, cluster, &loaded, &guest, format, out)
        }
        Err(error) => {
            // For a file of an old tool, the text output recommends the import instead of listing the faults.
            let old = config::contents(file).ok();
            let old = old.and_then(|bytes| config::OldTool::from_bytes(&bytes));
            let of_old_tool = old.map(|tool| {
                let file = file.display();
                format!(
                    "{file} is a file of {tool}, which has other keys; convert the file: \
                     vm-autoscale import-config {file}"
                )
            });
            let unreadable = || error.faults().is_empty().then(|| error.to_string());
            let mut report = ConfigReport {
                file,
                result: CheckResult::Faulty,
                error: of_old_tool.clone().or_else(unreadable),
                faults: error.faults().to_vec(),
                warnings: Vec::new(),
                overridden: Vec::new(),
                effective: Vec::new(),
                windows: Vec::new(),
                ranges: Vec::new(),
                cluster: cluster.map(ClusterFile::new),
            };
            if let Some(viewer) = &args.viewer {
                restrict::restrict(&mut report, None, viewer);
            }
            format.print(out, &report, |out| match &of_old_tool {
                Some(why) => writeln!(out, "{why}"),
                None => print_faults(out, &error),
            })?;
            Ok(CheckResult::Faulty)
        }
    }
}

fn usable(
    args: &CheckConfig,
    file: &Path,
    cluster: Option<(&Path, &str)>,
    loaded: &ValidConfig<notify::Settings>,
    guest: &TaggedGuest,
    format: OutputFormat,
    out: &mut dyn Write,
) -> Result<CheckResult, CheckError> {
    // The schedule makes the settings of a VM depend on the time.
    let zone = &loaded.settings.zone;
    let asked = args.at.and_then(|time| zone.moment(time));
    let at = asked.unwrap_or_else(clock::now);
    let (effective, windows) = match args.vm {
        None => (loaded.provenance.node().to_vec(), Vec::new()),
        Some(id) => {
            let vm = loaded.provenance.vm(id, guest.profile.as_deref(), at);
            let vm = vm.map_err(|error| CheckError::NoProfile(error, profiles(loaded)))?;
            (vm.settings, vm.windows)
        }
    };
    // One report is the source of both the text and the JSON output.
    let result =
        if loaded.warnings.is_empty() { CheckResult::Valid } else { CheckResult::Warnings };
    let mut report = ConfigReport {
        file,
        result,
        error: None,
        faults: Vec::new(),
        warnings: loaded.warnings.clone(),
        overridden: loaded.overridden.clone(),
        effective,
        windows,
        ranges: guest.ranges.clone(),
        cluster: cluster.map(ClusterFile::new),
    };
    if let Some(viewer) = &args.viewer {
        restrict::restrict(&mut report, Some(&loaded.settings), viewer);
    }
    format.print(out, &report, |out| {
        print_findings(out, &loaded.source, &loaded.warnings, "warning")?;
        print_summary(out, &report, loaded)?;
        print_heading(out, args, loaded, guest)?;
        print_table(out, &report.effective)?;
        print_windows(out, &report.windows, zone, at)
    })?;
    Ok(result)
}

fn profiles(loaded: &ValidConfig<notify::Settings>) -> String {
    let names: Vec<_> = loaded.settings.profiles.keys().cloned().collect();
    names.join(", ")
}
