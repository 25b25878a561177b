//! Work in the background whose result a later tick collects.

use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tokio::task::{JoinHandle, spawn_blocking};

/// At most one task at a time, so that work that hangs occupies one thread.
#[derive(Debug)]
pub struct Job<T>(Option<JoinHandle<T>>);

impl<T> Default for Job<T> {
    fn default() -> Self {
        Self(None)
    }
}

impl<T: Send + 'static> Job<T> {
    /// Whether no work runs and no result waits.
    pub fn is_idle(&self) -> bool {
        self.0.is_none()
    }

    /// Starts `work` if the job is idle.
    pub fn start(&mut self, work: impl Future<Output = T> + Send + 'static) {
        self.0.get_or_insert_with(|| tokio::spawn(work));
    }

    /// Starts `work` in a thread that may block, if the job is idle.
    pub fn start_blocking(&mut self, work: impl FnOnce() -> T + Send + 'static) {
        self.0.get_or_insert_with(|| spawn_blocking(work));
    }

    /// The result, if the work has ended. The job is then idle, also if the work panicked and has no result.
    pub fn take_result(&mut self) -> Option<T> {
        let task = Pin::new(self.0.as_mut()?);
        let Poll::Ready(result) = task.poll(&mut Context::from_waker(Waker::noop())) else {
            return None;
        };
        self.0 = None;
        result.ok()
    }

    /// As [`Self::take_result`], but waits at most `limit` for the end.
    pub async fn wait(&mut self, limit: Duration) -> Option<T> {
        let result = tokio::time::timeout(limit, self.0.as_mut()?).await.ok()?;
        self.0 = None;
        result.ok()
    }

    /// Runs `work` in a thread that may block, and waits at most `limit` for it. After a longer time, the next calls start nothing and do
    /// not wait, until one of them returns the late result.
    pub async fn run_within(
        &mut self,
        limit: Duration,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let limit = if self.is_idle() { limit } else { Duration::ZERO };
        self.start_blocking(work);
        self.wait(limit).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn result(job: &mut Job<u32>) -> Option<u32> {
        loop {
            match job.take_result() {
                None if !job.is_idle() => tokio::task::yield_now().await,
                result => return result,
            }
        }
    }

    #[tokio::test]
    async fn no_work_starts_while_earlier_work_hangs() {
        let (gate, closed) = std::sync::mpsc::channel();
        let mut job = Job::default();
        job.start_blocking(move || closed.recv().unwrap());
        job.start(async { 2 });
        assert_eq!(job.take_result(), None);
        gate.send(1).unwrap();
        assert_eq!(result(&mut job).await, Some(1));
    }

    #[tokio::test]
    async fn nobody_waits_twice_for_work_that_hangs() {
        let (gate, closed) = std::sync::mpsc::channel();
        let mut job = Job::default();
        let hanging = move || closed.recv().unwrap();
        assert_eq!(job.run_within(Duration::from_millis(1), hanging).await, None);
        let long = Duration::from_secs(3600);
        assert_eq!(job.run_within(long, || 2).await, None);
        gate.send(1).unwrap();
        assert_eq!(job.wait(long).await, Some(1));
        assert_eq!(job.run_within(long, || 2).await, Some(2));
    }

    #[tokio::test]
    async fn a_job_works_again_after_a_panic() {
        let mut job = Job::default();
        job.start_blocking(|| panic!("on purpose"));
        assert_eq!(result(&mut job).await, None);
        job.start(async { 2 });
        assert_eq!(result(&mut job).await, Some(2));
    }
}
