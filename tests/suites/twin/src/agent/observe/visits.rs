//! The visits to the VMs that can get more memory. Their schedule is the product's.

use std::time::Duration;

use vm_autoscale_model::{Moment, Plan, Reading, Snapshot, VmId};
use vm_autoscale_pve::qmp::READS_AFTER;
use vm_autoscale_schedule::visits::VCPU_TOUCHES;

use super::{Observer, Watch};
use crate::world::{Qemu, SLICE, Statistics, World, answer_delay, vm_id};

/// The fraction of a core that a guest needs while it reads from its disks.
const READING: f64 = 0.06;

/// A visit that waits for the guest.
#[derive(Debug, Clone, Copy)]
pub(super) struct Visit {
    began: Moment,
    ends: Moment,
    /// The state of the guest at the request, which is the oldest that its answer can show.
    statistics: Option<Statistics>,
    /// Whether a change of the VM has ended since.
    is_outdated: bool,
}

impl Visit {
    pub(super) fn outdated(self) -> Self {
        Self { is_outdated: true, ..self }
    }
}

impl Observer {
    /// Visits the VMs that can grow from now on.
    pub(crate) fn follow_decision(&mut self, snapshot: &Snapshot, plan: &Plan, now: Duration) {
        self.visits.follow(snapshot, plan, now);
        for (id, watch) in &mut self.watches {
            watch.is_visited = self.visits.contains(vm_id(*id));
        }
    }

    /// The visited VMs whose programs are allocating memory.
    pub(crate) fn rising(&self, world: &World<'_>) -> Vec<u32> {
        let visited = self.watches.iter().filter(|(_, watch)| watch.is_visited);
        let rises = |id: &u32| {
            let vm = world.vm(*id);
            vm.is_here() && vm.programs().is_some_and(|it| it.is_rising())
        };
        visited.map(|(id, _)| *id).filter(rises).collect()
    }

    pub(crate) fn is_visiting(&self) -> bool {
        self.watches.values().any(|watch| watch.visit.is_some())
    }

    /// Ends the visits whose guests have answered. Returns whether one of them has seen a rise.
    pub(crate) fn end_visits(&mut self, world: &mut World<'_>) -> bool {
        let at = world.moment();
        let elapsed = world.elapsed();
        let now = world.now;
        for (id, watch) in &mut self.watches {
            let Some(visit) = watch.visit.take_if(|visit| visit.ends <= at) else {
                continue;
            };
            let vm = world.vm_mut(*id);
            let is_same = |qemu: &&mut Qemu| watch.started == Some(qemu.started);
            let mut need = None;
            if let Some(qemu) = vm.qemu.as_mut().filter(is_same) {
                qemu.deliver(visit.statistics);
                if !visit.is_outdated {
                    watch.fetched = Some(visit.began);
                    watch.query(vm.guest, qemu, now, at);
                    need = watch.need.as_ref().and_then(Reading::value);
                }
            }
            self.visits.end(vm_id(*id), need, elapsed);
        }
        self.visits.has_rise()
    }

    /// Reads the vCPU times, and begins the visits that are due.
    pub(crate) fn begin_visits(&mut self, world: &mut World<'_>) {
        let elapsed = world.elapsed();
        for vm in self.visits.to_read(elapsed) {
            let qemu = world.vm(vm.get()).qemu.as_ref();
            let watch = self.watches.get_mut(&vm.get());
            let time = qemu.zip(watch).map(|(qemu, watch)| watch.vcpu_time(qemu, world));
            self.visits.record_cpu_time(vm, time, elapsed);
        }
        let began = world.moment();
        let now = world.now;
        let is_free = |vm: VmId| self.watches[&vm.get()].visit.is_none();
        for vm in self.visits.begin(elapsed, is_free) {
            let watch = self.watches.get_mut(&vm.get()).unwrap();
            watch.visits += 1;
            let delay = answer_delay(watch.visits + vm.get() + now);
            let read = READS_AFTER.into_iter().find(|after| *after >= delay.into()).unwrap();
            let vm = world.vm_mut(vm.get());
            watch.visit = Some(Visit {
                began,
                // The decision and the request for the plug follow in the same slice, so that must have the time for them.
                ends: began + Duration::from_millis(read + u64::from(SLICE)),
                statistics: vm.qemu.as_mut().and_then(|qemu| qemu.fetch(vm.guest, now)),
                is_outdated: false,
            });
        }
    }
}

impl Watch {
    /// The least time for which the vCPUs can have run. A guest that runs for longer only gets more visits.
    pub(super) fn vcpu_time(&mut self, qemu: &Qemu, world: &World<'_>) -> Duration {
        let (read_at, busy) = &mut self.busy_time;
        let since = world.elapsed() - std::mem::replace(read_at, world.elapsed());
        if world.now < qemu.programs.busy_until {
            *busy += since * qemu.online;
        }
        if qemu.programs.disk_reads(qemu.cache).is_some_and(|read| read > 0) {
            *busy += since.mul_f64(READING);
        }
        *busy + Duration::from_secs_f64(qemu.touched as f64 / VCPU_TOUCHES)
    }
}
