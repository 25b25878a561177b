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
/// The peak of one to two of these periods counts. The need of a build falls whenever a compiler ends, and a new vCPU has no compiler yet.
const PEAK_PERIOD: Duration = Duration::from_mins(1);
/// The time for which a rise is taken to go on. A compiler reaches its peak within it.
const RISE_GOES_ON: Duration = Duration::from_mins(1);
/// The longest time for which a new load waits for a reading of its memory. The tick that sees the load usually gets one.
const AWAITS_READING: Duration = Duration::from_secs(4);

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
    /// The last tick without saturation.
    #[serde(skip)]
    had_enough: Option<Moment>,
    /// The most memory of the load for each vCPU, in the previous period and in the present one, and the start of the latter.
    #[serde(skip)]
    peaks: [Size; 2],
    #[serde(skip)]
    period_began: Moment,
    /// The last need, and the time of its reading.
    #[serde(skip)]
    last: Option<(Mib, Moment)>,
    #[serde(skip)]
    rise: Rise,
    /// The memory for each vCPU if the present rise goes on.
    #[serde(skip)]
    after_rise: Size,
}

/// The need of a guest, divided by the beginning of its load.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct NeedOfLoad {
    pub(crate) before: Size,
    /// The memory that came with the load, for each vCPU.
    pub(crate) taken: Size,
    /// The same if the present rise goes on; infinite while no reading shows the load.
    pub(crate) expected: Size,
}

impl LoadMemory {
    pub(crate) fn is_empty(&self) -> bool {
        self.before.is_none()
    }

    /// Adds the `need` that was `read` at this time, and the `activity` of the guest's `vcpus` at `now`.
    pub(crate) fn record(
        &mut self,
        need: Mib,
        read: Moment,
        vcpus: Size,
        activity: Activity,
        now: Moment,
    ) {
        // A calm guest is read only every few seconds. A rise that begins with its load would look slower over all of that time.
        let is_new = self.last.replace((need, read)) != Some((need, read));
        if is_new || activity != Activity::Saturated {
            self.rise.record(need.into(), now);
        }
        self.follow_activity(need, activity, now);

        let before = self.before.map_or(need, |before| before.min(need));
        self.before = Some(before);
        if !(self.period_began..self.period_began + PEAK_PERIOD).contains(&now) {
            self.peaks = [self.peaks[1], Size::ZERO];
            self.period_began = now;
        }
        self.after_rise = Size::ZERO;
        // The need of a guest at rest varies by less.
        let taken = need.saturating_sub(before);
        if taken >= TUNING.small_step {
            self.peaks[1] = self.peaks[1].max(Size::from(taken) / vcpus.0);
            self.after_rise = (Size::from(taken) + self.rise.within(RISE_GOES_ON)) / vcpus.0;
        }
    }

    /// Counts memory as being there before the next load, once the guest has had it for long enough without saturation.
    fn follow_activity(&mut self, need: Mib, activity: Activity, now: Moment) {
        let settles = match activity {
            Activity::Boots => Duration::ZERO,
            Activity::Calm => SETTLES,
            Activity::Works => SETTLES_AT_WORK,
            Activity::Saturated => {
                self.unsettled = None;
                return;
            }
        };
        self.had_enough = Some(now);
        self.unsettled.take_if(|(_, since)| *since > now);
        let (earlier, since) = *self.unsettled.get_or_insert((need, now));
        if now.since(since) >= settles {
            self.before = Some(earlier.min(need));
            self.unsettled = Some((need, now));
            self.peaks = [Size::ZERO; 2];
        }
    }

    /// `None` if the guest reports no memory.
    pub(crate) fn need(&self, now: Moment) -> Option<NeedOfLoad> {
        let (_, read) = self.last?;
        let taken = self.peaks[0].max(self.peaks[1]);
        let is_unread =
            |calm: Moment| read <= calm && calm < now && now.since(calm) <= AWAITS_READING;
        Some(NeedOfLoad {
            before: self.before?.into(),
            taken,
            expected: if self.had_enough.is_some_and(is_unread) {
                Size::INFINITE
            } else {
                taken.max(self.after_rise)
            },
        })
    }
}
