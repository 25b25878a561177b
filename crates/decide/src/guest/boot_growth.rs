//! Gives a booting VM the growth that it needed before it stopped. A service that takes its memory at its start is faster than any
//! scale-up, and one that sizes itself reads the total only once.
//!
//! QEMU keeps the request until the driver loads, so the scale-up does not wait for the guest's first statistics.

use vm_autoscale_model::{
    Amount, CapabilityCause, Method, Mib, Mode, Reason, Resource, Size, VmView,
};

use super::Evaluation;
use super::allowance::Step;
use super::methods::{UsableMethod, measured_method};
use super::range::Range;
use crate::gates;
use crate::learned::{Learned, boots, size_at_start};

impl Evaluation<'_> {
    /// That scale-up of `vm`, and its reason.
    pub(super) fn growth_at_boot(&self, vm: &VmView, learned: &Learned) -> Option<(Step, Reason)> {
        let need = learned.state(vm.id, Resource::Memory).recent_need.peak();
        if need == Mib::ZERO {
            return None;
        }
        let method = self.method_at_boot(vm, learned)?;
        let least = Size::from(need + gates::margin(vm, need));
        let by_policy = Some(self.size_for_need(vm, need.into())).filter(|it| *it < Size::INFINITE);
        let range = Range::within_limits(&self.limits(vm, &method), &method, method.reach);
        let to = method.stop_for(by_policy.unwrap_or(least)).min(range.top);
        // Mere headroom is not worth a change.
        if !method.grows_to(least.min(to)) {
            return None;
        }
        let to = self.grow(vm, &method, to, true, learned).ok()?;
        Some((Step::new(method, to), Reason::NeededBeforeBoot { need: Amount::Memory(need) }))
    }

    /// The device of a VM that boots, may grow through it, and has had no change of its memory since its start.
    fn method_at_boot(&self, vm: &VmView, learned: &Learned) -> Option<UsableMethod> {
        let memory = &vm.memory;
        let settings = self.vm_settings();
        let state = learned.state(vm.id, Resource::Memory);
        let is_allowed = settings.mode == Mode::Auto
            && !self.has_opted_out
            && settings.uses(Method::VirtioMem, &vm.configured_options);
        let is_unchanged = boots(vm)
            && state.last_change < Some(self.now - vm.uptime.get()?)
            && memory.requested_size().is_none()
            && vm.running_changes.is_empty();
        let obstacle = vm.can.virtio_mem.as_ref()?.obstacle();
        let can_plug = matches!(obstacle, None | Some(CapabilityCause::NoDriver))
            && !state.virtio_mem.has_failed(self.now)
            && !memory.auto_ballooning().can_lower()
            && size_at_start(vm) >= memory.configured
            && memory.is_balloon_empty();
        if !(is_allowed && is_unchanged && can_plug) {
            return None;
        }
        let method = measured_method(vm.method(Method::VirtioMem)?, self.now, self.oldest).ok()?;
        Some(UsableMethod { reach: (memory.configured + memory.virtio_mem?.most).into(), ..method })
    }
}
