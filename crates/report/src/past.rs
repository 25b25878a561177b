//! Reads the past of a guest: the samples and the pressure events that the agent has stored, and the records of Proxmox VE.
//!
//! The recorded memory of a VM includes page cache (qemu-server: QemuServer.pm: vmstatus), so it is not used. That of a
//! container lacks shared memory (pve-container: LXC.pm: vmstatus), so it is only a floor.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::time::Duration;

use vm_autoscale_history::{DailyPeak, FILE, Guest, HistoryError, NeedSpan, Reader};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_host::pools;
use vm_autoscale_model::report::{PeakSource, PressureEvent, PressureKind};
use vm_autoscale_model::{Cores, GuestKind, Moment, NodeName, Power, VmId};
use vm_autoscale_observe::{GuestReading, LocalGuest};
use vm_autoscale_options::VmConfig;
use vm_autoscale_pve::Pvesh;
use vm_autoscale_pve::rrd::{self, CpuRecord, RECORDED, RrdcachedError};

/// The samples are preferred if they cover this fraction of the records: they know the CPU limit, and leave backups out.
const ENOUGH_SAMPLES: f64 = 0.9;
/// A node records nothing while it reboots. A longer interruption can be a time in which no guest had the VMID.
const LONGEST_REBOOT: Duration = Duration::from_secs(3600);

/// The past of one resource.
#[derive(Debug, Clone)]
pub(crate) struct Past {
    pub(crate) source: PeakSource,
    /// Oldest first.
    pub(crate) spans: Vec<NeedSpan>,
    /// The peaks before the spans, oldest first. An OOM kill is a peak at the size of that time.
    pub(crate) earlier: Vec<DailyPeak>,
    pub(crate) pressure_events: Vec<PressureEvent>,
    /// The most memory outside of the spans: that of a container in the records, or that of a past too short to be judged.
    pub(crate) recorded_peak: Option<f64>,
    /// The last maximum that the agent had for the guest, and the time since which it has had it.
    pub(crate) maximum: Option<(Moment, f64)>,
    /// The reason why the records could not be read.
    pub(crate) missing: Option<String>,
}

/// What is known about the time for which a guest has had its VMID.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Tenure {
    /// The guest is not older than this.
    pub(crate) earliest: Moment,
    /// The guest has had the VMID at least since this time.
    pub(crate) proven: Moment,
}

impl Tenure {
    /// The end of `records` that can belong to the guest. Proxmox VE keeps the records of a destroyed guest for the next
    /// one with its VMID, so they end at a long interruption, and at any interruption after which the number of CPUs differs.
    pub(crate) fn own(self, records: &[CpuRecord], now: Moment) -> &[CpuRecord] {
        let length = |record: &CpuRecord| record.to.since(record.from);
        let is_foreign = |index: usize| {
            let record = &records[index];
            let next = records.get(index + 1);
            let interruption = next.map_or(now, |next| next.from).since(record.to);
            // A step is missing if only a part of it is known.
            let step = length(record).max(next.map_or(Duration::ZERO, length));
            let is_resized = next.is_some_and(|next| (next.cpus - record.cpus).abs() >= 1.0);
            let is_break = interruption > LONGEST_REBOOT.max(step * 2)
                || (is_resized && !interruption.is_zero());
            record.from < self.earliest || (is_break && record.to < self.proven)
        };
        let last_foreign = (0..records.len()).rfind(|index| is_foreign(*index));
        &records[last_foreign.map_or(0, |index| index + 1)..]
    }
}

impl Past {
    pub(crate) fn of_samples(spans: Vec<NeedSpan>) -> Self {
        Self {
            source: PeakSource::Samples,
            spans,
            earlier: Vec::new(),
            pressure_events: Vec::new(),
            recorded_peak: None,
            maximum: None,
            missing: None,
        }
    }

    /// Takes all stored pressure events, and the `peaks` before `recent`. Of the pressure events before that time, only the kills count.
    fn add_pressure_events_and_peaks(
        &mut self,
        mut pressure_events: Vec<PressureEvent>,
        peaks: Vec<DailyPeak>,
        recent: Moment,
    ) {
        let old = pressure_events.extract_if(.., |pressure_event| pressure_event.last < recent);
        let kills = old
            .filter(|pressure_event| pressure_event.kind == PressureKind::OomKill)
            .map(|kill| DailyPeak { day: kill.last, peak: kill.size, has: kill.size });
        self.earlier = peaks.into_iter().chain(kills).collect();
        self.earlier.sort_by_key(|peak| peak.day);
        self.pressure_events = pressure_events;
    }

    /// Takes the CPU usage from `records` if they cover much more time than the samples.
    pub(crate) fn prefer_records(&mut self, records: &[CpuRecord], config: &VmConfig) {
        let cpu_limit = config.cpulimit.map_or(f64::INFINITY, Cores::as_f64);
        // The usage above the vCPUs is that of QEMU's own threads.
        let spans = records.iter().filter(|it| it.runs).map(|record| NeedSpan {
            from: record.from,
            length: record.to.since(record.from),
            mean: record.mean.min(record.cpus),
            peak: record.peak.min(record.cpus.max(config.max_vcpus().into())),
            has: record.cpus.min(cpu_limit),
        });
        let recorded = Self::of_samples(spans.collect());
        if recorded.length() > self.length().div_f64(ENOUGH_SAMPLES) {
            self.source = PeakSource::Records;
            self.spans = recorded.spans;
        }
    }

    /// The time for which the need is known.
    pub(crate) fn length(&self) -> Duration {
        self.time_with(|_| true)
    }

    /// The time of the spans for which `is_so` is true.
    pub(crate) fn time_with(&self, is_so: impl Fn(&NeedSpan) -> bool) -> Duration {
        self.spans.iter().filter(|span| is_so(span)).map(|span| span.length).sum()
    }
}

fn no_past() -> [Past; 2] {
    [Vec::new(), Vec::new()].map(Past::of_samples)
}

/// The name of `guest` in the history.
pub(crate) fn identity(guest: &LocalGuest, config: &VmConfig) -> Guest {
    Guest::new(guest.id, guest.kind, config.uuid.clone(), &config.name).with_uid(config.uid.clone())
}

/// The sources of one report. A source that fails for all guests is not asked again, so that it costs one time-out.
#[derive(Debug)]
pub(crate) struct Sources {
    pub(crate) layout: Layout,
    pub(crate) node: NodeName,
    pub(crate) now: Moment,
    /// The fallback for rrdcached; `None` if no process may be started.
    pvesh: Option<Pvesh>,
    /// The pressure events of CPU and memory that last, if the agent itself reports. They are newer than the stored ones.
    lasting: Option<BTreeMap<VmId, [Vec<PressureEvent>; 2]>>,
    history_failure: OnceLock<String>,
    rrdcached_failure: OnceLock<String>,
    pvesh_failure: OnceLock<String>,
}

impl Sources {
    pub(crate) fn new(layout: Layout, node: NodeName, now: Moment, pvesh: Option<Pvesh>) -> Self {
        let [history_failure, rrdcached_failure, pvesh_failure] = Default::default();
        Self {
            layout,
            node,
            now,
            pvesh,
            lasting: None,
            history_failure,
            rrdcached_failure,
            pvesh_failure,
        }
    }

    pub(crate) fn with_lasting(self, lasting: BTreeMap<VmId, [Vec<PressureEvent>; 2]>) -> Self {
        Self { lasting: Some(lasting), ..self }
    }

    /// The past of the CPU and of the memory. An earlier guest with the VMID was `destroyed` at that time.
    pub(crate) async fn read(
        &self,
        reading: &GuestReading,
        destroyed: Option<Moment>,
    ) -> [Past; 2] {
        let guest = &reading.guest;
        if reading.power == Power::Stopped {
            return no_past();
        }
        let Some(config) = guest.valid_config().ok() else {
            return no_past();
        };
        let ([mut cpu, mut memory], assigned) = self.stored(guest, config).await;
        if let Some(lasting) = self.lasting.as_ref().and_then(|all| all.get(&guest.id)) {
            for (past, lasting) in [&mut cpu, &mut memory].into_iter().zip(lasting) {
                past.pressure_events.retain(|pressure_event| !pressure_event.lasts);
                past.pressure_events.extend(lasting);
            }
        }
        let is_container = guest.kind == GuestKind::Lxc;
        if !is_container && cpu.length().div_f64(ENOUGH_SAMPLES) >= RECORDED {
            return [cpu, memory];
        }

        // A clone has the time of creation of its template, and a container has none.
        let created = Moment::default() + Duration::from_secs(config.created.unwrap_or(0));
        let tenure = Tenure {
            earliest: assigned.into_iter().chain(destroyed).fold(created, Ord::max),
            proven: cpu.spans.first().map_or(self.now, |span| span.from),
        };
        match self.records(guest).await {
            Ok(records) => {
                let records = tenure.own(&records, self.now);
                cpu.prefer_records(records, config);
                let peaks = records.iter().filter_map(|record| record.memory_peak);
                memory.recorded_peak = if is_container { peaks.reduce(f64::max) } else { None };
            }
            Err(why) => {
                cpu.missing = Some(format!("the records of Proxmox VE cannot be read: {why}"));
            }
        }
        [cpu, memory]
    }

    /// The remark about a history that exists and cannot be read.
    pub(crate) fn note(&self) -> Option<String> {
        let why = self.history_failure.get()?;
        Some(format!("The samples of {} are left out: {why}.", self.node))
    }

    /// The past in the history, and the time at which the guest got its VMID if the history knows an earlier one.
    async fn stored(&self, guest: &LocalGuest, config: &VmConfig) -> ([Past; 2], Option<Moment>) {
        if self.history_failure.get().is_some() {
            return (no_past(), None);
        }
        let path = self.layout.data_dir().join(FILE);
        let only = identity(guest, config);
        let id = guest.id;
        let now = self.now;
        let read = move || {
            let reader = Reader::open(&path)?.restricted_to(Some(only.clone()));
            let assigned = reader.vmid_assigned_at(&only, now)?;
            let mut pasts = match reader.needs(id, now - RECORDED, now) {
                Err(HistoryError::NoSamples(_)) => return Ok((no_past(), assigned)),
                spans => spans?.map(Past::of_samples),
            };
            let more = reader.pressure_events(id, Moment::default(), now)?.into_iter();
            let more =
                more.zip(reader.maximums(id, now)?).zip(reader.daily_peaks(id, now - RECORDED)?);
            for (past, ((pressure_events, maximum), peaks)) in pasts.iter_mut().zip(more) {
                past.maximum = maximum;
                past.add_pressure_events_and_peaks(pressure_events, peaks, now - RECORDED);
            }
            Ok((pasts, assigned))
        };
        let why = match pools::NEEDS.run(read).await {
            Ok(Ok(stored)) => return stored,
            Ok(Err(HistoryError::Missing(_))) => return (no_past(), None),
            Ok(Err(e)) => e.to_string(),
            Err(e) => format!("{FILE}: {e}"),
        };
        self.history_failure.get_or_init(|| why);
        (no_past(), None)
    }

    async fn records(&self, guest: &LocalGuest) -> Result<Vec<CpuRecord>, String> {
        let why = match self.rrdcached_failure.get() {
            Some(why) => why.clone(),
            None => match rrd::cpu_records(&self.layout, (guest.kind, guest.id), self.now).await {
                Ok(records) => return Ok(records),
                // A later version of Proxmox VE can have other files, which only `pvesh` knows.
                Err(e @ RrdcachedError::NoFile(_)) => e.to_string(),
                Err(e) => self.rrdcached_failure.get_or_init(|| e.to_string()).clone(),
            },
        };
        let pvesh = self.pvesh.as_ref().ok_or(why)?;
        if let Some(why) = self.pvesh_failure.get() {
            return Err(why.clone());
        }
        let read = Box::pin(pvesh.cpu_records(&self.node, (guest.kind, guest.id))).await;
        read.map_err(|e| {
            if e.cause == vm_autoscale_pve::Cause::TimedOut {
                self.pvesh_failure.get_or_init(|| "`pvesh` does not answer".to_owned());
            }
            e.to_string()
        })
    }
}
