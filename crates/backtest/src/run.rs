//! Runs the backtests of several VMs in parallel.

use std::sync::atomic::{AtomicUsize, Ordering};

use vm_autoscale_host::map_in_parallel;
use vm_autoscale_model::Settings;

pub use super::history::History;
use super::report::VmReport;

/// Runs `histories` with `settings`. Returns the results in the same order. `done` gets the number of finished
/// histories, from any thread.
pub fn run(
    histories: &[History],
    settings: &Settings,
    done: impl Fn(usize) + Sync,
) -> Vec<VmReport> {
    let finished = AtomicUsize::new(0);
    map_in_parallel(histories, |history| {
        let report = history.run(settings);
        done(finished.fetch_add(1, Ordering::Relaxed) + 1);
        report
    })
}
