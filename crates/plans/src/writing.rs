//! The steps that make a [`Change`] of a VM's options, for `prepare`, `rightsize`, an admin's edit and a repair alike.

use vm_autoscale_cluster::SharedFiles;
use vm_autoscale_model::{Mib, pressure_margin};
use vm_autoscale_preparation::{Change, Circumstances, Repair};

use crate::{FileEdit, Inputs, Plan, Refusal, Step};

/// The plan that writes `change`, and gives a running VM the part of it that need not wait.
pub(crate) fn write<F>(inputs: &Inputs<'_, F>, change: Change) -> Result<Plan, Refusal> {
    let mut plan = raise_balloon(inputs, &change)?;
    let live = change.live.clone();
    plan.steps.push(Step::Edit(FileEdit::Write {
        change: Box::new(change),
        in_notes: inputs.settings.record_in_notes,
    }));
    if !live.is_empty() && inputs.vm()?.runs() {
        let dimms = live.iter().find(|setting| setting.option == "memory");
        plan.commits = (plan.commits).or(dimms.and_then(|it| it.value.parse().ok()).map(Mib));
        let waits = "it may get its new size only with its next power cycle";
        (plan.steps).push(Step::Optional(Box::new(Step::ApplyPending(live)), waits));
    }
    plan.steps.push(Step::UpdateNotes);
    Ok(plan)
}

/// The plan that gives a running VM the balloon of `change`. It comes first, because the guest can be running out of memory. If the
/// node lacks the memory, the decision returns it later, like any other below a configured size.
fn raise_balloon<F>(inputs: &Inputs<'_, F>, change: &Change) -> Result<Plan, Refusal> {
    let Some(size) = change.balloon else {
        return Ok(Plan::default());
    };
    let runs = inputs.vm_or_error()?.as_ref().is_ok_and(|vm| vm.runs());
    if !runs
        || !(inputs.memory()?.as_ref())
            .is_ok_and(|it| it.lacks_for(inputs.guest.vm, size).is_none())
    {
        return Ok(Plan::default());
    }
    let later = "it gets its configured memory only when it needs it";
    Ok(Plan {
        commits: Some(size),
        ..Plan::of([Step::Optional(Box::new(Step::RaiseBalloon(size)), later)])
    })
}

/// Whether the running VM is known to need less than `size`, with its margin.
pub(crate) fn need_fits<F>(inputs: &Inputs<'_, F>, size: Mib) -> Result<bool, Refusal> {
    let readings = inputs.vm_or_error()?.as_ref().ok();
    let need = readings.and_then(|readings| readings.need(&inputs.guest.config).ok());
    Ok(need.is_some_and(|need| need + pressure_margin(need, size) <= size))
}

/// The plan that repairs the next start of the guest; it has no steps if nothing is wrong. See [`FileEdit::Repair`].
///
/// Without `shares: 0`, pvestatd raises a prepared VM to its ceiling. Once the option is back, pvestatd never reclaims that
/// memory, so the balloon returns to the size in the file, if the guest's need is known to fit.
pub(crate) fn repair(
    inputs: &Inputs<'_, impl SharedFiles>,
    doubts_dimms: bool,
    in_notes: bool,
) -> Result<Plan, Refusal> {
    let guest = inputs.guest;
    let preparation = guest.preparation(inputs.files)?;
    // A stopped VM needs the most repairs. The edit finds out under the lock whether the VM runs.
    let (found, change) = preparation.next_start(Circumstances {
        node: inputs.here(),
        runs: false,
        doubts_dimms,
    });
    if found.repairs.is_empty() {
        return Ok(Plan::default());
    }
    let mut plan = raise_balloon(inputs, &change)?;
    if preparation.template().is_some() && !inputs.settings.vms.contains_key(&guest.vm) {
        plan.steps.push(Step::Edit(FileEdit::InheritLimits));
    }
    plan.steps.push(Step::Edit(FileEdit::Repair {
        node: inputs.here(),
        doubts_dimms,
        in_notes,
    }));
    let size = change.balloon.unwrap_or(guest.config.memory_given());
    if found.repairs.contains(&Repair::Shares)
        && guest.config.auto_ballooning().can_lower()
        && need_fits(inputs, size)?
        && inputs.vm()?.allocated() > Some(size)
    {
        let stays = "the VM keeps the memory that auto-ballooning gave it";
        (plan.steps).push(Step::Optional(Box::new(Step::LowerBalloon(size)), stays));
    }
    Ok(plan)
}
