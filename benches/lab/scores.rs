//! The results of a contestant on many VMs: the numbers for which there are goals.

use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use vm_autoscale_backtest::bill::Bill;
use vm_autoscale_model::Resource;

use super::contest::{Contestant, Race};
use super::prices::PriceList;

/// A VM counts as noticeably CPU-bound if it lacks CPU for a larger fraction of the time than this.
const CPU_BOUND_FRACTION: f64 = 0.001;
/// More changes of CPU a day than this would fill the journal.
const FEW_CHANGES: f64 = 24.0;

/// The results for the CPU of many VMs.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct CpuScore {
    /// The fraction of VMs that are CPU-bound for at most 0.1 % of the time.
    pub vms_rarely_cpu_bound: f64,
    /// The number of changes for each day and VM, as the mean of all VMs.
    pub changes_a_day: f64,
    /// The fraction of VMs with at most 24 changes a day.
    pub vms_with_few_changes: f64,
    /// The ratio of allocation to usage, as the median of all VMs.
    pub allocated_to_used: f64,
    /// The cost as a multiple of the lowest possible cost, as the mean of all VMs.
    pub cost: f64,
}

/// The results for the memory of many VMs.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct MemoryScore {
    /// The number of shortages for each day and VM that a shrink in the ten minutes before caused.
    pub caused_shortages_a_day: f64,
    /// The ratio of allocation to usage, as the mean of all VMs.
    pub allocated_to_used: f64,
    /// The cost as a multiple of the lowest possible cost, as the mean of all VMs.
    pub cost: f64,
}

/// The bill of one VM for one resource, and its cost as a multiple of the lowest possible cost.
#[derive(Debug, Clone, Copy)]
struct Billed {
    bill: Bill,
    cost: f64,
}

/// The results of `contestant` for the CPU in `races`; `None` if there is no such race.
pub fn cpu(races: &[Race], contestant: Contestant, prices: &PriceList) -> Option<CpuScore> {
    let all = bill(races, Resource::Cpu, contestant, prices);
    let mut ratios: Vec<f64> = all.iter().map(|one| ratio(&one.bill)).collect();
    ratios.sort_by(f64::total_cmp);
    let changes_a_day = |bill: &Bill| bill.changes as f64 * 24.0 / bill.hours;
    Some(CpuScore {
        vms_rarely_cpu_bound: mean(&all, |one| {
            fraction(one.bill.short <= CPU_BOUND_FRACTION * one.bill.hours)
        })?,
        changes_a_day: mean(&all, |one| changes_a_day(&one.bill))?,
        vms_with_few_changes: mean(&all, |one| fraction(changes_a_day(&one.bill) <= FEW_CHANGES))?,
        allocated_to_used: ratios.get(ratios.len() / 2).copied()?,
        cost: mean(&all, |one| one.cost)?,
    })
}

/// The results of `contestant` for the memory in `races`; `None` if there is no such race.
pub fn memory(races: &[Race], contestant: Contestant, prices: &PriceList) -> Option<MemoryScore> {
    let all = bill(races, Resource::Memory, contestant, prices);
    let days: f64 = all.iter().map(|one| one.bill.hours / 24.0).sum();
    let caused: usize = all.iter().map(|one| one.bill.reversed).sum();
    Some(MemoryScore {
        caused_shortages_a_day: caused as f64 / days,
        allocated_to_used: mean(&all, |one| ratio(&one.bill))?,
        cost: mean(&all, |one| one.cost)?,
    })
}

fn fraction(is_so: bool) -> f64 {
    if is_so { 1.0 } else { 0.0 }
}

fn ratio(bill: &Bill) -> f64 {
    bill.allocated / (bill.demand - bill.unmet).max(f64::EPSILON)
}

fn mean(all: &[Billed], value: impl Fn(&Billed) -> f64) -> Option<f64> {
    let sum: f64 = all.iter().map(value).sum();
    (!all.is_empty()).then(|| sum / all.len() as f64)
}

/// The bills of the races for `resource`, in their order, computed on all CPUs.
fn bill(
    races: &[Race],
    resource: Resource,
    contestant: Contestant,
    prices: &PriceList,
) -> Vec<Billed> {
    let prices = prices.of_resource(resource);
    let races: Vec<&Race> = races.iter().filter(|race| race.resource == resource).collect();
    let next = AtomicUsize::new(0);
    let billed = Mutex::new(Vec::with_capacity(races.len()));
    let work = || {
        while let Some(race) = races.get(next.fetch_add(1, Ordering::Relaxed)) {
            let run = |contestant| Bill::new(resource, &race.demand, &race.run(contestant, prices));
            let bill = run(contestant);
            let best = run(Contestant::Clairvoyant);
            let cost = prices.cost(&bill) / prices.cost(&best);
            let mut billed = billed.lock().unwrap_or_else(|e| e.into_inner());
            billed.push(Billed { bill, cost });
        }
    };
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for _ in 1..threads {
            scope.spawn(work);
        }
        work();
    });
    billed.into_inner().unwrap_or_else(|e| e.into_inner())
}
