//! Queues events for the channels, and runs one task for each channel.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{Instant, timeout_at};

use super::channel::NodeContext;
use super::outage::Outage;
use super::outbox::Outbox;
use super::queue::{Queue, Rules};
use super::settings::{ChannelSettings, Settings};
use super::spool;
use super::topic::recovery;
use super::wording::bounded;
use super::worker::{Worker, WorkerControl};
use vm_autoscale_host::clock;
use vm_autoscale_model::{Event, EventKind, Moment, counted, lock};

/// Event numbers for each millisecond. Numbers contain the time, so that they are unique over restarts.
const PER_MILLISECOND: u64 = 1_000;

pub struct Notifier(Arc<NotifierContext>);

pub(super) struct NotifierContext {
    pub(super) context: NodeContext,
    spool_dir: PathBuf,
    /// The highest event number so far.
    last_id: AtomicU64,
    channels: Mutex<BTreeMap<String, Channel>>,
    /// Whether a tick succeeded since the last call of the heartbeat.
    pub(super) healthy: AtomicBool,
    heartbeat: Mutex<Option<JoinHandle<()>>>,
    /// The reported failure of the heartbeat. It outlasts a reload, which is how an admin corrects the address.
    pub(super) heartbeat_outage: Mutex<Outage>,
}

/// A configured channel with its task. The task ends when `control` is dropped.
struct Channel {
    post: Arc<ChannelState>,
    control: watch::Sender<WorkerControl>,
    /// `None` while the agent stops.
    task: Option<JoinHandle<()>>,
}

/// The data that a channel's task shares with the notifier.
pub(super) struct ChannelState {
    pub(super) name: String,
    outbox: Mutex<Outbox>,
    pub(super) wake: Notify,
}

impl ChannelState {
    /// Locks the outbox, also after a panic of another thread: notifications must continue.
    pub(super) fn outbox(&self) -> MutexGuard<'_, Outbox> {
        lock(&self.outbox)
    }
}

impl Notifier {
    /// Starts one task for each channel, with the events that an earlier run saved in `spool_dir`. Needs a tokio
    /// runtime. If `spool_dir` cannot be written to, a warning is logged and events are kept in memory only.
    pub fn start(settings: &Settings, spool_dir: &Path, context: NodeContext) -> Self {
        let notifier = Self(Arc::new(NotifierContext {
            context,
            spool_dir: spool_dir.to_owned(),
            last_id: AtomicU64::new(0),
            channels: Mutex::default(),
            healthy: AtomicBool::new(false),
            heartbeat: Mutex::default(),
            heartbeat_outage: Mutex::default(),
        }));
        spool::convert(spool_dir);
        notifier.reload(settings);
        notifier
    }

    /// Queues an event for every channel whose route accepts it.
    ///
    /// Does not wait for a channel or the network. An important event is written to the page cache, so that the event
    /// is not lost if the process dies.
    pub fn notify(&self, event: &Event) {
        self.0.queue(event, |_, queue| queue.accepts(event));
    }

    /// Reports a successful tick. Without such reports the heartbeat stops.
    pub fn healthy(&self) {
        self.0.healthy.store(true, Ordering::Relaxed);
    }

    /// Applies new settings. The queue of a channel is kept if the channel keeps its name.
    pub fn reload(&self, settings: &Settings) {
        // Close the removed channels and delete their spool files.
        let known = |name: &str| settings.channels.contains_key(name);
        let mut channels = self.0.channels();
        for (_, removed) in channels.extract_if(.., |name, _| !known(name)) {
            removed.post.outbox().close();
        }
        let lost = spool::remove_others(&self.0.spool_dir, known);
        if lost > 0 {
            let lost = counted(lost, "notification");
            tracing::warn!("{lost} not sent: the channel was removed");
        }

        // Update the remaining channels in place, and open the new ones.
        for (name, channel) in &settings.channels {
            let rules = Rules {
                route: channel.route.clone(),
                max_per_hour: channel.max_per_hour,
                gather: settings.gather,
                repeat_after: settings.repeat_after,
            };
            match channels.get(name) {
                Some(known) => {
                    known.post.outbox().queue.set_rules(rules, Instant::now());
                    known.control.send_modify(|control| control.settings = channel.clone());
                }
                None => {
                    channels.insert(name.clone(), self.open(name, channel, rules));
                }
            }
        }
        drop(channels);

        let heartbeat = settings.heartbeat.clone();
        let task = heartbeat.map(|heartbeat| tokio::spawn(heartbeat.run(Arc::downgrade(&self.0))));
        self.0.replace_heartbeat(task);
    }

    fn open(&self, name: &str, settings: &ChannelSettings, rules: Rules) -> Channel {
        let outbox = Outbox::open(&self.0.spool_dir, name, rules, Instant::now());
        self.0.last_id.fetch_max(outbox.queue.last_id(), Ordering::Relaxed);
        let post = Arc::new(ChannelState {
            name: name.to_owned(),
            outbox: Mutex::new(outbox),
            wake: Notify::new(),
        });
        let (control, received) =
            watch::channel(WorkerControl { settings: settings.clone(), finish: false });
        let worker = Worker::new(Arc::downgrade(&self.0), Arc::clone(&post));
        let task = Some(tokio::spawn(worker.run(received)));
        Channel { post, control, task }
    }

    /// Sends the waiting events, for at most the duration `deadline`. Each channel stops at its first failure.
    /// Important events that were not sent are sent after the next start.
    pub async fn stop(&self, deadline: Duration) {
        let deadline = Instant::now() + deadline;
        self.0.replace_heartbeat(None);
        // A reload keeps the channels locked while it reads the disk.
        let shared = Arc::clone(&self.0);
        let finish = spawn_blocking(move || {
            let mut tasks = Vec::new();
            for (name, channel) in shared.channels().iter_mut() {
                channel.control.send_modify(|control| control.finish = true);
                tasks.extend(channel.task.take().map(|task| (name.clone(), task)));
            }
            tasks
        });
        let Ok(Ok(tasks)) = timeout_at(deadline, finish).await else {
            return tracing::warn!(
                "the disk does not answer: waiting notifications are not sent now"
            );
        };
        for (name, mut task) in tasks {
            if timeout_at(deadline, &mut task).await.is_err() {
                tracing::warn!(
                    "notification channel {name} was still sending when the agent stopped"
                );
                task.abort();
            }
        }
    }
}

impl NotifierContext {
    fn channels(&self) -> MutexGuard<'_, BTreeMap<String, Channel>> {
        lock(&self.channels)
    }

    fn channel_states(&self) -> Vec<Arc<ChannelState>> {
        let channels = self.channels();
        channels.values().map(|channel| Arc::clone(&channel.post)).collect()
    }

    fn replace_heartbeat(&self, task: Option<JoinHandle<()>>) {
        let mut heartbeat = lock(&self.heartbeat);
        if let Some(old) = std::mem::replace(&mut *heartbeat, task) {
            old.abort();
        }
    }

    /// Reports an event about the channel `about` through all other channels, even if their routes exclude it. The end
    /// of a problem goes only to the channels that reported its start or whose route accepts it.
    pub(super) fn report(&self, about: &str, kind: EventKind) {
        let event = Event { at: clock::now(), node: self.context.node.clone(), vm: None, kind };
        let ended = recovery(&event).is_some();
        self.queue(&event, |name, queue| name != about && (!ended || queue.accepts(&event)));
    }

    /// Queues `event` for every channel for which `takes` returns true.
    fn queue(&self, event: &Event, takes: impl Fn(&str, &Queue) -> bool) {
        let mut numbered = None;
        let now = Instant::now();
        for post in self.channel_states() {
            let mut outbox = post.outbox();
            if takes(&post.name, &outbox.queue) {
                let (id, event) = numbered
                    .get_or_insert_with(|| (self.number(event.at), Arc::new(bounded(event))));
                outbox.push(*id, Arc::clone(event), now);
                post.wake.notify_one();
            }
        }
    }

    /// A number for an event that happened at `at`.
    fn number(&self, at: Moment) -> u64 {
        let born = at.as_millis().unsigned_abs().saturating_mul(PER_MILLISECOND);
        let next = |last: u64| born.max(last.saturating_add(1));
        let update = |last| Some(next(last));
        let last = self.last_id.try_update(Ordering::Relaxed, Ordering::Relaxed, update);
        // The update always succeeds; both variants have the previous number.
        next(last.unwrap_or_else(|last| last))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{AT, node, refused};
    use crate::{Command, Kind};

    fn start(dir: &Path) -> Notifier {
        let command = Kind::Command(Command { program: "/bin/true".into(), args: Vec::new() });
        let mut settings = Settings { gather: Duration::from_secs(300), ..Settings::default() };
        let channel = ChannelSettings::new(command);
        settings.channels.insert("hook".to_owned(), channel);
        let context = NodeContext { node: node(), root: "/".into(), credentials: None };
        Notifier::start(&settings, dir, context)
    }

    #[tokio::test]
    async fn event_numbers_rise_over_restarts_and_after_the_clock_is_set_back() {
        let dir = tempfile::tempdir().unwrap();
        start(dir.path()).notify(&refused(101, "no"));
        let first = start(dir.path()).0.channels()["hook"].post.outbox().queue.last_id();
        let notifier = start(dir.path());
        let second = notifier.0.number(AT - Duration::from_secs(3600));
        let third = notifier.0.number(AT);
        assert!(0 < first && first < second && second < third);
    }
}
