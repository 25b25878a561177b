//! Access to /etc/pve, which can block while the cluster synchronises.

use std::time::Duration;

use vm_autoscale_host::{NoAnswer, Threads};
use vm_autoscale_model::OutcomeCause;

/// The time limit for one access to /etc/pve or to the disk.
pub(super) const FILES_LIMIT: Duration = Duration::from_secs(5);

static THREADS: Threads = Threads::new(16, FILES_LIMIT);

/// Runs `work` in a thread that may block, with a time limit.
pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, OutcomeCause> + Send + 'static,
) -> Result<T, OutcomeCause> {
    match THREADS.run(work).await {
        Ok(result) => result,
        Err(NoAnswer::Late(limit)) => Err(OutcomeCause::EtcPveSilent {
            seconds: limit.as_secs(),
        }),
        Err(NoAnswer::Ended) => Err(OutcomeCause::EtcPveFailed),
    }
}
