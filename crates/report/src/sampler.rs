//! The part of the daemon that reads unmanaged guests every ten seconds, and keeps the verdicts about all guests.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::guest_agents::{add_known_needs, add_needs, is_sampled};
use super::past::identity;
use super::verdicts::SizeVerdicts;
use vm_autoscale_history::{Recorder, Sample};
use vm_autoscale_host::Job;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::report::NeedReport;
use vm_autoscale_model::{MemoryAccount, Mib, Moment, Power, Resource, Settings, Snapshot, VmId};
use vm_autoscale_observe::{GuestReading, LocalGuest, Observer, Survey};
use vm_autoscale_pve::guest_agent::GuestAgents;

/// The time between two surveys, in milliseconds. They follow the clock, so that the samples of a minute add up to it. The
/// history keeps the largest need of each minute, so a job of this length is in the peak.
const SURVEY_EVERY_MS: i64 = 10_000;
/// The shortest time between two surveys, over which the CPU usage is measured.
const SHORTEST: Duration = Duration::from_secs(2);
/// The guest agents are asked in one of this many surveys, because each call leaves lines in the guest's log. The number
/// does not divide a minute, so the calls meet each part of it in turn.
const GUEST_AGENTS_EVERY: u64 = 7;

/// Samples in parallel to the ticks. It starts no process.
#[derive(Debug)]
pub struct Sampler {
    layout: Layout,
    /// `None` before the first survey.
    guest_agents: Option<GuestAgents>,
    /// The memory needs that the guest agents gave at their last call.
    by_guest_agents: BTreeMap<VmId, Mib>,
    /// The number of surveys that have begun.
    surveys: u64,
    /// The ten seconds since 1970 in which the last survey began, and its start.
    last: Option<(i64, Instant)>,
    /// `None` before the end of the first survey, and while one runs.
    survey: Option<Survey>,
    surveying: Job<(Survey, Vec<GuestReading>, BTreeMap<VmId, Mib>)>,
    /// `history.all_guests` at the last tick.
    all_guests: bool,
    verdicts: SizeVerdicts,
}

impl Sampler {
    pub fn new(layout: Layout) -> Self {
        Self {
            layout,
            guest_agents: None,
            by_guest_agents: BTreeMap::new(),
            surveys: 0,
            last: None,
            survey: None,
            surveying: Job::default(),
            all_guests: true,
            verdicts: SizeVerdicts::default(),
        }
    }

    /// The report about all guests. Its verdicts are current, and its figures are up to an hour old.
    pub fn report(&self) -> Option<Arc<NeedReport>> {
        if self.all_guests { self.verdicts.whole() } else { None }
    }

    /// The same, also while it lacks guests: in the first seconds, and if only managed guests are sampled.
    pub fn assessed_so_far(&self) -> Option<Arc<NeedReport>> {
        self.verdicts.so_far()
    }

    /// The last time at which a verdict or an advice changed.
    pub fn last_change(&self) -> Option<Moment> {
        self.verdicts.changed()
    }

    /// The resources of which guests are starved.
    pub fn starved(&self) -> BTreeSet<(VmId, Resource)> {
        let mut starved = BTreeSet::new();
        for guest in self.verdicts.so_far().iter().flat_map(|it| &it.guests) {
            let own = Resource::ALL.into_iter();
            let own = own.filter(|resource| guest.resource(*resource).is_starved());
            starved.extend(own.map(|resource| (guest.vmid, resource)));
        }
        starved
    }

    /// Hands finished samples to `recorder`, and starts the work that is due. Does not wait.
    pub fn tick(
        &mut self,
        snapshot: &Snapshot,
        settings: &Arc<Settings>,
        observer: &Observer,
        recorder: &mut Recorder,
        account: Option<&MemoryAccount>,
    ) {
        let all_guests = settings.history.all_guests;
        if std::mem::replace(&mut self.all_guests, all_guests) != all_guests {
            self.verdicts = SizeVerdicts::default();
        }
        self.verdicts.follow_settings(settings);
        let is_unmanaged = |guest: &LocalGuest| !snapshot.vms.contains_key(&guest.id);
        let by_guest_agent =
            |guest: &LocalGuest| all_guests && is_sampled(guest, snapshot, settings);
        let is_surveyed =
            |guest: &LocalGuest| (all_guests && is_unmanaged(guest)) || by_guest_agent(guest);
        if let Some((survey, mut readings, by_guest_agents)) = self.surveying.take_result() {
            self.survey = Some(survey);
            self.by_guest_agents = by_guest_agents;
            readings.retain(|reading| is_surveyed(&reading.guest));
            for reading in &readings {
                record(recorder, reading, is_unmanaged(&reading.guest), snapshot.at);
            }
            self.verdicts.follow_survey(readings, snapshot, self.surveys.is_multiple_of(6));
        }
        let guests = observer.local_guests();
        let guests = guests.filter(|guest| all_guests || !is_unmanaged(guest));
        let others = observer.running_others().map(|(_, vm)| vm.id).collect();
        self.verdicts.tick(&self.layout, snapshot, guests.collect(), &others, recorder, account);

        let slot = snapshot.at.as_millis() / SURVEY_EVERY_MS;
        let is_due =
            self.last.is_none_or(|(last, began)| last != slot && began.elapsed() >= SHORTEST);
        if is_due && self.surveying.is_idle() {
            self.last = Some((slot, Instant::now()));
            // The first survey gives no samples.
            let calls = self.surveys % GUEST_AGENTS_EVERY == 1;
            self.surveys += 1;
            let guests = observer.local_guests().filter(is_surveyed).collect();
            let allowed = observer.local_guests().filter(by_guest_agent);
            let allowed: BTreeSet<_> = allowed.map(|guest| guest.id).collect();
            let mut known = std::mem::take(&mut self.by_guest_agents);
            let agents = self
                .guest_agents
                .get_or_insert_with(|| GuestAgents::new(self.layout.clone(), snapshot.node.clone()))
                .clone();
            let mut survey = self.survey.take().unwrap_or_default();
            let layout = self.layout.clone();
            self.surveying.start(async move {
                let mut readings = survey.read(&layout, guests).await;
                if calls {
                    known = add_needs(&agents, &allowed, &mut readings).await;
                } else {
                    add_known_needs(&known, &allowed, &mut readings);
                }
                (survey, readings, known)
            });
        }
    }
}

/// Records the pressure events of a running guest, and its sample if it has run since its previous reading. The ticks record the
/// CPU of a managed guest.
fn record(recorder: &mut Recorder, reading: &GuestReading, with_cpu: bool, now: Moment) {
    let Ok(config) = reading.guest.valid_config() else { return };
    let Power::Running = &reading.power else { return };
    let guest = identity(&reading.guest, config);
    let cpu = if with_cpu { reading.cpu_need.zip(reading.cores) } else { None };
    let memory = reading.memory_need.as_ref().ok().zip(reading.memory);
    if let Some((_, has)) = memory {
        recorder.record_memory_pressure(&guest, has, &reading.memory_pressure(), now);
    }
    if !reading.span.is_zero() {
        let sample = Sample::for_guest(
            guest,
            cpu.map(|(need, has)| [need.min(has).as_f64(), has.as_f64()]),
            memory.map(|(need, has)| [need.as_f64(), has.as_f64()]),
        );
        recorder.record_span(&sample, reading.span);
    }
}
