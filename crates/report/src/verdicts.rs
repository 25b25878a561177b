//! The report that the daemon keeps. It assesses a guest again as soon as something happens that can change its verdict.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::local::from_readings;
use super::past::Sources;
use super::preview_rightsize;
use vm_autoscale_history::Recorder;
use vm_autoscale_host::Job;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::report::{GuestNeed, NeedReport, PressureKind, SizeVerdict};
use vm_autoscale_model::{
    MemoryAccount, Moment, Power, Resource, Settings, Snapshot, VmId, sufficient_size,
};
use vm_autoscale_observe::{GuestReading, LocalGuest, Survey};
use vm_autoscale_options::VmConfig;

/// The time between two assessments of all guests. Each reads a month of every guest.
const ALL_EVERY: Duration = Duration::from_secs(3600);

/// What the daemon knew about a guest at its last assessment.
#[derive(Debug)]
struct Basis {
    config: Option<Arc<VmConfig>>,
    managed: bool,
    runs: bool,
    /// The pressure events that last, for CPU and memory.
    pressure: [Vec<PressureKind>; 2],
}

impl Basis {
    /// Whether a reading from the time of `self` also describes the guest at the time of `other`.
    fn is_same_guest(&self, other: &Self) -> bool {
        let is_same = match (&self.config, &other.config) {
            (Some(one), Some(other)) => Arc::ptr_eq(one, other) || one == other,
            (one, other) => one.is_none() && other.is_none(),
        };
        is_same && (self.managed, self.runs) == (other.managed, other.runs)
    }
}

/// The verdicts about the guests of this node.
#[derive(Debug, Default)]
pub(crate) struct SizeVerdicts {
    report: Option<Arc<NeedReport>>,
    /// Whether `report` has all guests. Before, it has those that were under pressure.
    is_complete: bool,
    /// The last time at which a verdict or an advice changed.
    changed: Option<Moment>,
    /// The settings of the last tick.
    settings: Arc<Settings>,
    bases: BTreeMap<VmId, Basis>,
    /// The readings of the last survey that still describe their guests.
    readings: BTreeMap<VmId, GuestReading>,
    /// The guests that wait for an assessment.
    due: BTreeSet<VmId>,
    is_all_due: bool,
    /// The time at which all guests are due. They are also due after the second survey, which knows the CPU usage.
    next_all: Option<Instant>,
    /// The result tells whether it has all guests.
    assessing: Job<(NeedReport, bool)>,
}

impl SizeVerdicts {
    /// The report, once it has all guests.
    pub(crate) fn whole(&self) -> Option<Arc<NeedReport>> {
        if self.is_complete { self.report.clone() } else { None }
    }

    /// The guests that are assessed so far.
    pub(crate) fn so_far(&self) -> Option<Arc<NeedReport>> {
        self.report.clone()
    }

    pub(crate) fn changed(&self) -> Option<Moment> {
        self.changed
    }

    /// Makes all guests due if `settings` are new, because these have the exclusions and the minimums.
    pub(crate) fn follow_settings(&mut self, settings: &Arc<Settings>) {
        if !Arc::ptr_eq(&self.settings, settings) {
            self.settings = Arc::clone(settings);
            self.is_all_due |= self.next_all.is_some();
        }
    }

    /// Takes the `readings` of a survey. Once a minute, which `ends_minute` tells, the guests that are under pressure or grown
    /// become due.
    pub(crate) fn follow_survey(
        &mut self,
        readings: Vec<GuestReading>,
        snapshot: &Snapshot,
        ends_minute: bool,
    ) {
        // The recorder has judged the pressure, because it knows whether the guest has just shrunk.
        let calm = |reading| GuestReading { pressure: false, ..reading };
        self.readings = readings.into_iter().map(|it| (it.guest.id, calm(it))).collect();
        let now = Instant::now();
        if self.next_all.is_none_or(|next| next < now) {
            let next = self.next_all.map_or(now, |_| now + ALL_EVERY);
            self.next_all = Some(next);
            self.is_all_due = true;
        }
        for guest in self.report.iter().flat_map(|report| &report.guests) {
            let need = match (self.readings.get(&guest.vmid), snapshot.vms.get(&guest.vmid)) {
                (Some(reading), _) => reading.memory_need.as_ref().ok().copied(),
                (None, view) => view
                    .and_then(|view| view.memory.need.value())
                    .filter(|need| !need.includes_cache)
                    .map(|need| need.need),
            };
            let peak = guest.memory.peak.unwrap_or(0.0);
            let size_for =
                |peak| sufficient_size(guest.kind, Resource::Memory.amount(peak)).value();
            let has_new_peak = need.is_some_and(|need| {
                guest.memory.peak.is_none() || size_for(need.as_f64()) > size_for(peak)
            });
            // The peak of a rise can lie between two surveys, and that of the CPU is known only after its minute.
            let is_grown = guest.cpu.is_grown() || guest.memory.is_grown();
            let is_full = self.readings.get(&guest.vmid).is_some_and(GuestReading::is_cpu_full);
            if has_new_peak
                || (ends_minute && (is_full || is_grown || guest.verdict == SizeVerdict::Starved))
            {
                self.due.insert(guest.vmid);
            }
        }
    }

    /// Takes a finished assessment, and starts one for those of `guests` that are due. `others` are the unmanaged guests
    /// that run. Does not wait.
    pub(crate) fn tick(
        &mut self,
        layout: &Layout,
        snapshot: &Snapshot,
        guests: Vec<LocalGuest>,
        others: &BTreeSet<VmId>,
        recorder: &Recorder,
        account: Option<&MemoryAccount>,
    ) {
        let known = self.bases.len();
        let here: BTreeSet<_> = guests.iter().map(|guest| guest.id).collect();
        self.bases.retain(|id, _| here.contains(id));
        self.due.retain(|id| here.contains(id));
        let result = self.assessing.take_result();
        if result.is_some() || self.bases.len() < known {
            self.is_complete |= result.as_ref().is_some_and(|(_, is_all)| *is_all);
            self.merge(result, &here, snapshot.at);
        }

        let pressure_events =
            |id| Resource::ALL.map(|resource| recorder.lasting_pressure(id, resource));
        for guest in &guests {
            let view = snapshot.vms.get(&guest.id);
            let basis = Basis {
                config: guest.config.as_ref().ok().cloned(),
                managed: view.is_some(),
                runs: view.map_or(others.contains(&guest.id), |it| it.power == Power::Running),
                pressure: pressure_events(guest.id).map(|pressure_events| {
                    pressure_events.iter().map(|pressure_event| pressure_event.kind).collect()
                }),
            };
            self.compare(guest.id, basis);
        }
        if self.assessing.is_idle() && (self.is_all_due || !self.due.is_empty()) {
            let is_all = std::mem::take(&mut self.is_all_due);
            let due = std::mem::take(&mut self.due);
            let mut guests = guests;
            guests.retain(|guest| is_all || due.contains(&guest.id));
            let lasting = guests.iter().map(|it| (it.id, pressure_events(it.id))).collect();
            let sources = Sources::new(layout.clone(), snapshot.node.clone(), snapshot.at, None);
            self.start(sources.with_lasting(lasting), snapshot, guests, is_all, account.cloned());
        }
    }

    /// Makes the guest `id` due if `basis` differs from its last one.
    fn compare(&mut self, id: VmId, basis: Basis) {
        let before = self.bases.get(&id);
        let is_same_guest = before.is_some_and(|it| it.is_same_guest(&basis));
        if !is_same_guest {
            self.readings.remove(&id);
        }
        let was_under_pressure = before.map(|it| it.pressure.clone()).unwrap_or_default();
        let has_begun = self.report.is_some() || !self.assessing.is_idle();
        if was_under_pressure != basis.pressure || (!is_same_guest && has_begun) {
            self.due.insert(id);
        }
        self.bases.insert(id, basis);
    }

    fn start(
        &mut self,
        sources: Sources,
        snapshot: &Snapshot,
        guests: Vec<LocalGuest>,
        is_all: bool,
        account: Option<MemoryAccount>,
    ) {
        let mut readings = Vec::new();
        let mut unread = Vec::new();
        let ids = guests.iter().map(|guest| guest.id);
        let managed: BTreeSet<_> = ids.filter(|id| snapshot.vms.contains_key(id)).collect();
        for guest in guests {
            match (self.readings.get(&guest.id), snapshot.vms.get(&guest.id)) {
                (Some(reading), _) => readings.push(reading.clone()),
                (None, Some(view)) => readings.push(GuestReading::of_view(guest, view)),
                (None, None) => unread.push(guest),
            }
        }
        let settings = Arc::clone(&self.settings);
        self.assessing.start(async move {
            readings.extend(Survey::default().read(&sources.layout, unread).await);
            let here = (sources.layout.clone(), sources.node.clone());
            let mut report =
                from_readings(sources, Arc::clone(&settings), readings, &managed, 1, drop).await;
            preview_rightsize(&mut report, here, settings, |_, _, _| account).await;
            (report, is_all)
        });
    }

    /// Adds the `result` of an assessment to the report, and removes the guests that are not `here`.
    pub(super) fn merge(
        &mut self,
        result: Option<(NeedReport, bool)>,
        here: &BTreeSet<VmId>,
        now: Moment,
    ) {
        let mut report = match (result, self.report.as_deref()) {
            (Some((new, true)), _) | (Some((new, _)), None) => new,
            (Some((new, false)), Some(old)) => {
                let mut report = old.clone();
                let is_new = |id| new.guests.iter().any(|guest| guest.vmid == id);
                report.guests.retain(|guest| !is_new(guest.vmid));
                report.guests.extend(new.guests);
                report
            }
            (None, Some(old)) => old.clone(),
            (None, None) => return,
        };
        report.retain(|guest| here.contains(&guest.vmid));
        let essence = |report: &NeedReport| {
            let of_guest = |guest: &GuestNeed| {
                let needs = [&guest.cpu, &guest.memory].map(|it| (it.verdict, it.advised, it.size));
                (guest.vmid, (guest.managed, guest.excluded, needs, guest.rightsized))
            };
            report.guests.iter().map(of_guest).collect::<Vec<_>>()
        };
        if self.report.as_deref().map(essence) != Some(essence(&report)) {
            self.changed = Some(now);
        }
        self.report = Some(Arc::new(report));
    }
}
