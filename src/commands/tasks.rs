//! Work that runs beside the ticks, and the step that follows it between two ticks.

use tokio::sync::mpsc;
use tokio::time::Instant;

/// The step that follows a task, for its owner `D`.
pub(crate) type Then<D> = Box<dyn FnOnce(&mut D) + Send>;

pub(crate) struct Tasks<D: ?Sized> {
    sender: mpsc::UnboundedSender<Then<D>>,
    ended: mpsc::UnboundedReceiver<Then<D>>,
    running: usize,
    latest_start: Instant,
}

impl<D: ?Sized> Default for Tasks<D> {
    fn default() -> Self {
        let (sender, ended) = mpsc::unbounded_channel();
        Self { sender, ended, running: 0, latest_start: Instant::now() }
    }
}

impl<D: ?Sized + 'static> Tasks<D> {
    /// Starts `work`. [`Self::next_ended`] returns `then` with its result.
    pub(crate) fn spawn<T: Send + 'static>(
        &mut self,
        work: impl Future<Output = T> + Send + 'static,
        then: impl FnOnce(&mut D, T) + Send + 'static,
    ) {
        self.running += 1;
        self.latest_start = Instant::now();
        let sender = self.sender.clone();
        let work = Box::pin(work);
        tokio::spawn(async move {
            let result = work.await;
            // Sending fails only while the daemon stops.
            let _ = sender.send(Box::new(|owner: &mut D| then(owner, result)));
        });
    }

    pub(crate) async fn next_ended(&mut self) -> Option<Then<D>> {
        let then = self.ended.recv().await?;
        self.running -= 1;
        Some(then)
    }

    /// The start of the latest task, if any task is running.
    pub(crate) fn latest_start(&self) -> Option<Instant> {
        (self.running > 0).then_some(self.latest_start)
    }
}
