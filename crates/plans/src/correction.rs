//! The changes by which the agent keeps a preparation from harming its guest.

use vm_autoscale_cluster::ResizePlan;
use vm_autoscale_model::{Correction, GuestKind};

use crate::automatic::Ranges;
use crate::rightsize::{lack_of_memory, live_memory, steps};
use crate::{FileEdit, Inputs, Plan, RecordChange, Refusal, Step};

/// Makes `change` for an admin's edit, and records that the VM is prepared for `ranges`. A running VM gets its new size at once if its
/// QEMU can have that, because it may have started with the edit and our old `vcpus` or `balloon`.
pub(crate) fn follow_edit<F>(
    inputs: &Inputs<'_, F>,
    mut change: Box<ResizePlan>,
    ranges: Ranges,
) -> Result<(Correction, Plan), Refusal> {
    if !inputs.vm()?.runs() || lack_of_memory(inputs, &change)?.is_some() {
        change.live.clear();
    }
    let correction = Correction::Resized {
        from: change.from,
        to: change.to,
    };
    let commits = live_memory(&change);
    let mut steps = steps(GuestKind::Qemu, change);
    steps.push(Step::Record(RecordChange::EndPreparation(ranges)));
    Ok((
        correction,
        Plan {
            commits,
            ..Plan::of(steps)
        },
    ))
}

/// Takes the ceiling from a VM without a balloon driver.
pub(crate) fn undo_ceiling<F>(inputs: &Inputs<'_, F>) -> Result<(Correction, Plan), Refusal> {
    let config = &inputs.guest.config;
    let has_ceiling = inputs.vm()?.runs() && config.memory_given() < config.memory;
    let correction = Correction::CeilingUndone {
        until_power_cycle: has_ceiling.then_some(config.memory),
    };
    Ok((
        correction,
        Plan::last([Step::Edit(FileEdit::UndoCeiling), Step::UpdateNotes]),
    ))
}
