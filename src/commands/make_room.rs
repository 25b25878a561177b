//! `make-room`: lets the decision count a guest that has not started yet, so that VMs give way for it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

use super::{Daemon, queue};
use vm_autoscale_api::{Answer, ApiProblem, ProblemCode, Request, RoomHeld};
use vm_autoscale_host::clock;
use vm_autoscale_model::{Mib, RoomRequest, VmId};

/// The time for which the memory is held. It covers the giving way, and an admin who then starts the guest by hand.
const HELD_FOR: Duration = Duration::from_secs(300);

/// The requests that are valid: one for each guest, and one without a guest. They end with the agent.
#[derive(Default)]
pub(crate) struct RoomRequests {
    held: BTreeMap<Option<VmId>, (Mib, Instant)>,
    /// The guests that ran at the last tick with a request.
    running: Option<BTreeSet<VmId>>,
}

impl RoomRequests {
    /// The requests for the next decision. A request ends when its guest starts, which then counts itself; one without a
    /// guest ends with any start.
    pub(crate) fn valid(&mut self, running: impl Iterator<Item = VmId>) -> Vec<RoomRequest> {
        self.held.retain(|_, (_, since)| since.elapsed() < HELD_FOR);
        let before = self.running.take();
        if self.held.is_empty() {
            return Vec::new();
        }
        let running = self.running.insert(running.collect());
        let any_started = before.is_some_and(|before| !running.is_subset(&before));
        self.held
            .retain(|vm, _| !vm.map_or(any_started, |vm| running.contains(&vm)));
        let request = |(&vm, &(memory, _))| RoomRequest { memory, vm };
        self.held.iter().map(request).collect()
    }

    /// The memory of all requests.
    pub(super) fn total(&self) -> Mib {
        self.held.values().map(|(memory, _)| *memory).sum()
    }
}

pub(super) fn start(
    daemon: &mut dyn Daemon,
    request: Request,
    vmid: Option<VmId>,
    memory: Option<Mib>,
) {
    let held = size(daemon, vmid, memory).map(|memory| {
        let requests = &mut daemon.queue().room_requests;
        requests.held.insert(vmid, (memory, Instant::now()));
        let until = clock::now() + HELD_FOR;
        Answer::RoomHeld(RoomHeld {
            vmid,
            memory,
            until,
        })
    });
    queue::finish_after_decision(daemon, request, held, |_, _| true);
}

/// The memory to free: a guest has all its `memory` until its balloon driver runs, and Windows touches all of it.
fn size(daemon: &dyn Daemon, vm: Option<VmId>, memory: Option<Mib>) -> Result<Mib, ApiProblem> {
    let memory = match (memory, vm) {
        (Some(memory), _) => memory,
        (None, Some(vm)) => {
            let why = || format!("guest {vm} has no readable configuration; name a size instead");
            let config = daemon.guests().config(vm);
            let config = config.ok_or_else(|| ApiProblem::new(ProblemCode::NotFound, why()))?;
            // A guest that migrates in or resumes keeps its size, and any other start applies the pending one (QemuServer.pm:
            // vm_start_nolock).
            config.memory.max(config.next().memory)
        }
        (None, None) => {
            let why = "name the guest (vmid) or the MiB (memory) for which to make room";
            return Err(ApiProblem::field("memory", why.to_owned()));
        }
    };
    let state = daemon.state().ok_or_else(ApiProblem::no_state_yet)?;
    let total = state.host.memory_total;
    if memory > total {
        let why = format!("{memory} cannot be freed, because the node has only {total}");
        return Err(ApiProblem::new(ProblemCode::Conflict, why));
    }
    Ok(memory)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_request_ends_with_its_start_or_after_five_minutes() {
        let vm = |id: u32| VmId::try_from(id).unwrap();
        let mut requests = RoomRequests::default();
        for guest in [None, Some(vm(120)), Some(vm(121))] {
            requests.held.insert(guest, (Mib(1024), Instant::now()));
        }
        let mut valid = |running: &[u32]| {
            let valid = requests.valid(running.iter().copied().map(vm));
            Vec::from_iter(valid.iter().map(|it| it.vm.map(VmId::get)))
        };
        assert_eq!(valid(&[101, 102]), [None, Some(120), Some(121)]);
        assert_eq!(valid(&[101]), [None, Some(120), Some(121)]);
        assert_eq!(valid(&[101, 120]), [Some(121)]);
        tokio::time::advance(HELD_FOR).await;
        assert_eq!(valid(&[101, 120]), []);
    }
}
