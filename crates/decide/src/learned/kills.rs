//! The scale-up after an OOM kill in the guest. It applies with every policy.
//!
//! A guest that does not count its kills has probably had one if its usage suddenly drops from nearly all of its memory,
//! or after a fast rise that was about to fill it. A full page cache hides neither.

use serde::{Deserialize, Serialize};

use super::Rise;
use crate::gates::memory_margin;
use crate::policy::FULL;
use crate::tuning::TUNING;
use crate::usage::Usage;
use vm_autoscale_model::{Moment, Size};

/// The state for the memory of one guest.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Kills {
    /// The need and the allocation at the previous tick.
    before: Option<(Size, Size)>,
    /// The time of the guest's last statistics, and the allocation when the agent first saw them.
    statistics: Option<(Moment, Size)>,
    /// The time of a kill that the guest has counted and the node has not confirmed yet.
    unconfirmed: Option<Moment>,
    /// The time of the last kill and the size that the guest should have after it, until the guest has this size.
    growth: Option<(Moment, Size)>,
    #[serde(skip)]
    filling: Option<Filling>,
    /// The highest need that the guest has recently held from one reading to the next, with its time.
    #[serde(skip)]
    steady_peak: Option<(Size, Moment)>,
    /// The first and the last reading since the need has stopped rising.
    #[serde(skip)]
    calm: Option<(Moment, Moment)>,
    #[serde(skip)]
    is_idle: bool,
}

/// A fast rise that is about to fill its guest.
#[derive(Debug, Clone, Copy, PartialEq)]
struct Filling {
    /// The need that it can reach before the next reading.
    reaches: Size,
    /// The need below which that reading shows a kill.
    killed_below: Size,
}

impl Kills {
    /// Removes the pressure events from `usage` if the guest has grown since it reported them. QEMU repeats the last
    /// statistics for two seconds or more.
    pub(crate) fn ignore_outdated_pressure_events(&mut self, usage: &mut Usage, allocation: Size) {
        self.statistics.take_if(|(read, _)| *read != usage.read);
        let (_, had) = *self.statistics.get_or_insert((usage.read, allocation));
        if allocation > had {
            usage.under_pressure = false;
            usage.killed = usage.killed.and(Some(false));
        }
    }

    /// Adds the measurements of a tick. Returns whether they show a kill.
    pub(crate) fn record(
        &mut self,
        now: Moment,
        usage: &Usage,
        rise: &Rise,
        allocation: Size,
        max: Size,
    ) -> bool {
        self.record_steady_peak(usage, rise, now);
        let has_rested =
            self.calm.is_some_and(|(first, last)| last.since(first) >= TUNING.rise_lasts);
        let since = self.calm.map_or(now, |(since, _)| since);
        self.calm = (!rise.goes_on(now)).then_some((since, now));
        let dropped = self.dropped_from_full(usage, allocation, has_rested)
            | self.dropped_from_rise(usage, rise, allocation);
        if usage.killed == Some(true) {
            self.unconfirmed = Some(now);
        }
        let confirmed = self.unconfirmed.take_if(|_| usage.was_full);
        let killed = match usage.killed {
            Some(_) => confirmed
                .is_some_and(|at| at <= now && now.since(at) <= TUNING.kill_confirmed_within),
            None => dropped,
        };
        if killed {
            // Only a kill at the maximum shows that the maximum is too low.
            let most = if allocation < max * FULL { max } else { Size::INFINITE };
            self.growth = Some((now, most.min(allocation * TUNING.shortage_growth)));
        }
        self.growth = self.growth.filter(|(at, size)| {
            *at <= now && now.since(*at) <= TUNING.growth_waits && allocation < *size * FULL
        });
        killed
    }

    /// Ends the scale-up of a grown guest that has stayed idle after its kill. Up to its `configured` size, the scale-up keeps waiting: that
    /// keeps the memory of the guest from being reclaimed before its program starts again. If that memory `is_wanted`, nothing waits.
    pub(crate) fn follow_idle_guest(
        &mut self,
        now: Moment,
        usage: &Usage,
        allocation: Size,
        configured: Size,
        is_wanted: bool,
    ) {
        let is_low = self.growth.is_some_and(|(at, _)| at < now)
            && usage.need() < allocation * (TUNING.full_before_kill.0 - TUNING.drop_of_kill.0);
        self.is_idle = self.growth.is_some_and(|(at, _)| now.since(at) > TUNING.idle_growth_waits)
            && self.calm.is_some()
            && is_low;
        if self.is_idle && allocation * FULL > configured || is_low && is_wanted {
            self.growth = None;
        }
    }

    /// Whether the guest has stayed idle after its kill, so that the kill is no reason for a higher maximum.
    pub(crate) fn is_idle(&self) -> bool {
        self.is_idle
    }

    /// Forgets the previous usage, so that the next reading does not look like a drop.
    pub(crate) fn forget_usage(&mut self) {
        self.before = None;
        self.filling = None;
    }

    /// Notes that the node has refused growth. The size after a kill is a past peak, and a guest that waits for it gives up no memory.
    pub(crate) fn record_refusal(&mut self, now: Moment) {
        self.growth.take_if(|(at, _)| now.since(*at) >= TUNING.refused_growth_waits);
    }

    /// The size for the guest after a recent kill, until the guest has it.
    pub(crate) fn wanted_size(&self) -> Option<Size> {
        self.growth.map(|(_, size)| size)
    }

    fn record_steady_peak(&mut self, usage: &Usage, rise: &Rise, now: Moment) {
        let need = usage.need();
        self.steady_peak.take_if(|(_, at)| *at > now || now.since(*at) > TUNING.steady_peak_counts);
        if rise.speed() < TUNING.small_step.into()
            && self.steady_peak.is_none_or(|(peak, _)| need >= peak)
        {
            self.steady_peak = Some((need, now));
        }
    }

    /// Whether usage dropped after a rise that would have filled the guest before the next reading.
    fn dropped_from_rise(&mut self, usage: &Usage, rise: &Rise, allocation: Size) -> bool {
        let need = usage.need();
        // The balloon can have moved since the statistics.
        let held = self.statistics.map_or(allocation, |(_, held)| held);
        let next = Filling {
            reaches: need + rise.within(TUNING.unseen_rise),
            killed_below: need - held * TUNING.drop_of_kill,
        };
        let fills = rise.speed() > TUNING.fast_rise.per_second() && next.reaches >= held;
        let last = std::mem::replace(&mut self.filling, fills.then_some(next));
        // If a scale-up has outrun the rise since, the program has simply ended.
        last.is_some_and(|last| need <= last.killed_below && last.reaches >= allocation)
    }

    /// Whether usage dropped as it does after a kill. A spike counts as the usage before. The need `has_rested` until now, or not.
    fn dropped_from_full(&mut self, usage: &Usage, allocation: Size, has_rested: bool) -> bool {
        let need = usage.need();
        let Some((before, held)) = self.before.replace((need, allocation)) else {
            return false;
        };
        // A large guest can have gibibytes free at nine tenths of its memory.
        let reserve = Size::from(memory_margin(held.to_mib(), held.to_mib()));
        let dropped_from = |peak: Size, free: Size| {
            peak >= (held * TUNING.full_before_kill).max(held - free)
                && need <= peak.min(held) - held * TUNING.drop_of_kill
        };
        // The node does not see memory that the guest's kernel reserves without writing to it.
        let spike = Size::from(usage.spike.unwrap_or_default());
        // A peak that the guest has held was a job that fitted, and has ended.
        let was_held = self.steady_peak.is_some_and(|(peak, _)| spike <= peak + reserve);
        let has_fitted = has_rested && held - before >= TUNING.still_free.into();
        held == allocation
            && (!has_fitted && dropped_from(before, reserve)
                || !was_held && dropped_from(spike, reserve * 2.0))
    }
}
