//! Threads for work that can hang on `/etc/pve`, on a disk or on the files of a process.
//!
//! [`pools`](crate::pools) has one pool for each kind of work.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Mutex;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::task::{AbortHandle, spawn_blocking};
use tokio::time::{Instant, timeout};

use vm_autoscale_model::lock;

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NoAnswer {
    /// The work has not ended within this time. It can still end later.
    #[error("no answer within {} s", .0.as_secs())]
    Late(Duration),
    /// The work panicked, or the process ends.
    #[error("the thread ended without an answer")]
    Ended,
}

/// The threads for one kind of work.
#[derive(Debug)]
pub struct Threads {
    free: Semaphore,
    limit: Duration,
    /// The work of [`Self::run_for`] that has started.
    started: Mutex<Vec<RunningWork>>,
}

/// Work for one subject.
#[derive(Debug)]
struct RunningWork {
    /// The hash of the subject.
    subject: u64,
    /// The time of the call.
    at: Instant,
    thread: AbortHandle,
}

impl Threads {
    /// At most `count` threads. The time `limit` includes the wait for a free thread.
    pub(crate) const fn new(count: usize, limit: Duration) -> Self {
        Self { free: Semaphore::const_new(count), limit, started: Mutex::new(Vec::new()) }
    }

    pub fn limit(&self) -> Duration {
        self.limit
    }

    /// Runs `work` in one of the threads.
    pub async fn run<T: Send + 'static>(
        &'static self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, NoAnswer> {
        self.run_noting(drop, work).await
    }

    /// As [`Self::run`], for one `subject`, such as a guest or a file. While earlier work for the subject hangs, this fails
    /// at once, so that retries do not take the threads of the other subjects.
    pub async fn run_for<T: Send + 'static>(
        &'static self,
        subject: impl Hash,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, NoAnswer> {
        let mut hasher = DefaultHasher::new();
        subject.hash(&mut hasher);
        let subject = hasher.finish();
        let at = Instant::now();
        let running = || {
            // A panic of another thread leaves the list valid.
            let mut started = lock(&self.started);
            started.retain(|work| !work.thread.is_finished());
            started
        };
        let hangs = |work: &RunningWork| work.subject == subject && work.at.elapsed() >= self.limit;
        if running().iter().any(hangs) {
            return Err(NoAnswer::Late(self.limit));
        }
        // The work is noted at its start, because the caller can give up before the time limit.
        let note = |thread| {
            running().push(RunningWork { subject, at, thread });
        };
        self.run_noting(note, work).await
    }

    /// Runs `work`. When the work starts, `note` gets the handle of its thread.
    async fn run_noting<T: Send + 'static>(
        &'static self,
        note: impl FnOnce(AbortHandle),
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, NoAnswer> {
        let run = async {
            // The semaphore is never closed.
            let permit = self.free.acquire().await;
            let running = spawn_blocking(move || {
                let _permit = permit;
                work()
            });
            note(running.abort_handle());
            running.await.map_err(|_| NoAnswer::Ended)
        };
        let answer = timeout(self.limit, run).await;
        answer.unwrap_or(Err(NoAnswer::Late(self.limit)))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Sender, channel};

    use super::*;

    /// Work that hangs until its gate gets a message.
    fn hanging() -> (Sender<()>, impl FnOnce() -> bool + Send) {
        let (gate, closed) = channel();
        (gate, move || closed.recv().is_ok())
    }

    /// Opens the gates, and returns the number of threads that waited at them.
    fn open(gates: &[Sender<()>]) -> usize {
        gates.iter().filter(|gate| gate.send(()).is_ok()).count()
    }

    #[tokio::test]
    async fn accesses_that_hang_occupy_a_limited_number_of_threads() {
        static TWO: Threads = Threads::new(2, Duration::from_millis(5));
        let mut gates = Vec::new();
        for _ in 0..5 {
            let (gate, work) = hanging();
            assert!(TWO.run(work).await.is_err());
            gates.push(gate);
        }
        assert_eq!(open(&gates), 2);
        while TWO.run(|| 7).await != Ok(7) {}
    }

    #[tokio::test]
    async fn a_guest_whose_files_hang_occupies_one_thread() {
        static FOUR: Threads = Threads::new(4, Duration::from_millis(5));
        let [stuck, other] = [101, 102];
        let mut gates = Vec::new();
        for _ in 0..5 {
            let (gate, work) = hanging();
            assert!(FOUR.run_for(stuck, work).await.is_err());
            gates.push(gate);
        }
        while FOUR.run_for(other, || 7).await != Ok(7) {}
        assert_eq!(open(&gates), 1);
        while FOUR.run_for(stuck, || 7).await != Ok(7) {}
    }

    #[tokio::test]
    async fn work_that_hangs_counts_although_its_caller_has_given_up() {
        static FOUR: Threads = Threads::new(4, Duration::from_millis(20));
        let mut gates = Vec::new();
        for _ in 0..3 {
            let (gate, work) = hanging();
            let _ = timeout(Duration::from_millis(1), FOUR.run_for("file", work)).await;
            tokio::time::sleep(FOUR.limit).await;
            gates.push(gate);
        }
        assert_eq!(open(&gates), 1);
    }
}
