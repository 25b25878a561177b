//! What the agent does about the options of guests by itself. `ranges` prepares the managed guests, `next_start` checks each edited one,
//! `corrections` mends a VM before its start, and `selections` compares this node's rules with those of the others.

mod corrections;
mod logged_figure;
mod next_start;
mod ranges;
mod selections;

use super::agent::Agent;
use crate::commands::{self, Daemon, Tasks, Then};
use next_start::NextStarts;
use ranges::Ranges;
use selections::Selections;
use vm_autoscale_api::Prepared;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{Snapshot, VCPU_SLOTS_COST, VIRTIO_MEM_COSTS, VirtioMemChange, VmId};
use vm_autoscale_plans::Prepare;
use vm_autoscale_pve::LockWatch;
use vm_autoscale_record::State;

#[derive(Default)]
pub(super) struct Preparations {
    pub(super) tasks: Tasks<Agent>,
    /// `None` if the locks cannot be watched, or in a dry run.
    locks: Option<LockWatch>,
    next_starts: NextStarts,
    ranges: Ranges,
    selections: Selections,
}

impl Preparations {
    /// Watches the locks of the VMs from now on.
    pub(super) fn watch_locks(&mut self, layout: &Layout) {
        match LockWatch::new(layout) {
            Ok(locks) => self.locks = Some(locks),
            Err(why) => tracing::warn!(
                "cannot watch {}: {why}; a prepared VM that is started right after an edit may not start; raise \
                 fs.inotify.max_user_instances if that is the cause, and restart the agent",
                layout.vm_locks().display()
            ),
        }
    }

    /// Waits for the end of a task, or for the release of a VM's lock.
    pub(super) async fn next_step(&mut self) -> Option<Then<Agent>> {
        let released = async { self.locks.as_ref()?.released().await.ok() };
        tokio::select! {
            biased;
            step = self.tasks.next_ended() => step,
            Some(vms) = released => Some(Box::new(|agent: &mut Agent| {
                vms.iter().for_each(|vm| agent.inputs.observer.stir(*vm));
                corrections::check(agent, vms);
            })),
        }
    }

    /// Has `vm` assessed again, because a command can have changed its record.
    pub(super) fn outdate(&mut self, vm: VmId) {
        self.ranges.outdate(vm);
    }

    /// Adds the ranges, the pending power cycles and the reduced copies to `state`.
    pub(super) fn fill_in(&self, state: &mut State) {
        self.ranges.fill_in(state);
        state.power_cycles = self.next_starts.power_cycles();
        state.reduced_copies = self.next_starts.reduced_copies();
    }
}

/// Follows the tick that has read `snapshot`.
pub(super) fn follow(agent: &mut Agent, snapshot: &Snapshot) {
    next_start::check_changed(agent);
    ranges::follow(agent, snapshot);
    selections::compare_if_due(agent);
}

/// Starts a `command` that is due in `vm`. `then` gets the reason for a failure.
fn start_automatic(
    agent: &mut Agent,
    vm: VmId,
    command: Prepare,
    then: impl FnOnce(&mut Agent, Option<String>) + Send + 'static,
) {
    let offline = agent.guests().vm_readings(vm).and_then(|it| it.offline);
    let work = commands::prepare_automatically(agent.context(), vm, command, offline);
    agent.activity_mut().begin_setting_options(vm);
    agent.preparations.tasks.spawn(work, move |agent, result| {
        agent.end_setting_options(vm);
        if let Ok(prepared) = &result {
            if prepared.done {
                commands::record_automatic(agent, vm, prepared);
            }
            log_notes(&mut agent.preparations.ranges, vm, prepared);
        }
        then(agent, result.err());
    });
}

fn log_notes(ranges: &mut Ranges, vm: VmId, prepared: &Prepared) {
    let unknown = prepared.not_known.iter().map(|what| format!("It is unknown {what}."));
    let price = format!("With virtio-mem, {}.", VIRTIO_MEM_COSTS.join(". Also, "));
    // Many VMs can get the device at once, and it has the same price in all.
    let is_news =
        prepared.virtio_mem == Some(VirtioMemChange::Added) && ranges.logged.is_new(&price);
    let price = is_news.then_some(price);
    let of_slots = format!("With vCPU slots in args, {VCPU_SLOTS_COST}.");
    let is_news = prepared.vcpu_slots.is_some() && ranges.logged.is_new(&of_slots);
    let price = price.or(is_news.then_some(of_slots));
    let is_new = |note: &&String| prepared.done && ranges.is_new_note(note);
    let notes = prepared.notes.iter().filter(is_new).cloned();
    let notes: Vec<String> = notes.chain(unknown).chain(price).collect();
    if !notes.is_empty() {
        tracing::info!(VMID = vm.get(), "VM {vm}: {}", notes.join(" "));
    }
}
