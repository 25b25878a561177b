//! `make-room`: lets the decision count a guest that has not started yet, so that it reclaims memory for that guest.

use std::time::Duration;

use super::{Daemon, queue};
use vm_autoscale_api::{ApiProblem, CommandResult, MemoryHeld, ProblemCode, Request};
use vm_autoscale_host::clock;
use vm_autoscale_model::{Mib, RunPhase, VmId};
use vm_autoscale_plans::{HELD_FOR_START, memory_at_start};

pub(super) fn start(
    daemon: &mut dyn Daemon,
    request: Request,
    vmid: Option<VmId>,
    memory: Option<Mib>,
) {
    let held = size(daemon, vmid, memory).map(|memory| {
        daemon.queue().account.hold_for_start(vmid, memory);
        let until = clock::now() + HELD_FOR_START;
        CommandResult::MemoryHeld(MemoryHeld { vmid, memory, until })
    });
    queue::finish_after_decision(daemon, request, held, |_, _| true);
}

/// The memory to free.
fn size(daemon: &dyn Daemon, vm: Option<VmId>, memory: Option<Mib>) -> Result<Mib, ApiProblem> {
    let memory = match (memory, vm) {
        (Some(memory), _) => memory,
        (None, Some(vm)) => {
            let why = || format!("guest {vm} has no readable configuration; name a size instead");
            let config = daemon.guests().config(vm);
            let config = config.ok_or_else(|| ApiProblem::new(ProblemCode::NotFound, why()))?;
            // Proxmox VE runs the hookscript also for the backup of a stopped VM. A backup in stop mode has just freed the memory.
            match RunPhase::of(config.lock.as_deref(), Duration::ZERO, || false) {
                RunPhase::OnlyBackup => Mib::ZERO,
                _ => memory_at_start(config),
            }
        }
        (None, None) => {
            let why = "name the guest (vmid) or the MiB (memory) for which to free memory";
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
