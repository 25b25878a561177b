//! Access to /etc/pve, which can block while the cluster synchronises.

use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

/// The time limit for one access to /etc/pve or to the disk.
pub(super) const FILES_LIMIT: Duration = Duration::from_secs(5);

/// Limits the threads that access /etc/pve. A thread that hangs cannot be ended, and the observer needs the rest of the
/// pool.
static THREADS: Semaphore = Semaphore::const_new(16);

/// Runs `work` in a thread that may block, with a time limit.
pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    within(&THREADS, FILES_LIMIT, work).await
}

async fn within<T: Send + 'static>(
    threads: &'static Semaphore,
    limit: Duration,
    work: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    let run = async {
        // The semaphore is never closed.
        let thread = threads.acquire().await;
        let work = move || {
            let _thread = thread;
            work()
        };
        spawn_blocking(work).await
    };
    match timeout(limit, run).await {
        Ok(Ok(result)) => result,
        Ok(Err(_)) => Err("reading /etc/pve failed".to_owned()),
        Err(_) => Err(format!(
            "/etc/pve did not answer within {} s",
            limit.as_secs()
        )),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::*;

    #[tokio::test]
    async fn accesses_that_hang_occupy_a_limited_number_of_threads() {
        static TWO: Semaphore = Semaphore::const_new(2);
        let mut gates = Vec::new();
        for _ in 0..5 {
            let (gate, closed) = channel::<()>();
            let hang = move || closed.recv().map_err(|e| e.to_string());
            assert!(within(&TWO, Duration::from_millis(5), hang).await.is_err());
            gates.push(gate);
        }
        let hanging = gates.iter().filter(|gate| gate.send(()).is_ok());
        assert_eq!(hanging.count(), 2);
        assert_eq!(within(&TWO, FILES_LIMIT, || Ok(7)).await, Ok(7));
    }
}
