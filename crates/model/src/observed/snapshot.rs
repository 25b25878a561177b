//! The snapshot: the state of the node and its guests at one moment. It is the only input of `decide` about the world.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{
    Amount, BudgetUse, ByHand, Candidate, Capabilities, ConfiguredOptions, Cores, GuestKind,
    HandOverObstacle, Hint, Membership, MemoryDemand, Method, MethodState, Mib, Moment, NodeName,
    Percent, ProgramAnswer, Reading, Resource, UserLimits, VirtioMem, VmId, VmName,
};

impl MemoryNeed {
    /// Whether a shortage is so near that the agent reads the guest's memory every second.
    pub fn is_tight(&self) -> bool {
        let lacks_margin =
            |available| available < crate::memory_margin(self.need, self.need + available);
        self.pressure || self.available.is_some_and(lacks_margin)
    }
}

/// The readings of one tick.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Snapshot {
    pub at: Moment,
    /// The node on which the agent runs.
    pub node: NodeName,
    /// The cluster, as this node sees it.
    pub cluster: ClusterView,
    /// The node itself.
    pub host: HostView,
    /// The VMs that the configuration selects, wherever they are, by number.
    pub vms: BTreeMap<VmId, VmView>,
    /// The valid hints.
    pub hints: Vec<Hint>,
    /// The valid limits that users set.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub limits: BTreeMap<VmId, UserLimits>,
    /// The CPU and memory that each VM has used in the present day and month, from the ledger of this node and the reports
    /// of the others. A budget does not limit a VM without an entry.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub spent: BTreeMap<VmId, BudgetUse>,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct ClusterView {
    /// Whether /etc/pve accepts writes. Unknown while it is not mounted or does not answer.
    pub quorate: Reading<bool>,
    /// The pause, if an admin has paused the agent.
    pub pause: Option<Pause>,
    /// The other online nodes with their resources. Unknown if none of them reports its resources. Empty if there is no
    /// other node, or if `host.failover_fit` is off.
    pub others: Reading<Vec<OtherNode>>,
    /// The options that people changed by hand.
    pub by_hand: Vec<ByHand>,
}

/// The resources of another node, for a failover.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct OtherNode {
    pub name: NodeName,
    /// The number of logical CPUs.
    pub cpus: Cores,
    /// The memory that the node's kernel manages.
    pub memory_total: Mib,
    pub memory_available: Mib,
}

/// A pause: the agent changes nothing until an admin resumes it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct Pause {
    /// The user, or the node if the user is unknown.
    pub by: String,
    pub since: Moment,
    /// The reason of the admin; may be empty.
    #[serde(default)]
    pub reason: String,
    /// Whether the pause applies to all nodes of the cluster.
    #[serde(default)]
    pub cluster: bool,
}

impl Pause {
    pub fn new(by: &str, since: Moment, reason: &str, cluster: bool) -> Self {
        Self {
            by: crate::sanitize(by, 64),
            since,
            reason: crate::sanitize(reason, crate::REASON_MAX),
            cluster,
        }
    }

    /// Whether the agent only assumes the pause because its file is not readable. The time is unknown then.
    pub fn is_in_doubt(&self) -> bool {
        self.since == Moment::default()
    }
}

/// The reason in the cluster for which a guest of this node must not be changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub enum Hold {
    /// High availability works on the guest, or waits for an admin.
    Ha {
        /// The state in Proxmox VE.
        state: String,
    },
    /// The handover from the agent of another node is not complete.
    HandOver {
        /// The missing part.
        why: HandOverObstacle,
    },
    /// The release of the guest is not finished.
    Release {
        /// The obstacle.
        why: String,
    },
}

/// The node's own CPU and memory.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct HostView {
    /// Logical CPUs. An efficiency core of a hybrid CPU counts for its fraction of a performance core.
    pub cpus: Cores,
    /// The CPU usage of the whole node: the mean since the previous tick or of the last ten seconds, whichever is
    /// larger.
    pub cpu_used: Reading<Cores>,
    /// The memory that the kernel manages.
    pub memory_total: Mib,
    /// The available memory: MemAvailable plus the part of the ZFS ARC that ZFS releases.
    pub memory_available: Reading<Mib>,
    /// The resources of running guests that are not selected or have an unreadable configuration.
    pub unselected: Reading<Unselected>,
    /// The further demands on the memory.
    pub demand: MemoryDemand,
}

/// The resources of running guests that are not selected, or whose configuration is not readable
/// ([`VmView::unreadable`]). Other guests cannot get these resources.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct Unselected {
    /// The number of vCPUs, or the CPU limit if it is lower.
    pub cores: Cores,
    /// The memory that the guests may use but do not occupy yet. With auto-ballooning only up to `balloon`.
    pub untouched: Mib,
}

/// Whether a VM runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Power {
    /// Its QEMU process runs on this node.
    Running,
    Stopped,
    /// QEMU is there but the guest does not execute: `paused`, `io-error`, `inmigrate`, …
    Suspended(String),
    /// Unknown, with the reason.
    Unknown(String),
}

/// One guest: a VM, or a container.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct VmView {
    pub id: VmId,
    /// The name of the guest, sanitised.
    pub name: VmName,
    /// The UUID of a VM's firmware in lower case, or the first MAC address of a container. It distinguishes the guest
    /// from a later one with the same number. `None` if the configuration has none.
    pub uuid: Option<String>,
    /// The `uid` in `meta`, which Proxmox VE 9.3 gives to each guest.
    pub uid: Option<String>,
    /// The node whose directory holds the guest's configuration.
    pub owner: NodeName,
    /// The tags of the guest, in lower case.
    pub tags: Vec<String>,
    /// The pool and the registered tags.
    pub member: Membership,
    /// Whether the guest runs on this node.
    pub power: Power,
    /// A template can never be started.
    pub template: bool,
    /// The configuration lock (`backup`, `migrate`, …), while one is held.
    pub lock: Option<String>,
    /// The time since the QEMU process or the container started.
    pub uptime: Reading<Duration>,
    /// Whether the guest ran before its QEMU process started, as after a live migration.
    pub resumed: bool,
    /// The reason why the configuration is not readable. The guest is not changed then.
    pub unreadable: Option<String>,
    /// The options as the admin configured them, without the agent's changes.
    pub configured_options: ConfiguredOptions,
    pub can: Capabilities,
    /// The states of the methods.
    pub methods: Vec<MethodState>,
    /// The methods that have a value of the agent, in the file or in the running guest.
    pub set_by_agent: Vec<Method>,
    pub cpu: CpuView,
    pub memory: MemoryView,
    /// The last answers of the policy program by resource; empty without a program.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub answers: BTreeMap<Resource, ProgramAnswer>,
    /// The changes that are not finished.
    pub running_changes: Vec<RunningChange>,
    /// Options whose value waits for a power cycle, by name.
    pub pending: Vec<String>,
    /// The reason in the cluster for which the guest must not be changed.
    pub hold: Option<Hold>,
    /// Whether high availability restarts the guest on another node if this node fails.
    pub fails_over: bool,
    /// The readings that only a container has; `None` for a VM.
    pub container: Option<ContainerView>,
}

impl VmView {
    /// The state of `method`, if the guest has it.
    pub fn method(&self, method: Method) -> Option<&MethodState> {
        self.methods.iter().find(|state| state.method.includes(method))
    }

    pub fn kind(&self) -> GuestKind {
        match self.container {
            Some(_) => GuestKind::Lxc,
            None => GuestKind::Qemu,
        }
    }
}

/// The readings that only a container has.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct ContainerView {
    /// The last time at which the kernel had to reclaim memory that the container uses: reclaim at the limit, refaults
    /// of file pages, or processes that waited for memory.
    pub squeezed: Option<Moment>,
    /// The last time at which the container was under memory pressure, or lost a process at its limit.
    #[serde(skip)]
    pub under_pressure: Option<Moment>,
    /// The hard limit; `None` if it is unknown, or if the container has no soft limit.
    #[serde(skip)]
    pub hard_limit: Option<Mib>,
    /// The memory that is reserved on the node for sudden growth of the container, including the gap below its hard limit. Its configured limit is not
    /// committed, because the limits of a node's containers usually add up to more than it has.
    pub growth_capacity: Mib,
}

impl VmView {
    /// The time that a guest can need until its kernel runs all vCPUs and its balloon driver reports.
    pub const LONGEST_BOOT: Duration = Duration::from_secs(300);

    /// Whether the guest is Windows, the only system that fills its memory at boot.
    pub fn is_windows(&self) -> bool {
        self.memory.balloon.is_filled_at_boot
    }

    /// The new `memory` that waits for a power cycle. A VM that has grown by DIMMs has its configured one pending, which is not new.
    pub fn new_memory(&self) -> Option<Mib> {
        let is_new =
            |size: &Mib| self.container.is_some() || *size != self.configured_options.memory;
        self.memory.balloon.most.filter(is_new)
    }

    /// The properties by which the guest is selected.
    pub fn candidate(&self) -> Candidate<'_> {
        Candidate {
            id: self.id,
            name: self.name.as_str(),
            tags: &self.tags,
            member: self.member.clone(),
        }
    }
}

/// The CPU of a guest: most vCPUs, allocation and usage.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct CpuView {
    /// The largest useful number of vCPUs before a power cycle: sockets × cores, or the number of node CPUs to which
    /// the VM is bound.
    pub most_vcpus: u32,
    /// vCPUs according to the active configuration.
    pub configured: u32,
    /// The vCPUs that are plugged in QEMU.
    pub vcpus: Reading<u32>,
    /// The plugged vCPUs that the guest has not brought online.
    pub idle: u32,
    /// Whether the guest boots, so that its usage says nothing about its need.
    #[serde(skip)]
    pub is_booting: bool,
    /// Whether the guest brings plugged vCPUs online, so that it needs no test. No reading of a node shows that, but a backtest assumes it.
    #[serde(skip)]
    pub is_known_to_online: bool,
    /// The CPU limit of the control group; `None` means no limit.
    pub limit: Reading<Option<Cores>>,
    /// The usage since the previous tick.
    pub usage: Reading<CpuUsage>,
}

/// CPU time that a VM used since the previous tick.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct CpuUsage {
    /// The mean since the previous tick.
    pub mean: Cores,
    /// The samples, oldest first; at least one.
    pub samples: Vec<CpuSample>,
    /// The fraction of scheduler periods in which the guest was throttled; `None` without a CPU limit, and just after it has
    /// changed.
    pub throttled: Option<Percent>,
    /// The mean number of threads that waited for a CPU of the node or for the next scheduler period; `None` if the kernel
    /// does not report it.
    pub waiting: Option<Cores>,
    /// Whether more threads can have waited than `waiting` says: the kernel only reports the time in which any of them
    /// did, or vCPUs were just plugged.
    pub more_can_wait: bool,
    /// The usage of the busiest vCPU as a percentage of one core; `None` if the threads could not be read.
    pub busiest_vcpu: Option<Percent>,
    /// The part of `mean` that QEMU's own threads used, for disks, network and backups; `None` if it is unknown.
    pub qemu_threads: Option<Cores>,
    /// The part of `mean` in which KVM has polled for idle vCPUs.
    pub polled: Cores,
}

impl CpuUsage {
    /// The mean without KVM's polling.
    pub fn work(&self) -> Cores {
        self.mean.saturating_sub(self.polled)
    }

    /// The same usage for a further tick. It adds no time, so no policy counts it twice.
    pub fn repeated(&self) -> Self {
        let sample = CpuSample {
            span: Duration::ZERO,
            mean: self.samples.last().map_or(self.mean, |last| last.mean),
        };
        Self { samples: vec![sample], ..*self }
    }
}

/// The CPU usage between two readings of the counter, about a second apart. In a history, one sample covers the time in
/// which the usage does not change.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct CpuSample {
    /// The time between the two readings.
    pub span: Duration,
    /// The mean usage in that time.
    pub mean: Cores,
}

/// A change of a method that is not finished.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct RunningChange {
    /// The method.
    pub method: Method,
    /// The position before the change.
    pub from: Amount,
    /// The new position.
    pub to: Amount,
}

/// The memory of a guest: total, allocation and need.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct MemoryView {
    /// `memory` of the active configuration: the upper end of the balloon.
    pub configured: Mib,
    /// The most memory that QEMU gives the guest, including plugged DIMMs, but without virtio-mem.
    pub total: Reading<Mib>,
    pub balloon: Balloon,
    /// The virtio-mem device, if the last answer of QEMU had one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub virtio_mem: Option<VirtioMem>,
    /// The total memory in the guest's last statistics.
    #[serde(skip)]
    pub guest_total: Option<Mib>,
    /// The memory of the node that the VM occupies, without the file cache of the host.
    pub resident: Reading<Mib>,
    /// The memory that the guest and its QEMU have written to: resident, swapped out or merged with other guests. The
    /// guest cannot use more than this.
    pub touched: Reading<Mib>,
    /// The most memory that the VM has used on the node in the last minutes.
    pub peak: Option<Mib>,
    /// A new peak of the VM's memory on the node, for a minute after the guest has freed that memory again.
    pub spike: Option<Mib>,
    /// The amount that the guest has read from its disks each second for half a minute, while its page cache was full.
    /// `None` if the cache can grow, or if the reads are unknown.
    pub cache_misses: Option<Mib>,
    /// The free huge pages of the node for DIMMs of this guest; zero if it uses no huge pages.
    pub huge_pages_free: Mib,
    /// The free memory of the NUMA nodes to which the guest is bound; `None` if it is not bound.
    pub bound_free: Option<Reading<Mib>>,
    /// Whether the guest occupies all of its memory from the start: huge pages or a passed-through device. Huge pages
    /// are not part of `resident`.
    pub pinned: bool,
    /// The plugged memory that the guest has not brought online; `None` until the guest has reported its memory since the last plug.
    pub offline: Option<Mib>,
    pub need: Reading<MemoryNeed>,
    /// A counter of the processes that the guest's OOM killer has ended; `None` if it is
    /// unknown. It includes the kills from before the agent's start.
    pub killed: Option<u64>,
}

impl MemoryView {
    /// The memory that QEMU gives the guest now: what its balloon leaves, or all memory without a balloon, and what virtio-mem has
    /// added. For a container, its limit.
    pub fn allocated(&self) -> Reading<Mib> {
        let own = if self.balloon.device { &self.balloon.actual } else { &self.total };
        own.as_ref().map(|size| *size + self.plugged_growth())
    }

    /// See [`VirtioMem::growth`].
    pub fn plugged_growth(&self) -> Mib {
        self.virtio_mem.map_or(Mib::ZERO, VirtioMem::growth)
    }

    /// The size that virtio-mem is asked to give the guest, if that is more than its balloon leaves.
    pub fn requested_size(&self) -> Option<Mib> {
        let growth = self.virtio_mem?.requested_growth();
        (growth > Mib::ZERO).then_some(self.balloon.actual.get()? + growth)
    }

    /// Whether the balloon is known to hold nothing.
    pub fn is_balloon_empty(&self) -> bool {
        let sizes = self.balloon.actual.get().zip(self.total.get());
        sizes.is_some_and(|(actual, all)| actual >= all)
    }

    /// The part of `given` that the guest can use. `given` is the memory that QEMU gives it.
    pub fn usable(&self, given: Mib) -> Mib {
        given.saturating_sub(self.offline.unwrap_or_default())
    }
}

#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Balloon {
    /// Whether the device exists (`balloon: 0` removes it).
    pub device: bool,
    /// `balloon` of the active configuration: the minimum of auto-ballooning, or the target.
    pub configured: Option<Mib>,
    /// A pending `memory`. Proxmox VE refuses a larger balloon (API2/Qemu.pm: update_vm_api).
    pub most: Option<Mib>,
    /// `shares` of the active configuration. Only 0 keeps pvestatd from moving the balloon.
    pub shares: Option<u32>,
    /// The memory that the balloon leaves, as QEMU reports it. For the size of the guest, use [`MemoryView::allocated`].
    pub actual: Reading<Mib>,
    /// Whether the running guest takes memory out of the balloon before it kills a program (QEMU's `deflate-on-oom`).
    /// `actual` then rises above `configured` without a change.
    pub deflates_on_oom: bool,
    /// Whether the guest writes to all its memory at each boot, before its balloon driver runs. Windows does.
    pub is_filled_at_boot: bool,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct MemoryNeed {
    /// The memory that the guest cannot give up: total − available. Page cache does not count.
    pub need: Mib,
    /// Whether `need` includes page cache, because the guest does not report it and the node cannot distinguish it.
    pub includes_cache: bool,
    /// The available memory, if the guest reports it.
    pub available: Option<Mib>,
    /// Whether the guest is under memory pressure, as [`crate::PressureGauge`] defines it, or has just lost a process. The guest
    /// must not shrink then.
    pub pressure: bool,
    /// Whether the guest's kernel killed a program because of a memory shortage since the previous statistics.
    pub out_of_memory: bool,
}
