//! The memory that commands have committed, and that no reading shows yet. Each decision counts it as taken.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use vm_autoscale_model::{MakeRoomRequest, MemoryAccount, Mib, Power, VmId};
use vm_autoscale_observe::Readings;
use vm_autoscale_options::VmConfig;

/// The time for which `make-room` holds memory. It covers the reclaiming, and an admin who then starts the guest by hand.
pub const HELD_FOR_START: Duration = Duration::from_secs(300);
/// The time for which a size stays held after its command has ended. By then, the readings of any guest show it.
const HELD_AFTER_COMMAND: Duration = Duration::from_secs(10);

/// The memory that a guest with this `config` needs to start. It has all its `memory` until its balloon driver runs, and
/// Windows touches all of it. A guest that migrates in or resumes keeps its size, and any other start applies the pending
/// one (QemuServer.pm: vm_start_nolock).
pub fn memory_at_start(config: &VmConfig) -> Mib {
    config.memory.max(config.next().memory)
}

/// The held memory. All times are those of one monotonic clock. The holds end with the agent.
#[derive(Debug, Default)]
pub struct HeldMemory {
    /// The requests of `make-room` with their ends: one for each guest, and one without a guest.
    starts: BTreeMap<Option<VmId>, (Mib, Duration)>,
    /// The guests that ran at the last tick with such a request.
    running: Option<BTreeSet<VmId>>,
    /// The sizes that commands give to running VMs, with their ends.
    sizes: BTreeMap<VmId, (Mib, Duration)>,
}

impl HeldMemory {
    /// Holds `memory` for the start of `vm`. The hold ends when the guest starts, and without a guest at any start.
    pub fn hold_for_start(&mut self, vm: Option<VmId>, memory: Mib, now: Duration) {
        self.starts.insert(vm, (memory, now + HELD_FOR_START));
    }

    /// Holds the `size` that a command is about to give to `vm`.
    pub fn commit(&mut self, vm: VmId, size: Mib) {
        self.sizes.insert(vm, (size, Duration::MAX));
    }

    /// Notes that the command for `vm` has ended, whatever it has achieved.
    pub fn end_command(&mut self, vm: VmId, now: Duration) {
        if let Some((_, until)) = self.sizes.get_mut(&vm) {
            *until = (now + HELD_AFTER_COMMAND).min(*until);
        }
    }

    /// Adds the sizes that were committed since the decision of `account`.
    pub fn update(&self, account: &mut MemoryAccount) {
        for (vm, (size, _)) in &self.sizes {
            account.commit(*vm, *size);
        }
    }

    /// Ends the holds that are over, and adds the others to the `readings` of a tick.
    pub fn fill_in(&mut self, readings: &mut Readings, now: Duration) {
        self.sizes.retain(|_, (_, until)| now < *until);
        let sizes = self.sizes.iter().map(|(vm, (size, _))| (*vm, *size));
        readings.added.committed = sizes.collect();
        let managed = readings.vms.values();
        let managed = managed.filter(|vm| vm.power == Power::Running);
        let others = readings.host.demand.running.iter().copied();
        readings.added.make_room_requests =
            self.requests(managed.map(|vm| vm.id).chain(others), now);
    }

    /// The requests of `make-room` that are left while these guests are `running`.
    fn requests(
        &mut self,
        running: impl Iterator<Item = VmId>,
        now: Duration,
    ) -> Vec<MakeRoomRequest> {
        self.starts.retain(|_, (_, until)| now < *until);
        let before = self.running.take();
        if self.starts.is_empty() {
            return Vec::new();
        }
        let running = self.running.insert(running.collect());
        let any_started = before.is_some_and(|before| !running.is_subset(&before));
        self.starts.retain(|vm, _| !vm.map_or(any_started, |vm| running.contains(&vm)));
        let request = |(&vm, &(memory, _))| MakeRoomRequest { memory, vm };
        self.starts.iter().map(request).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_ends_with_its_start_or_after_five_minutes() {
        let vm = |id: u32| VmId::try_from(id).unwrap();
        let mut held = HeldMemory::default();
        for guest in [None, Some(vm(120)), Some(vm(121))] {
            held.hold_for_start(guest, Mib(1024), Duration::ZERO);
        }
        let mut left = |running: &[u32], seconds| {
            let running = running.iter().copied().map(vm);
            let requests = held.requests(running, Duration::from_secs(seconds));
            Vec::from_iter(requests.iter().map(|request| request.vm.map(VmId::get)))
        };
        assert_eq!(left(&[101, 102], 1), [None, Some(120), Some(121)]);
        assert_eq!(left(&[101], 2), [None, Some(120), Some(121)]);
        assert_eq!(left(&[101, 120], 299), [Some(121)]);
        assert_eq!(left(&[101, 120], 300), []);
    }
}
