//! The task of one channel: sends the messages of the queue and returns the answers to it. A channel that hangs does
//! not delay other channels.

use std::sync::{Arc, Weak};

use jiff::tz::TimeZone;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep_until};

use super::channel::{Attempt, SendResult};
use super::message::Message;
use super::notifier::{ChannelState, NotifierContext};
use super::queue::{Batch, HealthChange, Next};
use super::settings::ChannelSettings;
use vm_autoscale_model::{EventKind, Problem, counted, span};
use vm_autoscale_present::failed_channel;

/// The settings of a worker, and whether it must end.
#[derive(Debug, Clone)]
pub(super) struct WorkerControl {
    pub(super) settings: ChannelSettings,
    /// Whether to send all waiting events with one attempt, and end.
    pub(super) finish: bool,
}

/// The task of one channel.
pub(super) struct Worker {
    shared: Weak<NotifierContext>,
    post: Arc<ChannelState>,
    /// The ID of the last message, and the recipients that accepted the message.
    accepted: (String, Vec<String>),
}

impl Worker {
    pub(super) fn new(shared: Weak<NotifierContext>, post: Arc<ChannelState>) -> Self {
        Self { shared, post, accepted: Default::default() }
    }

    /// Runs until the channel or the notifier is removed.
    pub(super) async fn run(mut self, mut received: watch::Receiver<WorkerControl>) {
        while received.has_changed().is_ok() {
            let WorkerControl { settings, finish } = received.borrow_and_update().clone();
            let next = self.on_disk(move |post, now| {
                let mut outbox = post.outbox();
                if finish {
                    outbox.queue.drain();
                }
                outbox.next(now)
            });
            let Some(next) = next.await else { return };
            let until = match next {
                Next::Send(batch) => {
                    let delivered = self.send(&batch, &settings).await;
                    if finish && !delivered {
                        return;
                    }
                    continue;
                }
                _ if finish => return,
                Next::Idle => None,
                Next::At(moment) => Some(moment),
            };
            let due = async {
                match until {
                    Some(moment) => sleep_until(moment).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = due => {}
                () = self.post.wake.notified() => {}
                _ = received.changed() => {}
            }
        }
    }

    /// Makes one attempt. Returns whether the message was delivered.
    async fn send(&mut self, batch: &Batch, settings: &ChannelSettings) -> bool {
        let Some(shared) = self.shared.upgrade() else {
            return false;
        };
        let node = &shared.context;
        let message = Message::compose(batch, &node.node, &TimeZone::system(), &settings.templates);
        let answer = match message {
            Ok(message) => {
                // A retry has the same ID and keeps the list, so SMTP skips the recipients that have the message.
                if self.accepted.0 != message.id {
                    self.accepted = (message.id.clone(), Vec::new());
                }
                let accepted = &mut self.accepted.1;
                settings.send(&message, Attempt { node, accepted }).await
            }
            Err(error) => error.into(),
        };
        let is_delivered = answer == SendResult::Delivered;
        let settled = self.on_disk(move |post, now| {
            let news = post.outbox().record_answer(&answer, now);
            if let Some(news) = news {
                Self::announce(&post.name, &shared, news);
            }
        });
        settled.await.is_some() && is_delivered
    }

    /// Runs `work` in a thread that may block, because the outbox writes to the disk. `None` after a panic.
    async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&ChannelState, Instant) -> T + Send + 'static,
    ) -> Option<T> {
        let post = Arc::clone(&self.post);
        let now = Instant::now();
        spawn_blocking(move || work(&post, now)).await.ok()
    }

    /// Reports the health of the channel `name` in the journal and through the other channels.
    fn announce(name: &str, shared: &NotifierContext, news: HealthChange) {
        let what = Problem::Channel(name.to_owned());
        match news {
            HealthChange::Failing(why) => {
                let why = failed_channel(name, &why);
                tracing::warn!("{why}; the agent tries again");
                shared.report(name, EventKind::Degraded { what, why });
            }
            HealthChange::Works(after) => {
                let span = span(after);
                tracing::info!("notification channel {name} works again after {span}");
                let why = None;
                shared.report(name, EventKind::Recovered { what, after, why });
            }
            HealthChange::GaveUp(events, why) => {
                let events = counted(events, "event");
                tracing::warn!("notification channel {name}: {events} lost: {why}");
            }
        }
    }
}
