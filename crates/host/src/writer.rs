//! A queue in front of writes that can hang, so that a disk that does not respond delays no tick.

use std::time::Duration;

use tokio::sync::mpsc;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::timeout;

use crate::NoAnswer;

/// Writes items in their order, in a thread that may block. An idle writer has no thread.
#[derive(Debug)]
pub struct Writer<T> {
    queue: mpsc::Sender<T>,
    task: JoinHandle<Result<(), NoAnswer>>,
}

impl<T: Send + 'static> Writer<T> {
    /// Passes each item to `write`. Up to `capacity` items can wait, besides those that are being written.
    pub fn start(capacity: usize, mut write: impl FnMut(T) + Send + 'static) -> Self {
        let (queue, mut waiting) = mpsc::channel(capacity);
        let task = tokio::spawn(async move {
            loop {
                let mut items = Vec::new();
                if waiting.recv_many(&mut items, capacity).await == 0 {
                    return Ok(());
                }
                let written = spawn_blocking(move || {
                    items.into_iter().for_each(&mut write);
                    write
                });
                write = written.await.map_err(|_| NoAnswer::Ended)?;
            }
        });
        Self { queue, task }
    }

    /// A place in the queue; `None` while the queue is full, or after a panic of the writer.
    pub fn reserve(&self) -> Option<mpsc::Permit<'_, T>> {
        self.queue.try_reserve().ok()
    }

    /// Writes the waiting items and then `last`.
    pub async fn close(self, last: Option<T>, limit: Duration) -> Result<(), NoAnswer> {
        let Self { queue, task } = self;
        let written = timeout(limit, async move {
            if let Some(last) = last {
                queue.send(last).await.map_err(|_| NoAnswer::Ended)?;
            }
            drop(queue);
            task.await.unwrap_or(Err(NoAnswer::Ended))
        });
        written.await.unwrap_or(Err(NoAnswer::Late(limit)))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::*;

    #[tokio::test]
    async fn a_full_queue_takes_only_the_last_item_and_keeps_the_order() {
        let (disk, written) = channel();
        let writer = Writer::start(2, move |item| disk.send(item).unwrap());
        writer.reserve().unwrap().send(1);
        writer.reserve().unwrap().send(2);
        assert!(writer.reserve().is_none());
        writer.close(Some(3), Duration::MAX).await.unwrap();
        assert_eq!(Vec::from_iter(written), [1, 2, 3]);
    }

    #[tokio::test]
    async fn a_write_that_hangs_does_not_prevent_the_stop() {
        let (_gate, closed) = channel::<()>();
        let writer = Writer::start(1, move |()| closed.recv().unwrap_or_default());
        let limit = Duration::from_millis(5);
        assert_eq!(writer.close(Some(()), limit).await, Err(NoAnswer::Late(limit)));
    }
}
