//! The two runtimes of the daemon.
//!
//! The main thread runs the ticks with a runtime of its own, so their timers wake no other thread, and readings that hang
//! take no threads from commands. Changes, commands, messages and the API run in the background runtime.

use std::future::poll_fn;
use std::io;
use std::pin::pin;

use tokio::runtime::{Builder, Handle};

use vm_autoscale_host::pools;
use vm_autoscale_observe::HANGING_READINGS;

/// The threads for readings. A reading that hangs keeps its thread: up to [`HANGING_READINGS`] each of managed VMs,
/// managed containers and other guests, and two of /etc/pve.
const READING_THREADS: usize = 3 * HANGING_READINGS + 2;
/// The threads for other work that can hang: those of all pools, and 34 for the writers, the jobs and the notification
/// channels.
const BACKGROUND_THREADS: usize = pools::DAEMON_THREADS + 34;

/// Runs the future of `start` in this thread, with the background runtime as its context. `start` gets the runtime of the
/// ticks.
pub(super) fn block_on<F: Future>(start: impl FnOnce(Handle) -> F) -> io::Result<F::Output> {
    let ticks =
        Builder::new_current_thread().max_blocking_threads(READING_THREADS).enable_all().build()?;
    // Two workers: a slow task must not stop the API. More workers would be idle.
    let background = Builder::new_multi_thread()
        .worker_threads(2)
        .max_blocking_threads(BACKGROUND_THREADS)
        .enable_all()
        .build()?;
    let end = ticks.block_on(run_in_runtime(background.handle(), start(ticks.handle().clone())));
    ticks.block_on(vm_autoscale_pve::qmp::collect_late_answers());
    // A thread that hangs in /etc/pve cannot be ended: do not wait for it.
    background.shutdown_background();
    ticks.shutdown_background();
    Ok(end)
}

/// Runs `future` so that `runtime` gets its timers, tasks and blocking work.
pub(super) async fn run_in_runtime<F: Future>(runtime: &Handle, future: F) -> F::Output {
    let mut future = pin!(future);
    poll_fn(|context| {
        let _entered = runtime.enter();
        future.as_mut().poll(context)
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_unit_allows_all_threads_and_leaves_tasks_for_the_commands() {
        let mut unit = include_str!("../../debian/vm-autoscale.service").lines();
        let most = unit.find_map(|line| line.strip_prefix("TasksMax=")).unwrap();
        let most: usize = most.parse().unwrap();
        assert!(most >= READING_THREADS + BACKGROUND_THREADS + 64);
    }
}
