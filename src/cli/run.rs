//! `vm-autoscale run`: the daemon, or a single tick.

use tracing::Level;

use super::output::OutputFormat;
use super::{Exit, status};
use crate::daemon;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_record::logging;

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Decide and act once, print the status, and end
    #[arg(long)]
    once: bool,
    /// Decide, but change nothing
    #[arg(long)]
    dry_run: bool,
    /// Also log decisions that change nothing
    #[arg(long, short)]
    verbose: bool,
}

pub(super) fn run(args: Args, layout: Layout, format: OutputFormat) -> Exit {
    let _log = logging::start(if args.verbose { Level::DEBUG } else { Level::INFO });
    let options = daemon::Options { once: args.once, dry_run: args.dry_run };
    match daemon::run(layout.clone(), options) {
        Ok(Some(state)) => status::print(&state, &layout, format),
        Ok(None) => Exit::Done,
        Err(error) => {
            tracing::error!("{error}");
            if error.is_config() { Exit::BadConfig } else { Exit::Failed }
        }
    }
}
