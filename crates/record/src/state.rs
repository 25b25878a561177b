//! The state file `run/vm-autoscale/state.json`: the present state of the agent, the node and its VMs. The daemon
//! replaces the file every five seconds. Commands read it if the daemon does not answer on its socket.

mod json;
mod recommendation;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::signal::kill;
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};

use vm_autoscale_host::ReadError;
use vm_autoscale_host::file::read_own;
use vm_autoscale_model::{
    Actor, Allow, Amount, Capabilities, ChangeResult, Cores, Figures, Format, GuestKind, Hindrance,
    Hint, KnownPeak, LastBoot, MemoryCapacity, MemoryTarget, Method, Mib, Moment, NodeName,
    OpenWindow, Outlook, Pause, Plan, Problem, Reading, Reason, Resource, ScalingRange, SizeBound,
    SmallCache, Snapshot, Stored, UserLimits, Verdict, VmId, VmName,
};
use vm_autoscale_present::next_change_of;
use vm_autoscale_present::reason;

pub use recommendation::Recommendation;

pub const STATE_VERSION: u32 = Format::State.version();

/// The present state of the agent, the node and its VMs.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct State {
    /// The [`STATE_VERSION`] of the daemon that wrote the file.
    pub version: u32,
    pub at: Moment,
    pub node: NodeName,
    pub agent: AgentState,
    /// Whether /etc/pve accepts writes.
    pub quorate: Reading<bool>,
    pub pause: Option<Pause>,
    pub host: HostState,
    /// Releases that are not finished.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub releases: Vec<OpenRelease>,
    /// Problems that were reported and have not ended.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub problems: Vec<LastingProblem>,
    /// The guests of this node, managed or not, with values of `prepare`, `rightsize` or an undo that wait for a power cycle.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub power_cycles: Vec<VmId>,
    /// The guests of this node that are starved, and not managed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub starved_unmanaged: Vec<VmId>,
    /// The guests of this node that stay released although `select.vms` has them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub released: Vec<VmId>,
    /// The restored backups and clones on this node that have a reduced size of their source.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reduced_copies: Vec<ReducedCopy>,
    /// The managed VMs, by number.
    pub vms: Vec<VmState>,
    /// The last time at which the agent found another verdict or advice for a guest, managed or not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub assessed: Option<Moment>,
    /// The last report about all guests, for the metrics. Only the daemon has it.
    #[serde(skip)]
    pub report: Option<std::sync::Arc<vm_autoscale_model::report::NeedReport>>,
    /// The last answer about failover; `None` on a single node. Only the daemon has it.
    #[serde(skip)]
    pub failover: Option<Arc<vm_autoscale_model::failover::Failover>>,
}

/// A guest whose notes name a larger configured size, which no record of the agent confirms. Users can write notes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct ReducedCopy {
    pub vmid: VmId,
    /// The command that restores the size in the notes.
    pub command: String,
}

/// A problem that was reported and has not ended.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct LastingProblem {
    /// The name of the problem, which joins the events of its beginning and its end.
    pub what: String,
    pub vm: Option<VmId>,
    pub since: Moment,
    /// Whether the problem has ended before and returned within an hour.
    #[serde(default)]
    pub comes_and_goes: bool,
    /// The cause, and the reaction of the agent.
    pub why: String,
}

/// A release that is not finished.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct OpenRelease {
    pub vmid: VmId,
    #[serde(default)]
    pub kind: GuestKind,
    pub by: Actor,
    pub since: Moment,
    /// The reason why the release is not finished.
    pub why: String,
}

/// The agent that wrote the state.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct AgentState {
    pub version: String,
    pub pid: u32,
    pub since: Moment,
    /// The time between two decisions.
    #[serde(with = "vm_autoscale_model::seconds")]
    #[schemars(with = "vm_autoscale_model::schema::Seconds")]
    pub check_interval: Duration,
    /// The reason why the agent does not use the present configuration file, if it was rejected.
    pub config_rejected: Option<String>,
    /// The time of the last change of the node's configuration file, in the version that the agent uses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub config_modified: Option<Moment>,
    /// The names of the profiles in the configuration that the agent uses.
    #[serde(default)]
    pub profiles: Vec<String>,
    /// The names of the notification channels in the configuration that the agent uses.
    #[serde(default)]
    pub channels: Vec<String>,
    /// The statistics of the agent.
    #[serde(default)]
    pub figures: Figures,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct HostState {
    /// Logical CPUs. An efficiency core of a hybrid CPU counts for its share of a performance core.
    pub cpus: Cores,
    pub cpu_used: Reading<Cores>,
    /// The memory that the kernel manages.
    pub memory_total: Mib,
    pub memory_available: Reading<Mib>,
    /// The memory that VMs may use but do not occupy yet.
    #[serde(default)]
    pub memory_committed: Mib,
    /// The memory for guests that start; absent while the node's memory is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "room")]
    pub capacity: Option<MemoryCapacity>,
}

/// One managed VM.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct VmState {
    pub vmid: VmId,
    #[serde(default)]
    pub kind: GuestKind,
    /// The name of the VM, sanitised.
    pub name: VmName,
    /// The tags of the VM, in lower case. The file does not contain them.
    #[serde(skip)]
    pub tags: Vec<String>,
    /// The UUID that distinguishes the VM from an earlier one with its number. The file does not contain it.
    #[serde(skip)]
    pub uuid: Option<String>,
    pub node: NodeName,
    /// Whether the configuration selects the VM. Always true in this file.
    pub managed: bool,
    /// Options whose value waits for a power cycle.
    pub pending: Vec<String>,
    pub can: Capabilities,
    /// Whether Proxmox VE also changes the balloon (auto-ballooning).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub auto_ballooning: bool,
    /// Whether the guest keeps its configured vCPUs, because it has once left one of them offline.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keeps_vcpus: bool,
    /// What the agent has seen of the VM's last boot. It decides how much of the ceiling counts against the node.
    #[serde(default, skip_serializing_if = "LastBoot::is_unknown")]
    pub last_boot: LastBoot,
    /// The configured size of the memory, while the guest has less.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub configured_memory: Option<Mib>,
    /// The target of the balloon or the memory limit, who has set it, and why.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_target: Option<MemoryTarget>,
    /// The open windows of the schedule.
    #[serde(default)]
    pub windows: Vec<OpenWindow>,
    /// The valid hints for the VM.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hints: Vec<Hint>,
    /// The limits that users set.
    #[serde(default, skip_serializing_if = "UserLimits::is_empty")]
    pub limits: UserLimits,
    /// The ranges in which users can set limits.
    #[serde(default, skip_serializing_if = "Allow::is_nothing")]
    pub allow: Allow,
    /// The resources of which the guest is starved, as in `vm-autoscale report`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub starved: Vec<Resource>,
    /// The requested and the reachable range of each resource; absent until the agent of the guest's node has compared them.
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    pub ranges: Arc<[ScalingRange]>,
    /// The CPU, in cores.
    pub cpu: ResourceState,
    /// The memory, in mebibytes.
    pub memory: ResourceState,
}

/// One resource of one VM. In the file, amounts are numbers or null, in the unit of the field `unit`, so that a query
/// such as `jq '.vms[].cpu.allocation'` is sufficient.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(from = "json::ResourceJson", into = "json::ResourceJson")]
pub struct ResourceState {
    pub resource: Resource,
    /// The present need.
    pub need: Reading<Amount>,
    /// The present allocation, as read back.
    pub allocation: Reading<Amount>,
    /// The method for this resource.
    pub method: Option<Method>,
    pub min: Option<Amount>,
    /// The maximum before a power cycle.
    pub max: Option<Amount>,
    /// The size that the policy wants.
    pub wanted: Option<Amount>,
    /// The floors and caps that `wanted` includes, in the order in which they apply.
    pub bounds: Vec<SizeBound>,
    /// The new size, while a change is in progress.
    pub target: Option<Amount>,
    /// The size that `apply` would set, if the mode leaves the change to an admin.
    pub recommended: Option<Amount>,
    /// The reason as text.
    pub why: String,
    pub reason: Reason,
    /// The condition for the next change, as the end of the sentence "Acts when …"; `None` during a change.
    pub acts_when: Option<String>,
    /// The next steps of the policy.
    pub outlook: Option<Outlook>,
    /// The daily peaks that the policy expects.
    pub peaks: Vec<KnownPeak>,
    /// The guest's page cache, if it is too small and does not grow.
    pub small_cache: Option<SmallCache>,
    /// The last change that the agent tried, with its outcome and time.
    pub last: Option<ChangeResult>,
}

impl VmState {
    /// The warning about a pending `memory` that is below the present need, and that no ceiling makes up for.
    pub fn pending_below_need(&self) -> Option<String> {
        let range = self.ranges.iter().find(|range| range.resource == Resource::Memory)?;
        let need = self.memory.need.get().filter(|need| need.value() > range.size)?;
        let is_pending = self.pending.iter().any(|option| option == "memory");
        let gets_ceiling = matches!(
            range.hindrance,
            None | Some(Hindrance::PowerCycle { .. } | Hindrance::PreparationDue)
        );
        (is_pending && !gets_ceiling).then(|| {
            let size = Resource::Memory.amount(range.size);
            format!("needs {need} now, and has only {size} after its next {}", self.kind.restart())
        })
    }

    /// The step for which `resource` waits, if its range knows one. See [`ScalingRange::acts_when`].
    pub fn missing_step(&self, resource: Resource) -> Option<String> {
        let range = self.ranges.iter().find(|it| it.resource == resource)?;
        let step = range.acts_when(&self.resource(resource).reason);
        if self.kind == GuestKind::Qemu { step } else { None }
    }

    pub fn resource(&self, resource: Resource) -> &ResourceState {
        match resource {
            Resource::Cpu => &self.cpu,
            Resource::Memory => &self.memory,
        }
    }

    /// The state of a VM after a tick, from the verdicts of its CPU and its memory.
    fn new(
        snapshot: &Snapshot,
        verdicts: &[Verdict],
        plan: &Plan,
        last: impl Fn(VmId, Resource) -> Option<ChangeResult>,
    ) -> Option<Self> {
        let [cpu, memory] = verdicts else { return None };
        let view = snapshot.vms.get(&cpu.vm)?;
        let vm = view.id;
        let kind = view.kind();
        let at = snapshot.at;
        let limits = snapshot.limits.get(&vm);
        let hints = snapshot.hints.iter().filter(|hint| hint.vm == vm);
        let mut memory = ResourceState::new(kind, memory, at, last(vm, Resource::Memory));
        if let Some(used) = view.memory.need.value().filter(|used| used.includes_cache) {
            memory.need =
                Reading::Unknown(format!("the guest uses {}, page cache included", used.need));
        }
        Some(Self {
            vmid: vm,
            kind,
            name: view.name.clone(),
            tags: view.tags.clone(),
            uuid: view.uuid.clone(),
            node: view.owner.clone(),
            managed: true,
            pending: view.pending.clone(),
            can: Capabilities {
                // The list can have a hundred sizes, and readers only need the limits.
                sizes: Arc::default(),
                ..view.can.clone()
            },
            keeps_vcpus: cpu.keeps_vcpus,
            last_boot: plan
                .account
                .as_ref()
                .map(|account| account.last_boot(vm))
                .unwrap_or_default(),
            auto_ballooning: view.memory.auto_ballooning().can_lower(),
            memory_target: plan.live.targets.get(&vm).cloned(),
            configured_memory: plan.live.configured.get(&vm).map(|size| view.memory.usable(*size)),
            windows: cpu.windows.clone(),
            hints: hints.cloned().collect(),
            limits: limits.map(|limits| limits.allowed(&cpu.allow)).unwrap_or_default(),
            allow: cpu.allow,
            starved: Vec::new(),
            ranges: Arc::default(),
            cpu: ResourceState::new(kind, cpu, at, last(vm, Resource::Cpu)),
            memory,
        })
    }
}

impl State {
    /// The problems for people: one that has two names comes once.
    pub fn distinct_problems(&self) -> Vec<&LastingProblem> {
        let mut seen = std::collections::BTreeSet::new();
        let is_new =
            |problem: &&LastingProblem| problem.vm.is_some() || seen.insert(problem.why.clone());
        self.problems.iter().filter(is_new).collect()
    }

    /// Whether the guest `vm` has ignored the last vCPUs that the agent plugged, or keeps its configured ones for that reason.
    pub fn leaves_vcpus_offline(&self, vm: VmId) -> bool {
        self.has_problem(&Problem::OfflineVcpus(vm))
            || self.vms.iter().any(|it| it.vmid == vm && it.keeps_vcpus)
    }

    /// Whether `problem` is open.
    pub fn has_problem(&self, problem: &Problem) -> bool {
        let mut open = self.problems.iter();
        open.any(|it| Problem::from(it.what.clone()) == *problem)
    }

    /// The state after a tick. `last` returns the last change of one resource of a VM.
    pub fn new(
        agent: AgentState,
        snapshot: &Snapshot,
        plan: &Plan,
        last: impl Fn(VmId, Resource) -> Option<ChangeResult>,
    ) -> Self {
        let host = &snapshot.host;
        let by_vm = plan.verdicts.chunk_by(|a, b| a.vm == b.vm);
        let mut vms = Vec::with_capacity(plan.verdicts.len() / Resource::ALL.len());
        vms.extend(by_vm.filter_map(|verdicts| VmState::new(snapshot, verdicts, plan, &last)));
        Self {
            version: STATE_VERSION,
            at: snapshot.at,
            node: snapshot.node.clone(),
            agent,
            releases: Vec::new(),
            power_cycles: Vec::new(),
            starved_unmanaged: Vec::new(),
            released: Vec::new(),
            reduced_copies: Vec::new(),
            assessed: None,
            report: None,
            failover: None,
            problems: Vec::new(),
            quorate: snapshot.cluster.quorate.clone(),
            pause: snapshot.cluster.pause.clone(),
            host: HostState {
                cpus: host.cpus,
                cpu_used: host.cpu_used.clone(),
                memory_total: host.memory_total,
                memory_available: host.memory_available.clone(),
                memory_committed: plan.memory_committed,
                capacity: plan.capacity,
            },
            vms,
        }
    }

    /// Adds a change that ended after the tick, so that the state agrees with the values that were read back.
    pub fn add_change(&mut self, done: &ChangeResult) {
        let Some(vm) = self.vms.iter_mut().find(|vm| vm.vmid == done.change.vm) else {
            return;
        };
        let resource = match done.change.method.resource() {
            Resource::Cpu => &mut vm.cpu,
            Resource::Memory => &mut vm.memory,
        };
        resource.allocation = done.now.clone();
        resource.target = None;
        resource.recommended = None;
        resource.last = Some(done.clone());
        self.at = self.at.max(done.at);
    }

    /// The managed VM with the number `vm`.
    pub fn vm(&self, vm: VmId) -> Option<&VmState> {
        self.vms.iter().find(|state| state.vmid == vm)
    }

    /// The kind of `vm`. A guest that is not managed counts as a VM.
    pub fn kind(&self, vm: VmId) -> GuestKind {
        self.vm(vm).map_or(GuestKind::Qemu, |vm| vm.kind)
    }

    /// The maximum of each resource of `vm`, if it is known.
    pub fn maximums_of(&self, vm: VmId) -> Vec<Amount> {
        let most = self.vm(vm).map(|vm| [vm.cpu.max, vm.memory.max]);
        most.into_iter().flatten().flatten().collect()
    }

    /// Whether the state is older than it should be at `now`. A tick can wait some seconds for slow files and monitors.
    /// A state from the future is old too: the clock was set back, and the agent has not decided since.
    pub fn is_old(&self, now: Moment) -> bool {
        let distance = now.since(self.at).max(self.at.since(now));
        distance > self.agent.check_interval + Duration::from_secs(8)
    }

    /// Whether the process that wrote the state still exists. Another process can have its ID by now: see
    /// [`State::is_old`].
    pub fn has_process(&self) -> bool {
        let pid = i32::try_from(self.agent.pid).map(Pid::from_raw);
        pid.is_ok_and(|pid| kill(pid, None) != Err(Errno::ESRCH))
    }

    /// Replaces the file at `path` atomically: a reader gets either the old or the new text. The file describes the
    /// running daemon, so the format of the old text does not matter.
    pub fn write(&self, path: &Path) -> io::Result<()> {
        vm_autoscale_host::replace_file(path, self.encode()?.as_bytes())
    }

    pub fn read(path: &Path) -> io::Result<Self> {
        let bytes = read_own(path).map_err(|error| match error {
            ReadError::Io { error, .. } => error,
            other => io::Error::new(io::ErrorKind::InvalidData, other),
        })?;
        Self::decode(bytes).map_err(|e| io::Error::new(io::ErrorKind::InvalidData, e))
    }
}

impl Stored for State {
    const FORMAT: Format = Format::State;
}

impl ResourceState {
    /// Whether the recommended size is only a first step: the guest used its whole allocation, so its need is unknown.
    pub fn is_first_step(&self) -> bool {
        let grows = self.recommended.zip(self.allocation.get());
        let grows = grows.is_some_and(|(to, has)| to.value() > has.value());
        let outlook = self.outlook.as_ref();
        grows && outlook.is_some_and(|outlook| outlook.lower.is_some() && outlook.upper.is_none())
    }

    /// The state of one resource of a guest of this `kind`, after the decision at `at`.
    fn new(kind: GuestKind, verdict: &Verdict, at: Moment, last: Option<ChangeResult>) -> Self {
        Self {
            resource: verdict.resource,
            need: verdict.need.clone(),
            allocation: verdict.allocation.clone(),
            method: verdict.method,
            min: verdict.min,
            max: verdict.max,
            wanted: verdict.wanted,
            bounds: verdict.bounds.clone(),
            target: verdict.target,
            recommended: verdict.recommended,
            why: reason::sentence(&verdict.reason, kind, None),
            reason: verdict.reason.clone(),
            acts_when: next_change_of(verdict, kind, at),
            outlook: verdict.outlook.clone(),
            peaks: verdict.peaks.clone(),
            small_cache: verdict.small_cache,
            last,
        }
    }
}
