//! One rise is one message.
//!
//! A guest grows in several steps, seconds apart. Its scale-ups wait until they have ended, and then go out together. They stay
//! separate events, because a webhook gets the figures of each. No other event waits for them.

use std::time::Duration;

use tokio::time::Instant;

use super::{Item, Queue};
use crate::topic::scale_up;
use vm_autoscale_model::{Severity, VmId};

/// A rise has ended after this many gathering times without a scale-up, and at the latest after [`LONGEST_PAUSE`].
const GATHERINGS: u32 = 10;
const LONGEST_PAUSE: Duration = Duration::from_secs(30);
/// A rise that goes on is reported after this time.
const LONGEST_RISE: Duration = Duration::from_secs(300);

/// The waiting scale-ups of one guest.
#[derive(Debug, Clone, Copy)]
pub(super) struct Rise {
    began: Instant,
    ends: Instant,
}

/// The guest of `item`, if that is a scale-up.
fn rising_guest(item: &Item) -> Option<VmId> {
    scale_up(&item.event).map(|change| change.vm)
}

impl Queue {
    /// Begins or prolongs a rise, if `item` is a scale-up.
    pub(super) fn follow_rise(&mut self, item: &Item, now: Instant) {
        self.rises.retain(|_, rise| now < rise.ends);
        if let Some(vm) = rising_guest(item) {
            let began = self.rises.get(&vm).map_or(now, |rise| rise.began);
            let pause = (self.rules.gather * GATHERINGS).min(LONGEST_PAUSE);
            let ends = (now + pause).min(began + LONGEST_RISE);
            self.rises.insert(vm, Rise { began, ends });
        }
    }

    /// The time until which `item` waits for the end of its rise.
    pub(super) fn held_until(&self, item: &Item, now: Instant) -> Option<Instant> {
        let ends = self.rises.get(&rising_guest(item)?)?.ends;
        (now < ends && !self.draining).then_some(ends)
    }

    /// The keys in `waiting` of the events that wait for no rise.
    pub(super) fn ready(&self, now: Instant) -> impl Iterator<Item = (Severity, u64)> {
        let all = self.waiting.iter();
        all.filter(move |(_, item)| self.held_until(item, now).is_none()).map(|(place, _)| *place)
    }

    /// Those of `places` that make one message with the first of them.
    pub(super) fn with_first(&self, places: &[(Severity, u64)]) -> Vec<(Severity, u64)> {
        let guest = |place: &(Severity, u64)| rising_guest(self.waiting.get(place)?);
        let rising = places.first().and_then(guest);
        let all = places.iter().enumerate();
        all.filter(|(index, place)| *index == 0 || (rising.is_some() && guest(place) == rising))
            .map(|(_, place)| *place)
            .collect()
    }
}
