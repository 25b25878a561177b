//! One generated day of six servers, sized in three ways: by the agent's decisions in virtual time, by a fixed size, and
//! by the rule of the predecessor.
//!
//! The agent's code decides every second of the day as for billed VMs, through [`Replay`], which `backtest`
//! also uses.

use std::time::Duration;

use anyhow::{Context, Result};
use vm_autoscale_backtest::bill::{Bill, Grid, SizeHistory};
use vm_autoscale_backtest::predecessor;
use vm_autoscale_backtest::replay::Replay;
use vm_autoscale_backtest::trace::{Demand, Trace};
use vm_autoscale_loads::{DAY, Load, Shape};
use vm_autoscale_model::{
    Cores, GuestKind, Mib, Moment, Resource, Settings, Shrink, VmSettings, sufficient_size,
};

/// The minutes of the day.
pub(crate) const MINUTES: usize = DAY;
const MINUTE: Duration = Duration::from_secs(60);

/// The VMs: number, name, shape of the load, and the most cores and GiB that the load can want.
const VMS: [(u32, &str, Shape, f64, f64); 6] = [
    (101, "shop", Shape::Office, 6.0, 12.0),
    (102, "api", Shape::Office, 4.0, 8.0),
    (103, "web", Shape::Office, 3.0, 6.0),
    (104, "batch", Shape::NightlyJob, 6.0, 16.0),
    (105, "wiki", Shape::Leak, 2.0, 6.0),
    (106, "mail", Shape::Bursts, 3.0, 4.0),
];

/// The generated day of all VMs.
#[derive(Debug)]
pub(crate) struct Day {
    /// The VMs by number.
    pub(crate) vms: Vec<DayVm>,
}

/// The generated day of one VM.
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
    /// The fixed size that would do for the peak of the day.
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
            let days = VMS.map(|(id, name, shape, cores, gib)| {
                let load = Load {
                    shape,
                    seed: id.into(),
                    cores,
                    memory_mib: gib * 1024.0,
                };
                scope.spawn(move || DayVm::decide(id, name, load))
            });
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
    fn decide(id: u32, name: &'static str, load: Load) -> Result<Self> {
        let trace = Trace::parse(name, &load.trace(MINUTES))?;
        let memory = trace.memory.context("a load without memory")?;
        let mut own = VmSettings {
            shrink: Shrink::Always,
            ..VmSettings::default()
        };
        let sized = |resource: Resource, demand: &Demand| {
            sufficient_size(GuestKind::Qemu, resource.amount(demand.peak())).value()
        };
        let cpu_fixed = sized(Resource::Cpu, &trace.cpu);
        let memory_fixed = sized(Resource::Memory, &memory);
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
