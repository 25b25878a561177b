//! The size of a VM that was just started.

use std::time::Duration;

use vm_autoscale_model::{Moment, Reason, Resource, Size, VmView};

use super::answer::PolicyAnswer;
use super::engine::Evaluation;
use super::learned::Learned;
use super::levers::UsableLever;
use super::range::Range;

/// The time after the start of a VM in which it gets the size that its owner configured. Databases, Java and kubelet
/// choose their sizes at their start, by the resources that they find.
const STARTS: Duration = Duration::from_secs(5 * 60);

impl Evaluation<'_> {
    /// The end of the time in which the VM is only observed and does not shrink; `None` if it has ended. The time
    /// `watch_first` applies to a newly managed VM, and again after each start, then for at most [`STARTS`].
    pub(super) fn watch_end(
        &self,
        vm: &VmView,
        resource: Resource,
        learned: &Learned,
    ) -> Option<Moment> {
        let first = self.vm_settings().watch_first;
        let after_start = (vm.uptime.get())
            .map(|uptime| self.now - uptime + first.min(STARTS))
            .filter(|end| *end > self.now);
        let state = learned.state(vm.id, resource);
        state.watch_end(first, self.now).max(after_start)
    }

    /// If the VM was started with a smaller size from an earlier change, raises the wanted size to the owner's size,
    /// but not above `top`. Proxmox VE starts a VM with the sizes that the agent set last.
    pub(super) fn follow_start(
        &self,
        vm: &VmView,
        lever: &UsableLever,
        (last_change, top): (Option<Moment>, Size),
        answer: &mut PolicyAnswer,
    ) {
        let Some(uptime) = vm.uptime.get().filter(|_| !vm.resumed) else {
            return;
        };
        let started = self.now - uptime;
        let resource = lever.lever.resource();
        let is_set_by_agent = (vm.set_by_agent.iter()).any(|set| set.resource() == resource);
        let is_from_before = match last_change {
            Some(at) if at < started => true,
            // The return can take several changes. No shrink comes between them while the VM is watched.
            Some(_) => is_set_by_agent && uptime < self.vm_settings().watch_first,
            // The VM comes from another node, or is a copy.
            None => is_set_by_agent,
        };
        if uptime >= STARTS || !is_from_before {
            return;
        }
        // `top` is the highest maximum of the schedule.
        let top = Range::within_limits(&self.limits(vm, lever), lever, top).top;
        let own = lever.lever.size_at_start(&vm.owner_settings).min(top);
        if !lever.grows_to(own) || own <= answer.wanted {
            return;
        }
        (answer.wanted, answer.enough) = (own, own);
        answer.reason = Reason::JustStarted;
    }
}
