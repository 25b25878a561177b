//! Notices that a guest has taken memory from its balloon, as QEMU's `deflate-on-oom` lets it.

use vm_autoscale_model::{Mib, Resource, VmView};

/// The state for the balloon of one VM.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(super) struct Deflation {
    /// The last known memory of the guest.
    before: Option<Mib>,
    /// The target of the balloon that the guest has left, while it is still configured.
    left_target: Option<Mib>,
}

impl Deflation {
    /// Adds the readings of a tick. Returns whether the guest has just taken memory. A guest whose balloon is still on
    /// its way down is above its target too, but does not grow.
    pub(super) fn record(&mut self, vm: &VmView) -> bool {
        let balloon = &vm.memory.balloon;
        let Some(actual) = balloon.actual.get().filter(|_| balloon.deflates_on_oom) else {
            *self = Self::default();
            return false;
        };
        let is_fixed = !balloon.is_automatic();
        let exceeded = balloon
            .configured
            .filter(|target| is_fixed && actual > *target);
        // QEMU gets the agent's new target before the configuration does.
        let is_agents = (vm.running_changes.iter()).any(|change| {
            change.to.value() > change.from.value() && change.lever.resource() == Resource::Memory
        });
        let has_grown = self
            .before
            .replace(actual)
            .is_some_and(|before| actual > before)
            && !is_agents;
        self.left_target = exceeded.filter(|_| has_grown || self.left_target == exceeded);
        has_grown && exceeded.is_some()
    }

    /// Whether the target of the balloon is still below the memory that the guest has taken.
    pub(super) fn is_above_target(&self) -> bool {
        self.left_target.is_some()
    }
}
