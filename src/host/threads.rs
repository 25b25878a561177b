//! Threads for work that can hang on `/etc/pve`, on a disk or on the files of a process.
//!
//! A thread that hangs cannot be ended. So each kind of work has a fixed number of threads, and one kind cannot take the
//! threads of the others.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::task::{AbortHandle, spawn_blocking};
use tokio::time::timeout;

use crate::model::VmId;

/// The reason why work has no result.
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
    /// The threads of [`Self::run_for`] that have exceeded the time limit.
    late: Mutex<Vec<(VmId, AbortHandle)>>,
}

impl Threads {
    /// At most `count` threads. The time `limit` includes the wait for a free thread.
    pub const fn new(count: usize, limit: Duration) -> Self {
        Self {
            free: Semaphore::const_new(count),
            limit,
            late: Mutex::new(Vec::new()),
        }
    }

    /// Runs `work` in one of the threads.
    ///
    /// # Errors
    /// [`NoAnswer`].
    pub async fn run<T: Send + 'static>(
        &'static self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, NoAnswer> {
        self.run_noting(&mut None, work).await
    }

    /// As [`Self::run`], for the files of one guest. While earlier work for `vm` hangs, this fails at once, so that retries
    /// for one guest do not take the threads of the other guests.
    ///
    /// # Errors
    /// [`NoAnswer`].
    pub async fn run_for<T: Send + 'static>(
        &'static self,
        vm: VmId,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, NoAnswer> {
        let late = || {
            // A panic of another thread leaves the list valid.
            let mut late = self.late.lock().unwrap_or_else(PoisonError::into_inner);
            late.retain(|(_, thread)| !thread.is_finished());
            late
        };
        if late().iter().any(|(of, _)| *of == vm) {
            return Err(NoAnswer::Late(self.limit));
        }
        let mut thread = None;
        let answer = self.run_noting(&mut thread, work).await;
        late().extend(thread.filter(|_| answer.is_err()).map(|it| (vm, it)));
        answer
    }

    /// Runs `work`. When the work starts, `thread` gets its handle.
    async fn run_noting<T: Send + 'static>(
        &'static self,
        thread: &mut Option<AbortHandle>,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, NoAnswer> {
        let run = async {
            // The semaphore is never closed.
            let permit = self.free.acquire().await;
            let running = spawn_blocking(move || {
                let _permit = permit;
                work()
            });
            *thread = Some(running.abort_handle());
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
        let [stuck, other] = ["101", "102"].map(|vm| vm.parse().unwrap());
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
}
