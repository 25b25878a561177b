//! The repair of a VM's next start, which `prepare`, `rightsize` and `release` share.

use vm_autoscale_cluster::{Repair, SharedFiles};
use vm_autoscale_model::{Mib, pressure_margin};

use crate::{Inputs, Refusal, Step};

/// The steps of the repair.
///
/// Without `shares: 0`, pvestatd raises a prepared VM to its ceiling. Once the option is back, pvestatd never reclaims that
/// memory, so the balloon returns to the size in the file, if the guest's need is known to fit.
pub(crate) fn repair_steps(inputs: &Inputs<'_, impl SharedFiles>) -> Result<Vec<Step>, Refusal> {
    let (guest, doubts_dimms) = (inputs.guest, false);
    let mut steps = vec![Step::Repair { doubts_dimms }];
    let found = guest.next_start(inputs.files, doubts_dimms);
    if found.is_ok_and(|found| found.repairs.contains(&Repair::Shares))
        && guest.config.auto_ballooning().can_lower()
        && let Ok(readings) = inputs.vm_or_error()?
    {
        let size = guest.config.memory_given();
        let fits = |need: Mib| need + pressure_margin(need, size) <= size;
        if readings.balloon() > Some(size) && readings.need(&guest.config).is_ok_and(fits) {
            steps.push(Step::LowerBalloon(size));
        }
    }
    Ok(steps)
}
