//! `vm-autoscale run`: the daemon, or a single tick.

use tracing::Level;

use super::output::OutputFormat;
use super::{Exit, fail, logging, status};
use crate::daemon;
use crate::paths::Layout;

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
    let _log = logging::start(if args.verbose {
        Level::DEBUG
    } else {
        Level::INFO
    });
    // Two workers: a read of /etc/pve that hangs must not stop the watchdog. More workers would be idle.
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        // A read that hangs keeps its thread: up to 32 each of managed VMs, managed containers and other guests, and
        // some of /etc/pve and of the disk.
        .max_blocking_threads(128)
        .enable_all()
        .build();
    let runtime = match runtime {
        Ok(runtime) => runtime,
        Err(e) => return fail(format_args!("cannot start: {e}")),
    };
    let options = daemon::Options {
        once: args.once,
        dry_run: args.dry_run,
    };
    let end = runtime.block_on(daemon::run(layout.clone(), options));
    // A thread that hangs in /etc/pve cannot be ended: do not wait for it.
    runtime.shutdown_background();
    match end {
        Ok(Some(state)) => status::print(&state, &layout, format),
        Ok(None) => Exit::Done,
        Err(error) => {
            tracing::error!("{error}");
            if error.is_config() {
                Exit::BadConfig
            } else {
                Exit::Failed
            }
        }
    }
}
