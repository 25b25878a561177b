//! Raises a lever that the agent lowered before an admin changed `cpu.method` or `memory.method`. The lever would
//! otherwise keep the guest small, because the new method does not move it.

use crate::model::{Reason, Resource, Size, VmView};

use super::answer::PolicyAnswer;
use super::engine::Evaluation;
use super::levers::{self, Levers, UsableLever};
use super::range::{Range, is_moved_by_proxmox};

impl Evaluation<'_> {
    /// The lever of a previous method, if it limits the guest and can grow. Its ceiling is the owner's value. `present`
    /// are the levers of the present method, if it has any.
    pub(super) fn previous_lever(
        &self,
        vm: &VmView,
        resource: Resource,
        present: Option<&Levers>,
    ) -> Option<UsableLever> {
        let lowered = vm.set_by_agent.iter().filter(|lever| {
            lever.resource() == resource
                && levers::is_of_other_method(**lever, vm, self.vm_settings())
                && !(lever.moves_balloon() && is_moved_by_proxmox(vm))
        });
        // While the present lever is the lower one, the guest needs that lever more.
        let end = present.map(Levers::first);
        let end = end.map_or(Size::INFINITE, |lever| lever.position + lever.finest_step());
        lowered
            .filter_map(|lever| levers::usable_lever(vm, *lever, self.now, self.oldest).ok())
            .filter(|lever| lever.position < end && lever.no_grow.is_none())
            .map(|lever| UsableLever {
                ceiling: lever.ceiling_within(lever.lever.owners_limit(&vm.owner_settings)),
                ..lever
            })
            .find(|lever| lever.grows_to(self.highest_stop(vm, lever)))
    }

    /// Sets the wanted size to the owner's value if `lever` is the result of [`Self::previous_lever`].
    pub(super) fn follow_method(
        &self,
        vm: &VmView,
        lever: &UsableLever,
        answer: &mut PolicyAnswer,
    ) {
        if levers::is_of_other_method(lever.lever, vm, self.vm_settings()) {
            answer.wanted = self.highest_stop(vm, lever);
            answer.reason = Reason::MethodChanged;
        }
    }

    /// The largest size that the ceiling of `lever` and the maximum allow.
    fn highest_stop(&self, vm: &VmView, lever: &UsableLever) -> Size {
        Range::within_limits(&self.limits(vm, lever), lever, lever.ceiling).top
    }
}
