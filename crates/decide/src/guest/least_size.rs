//! How much memory a VM can give for good: for the safe limit of overcommit, and for a failover.

use vm_autoscale_model::{
    ConfiguredOptions, GuestKind, Limits, Mib, Mode, VmSettings, Window, memory_margin,
};

use crate::policy;

/// The step of the result, so that a slowly rising peak does not change it often.
const STEP: Mib = Mib(128);

/// The size to which the agent can balloon a VM that needs `peak`, at any time of its schedule. `None` if the VM's
/// settings forbid reclaiming.
pub fn least_size(own: &VmSettings, configured: &ConfiguredOptions, peak: Mib) -> Option<Mib> {
    let own = &*own.for_guest(configured);
    let in_windows = own.schedule.iter().map(|Window { sets, .. }| {
        let within = VmSettings {
            mode: sets.mode.unwrap_or(own.mode),
            policy: sets.policy.unwrap_or(own.policy),
            ..own.clone()
        };
        Some(least_size_with(&within, configured, peak)?.max(sets.memory_min.unwrap_or_default()))
    });
    let mut sizes = in_windows.chain([least_size_with(own, configured, peak)]);
    sizes.try_fold(Mib::ZERO, |most, size| Some(most.max(size?)))
}

fn least_size_with(own: &VmSettings, configured: &ConfiguredOptions, peak: Mib) -> Option<Mib> {
    let by_policy = policy::memory_for_peak(own, peak)?;
    // A cap on changes can be used up when the node fails.
    let is_capped = own.changes.per_hour.or(own.changes.per_day).is_some();

    let is_reclaimable = configured.kind == GuestKind::Qemu
        && own.mode == Mode::Auto
        && own.memory.method.moves_balloon();
    let least = by_policy
        .max(peak + memory_margin(peak, configured.most_memory()))
        .max(Limits::new(own, configured).memory_min);
    (is_reclaimable && !is_capped).then(|| Mib(least.0.div_ceil(STEP.0).saturating_mul(STEP.0)))
}
