//! The memory that came with the present CPU load of a guest.
//!
//! A build starts a compiler for each CPU, so its memory grows with its vCPUs. The cache of a database does not. From outside, they differ
//! in when they took their memory: the database had it before its vCPUs became busy.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Rise;
use crate::tuning::TUNING;
use vm_autoscale_model::{Mib, Moment, Size};

/// The time after which memory counts as being there before the next load. A job can take its memory just before its CPU usage shows.
const SETTLES: Duration = Duration::from_secs(5);
/// The same for a guest that works on added vCPUs. Its job can still be starting workers for them.
const SETTLES_AT_WORK: Duration = Duration::from_mins(5);
/// The need of a build falls whenever a compiler ends, so the peak of one to two of these periods counts.
const PEAK_PERIOD: Duration = Duration::from_mins(1);
/// The time for which a rise is taken to go on. A compiler reaches its peak within it.
const RISE_GOES_ON: Duration = Duration::from_secs(30);

/// How busy the vCPUs of a guest are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Activity {
    /// The services of the guest start, and take the memory that they always have.
    Boots,
    /// The configured size is enough.
    Calm,
    /// The present size is enough.
    Works,
    Saturated,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct LoadMemory {
    /// The need before the load.
    before: Option<Mib>,
    /// The need at the start of the present time without saturation. It replaces `before` once it has settled.
    #[serde(skip)]
    unsettled: Option<(Mib, Moment)>,
    /// The highest need in the previous period and in the present one, and the start of the latter.
    #[serde(skip)]
    peaks: [Mib; 2],
    #[serde(skip)]
    period_began: Moment,
    /// The last need, and the time of its reading.
    #[serde(skip)]
    last: Option<(Mib, Moment)>,
    #[serde(skip)]
    rise: Rise,
}

/// The need of a guest, divided by the beginning of its load.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct NeedOfLoad {
    pub(crate) before: Size,
    /// The memory that came with the load.
    pub(crate) taken: Size,
    /// The same if the present rise goes on.
    pub(crate) expected: Size,
}

impl LoadMemory {
    pub(crate) fn is_empty(&self) -> bool {
        self.before.is_none()
    }

    /// Adds the `need` that was `read` at this time, and the guest's `activity` at `now`.
    pub(crate) fn record(&mut self, need: Mib, read: Moment, activity: Activity, now: Moment) {
        // A calm guest is read only every few seconds. A rise that begins with its load would look slower over all of that time.
        let is_new = self.last.replace((need, read)) != Some((need, read));
        if is_new || activity != Activity::Saturated {
            self.rise.record(need.into(), now);
        }
        if !(self.period_began..self.period_began + PEAK_PERIOD).contains(&now) {
            self.peaks = [self.peaks[1], need];
            self.period_began = now;
        }
        self.peaks[1] = self.peaks[1].max(need);
        self.before = Some(self.before.map_or(need, |before| before.min(need)));

        let settles = match activity {
            Activity::Boots => Duration::ZERO,
            Activity::Calm => SETTLES,
            Activity::Works => SETTLES_AT_WORK,
            Activity::Saturated => {
                self.unsettled = None;
                return;
            }
        };
        self.unsettled.take_if(|(_, since)| *since > now);
        let (earlier, since) = *self.unsettled.get_or_insert((need, now));
        if now.since(since) >= settles {
            self.before = Some(earlier.min(need));
            self.unsettled = Some((need, now));
            self.peaks = [need; 2];
        }
    }

    /// `None` if the load has brought no more memory than the need of a guest at rest varies.
    pub(crate) fn need(&self) -> Option<NeedOfLoad> {
        let before = Size::from(self.before?);
        let (need, _) = self.last?;
        let taken = Size::from(self.peaks[0].max(self.peaks[1])) - before;
        let soon = Size::from(need) + self.rise.within(RISE_GOES_ON);
        (taken >= TUNING.small_step.into()).then_some(NeedOfLoad {
            before,
            taken,
            expected: taken.max(soon - before),
        })
    }
}
