//! Finds the episodes in which a managed guest lacks memory or loses a program, and words one warning for each.
//!
//! An episode begins with a kill, or with a refusal that lasts while the guest is under memory pressure. It ends after [`EPISODE_ENDS`]
//! without either. A kill after a warning that named none gets a second warning, so that no loss is silent.

use std::collections::BTreeMap;
use std::time::Duration;

use vm_autoscale_model::report::GuestNeed;
use vm_autoscale_model::{
    Event, EventKind, GrowthLimit, Mib, Moment, NodeObstacle, Problem, Reason, Resource, Size,
    Verdict, VmId, VmRef, VmView,
};
use vm_autoscale_present::event;
use vm_autoscale_present::reason;
use vm_autoscale_present::{Loss, Shortage, ShortageCause, way_to_grow};

/// The time for which a refusal must last. Balloons serve an ordinary one sooner.
const REFUSAL_LASTS: Duration = Duration::from_secs(15);
/// The time for which a reading and a refusal explain a kill.
const EXPLAINS: Duration = Duration::from_secs(20);
/// A program that is restarted and killed again within this time belongs to the same episode.
const EPISODE_ENDS: Duration = Duration::from_mins(15);
/// The time for which the screens show an episode.
const SHOWN: Duration = Duration::from_hours(24);
/// A guest that needed less than this fraction of its memory was not seen to run out.
const NEARLY_FULL: f64 = 0.75;

/// The last warning about a guest.
#[derive(Debug, Clone)]
pub(super) struct Warned {
    pub(super) vm: VmRef,
    pub(super) at: Moment,
    pub(super) why: String,
    has_loss: bool,
    /// Whether the warning is that of a lasting problem about the guest's limits.
    pub(super) is_only_limit: bool,
    /// The last time at which the guest lacked memory or lost a program.
    lasts_until: Moment,
}

/// The last seconds of one guest.
#[derive(Debug, Default)]
struct Recent {
    /// The highest need, with its time.
    peak: (Mib, Moment),
    /// The last obstacle to a scale-up, with its time.
    refusal: Option<(ShortageCause, Moment)>,
    /// The first and the last time of a refusal under pressure.
    starved: Option<(Moment, Moment)>,
    /// The number of programs that the guest's kernel has killed since its boot.
    killed: Option<u64>,
}

#[derive(Debug, Default)]
pub(super) struct Shortages {
    recent: BTreeMap<VmId, Recent>,
    warned: BTreeMap<VmId, Warned>,
}

impl Shortages {
    /// Continues the episodes in `events`, oldest first.
    pub(super) fn in_events(events: &[Event]) -> Self {
        let mut shortages = Self::default();
        for event in events {
            if let Some(vm) = &event.vm
                && is_warning(&event.kind)
            {
                shortages.record(vm.clone(), &event.kind, event.at);
            }
        }
        shortages
    }

    /// The warnings of the last day.
    pub(super) fn shown(&self) -> impl Iterator<Item = &Warned> {
        self.warned.values()
    }

    /// Forgets old warnings, and the readings of guests that are no longer `managed`.
    pub(super) fn retain(&mut self, now: Moment, managed: impl Fn(VmId) -> bool) {
        self.warned.retain(|_, warned| now.since(warned.lasts_until) < SHOWN);
        self.recent.retain(|vm, _| managed(*vm));
    }

    /// Makes the `event` of a lasting problem the warning of its episode. Returns false if that has one already.
    pub(super) fn admits(&mut self, vm: Option<&VmRef>, event: &EventKind, now: Moment) -> bool {
        if !is_warning(event) {
            return true;
        }
        let Some(vm) = vm else {
            return true;
        };
        let is_new = self.episode(vm.id, now).is_none();
        if is_new {
            self.record(vm.clone(), event, now);
        }
        is_new
    }

    /// Follows the `verdict` about the memory of `vm`. Returns the warning that is due.
    pub(super) fn follow(
        &mut self,
        vm: &VmView,
        verdict: &Verdict,
        obstacle: NodeObstacle,
        assessed: Option<&GuestNeed>,
        now: Moment,
    ) -> Option<EventKind> {
        let recent = self.recent.entry(vm.id).or_default();
        let loss = recent.loss(vm, verdict);
        let has = Size::from(verdict.allocation.get()?).to_mib();
        let need = verdict.need.get().map_or(Mib::ZERO, |need| Size::from(need).to_mib());
        // A kill frees memory before the tick that shows it, so the earlier readings stay.
        if loss == Loss::NoneSeen && now.since(recent.peak.1) > EXPLAINS || need >= recent.peak.0 {
            recent.peak = (need, now);
        }
        recent.refusal.take_if(|(_, at)| now.since(*at) > EXPLAINS);
        let refusal = refusal(vm, verdict, obstacle, assessed);
        let is_under_pressure = vm.memory.need.value().is_some_and(|need| need.pressure);
        // A lasting problem reports a guest at its own limits.
        let is_refused = verdict.is_starved
            && is_under_pressure
            && refusal.as_ref().is_some_and(|cause| !matches!(cause, ShortageCause::Guest { .. }));
        recent.starved.take_if(|(_, last)| now.since(*last) > EXPLAINS);
        if is_refused {
            recent.starved.get_or_insert((now, now)).1 = now;
        }
        if refusal.is_none() && loss == Loss::NoneSeen {
            recent.refusal.take_if(|(cause, _)| matches!(cause, ShortageCause::Guest { .. }));
        }
        if let Some(cause) = refusal
            && (loss == Loss::NoneSeen || recent.refusal.is_none())
        {
            recent.refusal = Some((cause, now));
        }
        let has_lasted = is_refused
            && recent.starved.is_some_and(|(first, _)| now.since(first) >= REFUSAL_LASTS);
        if loss == Loss::NoneSeen && !has_lasted {
            return None;
        }

        let shortage = recent.shortage(has, loss, now);
        if let Some(episode) = self.episode(vm.id, now) {
            episode.lasts_until = now;
            if episode.has_loss || loss == Loss::NoneSeen {
                return None;
            }
        }
        let why = shortage.sentence(vm.kind(), vm.id);
        let resource = Resource::Memory;
        let event = match loss {
            Loss::NoneSeen => EventKind::Degraded { what: Problem::Shortage(vm.id), why },
            Loss::Inferred => EventKind::ProgramKilled { resource, count: 1, why },
            Loss::Counted(count) => EventKind::ProgramKilled { resource, count, why },
        };
        self.record(super::vm_ref(vm), &event, now);
        Some(event)
    }

    fn episode(&mut self, vm: VmId, now: Moment) -> Option<&mut Warned> {
        self.warned.get_mut(&vm).filter(|warned| now.since(warned.lasts_until) < EPISODE_ENDS)
    }

    fn record(&mut self, vm: VmRef, event: &EventKind, at: Moment) {
        let why = event::sentence(event, vm.kind);
        let has_loss = matches!(event, EventKind::ProgramKilled { .. });
        let is_only_limit = matches!(event, EventKind::WantsMore { .. });
        let why = if is_only_limit { format!("at {at}: {why}") } else { why };
        self.warned.insert(vm.id, Warned { vm, at, why, has_loss, is_only_limit, lasts_until: at });
    }
}

impl Recent {
    /// The programs that the guest has lost since the last tick.
    fn loss(&mut self, vm: &VmView, verdict: &Verdict) -> Loss {
        let before = self.killed;
        // While the guest does not answer, its last number stays valid. After its restart, the number is smaller.
        self.killed = vm.memory.killed.or(before);
        match self.killed.zip(before).map_or(0, |(now, before)| now.saturating_sub(before)) {
            0 if verdict.has_inferred_kill => Loss::Inferred,
            0 => Loss::NoneSeen,
            count => Loss::Counted(count),
        }
    }

    fn shortage(&self, had: Mib, loss: Loss, at: Moment) -> Shortage {
        let (need, _) = self.peak;
        let cause = match &self.refusal {
            Some((cause, _)) => cause.clone(),
            None if loss != Loss::Inferred && need.as_f64() < had.as_f64() * NEARLY_FULL => {
                ShortageCause::Unseen
            }
            None => ShortageCause::Speed,
        };
        Shortage { at, need, had, cause, loss }
    }
}

/// Whether `event` says that its guest lacks memory.
fn is_warning(event: &EventKind) -> bool {
    matches!(
        event,
        EventKind::ProgramKilled { .. }
            | EventKind::Degraded { what: Problem::Shortage(_), .. }
            | EventKind::WantsMore { resource: Resource::Memory, .. }
    )
}

/// What keeps memory from a guest that wants more, or takes memory that it uses.
fn refusal(
    vm: &VmView,
    verdict: &Verdict,
    obstacle: NodeObstacle,
    assessed: Option<&GuestNeed>,
) -> Option<ShortageCause> {
    let value = |amount: Option<_>| amount.map_or(Size::ZERO, Size::from);
    let wants_more = value(verdict.wanted) > value(verdict.allocation.get());
    let of_guest = |step: String| ShortageCause::Guest {
        why: reason::sentence(&verdict.reason, vm.kind(), None),
        step,
    };
    Some(match &verdict.reason {
        Reason::ReclaimedForNode { .. } if value(verdict.target) < value(verdict.need.get()) => {
            ShortageCause::TakenBack
        }
        Reason::AtMax { .. } | Reason::AtCeiling { .. } => of_guest(way_to_grow(verdict, assessed)),
        Reason::NoMethod { .. } | Reason::Fixed { .. } => {
            of_guest(format!("see `vm-autoscale doctor {}`", vm.id))
        }
        _ if !wants_more => return None,
        _ if vm.lock.as_deref() == Some("migrate") && vm.memory.virtio_mem.is_some() => {
            ShortageCause::Migration
        }
        Reason::HostFull { .. }
        | Reason::WaitsForCapacity { .. }
        | Reason::CutShort { by: GrowthLimit::Node, .. } => ShortageCause::Node(obstacle),
        Reason::Paused { .. } => ShortageCause::Pause,
        Reason::InProgress => return None,
        _ if verdict.target.is_some() => return None,
        _ => of_guest(format!("see `vm-autoscale explain {}`", vm.id)),
    })
}
