//! Corrects the next start of a VM as soon as a command of Proxmox VE has released its lock. `qm start` needs a third of a second or more
//! to load, so the correction comes first. This also serves the VMs that have our values but are not managed.

use super::next_start::{is_free, state_of};
use crate::commands::{Context, Daemon};
use crate::daemon::agent::Agent;
use vm_autoscale_cluster::{Aftermath, GuestState, Mounted};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_host::pools;
use vm_autoscale_model::{NodeName, VmId};
use vm_autoscale_plans::{Due, Prepare};
use vm_autoscale_pve::hardware;
use vm_autoscale_pve::packages::hibernation_warning;

/// Checks each of `vms`, whose locks were released, and corrects it if necessary.
pub(super) fn check(agent: &mut Agent, vms: impl IntoIterator<Item = VmId>) {
    let free = vms.into_iter().filter(|vm| may_correct(agent, *vm));
    let vms: Vec<_> = free.map(|vm| (vm, state_of(agent, vm).is_some())).collect();
    if vms.is_empty() {
        return;
    }
    let Context { layout, node, .. } = agent.context();
    let find = move || {
        let due =
            vms.into_iter().filter(|(vm, is_managed)| is_due(&layout, &node, *vm, *is_managed));
        due.map(|(vm, _)| vm).collect::<Vec<_>>()
    };
    // After a failure, the check of the next tick finds the same.
    agent.preparations.tasks.spawn(pools::PLANS.run(find), |agent, due| {
        for vm in due.unwrap_or_default() {
            start(agent, vm);
        }
    });
}

/// Blocks.
fn is_due(layout: &Layout, node: &NodeName, vm: VmId, is_managed: bool) -> bool {
    // The check of the next tick knows whether the guest brings DIMMs online.
    let state = GuestState { is_managed, runs: true, doubts_dimms: false };
    let files = Mounted::new(layout.clone());
    Aftermath::read(&files, node, hardware::start_node(layout), vm, state)
        .is_ok_and(|found| is_needed(&found, layout))
}

/// Whether a VM with these findings needs a correction. Blocks.
pub(super) fn is_needed(found: &Aftermath, layout: &Layout) -> bool {
    found.needs_correction
        || found.is_hibernated_with_pending && hibernation_warning(layout).is_some()
}

fn may_correct(agent: &Agent, vm: VmId) -> bool {
    agent.state().is_some_and(|state| state.pause.is_none())
        && agent.not_quorate().is_none()
        && is_free(agent, vm)
}

/// Starts the correction of `vm`. The check of its next start reports a fault that remains.
pub(super) fn start(agent: &mut Agent, vm: VmId) {
    if may_correct(agent, vm) && agent.commands.writes && !agent.commands.is_closed {
        let command = Prepare::automatic(vm, Due::Repair, false);
        super::start_automatic(agent, vm, command, move |_, failure| {
            if let Some(why) = failure {
                tracing::debug!(VMID = vm.get(), "VM {vm} is not corrected: {why}");
            }
        });
    }
}
