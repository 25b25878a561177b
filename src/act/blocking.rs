//! Access to /etc/pve, which can block while the cluster synchronises.

use std::time::Duration;

use crate::host::{NoAnswer, Threads};

/// The time limit for one access to /etc/pve or to the disk.
pub(super) const FILES_LIMIT: Duration = Duration::from_secs(5);

static THREADS: Threads = Threads::new(16, FILES_LIMIT);

/// Runs `work` in a thread that may block, with a time limit.
pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    THREADS.run(work).await.map_err(|why| match why {
        NoAnswer::Late(limit) => format!("/etc/pve did not answer within {} s", limit.as_secs()),
        NoAnswer::Ended => "reading /etc/pve failed".to_owned(),
    })?
}
