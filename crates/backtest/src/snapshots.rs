//! The snapshots of a simulated VM, for the decision code.

mod views;

use std::collections::BTreeMap;
use std::time::Duration;

use vm_autoscale_methods::method_state;
use vm_autoscale_model::{
    Amount, Change, ChangeResult, ClusterView, ConfiguredOptions, ContainerView, Cores, CpuMethod,
    GuestKind, HostView, Membership, MemoryMethod, MemoryView, Method, Mib, Mode, Moment, NodeName,
    Outcome, Percent, Power, ProgramAnswer, ProgramQuestion, Reading, Resource, RunningChange,
    Select, Settings, Shrink, Snapshot, Source, Unselected, VmId, VmName, VmSettings, VmView,
};

use super::bill::Grid;
use super::meter::Meter;
use super::method_times;
use views::{cpu, cpu_usage, guest_capabilities, memory, memory_need};

/// The size of the simulated node, which is never full.
const ENDLESS: u32 = 1_000_000;
/// The uptime of the VM at the start of the history, so that the guest is not booting.
const UP: Duration = Duration::from_secs(86_400);
/// The number of the simulated VM.
const VM: u32 = 100;

/// The settings for the backtest of one resource: the settings of the VM with the mode `auto`.
///
/// CPU and memory are independent, so each has its own run, with the other one switched off.
pub(super) fn settings(
    of: &Settings,
    own: &VmSettings,
    (kind, resource): (GuestKind, Resource),
) -> Settings {
    let mut own = shrinking_by_default(own.clone());
    own.mode = Mode::Auto;
    if kind == GuestKind::Lxc {
        // The CPU of a container without a limit is never changed, unless the settings say so.
        if own.cpu.method == CpuMethod::Auto {
            own.cpu.method = CpuMethod::Cpulimit;
        }
        if own.memory.method != MemoryMethod::Off {
            own.memory.method = MemoryMethod::Auto;
        }
    }

    // No window of the schedule may override the mode `auto`.
    for window in &mut own.schedule {
        window.sets.mode = None;
    }
    match resource {
        Resource::Cpu => own.memory.method = MemoryMethod::Off,
        Resource::Memory => own.cpu.method = CpuMethod::Off,
    }
    Settings {
        select: Select {
            vms: id().map(Into::into).into_iter().collect(),
            ..Settings::default().select
        },
        profiles: BTreeMap::from([("default".to_owned(), own)]),
        vms: BTreeMap::new(),
        ..of.clone()
    }
}

/// `own` with `shrink: always` in place of `auto`. A need alone has no configured size at which its guest could rest.
pub(super) fn shrinking_by_default(mut own: VmSettings) -> VmSettings {
    if own.shrink == Shrink::Auto {
        own.shrink = Shrink::Always;
    }
    own
}

/// A guest at the start of a replay.
#[derive(Debug, Clone, Copy)]
pub(super) struct Origin {
    pub(super) configured: ConfiguredOptions,
    /// The allocation, in cores or mebibytes.
    pub(super) size: f64,
    /// Whether the method can shrink.
    pub(super) shrinks: bool,
}

fn id() -> Option<VmId> {
    VmId::try_from(VM).ok()
}

/// The simulated VM and its node.
pub(super) struct SimulatedNode {
    snapshot: Snapshot,
    id: VmId,
    resource: Resource,
    method: Option<Method>,
}

impl SimulatedNode {
    /// A VM with the settings `own` whose `resource` is simulated. Never `None`, because [`VM`] is a valid number.
    pub(super) fn new(
        resource: Resource,
        mut grid: Grid,
        origin: Origin,
        own: &VmSettings,
    ) -> Option<Self> {
        let kind = origin.configured.kind;
        let start = origin.size;
        // The configured memory need not be a size that the method can set.
        if resource == Resource::Memory && start > grid.top() {
            grid.max = start;
            grid.grain = 1.0;
        }
        let id = id()?;
        let node: NodeName = "backtest".parse().ok()?;
        let now = Moment::default();
        let method = method((kind, resource), own);
        let vm = VmView {
            id,
            name: VmName::new("history"),
            uuid: None,
            uid: None,
            owner: node.clone(),
            tags: Vec::new(),
            member: Membership::default(),
            power: Power::Running,
            template: false,
            lock: None,
            uptime: trace_reading(UP, now),
            unreadable: None,
            configured_options: origin.configured,
            can: guest_capabilities((kind, resource), grid, origin.shrinks),
            methods: Vec::new(),
            cpu: cpu(resource, method, grid, start),
            memory: MemoryView {
                // The node's kernel counts the killed programs of a container.
                killed: (kind == GuestKind::Lxc).then_some(0),
                ..memory(resource, method, grid, start)
            },
            answers: BTreeMap::new(),
            running_changes: Vec::new(),
            pending: Vec::new(),
            hold: None,
            fails_over: false,
            resumed: false,
            set_by_agent: Vec::new(),
            container: (kind == GuestKind::Lxc).then(ContainerView::default),
        };

        // The simulated node is idle and so large that it never limits the VM.
        let snapshot = Snapshot {
            at: now,
            node,
            cluster: ClusterView {
                quorate: trace_reading(true, now),
                pause: None,
                others: trace_reading(Vec::new(), now),
                by_hand: Vec::new(),
            },
            host: HostView {
                cpus: Cores::whole(ENDLESS),
                cpu_used: trace_reading(Cores::ZERO, now),
                memory_total: Mib::gib(u64::from(ENDLESS)),
                memory_available: trace_reading(Mib::gib(u64::from(ENDLESS)), now),
                unselected: trace_reading(Unselected::default(), now),
                demand: Default::default(),
            },
            vms: BTreeMap::from([(id, vm)]),
            hints: Vec::new(),
            limits: BTreeMap::new(),
            spent: BTreeMap::new(),
        };
        Some(Self { snapshot, id, resource, method })
    }

    /// The allocation, in cores or mebibytes.
    pub(super) fn allocated_size(&self) -> f64 {
        let Some(vm) = self.snapshot.vms.get(&self.id) else {
            return 0.0;
        };
        match self.resource {
            Resource::Cpu => {
                let limit = vm.cpu.limit.get().flatten().map(Cores::as_f64);
                let vcpus = vm.cpu.vcpus.get().map_or(0.0, f64::from);
                limit.map_or(vcpus, |limit| limit.min(vcpus))
            }
            Resource::Memory => {
                let has = vm.memory.allocated().get();
                has.or(vm.memory.total.get()).unwrap_or(Mib::ZERO).as_f64()
            }
        }
    }

    /// Starts a change.
    pub(super) fn begin(&mut self, change: &Change) {
        if let Some(vm) = self.snapshot.vms.get_mut(&self.id) {
            vm.running_changes.push(RunningChange {
                method: change.method,
                from: change.from,
                to: change.to,
            });
        }
    }

    /// Adds the policy program's answer to `question`.
    pub(super) fn record_answer(
        &mut self,
        question: &ProgramQuestion,
        wants: Result<Amount, String>,
    ) {
        if let Some(vm) = self.snapshot.vms.get_mut(&self.id) {
            let before = vm.answers.get(&self.resource);
            let answer = ProgramAnswer::after_question(before, question, wants);
            vm.answers.insert(self.resource, answer);
        }
    }

    /// Applies a change at `now`. Returns the result that the daemon would read back.
    pub(super) fn apply(&mut self, change: Change, now: Moment) -> ChangeResult {
        if let Some(vm) = self.snapshot.vms.get_mut(&self.id) {
            vm.running_changes.clear();
            match change.to {
                Amount::Cpu(cores) if change.method.limits_cpu_time() => {
                    vm.cpu.limit = trace_reading(Some(cores), now)
                }
                Amount::Cpu(cores) => vm.cpu.vcpus = trace_reading(cores.ceil(), now),
                Amount::Memory(size) if change.method.moves_balloon() => {
                    vm.memory.balloon.actual = trace_reading(size, now)
                }
                Amount::Memory(size) => vm.memory.total = trace_reading(size, now),
            }
        }
        ChangeResult {
            now: trace_reading(change.to, now),
            outcome: Outcome::Applied,
            at: now,
            took: method_times::until_live(change.method),
            change,
        }
    }

    /// The snapshot at `now`, with the measurements of `meter`.
    pub(super) fn snapshot(&mut self, now: Moment, meter: &Meter<'_>) -> &Snapshot {
        let held = self.allocated_size();

        // Renew the timestamps, because the engine rejects old readings.
        self.snapshot.at = now;
        renew(&mut self.snapshot.cluster.quorate, now);
        renew(&mut self.snapshot.host.cpu_used, now);
        renew(&mut self.snapshot.host.memory_available, now);
        renew(&mut self.snapshot.host.unselected, now);
        if let Some(vm) = self.snapshot.vms.get_mut(&self.id) {
            vm.uptime = trace_reading(now.since(Moment::default()) + UP, now);
            renew(&mut vm.cpu.vcpus, now);
            renew(&mut vm.cpu.limit, now);
            renew(&mut vm.memory.total, now);
            renew(&mut vm.memory.balloon.actual, now);
            renew(&mut vm.memory.resident, now);
            match self.resource {
                Resource::Cpu => {
                    let throttled = self
                        .method
                        .is_some_and(Method::limits_cpu_time)
                        .then(|| Percent::from_fraction(meter.full_fraction()));
                    // Without a CPU limit, the programs wait inside the guest, where the node cannot see them.
                    let waiting = throttled.map(|_| meter.mean_unmet());
                    vm.cpu.usage = cpu_usage(meter.samples(), throttled, waiting, now);
                }
                Resource::Memory => {
                    vm.memory.need = memory_need(vm.kind(), meter.samples(), held, now);
                    let is_under_pressure = matches!(
                        &vm.memory.need,
                        Reading::Known { value, .. } if value.pressure
                    );
                    if let Some(container) = &mut vm.container
                        && is_under_pressure
                    {
                        container.squeezed = Some(now);
                        container.under_pressure = Some(now);
                    }
                }
            }
            let states = self.method.map(|method| method_state(vm, method, now));
            vm.methods = states.into_iter().collect();
        }
        &self.snapshot
    }
}

fn trace_reading<T>(value: T, at: Moment) -> Reading<T> {
    Reading::known(value, at, Source::Trace)
}

fn renew<T>(reading: &mut Reading<T>, now: Moment) {
    if let Reading::Known { at, .. } = reading {
        *at = now;
    }
}

pub(super) fn method(of: (GuestKind, Resource), own: &VmSettings) -> Option<Method> {
    match of {
        (_, Resource::Cpu) if own.cpu.method == CpuMethod::Off => None,
        (_, Resource::Memory) if own.memory.method == MemoryMethod::Off => None,
        (GuestKind::Qemu, Resource::Cpu) => Some(match own.cpu.method {
            CpuMethod::Cpulimit => Method::Cpulimit,
            _ => Method::Vcpus,
        }),
        (GuestKind::Qemu, Resource::Memory) => Some(match own.memory.method {
            MemoryMethod::Dimm => Method::Dimm,
            _ => Method::Balloon,
        }),
        (GuestKind::Lxc, Resource::Cpu) => Some(match own.cpu.method {
            CpuMethod::Vcpus => Method::Cores,
            _ => Method::ContainerCpuLimit,
        }),
        (GuestKind::Lxc, Resource::Memory) => Some(Method::Limit),
    }
}
