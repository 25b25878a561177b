//! `vm-autoscale import-config OLD`: converts the configuration of an old tool, with a report for each line.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use serde::Serialize;

use super::output::OutputFormat;
use super::{Exit, for_terminal};
use vm_autoscale_config::{self as config, LoadError};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_host::{WriteOptions, write_atomic};
use vm_autoscale_import::{Import, Line, LineResult, Options, counts, import};
use vm_autoscale_model::{GuestKind, NodeName, VmId};
use vm_autoscale_pve::vmlist::{Guest, VmList};

/// Convert a configuration of proxmox-vm-autoscale or proxmox-lxc-autoscale
///
/// Prints the new file, or writes it with --output. A report on standard error has a line for each setting of the old
/// file: carried over, new meaning, not needed, not available, or left out because of a fault. Exits with 3 if a
/// setting was left out.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The old file, usually /usr/local/bin/vm_autoscale/config.yaml or /etc/lxc_autoscale/lxc_autoscale.yaml
    #[arg(value_name = "OLD")]
    old: PathBuf,
    /// Write the new file here instead of printing it
    #[arg(long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Write tokens and passwords to files in DIR, readable by root only; without this option, to the folder of FILE
    #[arg(long, value_name = "DIR")]
    secrets: Option<PathBuf>,
    /// The name of this node in the old file; repeat the option for the other nodes of the cluster
    #[arg(long = "host", value_name = "NAME")]
    hosts: Vec<String>,
    /// Replace files that exist
    #[arg(long)]
    force: bool,
}

impl Args {
    /// Whether files with secrets are written. Printing the new file writes none.
    fn writes_secrets(&self) -> bool {
        self.output.is_some() || self.secrets.is_some()
    }
}

/// The report, which is printed as text, JSON or YAML.
#[derive(Debug, Serialize, schemars::JsonSchema)]
#[schemars(rename = "Report")]
pub(super) struct ImportReport<'a> {
    old: &'a Path,
    output: Option<&'a Path>,
    secrets: Vec<&'a Path>,
    secrets_written: bool,
    lines: &'a [Line],
}

/// Converts the old file, writes or prints the new one, and prints the report.
pub(super) fn run(args: &Args, layout: &Layout, format: OutputFormat) -> anyhow::Result<Exit> {
    let import = convert(args, layout)?;
    write_files(args, &import)?;
    print_report(args, &import, format)?;
    let left_out = import.lines.iter().any(|line| line.result == LineResult::LeftOut);
    Ok(Exit::Done.or_attention(left_out))
}

fn convert(args: &Args, layout: &Layout) -> anyhow::Result<Import> {
    let beside = args.output.as_deref().and_then(Path::parent);
    let directory = match (&args.secrets, beside) {
        (Some(directory), _) => directory.clone(),
        (None, Some(beside)) => Path::new(".").join(beside),
        (None, None) => layout.config_dir(),
    };
    let node = vm_autoscale_pve::node_name(layout).ok();
    let options = Options {
        hosts: args.hosts.clone(),
        containers: node.as_ref().and_then(|node| containers(layout, node)),
        node: node.map(|node| node.to_string()),
        secrets: std::path::absolute(directory)?,
    };
    let bytes = config::contents(&args.old).map_err(|error| match error {
        // The usual message tells the user to create the file, which is wrong advice for the old file.
        LoadError::Missing(file) => anyhow::anyhow!("{}: no such file", file.display()),
        other => other.into(),
    })?;
    Ok(import(&bytes, &args.old, &options)?)
}

/// The containers on `node`; `None` if the list of guests cannot be read, as on a machine without Proxmox VE.
fn containers(layout: &Layout, node: &NodeName) -> Option<Vec<VmId>> {
    let guests = VmList::read(layout).ok()?.guests.into_iter();
    let here = |guest: &Guest| guest.kind == Some(GuestKind::Lxc) && guest.node == *node;
    Some(guests.filter_map(|(id, guest)| here(&guest).then_some(id)).collect())
}

/// Writes the secrets, and then the configuration that names their files. Without `--output`, prints the
/// configuration.
fn write_files(args: &Args, import: &Import) -> anyhow::Result<()> {
    let secrets = if args.writes_secrets() { import.secrets.as_slice() } else { &[] };
    let secrets = secrets.iter().map(|file| (file.path.as_path(), file.secret.expose(), 0o600));
    let output = args.output.iter().map(|file| (file.as_path(), import.text.as_str(), 0o640));
    let files: Vec<_> = secrets.chain(output).collect();
    // Check all paths first, so that nothing is written if one of the files exists.
    if let Some((path, ..)) = files.iter().find(|(path, ..)| !args.force && path.exists()) {
        anyhow::bail!("{} exists; --force replaces it", path.display());
    }
    for (path, content, mode) in files {
        let how = WriteOptions { mode: Some(mode), to_disk: true, replace: args.force };
        write_atomic(path, content.as_bytes(), how)
            .map_err(|error| anyhow::anyhow!("cannot write {}: {error}", path.display()))?;
    }
    if args.output.is_none() {
        anstream::stdout().write_all(import.text.as_bytes())?;
    }
    Ok(())
}

fn print_report(args: &Args, import: &Import, format: OutputFormat) -> io::Result<()> {
    let report = ImportReport {
        old: &args.old,
        output: args.output.as_deref(),
        secrets: import.secrets.iter().map(|file| file.path.as_path()).collect(),
        secrets_written: args.writes_secrets() && !import.secrets.is_empty(),
        lines: &import.lines,
    };
    let mut err = anstream::stderr().lock();
    format.print(&mut err, &report, |err| {
        err.write_all(for_terminal(&text(&report, import)).as_bytes())
    })
}

fn text(report: &ImportReport<'_>, import: &Import) -> String {
    let mut text: String = report.lines.iter().map(|line| line.text() + "\n").collect();
    text += &format!("\n{}: {}.\n", report.old.display(), counts(report.lines));
    for path in &report.secrets {
        let path = path.display();
        text += &if report.secrets_written {
            format!("Wrote {path}, mode 0600.\n")
        } else {
            format!("{path} (mode 0600) is not written yet: use --output or --secrets.\n")
        };
    }
    if import.in_doubt {
        text += "The new file has `mode: recommend` and changes no guest: check the lines \"left out\", then set `mode: auto`.\n";
    }
    let service = import.tool.service();
    text += &format!(
        "Two agents must not scale the same guest. Stop the old agent: `systemctl disable --now {service}`\n"
    );
    if let Some(output) = report.output {
        let output = output.display();
        text += &format!("Wrote {output}. Next: `vm-autoscale check-config {output}`\n");
    }
    text
}
