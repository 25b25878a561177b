//! Runs the backtests of several VMs in parallel.

use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use vm_autoscale_model::{Settings, lock};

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

/// The results of `work` for all `items`, in their order. Each core runs one thread, which takes the next free item.
pub fn map_in_parallel<T: Sync, R: Send>(items: &[T], work: impl Fn(&T) -> R + Sync) -> Vec<R> {
    let mut results: Vec<Option<R>> = items.iter().map(|_| None).collect();
    let queue = Mutex::new(items.iter().zip(&mut results));
    let next = || lock(&queue).next();
    let worker = || {
        while let Some((item, result)) = next() {
            *result = Some(work(item));
        }
    };
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for _ in 1..threads.min(items.len()) {
            scope.spawn(worker);
        }
        worker();
    });
    results.into_iter().flatten().collect()
}
