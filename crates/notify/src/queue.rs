//! The queue of one channel: deduplication, gathering, digests, rate limit and back-off.
//!
//! The functions have no side effects: the time is an argument, and nothing is sent or written here.

mod health;
mod rejected;
mod rises;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::channel::SendResult;
use super::settings::Route;
use super::topic::{DedupKey, is_weekly, problems, recovery};
use health::Health;
use rejected::Rejected;
use rises::Rise;
use vm_autoscale_model::{Event, Problem, Severity, VmId};

/// The maximum number of waiting events. An event has a few kilobytes, so a channel that fails for days costs a few
/// megabytes.
pub(super) const QUEUE: usize = 500;
/// The maximum number of keys for deduplication.
const KEYS: usize = 2_000;
/// The maximum number of open problems.
const PROBLEMS: usize = 2_000;
/// More waiting events than this are sent as one digest.
const SINGLY: usize = 3;
/// The number of messages that can be sent at once before the hourly rate applies.
const BURST: f64 = 5.0;
/// Events of this severity and above are kept over a restart, as is the weekly summary.
const IMPORTANT: Severity = Severity::Warning;

/// The number of events that were dropped, by severity.
pub(super) type DropCounts = BTreeMap<Severity, u32>;

/// One waiting event.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Item {
    /// The number of the event. Numbers rise, also over restarts.
    pub(super) id: u64,
    /// The number of events with the same meaning that were left out since the last message.
    pub(super) more: u32,
    /// Whether the event is kept over a restart.
    #[serde(skip, default = "important_by_default")]
    pub(super) important: bool,
    pub(super) event: Arc<Event>,
}

/// The default of `important` for events in a file: only important events are saved.
fn important_by_default() -> bool {
    true
}

/// The events of one message. They stay the same for all attempts.
#[derive(Debug, Clone, PartialEq, Default)]
pub(super) struct Batch {
    /// The events, oldest first; at least one.
    pub(super) items: Vec<Item>,
    /// The events that were dropped since the last message.
    pub(super) dropped: DropCounts,
    /// Whether an earlier attempt may have delivered the message.
    pub(super) repeat: bool,
    /// The number of rejections by the server in a row.
    pub(super) rejections: u32,
}

/// The part of a queue that is kept over a restart.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub(super) struct StoredQueue {
    /// The events of the message that was being sent.
    pub(super) sending: Vec<Item>,
    pub(super) waiting: Vec<Item>,
    /// Problems that were reported and have not ended.
    pub(super) open: BTreeSet<Problem>,
    /// Dropped events that no message has reported yet.
    pub(super) dropped: DropCounts,
    /// Events that were queued after the other fields were written.
    #[serde(skip)]
    pub(super) since: Vec<Item>,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Next {
    /// Nothing waits.
    Idle,
    /// Wait until this time.
    At(Instant),
    /// Send the batch, and pass the answer to [`Queue::record_answer`].
    Send(Batch),
}

#[derive(Debug, Clone, PartialEq)]
pub(super) enum HealthChange {
    /// The channel fails, with the reason. Reported once.
    Failing(String),
    /// The channel works again after this time.
    Works(Duration),
    /// The server accepts other messages, but not this number of events, which are lost; with the reason.
    GaveUp(usize, String),
}

/// The rules for the events that a channel gets, and for the rate of its messages.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Rules {
    pub(super) route: Route,
    pub(super) max_per_hour: u32,
    pub(super) gather: Duration,
    pub(super) repeat_after: Duration,
}

/// A sent event: its time, the number of repetitions since, and the problems that it started.
struct Sent {
    at: Instant,
    more: u32,
    problems: Vec<Problem>,
}

/// The waiting events of one channel.
pub(super) struct Queue {
    rules: Rules,
    /// Sorted by severity and age: the first event is dropped first.
    waiting: BTreeMap<(Severity, u64), Item>,
    /// The key in `waiting` of the event with this meaning.
    places: HashMap<DedupKey, (Severity, u64)>,
    dropped: DropCounts,
    sent: HashMap<DedupKey, Sent>,
    open: BTreeSet<Problem>,
    gathered: Instant,
    rises: BTreeMap<VmId, Rise>,
    tokens: f64,
    counted: Instant,
    outgoing: Option<Batch>,
    rejected: Rejected,
    health: Health,
    draining: bool,
}

impl Queue {
    /// A queue with the events that an earlier run of the agent saved.
    pub(super) fn new(
        rules: Rules,
        saved: StoredQueue,
        now: Instant,
        random: fastrand::Rng,
    ) -> Self {
        let mut queue = Self {
            rules,
            waiting: BTreeMap::new(),
            places: HashMap::new(),
            dropped: saved.dropped,
            sent: HashMap::new(),
            open: saved.open,
            gathered: now,
            rises: BTreeMap::new(),
            tokens: BURST,
            counted: now,
            outgoing: None,
            rejected: Rejected::default(),
            health: Health::new(now, random),
            draining: false,
        };
        // The earlier run may have delivered this message without recording the answer.
        if !saved.sending.is_empty() {
            queue.outgoing = Some(Batch {
                items: saved.sending,
                dropped: std::mem::take(&mut queue.dropped),
                repeat: true,
                rejections: 0,
            });
        }
        saved.waiting.into_iter().for_each(|item| queue.add(item));
        // These events are newer than `saved.open`, so the queue must still track their problems.
        for item in saved.since {
            queue.track_problems(&item.event);
            queue.add(item);
        }
        queue
    }

    /// The part of the queue that is kept over a restart.
    pub(super) fn saved(&self) -> StoredQueue {
        let important = |item: &&Item| item.important;
        let sending = self.outgoing.iter().flat_map(|batch| &batch.items);
        let mut dropped = DropCounts::new();
        let outgoing = self.outgoing.iter().flat_map(|batch| &batch.dropped);
        for (severity, count) in outgoing.chain(&self.dropped) {
            if *severity >= IMPORTANT {
                *dropped.entry(*severity).or_default() += count;
            }
        }
        StoredQueue {
            sending: sending.filter(important).cloned().collect(),
            waiting: self.waiting.values().filter(important).cloned().collect(),
            open: self.open.clone(),
            dropped,
            since: Vec::new(),
        }
    }

    /// Sets new rules after a reload. A failing channel is tried again at once.
    pub(super) fn set_rules(&mut self, rules: Rules, now: Instant) {
        self.rules = rules;
        self.forget_rejections();
        self.health.try_now(now);
    }

    /// The highest number of an event in the queue; 0 if the queue is empty.
    pub(super) fn last_id(&self) -> u64 {
        let outgoing = self.outgoing.iter().flat_map(|batch| &batch.items);
        let ids = outgoing.chain(self.waiting.values()).map(|item| item.id);
        ids.max().unwrap_or(0)
    }

    /// Whether a message is being sent or tried again.
    pub(super) fn is_sending(&self) -> bool {
        self.outgoing.is_some()
    }

    /// Sends all events without further waits, because the agent stops.
    pub(super) fn drain(&mut self) {
        self.draining = true;
    }

    /// Whether the channel gets `event`. A channel that reported a problem also reports its end.
    pub(super) fn accepts(&self, event: &Event) -> bool {
        self.ends_a_problem(event) || self.rules.route.accepts(event)
    }

    fn ends_a_problem(&self, event: &Event) -> bool {
        recovery(event).is_some_and(|what| self.open.contains(what))
    }

    /// Adds an event, except if an event with the same meaning was just sent. Returns the waiting event.
    pub(super) fn push(&mut self, id: u64, event: Arc<Event>, now: Instant) -> Option<Item> {
        let ends = self.ends_a_problem(&event);
        let important = ends || event.severity() >= IMPORTANT || is_weekly(&event);
        self.track_problems(&event);
        let key = DedupKey::for_event(&event);
        let place = self.places.get(&key);
        let mut more = 0;
        if let Some(same) = place.and_then(|place| self.waiting.get(place)) {
            more = same.more + 1;
        } else if let Some(sent) = self.sent.get_mut(&key) {
            // The end of a problem is always sent: the problem may have started and ended a second time.
            if !ends && now < sent.at + self.rules.repeat_after {
                sent.more += 1;
                return None;
            }
            more = std::mem::take(&mut sent.more);
        }
        if self.ready(now).next().is_none() {
            self.gathered = now + self.rules.gather;
        }
        let item = Item { id, more, important, event };
        self.follow_rise(&item, now);
        self.add(item.clone());
        Some(item)
    }

    /// Adds an event, which replaces one with the same meaning. If too many events wait, the least severe is dropped.
    fn add(&mut self, item: Item) {
        let place = (item.event.severity(), item.id);
        let key = DedupKey::for_event(&item.event);
        if let Some(same) = self.places.insert(key, place) {
            self.waiting.remove(&same);
        }
        self.waiting.insert(place, item);
        if self.waiting.len() > QUEUE
            && let Some(((severity, _), item)) = self.waiting.pop_first()
        {
            self.places.remove(&DedupKey::for_event(&item.event));
            *self.dropped.entry(severity).or_default() += 1 + item.more;
        }
    }

    /// Updates the open problems. After the end of a problem, its next start is sent again.
    fn track_problems(&mut self, event: &Event) {
        if self.open.len() < PROBLEMS {
            self.open.extend(problems(event));
        }
        if let Some(ended) = recovery(event) {
            self.open.remove(ended);
            self.sent.retain(|_, sent| !sent.problems.iter().any(|what| what == ended));
        }
    }

    /// The action for now. After [`Next::Send`], call [`Self::record_answer`] before the next call.
    pub(super) fn next(&mut self, now: Instant) -> Next {
        if self.outgoing.is_none() && self.waiting.is_empty() {
            return Next::Idle;
        }
        self.step_aside(now);
        let not_before = self.health.not_before();
        if now < not_before && !self.draining {
            return Next::At(not_before);
        }
        if let Some(batch) = &self.outgoing {
            return Next::Send(batch.clone());
        }
        let held = self.waiting.values().map(|item| self.held_until(item, now));
        if let Some(Some(first_end)) = held.min() {
            return Next::At(first_end);
        }
        let passed = now.saturating_duration_since(self.counted).as_secs_f64();
        let per_second = f64::from(self.rules.max_per_hour.max(1)) / 3600.0;
        self.tokens = (self.tokens + passed * per_second).min(BURST);
        self.counted = now;
        if !self.draining {
            if now < self.gathered {
                return Next::At(self.gathered);
            }
            if self.tokens < 1.0 {
                let wait = (1.0 - self.tokens) / per_second;
                // One millisecond more, because rounding could wake the worker too early.
                return Next::At(now + Duration::from_secs_f64(wait) + Duration::from_millis(1));
            }
            self.tokens -= 1.0;
        }
        let batch = self.take_batch(now);
        self.outgoing = Some(batch.clone());
        Next::Send(batch)
    }

    /// Takes the oldest event or rise, or all events as a digest. The weekly summary is no part of a digest.
    fn take_batch(&mut self, now: Instant) -> Batch {
        let mut places = self.next_places(now);
        places.sort_by_key(|(_, id)| *id);
        let is_summary = |place: &_| self.waiting.get(place).is_some_and(|it| is_weekly(&it.event));
        let mut dropped = DropCounts::new();
        if places.first().is_some_and(is_summary) {
            places.truncate(1);
        } else {
            places.retain(|place| !is_summary(place));
            dropped = std::mem::take(&mut self.dropped);
            let first = self.with_first(&places);
            if places.len() - first.len() < SINGLY && dropped.is_empty() {
                places = first;
            }
        }
        let taken = places.iter().filter_map(|place| self.waiting.remove(place));
        let items: Vec<Item> = taken.collect();

        // Remember the events as sent, to suppress their repeats for `repeat_after`. A count of repeats stays until a
        // message reports it.
        let repeat_after = self.rules.repeat_after;
        self.sent.retain(|_, sent| now < sent.at + repeat_after || sent.more > 0);
        if self.sent.len() > KEYS {
            // Too many different events: some may be sent twice.
            self.sent.clear();
        }
        for item in &items {
            let key = DedupKey::for_event(&item.event);
            self.places.remove(&key);
            let problems = problems(&item.event);
            // If the problem has ended meanwhile, its next start is sent.
            if problems.iter().all(|what| self.open.contains(what)) {
                let at = now;
                let more = 0;
                self.sent.insert(key, Sent { at, more, problems });
            }
        }
        Batch { items, dropped, ..Batch::default() }
    }

    /// Processes the answer to the last batch. Returns a change in the channel's health.
    pub(super) fn record_answer(
        &mut self,
        answer: &SendResult,
        now: Instant,
    ) -> Option<HealthChange> {
        let batch = self.outgoing.as_mut()?;
        match answer {
            SendResult::Delivered => {
                self.outgoing = None;
                self.note_delivery();
                self.health.succeeded(now)
            }
            SendResult::Retry { why, after, unsure } => {
                batch.repeat |= unsure;
                batch.rejections = 0;
                self.health.failed(why, *after, now, true)
            }
            SendResult::Refused { why } => self.health.failed(why, None, now, false),
            SendResult::Rejected { why } => {
                batch.rejections += 1;
                let lost = self.give_up();
                if lost == 0 {
                    return self.health.failed(why, None, now, false);
                }
                self.health.next_message(now);
                Some(HealthChange::GaveUp(lost, why.to_owned()))
            }
        }
    }
}

#[cfg(test)]
mod tests;
