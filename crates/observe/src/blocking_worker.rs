//! Runs work that can hang, with a time limit. A read of /etc/pve cannot be cancelled.

use std::time::Duration;

use tokio::task::JoinHandle;

/// A worker that runs in a thread that may block, with its state between calls.
///
/// While a call hangs, no new call is started. So at most one thread hangs.
#[derive(Debug)]
pub struct BlockingWorker<W, R> {
    idle: Option<W>,
    busy: Option<JoinHandle<(W, R)>>,
}

impl<W: Send + 'static, R: Send + 'static> BlockingWorker<W, R> {
    /// An idle worker with the state `worker`.
    pub fn new(worker: W) -> Self {
        Self {
            idle: Some(worker),
            busy: None,
        }
    }

    /// Whether the next call starts new work at once. Otherwise it returns the result of work that ended late.
    pub fn is_idle(&self) -> bool {
        self.idle.is_some()
    }

    /// Returns the result of `work`, or `None` if it did not end within `limit`.
    ///
    /// If work ends late, the next call returns its result and starts no new work. While work hangs, further calls
    /// return at once.
    pub async fn read(
        &mut self,
        limit: Duration,
        work: impl FnOnce(&mut W) -> R + Send + 'static,
    ) -> Option<R> {
        let mut wait = Duration::ZERO;
        if let Some(mut worker) = self.idle.take() {
            wait = limit;
            self.busy = Some(tokio::task::spawn_blocking(move || {
                let result = work(&mut worker);
                (worker, result)
            }));
        }
        self.finish(wait).await
    }

    /// The result of the running work; `None` if no work runs, or if the work does not end within `limit`.
    pub async fn finish(&mut self, limit: Duration) -> Option<R> {
        let (worker, result) = tokio::time::timeout(limit, self.busy.as_mut()?)
            .await
            .ok()?
            .ok()?;
        self.busy = None;
        self.idle = Some(worker);
        Some(result)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_read_that_hangs_is_left_alone_until_it_ends() {
        let (release, gate) = mpsc::channel::<u32>();
        let mut worker = BlockingWorker::new(gate);
        let work = |gate: &mut mpsc::Receiver<u32>| gate.recv().unwrap();
        assert_eq!(worker.read(Duration::from_millis(1), work).await, None);
        let long = Duration::from_secs(3600);
        assert_eq!(
            worker.read(long, work).await,
            None,
            "it starts no second one, and nobody waits for it again"
        );
        release.send(7).unwrap();
        let late = loop {
            match worker.read(long, work).await {
                Some(late) => break late,
                None => tokio::task::yield_now().await,
            }
        };
        assert_eq!(late, 7);
        release.send(8).unwrap();
        assert_eq!(worker.read(long, work).await, Some(8));
    }
}
