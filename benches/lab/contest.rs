//! The compared policies and rules, and the demand on which they are compared.

use std::time::Duration;

use vm_autoscale_backtest::bill::{Grid, SizeHistory};
use vm_autoscale_backtest::predecessor;
use vm_autoscale_backtest::replay::Replay;
use vm_autoscale_backtest::trace::{Demand, Trace};
use vm_autoscale_model::{
    Cores, CpuMethod, GuestKind, MemoryMethod, Mib, Moment, PolicyKind, Resource, Settings,
    VmSettings,
};

use super::oracle::oracle;
use super::prices::Prices;
use super::rules::{Hpa, Neon, Rule, Vpa};
use super::simulate::{Setup, simulate};

/// A policy or rule in the comparison. The agent's own policies run with the whole decision code: gates, cooldowns,
/// limits and methods, with the default settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Contestant {
    /// A policy of the agent.
    Ours(PolicyKind),
    /// Kubernetes' vertical autoscaler.
    Vpa,
    /// Kubernetes' horizontal autoscaler.
    Hpa,
    /// Neon's autoscaler.
    Neon,
    /// proxmox-vm-autoscale 1.7.2.
    Predecessor,
    /// A fixed size for the peak of the whole history: the choice of an admin who knows the history.
    Static,
    /// The cheapest possible allocations, with knowledge of the future.
    Clairvoyant,
}

impl Contestant {
    /// All contestants, in the order of the tables.
    pub const ALL: [Self; 8] = [
        Self::Ours(PolicyKind::Adaptive),
        Self::Ours(PolicyKind::Threshold),
        Self::Vpa,
        Self::Hpa,
        Self::Neon,
        Self::Predecessor,
        Self::Static,
        Self::Clairvoyant,
    ];

    /// The name in tables.
    pub fn name(self) -> &'static str {
        match self {
            Self::Ours(PolicyKind::Adaptive) => "adaptive",
            Self::Ours(PolicyKind::Threshold) => "threshold",
            Self::Ours(PolicyKind::Command) => "program",
            Self::Vpa => "VPA",
            Self::Hpa => "HPA",
            Self::Neon => "Neon",
            Self::Predecessor => "predecessor",
            Self::Static => "static peak",
            Self::Clairvoyant => "clairvoyant",
        }
    }
}

/// The methods that all contestants use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Methods {
    pub kind: GuestKind,
    pub cpu: CpuMethod,
    pub memory: MemoryMethod,
}

/// One demand for the comparison.
#[derive(Debug, Clone)]
pub struct Race {
    pub resource: Resource,
    /// The demand.
    pub demand: Demand,
    /// The VM's settings. The maximum is the ceiling of the trace.
    own: VmSettings,
    kind: GuestKind,
}

impl Race {
    /// The races for a trace: one for CPU, and one for memory if the trace has memory.
    pub fn from_trace(trace: &Trace, methods: Methods) -> Vec<Self> {
        let memory_max = trace.max_memory.map_or(0.0, Mib::as_f64);
        let cpu = (Resource::Cpu, &trace.cpu, trace.max_cores.as_f64());
        let memory = trace.memory.as_ref();
        let memory = memory.map(|demand| (Resource::Memory, demand, memory_max));
        let races = std::iter::once(cpu).chain(memory);
        races
            .map(|(resource, demand, max)| Self::new(resource, demand.clone(), max, methods))
            .collect()
    }

    /// A race for `demand` with at most `max` cores or mebibytes.
    pub fn new(resource: Resource, demand: Demand, max: f64, methods: Methods) -> Self {
        let mut own = VmSettings::default();
        (own.cpu.method, own.memory.method) = (methods.cpu, methods.memory);
        own.memory.unplug = true;
        // The minimum is low, so that the policy is scored and not the built-in minimum.
        own.memory.min = Some(Mib::gib(1));
        own.watch_first = Duration::ZERO;
        match resource {
            Resource::Cpu => own.cpu.max = Some(Cores::from_f64(max.max(1.0))),
            Resource::Memory => own.memory.max = Some(Mib::from_f64(max.max(1024.0))),
        }
        Self { resource, demand, own, kind: methods.kind }
    }

    /// The same race with another `patience` for the policy `adaptive`.
    pub fn with_patience(mut self, patience: Duration) -> Self {
        (self.own.cpu.rule.patience, self.own.memory.rule.patience) = (patience, patience);
        self
    }

    /// The allocations of `contestant`. Those of the clairvoyant depend on the prices.
    pub fn run(&self, contestant: Contestant, prices: Prices) -> SizeHistory {
        let grid = Grid::within_limits(self.resource, &self.own);
        match contestant {
            Contestant::Ours(kind) => {
                let own = VmSettings { policy: kind, ..self.own.clone() };
                self.replay(&own, &Settings::default()).size_history(&self.demand)
            }
            Contestant::Vpa => self.run_rule(grid, &mut Vpa::default()),
            Contestant::Hpa => self.run_rule(grid, &mut Hpa::default()),
            Contestant::Neon => self.run_rule(grid, &mut Neon::default()),
            Contestant::Predecessor => {
                let (start, until_live) = (self.start(), self.until_live());
                predecessor::size_history(self.resource, &self.demand, grid, start, until_live)
            }
            Contestant::Static => vec![(0, grid.fit(self.demand.peak()))],
            Contestant::Clairvoyant => oracle(self.resource, &self.demand, grid, prices),
        }
    }

    /// The time from a decision until the guest has the new size.
    pub fn until_live(&self) -> Duration {
        self.replay(&self.own, &Settings::default()).until_live()
    }

    fn start(&self) -> f64 {
        self.replay(&self.own, &Settings::default()).start(&self.demand)
    }

    fn replay<'a>(&self, own: &'a VmSettings, settings: &'a Settings) -> Replay<'a> {
        Replay { kind: self.kind, resource: self.resource, settings, own, begin: Moment::default() }
    }

    fn run_rule(&self, grid: Grid, rule: &mut dyn Rule) -> SizeHistory {
        let setup = Setup {
            resource: self.resource,
            grid,
            start: self.start(),
            until_live: self.until_live(),
        };
        simulate(&self.demand, setup, rule)
    }
}
