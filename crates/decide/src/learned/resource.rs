//! The state of one resource of one VM: its policy, consecutive readings and last changes.

use std::collections::VecDeque;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::boots::Boots;
use super::cache_growth::{CacheGrowth, CacheReads};
use super::kills::Kills;
use super::lead::Lead;
use super::load_memory::LoadMemory;
use super::offline_vcpus::OfflineVcpus;
use super::recent_need::RecentNeed;
use super::virtio_mem::Plugging;
use super::{BalloonState, Rise};
use crate::policy;
use crate::tuning::TUNING;
use vm_autoscale_model::{
    Caps, ChangeResult, MOST_CHANGES, Moment, Outcome, Per, PolicyKind, Size,
};

/// The state of one resource of one VM.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct ResourceLearned {
    /// The state of the current policy.
    #[serde(default, deserialize_with = "policy::State::read")]
    pub(crate) policy: Option<policy::State>,
    /// The state of the other policy, while a schedule window or the admin has replaced it.
    #[serde(default, deserialize_with = "policy::State::read")]
    parked: Option<policy::State>,
    /// Consecutive readings at which the policy wants less.
    #[serde(default)]
    pub(crate) low: ConsecutiveReadings,
    /// Consecutive readings at which the agent could reclaim from the VM.
    #[serde(default)]
    pub(crate) calm: ConsecutiveReadings,
    /// The time at which the node had no capacity for a scale-up. `None` once the node had capacity again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) refused: Option<Moment>,
    /// The total time of measurements, and the last one.
    #[serde(default)]
    watched: ObservationTime,
    /// The last change, in either direction, that had an effect.
    #[serde(default)]
    pub(crate) last_change: Option<Moment>,
    /// The time at which this node took the VM over. It starts the cooldowns, as a change does.
    #[serde(skip)]
    pub(super) taken_over: Option<Moment>,
    /// The number of skipped changes in a row, and the time of the last one.
    #[serde(skip)]
    skipped: Option<(u32, Moment)>,
    /// The last shrink that was applied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) last_shrink: Option<Moment>,
    /// The last shrink that was undone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) undone: Option<Moment>,
    /// The end of the time in which the guest keeps its page cache. `None` for CPU.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) keep_cache_until: Option<Moment>,
    /// The OOM kills in the guest. `None` for CPU.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) kills: Option<Kills>,
    /// Whether the guest brings plugged vCPUs online. Empty for memory.
    #[serde(default, skip_serializing_if = "OfflineVcpus::is_empty")]
    pub(crate) offline_vcpus: OfflineVcpus,
    /// The memory that came with the CPU load. Empty for memory.
    #[serde(default, skip_serializing_if = "LoadMemory::is_empty")]
    pub(crate) load_memory: LoadMemory,
    /// What a boot takes of a ceiling. Empty for CPU.
    #[serde(default, skip_serializing_if = "Boots::is_empty")]
    pub(crate) boots: Boots,
    /// Whether the guest uses its virtio-mem device. Empty for CPU.
    #[serde(default, skip_serializing_if = "Plugging::is_empty")]
    pub(crate) virtio_mem: Plugging,
    /// What a grown VM gets again at its next boot. Empty for CPU.
    #[serde(default, skip_serializing_if = "RecentNeed::is_empty")]
    pub(crate) recent_need: RecentNeed,
    /// The target of the balloon or of the memory limit. Empty for CPU.
    #[serde(default, skip_serializing_if = "BalloonState::is_empty")]
    pub(crate) balloon: BalloonState,
    /// Whether the agent has sized the resource by itself, and can have left it below its configured size. `None` in the state of 0.4.0
    /// and earlier, and for a VM that has migrated in without one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) was_automatic: Option<bool>,
    /// The rise of the need for memory.
    #[serde(skip)]
    pub(crate) rise: Rise,
    /// The size for the peak of the last minutes at the last tick; `None` if the guest could give up nothing.
    #[serde(skip)]
    pub(crate) in_use: Option<Size>,
    /// The time since which the guest has had growth that it does not use.
    #[serde(skip)]
    pub(crate) growth_unused_since: Option<Moment>,
    /// The last time at which the guest needed memory that the node did not have.
    #[serde(skip)]
    pub(crate) waited: Option<Moment>,
    /// The same within its configured size, while the guest was about to run out.
    #[serde(skip)]
    pub(crate) waited_within_size: Option<Moment>,
    /// The memory that the guest has got ahead of its last rise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "advance")]
    pub(crate) lead: Option<Lead>,
    /// The memory that the guest has got for its page cache above its configured size.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) cache_growth: Option<CacheGrowth>,
    /// The reads that can lead to such growth.
    #[serde(skip)]
    pub(crate) cache_reads: Option<CacheReads>,
    /// The minutes since 1970 of the last changes, oldest first; at most [`MOST_CHANGES`].
    #[serde(default)]
    pub(crate) changes: VecDeque<i64>,
}

/// After a longer time without a measurement, the watch time starts again: the VM was released or stopped, and can have
/// other work now.
const WATCH_VALID: Duration = Duration::from_secs(24 * 3600);

/// The time for which a change comes last after repeated skips. After it, the change gets a turn on a busy node too.
const LAST_AFTER_SKIPS: Duration = Duration::from_secs(30);

/// The time for which a resource was measured.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
struct ObservationTime {
    /// The total time in milliseconds.
    ms: u64,
    last: Option<Moment>,
}

/// Consecutive readings with the same result.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct ConsecutiveReadings {
    /// Their number.
    pub(crate) readings: u32,
    /// The time of the last reading. Memory is not read at every tick, so a repeated reading is not counted twice.
    last: Option<Moment>,
}

impl ConsecutiveReadings {
    /// The count after a reading that was made at `read`. `None` resets the count.
    pub(crate) fn after(self, read: Option<Moment>) -> Self {
        let readings = match read {
            None => 0,
            Some(_) => self.readings.saturating_add(u32::from(read != self.last)),
        };
        Self { readings, last: read }
    }
}

/// A cap on the number of changes that is reached.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct ReachedCap {
    pub(crate) most: u32,
    pub(crate) per: Per,
    pub(crate) until: Moment,
}

impl ResourceLearned {
    /// The last change, unless this node took the VM over since.
    pub(crate) fn last_change_here(&self) -> Option<Moment> {
        self.last_change.filter(|at| Some(*at) != self.taken_over)
    }

    /// The time until which a guest that reads heavily at `now` keeps its page cache up to its configured size. It is later if a shrink
    /// has caused the reads.
    pub(crate) fn cache_kept_until(&self, now: Moment) -> Moment {
        let was_shrunk = self
            .last_shrink
            .is_some_and(|at| at <= now && now.since(at) <= TUNING.cache_missed_after_shrink);
        if was_shrunk { now + TUNING.cache_kept_after_shrink } else { now + TUNING.peak_window }
    }

    /// Whether the node had no capacity recently.
    pub(crate) fn was_refused(&self, now: Moment) -> bool {
        self.refused.is_some_and(|at| now.since(at) < TUNING.hysteresis_lasts)
    }

    /// The time of the last skipped change, if it is recent and the change before it was skipped too.
    pub(crate) fn repeated_skip(&self, now: Moment) -> Option<Moment> {
        let (in_a_row, at) = self.skipped?;
        let distance = now.since(at).max(at.since(now));
        (in_a_row > 1 && distance < LAST_AFTER_SKIPS).then_some(at)
    }

    /// Counts a measurement at `now`. An interruption above `longest_interruption` does not count as watched.
    pub(crate) fn watch(&mut self, now: Moment, longest_interruption: Duration) {
        if let Some(last) = self.watched.last {
            let interruption = now.since(last);
            if interruption > WATCH_VALID {
                self.watched.ms = 0;
            } else if interruption <= longest_interruption {
                let ms = u64::try_from(interruption.as_millis()).unwrap_or(u64::MAX);
                self.watched.ms = self.watched.ms.saturating_add(ms);
            }
        }
        self.watched.last = Some(now);
    }

    pub(crate) fn last_measured(&self) -> Option<Moment> {
        self.watched.last
    }

    /// The earliest end of the watch time, if the resource was measured for less than `first`.
    pub(crate) fn watch_end(&self, first: Duration, now: Moment) -> Option<Moment> {
        let watched = Duration::from_millis(self.watched.ms);
        (watched < first).then(|| now + (first - watched))
    }

    /// Resets the consecutive readings after a change.
    pub(crate) fn reset_readings(&mut self) {
        self.low = ConsecutiveReadings::default();
        self.calm = ConsecutiveReadings::default();
    }

    /// Continues the watch of another node. That node stored the state at its last change, and has measured since.
    pub(super) fn continue_watch(&mut self) {
        self.watched.last = None;
    }

    /// Removes all that was learned from measurements.
    pub(super) fn forget_measurements(&mut self) {
        self.forget_policies();
        self.reset_readings();
        self.watched = ObservationTime::default();
        self.keep_cache_until = None;
        self.balloon = BalloonState::default();
        self.offline_vcpus = OfflineVcpus::default();
        self.load_memory = LoadMemory::default();
        self.boots = Boots::default();
        self.lead = None;
        self.cache_growth = None;
        self.cache_reads = None;
    }

    pub(crate) fn forget_policies(&mut self) {
        self.policy = None;
        self.parked = None;
        self.kills = None;
        self.rise = Rise::default();
    }

    pub(crate) fn take_policies(&mut self, from: Self) {
        self.policy = from.policy;
        self.parked = from.parked;
        self.kills = from.kills;
    }

    /// The state of the policy `kind`; a new one if there is none.
    pub(crate) fn policy(&mut self, kind: PolicyKind) -> &mut policy::State {
        let is_it = |state: &policy::State| state.belongs_to_policy(kind);
        if !self.policy.as_ref().is_some_and(is_it) {
            std::mem::swap(&mut self.policy, &mut self.parked);
            if !self.policy.as_ref().is_some_and(is_it) {
                self.policy = Some(policy::State::new(kind));
            }
        }
        // The code above stores a state in every case.
        self.policy.get_or_insert_with(|| policy::State::new(kind))
    }

    /// Stores the times that follow from the result of a change.
    pub(super) fn record_change(&mut self, done: &ChangeResult) {
        let skips = self.skipped.take().map_or(0, |(in_a_row, _)| in_a_row);
        self.balloon.record_change(done);
        self.lead = Lead::after(self.lead, done);
        self.cache_growth = CacheGrowth::after(self.cache_growth, done);
        self.offline_vcpus.record_change(done);
        if done.outcome.moved() {
            self.last_change = Some(done.at);
            self.cache_reads = None;
            self.reset_readings();
            self.count_change(done.at);
        }
        match done.outcome {
            _ if done.outcome.is_on_course() && !done.change.grows() => {
                self.last_shrink = Some(done.at);
            }
            Outcome::Skipped(_) => self.skipped = Some((skips.saturating_add(1), done.at)),
            Outcome::Undone(_) => self.undone = Some(done.at),
            _ => {}
        }
    }

    pub(crate) fn count_change(&mut self, at: Moment) {
        self.changes.push_back(at.minute());
        while self.changes.len() > MOST_CHANGES as usize {
            self.changes.pop_front();
        }
    }

    /// The cap that allows fewer than `wanted` more changes at `now`, and the time at which it allows them again.
    pub(crate) fn capped(&self, caps: &Caps, wanted: u32, now: Moment) -> Option<ReachedCap> {
        let minute = now.minute();
        let caps = [(caps.per_hour, 60, Per::Hour), (caps.per_day, 24 * 60, Per::Day)];
        let full = caps.into_iter().filter_map(|(most, span, per)| {
            let most = most?;
            // Changes with a time in the future come from a wrong clock: they count as made now.
            let ages = self.changes.iter().map(|at| (minute - at).max(0));
            let mut recent: Vec<i64> = ages.filter(|age| *age < span).collect();
            recent.sort_unstable();
            let capacity = most as usize;
            let may_be = capacity.saturating_sub(wanted as usize);
            if recent.len() <= may_be {
                return None;
            }
            // The cap allows changes again when the change at this position is older than the span.
            let age = recent.get(may_be).copied().unwrap_or(0);
            let minutes = u64::try_from(span - age).unwrap_or(0);
            let until = now + Duration::from_secs(minutes * 60);
            Some(ReachedCap { most, per, until })
        });
        full.max_by_key(|capped| capped.until)
    }

    /// The end of the cooldown `span` after the last change, if it is not over at `now`.
    pub(crate) fn cooldown_end(&self, span: Duration, now: Moment) -> Option<Moment> {
        // A change with a time in the future comes from a wrong clock: it counts as made now.
        let until = self.last_change?.min(now) + span;
        (until > now).then_some(until)
    }
}
