//! The arguments of `vm-autoscale import-config OLD`. The importer is a module of the executable, not of the library.

use std::path::PathBuf;

use super::Exit;
use super::output::OutputFormat;
use crate::paths::Layout;

/// Runs the command. An error becomes the message on standard error.
pub type Importer = fn(&Args, &Layout, OutputFormat) -> anyhow::Result<Exit>;

/// Convert a configuration of proxmox-vm-autoscale or proxmox-lxc-autoscale
///
/// Prints the new file, or writes it with --output. A report on standard error has a line for each setting of the old
/// file: carried over, new meaning, not needed, not available, or left out because of a fault. Exits with 3 if a
/// setting was left out.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The old file, usually /usr/local/bin/vm_autoscale/config.yaml or /etc/lxc_autoscale/lxc_autoscale.yaml
    #[arg(value_name = "OLD")]
    pub old: PathBuf,
    /// Write the new file here instead of printing it
    #[arg(long, value_name = "FILE")]
    pub output: Option<PathBuf>,
    /// Write tokens and passwords to files in DIR, readable by root only; without this option, to the folder of FILE
    #[arg(long, value_name = "DIR")]
    pub secrets: Option<PathBuf>,
    /// The name of this node in the old file; repeat the option for the other nodes of the cluster
    #[arg(long = "host", value_name = "NAME")]
    pub hosts: Vec<String>,
    /// Replace files that exist
    #[arg(long)]
    pub force: bool,
}

impl Args {
    /// Whether files with secrets are written. Printing the new file writes none.
    pub fn writes_secrets(&self) -> bool {
        self.output.is_some() || self.secrets.is_some()
    }
}
