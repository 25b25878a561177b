//! Takes back the vCPUs that a guest leaves offline, and waits before the next plug.
//!
//! Leaving them plugged would gain nothing. A udev rule that the admin adds acts only on the next plug, and after a reset the
//! guest would have all of them without a need.

use vm_autoscale_model::{Cores, Method, Mode, Reason, Resource, Size, VmView};

use super::Evaluation;
use super::allowance::{Allowance, Step};
use super::methods::{UsableMethod, usable_method};
use crate::learned::Learned;

impl Evaluation<'_> {
    /// The step and its reason for a guest that has ignored its last plug. They replace the `usual` ones.
    pub(super) fn for_offline_vcpus(
        &self,
        vm: &VmView,
        usual: &Allowance,
        learned: &Learned,
    ) -> Option<(Option<Step>, Reason)> {
        let ignored = learned.state(vm.id, Resource::Cpu).offline_vcpus.ignored?;
        if usual.method != Some(Method::Vcpus) {
            return None;
        }
        let method = usable_method(vm, Method::Vcpus, self.now, self.oldest).ok()?;
        let reason = Reason::GuestIgnores { plugged: ignored.plugged, running: ignored.running };

        // The configured vCPUs stay plugged, so that the guest has them after its next boot.
        let configured = method.configured_size(vm);
        let kept = Size::from(Cores::whole(ignored.running)).max(configured);
        let can_unplug = self.vm_settings().mode == Mode::Auto
            && method.no_shrink.is_none()
            && vm.set_by_agent.contains(&Method::Vcpus)
            && self.check_obstacles(vm, &method, false, learned).is_ok();
        if method.position > kept && can_unplug {
            let all = UsableMethod { allocation: method.position, ..method };
            return Some((Some(Step::new(all, kept)), reason));
        }
        let step = usual
            .step
            .clone()
            .filter(|step| ignored.may_retry(self.now) || !step.method.grows_to(step.to));
        let is_at_rest =
            step.is_none() && usual.recommended.is_none() && vm.running_changes.is_empty();
        Some((step, if is_at_rest { reason } else { usual.reason.clone() }))
    }
}
