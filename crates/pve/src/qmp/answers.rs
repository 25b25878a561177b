//! The queries to QEMU, and their typed answers.

use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use super::connection::Connection;
use super::session::Refusal;
use super::statistics::{self, GuestStats, LastFetch, Polling};
use crate::pvesh::word;
use vm_autoscale_host::clock;
use vm_autoscale_model::{Mib, VirtioMem, sanitize};

pub type QueryResult<T> = Result<T, String>;

const VCPUS_NOT_ASKED: &str = "QEMU was not asked for its vCPUs";
/// The arguments of `query-stats` for the counters of halt polling.
const HALT_POLLING: &str = r#"{"target":"vcpu","providers":[{"provider":"kvm","names":["halt_poll_success_ns","halt_poll_fail_ns"]}]}"#;

/// The optional queries of one exchange with the monitor.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Questions {
    pub vcpus: bool,
    pub disk_reads: bool,
    /// Whether to ask for the time of [KVM's halt polling](crate::HaltPolling).
    pub halt_polling: bool,
    /// The last answer of the same QEMU process about its memory. The memory is queried again only if `max_mem` of the
    /// balloon, which includes the DIMMs (pve-qemu: virtio-balloon-improve-query-balloon.patch), differs from this total.
    /// `max_mem` ignores virtio-mem, so that device is always queried.
    pub memory: Option<MemorySize>,
    /// What the exchange does to QEMU's polling of the statistics.
    pub polling: Polling,
    pub last_fetch: Option<LastFetch>,
    /// The sizes of a guest at rest. While its statistics are recent and have the same total, the exchange repeats these sizes.
    pub at_rest: Option<AtRest>,
}

/// The sizes of a running Linux whose memory does not move.
///
/// The total in its statistics changes with the balloon and with plugged memory (drivers/virtio/virtio_balloon.c: fill_balloon;
/// mm/memory_hotplug.c: online_pages), so it shows when these sizes are outdated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AtRest {
    total: Mib,
    balloon: Balloon,
    memory: MemorySize,
}

impl Questions {
    /// The queries for all sizes of the VM.
    pub const SIZES: Self = Self {
        vcpus: true,
        disk_reads: false,
        halt_polling: false,
        memory: None,
        polling: Polling::Leave,
        last_fetch: None,
        at_rest: None,
    };
}

impl AtRest {
    /// Whether `stats` show that these sizes still hold. A paused guest sends no new ones.
    fn is_confirmed_by(self, stats: &GuestStats) -> bool {
        /// Two polls of QEMU, and the rounding of their time.
        const RECENT: Duration = Duration::from_secs(5);
        let is_recent = stats.last_update.is_some_and(|at| clock::now().since(at) <= RECENT);
        is_recent && stats.total == Some(self.total)
    }

    /// These sizes with new statistics.
    fn with(self, guest_stats: QueryResult<Option<GuestStats>>) -> Answers {
        Answers {
            status: Ok(Status { running: true, word: "running".to_owned() }),
            vcpus: Err(VCPUS_NOT_ASKED.to_owned()),
            balloon: Ok(Some(self.balloon)),
            guest_stats,
            memory: Ok(self.memory),
            disk_reads: None,
            halt_polling: None,
            cut_off: None,
            repeats_sizes: true,
        }
    }
}

/// The answers of one exchange with QEMU's monitor. Each answer can fail on its own.
#[derive(Debug, Clone, PartialEq)]
pub struct Answers {
    /// Whether the guest runs.
    pub status: QueryResult<Status>,
    /// The vCPUs in QEMU, if they were queried.
    pub vcpus: QueryResult<Vec<Vcpu>>,
    /// The balloon; `None` without a balloon device.
    pub balloon: QueryResult<Option<Balloon>>,
    /// The statistics of the guest; `None` without a balloon device.
    pub guest_stats: QueryResult<Option<GuestStats>>,
    /// The memory that QEMU gives the guest.
    pub memory: QueryResult<MemorySize>,
    /// What the guest has read from its disks; `None` if that was not queried.
    pub disk_reads: Option<QueryResult<u64>>,
    /// The time for which the plugged vCPUs have polled, which is `Ok(None)` without KVM; `None` if that was not queried.
    pub halt_polling: Option<QueryResult<Option<Duration>>>,
    /// The point at which the connection timed out or broke; `None` if it lasted for all queries about sizes.
    pub cut_off: Option<CutOff>,
    /// Whether only the statistics are new. See [`Questions::at_rest`].
    pub repeats_sizes: bool,
}

/// The point at which an exchange ended early.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CutOff {
    /// The answers about the memory are incomplete.
    AtMemory,
    /// Only the vCPUs are missing.
    AtVcpus,
}

impl Answers {
    /// The memory that the guest has now; `None` without a balloon device. A snapshot has it as `MemoryView::allocated`.
    pub fn allocated(&self) -> QueryResult<Option<Mib>> {
        let balloon = self.balloon.as_ref().map_err(String::clone)?;
        let Some(balloon) = balloon else {
            return Ok(None);
        };
        let memory = self.memory.as_ref().map_err(String::clone)?;
        Ok(Some(balloon.actual + memory.growth()))
    }

    /// The sizes, if the guest runs, has plugged what was requested, and leaves the balloon out of its total.
    pub fn at_rest(&self) -> Option<AtRest> {
        let total = self.guest_stats.as_ref().ok()?.as_ref()?.total?;
        let balloon = (*self.balloon.as_ref().ok()?)?;
        let memory = *self.memory.as_ref().ok()?;
        let is_at_rest = self.status.as_ref().ok()?.running
            && total <= balloon.actual + memory.growth() + memory.rest()
            && memory
                .virtio_mem
                .is_none_or(|it| it.requested == it.growth() || it.rest() > Mib::ZERO);
        is_at_rest.then_some(AtRest { total, balloon, memory })
    }

    /// Whether the connection ended before [`Questions::SIZES`] were answered.
    pub fn are_cut_off(&self) -> bool {
        self.cut_off.is_some()
    }

    /// The result of an exchange whose timeout ended before the first answer.
    pub fn timed_out() -> Self {
        let late = || super::connection::LATE.to_owned();
        Self {
            status: Err(late()),
            vcpus: Err(late()),
            balloon: Err(late()),
            guest_stats: Err(late()),
            memory: Err(late()),
            disk_reads: None,
            halt_polling: None,
            cut_off: Some(CutOff::AtMemory),
            repeats_sizes: false,
        }
    }

    /// Whether the connection ended before all queries about memory were answered.
    pub fn is_memory_cut_off(&self) -> bool {
        self.cut_off == Some(CutOff::AtMemory)
    }

    /// The error that counts as a failure of the monitor: a cut-off before the memory was read, or unknown disk reads.
    pub fn failure(&self) -> Option<&String> {
        let late = if self.is_memory_cut_off() { self.memory.as_ref().err() } else { None };
        late.or_else(|| self.disk_reads.as_ref()?.as_ref().err())
    }
}

/// The run state of the guest (`query-status`).
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Status {
    /// Whether the vCPUs run.
    pub running: bool,
    /// The state in QEMU: `running`, `paused`, `io-error`, `inmigrate`, …
    #[serde(rename = "status", deserialize_with = "word")]
    pub word: String,
}

impl Status {
    /// Whether the guest has ever executed in this process.
    pub fn has_executed(&self) -> bool {
        self.word != "prelaunch"
    }

    /// Whether a person or the guest has stopped the vCPUs. In other states, a task of Proxmox VE can need the monitor.
    pub fn is_paused(&self) -> bool {
        matches!(self.word.as_str(), "paused" | "suspended")
    }
}

/// One vCPU (`query-cpus-fast`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Vcpu {
    /// The number of the vCPU in QEMU.
    #[serde(rename = "cpu-index")]
    pub index: u32,
    /// The thread ID on the node.
    pub thread_id: i32,
}

/// The balloon (`query-balloon`, with the additions of Proxmox VE).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub struct Balloon {
    /// The memory that the balloon leaves. For the size of the guest, use [`Answers::allocated`].
    #[serde(deserialize_with = "mib")]
    pub actual: Mib,
    /// The memory that the guest could use with an empty balloon, including DIMMs. Only the QEMU of Proxmox VE
    /// reports it.
    #[serde(default, deserialize_with = "optional_mib")]
    pub max_mem: Option<Mib>,
}

/// The memory that QEMU gives the guest (`query-memory-size-summary`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct MemorySize {
    /// The memory at the start, without DIMMs.
    #[serde(rename = "base-memory", deserialize_with = "mib")]
    pub base: Mib,
    /// The memory in DIMMs.
    #[serde(rename = "plugged-memory", default, deserialize_with = "mib")]
    pub plugged: Mib,
    /// Our virtio-mem device. Its memory is no part of `plugged`.
    #[serde(skip)]
    pub virtio_mem: Option<VirtioMem>,
}

impl MemorySize {
    /// The memory at the start with the DIMMs: `memory` in Proxmox VE.
    pub fn total(self) -> Mib {
        self.base + self.plugged
    }

    /// See [`VirtioMem::growth`].
    pub fn growth(self) -> Mib {
        self.virtio_mem.map_or(Mib::ZERO, VirtioMem::growth)
    }

    /// See [`VirtioMem::rest`].
    pub fn rest(self) -> Mib {
        self.virtio_mem.map_or(Mib::ZERO, VirtioMem::rest)
    }
}

/// One entry of `query-memory-devices`.
#[derive(Deserialize)]
struct MemoryDevice {
    #[serde(rename = "type")]
    kind: String,
    data: DeviceSizes,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct DeviceSizes {
    id: Option<String>,
    #[serde(deserialize_with = "mib")]
    size: Mib,
    #[serde(default, deserialize_with = "mib")]
    requested_size: Mib,
    #[serde(default, deserialize_with = "mib")]
    max_size: Mib,
}

/// Queries the memory devices of a QEMU that was started with `base`. One answer has them all, so the sizes fit together even during
/// a plug.
pub(super) async fn with_devices(
    connection: &mut Connection<'_>,
    base: Mib,
) -> QueryResult<MemorySize> {
    let devices: Vec<MemoryDevice> =
        parse_answer(connection.next_query("query-memory-devices", None).await)?;
    let mut memory = MemorySize { base, plugged: Mib::ZERO, virtio_mem: None };
    for MemoryDevice { kind, data } in devices {
        if kind == "virtio-mem" && data.id.as_deref() == Some(vm_autoscale_options::virtio_mem::ID)
        {
            memory.virtio_mem = Some(VirtioMem {
                most: data.max_size,
                requested: data.requested_size,
                plugged: data.size,
            });
        } else {
            memory.plugged = memory.plugged + data.size;
        }
    }
    Ok(memory)
}

/// Queries the memory at the start, and the memory devices.
pub(super) async fn query_memory_size(connection: &mut Connection<'_>) -> QueryResult<MemorySize> {
    let summary: MemorySize =
        parse_answer(connection.query("query-memory-size-summary", None).await)?;
    with_devices(connection, summary.base).await
}

/// Sends the queries one after the other. The most important ones are the first, in case that the time is too short for all.
pub(super) async fn collect(mut connection: Connection<'_>, questions: Questions) -> Answers {
    let mut answers = about_memory(&mut connection, questions).await;
    if questions.vcpus {
        answers.vcpus = parse_answer(connection.next_query("query-cpus-fast", None).await);
    }
    answers.cut_off = answers.cut_off.or(connection.is_closed().then_some(CutOff::AtVcpus));
    if questions.disk_reads {
        let disks: QueryResult<Vec<Disk>> =
            parse_answer(connection.next_query("query-blockstats", None).await);
        let read = disks.as_deref().map(disk_reads);
        answers.disk_reads = Some(read.map_err(|why| format!("query-blockstats: {why}")));
    }
    if questions.halt_polling {
        let vcpus = connection.next_query("query-stats", Some(HALT_POLLING)).await;
        answers.halt_polling = Some(parse_answer(vcpus).map(polled_time));
    }
    answers
}

/// The answers about the state of the guest and its memory.
async fn about_memory(connection: &mut Connection<'_>, questions: Questions) -> Answers {
    let Questions { polling, last_fetch, at_rest, .. } = questions;
    let (status, guest_stats) = if at_rest.is_some() || polling == Polling::Fetch {
        let guest_stats = statistics::query(connection, polling, last_fetch).await;
        if let Some(rest) = at_rest
            && matches!(&guest_stats, Ok(Some(stats)) if rest.is_confirmed_by(stats))
        {
            return rest.with(guest_stats);
        }
        (connection.next_query("query-status", None).await, guest_stats)
    } else {
        let status = connection.query("query-status", None).await;
        (status, statistics::query(connection, polling, last_fetch).await)
    };
    let balloon: QueryResult<Option<Balloon>> =
        unless_no_device(connection.next_query("query-balloon", None).await);
    let total = balloon.as_ref().ok().and_then(|it| it.as_ref()?.max_mem);
    // The balloon and the memory come from one connection, so that no DIMM is plugged between the two answers.
    let memory = match questions.memory {
        Some(last) if last.virtio_mem.is_some() => with_devices(connection, last.base).await,
        Some(last) if total == Some(last.total()) => Ok(last),
        _ => query_memory_size(connection).await,
    };
    Answers {
        status: parse_answer(status),
        vcpus: Err(VCPUS_NOT_ASKED.to_owned()),
        balloon,
        guest_stats,
        memory,
        disk_reads: None,
        halt_polling: None,
        cut_off: connection.is_closed().then_some(CutOff::AtMemory),
        repeats_sizes: false,
    }
}

pub(super) fn parse_answer<T: DeserializeOwned>(
    answer: Result<Box<RawValue>, Refusal>,
) -> QueryResult<T> {
    match answer {
        Ok(json) => {
            serde_json::from_str(json.get()).map_err(|error| sanitize(&error.to_string(), 200))
        }
        Err(Refusal::Error { text, .. } | Refusal::Broken(text)) => Err(text),
    }
}

/// As [`parse_answer`], but a missing device is a valid answer (recorded in qmp-no-balloon-device.json).
pub(super) fn unless_no_device<T: DeserializeOwned>(
    answer: Result<Box<RawValue>, Refusal>,
) -> QueryResult<Option<T>> {
    match answer {
        Err(Refusal::Error { class, .. })
            if matches!(class.as_str(), "DeviceNotActive" | "DeviceNotFound") =>
        {
            Ok(None)
        }
        answer => parse_answer(answer).map(Some),
    }
}

/// One entry of `query-blockstats`.
#[derive(Deserialize)]
struct Disk {
    stats: DiskCounters,
}

#[derive(Deserialize)]
struct DiskCounters {
    rd_bytes: u64,
}

/// The bytes are the sum that Proxmox VE shows as `diskread` (QemuServer.pm: vmstatus).
fn disk_reads(disks: &[Disk]) -> u64 {
    let bytes = disks.iter().map(|disk| disk.stats.rd_bytes);
    bytes.fold(0, u64::saturating_add)
}

/// One entry of `query-stats`: the counters of a vCPU.
#[derive(Deserialize)]
struct VcpuCounters {
    stats: Vec<Counter>,
}

#[derive(Deserialize)]
struct Counter {
    value: u64,
}

fn polled_time(vcpus: Vec<VcpuCounters>) -> Option<Duration> {
    let counters = vcpus.into_iter().flat_map(|vcpu| vcpu.stats);
    counters.map(|it| Duration::from_nanos(it.value)).reduce(Duration::saturating_add)
}

fn mib<'de, D: Deserializer<'de>>(from: D) -> Result<Mib, D::Error> {
    u64::deserialize(from).map(Mib::from_bytes)
}

fn optional_mib<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Mib>, D::Error> {
    Ok(Option::<u64>::deserialize(from)?.map(Mib::from_bytes))
}
