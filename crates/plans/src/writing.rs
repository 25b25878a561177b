//! The steps that make a [`Change`] of a VM's options, for `prepare`, `rightsize` and a repair alike.

use vm_autoscale_cluster::SharedFiles;
use vm_autoscale_model::Mib;
use vm_autoscale_preparation::{Change, Circumstances};

use crate::{FileEdit, Inputs, Plan, Refusal, Step};

/// The plan that writes `change`, and gives a running VM the part of it that need not wait.
pub(crate) fn write<F>(inputs: &Inputs<'_, F>, change: Change) -> Result<Plan, Refusal> {
    let live = change.live.clone();
    let mut plan = Plan::of([Step::Edit(FileEdit::Write {
        change: Box::new(change),
        in_notes: inputs.settings.record_in_notes,
    })]);
    if !live.is_empty() && inputs.vm()?.runs() {
        let memory =
            live.iter().filter(|setting| matches!(setting.option.as_str(), "memory" | "balloon"));
        plan.commits = memory.filter_map(|setting| setting.value.parse().ok()).max().map(Mib);
        let waits = "it may get its new size only with its next power cycle";
        plan.steps.push(Step::Optional(Box::new(Step::ApplyPending(live)), waits));
    }
    plan.steps.push(Step::UpdateNotes);
    Ok(plan)
}

/// The plan that repairs the next start of the guest; it has no steps if nothing is wrong. See [`FileEdit::Repair`].
pub(crate) fn repair(
    inputs: &Inputs<'_, impl SharedFiles>,
    doubts_dimms: bool,
    in_notes: bool,
) -> Result<Plan, Refusal> {
    let guest = inputs.guest;
    let preparation = guest.preparation(inputs.files)?;
    // A stopped VM needs the most repairs. The edit finds out under the lock whether the VM runs.
    let circumstances = Circumstances {
        node: inputs.here(),
        runs: false,
        doubts_dimms,
        old_cores: inputs.old_cores()?,
    };
    let (found, _) = preparation.next_start(circumstances);
    let mut plan = Plan::default();
    if found.repairs.is_empty() {
        return Ok(plan);
    }
    if preparation.template().is_some() && !inputs.settings.vms.contains_key(&guest.vm) {
        plan.steps.push(Step::Edit(FileEdit::InheritLimits));
    }
    plan.steps.push(Step::Edit(FileEdit::Repair { circumstances, in_notes }));
    Ok(plan)
}
