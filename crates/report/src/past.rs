//! Reads the past of a guest: the samples of the agent, and the CPU records of Proxmox VE.
//!
//! The memory in the records is not used. That of a VM includes page cache (qemu-server: QemuServer.pm: vmstatus), and
//! that of a container lacks shared memory (pve-container: LXC.pm: vmstatus).

use std::sync::OnceLock;
use std::time::Duration;

use vm_autoscale_history::{FILE, Guest, HistoryError, NeedSpan, Reader};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_host::pools;
use vm_autoscale_model::report::Evidence;
use vm_autoscale_model::{Cores, Moment, NodeName, Power};
use vm_autoscale_observe::{GuestReading, LocalGuest};
use vm_autoscale_pve::rrd::{self, CpuRecord, RECORDED, RrdcachedError};
use vm_autoscale_pve::{Pvesh, VmConfig};

/// The samples are preferred if they cover this share of the records: they know the quota, and leave backups out.
const ENOUGH_SAMPLES: f64 = 0.9;

/// The past of one resource.
#[derive(Debug, Clone)]
pub(crate) struct Past {
    pub(crate) source: Evidence,
    /// Oldest first.
    pub(crate) spans: Vec<NeedSpan>,
    /// The reason why the records could not be read.
    pub(crate) missing: Option<String>,
}

impl Past {
    pub(crate) fn of_samples(spans: Vec<NeedSpan>) -> Self {
        Self {
            source: Evidence::Samples,
            spans,
            missing: None,
        }
    }

    /// The records are keyed by VMID, so those from before the creation of the guest belong to another one.
    pub(crate) fn of_records(records: &[CpuRecord], config: &VmConfig) -> Self {
        let created = Moment::default() + Duration::from_secs(config.created.unwrap_or(0));
        let quota = config.cpulimit.map_or(f64::INFINITY, Cores::as_f64);
        let own = records.iter().filter(|record| record.from >= created);
        // The usage above the vCPUs is that of QEMU's own threads.
        let spans = own.map(|record| NeedSpan {
            from: record.from,
            length: record.to.since(record.from),
            mean: record.mean.min(record.cpus),
            peak: record.peak.min(record.cpus.max(config.max_vcpus().into())),
            has: record.cpus.min(quota),
        });
        Self {
            source: Evidence::Records,
            spans: spans.collect(),
            missing: None,
        }
    }

    /// The time for which the need is known.
    pub(crate) fn length(&self) -> Duration {
        self.time_with(|_| true)
    }

    /// The time of the spans for which `is_so` is true.
    pub(crate) fn time_with(&self, is_so: impl Fn(&NeedSpan) -> bool) -> Duration {
        self.spans
            .iter()
            .filter(|span| is_so(span))
            .map(|span| span.length)
            .sum()
    }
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
            history_failure,
            rrdcached_failure,
            pvesh_failure,
        }
    }

    /// The past of the CPU and of the memory.
    pub(crate) async fn read(&self, reading: &GuestReading) -> [Past; 2] {
        let guest = &reading.guest;
        let Some(config) = guest
            .valid_config()
            .ok()
            .filter(|_| reading.power != Power::Stopped)
        else {
            return [Vec::new(), Vec::new()].map(Past::of_samples);
        };
        let [mut cpu, memory] = self.samples(guest, config).await.map(Past::of_samples);
        let sampled = cpu.length().div_f64(ENOUGH_SAMPLES);
        if sampled < RECORDED {
            match self
                .records(guest)
                .await
                .map(|records| Past::of_records(&records, config))
            {
                Ok(recorded) if recorded.length() > sampled => cpu = recorded,
                Ok(_) => {}
                Err(why) => {
                    cpu.missing = Some(format!("the records of Proxmox VE cannot be read: {why}"))
                }
            }
        }
        [cpu, memory]
    }

    /// The remark about a history that exists and cannot be read.
    pub(crate) fn note(&self) -> Option<String> {
        let why = self.history_failure.get()?;
        Some(format!("The samples of {} are left out: {why}.", self.node))
    }

    async fn samples(&self, guest: &LocalGuest, config: &VmConfig) -> [Vec<NeedSpan>; 2] {
        if self.history_failure.get().is_some() {
            return Default::default();
        }
        let (path, only) = (self.layout.data_dir().join(FILE), identity(guest, config));
        let (id, now) = (guest.id, self.now);
        let read = move || {
            Reader::open(&path)?
                .restricted_to(Some(only))
                .needs(id, now - RECORDED, now)
        };
        let why = match pools::NEEDS.run(read).await {
            Ok(Ok(spans)) => return spans,
            Ok(Err(HistoryError::Missing(_) | HistoryError::NoSamples(_))) => {
                return Default::default();
            }
            Ok(Err(e)) => e.to_string(),
            Err(e) => format!("{FILE}: {e}"),
        };
        self.history_failure.get_or_init(|| why);
        Default::default()
    }

    async fn records(&self, guest: &LocalGuest) -> Result<Vec<CpuRecord>, String> {
        let why = match self.rrdcached_failure.get() {
            Some(why) => why.clone(),
            None => match rrd::cpu_records(&self.layout, guest.id, self.now).await {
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
                self.pvesh_failure
                    .get_or_init(|| "`pvesh` does not answer".to_owned());
            }
            e.to_string()
        })
    }
}
