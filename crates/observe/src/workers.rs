//! Runs readings that can hang. Each item has its own worker, so one that hangs does not delay the others.
//!
//! Files of a process in /proc wait for a lock of that process. A process that is stuck in the kernel holds the lock,
//! and such a read cannot be cancelled.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::timeout;

use vm_autoscale_model::lock;

/// The time after which a thread counts as hanging. Reading one VM takes about 50 µs.
const HANGS: Duration = Duration::from_millis(100);
/// The largest number of hanging threads. Further items are unknown. `TasksMax=` of the unit allows this number for each
/// kind of guest.
pub const HANGING_READINGS: usize = 256;

/// The workers by item. `W` is the state of a worker between calls, `R` the result of a call.
#[derive(Debug)]
pub(super) struct Workers<K, W, R> {
    idle: BTreeMap<K, W>,
    /// The items whose worker has not returned.
    busy: BTreeSet<K>,
    /// Rounds with workers that have not returned.
    late: Vec<Arc<Round<K, W, R>>>,
}

/// The results of one call, by item.
#[derive(Debug)]
pub(super) struct Results<K, R> {
    /// The results of this call. Items that hang are missing.
    pub(super) prompt: BTreeMap<K, R>,
    /// The results of earlier calls that have arrived since the last one.
    pub(super) late: BTreeMap<K, R>,
}

/// The remaining work of a round.
type Queue<K, W, I> = Mutex<VecDeque<(K, W, I)>>;

/// The results of a round.
#[derive(Debug)]
struct Round<K, W, R> {
    done: Mutex<Vec<(K, W, R)>>,
    unfinished: AtomicUsize,
    ended: Notify,
}

impl<K, W, R> Default for Workers<K, W, R> {
    fn default() -> Self {
        Self { idle: BTreeMap::new(), busy: BTreeSet::new(), late: Vec::new() }
    }
}

impl<K, W, R> Workers<K, W, R>
where
    K: Copy + Ord + Send + 'static,
    W: Default + Send + 'static,
    R: Send + 'static,
{
    /// Runs `work` for each of `items` and returns the results. Workers of items that are no longer listed are dropped.
    pub(super) async fn run<I: Send + 'static>(
        &mut self,
        items: Vec<(K, I)>,
        work: impl Fn(K, &mut W, I) -> R + Send + Sync + 'static,
    ) -> Results<K, R> {
        let listed: BTreeSet<_> = items.iter().map(|(key, _)| *key).collect();
        let results = self.run_some(items, work).await;
        self.idle.retain(|key, _| listed.contains(key));
        results
    }

    /// As [`Self::run`], but the workers of other items stay.
    pub(super) async fn run_some<I: Send + 'static>(
        &mut self,
        items: Vec<(K, I)>,
        work: impl Fn(K, &mut W, I) -> R + Send + Sync + 'static,
    ) -> Results<K, R> {
        let late = self.take_back_late();
        let free = items.into_iter().filter(|(key, _)| !self.busy.contains(key));
        let queue: VecDeque<(K, W, I)> = free
            .map(|(key, item)| (key, self.idle.remove(&key).unwrap_or_default(), item))
            .collect();
        let most = HANGING_READINGS.saturating_sub(self.busy.len());
        self.busy.extend(queue.iter().map(|(key, ..)| *key));
        let round = Arc::new(Round {
            done: Mutex::new(Vec::with_capacity(queue.len())),
            unfinished: AtomicUsize::new(queue.len()),
            ended: Notify::new(),
        });
        let queue = Arc::new(Mutex::new(queue));
        finish(&round, &queue, &Arc::new(work), most).await;
        // Items that no thread has started are tried again in the next call.
        for (key, worker, _) in lock(&queue).drain(..) {
            round.unfinished.fetch_sub(1, Ordering::AcqRel);
            self.busy.remove(&key);
            self.idle.insert(key, worker);
        }
        let mut prompt = BTreeMap::new();
        for (key, worker, result) in std::mem::take(&mut *lock(&round.done)) {
            self.busy.remove(&key);
            self.idle.insert(key, worker);
            prompt.insert(key, result);
        }
        if round.unfinished.load(Ordering::Acquire) > 0 || !lock(&round.done).is_empty() {
            self.late.push(round);
        }
        Results { prompt, late }
    }

    pub(super) fn hanging_count(&self) -> usize {
        self.busy.len()
    }

    /// Takes back the workers that returned late, and returns their results.
    fn take_back_late(&mut self) -> BTreeMap<K, R> {
        let mut results = BTreeMap::new();
        let idle = &mut self.idle;
        let busy = &mut self.busy;
        self.late.retain(|round| {
            let all_came = round.unfinished.load(Ordering::Acquire) == 0;
            for (key, worker, result) in std::mem::take(&mut *lock(&round.done)) {
                results.insert(key, result);
                busy.remove(&key);
                idle.insert(key, worker);
            }
            !all_came
        });
        results
    }
}

/// Processes `queue` until it is empty or the rest hangs, with at most `most` threads.
async fn finish<K, W, R, I>(
    round: &Arc<Round<K, W, R>>,
    queue: &Arc<Queue<K, W, I>>,
    work: &Arc<impl Fn(K, &mut W, I) -> R + Send + Sync + 'static>,
    most: usize,
) where
    K: Copy + Send + 'static,
    W: Send + 'static,
    R: Send + 'static,
    I: Send + 'static,
{
    let mut threads = 0;
    let mut before = usize::MAX;
    loop {
        let unfinished = round.unfinished.load(Ordering::Acquire);
        let hangs = unfinished == before;
        if unfinished == 0 || most == 0 || (hangs && (threads >= most || lock(queue).is_empty())) {
            return;
        }
        // One thread processes all items. While all threads hang, their number doubles, so that many hanging items
        // delay the tick only by a few times `HANGS`.
        if threads == 0 || hangs {
            let more = threads.clamp(1, most - threads);
            for _ in 0..more {
                let round = Arc::clone(round);
                let queue = Arc::clone(queue);
                let work = Arc::clone(work);
                tokio::task::spawn_blocking(move || work_off(&round, &queue, &*work));
            }
            threads += more;
        }
        before = unfinished;
        // The number of remaining items shows whether the round ended or the time is over.
        let _ = timeout(HANGS, round.ended.notified()).await;
    }
}

fn work_off<K: Copy, W, R, I>(
    round: &Round<K, W, R>,
    queue: &Queue<K, W, I>,
    work: &impl Fn(K, &mut W, I) -> R,
) {
    loop {
        let Some((key, mut worker, item)) = lock(queue).pop_front() else {
            return;
        };
        let result = work(key, &mut worker, item);
        lock(&round.done).push((key, worker, result));
        if round.unfinished.fetch_sub(1, Ordering::AcqRel) == 1 {
            round.ended.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    /// Counts the reads of each item. The read of item 7 waits for the gate.
    async fn read(
        workers: &mut Workers<u32, u32, u32>,
        gate: &Arc<Mutex<mpsc::Receiver<()>>>,
    ) -> Vec<u32> {
        let gate = Arc::clone(gate);
        let items = (0..20).map(|key| (key, ())).collect();
        let work = move |key, count: &mut u32, ()| {
            if key == 7 {
                lock(&gate).recv().ok();
            }
            *count += 1;
            *count
        };
        workers.run(items, work).await.prompt.into_keys().collect()
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_worker_that_hangs_blocks_no_other_worker_and_is_reused_when_it_ends() {
        let (release, gate) = mpsc::channel();
        let gate = Arc::new(Mutex::new(gate));
        let mut workers = Workers::default();
        let others: Vec<u32> = (0..20).filter(|key| *key != 7).collect();
        for _ in 0..3 {
            assert_eq!(read(&mut workers, &gate).await, others);
            assert_eq!(workers.hanging_count(), 1, "no second thread hangs on it");
        }
        release.send(()).unwrap();
        drop(release);
        let mut late = BTreeMap::new();
        while workers.hanging_count() > 0 {
            late.extend(workers.take_back_late());
            tokio::task::yield_now().await;
        }
        assert_eq!(late, BTreeMap::from([(7, 1)]), "its result is not lost");
        assert_eq!(read(&mut workers, &gate).await.len(), 20);
        assert_eq!(workers.idle[&7], 2, "and it remembers what it read");
        assert_eq!(workers.idle[&8], 4);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_hundred_workers_that_hang_block_no_other_worker() {
        let (release, gate) = mpsc::channel::<()>();
        let gate = Arc::new(Mutex::new(gate));
        let mut workers: Workers<u32, (), ()> = Workers::default();
        for _ in 0..2 {
            let gate = Arc::clone(&gate);
            let work = move |key, _: &mut (), ()| {
                if key < 100 {
                    lock(&gate).recv().ok();
                }
            };
            let items = (0..110).map(|key| (key, ())).collect();
            let read = workers.run(items, work).await.prompt.into_keys();
            assert_eq!(Vec::from_iter(read), Vec::from_iter(100..110));
            assert_eq!(workers.hanging_count(), 100);
        }
        drop(release);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_worker_whose_key_is_no_longer_requested_is_dropped() {
        let mut workers: Workers<u32, u32, ()> = Workers::default();
        let nothing = |_, _: &mut u32, ()| ();
        workers.run(vec![(1, ()), (2, ())], nothing).await;
        workers.run(vec![(2, ())], nothing).await;
        assert_eq!(workers.idle.into_keys().collect::<Vec<_>>(), [2]);
    }
}
