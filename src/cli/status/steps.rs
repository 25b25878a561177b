//! What the admin must do. `status` and `explain` begin with these lines, and name each step once.

use std::collections::BTreeSet;

use vm_autoscale_model::{GuestKind, VmId};
use vm_autoscale_present::{guests_named, power_cycle_step, shared_texts, stay_released};
use vm_autoscale_record::{ReducedCopy, State, VmState};

/// The options that change the sizes or the methods of a VM.
const OPTIONS: [&str; 7] = ["balloon", "cores", "hotplug", "memory", "numa", "sockets", "vcpus"];
/// The most lines about ranges that guests cannot reach.
const MOST_HINDRANCES: usize = 8;

/// The steps for the guests of this node that are `shown`.
pub(in crate::cli) fn steps(state: &State, shown: impl Fn(VmId) -> bool) -> Vec<String> {
    let guests: Vec<_> = super::own_guests(state).filter(|vm| shown(vm.vmid)).collect();
    let waiting = guests.iter().filter(|vm| waits(vm)).map(|vm| vm.vmid);
    let waiting: BTreeSet<_> = waiting.chain(state.power_cycles.iter().copied()).collect();
    let waiting: Vec<_> = waiting.into_iter().filter(|vm| shown(*vm)).collect();
    let mut lines: Vec<_> = power_cycle_step(&waiting).into_iter().collect();
    for vm in &guests {
        lines.extend(vm.pending_below_need().map(|why| format!("{} {} {why}.", vm.kind, vm.vmid)));
    }
    lines.extend(hindrances(state, &guests));
    for ReducedCopy { vmid, command } in state.reduced_copies.iter().filter(|it| shown(it.vmid)) {
        lines.push(format!(
            "Guest {vmid} is a backup or a clone of a guest that the agent had shrunk, according to its notes. If so, restore its size: `{command}`"
        ));
    }
    lines
}

/// The lines about guests that the agent does not scale, although the admin may expect it.
pub(super) fn unscaled(state: &State) -> Vec<String> {
    let mut lines: Vec<_> = crate::diagnose::starved_unmanaged(state).into_iter().collect();
    if !state.released.is_empty() {
        lines.push(stay_released(&state.released));
    }
    lines
}

fn waits(vm: &VmState) -> bool {
    let has_pending_size = vm.pending.iter().any(|option| OPTIONS.contains(&option.as_str()));
    vm.kind == GuestKind::Qemu && has_pending_size
        || vm.ranges.iter().any(|it| it.waits_for_power_cycle())
}

/// The ranges that `guests` cannot reach, for another reason than a power cycle.
fn hindrances(state: &State, guests: &[&VmState]) -> Vec<String> {
    let texts = guests.iter().flat_map(|vm| {
        let hindered =
            vm.ranges.iter().filter(|it| it.needs_attention && !it.waits_for_power_cycle());
        hindered.map(|range| (vm.vmid, range.text.clone()))
    });
    let shared = shared_texts(texts);
    let line = |(vms, text): &(Vec<VmId>, String)| {
        format!("{}: {text}", guests_named(state.kind(vms[0]), vms))
    };
    let mut lines: Vec<_> = shared.iter().take(MOST_HINDRANCES).map(line).collect();
    if shared.len() > lines.len() {
        lines.push(format!("`vm-autoscale doctor` shows {} more.", shared.len() - lines.len()));
    }
    lines
}
