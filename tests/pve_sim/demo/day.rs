//! One recorded day of six servers, sized in three ways: by the agent's decisions in virtual time, by a fixed size, and
//! by the rule of the predecessor.
//!
//! The agent's code decides every second of the day with its built-in settings, through [`Replay`], which `backtest`
//! also uses.

use std::time::Duration;

use anyhow::{Context, Result};
use vm_autoscale_backtest::bill::{Bill, Grid, SizeHistory};
use vm_autoscale_backtest::predecessor;
use vm_autoscale_backtest::replay::Replay;
use vm_autoscale_backtest::trace::{Demand, Trace};
use vm_autoscale_model::{Cores, GuestKind, Mib, Moment, Resource, Settings, VmSettings};

/// The minutes of the day. The recordings have a line for each minute.
pub(crate) const MINUTES: usize = 1440;
const MINUTE: Duration = Duration::from_secs(60);
/// The step between two fixed sizes, in cores and MiB: no customer orders a VM with 12,345 MiB.
const FIXED_STEP: (f64, f64) = (1.0, 1024.0);

/// The VMs with their number, name and recording.
const VMS: [(u32, &str, &str); 6] = [
    (
        101,
        "shop",
        include_str!("../../data/traces/day/server-3-3.csv"),
    ),
    (
        102,
        "api",
        include_str!("../../data/traces/day/server-2-1.csv"),
    ),
    (
        103,
        "web",
        include_str!("../../data/traces/day/server-1-6.csv"),
    ),
    (
        104,
        "batch",
        include_str!("../../data/traces/day/server-2-7.csv"),
    ),
    (
        105,
        "wiki",
        include_str!("../../data/traces/day/server-1-7.csv"),
    ),
    (
        106,
        "mail",
        include_str!("../../data/traces/day/server-2-3.csv"),
    ),
];

/// The recorded day of all VMs.
#[derive(Debug)]
pub(crate) struct Day {
    /// The VMs by number.
    pub(crate) vms: Vec<DayVm>,
}

/// The recorded day of one VM.
#[derive(Debug)]
pub(crate) struct DayVm {
    /// The number.
    pub(crate) id: u32,
    /// The name.
    pub(crate) name: &'static str,
    /// The CPU, in cores.
    pub(crate) cpu: Sizing,
    /// The memory, in MiB.
    pub(crate) memory: Sizing,
}

/// The demand of a VM for one resource, and the size in each of the three ways.
#[derive(Debug)]
pub(crate) struct Sizing {
    resource: Resource,
    /// The demand for each minute.
    wanted: Vec<f64>,
    /// The fixed size: the peak of the day, with the same headroom that the agent uses.
    pub(crate) fixed: f64,
    agent: SizeHistory,
    predecessor: SizeHistory,
}

/// A way to size a VM.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Way {
    /// The agent.
    Agent,
    /// A fixed size.
    Fixed,
    /// The rule of proxmox-vm-autoscale.
    Predecessor,
}

impl Day {
    /// Runs the agent's decisions for the whole day.
    pub(crate) fn decide() -> Result<Self> {
        std::thread::scope(|scope| {
            let days =
                VMS.map(|(id, name, text)| scope.spawn(move || DayVm::decide(id, name, text)));
            let vms = days.into_iter().map(|day| match day.join() {
                Ok(day) => day,
                Err(panic) => std::panic::resume_unwind(panic),
            });
            Ok(Self {
                vms: vms.collect::<Result<_>>()?,
            })
        })
    }

    /// The bill of all VMs for the first `minutes`.
    pub(crate) fn bill(&self, resource: Resource, way: Way, minutes: usize) -> Bill {
        let mut sum = Bill::default();
        for vm in &self.vms {
            sum.add_up(&vm.sizing(resource).bill(way, minutes));
        }
        sum
    }
}

impl DayVm {
    fn decide(id: u32, name: &'static str, text: &str) -> Result<Self> {
        let trace = Trace::parse(name, text)?;
        let memory = trace.memory.context("a recording without memory")?;
        let mut own = VmSettings::default();
        let sized = |demand: &Demand, headroom: f64, step: f64| {
            (demand.peak() * (1.0 + headroom) / step).ceil() * step
        };
        let cpu_fixed = sized(&trace.cpu, own.cpu.rule.headroom.fraction(), FIXED_STEP.0);
        let memory_fixed = sized(&memory, own.memory.rule.headroom.fraction(), FIXED_STEP.1);
        // The fixed size is also the VM's configuration, and therefore the agent's maximum.
        own.cpu.max = Some(Cores::from_f64(cpu_fixed));
        own.memory.max = Some(Mib::from_f64(memory_fixed));
        Ok(Self {
            id,
            name,
            cpu: Sizing::decide(Resource::Cpu, &trace.cpu, cpu_fixed, &own),
            memory: Sizing::decide(Resource::Memory, &memory, memory_fixed, &own),
        })
    }

    /// The sizes of one resource.
    pub(crate) fn sizing(&self, resource: Resource) -> &Sizing {
        match resource {
            Resource::Cpu => &self.cpu,
            Resource::Memory => &self.memory,
        }
    }
}

impl Sizing {
    fn decide(resource: Resource, demand: &Demand, fixed: f64, own: &VmSettings) -> Self {
        let replay = Replay {
            kind: GuestKind::Qemu,
            resource,
            settings: &Settings::default(),
            own,
            begin: Moment::default(),
        };
        let grid = Grid::within_limits(resource, own);
        Self {
            resource,
            wanted: demand.pieces().map(|piece| piece.value).collect(),
            fixed,
            agent: replay.size_history_from(demand, fixed),
            predecessor: predecessor::size_history(
                resource,
                demand,
                grid,
                fixed,
                replay.until_live(),
            ),
        }
    }

    /// The demand in a minute.
    pub(crate) fn wanted(&self, minute: usize) -> f64 {
        self.wanted[minute.min(self.wanted.len() - 1)]
    }

    /// The agent's allocation at the end of a minute.
    pub(crate) fn given(&self, minute: usize) -> f64 {
        let end = milliseconds(minute + 1);
        let held = self.agent.partition_point(|(from, _)| *from < end);
        self.agent[held.max(1) - 1].1
    }

    /// The bill of one way for the first `minutes`.
    pub(crate) fn bill(&self, way: Way, minutes: usize) -> Bill {
        let points: Vec<(i64, f64)> = self
            .wanted
            .iter()
            .take(minutes)
            .copied()
            .enumerate()
            .map(|(minute, wanted)| (milliseconds(minute), wanted))
            .collect();
        let Some(demand) = Demand::new(&points, MINUTE) else {
            return Bill::default();
        };
        match way {
            Way::Agent => Bill::new(self.resource, &demand, &self.agent),
            Way::Fixed => Bill::new(self.resource, &demand, &[(0, self.fixed)]),
            Way::Predecessor => Bill::new(self.resource, &demand, &self.predecessor),
        }
    }
}

fn milliseconds(minutes: usize) -> i64 {
    minutes as i64 * 60_000
}
