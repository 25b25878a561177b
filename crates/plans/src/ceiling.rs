//! What a VM can take without asking must fit its node.
//!
//! A VM with a memory ceiling boots with all of it, and touches a part of it or all before its balloon is in place. With `deflate-on-oom`, it can
//! take all of the ceiling at any time. The agent can stop neither, so the ceiling itself must fit.

use vm_autoscale_model::{ConfiguredOptions, LastBoot, Mib};

use crate::{Inputs, Refusal};

/// The capacity of a node varies, and a ceiling should not.
const STEP: u64 = 256;

/// The highest ceiling that fits for the VM with the options `next`, if `wanted` is higher. If the node's memory is unknown, the VM may
/// take nothing above its size.
pub(crate) fn limit<F>(
    inputs: &Inputs<'_, F>,
    next: &ConfiguredOptions,
    wanted: Mib,
    deflates: bool,
) -> Result<Option<Mib>, Refusal> {
    let size = next.most_memory();
    let left = inputs
        .memory()?
        .as_ref()
        .map_or(Mib::ZERO, |account| account.left_for(inputs.guest.vm, deflates));
    let highest = last_boot(inputs)?.highest_ceiling(Mib(left.0 / STEP * STEP).max(size), deflates);
    Ok((highest < wanted).then_some(highest))
}

/// Whether the ceiling of the VM with the options `next` has ceased to fit.
pub(crate) fn is_too_high<F>(
    inputs: &Inputs<'_, F>,
    next: &ConfiguredOptions,
) -> Result<bool, Refusal> {
    let size = next.most_memory();
    if inputs.guest.config.next_start().is_none_or(|start| start.ceiling <= Some(size)) {
        return Ok(false);
    }
    let deflates = inputs.guest.config.next().deflate_on_oom == Some(true);
    Ok(inputs
        .memory()?
        .as_ref()
        .is_ok_and(|account| account.is_ceiling_too_high(inputs.guest.vm, size, deflates)))
}

/// What the agent has seen of the last boot of the VM.
fn last_boot<F>(inputs: &Inputs<'_, F>) -> Result<LastBoot, Refusal> {
    let account = inputs.memory()?.as_ref();
    Ok(account.map(|account| account.last_boot(inputs.guest.vm)).unwrap_or_default())
}

/// The reason why the balloon cannot be relied on to hold the VM below a ceiling, if there is one.
pub(crate) fn driver_obstacle<F>(inputs: &Inputs<'_, F>) -> Result<Option<&'static str>, Refusal> {
    let config = &inputs.guest.config;
    if config.template && !config.has_balloon() {
        return Ok(Some(
            "the template has `balloon: 0`, so its clones may lack a balloon driver; delete that option if they have one",
        ));
    }
    Ok((last_boot(inputs)? == LastBoot::NoDriver).then_some(if config.next().has_balloon() {
        "its balloon driver has not answered, so the guest would take its whole ceiling; load virtio_balloon in the guest"
    } else {
        "its balloon driver has not answered; once the guest has virtio_balloon, delete `balloon: 0` and power-cycle the VM"
    }))
}
