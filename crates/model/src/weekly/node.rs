//! What one node adds to the weekly summary. It is small enough for /etc/pve, whatever the number of guests.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{
    GrownGuest, MOST_STARVED, OversizedGuest, ScaleUps, SpareMemory, StarvedGuest, WEEK, WeekGuest,
};
use crate::report::{GuestNeed, NeedReport, NoAdvice, PressureEvent, PressureKind};
use crate::{
    Event, EventKind, Format, Mib, Moment, NodeName, Reason, Remedy, Resource, Stored, VmId,
};

/// A guest with up to this many times the size at which it was starved has not been enlarged since. A guest sees a little
/// less memory than it has.
const SAME_SIZE: f64 = 1.1;

/// The figures of one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeWeek {
    pub node: NodeName,
    /// The time of the figures.
    pub at: Moment,
    /// The number of guests; `None` if the node has no report, so that only its scale-ups are known.
    pub guests: Option<usize>,
    /// The guests that are starved, or were so during the week.
    pub starved: Vec<StarvedGuest>,
    /// Further guests that are starved now.
    pub more_starved: Vec<VmId>,
    /// The memory that could be freed.
    pub memory: SpareMemory,
    /// The scale-ups that served a guest.
    #[serde(rename = "growths")]
    pub scale_ups: ScaleUps,
}

impl Stored for NodeWeek {
    const FORMAT: Format = Format::NodeWeek;
}

impl NodeWeek {
    /// The week of `node` that ends at `now`, from its `report` and its `events`.
    pub fn new(node: NodeName, now: Moment, report: Option<&NeedReport>, events: &[Event]) -> Self {
        let guests = report.map_or(&[][..], |report| &report.guests);
        let mut memory = SpareMemory::default();
        guests.iter().for_each(|guest| memory.add(spare(guest)));
        Self {
            node,
            at: now,
            guests: report.map(|report| report.guests.len()),
            starved: guests.iter().filter_map(|it| starved(it, now)).collect(),
            more_starved: Vec::new(),
            memory,
            scale_ups: scale_ups(events.iter().filter(|event| event.at >= now - WEEK)),
        }
    }

    /// Describes only the starved guests that a summary could list. `known` were starved at the last one.
    #[must_use]
    pub fn shortened(mut self, known: &BTreeSet<VmId>) -> Self {
        self.starved.sort_by_key(StarvedGuest::rank);
        for guest in std::mem::take(&mut self.starved) {
            if !known.contains(&guest.guest.vmid) && self.starved.len() < MOST_STARVED {
                self.starved.push(guest);
            } else if guest.until.is_none() {
                self.more_starved.push(guest.guest.vmid);
            }
        }
        self.more_starved.sort();
        self
    }

    /// Whether the figures differ from `earlier` in more than amounts of memory, which change all the time.
    pub fn has_news_since(&self, earlier: &Self) -> bool {
        let outline = |of: &Self| {
            let starved = of.starved.iter();
            let starved = starved.map(|it| (it.guest.vmid, it.until.is_some(), it.next.clone()));
            let counts = (of.guests, of.memory.guests, of.scale_ups.count);
            (counts, starved.collect::<Vec<_>>(), of.more_starved.clone())
        };
        outline(self) != outline(earlier)
    }
}

/// Whether an event is a scale-up with which the agent met a need. Returning reclaimed memory does not count.
pub fn has_served(event: &EventKind) -> bool {
    let EventKind::Changed(done) = event else {
        return false;
    };
    let has_other_cause = matches!(
        done.change.reason.cause(),
        Reason::GetsBack { .. }
            | Reason::JustStarted
            | Reason::NeededBeforeBoot { .. }
            | Reason::TestsVcpus
            | Reason::OutsideLimits { .. }
    );
    done.outcome.moved() && done.change.grows() && !has_other_cause
}

fn named(guest: &GuestNeed) -> WeekGuest {
    WeekGuest {
        vmid: guest.vmid,
        kind: guest.kind,
        name: guest.name.clone(),
        node: guest.node.clone(),
    }
}

/// The shortage of `guest`: the present one, or else one of this week against which nothing has been done.
fn starved(guest: &GuestNeed, now: Moment) -> Option<StarvedGuest> {
    let lasts = guest.cpu.is_starved() || guest.memory.is_starved();
    let pressure_events = |resource: Resource| {
        let need = guest.resource(resource);
        let counts = move |pressure_event: &&PressureEvent| {
            let is_same_size = need.has.is_some_and(|has| has <= pressure_event.size * SAME_SIZE);
            // The other events make a managed guest grow.
            let is_unmet = if guest.managed {
                pressure_event.kind == PressureKind::OomKill || pressure_event.kind.is_refusal()
            } else {
                pressure_event.kind.is_proof()
            };
            if lasts {
                need.is_starved() && (pressure_event.lasts || pressure_event.last >= now - WEEK)
            } else {
                pressure_event.last >= now - WEEK && is_same_size && is_unmet
            }
        };
        need.pressure_events.iter().filter(counts)
    };
    let is_starved = |resource: &Resource| {
        guest.resource(*resource).is_starved() || pressure_events(*resource).next().is_some()
    };
    let resources: Vec<_> = Resource::ALL.into_iter().filter(is_starved).collect();
    if resources.is_empty() {
        return None;
    }
    let all = || Resource::ALL.into_iter().flat_map(pressure_events);
    let vm = guest.vmid;
    let is_cut = !guest.starved_after_rightsize(now).is_empty();
    let remedy = if is_cut { Some(Remedy::UndoRightsize) } else { guest.growth_step() };
    let next = remedy.and_then(|it| it.command(guest.kind, vm));
    let next = next.unwrap_or_else(|| format!("vm-autoscale report {vm}"));
    Some(StarvedGuest {
        guest: named(guest),
        resources,
        pressure_event: all().map(|pressure_event| pressure_event.kind).min(),
        until: if !lasts { all().map(|pressure_event| pressure_event.last).max() } else { None },
        next,
    })
}

/// The memory that `guest` alone could free.
fn spare(guest: &GuestNeed) -> SpareMemory {
    let need = &guest.memory;
    match need.configured.or(need.has).zip(need.advised) {
        Some((has, size)) if size < has => SpareMemory {
            guests: 1,
            excess_mib: Mib::from_f64(has - size),
            freed_mib: guest.freed_mib,
            provisional_mib: Mib::ZERO,
            largest: vec![OversizedGuest {
                guest: named(guest),
                has_mib: Mib::from_f64(has),
                size_mib: Mib::from_f64(size),
                freed_mib: guest.freed_mib,
            }],
        },
        _ if need.no_advice == Some(NoAdvice::TooEarly) => {
            SpareMemory { provisional_mib: guest.freed_mib, ..SpareMemory::default() }
        }
        _ => SpareMemory::default(),
    }
}

fn scale_ups<'a>(events: impl Iterator<Item = &'a Event>) -> ScaleUps {
    let mut guests = BTreeMap::new();
    for event in events.filter(|event| has_served(&event.kind)) {
        let Some(vm) = &event.vm else { continue };
        let EventKind::Changed(done) = &event.kind else { continue };
        let grown = guests.entry(vm.id).or_insert_with(|| GrownGuest {
            guest: WeekGuest {
                vmid: vm.id,
                kind: vm.kind,
                name: vm.name.clone(),
                node: event.node.clone(),
            },
            count: 0,
            up_to: Vec::new(),
        });
        grown.count += 1;
        grown.reach(done.now.get().unwrap_or(done.change.to));
    }
    let mut scale_ups = ScaleUps::default();
    scale_ups.add(ScaleUps {
        count: guests.values().map(|grown| grown.count).sum(),
        vmids: guests.keys().copied().collect(),
        most: guests.into_values().collect(),
    });
    scale_ups
}
