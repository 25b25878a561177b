//! Runs the backtests of several VMs in parallel.

use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use vm_autoscale_model::{Budgets, GuestKind, Resource, Settings, VmSettings, lock};

use super::bill::{Bill, Grid, SizeHistory};
use super::limits;
use super::predecessor;
use super::replay::Replay;
use super::report::{Comparison, SizingMethod, Summary, VmReport};
use super::trace::{Demand, Trace};

/// The history of a VM, with its settings.
#[derive(Debug, Clone, PartialEq)]
pub struct History {
    /// The need.
    pub trace: Trace,
    /// The VM's settings.
    own: VmSettings,
    /// VM or container.
    kind: GuestKind,
}

/// Runs `histories` with `settings`. Returns the results in the same order. `done` gets the number of finished
/// histories, from any thread.
pub fn run(
    histories: &[History],
    settings: &Settings,
    done: impl Fn(usize) + Sync,
) -> Vec<VmReport> {
    let finished = AtomicUsize::new(0);
    map_in_parallel(histories, |history| {
        let report = history.run(settings);
        done(finished.fetch_add(1, Ordering::Relaxed) + 1);
        report
    })
}

/// The results of `work` for all `items`, in their order. Each core runs one thread, which takes the next free item.
pub fn map_in_parallel<T: Sync, R: Send>(items: &[T], work: impl Fn(&T) -> R + Sync) -> Vec<R> {
    let mut results: Vec<Option<R>> = items.iter().map(|_| None).collect();
    let queue = Mutex::new(items.iter().zip(&mut results));
    let next = || lock(&queue).next();
    let worker = || {
        while let Some((item, result)) = next() {
            *result = Some(work(item));
        }
    };
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for _ in 1..threads.min(items.len()) {
            scope.spawn(worker);
        }
        worker();
    });
    results.into_iter().flatten().collect()
}

impl History {
    /// Whether the VM has a budget, which the simulation ignores.
    pub fn has_budget(&self) -> bool {
        self.own.budget != Budgets::default()
    }

    /// The history of `trace` with the settings `own` and the ceilings of the trace.
    pub fn new(trace: Trace, own: &VmSettings) -> Self {
        let own = limits::up_to(trace.max_cores, trace.max_memory, own);
        Self::with_settings(trace, &own)
    }

    /// The history of `trace` with the settings `own` and their limits.
    pub fn with_settings(trace: Trace, own: &VmSettings) -> Self {
        let own = limits::within_reach(own);
        Self {
            trace,
            own,
            kind: GuestKind::Qemu,
        }
    }

    /// The same history, of a guest of this kind.
    pub fn with_guest_kind(self, kind: GuestKind) -> Self {
        Self { kind, ..self }
    }

    fn run(&self, settings: &Settings) -> VmReport {
        let trace = &self.trace;
        let mut failed = None;
        let (cpu, cpu_compared) = self.compare(Resource::Cpu, &trace.cpu, settings, &mut failed);
        let memory = trace.memory.as_ref();
        let memory =
            memory.map(|demand| self.compare(Resource::Memory, demand, settings, &mut failed));
        let hours = cpu_compared.bill(SizingMethod::Agent).hours;
        let (memory, memory_compared) = memory.unzip();
        VmReport {
            trace: trace.name.clone(),
            max_cores: Grid::within_limits(Resource::Cpu, &self.own).top(),
            max_memory_mib: memory
                .is_some()
                .then(|| Grid::within_limits(Resource::Memory, &self.own).top()),
            cpu,
            memory: memory.unwrap_or_default(),
            summary: Summary {
                hours,
                unknown_hours: trace.cpu.unknown() as f64 / 3_600_000.0,
                cpu: cpu_compared,
                memory: memory_compared,
            },
            demand: (trace.cpu.clone(), trace.memory.clone()),
            failed,
        }
    }

    /// The agent's allocations of one resource, and the comparison of all ways. `failed` gets the failure of the policy
    /// program.
    fn compare(
        &self,
        resource: Resource,
        demand: &Demand,
        settings: &Settings,
        failed: &mut Option<String>,
    ) -> (SizeHistory, Comparison) {
        let grid = Grid::within_limits(resource, &self.own);
        let replay = Replay {
            kind: self.kind,
            resource,
            settings,
            own: &self.own,
            begin: self.trace.begin,
        };
        let (agent, program_failed) = replay.run(demand);
        *failed = failed.take().or(program_failed);
        let start = replay.start(demand);
        let delay = replay.until_live();
        let predecessor = predecessor::size_history(resource, demand, grid, start, delay);
        let histories = [
            &agent,
            &predecessor,
            &vec![(0, grid.fit(demand.peak()))],
            &vec![(0, grid.top())],
        ];
        let bills = histories.map(|allocations| Bill::new(resource, demand, allocations));
        (agent, Comparison { resource, bills })
    }
}
