//! A week of history for a node: generated loads, and the agent's own decisions for them.

use std::time::Duration;

use serde_json::{Value, json};
use vm_autoscale_backtest::bill::SizeHistory;
use vm_autoscale_backtest::replay::Replay;
use vm_autoscale_backtest::trace::Demand;
use vm_autoscale_history::{FILE, Recorder, Sample};
use vm_autoscale_host::clock;
use vm_autoscale_loads::{DAY, Load, Shape};
use vm_autoscale_model::{Cores, GuestKind, Mib, Moment, Resource, Settings, VmSettings};

use crate::support::{Node, Vm};

const MINUTE: Duration = Duration::from_secs(60);
const DAY_MS: i64 = 86_400_000;
const DAYS: i64 = 7;
/// At most this many minutes are queued for the recorder's thread.
const AT_ONCE: i64 = 50;

/// A VM that has the same generated day again and again.
pub(super) struct Repeated {
    id: u32,
    name: &'static str,
    wanted: [Vec<f64>; 2],
    given: [SizeHistory; 2],
}

/// The most that the VMs may have, in cores and MiB.
const MOST: (u32, u64) = (8, 10_240);
/// The least memory of the VMs, in MiB.
pub(super) const LEAST_MIB: u64 = 2048;

impl Repeated {
    /// Has the agent decide a day of this `shape`.
    pub(super) fn new(id: u32, name: &'static str, shape: Shape) -> Self {
        let load = Load { shape, seed: id.into(), cores: 4.0, memory_mib: 7168.0 };
        let day = load.points().take(DAY).map(|point| (point.cores, point.memory_mib));
        let wanted: [Vec<f64>; 2] = day.unzip().into();
        let mut own = VmSettings::default();
        own.cpu.max = Some(Cores::whole(MOST.0));
        own.memory.min = Some(Mib(LEAST_MIB));
        own.memory.max = Some(Mib(MOST.1));
        let given = [Resource::Cpu, Resource::Memory].map(|resource| {
            let wanted = &wanted[resource as usize];
            let points: Vec<(i64, f64)> =
                (0..).step_by(60_000).zip(wanted.iter().copied()).collect();
            let replay = Replay {
                kind: GuestKind::Qemu,
                resource,
                settings: &Settings::default(),
                own: &own,
                begin: Moment::default(),
            };
            replay.size_history(&Demand::new(&points, MINUTE).unwrap())
        });
        Self { id, name, wanted, given }
    }

    /// The VM with its size and load after the last day.
    pub(super) fn vm(&self) -> Vm {
        let last = |resource: usize| *self.wanted[resource].last().unwrap();
        let has = |resource: usize| self.given[resource].last().unwrap().1;
        Vm::new(self.id)
            .name(self.name)
            .cores(MOST.0)
            .vcpus(has(0) as u32)
            .memory(MOST.1)
            .balloon(has(1) as u64)
            .set("shares", 0)
            .cpu(last(0))
            .uses_memory(last(1))
    }

    fn sample(&self, minute: usize) -> Sample {
        let end = (minute as i64 + 1) * 60_000;
        let of = |resource: usize| {
            let allocations = &self.given[resource];
            let held = allocations.partition_point(|(from, _)| *from < end).max(1);
            Some([self.wanted[resource][minute], allocations[held - 1].1])
        };
        Sample::from_amounts(self.id.try_into().unwrap(), of(0), of(1), 0.0)
    }

    /// The changes of a day that begins at `begin`, as the agent writes them down.
    fn changes(&self, begin: i64) -> impl Iterator<Item = (i64, Value)> {
        let of = move |resource: usize| {
            let (unit, method) = [("cpu", "vcpus"), ("memory", "balloon")][resource];
            self.given[resource].windows(2).map(move |pair| {
                let (from, (after, to)) = (pair[0].1, pair[1]);
                let at = Moment::from_millis(begin + after);
                let reason = match (to > from, resource) {
                    (false, _) => json!({"code": "calmed_down", "need": {unit: to}, "peak": {unit: to}, "within": 2700}),
                    (true, 0) => json!({"code": "saturated", "usage": {unit: from}}),
                    (true, _) => json!({"code": "needs_more", "need": {unit: from}}),
                };
                let known = json!({"value": {unit: to}, "at": at, "source": "qemu"});
                let vm = json!({"id": self.id, "name": self.name, "tags": ["autoscale"], "kind": "qemu"});
                let change = json!({"vm": self.id, "name": self.name, "lever": method, "from": {unit: from},
                    "to": {unit: to}, "reason": reason});
                let event = json!({"at": at, "node": "pve1", "vm": vm, "event": "changed", "change": change,
                    "outcome": "applied", "now": {"known": known}, "read_back_at": at, "took": 1.2});
                (begin + after, event)
            })
        };
        of(0).chain(of(1))
    }
}

/// Writes a week until now into the history of `node`, whose agent does not run yet.
pub(super) fn write(node: &Node, vms: &[Repeated]) {
    let now = clock::now().as_millis() / 60_000 * 60_000;
    let begin = now - DAYS * DAY_MS;
    let path = node.path("var/lib/vm-autoscale").join(FILE);
    for part in 0..DAYS * 1440 / AT_ONCE + 1 {
        let mut recorder = Recorder::start(path.clone()).unwrap();
        for minute in part * AT_ONCE..((part + 1) * AT_ONCE).min(DAYS * 1440) {
            let at = Moment::from_millis(begin + minute * 60_000);
            let samples: Vec<Sample> =
                (vms.iter()).map(|vm| vm.sample((minute % 1440) as usize)).collect();
            recorder.record(at, &samples, MINUTE * 2, Mib::gib(1));
        }
        crate::history::finish_writing(&mut recorder, clock::now());
        assert_eq!(recorder.dropped(), 0);
    }
    let mut events: Vec<(i64, Value)> = (0..DAYS)
        .flat_map(|day| vms.iter().flat_map(move |vm| vm.changes(begin + day * DAY_MS)))
        .collect();
    events.sort_by_key(|(at, _)| *at);
    let lines: String = events.iter().map(|(_, event)| format!("{event}\n")).collect();
    node.write("var/lib/vm-autoscale/history.jsonl", &lines);
}
