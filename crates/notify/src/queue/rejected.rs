//! Messages that the server rejects.
//!
//! No status code says whether the message or the settings are at fault: Telegram answers 400 to an unknown chat, a mail
//! server 554 to a denied relay. Only another message shows it. So a rejected message steps aside for later ones, and
//! its events are given up only if the server accepts a later message and still rejects them.

use std::collections::BTreeSet;

use tokio::time::Instant;

use super::{Batch, Queue};
use crate::topic::DedupKey;
use vm_autoscale_model::Severity;

/// The number of rejections in a row after which a message steps aside, or is given up.
pub(super) const REJECTIONS: u32 = 5;

/// The numbers of the waiting events that were in a rejected message.
#[derive(Debug, Default)]
pub(super) struct Rejected {
    /// The server has accepted no message since. These events wait behind all others.
    undecided: BTreeSet<u64>,
    /// The server has accepted another message since.
    pub(super) at_fault: BTreeSet<u64>,
}

impl Queue {
    /// The keys in `waiting` of the events from which the next message is made.
    pub(super) fn next_places(&self, now: Instant) -> Vec<(Severity, u64)> {
        let (behind, ahead): (Vec<_>, Vec<_>) =
            self.ready(now).partition(|(_, id)| self.rejected.undecided.contains(id));
        if ahead.is_empty() { behind } else { ahead }
    }

    /// Lets a later message go first, if the server keeps rejecting the present one.
    pub(super) fn step_aside(&mut self, now: Instant) {
        let Rejected { undecided, at_fault } = &self.rejected;
        // After the first message, one rejection is enough: otherwise each would take hours with the long pauses.
        let enough = if undecided.is_empty() { REJECTIONS } else { 1 };
        let has_other = self.ready(now).any(|(_, id)| !undecided.contains(&id));
        let is_stuck = |batch: &mut Batch| {
            batch.rejections >= enough
                && !batch.items.iter().any(|item| at_fault.contains(&item.id))
                && has_other
        };
        let Some(batch) = self.outgoing.take_if(is_stuck) else {
            return;
        };
        let rejected = batch.items.iter().map(|item| item.id);
        self.rejected.undecided.extend(rejected);
        self.put_back(batch);
        let waiting: BTreeSet<u64> = self.waiting.keys().map(|(_, id)| *id).collect();
        self.rejected.undecided.retain(|id| waiting.contains(id));
        self.health.try_now(now);
    }

    /// Notes that the settings are right, so that the rejected events themselves are at fault if they fail again.
    pub(super) fn note_delivery(&mut self) {
        let undecided = std::mem::take(&mut self.rejected.undecided);
        let waiting = self.waiting.keys().map(|(_, id)| *id);
        let was_rejected = |id: &u64| undecided.contains(id) || self.rejected.at_fault.contains(id);
        self.rejected.at_fault = waiting.filter(was_rejected).collect();
    }

    /// Drops the events of the rejected message that are known to be at fault, and returns their number.
    pub(super) fn give_up(&mut self) -> usize {
        let at_fault = &self.rejected.at_fault;
        let is_hopeless = |batch: &mut Batch| {
            batch.rejections >= REJECTIONS
                && batch.items.iter().any(|item| at_fault.contains(&item.id))
        };
        let Some(mut batch) = self.outgoing.take_if(is_hopeless) else {
            return 0;
        };
        let before = batch.items.len();
        batch.items.retain(|item| !at_fault.contains(&item.id));
        let lost = before - batch.items.len();
        self.put_back(batch);
        lost
    }

    /// Forgets what the rejections have shown, because the settings are new. The events go out in their order.
    pub(super) fn forget_rejections(&mut self) {
        self.rejected = Rejected::default();
    }

    /// Returns the events of `batch` to the waiting ones. A newer event with the same meaning counts the older one.
    fn put_back(&mut self, batch: Batch) {
        for (severity, count) in batch.dropped {
            *self.dropped.entry(severity).or_default() += count;
        }
        for mut item in batch.items {
            let key = DedupKey::for_event(&item.event);
            item.more += self.sent.remove(&key).map_or(0, |sent| sent.more);
            let place = self.places.get(&key);
            match place.and_then(|place| self.waiting.get_mut(place)) {
                Some(newer) => newer.more += 1 + item.more,
                None => self.add(item),
            }
        }
    }
}
