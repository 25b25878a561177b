//! Carries out the [visits](vm_autoscale_schedule::visits) between the ticks.

use std::time::Duration;

use tokio::time::timeout;

use super::Observer;
use crate::reader::Depth;
use crate::vm::PollingState;
use vm_autoscale_model::{Plan, Snapshot};

impl Observer {
    /// Visits the VMs that can get more memory according to the `plan` for `snapshot`. Until the first call, the observer sends no command
    /// that changes QEMU.
    pub fn follow_decision(&mut self, snapshot: &Snapshot, plan: &Plan) {
        self.visits.follow(snapshot, plan, self.clock.elapsed());
        for (vm, watched) in &mut self.watched {
            watched.is_visited = self.visits.contains(*vm);
            watched.is_plugging = plan.upkeep.virtio_mem.iter().any(|(other, _)| other == vm);
            if watched.polling == PollingState::NotOurs {
                watched.polling = PollingState::MayBeOff;
            }
        }
    }

    /// Waits until [`Self::visit`] has work: a query has ended, or a visit can be due. The future can be dropped without a loss.
    pub async fn until_visit(&mut self) {
        let now = self.clock.elapsed();
        let wait = self.visits.wakes_at(now).map_or(Duration::MAX, |at| at - now);
        let _ = timeout(wait, self.monitors.next_end()).await;
    }

    /// Waits for the running visits. A process that ends in the middle of one can leave QEMU's polling off.
    pub async fn finish_visits(&mut self) {
        self.monitors.finish_visits().await;
    }

    /// Stores the answers that have arrived, and begins the visits that are due. Returns whether a guest rises so fast that the agent must
    /// decide at once.
    pub async fn visit(&mut self) -> bool {
        self.take_answers();
        if self.visits.has_rise() {
            return true;
        }

        let due = self.visits.to_read(self.clock.elapsed());
        if due.is_empty() {
            return false;
        }
        let items = due.into_iter().map(|vm| (vm, Depth::CpuTime)).collect();
        let read = self.read_by_reader();
        let results = self.readers.run_some(items, read).await;
        self.add_reader_results(results);

        let point = self.clock.now();
        for vm in self.visits.begin(point.at, |vm| self.monitors.is_free(vm)) {
            let watched = self.watched.get_mut(&vm);
            match watched.and_then(|watched| watched.visit(vm, point.own)) {
                Some(question) => self.monitors.start(&self.layout, question),
                None => self.visits.end(vm, None, point.at),
            }
        }
        false
    }
}
