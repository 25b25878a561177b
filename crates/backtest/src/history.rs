//! The history of one guest, and its simulation with each way of sizing.

use vm_autoscale_model::{
    Budgets, GuestKind, Limits, Resource, Settings, VmSettings, sufficient_size,
};

use super::bill::{Bill, Grid, SizeHistory};
use super::replay::Replay;
use super::report::{Comparison, SizingMethod, Summary, VmReport};
use super::setup::{RealGuest, Setup};
use super::snapshots::Origin;
use super::trace::{Demand, Trace};
use super::{limits, predecessor};

/// The history of a guest, with its settings.
#[derive(Debug, Clone, PartialEq)]
pub struct History {
    /// The need.
    pub trace: Trace,
    setup: Setup,
    /// The guest after `prepare`; `None` for a trace from a file.
    prepared: Option<Setup>,
    /// The cores and the MiB that cover the peaks, if the peaks are known.
    sufficient: [Option<f64>; 2],
}

/// The results for one resource.
struct Simulated {
    agent: SizeHistory,
    shrinking: SizeHistory,
    comparison: Comparison,
    /// The failure of the policy program.
    failed: Option<String>,
}

impl History {
    /// The history of a trace from a file: a VM with all methods, the settings `own` and the ceilings of the trace.
    pub fn new(trace: Trace, own: &VmSettings) -> Self {
        let sufficient = |resource: Resource, demand: &Demand| {
            sufficient_size(GuestKind::Qemu, resource.amount(demand.peak())).value()
        };
        Self {
            setup: Setup::with_all_methods(&limits::up_to(trace.max_cores, trace.max_memory, own)),
            prepared: None,
            sufficient: [
                Some(sufficient(Resource::Cpu, &trace.cpu)),
                trace.memory.as_ref().map(|demand| sufficient(Resource::Memory, demand)),
            ],
            trace,
        }
    }

    /// The history of a guest of the cluster. `sufficient` has the cores and the MiB that cover the peaks.
    pub(crate) fn of_guest(
        trace: Trace,
        guest: &RealGuest<'_>,
        sufficient: [Option<f64>; 2],
    ) -> Self {
        Self { trace, setup: guest.setup(), prepared: Some(guest.prepared_setup()), sufficient }
    }

    /// Whether the guest has a budget, which the simulation ignores.
    pub fn has_budget(&self) -> bool {
        self.setup.own.budget != Budgets::default()
    }

    pub(crate) fn run(&self, settings: &Settings) -> VmReport {
        let trace = &self.trace;
        let setup = &self.setup;
        let cpu = self.simulate(Resource::Cpu, &trace.cpu, settings);
        let memory = trace.memory.as_ref();
        let memory = memory.map(|demand| self.simulate(Resource::Memory, demand, settings));
        let top = |resource| Grid::within_limits(resource, &setup.own).top();
        let methods = |of: &Setup| {
            Resource::ALL.map(|r| of.method(r)).into_iter().flatten().collect::<Vec<_>>()
        };
        let mut report = VmReport {
            trace: trace.name.clone(),
            kind: self.prepared.as_ref().map(|_| setup.configured.kind),
            methods: methods(setup),
            methods_after_prepare: methods(self.prepared.as_ref().unwrap_or(setup)),
            max_cores: top(Resource::Cpu),
            max_memory_mib: memory.is_some().then(|| top(Resource::Memory)),
            cpu: cpu.agent,
            memory: SizeHistory::new(),
            shrinking: [cpu.shrinking, SizeHistory::new()],
            summary: Summary {
                hours: cpu.comparison.bill(SizingMethod::Agent).hours,
                unknown_hours: trace.cpu.unknown() as f64 / 3_600_000.0,
                cpu: cpu.comparison,
                memory: None,
            },
            demand: (trace.cpu.clone(), trace.memory.clone()),
            failed: cpu.failed,
        };
        if let Some(memory) = memory {
            report.memory = memory.agent;
            report.shrinking[1] = memory.shrinking;
            report.summary.memory = Some(memory.comparison);
            report.failed = report.failed.or(memory.failed);
        }
        report
    }

    fn simulate(&self, resource: Resource, demand: &Demand, settings: &Settings) -> Simulated {
        let setup = &self.setup;
        let fixed = |size: f64| vec![(0, size)];
        let today = fixed(setup.today(resource));
        let run = |setup: &Setup| match setup.method(resource) {
            Some(_) => {
                let replay = self.replay(setup, resource, settings);
                replay.run(demand, self.origin(setup, &replay, demand))
            }
            None => (today.clone(), None),
        };
        let (agent, failed) = run(setup);
        let shrinking = if setup.own.shrinks_always(resource, &setup.configured, &settings.ledger) {
            agent.clone()
        } else {
            run(&setup.shrinking()).0
        };
        let reach = |of: &Setup| (of.method(resource), Grid::within_limits(resource, &of.own));
        let prepared = match self.prepared.as_ref().filter(|then| reach(then) != reach(setup)) {
            Some(prepared) => run(&prepared.shrinking()).0,
            None => shrinking.clone(),
        };

        let (method, grid) = reach(setup);
        let predecessor = method.map(|_| {
            let replay = self.replay(setup, resource, settings);
            let start = self.origin(setup, &replay, demand).size;
            predecessor::size_history(resource, demand, grid, start, replay.until_live())
        });
        let sufficient = self.sufficient[resource as usize].map(fixed);
        let ways = [
            (SizingMethod::Today, &today),
            (SizingMethod::Agent, &agent),
            (SizingMethod::Shrinking, &shrinking),
            (SizingMethod::Prepared, &prepared),
            (SizingMethod::Predecessor, predecessor.as_ref().unwrap_or(&today)),
            (SizingMethod::FixedAtPeak, &fixed(grid.fit(demand.peak()))),
            (SizingMethod::FixedAtMax, &fixed(grid.top())),
        ];
        let bills = ways
            .into_iter()
            .chain(sufficient.as_ref().map(|sizes| (SizingMethod::Sufficient, sizes)))
            .map(|(way, sizes)| (way, Bill::new(resource, demand, sizes)))
            .collect();
        Simulated { comparison: Comparison { resource, bills }, agent, shrinking, failed }
    }

    fn replay<'a>(
        &self,
        setup: &'a Setup,
        resource: Resource,
        settings: &'a Settings,
    ) -> Replay<'a> {
        Replay {
            kind: setup.configured.kind,
            resource,
            settings,
            own: &setup.own,
            begin: self.trace.begin,
        }
    }

    /// The guest at the start: with today's size, within the limits at that time. A file does not tell the size that a
    /// shrinking VM had, so that VM starts with its first need.
    fn origin(&self, setup: &Setup, replay: &Replay<'_>, demand: &Demand) -> Origin {
        let Replay { resource, settings, own, begin, .. } = *replay;
        if self.prepared.is_none()
            && own.shrinks_always(resource, &setup.configured, &settings.ledger)
        {
            return replay.origin(replay.start(demand));
        }
        let active = own.scheduled_at(begin, &settings.zone);
        let limits = Limits::new(&active.settings, &setup.configured);
        let allowed = match resource {
            // The built-in minimum does not raise a CPU limit.
            Resource::Cpu => {
                active.settings.cpu.min.map_or(0.0, |_| limits.cpu_min.as_f64())
                    ..=limits.cpu_max.as_f64()
            }
            Resource::Memory => limits.memory_min.as_f64()..=limits.memory_max.as_f64(),
        };
        let today = setup.today(resource);
        Origin {
            configured: setup.configured,
            size: if allowed.contains(&today) {
                today
            } else {
                Grid::from_settings(resource, &active.settings).fit(today)
            },
            shrinks: !(resource == Resource::Cpu && setup.keeps_vcpus),
        }
    }
}
