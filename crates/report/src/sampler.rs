//! The part of the daemon that reads unmanaged guests once a minute, and makes the report for the metrics.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::guest_agents::{add_needs, is_sampled};
use super::local::from_readings;
use super::past::{Sources, identity};
use vm_autoscale_history::{Recorder, Sample};
use vm_autoscale_host::Job;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::report::NeedReport;
use vm_autoscale_model::{Power, Settings, Snapshot};
use vm_autoscale_observe::{GuestReading, LocalGuest, Observer, Survey};
use vm_autoscale_pve::guest_agent::GuestAgents;

/// A survey begins this long before the end of a minute, so that its samples describe that minute.
const BEFORE_MINUTE: Duration = Duration::from_secs(10);
/// The time between two reports. Each reads a month of every guest.
const REPORT_EVERY: Duration = Duration::from_secs(3600);

/// Samples in parallel to the ticks. It starts no process.
#[derive(Debug)]
pub struct Sampler {
    layout: Layout,
    /// `None` before the first survey.
    guest_agents: Option<GuestAgents>,
    /// The minute of the last survey.
    minute: Option<i64>,
    /// `None` before the end of the first survey, and while one runs.
    survey: Option<Survey>,
    surveying: Job<(Survey, Vec<GuestReading>)>,
    /// The earliest time of the next report. The first one follows the second survey, which knows the CPU usage.
    next_report: Option<Instant>,
    reporting: Job<NeedReport>,
    report: Option<Arc<NeedReport>>,
}

impl Sampler {
    /// A sampler for the node under `layout`.
    pub fn new(layout: Layout) -> Self {
        Self {
            layout,
            guest_agents: None,
            minute: None,
            survey: None,
            surveying: Job::default(),
            next_report: None,
            reporting: Job::default(),
            report: None,
        }
    }

    /// The last report, up to an hour old.
    pub fn report(&self) -> Option<Arc<NeedReport>> {
        self.report.clone()
    }

    /// Hands finished samples to `recorder`, and starts the work that is due. Does not wait.
    pub fn tick(
        &mut self,
        snapshot: &Snapshot,
        settings: &Settings,
        observer: &Observer,
        recorder: &mut Recorder,
    ) {
        if !settings.history.all_guests {
            (self.survey, self.surveying, self.minute) = Default::default();
            (self.report, self.reporting, self.next_report) = Default::default();
            return;
        }
        let is_unmanaged = |guest: &LocalGuest| !snapshot.vms.contains_key(&guest.id);
        let by_guest_agent = |guest: &LocalGuest| is_sampled(guest, snapshot, settings);
        let is_surveyed = |guest: &LocalGuest| is_unmanaged(guest) || by_guest_agent(guest);
        if let Some(report) = self.reporting.take_result() {
            self.report = Some(Arc::new(report));
        }
        if let Some((survey, mut readings)) = self.surveying.take_result() {
            self.survey = Some(survey);
            readings.retain(|reading| is_surveyed(&reading.guest));
            for reading in &readings {
                if let Some(sample) = sample(reading, is_unmanaged(&reading.guest)) {
                    recorder.record_span(&sample, reading.span);
                }
            }
            let now = Instant::now();
            if *self.next_report.get_or_insert(now) < now && self.reporting.is_idle() {
                self.next_report = Some(now + REPORT_EVERY);
                self.start_report(snapshot, observer, readings);
            }
        }

        let minute = Some((snapshot.at + BEFORE_MINUTE).minute());
        if self.minute != minute && self.surveying.is_idle() {
            self.minute = minute;
            let guests = observer.local_guests().filter(is_surveyed).collect();
            // The first survey gives no samples.
            let allowed = observer
                .local_guests()
                .filter(|guest| self.survey.is_some() && by_guest_agent(guest));
            let allowed = allowed.map(|guest| guest.id).collect();
            let agents = self
                .guest_agents
                .get_or_insert_with(|| GuestAgents::new(self.layout.clone(), snapshot.node.clone()))
                .clone();
            let (mut survey, layout) =
                (self.survey.take().unwrap_or_default(), self.layout.clone());
            self.surveying.start(async move {
                let mut readings = survey.read(&layout, guests).await;
                add_needs(&agents, &allowed, &mut readings).await;
                (survey, readings)
            });
        }
    }

    fn start_report(
        &mut self,
        snapshot: &Snapshot,
        observer: &Observer,
        mut readings: Vec<GuestReading>,
    ) {
        let managed: BTreeSet<_> = snapshot.vms.keys().copied().collect();
        let surveyed = BTreeSet::from_iter(readings.iter().map(|reading| reading.guest.id));
        readings.extend(observer.local_guests().filter_map(|guest| {
            let view = snapshot
                .vms
                .get(&guest.id)
                .filter(|view| !surveyed.contains(&view.id))?;
            Some(GuestReading::of_view(guest, view))
        }));
        let sources = Sources::new(
            self.layout.clone(),
            snapshot.node.clone(),
            snapshot.at,
            None,
        );
        self.reporting
            .start(async move { from_readings(sources, readings, &managed, 1, drop).await });
    }
}

/// The sample of a guest that has run since its previous reading. The ticks record the CPU of a managed guest.
fn sample(reading: &GuestReading, with_cpu: bool) -> Option<Sample> {
    let config = reading.guest.valid_config().ok()?;
    let cpu = reading.cpu_need.zip(reading.cores).filter(|_| with_cpu);
    let memory = reading.memory_need.as_ref().ok().zip(reading.memory);
    (reading.power == Power::Running && !reading.span.is_zero()).then(|| {
        Sample::for_guest(
            identity(&reading.guest, config),
            cpu.map(|(need, has)| [need.min(has).as_f64(), has.as_f64()]),
            memory.map(|(need, has)| [need.as_f64(), has.as_f64()]),
        )
    })
}
