//! Access to /etc/pve, which can block while the cluster synchronises.

use std::time::Duration;

/// The time limit for one access to /etc/pve or to the disk.
pub(super) const FILES_LIMIT: Duration = Duration::from_secs(5);

/// Runs `work` in a thread that may block, with a time limit.
pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    match tokio::time::timeout(FILES_LIMIT, tokio::task::spawn_blocking(work)).await {
        Ok(Ok(result)) => result,
        Ok(Err(_)) => Err("reading /etc/pve failed".to_owned()),
        Err(_) => Err(format!(
            "/etc/pve did not answer within {} s",
            FILES_LIMIT.as_secs()
        )),
    }
}
