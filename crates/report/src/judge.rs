//! The verdict about one resource and its recommended size. `report`, `trends`, `rightsize` and the page all show this size.
//!
//! The size starts as the peak of the last 30 days with headroom. Everything else that is known about the guest is a floor
//! under it: pressure events, the admin's minimum, earlier peaks, and half of a VM's memory. A floor only prevents
//! shrinking. Only present pressure or a recent peak raises the recommendation above the configured size.

use std::collections::BTreeSet;
use std::time::Duration;

use super::past::Past;
use super::resize::Resize;
use vm_autoscale_history::{DailyPeak, NeedSpan};
use vm_autoscale_model::report::{
    EarlierPeak, HISTORY_FOR_LESS, NoAdvice, PeakSource, PressureEvent, PressureKind, ResourceNeed,
    SizeVerdict, is_full,
};
use vm_autoscale_model::{GuestKind, Mib, Moment, Resource, is_worth_a_cut, least_after_one_cut};

const HOUR: Duration = Duration::from_secs(3600);
/// A shorter past can lack the daily peak.
const DAY: Duration = Duration::from_secs(86_400);
/// A shorter past says no more than the present reading, apart from its peak of memory.
const LEAST_PAST: Duration = Duration::from_secs(600);
/// A guest is starved if it is full for this fraction of the time, half an hour a day. A boot or an upgrade is shorter.
const STARVED_FRACTION: f64 = 0.02;
/// The mean of a longer span hides a shortage of that length.
const FINE: Duration = Duration::from_secs(1800);
/// A guest is also starved if it is full now, and was for this time.
const STARVED_LATELY: Duration = Duration::from_secs(1800);
/// A guest is also starved if its memory ran out on this many days of the last week.
const STARVED_DAYS: usize = 3;
/// A guest is idle if its busiest minutes stay below this number of cores for [`IDLE_FRACTION`] of the time.
pub(crate) const IDLE_CORES: f64 = 0.1;
const IDLE_FRACTION: f64 = 0.95;
/// A guest that uses this many cores now is not idle, whatever its past.
const BUSY_CORES: f64 = 0.5;
/// A peak above this fraction of the memory leaves too little headroom for a fixed size.
pub(crate) const TIGHT: f64 = 0.9;
/// A need below this part of the memory is far from it, so more memory would only hold page cache.
const FAR_BELOW: f64 = 0.5;
/// The most values of a chart.
const CHART_POINTS: usize = 48;

/// The sizes of one resource, in cores or MiB.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Sizes {
    /// The present size.
    pub(crate) has: f64,
    /// The part of `has` that the guest can use now: less under auto-ballooning.
    pub(crate) usable: f64,
    /// The configured size.
    pub(crate) own: f64,
    /// The pending size that `rightsize` has set.
    pub(crate) pending: Option<f64>,
    /// The time of the `rightsize` that has cut the guest to `own`.
    pub(crate) cut_at: Option<Moment>,
    /// The minimum in the settings of the guest.
    pub(crate) minimum: Option<f64>,
}

/// The least size of a guest after each step. Each includes the one before.
#[derive(Debug, Clone, Copy)]
struct Floors {
    /// The recent peak with headroom.
    by_peak: f64,
    /// With the pressure events and the counted kills.
    by_pressure_events: f64,
    /// With the minimum, and all that a container has used.
    by_limits: f64,
    /// With the earlier peaks.
    least: f64,
}

/// The data about one resource, in cores or MiB.
pub(crate) struct Observed<'a> {
    pub(crate) resource: Resource,
    pub(crate) at: Moment,
    pub(crate) managed: bool,
    pub(crate) sizes: Sizes,
    pub(crate) now: Option<f64>,
    /// The OOM kills that the kernel has counted since the start of the guest.
    pub(crate) counted_kills: u64,
    /// The most memory that a container has used since its start, with page cache.
    pub(crate) most_used: Option<f64>,
    pub(crate) past: Past,
    pub(crate) guest: &'a Resize<'a>,
}

impl Observed<'_> {
    /// The verdict and the advice.
    pub(crate) fn judge(mut self) -> ResourceNeed {
        if self.past.length() < LEAST_PAST {
            let peaks = self.past.spans.drain(..).map(|span| span.peak);
            self.past.recorded_peak = peaks.chain(self.past.recorded_peak).reduce(f64::max);
        }
        self.end_remedied_pressure_events();
        let Sizes { has, own, .. } = self.sizes;
        let length = self.past.length();
        let mut need = ResourceNeed {
            has: Some(has),
            configured: Some(own),
            now: self.now,
            pressure_events: self.gravest_pressure_events(),
            unseen_kills: self.unseen_kills(),
            missing: self.past.missing.take().into_iter().collect(),
            ..ResourceNeed::default()
        };
        let Some(peak) = self.peak() else {
            return need;
        };

        let is_starved = self.is_starved();
        let earlier = self.earlier_peak().filter(|earlier| earlier.peak > peak);
        let floors = self.floors(peak, earlier, is_starved);
        let (verdict, size) = self.verdict_and_size(peak, floors.least, is_starved);
        let wait = self.wait();
        need = ResourceNeed {
            verdict,
            peak: Some(rounded(earlier.map_or(peak, |earlier| earlier.peak))),
            earlier_peak: earlier.map(|earlier| EarlierPeak {
                at: earlier.day,
                size_without: self.after_one_cut(floors.by_limits),
            }),
            size: Some(size),
            least: Some(floors.least),
            minimum: self.sizes.minimum.filter(|minimum| *minimum > floors.by_pressure_events),
            peak_source: Some(if length.is_zero() { PeakSource::Now } else { self.past.source }),
            days: rounded(length.div_duration_f64(DAY)),
            provisional: !wait.is_zero(),
            holds_from: (!wait.is_zero()).then(|| self.at + wait),
            full_hours: rounded(self.time_full(|_| true).div_duration_f64(HOUR)),
            from: self.past.spans.first().map(|span| span.from),
            chart: chart(&self.past.spans, self.at),
            ..need
        };
        self.advise(&mut need, size, floors);
        need
    }

    fn floors(&self, peak: f64, earlier: Option<DailyPeak>, is_starved: bool) -> Floors {
        let own = self.sizes.own;
        let by_peak = self.sufficient(peak).max(self.floor_at(peak));
        let by_kills = self.unseen_kills().map_or(0.0, |_| own);
        let by_pressure_events =
            by_peak.max(self.floor_of_pressure_events(is_starved)).max(by_kills);
        let limits = self.sizes.minimum.into_iter().chain(self.most_used);
        let by_limits = limits.map(|limit| self.floor_at(limit)).fold(by_pressure_events, f64::max);
        let by_earlier = earlier
            .map_or(0.0, |earlier| self.floor_at(self.sufficient(earlier.peak).max(earlier.peak)));
        Floors { by_peak, by_pressure_events, by_limits, least: by_limits.max(by_earlier) }
    }

    fn verdict_and_size(&self, peak: f64, least: f64, is_starved: bool) -> (SizeVerdict, f64) {
        let Sizes { has, own, .. } = self.sizes;
        let is_memory = self.resource == Resource::Memory;
        let after_cut = self.after_one_cut(least);
        // What the agent has added or reclaimed can change within seconds, so it has no part in a fixed size.
        let fixed = if is_memory { own } else { has.min(own) };
        let was_too_small = match self.resource {
            Resource::Memory => peak > fixed * TIGHT,
            Resource::Cpu => peak * TIGHT > fixed || (self.managed && peak > fixed),
        };
        let (verdict, size) = if is_starved {
            (SizeVerdict::Starved, least.max(has).max(own))
        } else if is_memory && !self.is_container() && self.is_much_smaller(after_cut) {
            (SizeVerdict::Oversized, after_cut)
        } else if self.is_idle() {
            (SizeVerdict::Idle, fixed)
        } else if was_too_small {
            (SizeVerdict::Fits, least.max(fixed))
        } else {
            (SizeVerdict::Fits, fixed)
        };
        match self.sizes.minimum {
            Some(minimum) if size > own || (self.managed && minimum > own) => {
                (verdict, size.max(self.fitting(minimum)))
            }
            // A container occupies only what it uses, so a lower limit frees nothing. It can still end a rare job, take the
            // cache of a database, or shrink a heap.
            _ if is_memory && self.is_container() => (verdict, size.max(own)),
            _ => (verdict, size),
        }
    }

    /// The size after one cut towards `least`.
    fn after_one_cut(&self, least: f64) -> f64 {
        if self.resource != Resource::Memory {
            return least;
        }
        let half = least_after_one_cut(Mib::from_f64(self.sizes.own));
        least.max(self.floor_at(half.as_f64()))
    }

    fn is_container(&self) -> bool {
        self.guest.config.kind() == GuestKind::Lxc
    }

    /// The size that holds `peak` with headroom.
    fn sufficient(&self, peak: f64) -> f64 {
        self.guest.sufficient(self.resource.amount(peak)).value()
    }

    fn fitting(&self, size: f64) -> f64 {
        self.guest.fitting(self.resource.amount(size)).value()
    }

    /// The smallest size from `size` on that can be set, but no more than the configured size.
    fn floor_at(&self, size: f64) -> f64 {
        match self.fitting(size) {
            fitting if fitting >= size => fitting.min(self.sizes.own),
            _ => self.sizes.own,
        }
    }

    /// Adds the advice to `need`.
    fn advise(&self, need: &mut ResourceNeed, size: f64, floors: Floors) {
        let Sizes { has, usable, own, .. } = self.sizes;
        // The agent serves the peaks of a managed guest that is not starved.
        let is_tight = !self.managed && self.resource == Resource::Memory;
        let grows = (need.is_starved() || is_tight) && size > has.max(own);
        let is_in_reach = self.reach().is_some_and(|(_, most)| most >= size);
        // The agent grows a guest for its cache only up to the configured size.
        let lasting: Vec<_> =
            need.pressure_events.iter().filter(|pressure_event| pressure_event.lasts).collect();
        let is_for_cache = matches!(lasting[..], [pressure_event] if pressure_event.kind == PressureKind::CacheMisses);
        need.grow_to = (grows && !is_in_reach && !is_for_cache).then_some(size);

        // The next start, also after a crash, would give the guest less than it needs by now.
        if !grows && self.sizes.pending.is_some_and(|pending| pending < own.min(floors.least)) {
            need.advised = Some(match need.verdict {
                SizeVerdict::Oversized => size,
                _ => own,
            });
            return;
        }
        let changes = grows || need.verdict == SizeVerdict::Oversized;
        need.no_advice = match self.sizes.pending {
            Some(pending) if changes && pending >= size && (grows || pending < own) => {
                Some(NoAdvice::Pending)
            }
            _ if grows => None,
            _ if need.is_starved() && usable < own => Some(NoAdvice::HeldBelow),
            _ if need.is_starved() && self.is_far_below(own) => None,
            _ if need.is_starved() => Some(NoAdvice::NoCapacity),
            _ if !self.is_much_smaller(floors.by_peak) => None,
            _ if !self.is_much_smaller(floors.by_pressure_events) => {
                Some(NoAdvice::WasUnderPressure)
            }
            _ if self.resource == Resource::Memory && self.is_container() => {
                Some(NoAdvice::GainsNothing)
            }
            _ if !self.is_much_smaller(floors.least) => None,
            _ if need.provisional => Some(NoAdvice::TooEarly),
            _ if self.resource == Resource::Cpu => Some(NoAdvice::GainsNothing),
            _ => None,
        };
        need.advised = (changes && need.no_advice.is_none()).then_some(size);
    }

    /// The agent reads an unmanaged guest only every ten seconds, so it can have missed that the guest has grown.
    fn end_remedied_pressure_events(&mut self) {
        if self.managed {
            return;
        }
        for pressure_event in &mut self.past.pressure_events {
            pressure_event.lasts &= pressure_event.size * 1.02 >= self.sizes.usable;
        }
    }

    /// One event of each kind: the lasting one, or else the last one at the largest size.
    fn gravest_pressure_events(&self) -> Vec<PressureEvent> {
        let mut pressure_events = self.past.pressure_events.clone();
        pressure_events.sort_by(|a, b| {
            let by_kind = (a.kind, b.lasts).cmp(&(b.kind, a.lasts));
            by_kind.then(b.size.total_cmp(&a.size)).then(b.last.cmp(&a.last))
        });
        pressure_events.dedup_by_key(|pressure_event| pressure_event.kind);
        pressure_events
    }

    fn kills(&self) -> impl Iterator<Item = &PressureEvent> {
        self.past
            .pressure_events
            .iter()
            .filter(|pressure_event| pressure_event.kind == PressureKind::OomKill)
    }

    /// The counted kills, unless the agent has seen one. Their time and the size of the guest at that time are unknown.
    fn unseen_kills(&self) -> Option<u64> {
        (self.counted_kills > 0 && self.kills().next().is_none()).then_some(self.counted_kills)
    }

    /// The highest peak before the last 30 days. An admin who has since made the guest smaller than a peak has declared it
    /// obsolete, and those before it. A managed guest can have had the larger size from the agent.
    fn earlier_peak(&self) -> Option<DailyPeak> {
        let own = self.sizes.own;
        let is_obsolete = |day: &&DailyPeak| !self.managed && day.peak > own && day.has > own;
        let valid = self.past.earlier.iter().rev().take_while(|day| !is_obsolete(day));
        valid.copied().max_by(|a, b| a.peak.total_cmp(&b.peak).then(a.day.cmp(&b.day)))
    }

    /// Whether the guest needs far less than the memory `size` now, and in its last span.
    fn is_far_below(&self, size: f64) -> bool {
        let lately = self.past.spans.last().map(|span| span.peak).into_iter().chain(self.now);
        self.resource == Resource::Memory && lately.fold(0.0, f64::max) < size * FAR_BELOW
    }

    /// The peak of the last 30 days.
    fn peak(&self) -> Option<f64> {
        let spans = self.past.spans.iter().map(|span| span.peak);
        let past = spans.reduce(f64::max);
        match self.resource {
            // The present reading covers seconds, not a minute. QEMU's own threads, and the rounding of earlier releases,
            // can raise the usage above all sizes that the guest had.
            Resource::Cpu => {
                let sizes = self.past.spans.iter().map(|span| span.has.ceil());
                let sizes = sizes.chain(self.reach().map(|(_, most)| most));
                Some(past.or(self.now)?.min(sizes.fold(self.sizes.has, f64::max)))
            }
            Resource::Memory => {
                let measured = past.into_iter().chain(self.now).reduce(f64::max)?;
                let unseen = self.kills().map(|kill| kill.size);
                Some(unseen.chain(self.past.recorded_peak).fold(measured, f64::max))
            }
        }
    }

    /// The least size that the pressure events allow: one with headroom above each size at which the guest was starved. A shortage
    /// that is over, or one of the page cache alone, asks for no more than the configured size.
    fn floor_of_pressure_events(&self, is_starved: bool) -> f64 {
        let is_of_cache = |pressure_event: &PressureEvent| {
            matches!(pressure_event.kind, PressureKind::Pressure | PressureKind::CacheMisses)
                && self.is_far_below(pressure_event.size)
        };
        let floor = |pressure_event: &PressureEvent| {
            if is_starved && pressure_event.lasts && !is_of_cache(pressure_event) {
                self.sufficient(pressure_event.size)
            } else {
                self.sufficient(pressure_event.size).min(self.sizes.own)
            }
        };
        self.past.pressure_events.iter().map(floor).fold(0.0, f64::max)
    }

    /// The time until there is enough data for a smaller size. An OOM kill hides the peak, so the week begins again,
    /// and so it does when a cut has become active.
    fn wait(&self) -> Duration {
        let Sizes { own, cut_at, .. } = self.sizes;
        let is_after_cut =
            |span: &NeedSpan| cut_at.is_none_or(|at| span.from >= at && span.has <= own * 1.02);
        let measured = self.past.time_with(is_after_cut);
        let since_kills = self.kills().map(|kill| self.at.since(kill.last));
        HISTORY_FOR_LESS.saturating_sub(since_kills.fold(measured, Duration::min))
    }

    fn is_starved(&self) -> bool {
        let starves = |pressure_event: &PressureEvent| {
            pressure_event.lasts
                && (pressure_event.kind.is_proof() || !self.is_far_below(pressure_event.size))
        };
        self.past.pressure_events.iter().any(starves)
            || self.was_often_full()
            || self.is_full_lately()
            || self.runs_out_of_memory_often()
    }

    /// The maximum of a managed guest, and the time since which it has that maximum.
    fn reach(&self) -> Option<(Moment, f64)> {
        if self.managed { self.past.maximum } else { None }
    }

    /// The size that the guest could have now in place of the `size` that it had at `then`. A shortage below the present
    /// size is remedied, and so is one from before the agent could grow the guest.
    fn remedied(&self, size: f64, then: Moment) -> f64 {
        let later = self.reach().filter(|(since, _)| then < *since);
        size.max(self.sizes.usable).max(later.map_or(0.0, |(_, most)| most))
    }

    /// The time of the `counted` spans whose means prove that the guest was full.
    fn time_full(&self, counted: impl Fn(&NeedSpan) -> bool) -> Duration {
        self.past.time_with(|span| {
            counted(span) && is_full(self.resource, span.mean, self.remedied(span.has, span.from))
        })
    }

    /// The mean of a long span can hide some hours at full usage. So a guest also counts as often full if the short spans
    /// say so, and the peaks and means of the long spans do not rule it out.
    fn was_often_full(&self) -> bool {
        let is_often = |full: Duration, of: Duration| full >= of.max(DAY).mul_f64(STARVED_FRACTION);
        let is_fine = |span: &NeedSpan| span.length <= FINE;
        let most_full = |span: &NeedSpan| {
            let size = self.remedied(span.has, span.from);
            let fraction = (span.mean / size).min(1.0);
            (is_full(self.resource, span.peak, size) && fraction > 0.0)
                .then(|| span.length.mul_f64(fraction))
        };
        let coarse = self.past.spans.iter().filter(|span| !is_fine(span));
        let all = self.past.length();
        let fine = self.time_full(is_fine);
        is_often(self.time_full(|_| true), all)
            || (is_often(fine, self.past.time_with(is_fine))
                && is_often(fine + coarse.filter_map(most_full).sum::<Duration>(), all))
    }

    fn is_full_lately(&self) -> bool {
        let usable = self.sizes.usable;
        let is_full = |need, size: f64| is_full(self.resource, need, size.max(usable));
        let last = self.past.spans.iter().rev();
        let last = last.take_while(|span| is_full(span.mean, span.has));
        // Without a past, the present reading decides. The agent knows better whether a managed guest can grow.
        let least =
            if self.managed { STARVED_LATELY } else { STARVED_LATELY.min(self.past.length()) };
        self.now.is_some_and(|now| is_full(now, usable))
            && last.map(|span| span.length).sum::<Duration>() >= least
    }

    fn runs_out_of_memory_often(&self) -> bool {
        let counts = |pressure_event: &&PressureEvent| {
            matches!(pressure_event.kind, PressureKind::OomKill | PressureKind::Full)
                && self.at.since(pressure_event.last) < HISTORY_FOR_LESS
                && pressure_event.size * 1.02 >= self.remedied(pressure_event.size, pressure_event.last)
                // The agent grows a guest that is full below its maximum.
                && self.reach().is_none_or(|(_, most)| pressure_event.size * 1.02 >= most)
        };
        let days = self.past.pressure_events.iter().filter(counts);
        days.map(|pressure_event| pressure_event.last.minute() / 1440)
            .collect::<BTreeSet<_>>()
            .len()
            >= STARVED_DAYS
    }

    /// The CPU usage of some hours says nothing about a day.
    fn is_idle(&self) -> bool {
        let quiet = self.past.time_with(|span| span.peak < IDLE_CORES);
        let all = self.past.length();
        let is_busy_now = self.now.is_some_and(|now| now >= BUSY_CORES);
        self.resource == Resource::Cpu
            && !is_busy_now
            && all >= DAY
            && quiet >= all.mul_f64(IDLE_FRACTION)
    }

    /// Whether the difference to the configured size is worth a change.
    fn is_much_smaller(&self, size: f64) -> bool {
        is_worth_a_cut(self.resource, self.sizes.own, size)
    }
}

/// The peaks of equal parts of the time from the first span to `end`.
fn chart(spans: &[NeedSpan], end: Moment) -> Vec<Option<f64>> {
    let Some(first) = spans.first() else {
        return Vec::new();
    };
    let points = CHART_POINTS.min(spans.len());
    let whole = end.since(first.from).max(LEAST_PAST);
    let index = |at: Moment| {
        let fraction = at.since(first.from).div_duration_f64(whole);
        ((fraction * points as f64) as usize).min(points - 1)
    };
    let mut peaks = vec![None::<f64>; points];
    for span in spans {
        let last = span.from + span.length.saturating_sub(Duration::from_secs(1));
        for peak in &mut peaks[index(span.from)..=index(last)] {
            *peak = Some(rounded(span.peak).max(peak.unwrap_or(0.0)));
        }
    }
    peaks
}

fn rounded(value: f64) -> f64 {
    (value * 1000.0).round() / 1000.0
}
