//! A lever that the agent lowered before an admin changed `cpu.method` or `memory.method` still grows when the guest
//! needs more. The lever would otherwise keep the guest small, because the new method does not move it.

use vm_autoscale_model::{
    CpuMethod, Lever, LeverObstacle, MemoryMethod, Resource, VmSettings, VmView,
};

use super::engine::Evaluation;
use super::learned::Learned;
use super::levers::{UsableLever, usable_lever};
use super::range::{Range, is_moved_by_proxmox};

impl Evaluation<'_> {
    /// The lever of a previous method, if it can grow now or `is_only_limit` of the guest. It never shrinks, and its
    /// ceiling is the owner's limit.
    pub(super) fn previous_lever(
        &self,
        vm: &VmView,
        resource: Resource,
        is_only_limit: bool,
        learned: &Learned,
    ) -> Option<UsableLever> {
        let can_grow = |lever: &UsableLever| {
            let range = Range::within_limits(&self.limits(vm, lever), lever, lever.ceiling);
            lever.no_grow.is_none()
                && lever.grows_to(range.top)
                && learned
                    .backs_off_until(vm.id, lever.lever, true, self.now)
                    .is_none()
        };
        let is_lowered =
            |lever: &UsableLever| lever.grows_to(lever.lever.owners_limit(&vm.owner_settings));
        let levers = vm.set_by_agent.iter().copied();
        levers
            .filter(|lever| {
                lever.resource() == resource && is_left_behind(*lever, vm, self.vm_settings())
            })
            .filter_map(|lever| usable_lever(vm, lever, self.now, self.oldest).ok())
            .map(|lever| UsableLever {
                ceiling: lever.ceiling_within(lever.lever.owners_limit(&vm.owner_settings)),
                no_shrink: Some(LeverObstacle::PreviousMethod.into()),
                ..lever
            })
            .filter(|lever| can_grow(lever) || (is_only_limit && is_lowered(lever)))
            .min_by_key(|lever| !can_grow(lever))
    }
}

/// Whether neither the method in `settings` nor Proxmox VE moves `lever`. False for `off`, which forbids all changes.
fn is_left_behind(lever: Lever, vm: &VmView, settings: &VmSettings) -> bool {
    let (cpu, memory) = (settings.cpu.method, settings.memory.method);
    match lever {
        Lever::Vcpus => cpu == CpuMethod::Cpulimit,
        Lever::Cores => matches!(cpu, CpuMethod::Cpulimit | CpuMethod::Auto),
        Lever::Cpulimit | Lever::Quota => {
            cpu == CpuMethod::Vcpus
                || (cpu == CpuMethod::Auto && vm.owner_settings.cpulimit.is_none())
        }
        Lever::Balloon => memory == MemoryMethod::Dimm && !is_moved_by_proxmox(vm),
        Lever::Dimm => memory == MemoryMethod::Balloon,
        Lever::Limit => false,
    }
}
