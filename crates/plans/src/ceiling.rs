//! What a VM can take without asking must fit its node.
//!
//! A prepared VM boots with its whole ceiling, and fills its page cache while the balloon inflates. With `deflate-on-oom`, it can take
//! all of the ceiling at any time. The agent can stop neither, so the ceiling itself must fit.

use vm_autoscale_model::{ConfiguredOptions, Mib, NextStart};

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
    if NextStart::unasked(wanted, deflates) <= size {
        return Ok(None);
    }
    let left = inputs.memory()?.as_ref().map_or(Mib::ZERO, |account| {
        account.left_for(inputs.guest.vm, deflates)
    });
    let highest = NextStart::highest_ceiling(Mib(left.0 / STEP * STEP).max(size), deflates);
    Ok((highest < wanted).then_some(highest))
}

/// Whether the ceiling of the VM with the options `next` has ceased to fit.
pub(crate) fn is_too_high<F>(
    inputs: &Inputs<'_, F>,
    next: &ConfiguredOptions,
) -> Result<bool, Refusal> {
    let size = next.most_memory();
    if inputs
        .guest
        .config
        .next_start()
        .is_none_or(|start| start.unasked <= size)
    {
        return Ok(false);
    }
    let deflates = inputs.guest.config.next().deflate_on_oom == Some(true);
    Ok(inputs
        .memory()?
        .as_ref()
        .is_ok_and(|account| account.is_ceiling_too_high(inputs.guest.vm, size, deflates)))
}
