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
    /// Changes what is `allowed` for the CPU of a guest that has ignored its last plug.
    pub(super) fn allow_for_offline_vcpus(
        &self,
        vm: &VmView,
        allowed: &mut Allowance,
        learned: &Learned,
    ) {
        let Some(ignored) = learned.state(vm.id, Resource::Cpu).offline_vcpus.ignored else {
            return;
        };
        if allowed.method != Some(Method::Vcpus) {
            return;
        }
        let Ok(method) = usable_method(vm, Method::Vcpus, self.now, self.oldest) else {
            return;
        };
        let reason = Reason::GuestIgnores { plugged: ignored.plugged, running: ignored.running };
        allowed.vcpus.are_left_offline = true;
        allowed.offer.adjustment = None;

        // The configured vCPUs stay plugged, so that the guest has them after its next boot.
        let configured = method.configured_size(vm);
        let kept = Size::from(Cores::whole(ignored.running)).max(configured);
        let can_unplug = self.vm_settings().mode == Mode::Auto
            && method.no_shrink.is_none()
            && vm.set_by_agent.contains(&Method::Vcpus)
            && self.check_obstacles(vm, &method, false, learned).is_ok();
        if method.position > kept && can_unplug {
            let all = UsableMethod { allocation: method.position, ..method };
            return allowed.permit(Step::new(all, kept), reason);
        }

        if !ignored.may_retry(self.now) {
            allowed.step.take_if(|step| step.method.grows_to(step.to));
        }
        if allowed.step.is_none() && allowed.recommended.is_none() && vm.running_changes.is_empty()
        {
            allowed.reason = reason;
        }
    }
}
